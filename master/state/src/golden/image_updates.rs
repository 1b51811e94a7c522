//! The commands and the state of image updates.

use std::sync::Arc;

use skein_common::{
    OperationId, Revision, ServiceId,
    service::{Generation, ImageUpdatePolicy, ServiceSpec, rollout::Rollout},
};

use super::golden;
use crate::{
    ClusterState, Command, CommandKind, FeatureLevel,
    command::{Actor, required_level},
    storage::{
        operations::{Operation, OperationKind, OperationStep, StepWork},
        volume_tasks::{VolumeEffect, VolumeUpdate},
    },
    testing::{Cluster, EPOCH, replicated},
    workloads::image_updates::{
        FollowedTag, ImageUpdate,
        UpdateState::{Applied, Paused, Postponed, Rejected, Updating, Waiting},
    },
};

fn text() -> String {
    "text".to_owned()
}

fn update(effect: VolumeEffect) -> CommandKind {
    CommandKind::VolumeTask(VolumeUpdate { effects: vec![effect], ..VolumeUpdate::default() })
}

fn followed() -> VolumeEffect {
    let updates = [Waiting, Postponed, Updating, Applied, Rejected, Paused].map(|state| ImageUpdate {
        reference: text(),
        state,
        reason: text(),
        log: vec![text()],
        first_seen_at: EPOCH,
        changed_at: EPOCH,
        operation: Some(OperationId::from_random(1)),
        deployment: Some(2),
        backup_at: Some(EPOCH),
    });
    VolumeEffect::Followed(Arc::new(FollowedTag {
        stack: text(),
        tag: text(),
        checked_at: Some(EPOCH),
        latest: text(),
        known: [text()].into(),
        failures: 1,
        error: text(),
        updates: updates.into(),
    }))
}

#[test]
fn image_updates_load_and_need_level_8() {
    let id = OperationId::from_random(1);
    let works = [StepWork::Rehearse(id), StepWork::Release { reference: text(), since: Revision(7) }];
    let operation = Operation {
        id,
        kind: OperationKind::UpdateImage,
        target: text(),
        fingerprint: 1,
        steps: works.map(|work| OperationStep::new(text(), work)).into(),
        canceled: None,
        created_at: EPOCH,
        finished_at: None,
        deployer: None,
    };
    let policy = ImageUpdatePolicy { schedule: text(), time_zone: text(), ..ImageUpdatePolicy::new(true) };
    let spec = Arc::new(ServiceSpec { image_updates: Some(Box::new(policy)), ..replicated("web", 1) });
    let effects =
        [VolumeEffect::Operation(operation.into()), VolumeEffect::DeployUpdate(Arc::default()), followed()];
    let create = CommandKind::CreateService { id: ServiceId::from_random(1), spec };
    let kinds = effects.into_iter().map(update).chain([create]);
    let expected: Vec<_> = kinds.map(|kind| Command::by(Actor::User, kind)).collect();
    assert!(expected.iter().all(|command| required_level(command) == FeatureLevel::EIGHTH));
    let bytes = golden("image_update_commands", 1, &skein_msgpack::to_vec(&expected).expect("encodes"));
    assert_eq!(skein_msgpack::from_slice(&bytes).ok(), Some(expected));
}

#[test]
fn followed_tags_and_the_rollout_of_an_update_are_stored() {
    let mut cluster = Cluster::new(0);
    cluster.accept(update(followed()));
    let rollout = Rollout::begin(Generation(2), Generation(1), false, EPOCH, Revision(7));
    let expected = (cluster.state, Rollout { is_update: true, ..rollout });
    let bytes = golden("image_update_records", 1, &skein_msgpack::to_vec(&expected).expect("encodes"));
    let (state, rollout): (ClusterState, Rollout) = skein_msgpack::from_slice(&bytes).expect("decodes");
    assert_eq!((state.volume_tasks(), state.volume_tasks().tags().count()), (expected.0.volume_tasks(), 1));
    assert_eq!(rollout, expected.1);
}
