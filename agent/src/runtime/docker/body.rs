//! Builds the request body for creating a container.
//!
//! Invariant: pure; the same configuration always produces the same body. The agent handles restarts itself (restart
//! policy `no`). If the spec omits a limit that protects the node from resource exhaustion, a default is set.
//!
//! See `bind_addresses` for ports and `output` for logging options.

pub(super) mod devices;

use std::{
    collections::{BTreeMap, HashMap},
    net::Ipv4Addr,
    time::Duration,
};

use bollard::models::{
    ContainerCreateBody, ContainerUpdateBody, DeviceMapping, HealthConfig, HostConfig, Mount as EngineMount,
    MountBindOptions, MountTmpfsOptions, MountType, MountVolumeOptions, MountVolumeOptionsDriverConfig,
    ResourcesUlimits, RestartPolicy, RestartPolicyNameEnum,
};
use skein_common::{
    Resources,
    instance::assignment::Assignment,
    service::{
        ContainerSpec, DEFAULT_CPU_SHARES, DEFAULT_PIDS, HealthTest, Healthcheck, Mount, MountKind,
        MountOptions, Ulimit,
    },
};

use self::devices::DevicePaths;
use super::{
    super::{CPU_PERIOD_MICROS, ContainerConfig, ContainerIdentity, FileMount, Owner},
    labels,
};

/// The smallest quota that the kernel accepts.
const CPU_QUOTA_MIN_MICROS: i64 = 1000;
/// The kernel's range of CPU weights.
const CPU_SHARES: std::ops::RangeInclusive<i64> = 2..=262_144;
const CPU_SHARES_PER_CORE: u64 = 1024;
/// Weights follow reservations of at least this amount. With the lowest weight, a service that declares nothing would
/// starve next to any that reserves a little.
const MIN_WEIGHTED_MILLIS: u64 = 100;
/// The default volume driver.
const LOCAL_DRIVER: &str = "local";
pub(super) const NDOTS: &str = "ndots:0";

pub(super) fn body(
    owner: Owner,
    config: &ContainerConfig,
    devices: &DevicePaths,
    resolver: Option<Ipv4Addr>,
) -> ContainerCreateBody {
    let spec = &config.container;
    let mut all_labels: HashMap<_, _> =
        spec.labels.iter().map(|(name, value)| (name.clone(), value.clone())).collect();
    labels::write(&mut all_labels, owner, &config.identity);
    all_labels.insert(labels::STACK.to_owned(), config.stack.clone());
    ContainerCreateBody {
        image: Some(spec.image.clone()),
        hostname: Some(non_empty_string(&spec.hostname).unwrap_or_else(|| hostname(owner, &config.identity))),
        tty: Some(spec.tty),
        open_stdin: Some(spec.stdin_open),
        // The process sees the end of its client's input.
        stdin_once: spec.attached.then_some(true),
        entrypoint: non_empty_list(&spec.entrypoint),
        cmd: non_empty_list(&spec.command),
        env: Some(environment(owner, config)),
        labels: Some(all_labels),
        user: non_empty_string(&spec.user),
        working_dir: non_empty_string(&spec.working_dir),
        healthcheck: spec.healthcheck.as_deref().map(healthcheck),
        stop_signal: non_empty_string(&spec.stop_signal),
        stop_timeout: Some(i64::from(whole_seconds(spec.stop_grace))),
        host_config: Some(HostConfig {
            devices: Some([devices::mappings(&config.devices, devices), host_devices(spec)].concat()),
            device_requests: devices::nvidia_request(&config.devices).map(|request| vec![request]),
            dns: non_empty_list(&servers(spec, resolver)),
            dns_options: non_empty_list(&resolver_options(spec, resolver)),
            ..host_config(owner, spec, config)
        }),
        ..ContainerCreateBody::default()
    }
}

/// Rounds up, because the engine supports only whole seconds and 0 means an immediate SIGKILL.
pub(super) fn whole_seconds(grace: Duration) -> i32 {
    let seconds = grace.as_secs() + u64::from(grace.subsec_nanos() > 0);
    i32::try_from(seconds).unwrap_or(i32::MAX)
}

fn host_config(owner: Owner, spec: &ContainerSpec, config: &ContainerConfig) -> HostConfig {
    let limit = config.resources.limit;
    let access = spec.host_access.as_deref().cloned().unwrap_or_default();
    let mut security_options = access.security_options;
    security_options.extend(spec.no_new_privileges.then(|| "no-new-privileges".to_owned()));
    let options = spec.options();
    // Only the older syntax creates a missing directory in every version of the engine.
    let (created, mounts): (Vec<_>, Vec<_>) = spec.mounts.iter().partition(|mount| mount.options.create);
    // Likewise, only the older syntax takes all options of a tmpfs.
    let (mounts, flagged): (Vec<_>, Vec<_>) =
        mounts.into_iter().partition(|mount| mount.options.tmpfs_flags.is_empty());
    let swap = memory_and_swap(signed(limit.memory_bytes), options.memory_swap_bytes);
    HostConfig {
        binds: non_empty_list(&Vec::from_iter(created.into_iter().map(bind))),
        tmpfs: (!flagged.is_empty()).then(|| flagged.into_iter().map(tmpfs).collect()),
        cpuset_cpus: non_empty_string(&options.cpuset),
        memory_swappiness: options.swappiness.map(Into::into),
        runtime: non_empty_string(&options.runtime),
        mounts: Some(
            mounts
                .into_iter()
                .map(|one| mount(owner, &config.identity, one))
                .chain(config.files.iter().map(file))
                .collect(),
        ),
        cpu_period: (limit.cpu_millis > 0).then_some(signed(CPU_PERIOD_MICROS)),
        cpu_quota: (limit.cpu_millis > 0).then(|| cpu_quota(limit)),
        cpu_shares: Some(cpu_shares(config.resources.reservation, options.cpu_shares)),
        memory: (limit.memory_bytes > 0).then(|| signed(limit.memory_bytes)),
        // This limits memory plus swap, so by default the container cannot exceed its limit by swapping.
        memory_swap: (limit.memory_bytes > 0).then_some(swap),
        pids_limit: Some(config.resources.pids.unwrap_or(DEFAULT_PIDS).into()),
        // If unset, the engine's default applies.
        init: spec.init.then_some(true),
        readonly_rootfs: Some(spec.read_only),
        shm_size: spec.shm_bytes.map(signed),
        privileged: access.privileged.then_some(true),
        pid_mode: access.pid.then(|| "host".to_owned()),
        ipc_mode: access.ipc.then(|| "host".to_owned()),
        security_opt: non_empty_list(&security_options),
        cap_add: non_empty_list(&spec.cap_add),
        cap_drop: non_empty_list(&spec.cap_drop),
        group_add: non_empty_list(&spec.groups),
        extra_hosts: non_empty_list(&spec.extra_hosts),
        dns_search: non_empty_list(&spec.dns_search),
        sysctls: Some(spec.sysctls.clone().into_iter().collect()),
        ulimits: Some(spec.ulimits.iter().map(ulimit).collect()),
        restart_policy: Some(RestartPolicy {
            name: Some(RestartPolicyNameEnum::NO),
            maximum_retry_count: None,
        }),
        oom_score_adj: (spec.oom_score_adj != 0).then(|| spec.oom_score_adj.into()),
        ..HostConfig::default()
    }
}

/// The settings that a resize changes. The engine rejects a memory limit above the limit on memory plus swap.
pub(super) fn update(assignment: &Assignment) -> ContainerUpdateBody {
    let (resources, options) = (assignment.resources, assignment.container.options());
    let memory = (resources.limit.memory_bytes > 0).then(|| signed(resources.limit.memory_bytes));
    ContainerUpdateBody {
        cpu_shares: Some(cpu_shares(resources.reservation, options.cpu_shares)),
        memory,
        memory_swap: memory.map(|memory| memory_and_swap(memory, options.memory_swap_bytes)),
        ..ContainerUpdateBody::default()
    }
}

/// A negative amount means unlimited swap.
fn memory_and_swap(memory: i64, declared: i64) -> i64 {
    if declared < 0 { declared } else { declared.max(memory) }
}

fn host_devices(spec: &ContainerSpec) -> Vec<DeviceMapping> {
    let devices = spec.host_access.iter().flat_map(|access| access.devices.clone());
    devices
        .map(|device| DeviceMapping {
            path_on_host: Some(device.source),
            path_in_container: Some(device.target),
            cgroup_permissions: Some(device.permissions),
        })
        .collect()
}

/// Returns the name servers. Servers in the spec take precedence over the agent's.
fn servers(spec: &ContainerSpec, resolver: Option<Ipv4Addr>) -> Vec<String> {
    match resolver {
        Some(resolver) if spec.dns.is_empty() => vec![resolver.to_string()],
        _ => spec.dns.clone(),
    }
}

/// Defaults to `ndots:0`, so that a name is tried unchanged before the machine's search domains are appended. This
/// keeps queries for `web` from being forwarded to other servers.
fn resolver_options(spec: &ContainerSpec, resolver: Option<Ipv4Addr>) -> Vec<String> {
    let mut options = spec.dns_options.clone();
    let says_so = options.iter().any(|option| option.starts_with("ndots:"));
    if resolver.is_some() && spec.dns.is_empty() && !says_so {
        options.push(NDOTS.to_owned());
    }
    options
}

/// Returns the user's variables and those that identify the container. Ours take precedence.
fn environment(owner: Owner, config: &ContainerConfig) -> Vec<String> {
    let identity = &config.identity;
    let mut ours = [
        ("SKEIN_SERVICE", identity.service_name.clone()),
        ("SKEIN_SLOT", identity.slot.to_string()),
        ("SKEIN_INSTANCE", identity.instance.to_string()),
        ("SKEIN_NODE", owner.node.to_string()),
    ]
    .map(|(name, value)| (name.to_owned(), value))
    .to_vec();
    ours.extend(devices::environment(&config.devices));
    let is_ours = |name: &str| ours.iter().any(|(our, _)| our == name);
    let users = config.container.environment.iter().filter(|(name, _)| !is_ours(name));
    users
        .map(|(name, value)| format!("{name}={value}"))
        .chain(ours.iter().map(|(name, value)| format!("{name}={value}")))
        // A name without a value removes the image's variable.
        .chain(config.container.removed_environment.iter().filter(|name| !is_ours(name)).cloned())
        .collect()
}

fn hostname(owner: Owner, identity: &ContainerIdentity) -> String {
    skein_agent_core::names::default_hostname(&identity.service_name, identity.slot, owner.node)
}

fn healthcheck(check: &Healthcheck) -> HealthConfig {
    let test = match &check.test {
        HealthTest::Disabled => {
            return HealthConfig { test: Some(vec!["NONE".to_owned()]), ..HealthConfig::default() };
        }
        HealthTest::Inherited => Vec::new(),
        HealthTest::Exec(words) => std::iter::once("CMD".to_owned()).chain(words.iter().cloned()).collect(),
        HealthTest::Shell(line) => vec!["CMD-SHELL".to_owned(), line.clone()],
    };
    HealthConfig {
        test: Some(test),
        interval: Some(nanos(check.interval)),
        timeout: Some(nanos(check.timeout)),
        retries: Some(i64::from(check.retries)),
        start_period: Some(nanos(check.start_period)),
        start_interval: Some(nanos(check.start_interval)),
    }
}

/// Zero selects the engine's default. The engine rejects any other value below a millisecond.
fn nanos(duration: Duration) -> i64 {
    if duration.is_zero() {
        return 0;
    }
    i64::try_from(duration.max(Duration::from_millis(1)).as_nanos()).unwrap_or(i64::MAX)
}

fn mount(owner: Owner, identity: &ContainerIdentity, mount: &Mount) -> EngineMount {
    let of_kind = |kind| Some(&mount.options).filter(|_| mount.kind == kind);
    EngineMount {
        typ: Some(match mount.kind {
            MountKind::Bind | MountKind::Files => MountType::BIND,
            MountKind::Volume => MountType::VOLUME,
            MountKind::Tmpfs => MountType::TMPFS,
        }),
        source: non_empty_string(&mount.source),
        target: Some(mount.target.clone()),
        read_only: Some(mount.read_only),
        // Since API 1.42, the engine rejects options that belong to another mount type.
        bind_options: of_kind(MountKind::Bind).and_then(bind_options),
        volume_options: of_kind(MountKind::Volume)
            .and_then(|options| volume_options(owner, identity, &mount.source, options)),
        tmpfs_options: of_kind(MountKind::Tmpfs).and_then(tmpfs_options),
        ..EngineMount::default()
    }
}

fn bind(Mount { source, target, read_only, options, .. }: &Mount) -> String {
    let words = [if *read_only { "ro" } else { "rw" }, &options.propagation].join(",");
    format!("{source}:{target}:{}", words.trim_end_matches(','))
}

fn tmpfs(Mount { target, read_only, options, .. }: &Mount) -> (String, String) {
    let mut words = options.tmpfs_flags.clone();
    words.extend(read_only.then(|| "ro".to_owned()));
    words.extend((options.size_bytes > 0).then(|| format!("size={}", options.size_bytes)));
    words.extend((options.mode > 0).then(|| format!("mode={:o}", options.mode)));
    (target.clone(), words.join(","))
}

fn bind_options(options: &MountOptions) -> Option<MountBindOptions> {
    let propagation = non_empty_string(&options.propagation)?.parse().ok();
    Some(MountBindOptions { propagation, ..MountBindOptions::default() })
}

/// A named volume outlives its container. If it is created now, it is labeled with its owner and origin.
fn volume_options(
    owner: Owner,
    identity: &ContainerIdentity,
    name: &str,
    options: &MountOptions,
) -> Option<MountVolumeOptions> {
    let has_driver = !options.driver.is_empty() || !options.driver_options.is_empty();
    let is_plain = !options.no_copy && options.subpath.is_empty() && options.labels.is_empty();
    if is_plain && !has_driver && name.is_empty() {
        return None;
    }
    let map = |pairs: &BTreeMap<String, String>| pairs.clone().into_iter().collect::<HashMap<_, _>>();
    let mut labels = map(&options.labels);
    if !name.is_empty() {
        labels::write_owner(&mut labels, owner);
        labels::write_origin(&mut labels, identity);
    }
    Some(MountVolumeOptions {
        no_copy: Some(options.no_copy),
        subpath: non_empty_string(&options.subpath),
        labels: Some(labels),
        driver_config: has_driver.then(|| MountVolumeOptionsDriverConfig {
            name: Some(non_empty_string(&options.driver).unwrap_or_else(|| LOCAL_DRIVER.to_owned())),
            options: Some(map(&options.driver_options)),
        }),
    })
}

fn tmpfs_options(options: &MountOptions) -> Option<MountTmpfsOptions> {
    (options.size_bytes > 0 || options.mode > 0).then(|| MountTmpfsOptions {
        size_bytes: (options.size_bytes > 0).then(|| signed(options.size_bytes)),
        mode: (options.mode > 0).then(|| i64::from(options.mode)),
        ..MountTmpfsOptions::default()
    })
}

fn ulimit(limit: &Ulimit) -> ResourcesUlimits {
    ResourcesUlimits { name: Some(limit.name.clone()), soft: Some(limit.soft), hard: Some(limit.hard) }
}

fn cpu_quota(limit: Resources) -> i64 {
    let micros = limit.cpu_millis.saturating_mul(CPU_PERIOD_MICROS) / 1000;
    signed(micros).max(CPU_QUOTA_MIN_MICROS)
}

/// `relative` is in Docker's unit, in which other containers have [`DEFAULT_CPU_SHARES`].
fn cpu_shares(reservation: Resources, relative: u32) -> i64 {
    let bounded = |shares: i64| shares.clamp(*CPU_SHARES.start(), *CPU_SHARES.end());
    let shares = bounded(signed(
        reservation.cpu_millis.max(MIN_WEIGHTED_MILLIS).saturating_mul(CPU_SHARES_PER_CORE) / 1000,
    ));
    if relative == 0 { shares } else { bounded(shares * i64::from(relative) / i64::from(DEFAULT_CPU_SHARES)) }
}

fn signed(amount: u64) -> i64 {
    i64::try_from(amount).unwrap_or(i64::MAX)
}

fn non_empty_string(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

fn non_empty_list(words: &[String]) -> Option<Vec<String>> {
    (!words.is_empty()).then(|| words.to_vec())
}

/// The mount is read-only, regardless of the user that the process runs as.
pub(super) fn file(file: &FileMount) -> EngineMount {
    EngineMount {
        typ: Some(MountType::BIND),
        source: Some(file.source.to_string_lossy().into_owned()),
        target: Some(file.target.clone()),
        read_only: Some(true),
        ..EngineMount::default()
    }
}

#[cfg(test)]
mod tests {
    use skein_common::{ClusterId, InstanceId, NodeId, ServiceId, service::Generation};

    use super::*;

    fn identity(service_name: &str, slot: u32) -> ContainerIdentity {
        ContainerIdentity {
            instance: InstanceId::from_random(3),
            attempt: 1,
            service: ServiceId::from_random(4),
            service_name: service_name.to_owned(),
            slot,
            generation: Generation(1),
        }
    }

    #[test]
    fn hostnames_are_sanitized_and_truncated() {
        let owner = Owner { cluster: ClusterId::from_random(1), node: NodeId::from_random(2) };
        let long = "a".repeat(63);
        for (service, slot, expected) in [
            ("web", 3, "web-3".to_owned()),
            ("web", 0, format!("web-{}", owner.node)),
            ("shop_web.v2", 1, "shop-web-v2-1".to_owned()),
            ("web.", 1, "web-1".to_owned()),
            (long.as_str(), 7, format!("{}-7", "a".repeat(61))),
        ] {
            let hostname = hostname(owner, &identity(service, slot));
            assert!(hostname.len() <= 63, "{hostname}");
            assert_eq!(hostname, expected);
        }
    }

    #[test]
    fn image_variable_is_unset_by_its_bare_name() {
        let mut container = ContainerSpec::new("web:1");
        container.environment.insert("A".to_owned(), "1".to_owned());
        container.removed_environment.extend(["PATH".to_owned(), "SKEIN_SLOT".to_owned()]);
        let config = ContainerConfig {
            stack: String::new(),
            identity: identity("web", 3),
            image: String::new(),
            container,
            resources: skein_common::service::ResourceRequirements::default(),
            ports: Vec::new(),
            network: Default::default(),
            exposed: None,
            devices: Vec::new(),
            files: Vec::new(),
            anonymous_volumes: [].into(),
            declared_ports: Vec::new(),
        };
        let owner = Owner { cluster: ClusterId::from_random(1), node: NodeId::from_random(2) };
        let made = environment(owner, &config);
        assert!(made.contains(&"A=1".to_owned()) && made.contains(&"PATH".to_owned()), "{made:?}");
        assert!(
            made.contains(&"SKEIN_SLOT=3".to_owned()) && !made.contains(&"SKEIN_SLOT".to_owned()),
            "{made:?}"
        );
    }

    #[test]
    fn grace_is_rounded_up_to_seconds() {
        for (ms, seconds) in [(0, 0), (1, 1), (1000, 1), (1001, 2), (u64::MAX, i32::MAX)] {
            assert_eq!(whole_seconds(Duration::from_millis(ms)), seconds, "{ms} ms");
        }
    }

    #[test]
    fn shares_follow_the_reservation_and_quota_the_limit() {
        let cpu = |cpu_millis| Resources { cpu_millis, memory_bytes: 0 };
        for (millis, shares) in [(0, 102), (1, 102), (250, 256), (1000, 1024), (u64::MAX, 262_144)] {
            assert_eq!(cpu_shares(cpu(millis), 0), shares, "{millis}");
        }
        for (millis, quota) in [(1, 1000), (500, 50_000), (64_000, 6_400_000)] {
            assert_eq!(cpu_quota(cpu(millis)), quota, "{millis}");
        }
    }

    #[test]
    fn unset_healthcheck_fields_keep_the_engine_defaults() {
        let check = |test, interval| Healthcheck {
            test,
            interval,
            timeout: Duration::ZERO,
            retries: 0,
            start_period: Duration::ZERO,
            start_interval: Duration::ZERO,
        };
        let shell = healthcheck(&check(HealthTest::Shell("true".to_owned()), Duration::ZERO));
        assert_eq!(shell.test, Some(vec!["CMD-SHELL".to_owned(), "true".to_owned()]));
        assert_eq!((shell.interval, shell.timeout, shell.retries), (Some(0), Some(0), Some(0)));
        let exec = healthcheck(&check(HealthTest::Exec(vec!["true".to_owned()]), Duration::from_micros(1)));
        assert_eq!(exec.test, Some(vec!["CMD".to_owned(), "true".to_owned()]));
        assert_eq!(exec.interval, Some(1_000_000), "less is refused by the engine");
        let disabled = healthcheck(&check(HealthTest::Disabled, Duration::from_secs(1)));
        assert_eq!((disabled.test, disabled.interval), (Some(vec!["NONE".to_owned()]), None));
    }

    #[test]
    fn mount_options_are_passed_to_the_engine() {
        let owner = Owner { cluster: ClusterId::from_random(1), node: NodeId::from_random(2) };
        let identity = ContainerIdentity {
            instance: skein_common::InstanceId::from_random(3),
            attempt: 2,
            service: skein_common::ServiceId::from_random(4),
            service_name: "db".to_owned(),
            slot: 1,
            generation: skein_common::service::Generation(1),
        };
        let from = |source: &str, kind, options| {
            let (source, target) = (source.to_owned(), "/data".to_owned());
            mount(owner, &identity, &Mount { kind, source, target, read_only: false, options })
        };
        let made = |kind, options| from("data", kind, options);
        let plain = from("", MountKind::Volume, MountOptions::default());
        assert_eq!((plain.bind_options, plain.volume_options, plain.tmpfs_options), (None, None, None));
        let named = made(MountKind::Volume, MountOptions::default()).volume_options.expect("options");
        assert_eq!(
            named.labels.as_ref().and_then(labels::owner),
            Some(owner),
            "a volume with a name says whose it is"
        );
        assert_eq!(named.labels.expect("labels")[labels::ORIGIN], format!("{}.2", identity.instance));
        let driver_options = BTreeMap::from([("type".to_owned(), "nfs".to_owned())]);
        let options = MountOptions { driver_options, size_bytes: 9, ..MountOptions::default() };
        let made_of_all = made(MountKind::Volume, options);
        assert_eq!(made_of_all.tmpfs_options, None, "of another kind");
        let volume = made_of_all.volume_options;
        let driver = volume.and_then(|volume| volume.driver_config).expect("a driver");
        assert_eq!(driver.name.as_deref(), Some("local"));
        assert_eq!(driver.options.and_then(|options| options.get("type").cloned()).as_deref(), Some("nfs"));
        let tmpfs =
            made(MountKind::Tmpfs, MountOptions { size_bytes: 9, ..MountOptions::default() }).tmpfs_options;
        assert_eq!(tmpfs.map(|tmpfs| (tmpfs.size_bytes, tmpfs.mode)), Some((Some(9), None)));
    }
}
