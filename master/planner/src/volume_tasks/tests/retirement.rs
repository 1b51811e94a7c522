//! The retirement of a node. Each decision uses a new planner, as after a leader change.

use skein_common::OperationId;
use skein_master_state::storage::{
    data_locations::{DataCommand, VolumeMove},
    operations::{NodeRetirement, Operation, OperationState},
};

use super::*;
use crate::volume_tasks::retirement::{RetiredMaster, RetirementRequest};

const STEP_TIMEOUT: Duration = Duration::from_mins(1);
const MASTER: RetiredMaster<'static> = RetiredMaster { name: "m1", other_voters: 2, reachable: 2 };

fn key() -> OperationKey {
    OperationKey { id: OperationId::from_random(1), fingerprint: 0 }
}

impl Leader {
    fn plan_retirement(&self, node: NodeId, master: RetiredMaster<'_>) -> Result<Operation, String> {
        let retirement = NodeRetirement { node, step_timeout: STEP_TIMEOUT };
        self.planner().plan_retirement(
            key(),
            RetirementRequest { retirement, accepts_change: false, master: Some(master) },
        )
    }

    /// Returns once the first copy of `db` is in progress.
    fn retiring_database() -> (Self, ServiceId, NodeId) {
        let mut leader = Self::new();
        let db = leader.deploy(with_volumes("db", &["data"]));
        let node = leader.runs_on(db).unwrap();
        leader.commit(leader.planner().start_operation(leader.plan_retirement(node, MASTER).unwrap()));
        assert_eq!(leader.settle(), ["move copying"]);
        assert!(leader.0.state.node(node).unwrap().leaving_since().is_some());
        (leader, db, node)
    }

    /// Commits transitions until the next one would remove the node, and returns that one.
    fn decide_removal(&mut self) -> Transition {
        self.complete(TaskStep::Copying);
        self.respond(TaskStep::Writing);
        loop {
            self.0.settle();
            let next = self.planner().next(VolumeTaskId::from_random(self.0.bits())).unwrap();
            if matches!(next.update.effects[..], [VolumeEffect::NodeRetired(_), ..]) {
                return next;
            }
            self.commit(next);
        }
    }

    /// The operation's state, and the message of its first step that did not succeed.
    fn retirement(&self) -> (OperationState, &str) {
        let operation = self.0.state.volume_tasks().operation(key().id).unwrap();
        let problem = operation.steps.iter().find(|step| step.is_unsuccessful());
        (operation.state(), problem.map_or("", |step| &step.message))
    }

    fn settle_after(&mut self, time: Duration) {
        self.0.pass(time);
        self.settle();
    }
}

#[test]
fn the_data_moves_before_the_node_and_then_its_master_are_removed() {
    let (mut leader, db, node) = Leader::retiring_database();
    let removal = leader.decide_removal();
    assert!(leader.0.live(db)[0].is_ready() && leader.runs_on(db) != Some(node));
    assert_eq!(leader.planner().master_to_remove(), None);
    leader.commit(removal);
    assert_eq!(leader.0.state.node(node), None);
    leader.settle();
    leader.settle_after(STEP_TIMEOUT);
    assert_eq!(leader.planner().master_to_remove(), Some((key().id, "m1")));
    leader.commit(leader.planner().master_removed(key().id, Ok(())).unwrap());
    assert_eq!(leader.retirement(), (OperationState::Succeeded, ""));
}

#[test]
fn a_failed_move_keeps_the_node_and_its_master() {
    let (mut leader, db, node) = Leader::retiring_database();
    let destination = leader.0.state.volume_tasks().active().next().unwrap().node;
    leader.0.judge(destination, Liveness::Down);
    leader.settle_after(STEP_TIMEOUT);
    assert_eq!((leader.retirement().0, leader.runs_on(db)), (OperationState::Failed, Some(node)));
    assert_eq!(leader.0.state.node(node).unwrap().availability, Availability::Active);
}

#[test]
fn data_that_arrives_after_the_decision_prevents_the_removal() {
    let (mut leader, db, node) = Leader::retiring_database();
    let removal = leader.decide_removal();
    let from = leader.runs_on(db).unwrap();
    leader.0.scale(db, 0);
    leader.0.settle();
    let (revision, time) = (leader.0.state.revision(), leader.0.state.time());
    let back = VolumeMove {
        replicas: vec![(db, SLOT)],
        volumes: vec!["data".to_owned()],
        from,
        to: node,
        revision,
        time,
    };
    leader.0.accept(CommandKind::Data(DataCommand::Move(back)));
    assert!(leader.0.apply(CommandKind::VolumeTask(removal.update)).outcome.is_err());
    leader.settle_after(Duration::from_secs(10));
    let (state, problem) = leader.retirement();
    assert!(state == OperationState::Failed && problem.contains("data of db.1"), "{problem}");
    assert!(leader.0.state.node(node).is_some());
}

#[test]
fn activating_or_removing_the_node_cancels_the_rest() {
    for is_removed in [false, true] {
        let (mut leader, _, node) = Leader::retiring_database();
        let removal = leader.decide_removal();
        if is_removed {
            leader.0.accept(CommandKind::DeleteNode { id: node, expected: None, force: true });
        } else {
            leader.0.set_availability(node, Availability::Active);
        }
        assert!(leader.0.apply(CommandKind::VolumeTask(removal.update)).outcome.is_err());
        leader.settle_after(STEP_TIMEOUT);
        assert_eq!(leader.retirement().0, OperationState::Canceled);
    }
}

#[test]
fn instances_that_do_not_stop_in_time_keep_the_node() {
    let mut leader = Leader::new();
    let web = leader.deploy(replicated("web", 1));
    let node = leader.runs_on(web).unwrap();
    leader.commit(leader.planner().start_operation(leader.plan_retirement(node, MASTER).unwrap()));
    leader.steps_without_agents();
    assert_eq!(leader.retirement().0, OperationState::Running);
    leader.0.pass(STEP_TIMEOUT);
    leader.steps_without_agents();
    let expected = format!("{} is still draining (1 left: web.1)", leader.0.state.node_name(node));
    assert_eq!(leader.retirement(), (OperationState::Failed, expected.as_str()));
}

#[test]
fn what_would_stop_it_halfway_is_rejected() {
    let mut leader = Leader::new();
    let db = leader.deploy(with_volumes("db", &["data"]));
    let node = leader.runs_on(db).unwrap();
    let problem = |leader: &Leader, master| leader.plan_retirement(node, master).unwrap_err();
    assert!(
        problem(&leader, RetiredMaster { other_voters: 0, reachable: 0, ..MASTER }).contains("only master")
    );
    assert!(problem(&leader, RetiredMaster { reachable: 1, ..MASTER }).contains("no quorum"));
    leader.0.accept(CommandKind::DeleteService { id: db, expected: None });
    leader.settle();
    assert!(problem(&leader, MASTER).contains("no longer deployed"));
    leader.0.judge(node, Liveness::Down);
    assert!(problem(&leader, MASTER).contains("it is not up"));
}

#[test]
fn a_service_that_no_other_node_may_run_prevents_it() {
    for (constraint, is_rejected) in [("node.hostname == n1", true), ("node.hostname != other", false)] {
        let (mut leader, mut spec) = (Leader::new(), replicated("web", 1));
        spec.placement.constraints.push(constraint.parse().unwrap());
        let web = leader.deploy(spec);
        let result = leader.plan_retirement(leader.runs_on(web).unwrap(), MASTER);
        assert_eq!(result.is_err_and(|why| why.contains("web exclude every other node")), is_rejected);
    }
}

#[test]
fn a_replacement_that_is_not_ready_keeps_the_node_even_in_a_second_attempt() {
    let mut leader = Leader::new();
    let web = leader.deploy(replicated("web", 1));
    let (old, node) = (leader.0.live(web)[0].id, leader.runs_on(web).unwrap());
    leader.commit(leader.planner().start_operation(leader.plan_retirement(node, MASTER).unwrap()));
    leader.steps_without_agents();
    leader.0.drain(node, Duration::ZERO);
    leader.0.plan_out();
    leader.0.report(old, InstancePhase::Stopped);
    for _ in 0..2 {
        leader.steps_without_agents();
        leader.0.pass(STEP_TIMEOUT);
        leader.steps_without_agents();
        let (state, problem) = leader.retirement();
        assert!(state == OperationState::Failed && problem.starts_with("web.1 is not ready"), "{problem}");
        leader.commit(leader.planner().start_operation(leader.plan_retirement(node, MASTER).unwrap()));
    }
}
