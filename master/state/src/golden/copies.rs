//! The commands of clones, drills and rehearsals.

use std::{sync::Arc, time::Duration};

use skein_common::{OperationId, ServiceId, instance::Slot};

use super::golden;
use crate::{
    Command, CommandKind, FeatureLevel,
    command::{Actor, required_level},
    seal::CopyPurpose,
    storage::{
        copies::{CopyStep, Drill, DrillOutcome, StackDrills},
        operations::{Operation, OperationKind, OperationStep, StepWork},
        volume_tasks::{VolumeEffect, VolumeUpdate},
    },
    testing::EPOCH,
};

#[test]
fn copies_and_drills_load_and_need_level_8() {
    let text = || "text".to_owned();
    let works = [
        CopyStep::Restore {
            service: ServiceId::from_random(1),
            slot: Slot::Number(1),
            backup: None,
            into: text(),
        },
        CopyStep::StartLoaders,
        CopyStep::Start(Some(Arc::default())),
        CopyStep::Check(vec![text()]),
        CopyStep::Finish { keeps_failed: true },
    ];
    let step = |work| OperationStep { log: vec![text()], ..OperationStep::new(text(), StepWork::Copy(work)) };
    let operation = Operation {
        id: OperationId::from_random(1),
        kind: OperationKind::CopyStack(CopyPurpose::Rehearsal),
        target: text(),
        fingerprint: 1,
        steps: works.map(step).into(),
        canceled: None,
        created_at: EPOCH,
        finished_at: None,
        deployer: None,
    };
    let drilled = [DrillOutcome::Checked, DrillOutcome::Started, DrillOutcome::Failed].map(|outcome| {
        let (restore_time, backup_at) = (Some(Duration::from_secs(1)), Some(EPOCH));
        let (not_tested, problem, log) = (vec![text()], text(), vec![text()]);
        let last = Some(Drill { at: EPOCH, outcome, restore_time, backup_at, not_tested, problem, log });
        VolumeEffect::Drilled(text(), Arc::new(StackDrills { last, postponed: Some((EPOCH, text())) }))
    });
    let effects = [
        VolumeEffect::Operation(operation.into()),
        VolumeEffect::DeployCopy(Arc::default()),
        VolumeEffect::RemoveCopy(text()),
    ];
    let update =
        |effect| CommandKind::VolumeTask(VolumeUpdate { effects: vec![effect], ..VolumeUpdate::default() });
    let resume = CommandKind::Recovery(crate::command::RecoveryCommand::ResumeBackups);
    let kinds = effects.into_iter().chain(drilled).map(update).chain([resume]);
    let expected: Vec<_> = kinds.map(|kind| Command::by(Actor::User, kind)).collect();
    assert!(expected.iter().all(|command| required_level(command) == FeatureLevel::EIGHTH));
    let bytes = golden("copy_commands", 1, &skein_msgpack::to_vec(&expected).expect("encodes"));
    assert_eq!(skein_msgpack::from_slice(&bytes).ok(), Some(expected));
}
