//! Tests how a pool follows what users and providers do to its machines.

use skein_common::{
    Resources,
    pool::{NodeTemplate, PROVIDER_ID_LABEL, PoolObstacle},
};
use skein_master_state::command::PoolControl;

use super::{kept::started, *};
use crate::{
    node_pools::{GrowthPlan, PoolFacts, step},
    testing::global,
};

impl PoolTestCluster {
    fn apply_step(&mut self, id: PoolId, node: &str, change: PoolChange, reason: &str) {
        let steps = vec![step(&self.pool(id), node, change, reason)];
        self.cluster.accept(CommandKind::PoolSteps { steps });
    }

    fn update_pool(&mut self, id: PoolId, spec: PoolSpec) {
        self.cluster.accept(CommandKind::UpdatePool { id, expected: None, spec: spec.into() });
    }

    fn first_name(&self, id: PoolId) -> String {
        self.pool(id).nodes.into_keys().next().unwrap()
    }

    fn add_machine(&mut self, id: PoolId, provider_id: &str, name: String) {
        let machine = Machine { provider_id: provider_id.to_owned(), name, state: MachineState::Running };
        self.machines.entry(id).or_default().insert(provider_id.to_owned(), machine);
    }
}

#[test]
fn a_machine_with_a_known_name_does_not_stop_the_pools() {
    for is_id_free in [true, false] {
        let (mut test, id) = started(3);
        let name = test.first_name(id);
        test.add_machine(id, if is_id_free { "copy" } else { &name }, name.clone());
        let other = test.add(pool("other", 1, 1));
        test.wait(1);
        assert_eq!(test.phases(other), [PoolPhase::Arriving]);
        assert_eq!(test.obstacle(id, PoolObstacle::Unverified).contains("copy"), is_id_free);
    }
}

#[test]
fn a_failed_deletion_does_not_stop_growth_or_its_backoff() {
    for (quota, expected) in [(None, 3), (Some(1), 1)] {
        let (mut test, id) = started(5);
        test.quota = quota;
        test.update_pool(id, pool("burst", 3, 5));
        (0..3).for_each(|_| test.apply_step(id, "", PoolChange::Fail, "delete: protected"));
        (0..20).for_each(|_| test.pass(seconds(1)));
        assert_eq!((test.created(), test.pool(id).staying()), (3, expected));
    }
}

#[test]
fn a_released_node_cannot_be_activated() {
    let (mut test, id) = started(1);
    let (name, node) = (test.first_name(id), test.nodes(id)[0]);
    test.drop_minimum(id);
    for change in [PoolChange::Cordon, PoolChange::Drain, PoolChange::Delete] {
        test.apply_step(id, &name, change, "");
    }
    assert_eq!(test.phases(id), [PoolPhase::Deleting]);
    let availability = Some(Availability::Active);
    let activate =
        CommandKind::UpdateNode { id: node, expected: None, availability, labels: None, drain_within: None };
    assert!(test.cluster.apply(activate).outcome.is_err());
}

/// A pool that is deleting its only machine, whose node it has removed. Also returns the machine's name.
fn discarded() -> (PoolTestCluster, PoolId, String) {
    let (mut test, id) = started(1);
    let (name, first) = (test.first_name(id), test.nodes(id)[0]);
    test.drop_minimum(id);
    for change in [PoolChange::Cordon, PoolChange::Drain, PoolChange::Delete] {
        test.apply_step(id, &name, change, "");
    }
    test.judge_all(id, Liveness::Down);
    test.apply_step(id, &name, PoolChange::Discard, "");
    assert!(test.cluster.state.node(first).is_none());
    (test, id, name)
}

#[test]
fn a_machine_of_another_pool_is_not_taken_for_one_that_is_being_deleted() {
    let (mut test, id, name) = discarded();
    let provider_id = test.pool(id).nodes[&name].provider_id.clone().unwrap();
    let mut other = node("other-1");
    other.labels.insert(POOL_LABEL.to_owned(), "other".to_owned());
    other.labels.insert(PROVIDER_ID_LABEL.to_owned(), provider_id);
    let other = test.cluster.add_node(other);
    assert_eq!(test.cluster.state.node(other).unwrap().availability, Availability::Active);
}

#[test]
fn the_age_of_a_machine_that_joins_again_is_not_its_start_time() {
    let (mut test, id, name) = discarded();
    test.cluster.change_pool(id, |pool| pool.nodes.get_mut(&name).unwrap().unverified = true);
    test.cluster.pass(Duration::from_hours(24));
    let (start_ms, second) = (test.pool(id).start_ms, test.cluster.add_node(node(&name)));
    test.apply_step(id, &name, PoolChange::Join { node: second }, "");
    assert_eq!((test.phases(id), test.pool(id).start_ms), (vec![PoolPhase::Joined], start_ms));
}

#[test]
fn a_machine_that_joins_again_during_its_deletion_gets_no_instances() {
    let (mut test, id, name) = discarded();
    let second = test.cluster.add_node(node(&name));
    assert_eq!(test.cluster.state.node(second).unwrap().availability, Availability::Paused);
    test.apply_step(id, &name, PoolChange::Join { node: second }, "");
    assert_eq!((test.nodes(id), test.phases(id)), (vec![second], vec![PoolPhase::Deleting]));
    test.wait(5);
    assert!(test.machines[&id].is_empty());
}

#[test]
fn a_running_machine_that_is_not_listed_is_reported() {
    let (mut test, id) = started(1);
    test.machines.clear();
    test.wait(2);
    assert!(test.obstacle(id, PoolObstacle::Unverified).contains("does not list it"));
    test.drop_minimum(id);
    test.wait(3);
    assert!(test.obstacle(id, PoolObstacle::Drain).contains("does not list it"));
}

#[test]
fn an_abandoned_machine_that_joins_without_being_listed_is_reported() {
    let (mut test, id) = started(3);
    for change in [PoolChange::Ask, PoolChange::GiveUp, PoolChange::Gone] {
        test.apply_step(id, "late", change, "");
    }
    test.cluster.add_node(node("late"));
    test.wait(2);
    assert!(test.obstacle(id, PoolObstacle::Unverified).starts_with("node late is running"));
}

#[test]
fn the_machine_of_a_removed_node_outlasts_the_timeout_unless_it_was_down() {
    for was_down in [false, true] {
        let (mut test, id) = started(1);
        test.wait(20);
        if was_down {
            test.judge_all(id, Liveness::Down);
        }
        let machine = format!("id-{}", test.first_name(id));
        test.cluster.accept(CommandKind::DeleteNode { id: test.nodes(id)[0], expected: None, force: true });
        test.wait(14);
        assert_eq!(test.machines[&id].contains_key(&machine), !was_down);
        assert_eq!(test.event_count("PoolProviderFailed"), 0);
        test.wait(2);
        assert!(!test.machines[&id].contains_key(&machine));
    }
}

#[test]
fn a_restored_cluster_keeps_the_machine_of_a_removed_node_that_does_not_respond() {
    let (mut test, id) = started(1);
    test.cluster.finish_restore();
    test.judge_all(id, Liveness::Down);
    test.cluster.accept(CommandKind::DeleteNode { id: test.nodes(id)[0], expected: None, force: true });
    test.wait(20);
    assert!(test.calls.iter().all(|(verb, _)| *verb == NodeOperation::Create));
}

#[test]
fn resource_limits_apply_to_the_size_that_the_provider_reports() {
    let (mut test, mut spec) = (PoolTestCluster::new(1), pool("burst", 5, 5));
    let template = std::mem::take(&mut spec.template);
    spec.limits.cpu_millis = Some(8_000);
    let id = test.add(spec);
    test.list();
    let capacity = Resources { cpu_millis: 4_000, memory_bytes: GIB };
    test.listings.get_mut(&id).unwrap().template = Some(NodeTemplate { capacity, ..template });
    let plan = GrowthPlan::plan(PoolFacts {
        state: &test.cluster.state,
        listings: &test.listings,
        now: test.cluster.now,
    });
    assert_eq!(plan.asks[0].nodes, 2);
}

#[test]
fn only_created_machines_count_toward_the_hourly_limit() {
    let ((mut test, id), mut spec) = (started(3), pool("burst", 3, 3));
    spec.limits.added_per_hour = Some(2);
    test.quota = Some(1);
    test.update_pool(id, spec);
    test.run(1);
    test.quota = None;
    test.run(3);
    assert_eq!(test.phases(id), [PoolPhase::Joined; 2]);
    assert!(test.keeper.notes[&id].contains("hourly budget"));
}

#[test]
fn a_checked_machine_receives_no_instances() {
    let (mut test, id) = started(3);
    test.cluster.create(global("proxy"));
    let control = PoolControl::Check { node: "checked".to_owned() };
    test.cluster.accept(CommandKind::ControlPool { id, control });
    let checked = test.cluster.add_node(node("checked"));
    test.cluster.settle();
    assert_eq!(test.cluster.state.occupancy(checked).instances, 0);
}

#[test]
fn a_label_on_one_node_does_not_change_the_measured_machine() {
    let (mut test, id) = started(3);
    let (measured, node) = (test.pool(id).measured, test.nodes(id)[0]);
    let mut labels = test.cluster.state.node(node).unwrap().labels.clone();
    labels.insert("kind".to_owned(), "debug".to_owned());
    let labels = Some(labels);
    test.cluster.accept(CommandKind::UpdateNode {
        id: node,
        expected: None,
        availability: None,
        labels,
        drain_within: None,
    });
    test.wait(1);
    assert!(measured.is_some() && test.pool(id).measured == measured);
}

#[test]
fn a_withdrawn_interruption_restarts_a_database() {
    let (mut test, id) = started(1);
    let db = test.cluster.create(unattended::database());
    for state in [MachineState::Running, MachineState::Interrupted, MachineState::Running] {
        test.machines.get_mut(&id).unwrap().values_mut().for_each(|one| one.state = state.clone());
        test.wait(1);
    }
    assert_eq!(test.phases(id), [PoolPhase::Joined]);
    assert!(test.cluster.live(db)[0].is_ready());
}

#[test]
fn a_node_that_a_user_has_drained_is_explained() {
    let (mut test, id) = started(1);
    test.cluster.set_availability(test.nodes(id)[0], Availability::Drained);
    test.drop_minimum(id);
    test.wait(2);
    assert!(test.keeper.notes[&id].contains("activate it"));
}

#[test]
fn a_withdrawn_interruption_does_not_undo_a_users_drain() {
    let (mut test, id) = started(1);
    let (name, node) = (test.first_name(id), test.nodes(id)[0]);
    test.cluster.set_availability(node, Availability::Drained);
    for change in [PoolChange::Interrupt, PoolChange::Keep] {
        test.apply_step(id, &name, change, "");
    }
    assert_eq!(test.cluster.state.node(node).unwrap().availability, Availability::Drained);
}

#[test]
fn a_machine_that_may_have_joined_under_another_name_is_kept() {
    for (label, is_kept) in [(Some("burst"), true), (None, true), (Some("other"), false)] {
        let (mut test, id) = started(3);
        test.update_pool(id, pool("burst", 2, 3));
        test.wait(1);
        let mut unmatched = node("ip-10-0-0-7");
        unmatched.labels.extend(label.map(|label| (POOL_LABEL.to_owned(), label.to_owned())));
        test.cluster.add_node(unmatched);
        test.wait(16);
        assert_eq!(test.calls.iter().all(|(verb, _)| *verb == NodeOperation::Create), is_kept);
        assert_eq!(test.obstacle(id, PoolObstacle::Unverified).contains("are kept"), is_kept);
    }
}

#[test]
fn a_machine_that_joins_during_its_deletion_receives_no_instances() {
    let (mut test, id) = started(3);
    test.cluster.create(global("proxy"));
    test.add_machine(id, "i-1", "late".to_owned());
    for change in [PoolChange::Ask, PoolChange::Seen { provider_id: "i-1".to_owned() }, PoolChange::GiveUp] {
        test.apply_step(id, "late", change, "");
    }
    let late = test.cluster.add_node(node("late"));
    test.apply_step(id, "late", PoolChange::Join { node: late }, "");
    test.cluster.settle();
    assert_eq!(test.cluster.state.occupancy(late).instances, 0);
    test.wait(1);
    assert!(test.cluster.state.node(late).is_none() && !test.machines[&id].contains_key("i-1"));
}

#[test]
fn a_pool_does_not_adopt_the_machine_of_another_pool() {
    let (mut test, id) = started(1);
    let (other, machines) = (test.add(pool("other", 0, 3)), test.machines[&id].clone());
    test.machines.insert(other, machines);
    test.wait(1);
    assert_eq!(test.phases(other), []);
}

#[test]
fn a_machine_that_cannot_be_deleted_counts_toward_the_target_size() {
    let (mut test, _) = started(1);
    let id = test.add(PoolSpec { provider: counted(), ..pool("group", 0, 3) });
    test.add_machine(id, "i-1", String::new());
    for change in [PoolChange::Ask, PoolChange::Seen { provider_id: "i-1".to_owned() }, PoolChange::GiveUp] {
        test.apply_step(id, "old", change, "");
    }
    test.apply_step(id, "", PoolChange::Fail, "delete: min size reached");
    test.apply_step(id, "new", PoolChange::Ask, "");
    test.cluster.pass(seconds(61));
    test.list();
    let calls = test.keeper.due(&test.cluster.state, &test.listings, test.cluster.now, |_| true);
    assert_eq!((calls[0].verb, calls[0].wanted), (NodeOperation::Create, 2));
}

#[test]
fn a_new_leader_does_not_trust_a_list_that_a_node_may_have_disproved() {
    let (mut test, id) = started(1);
    let node = test.nodes(id)[0];
    test.machines.clear();
    test.wait(2);
    test.judge_all(id, Liveness::Down);
    test.keeper = PoolController::new(test.cluster.now, GRACE);
    test.wait(9);
    assert!(test.cluster.state.node(node).is_some());
    test.wait(2);
    assert!(test.cluster.state.node(node).is_none());
}

#[test]
fn a_booting_machine_delays_a_removal_without_restarting_the_quiet_period() {
    let (mut test, id) = started(3);
    let other = test.add(pool("other", 0, 1));
    test.drop_minimum(id);
    test.pass(seconds(1));
    test.apply_step(other, "new", PoolChange::Ask, "");
    test.pass(QUIET);
    assert_eq!(test.phases(id), [PoolPhase::Joined]);
    test.apply_step(other, "new", PoolChange::GiveUp, "");
    test.pass(seconds(1));
    assert_ne!(test.phases(id), [PoolPhase::Joined]);
}
