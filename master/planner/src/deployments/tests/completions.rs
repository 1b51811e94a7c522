//! What makes a one-shot service run again, and what does not.

use skein_common::{node::Availability, service::RestartCondition};
use skein_master_state::workloads::lifecycle::StackAction;

use super::{lifecycle::start, *};

fn seed(image: &str) -> ServiceSpec {
    let mut spec = service("seed", image);
    spec.restart.condition = RestartCondition::OnFailure;
    spec
}

impl Test {
    /// Lets the running instances of `seed` exit with 0, and returns their number.
    fn complete_seeds(&mut self) -> usize {
        self.run(20);
        let live = self.cluster.live(self.service("seed").id);
        live.iter().for_each(|one| self.cluster.report_exit(one.id, InstancePhase::Stopped, Some(0), ""));
        self.run(20);
        live.len()
    }

    fn remove_node_of_seed(&mut self) {
        let id = self.cluster.state.instances_of(self.service("seed").id).find_map(|one| one.node).unwrap();
        self.cluster.accept(CommandKind::DeleteNode { id, expected: None, force: true });
    }

    fn return_to(&mut self, number: u64) {
        assert_eq!(
            self.finish(rollback::command(&self.cluster.state, STACK, Some(number), 1).unwrap()),
            Succeeded
        );
    }

    fn upgrade(&mut self) {
        self.cluster.accept(CommandKind::RaiseLevel { level: FeatureLevel::NEWEST });
    }
}

#[test]
fn a_completion_outlives_its_node() {
    for level in [FeatureLevel::FOURTH, FeatureLevel::NEWEST] {
        let mut test = Test::at(level);
        test.finish(stack([seed("v1")]));
        assert_eq!(test.complete_seeds(), 1);
        assert_eq!(test.service("seed").lifecycle.is_empty(), level == FeatureLevel::FOURTH);
        test.upgrade();
        test.remove_node_of_seed();
        assert_eq!(test.finish(stack([seed("v1"), after("seed", service("web", "v1"))])), Succeeded);
        assert_eq!(test.running(), ["web=v1"]);
        test.finish(stack([seed("v2")]));
        assert_eq!(test.complete_seeds(), 1);
    }
}

#[test]
fn a_failure_that_must_not_be_retried_outlives_its_node() {
    let (mut test, mut spec) = (Test::new(), seed(BROKEN));
    spec.restart.condition = RestartCondition::None;
    test.finish(stack([spec]));
    test.remove_node_of_seed();
    test.cluster.settle();
    assert_eq!(test.cluster.state.instance_count(), 0);
    assert!(!test.cluster.state.has_completed(test.service("seed")));
}

#[test]
fn a_drain_does_not_repeat_a_global_one_shot() {
    let mut test = Test::deployed(stack([ServiceSpec { mode: ServiceMode::Global, ..seed("v1") }]));
    assert_eq!(test.complete_seeds(), 2);
    for availability in [Availability::Drained, Availability::Active] {
        test.cluster.set_availability(test.cluster.node("n1"), availability);
        assert_eq!(test.complete_seeds(), 0);
    }
}

#[test]
fn a_rollback_does_not_repeat_a_version_that_has_completed() {
    for level in [FeatureLevel::FOURTH, FeatureLevel::NEWEST] {
        let mut test = Test::at(level);
        for image in ["v1", "v2"] {
            test.finish(stack([seed(image), after("seed", service("web", image))]));
            assert_eq!(test.complete_seeds(), 1);
        }
        test.upgrade();
        test.return_to(1);
        assert_eq!(test.running(), ["web=v1"]);
        test.finish(stack([service("web", "v3")]));
        test.return_to(2);
        assert_eq!(test.running(), ["web=v2"]);
    }
}

#[test]
fn an_unfinished_repetition_does_not_erase_a_completion() {
    let mut test = Test::deployed(stack([seed("v1")]));
    assert_eq!(test.complete_seeds(), 1);
    test.control(start(true));
    test.finish(stack([seed("v2")]));
    assert_eq!(test.complete_seeds(), 1);
    test.return_to(1);
    assert_eq!(test.complete_seeds(), 0);
}

#[test]
fn a_rollback_starts_a_server_whose_next_version_has_exited() {
    let mut test = Test::deployed(stack([seed("v1")]));
    test.finish(stack([seed("v2")]));
    test.complete_seeds();
    test.return_to(1);
    assert_eq!(test.running(), ["seed=v1"]);
}

#[test]
fn a_stop_neither_creates_nor_deletes_a_completion() {
    let mut test = Test::deployed(stack([seed("v1")]));
    let (id, server) = (test.service("seed").id, test.cluster.state.instances().next().unwrap().id);
    test.control(StackAction::Stop);
    test.cluster.report_exit(server, InstancePhase::Stopped, Some(0), "");
    for (rerun, runs) in [(false, 1), (false, 0), (true, 1)] {
        test.control(StackAction::Stop);
        test.control(start(rerun));
        assert_eq!(test.complete_seeds(), runs);
    }
    // The CLI of version 0.4 stops and starts in this way.
    for replicas in [0, 1] {
        test.cluster.scale(id, replicas);
        assert_eq!(test.complete_seeds(), replicas as usize);
    }
}
