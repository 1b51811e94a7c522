//! Checks that a restore which names no point never takes an older one than the latest that is available and complete.
//!
//! The model follows the moves itself, without the masters' record of what they have left.

use skein_common::{NodeId, ServiceId, Timestamp, node::Liveness};
use skein_master_state::storage::volume_tasks::{
    BackupSource, TaskStep, VolumeEffect, VolumeUpdate, VolumeWork,
};

use super::{Checked, Safeguard, Simulation, Violation};
use crate::volume_tasks::{restore_points, restore_request::RestoreRequest, tests::SLOT};

impl Simulation {
    /// What `skein volume restore` selects.
    pub(super) fn default_point(&self, service: ServiceId) -> Option<BackupSource> {
        let (state, backups) =
            (&self.cluster.state, Vec::from_iter(self.repository.iter().map(|(one, _)| one.clone())));
        let mut points = restore_points::of_replica(state, (service, SLOT), &backups);
        points.retain(|one| one.copy.is_none() || self.without != Some(Safeguard::OriginalsAreRestorePoints));
        Some(RestoreRequest::default().select(state, "db.1".to_owned(), &points, true).ok()?.source())
    }

    pub(super) fn check_choice(&self, chosen: Option<&BackupSource>) -> Checked {
        let state = &self.cluster.state;
        let current = state.service_by_name("db").and_then(|db| state.volumes().content_node(db.id, SLOT));
        let original = self.original.filter(|(node, _)| {
            Some(*node) != current && state.node(*node).is_some_and(|node| node.liveness == Liveness::Ready)
        });
        let latest =
            self.repository.iter().map(|(one, _)| one.created_at).chain(original.map(|(_, at)| at)).max();
        if chosen.is_some_and(|one| one.created_at < latest) {
            Err(Violation::RestoredOlderPoint)
        } else {
            Ok(())
        }
    }

    /// The original once this update is applied. Data that is new or incomplete does not count, and a restore
    /// supersedes it.
    pub(super) fn original_after(&self, update: &VolumeUpdate) -> Option<(NodeId, Timestamp)> {
        let (state, holder) = (&self.cluster.state, self.original.map(|(node, _)| node));
        for effect in &update.effects {
            match effect {
                VolumeEffect::Moved(moved) => {
                    let db = state.service_by_name("db")?;
                    let known = state.volumes().backups_of(db.id, SLOT);
                    let has_run =
                        state.volumes().data_records(db, SLOT).iter().any(|one| one.node == moved.from);
                    return (has_run && known.last.is_some() && !known.lacks_data())
                        .then_some((moved.from, moved.time));
                }
                VolumeEffect::MovedBack(_) => return None,
                VolumeEffect::VolumeDeleted { node, .. } if Some(*node) == holder => return None,
                _ => {}
            }
        }
        let restore = update.task.as_ref().filter(|task| matches!(task.work, VolumeWork::Restore(_)));
        let is_superseded = restore.is_some_and(|task| match task.step {
            TaskStep::Writing => Some(task.node) == holder && !task.adopts_copy(),
            step => matches!(step, TaskStep::Starting | TaskStep::Succeeded),
        });
        self.original.filter(|_| !is_superseded)
    }
}
