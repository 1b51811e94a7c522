//! Tests of networks and of the keys that choose a connection's path.

use super::*;
use crate::stack::preparation::DeploymentFacts;

#[test]
fn an_encrypted_network_needs_a_cluster_that_encrypts() {
    for value in ["''", "'true'", ""] {
        let declared = format!("networks: {{ n: {{ driver_opts: {{ encrypted: {value} }} }} }}\n");
        let mut stack = stack(&format!("{}{declared}", web("networks: [n]")));
        assert!(stack.required_facts().is_encrypted, "{value}");
        let accepted = [false, true].map(|is_encrypted| {
            stack
                .adapt(&DeploymentFacts { is_encrypted, ..DeploymentFacts::default() }, &mut Vec::new())
                .is_ok()
        });
        assert_eq!(accepted, [false, true], "{value}");
    }
}

/// Returns the networks of a service as `name flags aliases`, with `S` for the stack.
fn joined(body: &str, declared: &str) -> String {
    let spec = stack(&format!("{}networks: {{ {declared} }}\n", web(body))).services.remove(0).spec;
    let networks = spec.networking.networks.iter().map(|one| {
        let flags = [one.internal.then_some("internal"), one.external.then_some("external")];
        let words = [one.name.as_str()].into_iter().chain(flags.into_iter().flatten());
        words.chain(one.aliases.iter().map(String::as_str)).collect::<Vec<_>>().join(" ")
    });
    let all: Vec<_> = networks.chain(spec.networking.host.then(|| "HOST".to_owned())).collect();
    all.join(", ").replace(&format!("{}_", spec.stack()), "S_")
}

#[test]
fn networks_get_the_names_that_swarm_gives_them() {
    for (body, declared, expected) in [
        ("", "", ""),
        ("networks: { default: { aliases: [www] } }", "default: { driver: overlay }", ""),
        ("", "default: { internal: true }", "S_default internal"),
        ("", "default: { external: true, name: edge }", "edge external"),
        ("networks: [default, a]", "a: { internal: true }", "S_a internal, S_default"),
        ("networks: { a: { aliases: [x, web] }, b: { aliases: [z] } }", "a: {}, b: {}", "S_a x, S_b z"),
        ("networks: [a, b]", "a: { name: public }, b: { name: public }", "public"),
        ("networks: [a]", "a: { external: true }", "a external"),
        ("networks: [a]", "a: { external: { name: host } }", "HOST"),
        ("networks: [a]", "a: { external: true, name: host }", "HOST"),
        ("networks: [host]", "host: { external: true }", "HOST"),
        ("networks: [host]", "host: { external: false }", "S_host"),
        ("network_mode: host", "", "HOST"),
        ("network_mode: bridge", "", ""),
    ] {
        assert_eq!(joined(body, declared), expected, "{body} with {declared}");
    }
}

#[test]
fn balance_settings_choose_the_path() {
    for (balance, is_proxied) in [
        ("", false),
        ("mode: kernel", false),
        ("mode: tcp", true),
        ("mode: http", true),
        ("retries: 1", true),
    ] {
        assert_eq!(
            only(&format!("x-skein: {{ balance: {{ {balance} }} }}")).is_proxied(),
            is_proxied,
            "{balance}"
        );
    }
    let found = findings(&web("x-skein: { balance: { mode: kernel, retries: 1 } }"));
    assert!(found.contains("x-skein.balance: the kernel path does not support"), "{found}");
    assert!(only("deploy: { endpoint_mode: dnsrr }").networking.dnsrr);
}

#[test]
fn only_the_members_of_an_ipv6_network_get_ipv6() {
    for (body, flag, expected) in
        [("networks: [a]", true, true), ("networks: [a]", false, false), ("", true, false)]
    {
        let stack = stack(&format!("{}networks: {{ a: {{ enable_ipv6: {flag} }} }}\n", web(body)));
        assert_eq!(stack.services[0].spec.networking.ipv6, expected, "{body} {flag}");
    }
}

#[test]
fn an_invalid_ipv6_flag_is_an_error() {
    let found = findings(&format!("{}networks: {{ default: {{ enable_ipv6: 2 }} }}\n", web("")));
    assert!(!found.contains("warning") && found.contains("enable_ipv6: expected true or false"), "{found}");
}

#[test]
fn a_fixed_address_is_rejected_only_if_the_project_refers_to_it() {
    for (settings, reference) in [
        (
            "environment: { TRUST: '[\"loopback\",\"172.28.0.0/16\"]' }",
            "16 is used in services.app.environment.TRUST:",
        ),
        ("environment: { RULE: 'allow:172.28.1.0/24' }", "16 is used in services.app.environment.RULE:"),
        ("command: [curl, 'http://172.28.0.5:80/a']", "172.28.0.5 is used in services.app.command[1]:"),
        ("extra_hosts: ['db:172.28.0.5']", "172.28.0.5 is used in services.app.extra_hosts"),
        ("environment: { PEER: '[fd00::7]:80' }", "fd00::/64 is used in services.app.environment.PEER:"),
        ("environment: { WIDER: 172.28.0.0/15, OTHER: 172.29.0.5, VERSION: 1.172.28.0.5 }", ""),
    ] {
        let stack = compose_dialect::project(&format!(
            "services:
  app: {{ <<: *a, {settings} }}
  db: {{ <<: *a, networks: {{ default: {{ ipv4_address: 172.28.0.5 }} }} }}
networks: {{ default: {{ ipam: {{ config: [{{ subnet: 172.28.0.0/16 }}, {{ subnet: 'fd00::/64' }}] }} }} }}"
        ));
        let found = lines(&stack.check_fixed_addresses().err().unwrap_or_default());
        assert!(found.contains(reference) && found.is_empty() == reference.is_empty(), "{settings}: {found}");
        assert_eq!(stack.warnings, []);
    }
}

#[test]
fn a_config_can_refer_to_a_subnet() {
    let stack = compose_dialect::project(
        "services: { app: { <<: *a, configs: [proxy] } }
configs: { proxy: { content: 'set_real_ip_from 172.28.0.0/16;' } }
networks: { default: { ipam: { config: [{ subnet: 172.28.0.0/16 }] } } }",
    );
    assert!(lines(&stack.check_fixed_addresses().unwrap_err()).contains("is used in configs.proxy"));
}

#[test]
fn the_docker_socket_warns_in_a_named_network_unless_the_service_only_watches() {
    for (image, access, network, warns) in [
        ("executor", "rw", "name: jobs", true),
        ("executor", "rw", "", false),
        ("executor", "rw", "name: jobs, external: true", false),
        ("executor", "ro", "name: jobs", false),
        ("traefik", "rw", "name: jobs", false),
        ("portainer/portainer-ce", "rw", "name: jobs", false),
    ] {
        let stack = compose_dialect::project(&format!(
            "services: {{ a: {{ image: {image}, volumes: ['/var/run/docker.sock:/s:{access}'] }} }}
networks: {{ default: {{ {network} }} }}"
        ));
        let found = lines(&Vec::from_iter(stack.docker_socket_warnings(1)));
        assert_eq!(found.contains("Docker socket") && found.contains("jobs"), warns, "{image}: {found}");
    }
}
