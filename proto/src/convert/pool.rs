//! Conversions of pools. Users write them, so every violation is reported, by field path.

use std::time::Duration;

use skein_common::{
    Violations,
    node::Platform,
    placement::GenericResource,
    pool::{
        ExecProvider, ExternalGrpcProvider, HetznerProvider, HourlyCost, NodeTemplate, Pool, PoolAction,
        PoolLimits, PoolNode, PoolPace, PoolPackage, PoolPhase, PoolSpec, PoolsConfig, ProviderSpec,
        Retirement,
    },
};

use super::{duration_from_wire, duration_to_wire, timestamp_to_wire};
use crate::v1::{self, pool_provider::Provider};

mirror!(ExecProvider <=> v1::ExecProvider { create, delete, list, environment });
mirror!(ExternalGrpcProvider <=> v1::ExternalGrpcProvider { address, group });
mirror!(HetznerProvider <=> v1::HetznerProvider {
    server_type as r#type, location, image, network, firewalls, ssh_keys, endpoint, token,
});
mirror!(PoolPackage <=> v1::PoolPackage { url, sha256 });
mirror!(PoolLimits <=> v1::PoolLimits { cpu_millis, memory_bytes, added_per_hour, removed_per_hour });
outgoing!(PoolPace => v1::PoolPace {
    cooldown, quiet, provision_timeout, call_timeout, backoff, headroom_percent, repair_after, billing_period,
});
mirror_enum!(PoolPhase <=> v1::PoolPhase { Asked, Arriving, Joined, Cordoned, Draining, Deleting });

impl TryFrom<v1::PoolSpec> for PoolSpec {
    type Error = Violations;

    fn try_from(wire: v1::PoolSpec) -> Result<Self, Violations> {
        let mut found = Violations::default();
        let provider = match wire.provider.and_then(|provider| provider.provider) {
            Some(Provider::Static(v1::StaticProvider {})) => ProviderSpec::Static,
            Some(Provider::Exec(wire)) => ProviderSpec::Exec(wire.into()),
            Some(Provider::ExternalGrpc(wire)) => ProviderSpec::ExternalGrpc(wire.into()),
            Some(Provider::Hetzner(wire)) => ProviderSpec::Hetzner(wire.into()),
            None => {
                found.add("spec.provider", "one of static, hetzner, exec or external_grpc is required");
                ProviderSpec::Static
            }
        };
        let spec = Self {
            name: wire.name,
            provider,
            min: wire.min,
            max: wire.max,
            template: wire.template.map(|wire| template(&mut found, wire)).unwrap_or_default(),
            priority: wire.priority,
            cost_milli: wire.cost_milli,
            exact_cost: wire.cost_micro.map(HourlyCost),
            package: wire.package.map(Into::into),
            limits: wire.limits.unwrap_or_default().into(),
            pace: wire.pace.map(|wire| pace(&mut found, &wire)).unwrap_or_default(),
        };
        found.0.extend(spec.violations().0);
        found.into_result(spec)
    }
}

pub(super) fn config(found: &mut Violations, wire: &v1::PoolsConfig) -> PoolsConfig {
    let limit = Some(&wire.max_hourly_cost).filter(|text| !text.is_empty()).and_then(|text| {
        text.parse::<HourlyCost>().map_err(|error| found.add("config.pools.max_hourly_cost", error)).ok()
    });
    PoolsConfig { max_hourly_cost: limit }
}

fn template(found: &mut Violations, wire: v1::NodeTemplate) -> NodeTemplate {
    let mut generic = Vec::new();
    for (position, resource) in wire.generic.into_iter().enumerate() {
        match GenericResource::try_from(resource) {
            Ok(resource) => generic.push(resource),
            Err(error) => found.add(format!("spec.template.generic[{position}]"), error.to_string()),
        }
    }
    NodeTemplate {
        capacity: wire.capacity.unwrap_or_default().into(),
        reserved: wire.reserved.unwrap_or_default().into(),
        labels: wire.labels.into_iter().collect(),
        generic,
        platform: Platform { os: wire.os, arch: wire.arch },
    }
}

fn pace(found: &mut Violations, wire: &v1::PoolPace) -> PoolPace {
    let mut read = |field: &'static str, given: Option<prost_types::Duration>| -> Option<Duration> {
        let read = duration_from_wire(field, given?);
        read.map_err(|error| found.add(field, error.to_string())).ok()
    };
    PoolPace {
        cooldown: read("spec.pace.cooldown", wire.cooldown),
        quiet: read("spec.pace.quiet", wire.quiet),
        provision_timeout: read("spec.pace.provision_timeout", wire.provision_timeout),
        call_timeout: read("spec.pace.call_timeout", wire.call_timeout),
        backoff: read("spec.pace.backoff", wire.backoff),
        headroom_percent: wire.headroom_percent,
        repair_after: read("spec.pace.repair_after", wire.repair_after),
        billing_period: read("spec.pace.billing_period", wire.billing_period),
    }
}

impl From<&PoolSpec> for v1::PoolSpec {
    fn from(spec: &PoolSpec) -> Self {
        let provider = match &spec.provider {
            ProviderSpec::Static => Provider::Static(v1::StaticProvider {}),
            ProviderSpec::Exec(settings) => Provider::Exec(settings.into()),
            ProviderSpec::ExternalGrpc(settings) => Provider::ExternalGrpc(settings.into()),
            ProviderSpec::Hetzner(settings) => Provider::Hetzner(settings.into()),
        };
        let (template, limits, pace) = (&spec.template, spec.limits, spec.pace);
        Self {
            name: spec.name.clone(),
            provider: Some(v1::PoolProvider { provider: Some(provider) }),
            min: spec.min,
            max: spec.max,
            template: (*template != NodeTemplate::default()).then(|| v1::NodeTemplate {
                capacity: Some(template.capacity.into()),
                reserved: Some(template.reserved.into()),
                labels: template.labels.clone().into_iter().collect(),
                generic: template.generic.iter().map(v1::GenericResource::from).collect(),
                os: template.platform.os.clone(),
                arch: template.platform.arch.clone(),
            }),
            priority: spec.priority,
            cost_milli: spec.cost_milli,
            cost_micro: spec.exact_cost.map(|cost| cost.0),
            package: spec.package.as_ref().map(Into::into),
            limits: (limits != PoolLimits::default()).then(|| limits.into()),
            pace: (pace != PoolPace::default()).then(|| pace.into()),
        }
    }
}

outgoing! {
    PoolNode => v1::PoolNode { name, provider_id, phase, asked_at, phase_at, reason, unverified, replaces }
    to_wire(node) {
        node_id: node.node.map(|id| id.to_string()).unwrap_or_default(),
        outdated: node.retirement == Some(Retirement::Outdated),
    }
}

outgoing! {
    PoolAction => v1::PoolAction { at, node, reason }
    to_wire(action) { kind: action.kind.name().to_owned() }
}

/// Without the etag and what only the leader knows.
impl From<&Pool> for v1::Pool {
    fn from(pool: &Pool) -> Self {
        Self {
            id: pool.id.to_string(),
            spec: Some(pool.spec.as_ref().into()),
            nodes: pool.nodes.values().map(v1::PoolNode::from).collect(),
            staying: pool.staying(),
            manual: pool.manual.map(|manual| v1::PoolSize {
                nodes: manual.nodes,
                until: Some(timestamp_to_wire(manual.until)),
            }),
            last_grown_at: pool.last_grown_at.map(timestamp_to_wire),
            last_shrunk_at: pool.last_shrunk_at.map(timestamp_to_wire),
            failures: pool.failures,
            retry_at: pool.retry_at.map(timestamp_to_wire),
            trouble: pool.trouble.clone(),
            start_time: pool.start_ms.map(|ms| duration_to_wire(Duration::from_millis(ms))),
            note: String::new(),
            created_at: Some(timestamp_to_wire(pool.created_at)),
            created_revision: pool.created_revision.0,
            modified_revision: pool.modified_revision.0,
            etag: String::new(),
            node_cost: pool.price().map(|cost| cost.to_string()).unwrap_or_default(),
            hourly_cost: pool.cost().map(|cost| cost.to_string()).unwrap_or_default(),
            node_capacity: pool.measured.as_ref().map(|measured| measured.capacity.into()),
            obstacles: pool
                .obstacles
                .iter()
                .map(|(kind, text)| (kind.name().to_owned(), text.clone()))
                .collect(),
            listed_at: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn explicit_settings_round_trip() {
        let words = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let wire = v1::PoolSpec {
            name: "burst".to_owned(),
            provider: Some(v1::PoolProvider {
                provider: Some(Provider::Exec(v1::ExecProvider {
                    create: words("p create"),
                    delete: words("p delete"),
                    list: words("p list"),
                    environment: [("SKEIN_VAR_A".to_owned(), "b".to_owned())].into(),
                })),
            }),
            min: 1,
            max: 3,
            template: Some(v1::NodeTemplate {
                capacity: Some(v1::Resources { cpu_millis: 2_000, memory_bytes: 1 << 30 }),
                reserved: Some(v1::Resources::default()),
                labels: [("zone".to_owned(), "a".to_owned())].into(),
                generic: vec![v1::GenericResource { name: "gpu".to_owned(), model: String::new(), count: 1 }],
                os: "linux".to_owned(),
                arch: "arm64".to_owned(),
            }),
            priority: 7,
            cost_milli: 250,
            cost_micro: Some(5_600),
            package: Some(v1::PoolPackage { url: "https://h/p.deb".to_owned(), sha256: "a".repeat(64) }),
            limits: Some(v1::PoolLimits {
                cpu_millis: Some(6_000),
                added_per_hour: Some(5),
                ..Default::default()
            }),
            pace: Some(v1::PoolPace {
                quiet: Some(prost_types::Duration { seconds: 3, nanos: 0 }),
                headroom_percent: Some(0),
                repair_after: Some(prost_types::Duration::default()),
                billing_period: Some(prost_types::Duration { seconds: 60, nanos: 0 }),
                ..Default::default()
            }),
        };
        let spec = PoolSpec::try_from(wire.clone()).unwrap();
        assert_eq!(v1::PoolSpec::from(&spec), wire);
        assert_eq!(PoolSpec::try_from(v1::PoolSpec::from(&spec)), Ok(spec));
    }

    #[test]
    fn all_violations_are_reported_together() {
        let wire = v1::PoolSpec {
            min: 2,
            max: 1,
            pace: Some(v1::PoolPace {
                quiet: Some(prost_types::Duration { seconds: -1, nanos: 0 }),
                ..Default::default()
            }),
            template: Some(v1::NodeTemplate {
                generic: vec![v1::GenericResource {
                    name: "gpu".to_owned(),
                    count: 70_000,
                    ..Default::default()
                }],
                ..Default::default()
            }),
            ..Default::default()
        };
        let found = PoolSpec::try_from(wire).unwrap_err();
        let fields: Vec<_> = found.0.iter().map(|violation| violation.field.as_str()).collect();
        let expected =
            ["spec.provider", "spec.template.generic[0]", "spec.pace.quiet", "spec.name", "spec.min"];
        assert_eq!(fields, expected);
    }
}
