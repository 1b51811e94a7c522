//! Tests which instances are moved, at what pace, and that rebalancing terminates.

use std::{collections::BTreeMap, sync::Arc};

use proptest::{collection::vec, prelude::*};
use skein_common::{
    ServiceId,
    cluster::{ClusterConfig, RebalanceConfig, RebalanceGoal},
    node::NodeDescription,
    placement::{PlacementStrategy as Taste, TopologySpread},
    service::{Mount, MountKind, MountOptions, PortPublishing, UpdateOrder},
};
use skein_master_state::{CommandKind, invariant};

use super::*;
use crate::{
    orchestrator::dry_run,
    testing::{Cluster, GIB, Planning, node, publishing, replicated, reserving, with_image},
};

fn zoned(name: &str, zone: &str) -> NodeDescription {
    let mut description = node(name);
    description.labels = [("zone".to_owned(), zone.to_owned())].into();
    description
}

fn configure(cluster: &mut Cluster, change: impl FnOnce(&mut RebalanceConfig)) {
    let mut config = ClusterConfig::clone(&cluster.state.settings().config);
    change(&mut config.scheduling.rebalance);
    cluster.accept(CommandKind::ConfigureCluster { expected: None, config: Arc::new(config) });
}

fn ask(cluster: &mut Cluster, goal: RebalanceGoal) {
    cluster.accept(CommandKind::Rebalance { goal, service: None });
}

/// Number of instances of the service, by the name of their node.
fn spread(cluster: &Cluster, service: ServiceId) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for instance in cluster.live(service) {
        let node = instance.node.map(|node| cluster.state.node_name(node)).unwrap_or_default();
        *counts.entry(node).or_default() += 1;
    }
    counts
}

fn counts(of: &[(&str, usize)]) -> BTreeMap<String, usize> {
    of.iter().map(|(node, count)| ((*node).to_owned(), *count)).collect()
}

/// Runs until the rebalancing has finished. Each service always has at least `least` Ready instances.
fn finish_rebalancing(cluster: &mut Cluster, least: &[(ServiceId, usize)]) -> u32 {
    let mut moves = 0;
    for _ in 0..2_000 {
        moves = moves.max(cluster.state.settings().rebalance.as_ref().map_or(0, |run| run.moves));
        let stepped = cluster.step();
        for (service, least) in least {
            let ready = cluster.live(*service).iter().filter(|i| i.is_ready()).count();
            assert!(ready >= *least, "{ready} Ready of {least}");
        }
        assert_eq!(invariant::check(&cluster.state), []);
        if cluster.run_agents() || stepped {
            continue;
        }
        if cluster.state.settings().rebalance.is_none() {
            return moves;
        }
        cluster.now = cluster.plan().wake_at.expect("something to wait for");
    }
    panic!("it never ends: {:?}", cluster.state.settings());
}

#[test]
fn rebalancing_moves_instances_to_a_new_node() {
    for (spec, least) in [
        (replicated("web", 6), 6),
        (reserving(replicated("web", 6), 500, GIB), 6),
        (publishing(replicated("web", 2), 80, PortPublishing::Host { port: 80 }), 2),
    ] {
        let mut cluster = Cluster::new(2);
        let service = cluster.create(spec.clone());
        cluster.settle();
        cluster.add_node(node("n3"));
        cluster.settle();
        assert!(!spread(&cluster, service).contains_key("n3"), "nothing moves by itself");
        let foreseen =
            dry_run::moves(&cluster.state, RebalanceGoal::Even, None, cluster.now).expect("accepted");
        ask(&mut cluster, RebalanceGoal::Even);
        let moves = finish_rebalancing(&mut cluster, &[(service, least)]);
        assert_eq!(foreseen.len(), usize::try_from(moves).expect("few"), "{foreseen:?}");
        assert!(foreseen.iter().all(|one| one.start_first), "{foreseen:?}");
        if spec.ports.is_empty() {
            assert_eq!(spread(&cluster, service), counts(&[("n1", 2), ("n2", 2), ("n3", 2)]));
        }
        ask(&mut cluster, RebalanceGoal::Even);
        assert_eq!(finish_rebalancing(&mut cluster, &[]), 0, "twice is no better");
    }
}

/// An instance may never fit on any node, but a user-initiated rebalancing must terminate.
#[test]
fn rebalancing_does_not_wait_for_unschedulable_instances() {
    let mut cluster = Cluster::new(2);
    let web = cluster.create(replicated("web", 3));
    let big = cluster.create(reserving(replicated("big", 1), 900_000, GIB));
    cluster.settle();
    cluster.add_node(node("n3"));
    cluster.settle();
    let began = cluster.now;
    ask(&mut cluster, RebalanceGoal::Even);
    assert_eq!(finish_rebalancing(&mut cluster, &[(web, 3)]), 1);
    assert!(cluster.now.since(began) < SETTLE_TIMEOUT, "nobody was waited for");
    assert_eq!(spread(&cluster, big), counts(&[("", 1)]));
}

#[test]
fn a_move_whose_capacity_is_taken_preempts_nothing() {
    let large = |name, replicas| reserving(replicated(name, replicas), 100, 3 * GIB);
    let mut cluster = Cluster::new(1);
    let web = cluster.create(large("web", 2));
    cluster.settle();
    let target = cluster.add_node(node("n2"));
    let mut spec = large("low", 1);
    spec.placement.priority = 10;
    let low = cluster.create(spec);
    cluster.settle();
    cluster.set_availability(target, Availability::Paused);
    let pending = cluster.create(large("pending", 1));
    cluster.settle();
    let spared = cluster.live(low);

    cluster.set_availability(target, Availability::Active);
    ask(&mut cluster, RebalanceGoal::Even);
    assert!(!next(&cluster.state, cluster.now).is_empty(), "a move is due");
    finish_rebalancing(&mut cluster, &[(web, 2), (low, 1)]);
    assert_eq!(cluster.live(low), spared);
    assert_eq!(spread(&cluster, pending), counts(&[("n2", 1)]));
}

#[test]
fn rebalancing_waits_for_an_unresponsive_node() {
    // The node's eventual liveness, how many instances are moved to it, and whether the wait times out.
    for (then, moves, in_vain) in
        [(Liveness::Ready, 2, false), (Liveness::Down, 0, false), (Liveness::Unknown, 0, true)]
    {
        let mut cluster = Cluster::new(1);
        let web = cluster.create(replicated("web", 4));
        cluster.settle();
        let late = cluster.add_node(node("n2"));
        cluster.judge(late, Liveness::Unknown);
        let began = cluster.now;
        ask(&mut cluster, RebalanceGoal::Even);
        cluster.settle();
        assert!(cluster.state.settings().rebalance.is_some(), "{then:?}: it waits");
        cluster.judge(late, then);
        assert_eq!(finish_rebalancing(&mut cluster, &[(web, 4)]), moves, "{then:?}");
        assert_eq!(cluster.now.since(began) >= SETTLE_TIMEOUT, in_vain, "{then:?}");
    }
}

#[test]
fn a_single_replica_moves_only_if_it_updates_start_first() {
    for (order, moves) in [(UpdateOrder::StopFirst, 0), (UpdateOrder::StartFirst, 2)] {
        let mut cluster = Cluster::new(1);
        let mut specs = vec![];
        for name in ["a", "b", "c", "d"] {
            let mut spec = reserving(replicated(name, 1), 1_000, GIB);
            spec.update.order = order;
            specs.push(cluster.create(spec));
        }
        cluster.settle();
        cluster.add_node(node("n2"));
        ask(&mut cluster, RebalanceGoal::Even);
        let least: Vec<_> = specs.iter().map(|service| (*service, 1)).collect();
        assert_eq!(finish_rebalancing(&mut cluster, &least), moves);
        let there = specs.iter().filter(|s| spread(&cluster, **s).contains_key("n2")).count();
        assert_eq!(there, moves as usize);
    }
}

#[test]
fn zone_spread_takes_precedence_over_node_spread_and_load() {
    let mut cluster = Cluster::new(0);
    cluster.add_node(zoned("n1", "a"));
    cluster.add_node(zoned("n2", "a"));
    let mut spec = replicated("web", 4);
    spec.placement.preferences = vec!["node.labels.zone".parse().expect("a key")];
    let service = cluster.create(spec);
    cluster.settle();
    cluster.add_node(zoned("n3", "b"));
    ask(&mut cluster, RebalanceGoal::Even);
    assert_eq!(finish_rebalancing(&mut cluster, &[(service, 4)]), 2);
    assert_eq!(spread(&cluster, service), counts(&[("n1", 1), ("n2", 1), ("n3", 2)]));
}

#[test]
fn moves_respect_hard_spread_rules() {
    let mut cluster = Cluster::new(0);
    for (name, zone) in [("n1", "a"), ("n2", "b")] {
        cluster.add_node(zoned(name, zone));
    }
    let mut spec = replicated("web", 6);
    let key = "node.labels.zone".parse().expect("a key");
    spec.placement.spread = vec![TopologySpread { key, max_skew: 1, min_domains: 0 }];
    let service = cluster.create(spec);
    cluster.settle();
    cluster.add_node(zoned("n3", "c"));
    ask(&mut cluster, RebalanceGoal::Even);
    finish_rebalancing(&mut cluster, &[(service, 6)]);
    assert_eq!(spread(&cluster, service), counts(&[("n1", 2), ("n2", 2), ("n3", 2)]));
}

#[test]
fn immovable_instances_are_not_moved() {
    let volume = Mount {
        kind: MountKind::Volume,
        source: "data".to_owned(),
        target: "/data".to_owned(),
        read_only: false,
        options: MountOptions::default(),
    };
    let mut with_volume = replicated("web", 4);
    with_volume.container.mounts.push(volume);
    let mut pinned = replicated("web", 4);
    pinned.placement.constraints = vec!["node.name != n3".parse().expect("a constraint")];
    let mut packed = replicated("web", 4);
    packed.placement.strategy = Some(Taste::Binpack);
    for spec in [with_volume, pinned, packed] {
        let mut cluster = Cluster::new(2);
        let service = cluster.create(spec);
        cluster.settle();
        let before = cluster.describe_instances(service);
        cluster.add_node(node("n3"));
        ask(&mut cluster, RebalanceGoal::Even);
        assert_eq!(finish_rebalancing(&mut cluster, &[]), 0);
        assert_eq!(cluster.describe_instances(service), before);
    }
}

#[test]
fn moves_respect_parallelism_and_max_moves() {
    let mut cluster = Cluster::new(1);
    configure(&mut cluster, |config| config.max_moves = Some(3));
    let mut services = Vec::new();
    for name in ["a", "b", "c", "d", "e"] {
        let mut spec = replicated(name, 6);
        spec.update.parallelism = 2;
        services.push(cluster.create(spec));
    }
    cluster.settle();
    cluster.add_node(node("n2"));
    ask(&mut cluster, RebalanceGoal::Even);
    cluster.plan_out();
    let moving =
        |cluster: &Cluster, service: ServiceId| cluster.live(service).iter().filter(|i| is_moving(i)).count();
    let each: Vec<_> = services.iter().map(|service| moving(&cluster, *service)).collect();
    assert_eq!(each.iter().sum::<usize>(), 3, "{each:?}");
    assert!(each.iter().all(|moving| *moving <= 2), "{each:?}");
    // A service that is updated during the run is skipped. Moves that had already started continue or finish.
    cluster.update(services[0], with_image(replicated("a", 6), "skein-sample:2"));
    let least: Vec<_> = services.iter().skip(1).map(|service| (*service, 6)).collect();
    finish_rebalancing(&mut cluster, &least);
    for service in &services[1..] {
        assert_eq!(spread(&cluster, *service), counts(&[("n1", 3), ("n2", 3)]));
    }
}

#[test]
fn failed_move_is_not_retried_immediately() {
    let mut cluster = Cluster::new(1);
    let service = cluster.create(replicated("web", 2));
    cluster.settle();
    cluster.add_node(node("n2"));
    ask(&mut cluster, RebalanceGoal::Even);
    cluster.plan_out();
    let moving: Vec<_> = cluster.live(service).into_iter().filter(|i| is_moving(i)).collect();
    assert_eq!(moving.len(), 1);
    cluster.report(moving[0].id, InstancePhase::Failed);
    // The other slot is moved, and the one whose move failed is not.
    finish_rebalancing(&mut cluster, &[(service, 2)]);
    let (slot, node) = (moving[0].slot, cluster.node("n1"));
    let stays = cluster.live(service).iter().any(|i| i.slot == slot && i.node == Some(node));
    assert!(stays, "{:?}", cluster.describe_instances(service));
}

#[test]
fn automatic_rebalancing_runs_on_node_join_and_periodically() {
    let mut cluster = Cluster::new(1);
    let service = cluster.create(replicated("web", 4));
    cluster.settle();
    configure(&mut cluster, |config| config.enabled = Some(true));
    cluster.settle();
    cluster.add_node(node("n2"));
    assert!(cluster.state.settings().rebalance.is_some(), "at once");
    finish_rebalancing(&mut cluster, &[(service, 4)]);
    assert_eq!(spread(&cluster, service), counts(&[("n1", 2), ("n2", 2)]));
    let next = cluster.plan().wake_at.expect("the interval");
    assert_eq!(next.since(cluster.now), RebalanceConfig::DEFAULT_INTERVAL);
    cluster.now = next;
    assert!(cluster.step());
    assert!(cluster.state.settings().rebalance.is_some(), "and again");
    assert_eq!(finish_rebalancing(&mut cluster, &[]), 0);
}

#[test]
fn only_one_rebalancing_run_is_active_at_a_time() {
    let mut cluster = Cluster::new(2);
    let service = cluster.create(replicated("web", 2));
    cluster.settle();
    let even = CommandKind::Rebalance { goal: RebalanceGoal::Even, service: None };
    cluster.accept(even.clone());
    cluster.accept(even.clone());
    let other = CommandKind::Rebalance { goal: RebalanceGoal::Consolidate, service: None };
    assert!(cluster.apply(other).outcome.is_err(), "another aim");
    let before = cluster.state.settings().clone();
    let late = RebalanceStep::End { began: None };
    let plan = skein_master_state::command::Plan { rebalance: Some(late), ..Default::default() };
    cluster.accept(CommandKind::Plan(plan));
    assert_eq!(*cluster.state.settings(), before, "drawn from another run");
    cluster.accept(CommandKind::StopRebalance);
    assert_eq!(cluster.state.settings().rebalance, None);
    let unknown = ServiceId::from_random(99);
    let unknown = CommandKind::Rebalance { goal: RebalanceGoal::Even, service: Some(unknown) };
    assert!(cluster.apply(unknown).outcome.is_err());
    cluster.accept(CommandKind::Rebalance { goal: RebalanceGoal::Even, service: Some(service) });
}

#[test]
fn consolidation_empties_nodes() {
    let mut cluster = Cluster::new(4);
    let service = cluster.create(reserving(replicated("web", 4), 1_000, GIB));
    let global = cluster.create(crate::testing::global("log"));
    cluster.settle();
    ask(&mut cluster, RebalanceGoal::Even);
    assert_eq!(finish_rebalancing(&mut cluster, &[]), 0);
    // Consolidation would worsen the spread over nodes, so services with that strategy are not packed.
    ask(&mut cluster, RebalanceGoal::Consolidate);
    assert_eq!(finish_rebalancing(&mut cluster, &[]), 0);
    let mut spec = reserving(replicated("web", 4), 1_000, GIB);
    spec.placement.strategy = Some(Taste::Binpack);
    cluster.update(service, spec);
    cluster.settle();
    ask(&mut cluster, RebalanceGoal::Consolidate);
    assert_eq!(finish_rebalancing(&mut cluster, &[(service, 4)]), 3);
    assert_eq!(spread(&cluster, service).len(), 1);
    assert_eq!(cluster.live(global).len(), 4);
}

/// A service for the property test.
#[derive(Debug, Clone)]
struct ServiceShape {
    replicas: u32,
    cpu: u64,
    taste: u8,
    prefers_zone: bool,
    host_port: bool,
    parallelism: u32,
}

fn shape() -> impl Strategy<Value = ServiceShape> {
    (0..7u32, 0..4u64, 0..4u8, any::<bool>(), prop::bool::weighted(0.1), 0..3u32).prop_map(
        |(replicas, cpu, taste, prefers_zone, host_port, parallelism)| ServiceShape {
            replicas,
            cpu,
            taste,
            prefers_zone,
            host_port,
            parallelism,
        },
    )
}

fn build(
    before: &[u8],
    shapes: &[ServiceShape],
    after: &[u8],
    max_moves: u32,
) -> (Cluster, Vec<(ServiceId, usize)>) {
    let mut cluster = Cluster::new(0);
    configure(&mut cluster, |config| config.max_moves = Some(max_moves));
    let zone = |number: u8| ["a", "b", "c"][usize::from(number % 3)];
    for (number, kind) in before.iter().enumerate() {
        let mut description = zoned(&format!("n{number}"), zone(*kind));
        description.capacity.cpu_millis = 2_000 + 1_000 * u64::from(*kind);
        cluster.add_node(description);
    }
    let mut least = Vec::new();
    for (number, shape) in shapes.iter().enumerate() {
        let mut spec = reserving(replicated(&format!("s{number}"), shape.replicas), shape.cpu * 250, 0);
        spec.update.parallelism = shape.parallelism;
        spec.placement.strategy = match shape.taste {
            0 => Some(Taste::Binpack),
            1 => Some(Taste::Balanced),
            _ => None,
        };
        if shape.prefers_zone {
            spec.placement.preferences = vec!["node.labels.zone".parse().expect("a key")];
        }
        if shape.host_port {
            spec = publishing(spec, 80, PortPublishing::Host { port: 8000 });
        }
        let service = cluster.create(spec);
        cluster.settle();
        let there = cluster.live(service).iter().filter(|i| i.is_ready()).count();
        least.push((service, there));
    }
    for (number, kind) in after.iter().enumerate() {
        cluster.add_node(zoned(&format!("m{number}"), zone(*kind)));
    }
    cluster.settle();
    for (service, least) in &mut least {
        let there = cluster.live(*service).iter().filter(|i| i.is_ready()).count();
        *least = (*least).min(there);
    }
    (cluster, least)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, ..ProptestConfig::default() })]

    /// For any cluster: the rebalancing terminates, no more instances than allowed are unavailable during it, and a
    /// second run changes nothing.
    #[test]
    fn rebalancing_terminates_and_is_idempotent(
        before in vec(0..6u8, 1..5),
        shapes in vec(shape(), 1..6),
        after in vec(0..6u8, 0..4),
        max_moves in 1..6u32,
        consolidate in any::<bool>(),
    ) {
        let (mut cluster, least) = build(&before, &shapes, &after, max_moves);
        let goal = if consolidate { RebalanceGoal::Consolidate } else { RebalanceGoal::Even };
        cluster.now = cluster.now + Duration::from_secs(3_600);
        ask(&mut cluster, goal);
        // A run waits for services that are not settled; time does not pass here.
        for _ in 0..3 {
            for _ in 0..500 {
                let stepped = cluster.step();
                for (service, least) in &least {
                    let ready = cluster.live(*service).iter().filter(|i| i.is_ready()).count();
                    prop_assert!(ready >= *least, "{ready} Ready, {least} is the limit");
                }
                prop_assert_eq!(invariant::check(&cluster.state), []);
                prop_assert_eq!(invariant::check_capacity(&cluster.state), []);
                if !cluster.run_agents() && !stepped {
                    break;
                }
            }
            cluster.now = cluster.now + SETTLE_TIMEOUT;
        }
        prop_assert_eq!(&cluster.state.settings().rebalance, &None);
        let picture: Vec<_> = least.iter().map(|(service, _)| cluster.describe_instances(*service)).collect();
        ask(&mut cluster, goal);
        for _ in 0..10 {
            cluster.settle();
            cluster.now = cluster.now + SETTLE_TIMEOUT;
        }
        let again: Vec<_> = least.iter().map(|(service, _)| cluster.describe_instances(*service)).collect();
        prop_assert_eq!(picture, again, "a further pass is empty");
        prop_assert_eq!(&cluster.state.settings().rebalance, &None);
    }
}

#[test]
fn a_plan_that_creates_other_instances_moves_none() {
    let mut cluster = Cluster::new(2);
    cluster.create(replicated("web", 6));
    cluster.settle();
    cluster.add_node(node("n3"));
    cluster.settle();
    ask(&mut cluster, RebalanceGoal::Even);
    assert!(cluster.plan().plan.create.iter().any(|new| new.moves_to.is_some()), "it would move");
    cluster.create(replicated("more", 2));
    let plan = cluster.plan().plan;
    assert!(plan.create.iter().all(|new| new.moves_to.is_none()), "{plan:?}");
}
