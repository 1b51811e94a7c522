//! Conversions of service specs. Users write them, so every violation is reported, by field path.

mod autoscale;
mod backup;
pub(super) mod balance;
mod container_options;
mod job;
mod placement;
mod probe;
pub(super) mod route;
mod route_rules;
mod schedule;
mod update;

use skein_common::{
    Resources, Violations,
    service::{
        ContainerOptions, ContainerSpec, DEFAULT_REPLICAS, DEFAULT_STOP_GRACE, DataPolicy, DisruptionBudget,
        HealthTest, Healthcheck, HostAccess, ImageUpdatePolicy, LoggingConfig, Mount, MountKind,
        PortPublishing, PortSpec, Protocol, PullPolicy, ResourceRequirements, RestartCondition,
        RestartPolicy, ServiceAvailability, ServiceMode, ServiceSpec, SizingPolicy, VolumeReplication,
    },
};

use self::{
    autoscale::autoscale_policy, backup::backup_policy, balance::balance_policy, job::job_policy,
    probe::probes, route::routes, update::update_policy,
};
use super::{InvalidMessage, field_reader::FieldReader, mirrored::unless_default, time::unless_zero};
use crate::v1::{self, service_spec::Mode};

mirror!(Resources <=> v1::Resources { cpu_millis, memory_bytes });
mirror!(ResourceRequirements <=> v1::ResourceRequirements { reservation, limit, pids });
mirror!(VolumeReplication <=> v1::VolumeReplication { replicated, size_bytes });
mirror!(SizingPolicy <=> v1::SizingPolicy { min, max });
mirror_enum!(PullPolicy <=> v1::PullPolicy { ByTag as Unspecified, Always, Missing, Never });
mirror_enum!(MountKind <=> v1::MountKind { Bind, Volume, Tmpfs, Files });
mirror_enum!(RestartCondition <=> v1::RestartCondition { Any, OnFailure, None });
mirror_enum!(ServiceAvailability <=> v1::ServiceAvailability { Standard, High });

impl TryFrom<v1::ServiceSpec> for ServiceSpec {
    type Error = Violations;

    fn try_from(wire: v1::ServiceSpec) -> Result<Self, Violations> {
        let mut found = Violations::default();
        let has_container = wire.container.is_some();
        let mut reader = FieldReader { found: &mut found };
        let mode = mode(wire.mode);
        let mut restart_policy = wire.restart.unwrap_or_default();
        if mode.is_job() && restart_policy.condition == i32::from(v1::RestartCondition::Unspecified) {
            restart_policy.condition = v1::RestartCondition::OnFailure.into();
        }
        let availability =
            reader.variant("spec.availability", wire.availability).unwrap_or(ServiceAvailability::Standard);
        let [update, rollback] = [false, true].map(|is_rollback| availability.default_policy(is_rollback));
        let ports = wire.ports.into_iter().enumerate();
        let spec = Self {
            name: wire.name,
            labels: wire.labels.into_iter().collect(),
            mode,
            container: container(&mut reader, wire.container.unwrap_or_default()),
            resources: wire.resources.map(ResourceRequirements::from).unwrap_or_default(),
            restart: restart(&mut reader, *restart_policy),
            placement: placement::policy(reader.found, wire.placement.unwrap_or_default()),
            ports: ports.map(|(position, port)| port_spec(&mut reader, position, port)).collect(),
            update: wire.update.map_or(update, |wire| update_policy(&mut reader, "update", wire, update)),
            rollback: wire.rollback.map(|wire| update_policy(&mut reader, "rollback", *wire, rollback)),
            disruption: wire.disruption.map(DisruptionBudget::from),
            job: wire.job_policy.map(|wire| job_policy(&mut reader, wire)).unwrap_or_default(),
            schedule: wire.schedule.map(|wire| schedule::schedule(&mut reader, wire)),
            depends_on: schedule::dependencies(&mut reader, wire.depends_on),
            pre_start: wire.pre_start.into_iter().map(Into::into).collect(),
            balance: wire.balance.map(|wire| balance_policy(&mut reader, *wire)).unwrap_or_default(),
            routes: routes(&mut reader, "spec.routes", wire.routes),
            autoscale: wire
                .autoscale
                .map(|wire| Box::new(autoscale_policy(&mut reader, "spec.autoscale", *wire))),
            aliases: wire.aliases,
            networking: super::networking::of_service(&mut reader, wire.networking.unwrap_or_default()),
            monitoring_interval: reader.duration("spec.monitoring_interval", wire.monitoring_interval),
            sizing: wire.sizing.map(|wire| Box::new(SizingPolicy::from(*wire))),
            data: wire.data.map(|wire| Box::new(data_policy(&mut reader, wire))),
            backup: wire.backup.map(|wire| Box::new(backup_policy(&mut reader, *wire))),
            image_updates: wire.image_updates.map(|wire| Box::new(image_updates(&mut reader, *wire))),
            availability,
        };
        if let Some(autoscale) = &spec.autoscale {
            autoscale.check_times("spec.autoscale", &mut found);
        }
        if let Some(schedule) = &spec.schedule {
            schedule.check_times(&mut found);
        }
        spec.backup.iter().for_each(|backup| backup.check_times(&mut found));
        skein_common::placeholder::check_growth(&spec, &mut found);
        if has_container {
            found.0.extend(spec.violations().0);
        } else {
            found.add("spec.container", "is required");
            let others = spec.violations().0.into_iter().filter(|v| !v.field.starts_with("spec.container"));
            found.0.extend(others);
        }
        found.into_result(spec)
    }
}

outgoing!(ImageUpdatePolicy => v1::ImageUpdatePolicy { is_automatic as automatic, schedule, time_zone, min_age });

fn image_updates(reader: &mut FieldReader<'_>, wire: v1::ImageUpdatePolicy) -> ImageUpdatePolicy {
    let v1::ImageUpdatePolicy { automatic: is_automatic, schedule, time_zone, min_age } = wire;
    let min_age =
        reader.duration("spec.image_updates.min_age", min_age).unwrap_or(ImageUpdatePolicy::DEFAULT_MIN_AGE);
    let policy = ImageUpdatePolicy { is_automatic, schedule, time_zone, min_age };
    if let Some(Err(error)) = policy.calendar() {
        reader.found.add("spec.image_updates", error.to_string());
    }
    policy
}

fn data_policy(reader: &mut FieldReader<'_>, wire: v1::DataPolicy) -> DataPolicy {
    let failover_after = reader.duration("spec.data.failover_after", wire.failover_after);
    incoming!(wire => DataPolicy { shared, disposable, replication } with { failover_after })
}

fn mode(wire: Option<Mode>) -> ServiceMode {
    match wire {
        Some(Mode::Global(_)) => ServiceMode::Global,
        Some(Mode::GlobalJob(_)) => ServiceMode::GlobalJob,
        Some(Mode::Job(mode)) => {
            ServiceMode::Job { completions: mode.completions.unwrap_or(1), parallelism: mode.parallelism }
        }
        Some(Mode::Replicated(mode)) => {
            ServiceMode::Replicated { replicas: mode.replicas.unwrap_or(DEFAULT_REPLICAS) }
        }
        None => ServiceMode::Replicated { replicas: DEFAULT_REPLICAS },
    }
}

fn container(reader: &mut FieldReader<'_>, wire: v1::ContainerSpec) -> ContainerSpec {
    let mounts = wire.mounts.into_iter().enumerate();
    incoming!(wire => ContainerSpec {
        image, entrypoint, command, environment, removed_environment, labels, user, working_dir, stop_signal,
        hostname, init, read_only, tty, stdin_open, cap_add, cap_drop, groups, extra_hosts, dns, dns_search,
        dns_options, sysctls, ulimits, no_new_privileges, attached, configs,
    } with {
        pull: reader.variant("spec.container.pull_policy", wire.pull_policy).unwrap_or(PullPolicy::ByTag),
        mounts: mounts.map(|(position, wire)| mount(reader, position, wire)).collect(),
        healthcheck: healthcheck(reader, wire.healthcheck.map(|wire| *wire), wire.image_healthcheck)
            .map(Box::new),
        probes: wire.probes.map(|wire| probes(reader, *wire)).unwrap_or_default(),
        stop_grace: reader.duration("spec.container.stop_grace", wire.stop_grace).unwrap_or(DEFAULT_STOP_GRACE),
        shm_bytes: Some(wire.shm_bytes).filter(|bytes| *bytes > 0),
        host_access: wire.host_access.and_then(|wire| HostAccess::from(wire).boxed()),
        options: wire.options.and_then(|wire| ContainerOptions::from(wire).boxed()),
        logging: wire.logging.map(|wire| LoggingConfig::from(*wire)),
        oom_score_adj: wire.oom_score_adj,
    })
}

fn mount(reader: &mut FieldReader<'_>, position: usize, wire: v1::Mount) -> Mount {
    let field = format!("spec.container.mounts[{position}].kind");
    let kind = if wire.kind == i32::from(v1::MountKind::Unspecified) {
        reader.found.add(field, "is required: bind, volume or tmpfs");
        MountKind::Volume
    } else {
        reader.variant(&field, wire.kind).unwrap_or(MountKind::Bind)
    };
    incoming!(wire => Mount { source, target, read_only, options } with { kind })
}

fn healthcheck(
    reader: &mut FieldReader<'_>,
    own: Option<v1::Healthcheck>,
    of_image: Option<v1::Healthcheck>,
) -> Option<Healthcheck> {
    let is_inherited = own.is_none();
    let wire = own.or(of_image)?;
    let test = match wire.test {
        None if is_inherited => HealthTest::Inherited,
        Some(v1::healthcheck::Test::Exec(line)) => HealthTest::Exec(line.words),
        Some(v1::healthcheck::Test::Shell(line)) => HealthTest::Shell(line),
        Some(v1::healthcheck::Test::Disabled(true)) => HealthTest::Disabled,
        Some(v1::healthcheck::Test::Disabled(false)) | None => {
            reader.found.add("spec.container.healthcheck.test", "is required: exec, shell or disabled");
            return None;
        }
    };
    let mut duration = |name: &str, wire| {
        reader.duration(&format!("spec.container.healthcheck.{name}"), wire).unwrap_or_default()
    };
    Some(Healthcheck {
        test,
        interval: duration("interval", wire.interval),
        timeout: duration("timeout", wire.timeout),
        start_period: duration("start_period", wire.start_period),
        start_interval: duration("start_interval", wire.start_interval),
        retries: wire.retries,
    })
}

fn restart(reader: &mut FieldReader<'_>, wire: v1::RestartPolicy) -> RestartPolicy {
    RestartPolicy {
        condition: reader.variant("spec.restart.condition", wire.condition).unwrap_or(RestartCondition::Any),
        delay: reader.duration("spec.restart.delay", wire.delay),
        max_attempts: wire.max_attempts,
        window: reader.duration("spec.restart.window", wire.window).unwrap_or_default(),
        max_delay: reader.duration("spec.restart.max_delay", wire.max_delay),
        reset_after: reader.duration("spec.restart.reset_after", wire.reset_after),
        only_servers: wire.only_servers,
        unhealthy_after: reader.duration("spec.restart.unhealthy_after", wire.unhealthy_after),
    }
}

fn port_spec(reader: &mut FieldReader<'_>, position: usize, wire: v1::PortSpec) -> PortSpec {
    let field = |name: &str| format!("spec.ports[{position}].{name}");
    let published = reader.port(&field("published_port"), wire.published_port);
    let mode = reader.known(&field("mode"), wire.mode, v1::PublishMode::try_from(wire.mode));
    let protocol = reader.known(&field("protocol"), wire.protocol, v1::Protocol::try_from(wire.protocol));
    PortSpec {
        container_port: reader.port(&field("container_port"), wire.container_port),
        protocol: protocol.map_or(Protocol::Tcp, Protocol::from),
        publish: match mode {
            Some(v1::PublishMode::Host) => PortPublishing::Host { port: published },
            _ => PortPublishing::Ingress { port: (published != 0).then_some(published) },
        },
    }
}

field!(Protocol, i32, |protocol| v1::Protocol::from(*protocol).into(), |name, wire| {
    v1::Protocol::try_from(wire).map(Protocol::from).map_err(|error| InvalidMessage::invalid(name, error))
});

impl From<v1::Protocol> for Protocol {
    fn from(wire: v1::Protocol) -> Self {
        match wire {
            v1::Protocol::Udp => Self::Udp,
            v1::Protocol::Tcp | v1::Protocol::Unspecified => Self::Tcp,
        }
    }
}

impl From<Protocol> for v1::Protocol {
    fn from(protocol: Protocol) -> Self {
        match protocol {
            Protocol::Tcp => Self::Tcp,
            Protocol::Udp => Self::Udp,
        }
    }
}

outgoing! {
    ServiceSpec => v1::ServiceSpec { name, labels, resources, pre_start, aliases, monitoring_interval }
    to_wire(spec) {
        mode: Some(mode_to_wire(spec.mode)),
        container: Some((&spec.container).into()),
        restart: Some(Box::new((&spec.restart).into())),
        placement: Some((&spec.placement).into()),
        ports: spec.ports.iter().map(v1::PortSpec::from).collect(),
        update: Some((&spec.update).into()),
        rollback: spec.rollback.as_ref().map(|policy| Box::new(policy.into())),
        disruption: spec.disruption.map(v1::service_spec::Disruption::from),
        job_policy: spec.mode.is_job().then(|| (&spec.job).into()),
        schedule: spec.schedule.as_ref().map(v1::Schedule::from),
        depends_on: spec.depends_on.iter().map(v1::Dependency::from).collect(),
        balance: Some(Box::new((&spec.balance).into())),
        routes: spec.routes.iter().map(v1::Route::from).collect(),
        autoscale: spec.autoscale.as_deref().map(|policy| Box::new(policy.into())),
        networking: super::networking::service_to_wire(&spec.networking),
        sizing: spec.sizing.as_deref().map(|policy| Box::new(policy.into())),
        data: spec.data.as_deref().map(Into::into),
        image_updates: spec.image_updates.as_deref().map(|policy| Box::new(policy.into())),
        backup: spec.backup.as_deref().map(|policy| Box::new(policy.into())),
        availability: match spec.availability {
            ServiceAvailability::Standard => v1::ServiceAvailability::Unspecified.into(),
            ServiceAvailability::High => v1::ServiceAvailability::High.into(),
        },
    }
}

fn mode_to_wire(mode: ServiceMode) -> Mode {
    match mode {
        ServiceMode::Replicated { replicas } => {
            Mode::Replicated(v1::ReplicatedMode { replicas: Some(replicas) })
        }
        ServiceMode::Global => Mode::Global(v1::GlobalMode {}),
        ServiceMode::GlobalJob => Mode::GlobalJob(v1::GlobalJobMode {}),
        ServiceMode::Job { completions, parallelism } => {
            Mode::Job(v1::JobMode { completions: Some(completions), parallelism })
        }
    }
}

outgoing!(DataPolicy => v1::DataPolicy { shared, disposable, failover_after, replication });

outgoing! {
    ContainerSpec => v1::ContainerSpec {
        pull as pull_policy, image, entrypoint, command, environment, removed_environment, labels, user,
        working_dir, stop_signal, stop_grace, hostname, init, read_only, tty, stdin_open, cap_add, cap_drop,
        groups, extra_hosts, dns, dns_search, dns_options, sysctls, ulimits, no_new_privileges, attached,
        configs,
    }
    to_wire(container) {
        mounts: container.mounts.iter().map(v1::Mount::from).collect(),
        // An inherited test has its own field, because a `healthcheck` without a test is invalid.
        image_healthcheck: check_to_wire(container).filter(|check| check.test.is_none()),
        healthcheck: check_to_wire(container).filter(|check| check.test.is_some()).map(Box::new),
        probes: (!container.probes.is_empty()).then(|| Box::new((&container.probes).into())),
        shm_bytes: container.shm_bytes.unwrap_or_default(),
        host_access: container.host_access.as_deref().map(Into::into),
        options: container.options.as_deref().map(Into::into),
        logging: container.logging.as_ref().map(|logging| Box::new(logging.into())),
        oom_score_adj: container.oom_score_adj,
    }
}

fn check_to_wire(container: &ContainerSpec) -> Option<v1::Healthcheck> {
    container.healthcheck.as_deref().map(Into::into)
}

outgoing! {
    Mount => v1::Mount { kind, source, target, read_only }
    to_wire(mount) { options: unless_default(&mount.options) }
}

impl From<&Healthcheck> for v1::Healthcheck {
    fn from(check: &Healthcheck) -> Self {
        Self {
            test: match &check.test {
                HealthTest::Inherited => None,
                HealthTest::Disabled => Some(v1::healthcheck::Test::Disabled(true)),
                HealthTest::Exec(words) => {
                    Some(v1::healthcheck::Test::Exec(v1::CommandLine { words: words.clone() }))
                }
                HealthTest::Shell(line) => Some(v1::healthcheck::Test::Shell(line.clone())),
            },
            interval: unless_zero(check.interval),
            timeout: unless_zero(check.timeout),
            retries: check.retries,
            start_period: unless_zero(check.start_period),
            start_interval: unless_zero(check.start_interval),
        }
    }
}

outgoing! {
    RestartPolicy => v1::RestartPolicy {
        condition, delay, max_attempts, max_delay, reset_after, only_servers, unhealthy_after,
    }
    to_wire(restart) { window: unless_zero(restart.window) }
}

impl From<&PortSpec> for v1::PortSpec {
    fn from(port: &PortSpec) -> Self {
        let (mode, published) = match port.publish {
            PortPublishing::Ingress { port } => (v1::PublishMode::Ingress, port.unwrap_or(0)),
            PortPublishing::Host { port } => (v1::PublishMode::Host, port),
        };
        Self {
            container_port: port.container_port.into(),
            published_port: published.into(),
            protocol: v1::Protocol::from(port.protocol).into(),
            mode: mode.into(),
        }
    }
}

impl TryFrom<v1::ContainerSpec> for ContainerSpec {
    type Error = Violations;

    /// For containers outside a spec (assignments). The limits for users' specs are not checked again.
    fn try_from(wire: v1::ContainerSpec) -> Result<Self, Violations> {
        let mut found = Violations::default();
        let spec = container(&mut FieldReader { found: &mut found }, wire);
        found.into_result(spec)
    }
}

impl TryFrom<v1::RestartPolicy> for RestartPolicy {
    type Error = Violations;

    fn try_from(wire: v1::RestartPolicy) -> Result<Self, Violations> {
        let mut found = Violations::default();
        let policy = restart(&mut FieldReader { found: &mut found }, wire);
        found.into_result(policy)
    }
}
