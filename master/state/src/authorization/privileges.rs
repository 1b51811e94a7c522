//! Classifies every field of a service spec as harmless or as requiring a privilege.
//!
//! Invariant: the patterns here have no `..`, so a new field does not compile until it is classified. Open sets of
//! values, such as log drivers and ulimits, have allowlists. A field is harmless if it affects only the service's own
//! containers and traffic, or consumes capacity as any container can.

use skein_common::{
    access::Privilege,
    config::ConfigMount,
    placeholder,
    placement::{Affinity, DEFAULT_PRIORITY, PlacementPolicy},
    service::{
        AutoscalePolicy, BackupPolicy, BalancePolicy, ContainerOptions, ContainerSpec, DEFAULT_CPU_SHARES,
        DEFAULT_PIDS, HomePath, JobPolicy, LoggingConfig, MetricSource, Mount, PortPublishing, PortSpec,
        Probe, ProbeTest, Probes, ResourceRequirements, Route, RouteTls, ServiceMode, ServiceNetworking,
        ServiceSpec, Ulimit,
    },
};

/// Each instance costs the masters memory, even if it never fits on a node.
const MAX_INSTANCES: u32 = 1_000;
/// The kernel's default `fs.nr_open`.
const MAX_OPEN_FILES: u64 = 1 << 20;
/// Limits that Docker leaves unlimited, or whose resource the container's cgroup accounts for.
const HARMLESS_ULIMITS: [&str; 10] =
    ["as", "core", "cpu", "data", "fsize", "locks", "nproc", "rss", "rttime", "stack"];
/// Other drivers connect from the node's network, read its files or use its credentials.
const LOCAL_LOG_DRIVERS: [&str; 4] = ["", "json-file", "local", "none"];
const HARMLESS_LOG_OPTIONS: [&str; 9] =
    ["compress", "env", "env-regex", "labels", "labels-regex", "max-file", "max-size", "mode", "tag"];

/// A setting that requires a privilege.
#[derive(Debug)]
pub(super) struct PrivilegedSetting<'a> {
    pub privilege: Privilege,
    pub description: String,
    extent: Extent<'a>,
}

/// What a setting grants, beyond its description.
#[derive(Debug, PartialEq, Eq)]
enum Extent<'a> {
    Described,
    /// Any amount of the named quantity up to this one.
    UpTo(&'a str, u64),
    Mount(&'a Mount),
    /// A path of a project that is mounted in place, and whether it is writable.
    Home(&'a HomePath, bool),
    Logging(&'a LoggingConfig),
    Source(&'a MetricSource),
}

impl PrivilegedSetting<'_> {
    /// Whether a service that has this setting gains nothing from the other one.
    pub(super) fn covers(&self, other: &Self) -> bool {
        match (&self.extent, &other.extent) {
            (Extent::UpTo(name, most), Extent::UpTo(same, amount)) => name == same && amount <= most,
            (Extent::Home(own, may_write), Extent::Home(new, writes)) => {
                (&own.project, &own.path) == (&new.project, &new.path) && (*may_write || !writes)
            }
            (own, new) => own == new && self.description == other.description,
        }
    }
}

/// What the mount requires if it has a home.
pub(super) fn home_setting(mount: &Mount) -> Option<PrivilegedSetting<'_>> {
    let home = mount.options.home.as_deref()?;
    Some(PrivilegedSetting {
        privilege: Privilege::BindMounts,
        description: format!("the host mount {}", home.path),
        extent: Extent::Home(home, mount.storage().is_volume() || !mount.read_only),
    })
}

struct Classifier<'a>(Vec<PrivilegedSetting<'a>>);

pub(super) fn privileged_settings(spec: &ServiceSpec) -> Vec<PrivilegedSetting<'_>> {
    #[rustfmt::skip]
    let ServiceSpec {
        mode, resources, placement, ports, autoscale, networking,
        // See `Classifier::container` and `harmless_parts`.
        container: _, balance: _, backup: _, job: _,
        // A step has the privileges of the service's container.
        pre_start: _,
        // See `names`. An alias reaches other stacks only through a network that they share.
        name: _, labels: _, routes: _, aliases: _,
        // These determine when the service's own instances start, stop and are measured.
        restart: _, update: _, rollback: _, disruption: _, schedule: _, depends_on: _, monitoring_interval: _,
        sizing: _, availability: _, image_updates: _,
        // See below for its replication.
        data: _,
    } = spec;
    harmless_parts(spec);
    let mut found = Classifier(Vec::new());
    found.container(spec);
    found.options(spec.container.options());
    found.placement(placement);
    // See `names` for `networks`.
    let ServiceNetworking { host, networks: _, dnsrr: _, ipv6: _, path: _, routed: _, needs_internet: _ } =
        networking;
    if *host {
        // Nodes reach all instances, so this grants as much as mounting `/`.
        found.add(Privilege::BindMounts, "the host network".to_owned(), Extent::Described);
    }
    found.instances(match *mode {
        ServiceMode::Replicated { replicas } => replicas,
        ServiceMode::Job { completions, parallelism: 0 } => completions,
        ServiceMode::Job { completions, parallelism } => completions.min(parallelism),
        ServiceMode::Global | ServiceMode::GlobalJob => 1,
    });
    if let Some(policy) = autoscale {
        found.autoscale(policy);
    }
    let ResourceRequirements { pids, reservation: _, limit: _ } = resources;
    if let Some(pids) = pids.filter(|pids| *pids > DEFAULT_PIDS) {
        found.add(
            Privilege::ResourceLimits,
            format!("more than {DEFAULT_PIDS} processes"),
            Extent::UpTo("process limit", pids.into()),
        );
    }
    for (volume, request) in spec.replication_requests().filter(|(_, request)| request.replicated) {
        let description = format!("reserved disk space for the volume {volume}");
        found.add(Privilege::ResourceLimits, description, Extent::UpTo(volume, request.size_bytes));
    }
    for PortSpec { publish, protocol, container_port: _ } in ports {
        match publish {
            PortPublishing::Host { port } => {
                found.add(Privilege::HostNetwork, format!("host port {port}/{protocol}"), Extent::Described);
            }
            PortPublishing::Ingress { port: _ } => {}
        }
    }
    found.0
}

impl<'a> Classifier<'a> {
    fn add(&mut self, privilege: Privilege, description: String, extent: Extent<'a>) {
        self.0.push(PrivilegedSetting { privilege, description, extent });
    }

    fn container(&mut self, spec: &'a ServiceSpec) {
        #[rustfmt::skip]
        let ContainerSpec {
            mounts, cap_add, sysctls, ulimits, logging, oom_score_adj, host_access,
            // See `Classifier::options`.
            options: _,
            // Shared memory counts toward the container's memory.
            shm_bytes: _, no_new_privileges: _, attached: _,
            // See `harmless_parts`.
            configs: _, probes: _,
            // These take effect inside the container.
            image: _, pull: _, entrypoint: _, command: _, environment: _, removed_environment: _, labels: _, user: _,
            groups: _, working_dir: _, healthcheck: _, stop_signal: _, stop_grace: _, hostname: _, init: _,
            read_only: _, tty: _, stdin_open: _, cap_drop: _, extra_hosts: _, dns: _, dns_search: _, dns_options: _,
        } = &spec.container;
        for mount in mounts.iter().filter(|mount| mount.reaches_host()) {
            let Mount { source, kind: _, target: _, read_only: _, options: _ } = mount;
            // With its labels filled in, because changing one selects another directory.
            let description = format!("the host mount {}", placeholder::pattern(spec, source));
            self.add(Privilege::BindMounts, description, Extent::Mount(mount));
        }
        self.0.extend(mounts.iter().filter_map(home_setting));
        for setting in host_access.iter().flat_map(|access| access.settings()) {
            self.add(Privilege::HostAccess, setting, Extent::Described);
        }
        for capability in cap_add {
            self.add(Privilege::Capabilities, format!("capability {capability}"), Extent::Described);
        }
        for (name, value) in sysctls {
            self.add(Privilege::Sysctls, format!("sysctl {name}={value}"), Extent::Described);
        }
        for Ulimit { name, soft, hard } in ulimits {
            // As in the kernel, -1 becomes the largest value.
            let amount = soft.cast_unsigned().max(hard.cast_unsigned());
            let free = if name == "nofile" { MAX_OPEN_FILES } else { 0 };
            if amount > free && !HARMLESS_ULIMITS.contains(&name.as_str()) {
                self.add(
                    Privilege::ResourceLimits,
                    format!("ulimit {name}={hard}"),
                    Extent::UpTo(name, amount),
                );
            }
        }
        if *oom_score_adj < 0 {
            let extent = Extent::UpTo("OOM protection", oom_score_adj.unsigned_abs().into());
            self.add(Privilege::ResourceLimits, format!("oom_score_adj {oom_score_adj}"), extent);
        }
        if let Some(config @ LoggingConfig { driver, options }) = logging {
            if !LOCAL_LOG_DRIVERS.contains(&driver.as_str()) {
                self.add(Privilege::LogDrivers, format!("log driver {driver}"), Extent::Logging(config));
            } else if let Some(option) =
                options.keys().find(|key| !HARMLESS_LOG_OPTIONS.contains(&key.as_str()))
            {
                self.add(Privilege::LogDrivers, format!("log option {option}"), Extent::Logging(config));
            }
        }
    }

    fn options(&mut self, options: &'a ContainerOptions) {
        #[rustfmt::skip]
        let ContainerOptions {
            cpu_shares, memory_swap_bytes, runtime,
            // These restrict the container, or take effect inside it.
            cpuset: _, swappiness: _, no_network: _, project: _, post_start: _, pre_stop: _,
            // Agents accept only a service of the same stack, and never share the node's processes through it.
            network_of: _, processes_of: _,
        } = options;
        if *cpu_shares > DEFAULT_CPU_SHARES {
            let extent = Extent::UpTo("CPU weight", (*cpu_shares).into());
            self.add(Privilege::ResourceLimits, format!("cpu_shares {cpu_shares}"), extent);
        }
        if *memory_swap_bytes != 0 {
            self.add(Privilege::ResourceLimits, "swap".to_owned(), Extent::Described);
        }
        if !runtime.is_empty() {
            self.add(Privilege::HostAccess, format!("runtime {runtime}"), Extent::Described);
        }
    }

    fn placement(&mut self, policy: &PlacementPolicy) {
        #[rustfmt::skip]
        let PlacementPolicy {
            priority, tolerations,
            // See `names`.
            affinities: _,
            // These narrow the choice of nodes.
            constraints: _, strategy: _, max_replicas_per_node: _, spread: _, preferences: _, generic: _,
            home: _,
        } = policy;
        if *priority > DEFAULT_PRIORITY {
            let description = format!("priority {priority} (above {DEFAULT_PRIORITY})");
            self.add(
                Privilege::Scheduling,
                description,
                Extent::UpTo("scheduling priority", (*priority).into()),
            );
        }
        for toleration in tolerations {
            self.add(Privilege::Scheduling, format!("toleration {toleration}"), Extent::Described);
        }
    }

    fn autoscale(&mut self, policy: &'a AutoscalePolicy) {
        #[rustfmt::skip]
        let AutoscalePolicy {
            max, sources,
            // These choose a number up to `max`.
            min: _, mode: _, targets: _, capacity_milli: _, combination: _, tolerance_up_permille: _,
            tolerance_down_permille: _, up: _, down: _, cooldown: _, burst: _, activation: _, warm_up: _, floors: _,
            forecast: _,
        } = policy;
        self.instances(*max);
        for (name, source) in sources {
            self.add(
                Privilege::MetricSources,
                format!("an external source for metric {name}"),
                Extent::Source(source),
            );
        }
    }

    fn instances(&mut self, count: u32) {
        if count > MAX_INSTANCES {
            self.add(
                Privilege::ResourceLimits,
                format!("more than {MAX_INSTANCES} instances"),
                Extent::UpTo("instance count", count.into()),
            );
        }
    }
}

/// A compile-time check of the parts that agents and masters act on, and that need no privilege. They address only the
/// service's own instances, or names that `names` checks.
#[rustfmt::skip]
fn harmless_parts(spec: &ServiceSpec) {
    let BalancePolicy {
        mode: _, algorithm: _, ejection: _, slow_start: _, limits: _, retries: _, timeouts: _, upstream: _,
        send_proxy: _, proxy_from: _, forwarded_from: _, weights: _, canary_permille: _, check: _, affinity: _,
        prefer: _, access_log: _, loopback_ports: _, port_addresses: _, ports: _, keep_client_address: _,
    } = spec.balance;
    let JobPolicy { backoff_limit: _, active_deadline: _, ttl_after_finished: _, gang: _ } = spec.job;
    if let Some(policy) = spec.backup.as_deref() {
        let BackupPolicy { cron: _, time_zone: _, volumes: _, keep: _, method: _, on_node_loss: _, unfenced: _, exclude: _, timeout: _, check: _ } = policy;
    }
    for Route { tls, host: _, path: _, port: _, listen: _, request_timeout: _, rules: _ } in &spec.routes {
        let (None | Some(RouteTls { certificate: _, key: _, redirect_from: _, acme: _ })) = tls;
    }
    for Affinity { service: _, key: _, direction: _, weight: _ } in &spec.placement.affinities {}
    for file in &spec.container.configs {
        let ConfigMount { config: _, id: _, target: _, uid: _, gid: _, mode: _, template: _, secret: _ } = file;
    }
    let Probes { startup, readiness, liveness } = &spec.container.probes;
    for probe in [startup, readiness, liveness].into_iter().flatten() {
        let Probe { test, interval: _, timeout: _, retries: _, successes: _, start_period: _, start_interval: _ } =
            &**probe;
        let (ProbeTest::Http { port: _, path: _, headers: _ } | ProbeTest::Tcp { port: _ }
            | ProbeTest::Grpc { port: _, service: _ } | ProbeTest::Exec(_)) = test;
    }
}
