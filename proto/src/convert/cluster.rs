//! Conversions of cluster settings. Users write them, so every violation is reported, by field path.

use skein_common::{
    Violations,
    cluster::{
        AcmeConfig, ClusterConfig, ConsoleConfig, EntryPointConfig, MonitoringConfig, RebalanceConfig,
        RebalanceGoal, RebalanceRun, SchedulingConfig, ScoreWeight, ScoreWeights, SizingConfig,
        VolumeBackupConfig,
    },
    logs::LogsConfig,
    omit_defaults::is_default,
};

use super::{
    field_reader::{self, FieldReader, setting},
    maintenance,
    mirrored::{WireEnum, unless_default},
    networking,
};
use crate::v1;

impl TryFrom<v1::ClusterConfig> for ClusterConfig {
    type Error = Violations;

    fn try_from(wire: v1::ClusterConfig) -> Result<Self, Violations> {
        let mut found = Violations::default();
        let config = Self {
            scheduling: wire.scheduling.map(|wire| scheduling(&mut found, wire)).unwrap_or_default(),
            networking: networking::of_cluster(&mut found, &wire.networking.unwrap_or_default()),
            pools: super::pool::config(&mut found, &wire.pools.unwrap_or_default()),
            maintenance: maintenance::config(&mut found, wire.maintenance, wire.traffic),
            monitoring: wire.monitoring.map(|wire| monitoring(&mut found, &wire)).unwrap_or_default(),
            logs: LogsConfig::try_from(wire.logs.unwrap_or_default())
                .map_err(|error| found.add("config.logs.keep", error.to_string()))
                .unwrap_or_default(),
            entry_point: entry_point(&mut found, wire.entry_point.unwrap_or_default()),
            volume_backups: wire.volume_backups.map(VolumeBackupConfig::from).unwrap_or_default(),
            sizing: wire.sizing.unwrap_or_default().into(),
            allow_host_access: wire.containers.is_some_and(|wire| wire.host_access()),
            fail_on_unhealthy_dependency: wire.compose.and_then(|wire| wire.fail_on_unhealthy_dependency),
            public_addresses: wire.api.unwrap_or_default().public_addresses,
            acme: wire.acme.unwrap_or_default().into(),
            console: wire.console.unwrap_or_default().into(),
        };
        found.0.extend(config.violations().0);
        found.into_result(config)
    }
}

fn scheduling(found: &mut Violations, wire: v1::SchedulingConfig) -> SchedulingConfig {
    SchedulingConfig {
        strategy: FieldReader { found }.variant("config.scheduling.strategy", wire.strategy),
        weights: wire.weights.map(|wire| weights(found, &wire)).unwrap_or_default(),
        // A value that is too large becomes the maximum, which validation rejects.
        preemption_gap: wire.preemption_gap.map(|gap| u8::try_from(gap).unwrap_or(u8::MAX)),
        rebalance: wire.rebalance.map(|wire| rebalance(found, &wire)).unwrap_or_default(),
    }
}

fn monitoring(found: &mut Violations, wire: &v1::MonitoringConfig) -> MonitoringConfig {
    let interval = setting(found, "config.monitoring.interval", wire.interval);
    let keep = setting(found, "config.monitoring.keep", wire.keep);
    // A value that is too large becomes 0, which validation rejects.
    let agent_port = wire.agent_port.map(|port| u16::try_from(port).unwrap_or(0));
    let sampling = FieldReader { found }.variant("config.monitoring.sampling", wire.sampling);
    MonitoringConfig { interval, sampling, keep, agent_port }
}

fn entry_point(found: &mut Violations, wire: v1::EntryPointConfig) -> EntryPointConfig {
    let ttl = setting(found, "config.entry_point.ttl", wire.ttl);
    incoming!(wire => EntryPointConfig { provider, names, options, secret, private } with { ttl })
}

outgoing!(EntryPointConfig => v1::EntryPointConfig { provider, names, options, secret, ttl, private });

fn weights(found: &mut Violations, wire: &v1::ScoreWeights) -> ScoreWeights {
    let mut read = |name: &str, text: &str| -> Option<ScoreWeight> {
        let field = format!("config.scheduling.weights.{name}");
        if text.is_empty() {
            return None;
        }
        field_reader::read(found, &field, text)
    };
    ScoreWeights {
        priority: read("priority", &wire.priority),
        resources: read("resources", &wire.resources),
        constraints: read("constraints", &wire.constraints),
        utilisation: read("utilisation", &wire.utilisation),
    }
}

fn rebalance(found: &mut Violations, wire: &v1::RebalanceConfig) -> RebalanceConfig {
    let interval = setting(found, "config.scheduling.rebalance.interval", wire.interval);
    incoming!(wire => RebalanceConfig { enabled, min_gain_percent, max_moves } with { interval })
}

impl From<&ClusterConfig> for v1::ClusterConfig {
    fn from(config: &ClusterConfig) -> Self {
        let (public_addresses, limit) = (config.public_addresses.clone(), config.pools.max_hourly_cost);
        Self {
            scheduling: Some((&config.scheduling).into()),
            api: (!public_addresses.is_empty()).then_some(v1::ApiConfig { public_addresses }),
            logs: unless_default(&config.logs),
            sizing: unless_default(&config.sizing),
            containers: config.allow_host_access.then_some(v1::ContainersConfig { host_access: Some(true) }),
            compose: config
                .fail_on_unhealthy_dependency
                .map(|fails| v1::ComposeConfig { fail_on_unhealthy_dependency: Some(fails) }),
            networking: Some((&config.networking).into()),
            pools: limit.map(|limit| v1::PoolsConfig { max_hourly_cost: limit.to_string() }),
            traffic: maintenance::traffic_to_wire(&config.maintenance),
            maintenance: Some(v1::MaintenanceConfig::from(&config.maintenance))
                .filter(|wire| !is_default(wire)),
            monitoring: unless_default(&config.monitoring),
            acme: unless_default(&config.acme),
            console: unless_default(&config.console),
            volume_backups: unless_default(&config.volume_backups),
            entry_point: unless_default(&config.entry_point),
        }
    }
}

outgoing! {
    SchedulingConfig => v1::SchedulingConfig { preemption_gap }
    to_wire(config) {
        strategy: config.strategy.map_or(0, WireEnum::number),
        weights: unless_default(&config.weights),
        rebalance: unless_default(&config.rebalance),
    }
}

outgoing! {
    MonitoringConfig => v1::MonitoringConfig { interval, keep, agent_port }
    to_wire(config) { sampling: config.sampling.map_or(0, WireEnum::number) }
}

impl From<&ScoreWeights> for v1::ScoreWeights {
    fn from(own: &ScoreWeights) -> Self {
        let [priority, resources, constraints, utilisation] =
            [own.priority, own.resources, own.constraints, own.utilisation]
                .map(|weight| weight.map(|weight| weight.to_string()).unwrap_or_default());
        Self { priority, resources, constraints, utilisation }
    }
}

outgoing!(RebalanceConfig => v1::RebalanceConfig { enabled, interval, min_gain_percent, max_moves });
mirror!(AcmeConfig <=> v1::AcmeConfig { agree, dns_only, email, directory, ca, dns_provider, dns_secret });
mirror!(ConsoleConfig <=> v1::ConsoleConfig { host, certificate });
mirror!(SizingConfig <=> v1::SizingConfig { enabled, heal_spread });
mirror!(VolumeBackupConfig <=> v1::VolumeBackupConfig {
    location, password_secret, s3_endpoint, s3_region, s3_secret, disk_percent, schedule, max_pause_seconds, drill,
    keep_in_cluster, former_locations,
});

impl From<v1::RebalanceGoal> for RebalanceGoal {
    fn from(wire: v1::RebalanceGoal) -> Self {
        Option::<Self>::from(wire).unwrap_or_default()
    }
}

mirror_enum!(RebalanceGoal <=> v1::RebalanceGoal { Even, Consolidate });

outgoing! {
    RebalanceRun => v1::RebalanceRun { goal, cause, started_at, moves }
    to_wire(run) { service_id: run.service.map(|service| service.to_string()).unwrap_or_default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn explicit_settings_round_trip() {
        let mut config = ClusterConfig::default();
        for _ in 0..2 {
            assert_eq!(ClusterConfig::try_from(v1::ClusterConfig::from(&config)), Ok(config.clone()));
            config = config.effective();
        }
    }

    #[test]
    fn all_violations_are_reported_together() {
        let wire = v1::ClusterConfig {
            compose: None,
            entry_point: None,
            sizing: None,
            logs: None,
            api: Some(v1::ApiConfig { public_addresses: vec!["203.0.113.7:7070".to_owned()] }),
            containers: None,
            traffic: None,
            maintenance: None,
            scheduling: Some(v1::SchedulingConfig {
                strategy: 9,
                weights: Some(v1::ScoreWeights { resources: "much".to_owned(), ..Default::default() }),
                preemption_gap: Some(1_000),
                rebalance: Some(v1::RebalanceConfig {
                    interval: Some(prost_types::Duration { seconds: -1, nanos: 0 }),
                    max_moves: Some(0),
                    ..Default::default()
                }),
            }),
            networking: Some(v1::NetworkingConfig {
                service_addresses: "10.0.0.1/8".to_owned(),
                ..Default::default()
            }),
            monitoring: Some(v1::MonitoringConfig {
                interval: Some(prost_types::Duration { seconds: 60, nanos: 0 }),
                sampling: 9,
                ..Default::default()
            }),
            pools: None,
            acme: None,
            console: None,
            volume_backups: Some(v1::VolumeBackupConfig {
                location: "here".to_owned(),
                ..Default::default()
            }),
        };
        let found = ClusterConfig::try_from(wire).unwrap_err();
        let fields: Vec<_> = found.0.iter().map(|violation| violation.field.as_str()).collect();
        assert_eq!(
            fields,
            [
                "config.scheduling.strategy",
                "config.scheduling.weights.resources",
                "config.scheduling.rebalance.interval",
                "config.networking.service_addresses",
                "config.monitoring.sampling",
                "config.scheduling.preemption_gap",
                "config.scheduling.rebalance.max_moves",
                "config.monitoring.interval",
                "config.volume_backups.location",
            ]
        );
    }
}
