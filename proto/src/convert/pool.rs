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

use super::{duration_to_wire, field_reader::setting, mirrored::unless_default, timestamp_to_wire};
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
        let spec = incoming!(wire => PoolSpec { name, min, max, priority, cost_milli, package, limits } with {
            provider,
            template: wire.template.map(|wire| template(&mut found, wire)).unwrap_or_default(),
            exact_cost: wire.cost_micro.map(HourlyCost),
            pace: wire.pace.map(|wire| pace(&mut found, &wire)).unwrap_or_default(),
        });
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
    let platform = Platform { os: wire.os, arch: wire.arch };
    incoming!(wire => NodeTemplate { capacity, reserved, labels } with { generic, platform })
}

fn pace(found: &mut Violations, wire: &v1::PoolPace) -> PoolPace {
    PoolPace {
        cooldown: setting(found, "spec.pace.cooldown", wire.cooldown),
        quiet: setting(found, "spec.pace.quiet", wire.quiet),
        provision_timeout: setting(found, "spec.pace.provision_timeout", wire.provision_timeout),
        call_timeout: setting(found, "spec.pace.call_timeout", wire.call_timeout),
        backoff: setting(found, "spec.pace.backoff", wire.backoff),
        headroom_percent: wire.headroom_percent,
        repair_after: setting(found, "spec.pace.repair_after", wire.repair_after),
        billing_period: setting(found, "spec.pace.billing_period", wire.billing_period),
    }
}

impl From<&ProviderSpec> for Provider {
    fn from(spec: &ProviderSpec) -> Self {
        match spec {
            ProviderSpec::Static => Self::Static(v1::StaticProvider {}),
            ProviderSpec::Exec(settings) => Self::Exec(settings.into()),
            ProviderSpec::ExternalGrpc(settings) => Self::ExternalGrpc(settings.into()),
            ProviderSpec::Hetzner(settings) => Self::Hetzner(settings.into()),
        }
    }
}

outgoing! {
    PoolSpec => v1::PoolSpec { name, min, max, priority, cost_milli, package }
    to_wire(spec) {
        provider: Some(v1::PoolProvider { provider: Some((&spec.provider).into()) }),
        template: unless_default(&spec.template),
        cost_micro: spec.exact_cost.map(|cost| cost.0),
        limits: unless_default(&spec.limits),
        pace: unless_default(&spec.pace),
    }
}

outgoing! {
    NodeTemplate => v1::NodeTemplate { capacity, reserved, labels, generic }
    to_wire(template) { os: template.platform.os.clone(), arch: template.platform.arch.clone() }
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

// Without the etag and what only the leader knows.
outgoing! {
    Pool => v1::Pool { last_grown_at, last_shrunk_at, failures, retry_at, trouble, created_at }
    to_wire(pool) {
        id: pool.id.to_string(),
        spec: Some(pool.spec.as_ref().into()),
        nodes: pool.nodes.values().map(v1::PoolNode::from).collect(),
        staying: pool.staying(),
        manual: pool.manual.map(|manual| v1::PoolSize {
            nodes: manual.nodes,
            until: Some(timestamp_to_wire(manual.until)),
        }),
        start_time: pool.start_ms.map(|ms| duration_to_wire(Duration::from_millis(ms))),
        created_revision: pool.created_revision.0,
        modified_revision: pool.modified_revision.0,
        node_cost: pool.price().map(|cost| cost.to_string()).unwrap_or_default(),
        hourly_cost: pool.cost().map(|cost| cost.to_string()).unwrap_or_default(),
        node_capacity: pool.measured.as_ref().map(|measured| measured.capacity.into()),
        obstacles: pool.obstacles.iter().map(|(kind, text)| (kind.name().to_owned(), text.clone())).collect(),
        ..Self::default()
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
