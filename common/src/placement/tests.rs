//! Tests which policies are rejected, and which changes do not require a restart.

use super::*;
use crate::Violations;

fn asked() -> PlacementPolicy {
    PlacementPolicy {
        spread: vec![TopologySpread {
            key: TopologyKey::Label("zone".to_owned()),
            max_skew: 1,
            min_domains: 0,
        }],
        generic: vec![GenericRequest { name: "gpu".to_owned(), count: 1, millis: 500, models: Vec::new() }],
        ..PlacementPolicy::default()
    }
}

#[test]
fn all_violations_are_reported_together() {
    let mut policy = asked();
    policy.priority = 101;
    policy.max_replicas_per_node = Some(0);
    policy.spread[0].max_skew = 0;
    policy.generic.push(GenericRequest { count: 0, millis: 1_001, ..policy.generic[0].clone() });
    policy.affinities.push(Affinity {
        service: String::new(),
        key: TopologyKey::Node,
        direction: AffinityKind::Away,
        weight: Some(101),
    });
    let mut found = Violations::default();
    policy.check(&mut found);
    let fields: Vec<_> =
        found.0.iter().map(|violation| violation.field.trim_start_matches("spec.placement.")).collect();
    assert_eq!(
        fields,
        [
            "priority",
            "max_replicas_per_node",
            "spread[0].max_skew",
            "affinities[0].service",
            "affinities[0].weight",
            "generic[1].name",
            "generic[1].count",
            "generic[1].millis",
        ]
    );
}

#[test]
fn only_hard_rule_changes_require_a_restart() {
    let mut other = asked();
    other.priority = 90;
    other.strategy = Some(PlacementStrategy::Binpack);
    other.preferences.push(TopologyKey::Node);
    assert!(asked().has_same_hard_rules(&other));
    other.spread.clear();
    assert!(!asked().has_same_hard_rules(&other));
}

#[test]
fn keys_and_strategies_round_trip() {
    for text in ["node", "node.pool", "node.labels.zone"] {
        assert_eq!(text.parse::<TopologyKey>().map(|key| key.to_string()).as_deref(), Ok(text));
    }
    assert_eq!("Node.Labels.Zone".parse(), Ok(TopologyKey::Label("Zone".to_owned())));
    assert!("zone".parse::<TopologyKey>().is_err());
    assert_eq!("balanced".parse(), Ok(PlacementStrategy::Balanced));
    assert!("random".parse::<PlacementStrategy>().is_err());
}
