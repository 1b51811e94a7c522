//! Volume backup commands, and a state with every kind of volume backup data.

use skein_common::{NodeId, OperationId, ServiceId, Timestamp, VolumeTaskId, instance::Slot};

use super::golden;
use crate::{
    ClusterState, Command, CommandKind,
    command::Actor,
    invariant,
    storage::{
        operations::{NodeRestore, Operation, OperationKind, OperationState, OperationStep, StepWork},
        volume_backups::{StopCause, VolumeChange, VolumeCommand},
        volume_tasks::{
            BackupSource, CopyWork, RestoreWork, TaskStep, VolumeEffect, VolumeTask, VolumeUpdate, VolumeWork,
        },
    },
    testing::{Cluster, EPOCH, replicated},
};

fn changes() -> Vec<VolumeChange> {
    let (backup, volumes) = ("b".to_owned(), vec!["data".to_owned()]);
    let (node, problem) = (NodeId::from_random(11), String::new());
    let restore = StopCause::Restore { backup, volumes, node, lost: None, problem };
    let reason = || "disk full".to_owned();
    vec![
        VolumeChange::BackedUp { at: EPOCH },
        VolumeChange::BackupFailed { reason: reason() },
        VolumeChange::Stop { cause: StopCause::Backup },
        VolumeChange::Release { home: Some(NodeId::from_random(11)) },
        VolumeChange::Stop { cause: restore },
        VolumeChange::RestoreFailed { reason: reason(), unchanged: false },
    ]
}

/// Changes that the first golden file does not contain.
fn more_changes() -> Vec<VolumeChange> {
    let (backup, node, lost) = ("b".to_owned(), NodeId::from_random(11), Some(NodeId::from_random(12)));
    let move_away = StopCause::Restore { backup, volumes: Vec::new(), node, lost, problem: String::new() };
    let reason = || "disk full".to_owned();
    vec![
        VolumeChange::NotMoved { reason: reason() },
        VolumeChange::Stop { cause: move_away },
        VolumeChange::RestoreFailed { reason: reason(), unchanged: true },
        VolumeChange::Loaded { problem: reason() },
        VolumeChange::FormerCopyDeleted { node },
    ]
}

fn commands(service: ServiceId, changes: Vec<VolumeChange>) -> Vec<Command> {
    let slot = Slot::Number(1);
    let kind = |change| CommandKind::Volumes(VolumeCommand { service, slot, change });
    let command = |change| Command { request: None, at: EPOCH, actor: Actor::User, kind: kind(change) };
    changes.into_iter().map(command).collect()
}

fn state() -> ClusterState {
    let mut cluster = Cluster::unformed(1);
    let service = cluster.create(replicated("db", 1));
    commands(service, changes()).into_iter().for_each(|command| drop(cluster.accept(command.kind)));
    cluster.state
}

#[test]
fn commands_load() {
    for (version, changes) in [(1, changes()), (2, more_changes())] {
        let expected = commands(ServiceId::from_random(31), changes);
        let fresh = skein_msgpack::to_vec(&expected).expect("encodes");
        let bytes = golden("volume_commands", version, &fresh);
        let loaded: Vec<Command> = skein_msgpack::from_slice(&bytes).expect("commands load");
        assert_eq!(loaded, expected);
    }
}

#[test]
fn a_state_loads() {
    let bytes = golden("volume_state", 1, &skein_msgpack::to_vec(&state()).expect("encodes"));
    let loaded = ClusterState::read_from(&mut bytes.as_slice()).expect("the state loads");
    assert_eq!(invariant::check(&loaded), []);
    let service = loaded.service_by_name("db").expect("it is stored").id;
    let known = loaded.volumes().backups_of(service, Slot::Number(1));
    assert_eq!((known.last, known.failure.map(|failure| failure.count)), (Some(EPOCH), Some(1)));
    let problem =
        |cause: &StopCause| matches!(cause, StopCause::Restore { problem, .. } if problem == "disk full");
    assert!(known.stopped_for.as_ref().is_some_and(problem));
    assert_ne!(loaded.time(), Timestamp::default());
}

fn task_updates(service: ServiceId, node: NodeId) -> Vec<CommandKind> {
    let (slot, text) = (Slot::Number(1), || "data".to_owned());
    let backup =
        || BackupSource { id: text(), created_at: Some(EPOCH), volumes: vec![text()], ..Default::default() };
    let works = [
        VolumeWork::Backup { service, slot, fresh_start: true, omits_host_paths: false },
        VolumeWork::Restore(RestoreWork {
            service,
            slot,
            backup: Some(backup()),
            volumes: vec![text()],
            path: text(),
            lost: Some(node),
            saves_first: false,
        }),
        VolumeWork::Copy(CopyWork {
            from: node,
            volume: text(),
            to: node,
            new_volume: text(),
            while_used: true,
            snapshot: text(),
        }),
        VolumeWork::Prune { service: Some(service) },
        VolumeWork::Verify,
        VolumeWork::Extract {
            backup: backup(),
            volumes: vec![text()],
            service: text(),
            slot: 1,
            path: text(),
        },
    ];
    let effects = vec![
        VolumeEffect::Replica(VolumeCommand { service, slot, change: VolumeChange::BackedUp { at: EPOCH } }),
        VolumeEffect::RestoreAborted { service, slot, reason: text() },
        VolumeEffect::RestoreDismissed { service, slot },
        VolumeEffect::Skipped { service, message: text() },
        VolumeEffect::VolumeDeleted { node, volume: text() },
    ];
    let update = |(sequence, work)| {
        let id = VolumeTaskId::from_random(sequence + 1);
        let task = VolumeTask {
            id,
            version: 1,
            work,
            target: text(),
            stack: text(),
            node,
            step: TaskStep::Succeeded,
            attempts: 1,
            created_at: EPOCH,
            deadline: EPOCH,
            problem: text(),
        };
        CommandKind::VolumeTask(VolumeUpdate { sequence, task: Some(task.into()), effects: effects.clone() })
    };
    (0..).zip(works).map(update).collect()
}

#[test]
fn tasks_load() {
    let mut cluster = Cluster::unformed(1);
    let updates = task_updates(cluster.create(replicated("db", 1)), cluster.node("n1"));
    let expected: Vec<_> = updates.into_iter().map(|kind| Command::by(Actor::User, kind)).collect();
    let bytes = golden("volume_commands", 3, &skein_msgpack::to_vec(&expected).expect("encodes"));
    assert_eq!(skein_msgpack::from_slice::<Vec<Command>>(&bytes).expect("commands load"), expected);
    expected.into_iter().for_each(|command| drop(cluster.accept(command.kind)));
    let bytes = golden("volume_state", 2, &skein_msgpack::to_vec(&cluster.state).expect("encodes"));
    let loaded = ClusterState::read_from(&mut bytes.as_slice()).expect("the state loads");
    assert_eq!((loaded.volume_tasks(), loaded.volumes.retained().len()), (cluster.state.volume_tasks(), 1));
}

#[test]
fn operations_load() {
    use OperationState::{Canceled, Failed, Running, Skipped, Succeeded, Waiting};
    let mut cluster = Cluster::unformed(1);
    let (service, node, text) = (ServiceId::from_random(31), cluster.node("n1"), || "text".to_owned());
    let backup = Some(BackupSource {
        id: text(),
        created_at: Some(EPOCH),
        volumes: vec![text()],
        ..Default::default()
    });
    let step = |state| OperationStep {
        target: text(),
        work: StepWork::Restore { service, slot: Slot::Number(1), backup: backup.clone() },
        after: vec![0],
        state,
        task: Some(VolumeTaskId::from_random(1)),
        node: Some(node),
        message: text(),
        notes: vec![text()],
        started_at: None,
        log: Vec::new(),
    };
    let operation = Operation {
        id: OperationId::from_random(1),
        kind: OperationKind::RestoreNode(NodeRestore { node, is_rebuilt: true, to: Some(node) }),
        target: text(),
        fingerprint: u64::MAX,
        steps: [Waiting, Running, Succeeded, Skipped, Failed, Canceled].map(step).into(),
        canceled: Some(text()),
        created_at: EPOCH,
        finished_at: Some(EPOCH),
        deployer: None,
    };
    let effects = vec![VolumeEffect::Operation(operation.clone().into())];
    let kind = CommandKind::VolumeTask(VolumeUpdate { effects, ..VolumeUpdate::default() });
    let expected = vec![Command::by(Actor::User, kind.clone())];
    let bytes = golden("operation_commands", 1, &skein_msgpack::to_vec(&expected).expect("encodes"));
    assert_eq!(skein_msgpack::from_slice::<Vec<Command>>(&bytes).expect("commands load"), expected);
    cluster.accept(kind);
    let bytes = golden("operation_state", 1, &skein_msgpack::to_vec(&cluster.state).expect("encodes"));
    let loaded = ClusterState::read_from(&mut bytes.as_slice()).expect("the state loads");
    assert_eq!(loaded.volume_tasks().operation(operation.id), Some(&operation));
}

#[test]
fn moves_load() {
    use crate::storage::{
        data_locations::VolumeMove,
        operations::{DataMove, NodeDrain},
        volume_tasks::MoveWork,
    };
    let (service, node, slot) = (ServiceId::from_random(31), NodeId::from_random(32), Slot::Number(1));
    let (replicas, volumes) = (vec![(service, slot)], vec!["data".to_owned()]);
    let within = Some(std::time::Duration::from_secs(1));
    let work = MoveWork {
        from: node,
        volumes: volumes.clone(),
        replicas: replicas.clone(),
        accepts_change: true,
        may_stop: true,
        stopped_at: EPOCH,
        restarts: 1,
        conversion: None,
        paused_at: None,
        awaited: Vec::new(),
        successors: None,
    };
    let task = VolumeTask {
        id: VolumeTaskId::from_random(1),
        version: 1,
        work: VolumeWork::Move(work),
        target: "shop".to_owned(),
        stack: "shop".to_owned(),
        node,
        step: TaskStep::Copying,
        attempts: 1,
        created_at: EPOCH,
        deadline: EPOCH,
        problem: String::new(),
    };
    let works = [
        StepWork::Move(DataMove {
            from: node,
            to: Some(node),
            avoid: vec![node],
            accepts_change: true,
            may_stop: true,
        }),
        StepWork::Drain(NodeDrain { node, moves_all: true, within }),
    ];
    let changes =
        [VolumeChange::Stop { cause: StopCause::Move { node } }, VolumeChange::CopyAbandoned { node }];
    let mut effects =
        Vec::from(changes.map(|change| VolumeEffect::Replica(VolumeCommand { service, slot, change })));
    effects.extend([
        VolumeEffect::Moved(VolumeMove {
            replicas,
            volumes,
            from: node,
            to: node,
            revision: Default::default(),
            time: EPOCH,
        }),
        VolumeEffect::Availability { node, availability: skein_common::node::Availability::Drained, within },
    ]);
    let kind = CommandKind::VolumeTask(VolumeUpdate { sequence: 1, task: Some(task.into()), effects });
    let abandon = VolumeCommand { service, slot, change: VolumeChange::CopyAbandoned { node } };
    let expected =
        Vec::from([kind, CommandKind::Volumes(abandon)].map(|kind| Command::by(Actor::User, kind)));
    let bytes = golden("move_commands", 1, &skein_msgpack::to_vec(&expected).expect("encodes"));
    assert_eq!(skein_msgpack::from_slice(&bytes).ok(), Some(expected));
    let expected = (works, [OperationKind::MoveData, OperationKind::DrainNode(node)]);
    let bytes = golden("move_steps", 1, &skein_msgpack::to_vec(&expected).expect("encodes"));
    assert_eq!(skein_msgpack::from_slice(&bytes).ok(), Some(expected));
}

#[test]
fn retirements_and_the_operations_of_deployers_load_and_need_level_8() {
    use crate::storage::operations::{
        NodeRetirement,
        RetirementStep::{AwaitDrain, AwaitReplicas, LeaveTraffic, RemoveMaster, RemoveNode},
    };
    let (service, node) = (ServiceId::from_random(31), NodeId::from_random(32));
    let works =
        [LeaveTraffic, AwaitDrain, AwaitReplicas(vec![(service, Slot::Number(1))]), RemoveNode, RemoveMaster];
    let step = |work| OperationStep {
        started_at: Some(EPOCH),
        ..OperationStep::new("n1".to_owned(), StepWork::Retire(work))
    };
    let retirement = Operation {
        id: OperationId::from_random(1),
        kind: OperationKind::RetireNode(NodeRetirement {
            node,
            step_timeout: std::time::Duration::from_secs(1),
        }),
        target: "n1".to_owned(),
        fingerprint: 1,
        steps: works.map(step).into(),
        canceled: None,
        created_at: EPOCH,
        finished_at: None,
        deployer: None,
    };
    let kind = OperationKind::RestoreNode(NodeRestore { node, is_rebuilt: false, to: None });
    let of_operator = Operation { kind, steps: Vec::new(), ..retirement.clone() };
    let of_deployer = Operation { deployer: Some("ann".to_owned()), ..of_operator.clone() };
    let effects = [of_operator, of_deployer, retirement].map(|one| VolumeEffect::Operation(one.into()));
    let effects =
        effects.into_iter().chain([VolumeEffect::LeaveTraffic(node), VolumeEffect::NodeRetired(node)]);
    let updates = effects.map(|effect| VolumeUpdate { effects: vec![effect], ..VolumeUpdate::default() });
    let expected: Vec<_> =
        updates.map(|update| Command::by(Actor::User, CommandKind::VolumeTask(update))).collect();
    let levels = expected.iter().map(|command| crate::command::required_level(command).number());
    assert_eq!(Vec::from_iter(levels), [7, 8, 8, 8, 8]);
    let bytes = golden("retirement_commands", 1, &skein_msgpack::to_vec(&expected).expect("encodes"));
    assert_eq!(skein_msgpack::from_slice(&bytes).ok(), Some(expected));
}

#[test]
fn moves_that_await_their_replicas_load_and_need_level_8() {
    use crate::storage::{data_locations::VolumeMove, volume_tasks::MoveWork};
    let (node, replicas) = (NodeId::from_random(32), vec![(ServiceId::from_random(31), Slot::Number(1))]);
    let work = MoveWork {
        from: node,
        volumes: Vec::new(),
        replicas: replicas.clone(),
        accepts_change: false,
        may_stop: true,
        stopped_at: EPOCH,
        restarts: 0,
        conversion: None,
        paused_at: None,
        awaited: replicas.clone(),
        successors: Some(vec![skein_common::InstanceId::from_random(1)]),
    };
    let task = VolumeTask {
        id: VolumeTaskId::from_random(1),
        version: 1,
        work: VolumeWork::Move(work),
        target: "shop".to_owned(),
        stack: "shop".to_owned(),
        node,
        step: TaskStep::Starting,
        attempts: 0,
        created_at: EPOCH,
        deadline: EPOCH,
        problem: String::new(),
    };
    let (volumes, revision) = (Vec::new(), skein_common::Revision::default());
    let back = VolumeMove { replicas, volumes, from: node, to: node, revision, time: EPOCH };
    let updates = [
        VolumeUpdate { task: Some(task.into()), ..VolumeUpdate::default() },
        VolumeUpdate { effects: vec![VolumeEffect::MovedBack(back)], ..VolumeUpdate::default() },
    ];
    let expected = Vec::from(updates.map(|update| Command::by(Actor::User, CommandKind::VolumeTask(update))));
    assert!(expected.iter().all(|command| crate::command::required_level(command).number() == 8));
    let bytes = golden("awaited_move_commands", 1, &skein_msgpack::to_vec(&expected).expect("encodes"));
    assert_eq!(skein_msgpack::from_slice(&bytes).ok(), Some(expected));
}

#[test]
fn operations_on_stacks_load_and_need_level_8() {
    use crate::storage::{
        operations::{
            BackupCause, Operation, OperationKind, OperationStep, Replacement, ReplicaBackup, StepWork,
        },
        volume_backups::BackupSource,
    };
    let (service, slot, text) = (ServiceId::from_random(31), Slot::Number(1), || "shop".to_owned());
    let backup = BackupSource { id: text(), ..BackupSource::default() };
    let saved = Some(backup.clone());
    let works = [
        StepWork::BackUp(ReplicaBackup { service, slot, shares_pause: true, is_captured: true, saved }),
        StepWork::Replace(Replacement {
            service: text(),
            slot,
            from_stack: text(),
            from_service: text(),
            backup,
        }),
        StepWork::Stop(vec![text()]),
        StepWork::Start { services: vec![text()], awaits_ready: true },
    ];
    let store = |kind| {
        let operation = Operation {
            id: skein_common::OperationId::from_random(1),
            kind,
            target: text(),
            fingerprint: 1,
            steps: works.clone().map(|work| OperationStep::new(text(), work)).into(),
            canceled: None,
            created_at: EPOCH,
            finished_at: None,
            deployer: None,
        };
        VolumeEffect::Operation(operation.into())
    };
    let kinds =
        [BackupCause::User, BackupCause::Schedule, BackupCause::Release].map(OperationKind::BackUpStack);
    let effects = kinds.into_iter().chain([OperationKind::RestoreStack]).map(store);
    let effects = effects.chain([VolumeEffect::Switch { services: vec![service], runs: true }]);
    let updates = effects.map(|effect| VolumeUpdate { effects: vec![effect], ..VolumeUpdate::default() });
    let expected: Vec<_> =
        updates.map(|update| Command::by(Actor::User, CommandKind::VolumeTask(update))).collect();
    assert!(expected.iter().all(|command| crate::command::required_level(command).number() == 8));
    let bytes = golden("stack_operation_commands", 1, &skein_msgpack::to_vec(&expected).expect("encodes"));
    assert_eq!(skein_msgpack::from_slice(&bytes).ok(), Some(expected));
}
