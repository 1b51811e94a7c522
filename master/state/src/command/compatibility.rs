//! The feature level that each command requires of all masters.
//!
//! A master exits when it finds an unknown command in the log, and it silently drops unknown fields. The cluster
//! therefore has a [`FeatureLevel`] that all of its masters support, and a command that requires a higher level is not
//! proposed. This makes rolling upgrades safe.
//!
//! To add a command, variant or field that masters of the previous release do not support, return the next level for it
//! in [`required_level`]. If the command is still meaningful without it, strip it in [`Command::for_level`].
//!
//! Invariant: `apply` never rejects a command for its level, because any command in the log was already allowed. It
//! reads the level only to correct the effect of an existing command, at the same log position on every master.
//!
//! See `master/consensus/src/store/upgrade.rs` for where a command is rejected.

use skein_common::{
    access::{Privilege, credential::HasCredentials as _},
    cluster::{ClusterConfig, NetworkingConfig},
    config::ConfigMount,
    instance::ReportedStatus,
    pool::{PoolObstacle, PoolSpec, ProviderSpec},
    service::{AutoscaleMetric, AutoscalePolicy, ContainerSpec, HealthTest, ServiceSpec},
};

use super::{Actor, AutoscaleStep, Command, CommandKind, NetworkCommand, PoolChange, RecoveryCommand};
use crate::{
    access::AccessCommand,
    feature_level::FeatureLevel,
    maintenance::MaintenanceCommand,
    scaling::scaling_decision::ScalingObstacle,
    storage::{
        data_locations::DataCommand,
        volume_tasks::{VolumeEffect, VolumeUpdate, VolumeWork},
    },
    workloads::lifecycle::StackAction,
};

/// Masters at [`FeatureLevel::FIRST`] accept no larger config ...
const FIRST_CONFIG_BYTES: usize = 500 * 1024;
/// ... and no service with more ports.
const FIRST_PORTS: usize = 64;

/// The lowest level whose masters all apply this command in the same way.
#[must_use]
pub fn required_level(command: &Command) -> FeatureLevel {
    let Command { request: _, at: _, actor, kind } = command;
    let parts = [level_of_kind(kind), level_of_credentials(kind), level_of_pools(kind), level_of_plan(kind)];
    parts.into_iter().fold(level_of_actor(actor), Ord::max)
}

fn level_of_plan(kind: &CommandKind) -> FeatureLevel {
    match kind {
        CommandKind::Plan(plan) if !plan.retired.is_empty() => FeatureLevel::SEVENTH,
        _ => FeatureLevel::FIRST,
    }
}

fn level_of_pools(kind: &CommandKind) -> FeatureLevel {
    match kind {
        CommandKind::PoolSteps { steps } => {
            steps.iter().map(|step| step.change.level()).max().unwrap_or_default()
        }
        CommandKind::ConfigureCluster { config, .. } if !config.pools.is_unset() => FeatureLevel::FOURTH,
        CommandKind::CreatePool { spec, .. } | CommandKind::UpdatePool { spec, .. }
            if has_cloud_settings(spec) =>
        {
            FeatureLevel::FOURTH
        }
        _ => FeatureLevel::FIRST,
    }
}

fn has_cloud_settings(spec: &PoolSpec) -> bool {
    matches!(spec.provider, ProviderSpec::Hetzner(_))
        || spec.provider.takes_names() && spec.template.capacity.cpu_millis == 0
        || spec.exact_cost.is_some()
        || spec.package.is_some()
        || spec.pace.repair_after.or(spec.pace.billing_period).is_some()
}

impl PoolChange {
    /// The lowest level whose masters support this step.
    #[must_use]
    pub const fn level(&self) -> FeatureLevel {
        match self {
            Self::Ask
            | Self::Adopt { .. }
            | Self::Seen { .. }
            | Self::Join { .. }
            | Self::GiveUp
            | Self::Cordon
            | Self::Keep
            | Self::Drain
            | Self::Delete
            | Self::Gone
            | Self::Fail
            | Self::Recover => FeatureLevel::FIRST,
            Self::Vanish
            | Self::Reappear
            | Self::Report { obstacle: PoolObstacle::Unverified | PoolObstacle::Service } => {
                FeatureLevel::FIFTH
            }
            _ => FeatureLevel::FOURTH,
        }
    }
}

/// Earlier masters would send a reference to a secret instead of its value, and drop the new fields.
fn level_of_credentials(kind: &CommandKind) -> FeatureLevel {
    let is_new = match kind {
        CommandKind::ConfigureAlerts { config, .. } if config.has_chat_receiver() => {
            return FeatureLevel::SIXTH;
        }
        CommandKind::ConfigureAlerts { config, .. } => {
            config.receivers.iter().any(|one| !one.kind.secret_names().is_empty())
        }
        CommandKind::CreatePool { spec, .. } | CommandKind::UpdatePool { spec, .. } => {
            let has_variables =
                matches!(&spec.provider, ProviderSpec::Exec(exec) if !exec.environment.is_empty());
            has_variables || !spec.provider.secret_names().is_empty()
        }
        CommandKind::Access(
            AccessCommand::CreateToken { token } | AccessCommand::Login { api: token, .. },
        ) => !token.join.is_default() || token.session.is_some(),
        _ => false,
    };
    if is_new { FeatureLevel::THIRD } else { FeatureLevel::FIRST }
}

const fn level_of_actor(actor: &Actor) -> FeatureLevel {
    match actor {
        Actor::TokenHolder { .. } => FeatureLevel::SIXTH,
        Actor::Deployer { .. } => FeatureLevel::THIRD,
        Actor::Person(_) => FeatureLevel::SECOND,
        Actor::User | Actor::Agent(_) | Actor::Controller(_) => FeatureLevel::FIRST,
    }
}

const fn level_of_privilege(privilege: Privilege) -> FeatureLevel {
    match privilege {
        Privilege::BindMounts | Privilege::Capabilities | Privilege::HostNetwork | Privilege::Sysctls => {
            FeatureLevel::SECOND
        }
        Privilege::Scheduling
        | Privilege::ResourceLimits
        | Privilege::HostAccess
        | Privilege::LogDrivers
        | Privilege::MetricSources => FeatureLevel::THIRD,
    }
}

const fn has_routing_settings(config: &NetworkingConfig) -> bool {
    let NetworkingConfig {
        mode,
        encryption,
        instance_addresses,
        service_addresses: _,
        mtu: _,
        route_keys_on_disk: _,
    } = config;
    mode.is_some() || encryption.is_some() || !instance_addresses.is_empty()
}

const fn second_if(is_new: bool) -> FeatureLevel {
    if is_new { FeatureLevel::SECOND } else { FeatureLevel::FIRST }
}

fn level_of_config(config: &ClusterConfig) -> FeatureLevel {
    if !config.entry_point.is_unset()
        || config.volume_backups.max_pause_seconds.is_some()
        || config.fail_on_unhealthy_dependency.is_some()
    {
        FeatureLevel::SEVENTH
    } else if config.networking.route_keys_on_disk.is_some()
        || config.volume_backups.is_in_cluster()
        || config.volume_backups.disk_percent.is_some()
        || config.volume_backups.schedule.is_some()
    {
        FeatureLevel::SIXTH
    } else if config.networking.mtu.is_some()
        || !config.public_addresses.is_empty()
        || !config.maintenance.is_unset()
        || !config.sizing.is_unset()
        || !config.logs.is_unset()
        || config.monitoring.keep.is_some()
        || config.monitoring.agent_port.is_some()
    {
        FeatureLevel::FOURTH
    } else if !config.acme.is_unset()
        || !config.console.is_unset()
        || has_routing_settings(&config.networking)
        || config.allow_host_access
    {
        FeatureLevel::THIRD
    } else {
        FeatureLevel::FIRST
    }
}

fn level_of_recovery(command: &RecoveryCommand) -> FeatureLevel {
    match command {
        RecoveryCommand::Finish { moves, .. } if !moves.is_empty() => FeatureLevel::FIFTH,
        RecoveryCommand::Open { .. } | RecoveryCommand::Finish { .. } => FeatureLevel::SECOND,
        RecoveryCommand::MarkAhead { .. }
        | RecoveryCommand::MarkSaved { .. }
        | RecoveryCommand::ResetIncarnation { .. }
        | RecoveryCommand::ResetTime { .. } => FeatureLevel::FIFTH,
    }
}

fn level_of_access(command: &AccessCommand) -> FeatureLevel {
    match command {
        AccessCommand::SetSecret { defer_rollout: true, .. } => FeatureLevel::THIRD,
        AccessCommand::SetUser { user } if user.restricted => FeatureLevel::FOURTH,
        AccessCommand::SetUser { user } => {
            user.privileges.iter().copied().map(level_of_privilege).fold(FeatureLevel::SECOND, Ord::max)
        }
        _ => FeatureLevel::SECOND,
    }
}

fn level_of_volume_update(update: &VolumeUpdate) -> FeatureLevel {
    if update
        .effects
        .iter()
        .any(|effect| matches!(effect, VolumeEffect::Operation(_) | VolumeEffect::Saved { .. }))
    {
        return FeatureLevel::SEVENTH;
    }
    match update.task.as_ref().map(|task| &task.work) {
        Some(VolumeWork::Move(_)) => FeatureLevel::SEVENTH,
        Some(VolumeWork::Replicate | VolumeWork::Forget { .. }) => FeatureLevel::SIXTH,
        _ => FeatureLevel::THIRD,
    }
}

/// Fields are listed one by one, so that a new one does not compile before its level is decided.
fn level_of_kind(kind: &CommandKind) -> FeatureLevel {
    match kind {
        CommandKind::RunOneOff { one_off, .. } if one_off.spec.is_some() => {
            one_off.spec.iter().map(|spec| level_of_spec(spec)).fold(FeatureLevel::FIFTH, Ord::max)
        }
        CommandKind::VolumeTask(update) => level_of_volume_update(update),
        CommandKind::Data(DataCommand::Recreate(_)) => FeatureLevel::SIXTH,
        CommandKind::Data(DataCommand::MissingDevices(_) | DataCommand::Mirror(..)) => FeatureLevel::SEVENTH,
        CommandKind::Image(crate::workloads::images::ImageCommand::Remember { .. }) => FeatureLevel::FIFTH,
        CommandKind::SetOwner { kind: _, name: _, stacks: _ } | CommandKind::Image(_) => FeatureLevel::THIRD,
        CommandKind::WithdrawNode { id: _, cause: _ }
        | CommandKind::RestartInstance { id: _, instance: _, successor: _ }
        | CommandKind::Sizing(_) => FeatureLevel::FOURTH,
        CommandKind::ConfigureCluster { expected: _, config } => level_of_config(config),
        CommandKind::DeployStack(deploy) => level_of_deployment(deploy),
        CommandKind::Maintenance(MaintenanceCommand::EntryPoint(_)) => FeatureLevel::SEVENTH,
        CommandKind::ConcludeDeployment(_)
        | CommandKind::Maintenance(_)
        | CommandKind::ControlPool { .. } => FeatureLevel::FOURTH,
        CommandKind::Access(command) => level_of_access(command),
        CommandKind::Recovery(command) => level_of_recovery(command),
        CommandKind::Volumes(_) | CommandKind::CompareStates { replaced: _ } => FeatureLevel::SECOND,
        CommandKind::Network(NetworkCommand::Report { status: Some(status), .. }) if status.ipv6 => {
            FeatureLevel::SIXTH
        }
        CommandKind::Certificate(_) | CommandKind::Network(_) => FeatureLevel::THIRD,
        CommandKind::CreateService { id: _, spec }
        | CommandKind::UpdateService { id: _, expected: _, spec } => level_of_spec(spec),
        CommandKind::Autoscale { decisions } => level_of_decisions(decisions),
        CommandKind::ControlStack(command) if matches!(command.action, StackAction::Create(_)) => {
            FeatureLevel::SIXTH
        }
        CommandKind::Data(_) | CommandKind::ControlStack(_) | CommandKind::ConcludeRemoval(_) => {
            FeatureLevel::FIFTH
        }
        CommandKind::RunOneOff { id: _, run: _, one_off: _ } => FeatureLevel::THIRD,
        CommandKind::ScaleService { id: _, expected: _, replicas: _, stops } => second_if(*stops),
        CommandKind::RegisterNode { id: _, description: _, incarnation: _, replaces } => {
            second_if(replaces.is_some())
        }
        CommandKind::CreateConfig { id: _, spec } => second_if(spec.content.len() > FIRST_CONFIG_BYTES),
        CommandKind::Observe { reports } => {
            reports.iter().map(|report| level_of_report(&report.news)).fold(FeatureLevel::FIRST, Ord::max)
        }
        // These are proposed only after all masters have reported that they support the level in the command.
        CommandKind::FormCluster { id: _, level: _, routed: _ } | CommandKind::RaiseLevel { level: _ } => {
            FeatureLevel::FIRST
        }
        CommandKind::DeleteService { id: _, expected: _ }
        | CommandKind::ControlRollout { id: _, expected: _, control: _ }
        | CommandKind::RunJob { id: _, expected: _, run: _ }
        | CommandKind::ControlSchedule { id: _, expected: _, suspend: _ }
        | CommandKind::DeleteConfig { id: _ }
        | CommandKind::UpdateNode { id: _, expected: _, availability: _, labels: _, drain_within: _ }
        | CommandKind::DeleteNode { id: _, expected: _, force: _ }
        | CommandKind::JudgeNodes { verdicts: _ }
        | CommandKind::Plan(_)
        | CommandKind::Rebalance { goal: _, service: _ }
        | CommandKind::StopRebalance
        | CommandKind::RecordDemand { bucket: _, demands: _ }
        | CommandKind::CreatePool { id: _, spec: _ }
        | CommandKind::UpdatePool { id: _, expected: _, spec: _ }
        | CommandKind::ScalePool { id: _, expected: _, size: _ }
        | CommandKind::DeletePool { id: _, expected: _, force: _ }
        | CommandKind::PoolSteps { steps: _ }
        | CommandKind::ConfigureAlerts { expected: _, config: _ }
        | CommandKind::CreateSilence { silence: _ }
        | CommandKind::ExpireSilence { id: _ }
        | CommandKind::Alerts(_) => FeatureLevel::FIRST,
    }
}

/// The lowest level whose masters store all of this spec.
#[must_use]
#[rustfmt::skip] // One field on each line would take a page.
pub fn level_of_spec(spec: &ServiceSpec) -> FeatureLevel {
    let ServiceSpec {
        container, ports, backup, networking, pre_start, data, sizing,
        name: _, labels: _, mode: _, resources: _, restart: _, placement: _, update: _, rollback: _, disruption: _,
        job: _, schedule: _, depends_on: _, balance: _, routes: _, autoscale: _, aliases: _, monitoring_interval: _,
        availability: _,
    } = spec;
    if spec.is_highly_available() || spec.replication_requests().next().is_some() {
        return FeatureLevel::SEVENTH;
    }
    if spec.balance.keep_client_address.is_some() || spec.restart != spec.restart.fixed_part() || spec.placement.home.is_some() {
        return FeatureLevel::SIXTH;
    }
    if spec.backs_up_only_host_paths() || !container.options().processes_of.is_empty() || networking.ipv6 {
        return FeatureLevel::SIXTH;
    }
    if container.has_tmpfs_flags() || spec.has_explicit_defaults() || !spec.balance.port_addresses.is_empty() {
        return FeatureLevel::FIFTH;
    }
    if data.is_some() || sizing.is_some() || spec.has_project_settings() {
        return FeatureLevel::FOURTH;
    }
    if spec.autoscale.as_deref().is_some_and(has_new_target) {
        return FeatureLevel::FOURTH;
    }
    if !networking.is_default() || spec.acme_hosts().next().is_some() {
        return FeatureLevel::THIRD;
    }
    if backup.as_ref().is_some_and(|policy| policy.unfenced) || spec.routes.iter().any(|route| !route.rules.is_empty()) {
        return FeatureLevel::THIRD;
    }
    let ContainerSpec {
        removed_environment, configs, healthcheck, shm_bytes, no_new_privileges, host_access, attached,
        image: _, entrypoint: _, command: _, environment: _, labels: _, user: _, working_dir: _, mounts: _,
        probes: _, stop_signal: _, stop_grace: _, hostname: _, init: _, read_only: _, tty: _,
        stdin_open: _, cap_add: _, cap_drop: _, groups: _, extra_hosts: _, dns: _, dns_search: _, dns_options: _,
        sysctls: _, ulimits: _, logging: _, oom_score_adj: _, pull: _, options: _,
    } = container;
    if backup.as_ref().is_some_and(|policy| !policy.exclude.is_empty() || policy.timeout.is_some()) {
        return FeatureLevel::THIRD;
    }
    let inherits_test = healthcheck.as_ref().is_some_and(|check| check.test == HealthTest::Inherited);
    if !pre_start.is_empty() || inherits_test || shm_bytes.is_some() || *no_new_privileges || host_access.is_some() || *attached {
        return FeatureLevel::THIRD;
    }
    let is_secret = |mount: &ConfigMount| mount.secret;
    second_if(backup.is_some() || !removed_environment.is_empty() || ports.len() > FIRST_PORTS || configs.iter().any(is_secret))
}

fn level_of_deployment(deploy: &crate::workloads::deployments::DeployStack) -> FeatureLevel {
    let own = if deploy.changes_modes {
        FeatureLevel::SEVENTH
    } else if deploy.controls_stops() {
        FeatureLevel::FIFTH
    } else {
        FeatureLevel::FOURTH
    };
    deploy.services.iter().map(|spec| level_of_spec(spec)).fold(own, Ord::max)
}

fn level_of_decisions(decisions: &[AutoscaleStep]) -> FeatureLevel {
    let mut records = decisions.iter().map(|one| &one.record);
    if records.clone().any(|one| one.obstacle == Some(ScalingObstacle::IdleReplicas)) {
        return FeatureLevel::SEVENTH;
    }
    if records
        .any(|one| one.obstacle.is_some() || one.limits.iter().any(|limit| limit.kind.needs_sixth_level()))
    {
        return FeatureLevel::SIXTH;
    }
    if decisions.iter().all(|one| one.busy.is_empty()) { FeatureLevel::FIRST } else { FeatureLevel::FOURTH }
}

fn has_new_target(policy: &AutoscalePolicy) -> bool {
    policy.uses_default_target()
        || policy.targets.iter().any(|target| target.metric == AutoscaleMetric::CpuCores)
}

fn level_of_report(news: &ReportedStatus) -> FeatureLevel {
    match news {
        ReportedStatus::Observed(observed)
            if observed.process.is_some()
                || observed.has_served
                || observed.stayed_up.is_some()
                || observed.known_cause().needs_sixth_level() =>
        {
            FeatureLevel::SIXTH
        }
        ReportedStatus::Observed(observed)
            if observed.has_closed_route
                || observed.reported_cause.is_some()
                || observed.listened.is_some() =>
        {
            FeatureLevel::FIFTH
        }
        _ if news.has_volumes() => FeatureLevel::FOURTH,
        ReportedStatus::Observed(observed) => second_if(observed.warns || observed.restarts.interrupted > 0),
        ReportedStatus::Gone => FeatureLevel::FIRST,
    }
}

#[cfg(test)]
mod tests {
    use std::{
        collections::{BTreeMap, BTreeSet},
        sync::Arc,
    };

    use skein_common::{
        ConfigId, InstanceId, NodeId, ServiceId,
        access::{Role, User},
        config::ConfigSpec,
        instance::{AttemptProgress, InstancePhase, ObservedState, ReportedRestarts},
        service::{PortPublishing, PortSpec, Protocol},
    };

    use super::*;
    use crate::{
        command::AgentInstanceReport,
        testing::{EPOCH, node, spec},
    };

    fn required(kind: CommandKind) -> FeatureLevel {
        required_level(&Command::by(Actor::User, kind))
    }

    #[test]
    fn explicit_values_that_equal_the_default_are_stored_from_the_fifth_level() {
        let explicit = creates(|spec| {
            spec.update.set_monitor(skein_common::service::DEFAULT_MONITOR);
            spec.balance.timeouts.set_drain(spec.balance.timeouts.drain);
            spec.balance.timeouts.set_idle(spec.balance.timeouts.idle);
            let protocol = skein_common::service::Protocol::Tcp;
            let address = Some([10, 0, 0, 1].into());
            spec.balance.port_addresses.push(skein_common::service::PortAddress {
                protocol,
                port: 1,
                address,
            });
        });
        let command = Command::by(Actor::User, explicit);
        assert_eq!(required_level(&command), FeatureLevel::FIFTH);
        let stored = skein_msgpack::to_vec(&command).unwrap();
        assert_eq!(skein_msgpack::from_slice::<Command>(&stored).unwrap(), command);
        assert_eq!(command.for_level(FeatureLevel::FOURTH).kind, creates(|_| {}));
    }

    #[test]
    fn high_availability_requires_the_seventh_level() {
        let high = skein_common::service::ServiceAvailability::High;
        assert_eq!(required(creates(|spec| spec.availability = high)), FeatureLevel::SEVENTH);
    }

    #[test]
    fn a_choice_of_client_addresses_requires_the_sixth_level() {
        assert_eq!(
            required(creates(|spec| spec.balance.keep_client_address = Some(false))),
            FeatureLevel::SIXTH
        );
    }

    #[test]
    fn route_rules_require_the_third_level() {
        let mut route = skein_common::service::Route::new("shop.example", "/", 80);
        assert_eq!(required(creates(|spec| spec.data = Some(Box::default()))), FeatureLevel::FOURTH);
        assert_eq!(required(creates(|spec| spec.routes.push(route.clone()))), FeatureLevel::FIRST);
        route.rules.compress = true;
        assert_eq!(required(creates(|spec| spec.routes.push(route))), FeatureLevel::THIRD);
    }

    #[test]
    fn instance_protocols_and_host_rewriting_require_the_fourth_level() {
        use skein_common::service::{PortProtocol, Route, UpstreamProtocol};
        let mut route = Route::new("shop.example", "/", 80);
        route.rules.request_headers.insert("Host".to_owned(), "localhost".to_owned());
        for kind in [
            creates(|spec| spec.routes.push(route)),
            creates(|spec| spec.balance.upstream = UpstreamProtocol::Https),
            creates(|spec| spec.balance.ports.push(PortProtocol { port: 80, mode: None, upstream: None })),
        ] {
            assert_eq!(required(kind), FeatureLevel::FOURTH);
        }
    }

    fn creates(change: impl FnOnce(&mut ServiceSpec)) -> CommandKind {
        let mut spec = spec("web");
        change(&mut spec);
        CommandKind::CreateService { id: ServiceId::from_random(1), spec: Arc::new(spec) }
    }

    fn ports(count: u16) -> Vec<PortSpec> {
        let publish = PortPublishing::Ingress { port: None };
        (1..=count)
            .map(|container_port| PortSpec { container_port, protocol: Protocol::Tcp, publish })
            .collect()
    }

    fn secret(name: &str) -> ConfigMount {
        ConfigMount {
            config: name.to_owned(),
            id: None,
            target: String::new(),
            uid: 0,
            gid: 0,
            mode: None,
            template: false,
            secret: true,
        }
    }

    fn config(bytes: usize) -> CommandKind {
        let content = vec![b'x'; bytes].into();
        let spec = ConfigSpec { name: "c".to_owned(), labels: BTreeMap::new(), content };
        CommandKind::CreateConfig { id: ConfigId::from_random(1), spec: Arc::new(spec) }
    }

    #[test]
    fn new_features_require_the_second_level() {
        let (stacks, privileges) = (BTreeSet::new(), BTreeSet::new());
        let user = User { name: "ann".to_owned(), role: Role::Admin, stacks, privileges, restricted: false };
        for (kind, level) in [
            (creates(|_| {}), FeatureLevel::FIRST),
            (
                creates(|spec| spec.container.removed_environment = ["A".to_owned()].into()),
                FeatureLevel::SECOND,
            ),
            (creates(|spec| spec.container.configs = vec![secret("password")]), FeatureLevel::SECOND),
            (creates(|spec| spec.ports = ports(64)), FeatureLevel::FIRST),
            (creates(|spec| spec.ports = ports(65)), FeatureLevel::SECOND),
            (config(500 * 1024), FeatureLevel::FIRST),
            (config(500 * 1024 + 1), FeatureLevel::SECOND),
            (CommandKind::Access(AccessCommand::SetUser { user: Arc::new(user) }), FeatureLevel::SECOND),
        ] {
            assert_eq!(required(kind.clone()), level, "{kind:?}");
            // None of this can be omitted without changing what the user requested.
            let command = Command::by(Actor::User, kind);
            assert_eq!(command.clone().for_level(FeatureLevel::FIRST), command);
        }
    }

    #[test]
    fn causes_are_not_sent_to_masters_that_would_drop_them() {
        let reported_cause = Some(skein_common::instance::InstanceCause::Other);
        let news = ReportedStatus::Observed(ObservedState { reported_cause, ..ObservedState::first(EPOCH) });
        let (node, instance) = (NodeId::from_random(1), InstanceId::from_random(1));
        let reports = vec![AgentInstanceReport { node, instance, news }];
        let command = Command::by(Actor::User, CommandKind::Observe { reports });
        assert_eq!(required_level(&command), FeatureLevel::FIFTH);
        assert_eq!(required_level(&command.for_level(FeatureLevel::FOURTH)), FeatureLevel::FIRST);
    }

    #[test]
    fn ipv6_requires_the_sixth_level() {
        let (mut spec, mut status) = (crate::testing::spec("web"), crate::testing::tunnel(1));
        (spec.networking.ipv6, status.ipv6) = (true, true);
        let report =
            NetworkCommand::Report { node: NodeId::from_random(1), incarnation: 1, status: Some(status) };
        assert_eq!([level_of_spec(&spec), required(CommandKind::Network(report))], [FeatureLevel::SIXTH; 2]);
    }

    #[test]
    fn a_chat_format_requires_the_sixth_level() {
        use skein_common::alert::{AlertConfig, AlertReceiverSpec, ChatFormat, ReceiverKind};
        for (format, level) in [(None, FeatureLevel::FIRST), (Some(ChatFormat::Slack), FeatureLevel::SIXTH)] {
            let kind = ReceiverKind::Webhook { url: String::new(), headers: [].into(), format };
            let receiver =
                AlertReceiverSpec { name: String::new(), kind, send_resolved: true, timeout: None };
            let config = Arc::new(AlertConfig { receivers: vec![receiver], ..AlertConfig::default() });
            assert_eq!(required(CommandKind::ConfigureAlerts { expected: None, config }), level);
        }
    }

    #[test]
    fn routine_commands_are_downgraded_to_any_level() {
        let progress = AttemptProgress { attempt: 2, phase: InstancePhase::Ready };
        let restarts = ReportedRestarts { total: 1, interrupted: 1, ..ReportedRestarts::default() };
        let observed = ObservedState { warns: true, restarts, ..ObservedState::of(progress, EPOCH) };
        let news = ReportedStatus::Observed(observed);
        let (service, machine) = (ServiceId::from_random(1), NodeId::from_random(1));
        for kind in [
            CommandKind::ScaleService { id: service, expected: None, replicas: 0, stops: true },
            CommandKind::RegisterNode {
                id: machine,
                description: Arc::new(node("n1")),
                incarnation: 1,
                replaces: Some(NodeId::from_random(2)),
            },
            CommandKind::Observe {
                reports: vec![AgentInstanceReport {
                    node: machine,
                    instance: InstanceId::from_random(1),
                    news,
                }],
            },
        ] {
            let command = Command::by(Actor::Person("ann".to_owned()), kind);
            assert_eq!(required_level(&command), FeatureLevel::SECOND);
            assert_eq!(command.clone().for_level(FeatureLevel::SECOND), command);
            let reduced = command.for_level(FeatureLevel::FIRST);
            assert_eq!(
                (required_level(&reduced), &reduced.actor),
                (FeatureLevel::FIRST, &Actor::User),
                "{reduced:?}"
            );
        }
    }
}
