//! Tests pool names and the matching of machines to records.

use super::*;

#[test]
fn pool_names_are_unique() {
    let mut world = PoolTestCluster::new(1);
    world.add(pool("burst", 0, 5));
    let id = PoolId::from_random(world.cluster.bits());
    let again = world.cluster.apply(CommandKind::CreatePool { id, spec: Arc::new(pool("burst", 0, 5)) });
    assert!(matches!(again.outcome, Err(skein_master_state::Rejection::AlreadyExists { .. })), "{again:?}");
}

#[test]
fn two_records_never_claim_one_machine() {
    let mut world = PoolTestCluster::new(1);
    let burst = world.add(pool("burst", 0, 5));
    let step =
        |node: &str, change| PoolStep { pool: burst, node: node.to_owned(), change, reason: String::new() };
    let seen = || PoolChange::Seen { provider_id: "i-1".to_owned() };
    let steps =
        vec![step("a", PoolChange::Ask), step("b", PoolChange::Ask), step("a", seen()), step("b", seen())];
    world.cluster.accept(CommandKind::PoolSteps { steps });
    assert_eq!(world.pool(burst).nodes.values().filter(|node| node.provider_id.is_some()).count(), 1);
}
