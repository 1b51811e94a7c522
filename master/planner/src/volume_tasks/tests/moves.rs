//! Examples of moves and of drains that move data. See `simulation` for faults.

use skein_common::{OperationId, service::ServiceAvailability};
use skein_master_state::storage::operations::{NodeDrain, Operation, OperationState};

use super::*;
use crate::volume_tasks::moves::requests::OperationKey;

fn key() -> OperationKey {
    OperationKey { id: OperationId::from_random(1), fingerprint: 0 }
}

impl Leader {
    fn with_database() -> (Self, ServiceId, NodeId) {
        let mut leader = Self::new();
        let db = leader.deploy(with_volumes("db", &["data"]));
        let node = leader.runs_on(db).unwrap();
        (leader, db, node)
    }

    fn plan_drain(&self, node: NodeId, moves_all: bool, avoid: &[NodeId]) -> Result<Operation, String> {
        self.planner().plan_drain(key(), NodeDrain { node, moves_all, within: None }, false, avoid)
    }

    fn drain_with_data(&mut self, node: NodeId) -> Vec<String> {
        let operation = self.plan_drain(node, true, &[]).unwrap();
        self.0.accept(CommandKind::VolumeTask(self.planner().start_operation(operation).update));
        self.settle()
    }

    fn outcome(&self, node: NodeId) -> (OperationState, Availability) {
        let state = &self.0.state;
        (state.volume_tasks().operation(key().id).unwrap().state(), state.node(node).unwrap().availability)
    }

    fn destination(&self) -> NodeId {
        self.0.state.volume_tasks().active().next().unwrap().node
    }
}

#[test]
fn a_replica_stops_only_for_the_last_pass_and_the_drain_follows() {
    let (mut leader, db, from) = Leader::with_database();
    assert_eq!(leader.drain_with_data(from), ["move copying"]);
    let to = leader.destination();
    assert_eq!(leader.runs_on(db), Some(from));
    assert_eq!(leader.complete(TaskStep::Copying), ["move writing"]);
    assert_eq!((leader.runs_on(db), leader.outcome(from).1), (None, Availability::Active));
    assert!(leader.complete(TaskStep::Writing).is_empty());
    assert_eq!(leader.runs_on(db), Some(to));
    assert_eq!(leader.outcome(from), (OperationState::Succeeded, Availability::Drained));
    assert_eq!(leader.0.state.volumes().former_copies(db, SLOT), [from].into());
}

#[test]
fn a_replica_resumes_even_on_a_paused_source_if_the_destination_fails() {
    let (mut leader, db, from) = Leader::with_database();
    leader.0.set_availability(from, Availability::Paused);
    leader.drain_with_data(from);
    leader.complete(TaskStep::Copying);
    leader.0.judge(leader.destination(), Liveness::Down);
    assert!(leader.settle().is_empty());
    assert_eq!(leader.runs_on(db), Some(from));
    assert_eq!(leader.outcome(from), (OperationState::Failed, Availability::Active));
}

#[test]
fn a_volume_that_is_added_during_the_copy_also_moves() {
    let (mut leader, db, from) = Leader::with_database();
    leader.drain_with_data(from);
    leader.0.update(db, with_volumes("db", &["data", "logs"]));
    leader.settle();
    assert_eq!(leader.complete(TaskStep::Copying), ["move copying"]);
    assert_eq!(leader.complete(TaskStep::Copying), ["move writing"]);
}

#[test]
fn the_pin_of_a_dropped_volume_moves_nothing() {
    let (mut leader, db, from) = Leader::with_database();
    leader.0.update(db, with_volumes("db", &[]));
    leader.settle();
    assert!(leader.drain_with_data(from).is_empty());
    assert_eq!(leader.outcome(from), (OperationState::Succeeded, Availability::Drained));
}

#[test]
fn data_does_not_move_to_another_node_that_is_about_to_be_drained() {
    let (leader, _, from) = Leader::with_database();
    let others = Vec::from_iter(leader.0.state.nodes().map(|node| node.id).filter(|id| *id != from));
    for (avoided, left) in [(others[0], others[1]), (others[1], others[0])] {
        assert_eq!(leader.plan_drain(from, true, &[avoided]).unwrap().steps[0].node, Some(left));
    }
    assert!(leader.plan_drain(from, true, &others).unwrap_err().starts_with("no other node can take"));
}

#[test]
fn a_plain_drain_moves_only_highly_available_data() {
    let (mut leader, db, from) = Leader::with_database();
    assert_eq!(leader.plan_drain(from, false, &[]).unwrap().steps.len(), 1);
    leader
        .0
        .update(db, ServiceSpec { availability: ServiceAvailability::High, ..with_volumes("db", &["data"]) });
    assert_eq!(leader.plan_drain(from, false, &[]).unwrap().steps.len(), 2);
}

#[test]
fn activating_the_node_cancels_its_drain() {
    let (mut leader, db, from) = Leader::with_database();
    leader.drain_with_data(from);
    leader.complete(TaskStep::Copying);
    leader.0.set_availability(from, Availability::Active);
    assert!(leader.settle().is_empty());
    assert_eq!((leader.runs_on(db), leader.outcome(from).0), (Some(from), OperationState::Canceled));
}

#[test]
fn a_restore_does_not_wait_for_the_first_copy_of_a_move() {
    let (mut leader, _, from) = Leader::with_database();
    let wiki = leader.deploy(with_volumes("wiki", &["pages"]));
    let busy = leader.runs_on(wiki).unwrap();
    let request =
        crate::volume_move::MoveRequest { target: "db", from: Some(from), to: busy, accepts_change: false };
    let operation = leader.planner().plan_data_move(key(), request, true).unwrap();
    leader.0.accept(CommandKind::VolumeTask(leader.planner().start_operation(operation).update));
    assert_eq!(leader.settle(), ["move copying"]);
    assert_eq!(leader.restore(wiki, busy).unwrap(), ["restore writing"]);
}
