//! Tests of the key tables.

use super::*;

#[test]
fn suggests_the_closest_key() {
    let names = || SERVICE.iter().map(|(name, _)| *name);
    for (typed, meant) in [
        ("imgae", Some("image")),
        ("enviroment", Some("environment")),
        ("Image", Some("image")),
        ("stop-signal", Some("stop_signal")),
        ("health_check", Some("healthcheck")),
        ("volume", Some("volumes")),
        ("zzz", None),
    ] {
        assert_eq!(closest_word(typed, names()), meant, "{typed}");
    }
}

/// The keys of a service in the schema of `docker stack deploy` (3.13).
const STACK_KEYS: &str = "deploy build cap_add cap_drop cgroupns_mode cgroup_parent command configs \
    container_name credential_spec depends_on devices dns dns_search domainname entrypoint env_file environment \
    expose external_links extra_hosts healthcheck hostname image init ipc isolation labels links logging \
    mac_address network_mode networks pid ports privileged read_only restart security_opt shm_size secrets \
    sysctls stdin_open stop_grace_period stop_signal tmpfs tty ulimits oom_score_adj user userns_mode volumes \
    working_dir";

#[test]
fn every_docker_stack_service_key_is_known() {
    for key in STACK_KEYS.split_whitespace() {
        assert!(SERVICE.iter().any(|(name, _)| *name == key), "{key}");
    }
}

#[test]
fn keys_are_listed_once() {
    for keys in [TOP, SERVICE, DEPLOY, PORT, MOUNT, VOLUME, NETWORK, SECRET, ATTACHMENT, HEALTHCHECK] {
        for (position, (name, _)) in keys.iter().enumerate() {
            assert!(!keys[..position].iter().any(|(other, _)| other == name), "{name}");
        }
    }
}
