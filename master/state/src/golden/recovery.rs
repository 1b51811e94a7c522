//! The stored format of recoveries.

use std::sync::Arc;

use skein_common::{
    InstanceId, NodeId, Revision, ServiceId,
    instance::{AttemptProgress, InstancePhase, ObservedState, Slot},
    service::Generation,
};

use super::golden;
use crate::{
    ClusterState, Command, CommandKind,
    command::{Actor, AdoptedInstance, RecoveryCommand},
    testing::{Cluster, EPOCH, replicated},
};

fn commands() -> Vec<Command> {
    let adopted = AdoptedInstance {
        id: InstanceId::from_random(21),
        service: ServiceId::from_random(31),
        slot: Slot::Number(2),
        generation: Generation(3),
        node: NodeId::from_random(11),
        ports: Vec::new(),
        address: None,
        lineage: None,
        devices: Vec::new(),
        observed: ObservedState::of(AttemptProgress { attempt: 2, phase: InstancePhase::Ready }, EPOCH),
    };
    let finish = RecoveryCommand::Finish {
        specs: vec![(adopted.service, Arc::new(replicated("web", 2)))],
        adopt: vec![adopted],
        forget: vec![InstanceId::from_random(22)],
        moves: Vec::new(),
    };
    let kinds = [RecoveryCommand::Open { backup_created_at: EPOCH }, finish].map(CommandKind::Recovery);
    kinds.into_iter().map(|kind| Command { request: None, at: EPOCH, actor: Actor::User, kind }).collect()
}

#[test]
fn commands_load() {
    let expected = commands();
    let bytes = golden("recovery_commands", 1, &skein_msgpack::to_vec(&expected).expect("encodes"));
    let loaded: Vec<Command> = skein_msgpack::from_slice(&bytes).expect("commands load");
    assert_eq!(loaded, expected);
}

#[test]
fn a_state_with_an_open_recovery_loads() {
    let mut cluster = Cluster::unformed(1);
    cluster.accept(commands().remove(0).kind);
    let bytes = golden("recovery_state", 1, &skein_msgpack::to_vec(&cluster.state).expect("encodes"));
    let loaded = ClusterState::read_from(&mut bytes.as_slice()).expect("the state loads");
    assert_eq!(loaded.recovery().map(|recovery| recovery.backup_created_at), Some(EPOCH));
}

#[test]
fn resets_load() {
    let commands = [
        RecoveryCommand::ResetIncarnation { node: NodeId::from_random(11), drawn_from: Revision(4) },
        RecoveryCommand::ResetTime { to: EPOCH },
        RecoveryCommand::MarkAhead { node: NodeId::from_random(11), common: Some(Revision(4)) },
    ]
    .map(|command| Command::by(Actor::User, CommandKind::Recovery(command)));
    let bytes = golden("reset_commands", 1, &skein_msgpack::to_vec(&commands).expect("encodes"));
    assert_eq!(skein_msgpack::from_slice::<Vec<Command>>(&bytes).expect("commands load"), commands);
}

#[test]
fn saved_revisions_load() {
    let mark = RecoveryCommand::MarkSaved { node: NodeId::from_random(11), revision: Revision(4) };
    let commands = [Command::by(Actor::User, CommandKind::Recovery(mark))];
    let bytes = golden("saved_revision_commands", 1, &skein_msgpack::to_vec(&commands).expect("encodes"));
    assert_eq!(skein_msgpack::from_slice::<Vec<Command>>(&bytes).expect("commands load"), commands);
}

#[test]
fn token_suspensions_load() {
    let commands = [RecoveryCommand::SuspendTokens, RecoveryCommand::ConfirmTokens]
        .map(|command| Command::by(Actor::User, CommandKind::Recovery(command)));
    let bytes = golden("suspension_commands", 1, &skein_msgpack::to_vec(&commands).expect("encodes"));
    assert_eq!(skein_msgpack::from_slice::<Vec<Command>>(&bytes).expect("commands load"), commands);
}
