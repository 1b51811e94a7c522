//! Starts the restore of one replica of a lost node.
//!
//! Invariant: a step never replaces data that has been restored since the plan, because a container may have written
//! to it.

use std::collections::BTreeSet;

use skein_common::{NodeId, VolumeTaskId, access::Caller, node::Liveness};
use skein_master_state::storage::{
    operations::{NodeRestore, OperationStep},
    volume_backups::VolumeChange,
    volume_tasks::{BackupSource, RestoreWork, TaskStep, VolumeTask},
};

use super::{descends_from_backup, explain, has_saved_data, needed_data};
use crate::{
    data_placement::keeps_replicas_together,
    node_loss::other_node,
    volume_tasks::{
        REBOOT, ReplicaKey, VolumePlanner,
        catalog::Snapshot,
        change, is_restore,
        operations::StepStart,
        restore_points::Succession,
        restore_request::{Replica, RestoreRequest, check_node},
    },
};

impl VolumePlanner {
    pub(in crate::volume_tasks) fn start_restore_step(
        &self,
        restore: NodeRestore,
        caller: &Caller,
        step: &OperationStep,
        (service, slot): crate::volume_tasks::ReplicaKey,
        id: VolumeTaskId,
    ) -> Result<StepStart, String> {
        let state = &*self.state;
        let skip = |reason: String| Ok(StepStart::Skip { reason, effects: Vec::new() });
        let Some(service) = state.service(service).filter(|service| !service.deleting) else {
            return skip("its service was removed".to_owned());
        };
        let replica = Replica::new(state, service, slot);
        // The outcome of a restore that a user or `on_node_loss` has started decides whether this one is needed.
        if self.check_not_restoring(&[replica.key()], None).is_err()
            || self.awaits_node_of_stack(&replica, restore)
        {
            return Ok(StepStart::Wait);
        }
        if !self.needs_backup(restore, &replica) {
            return skip(self.reason_to_skip(restore, &replica, step)?);
        }
        let backup = step.backup().ok_or_else(|| step.message.clone())?;
        let node = match self.destination(restore, &replica) {
            Err(_) if self.may_gain_destination(restore) => return Ok(StepStart::Wait),
            chosen => chosen?,
        };
        // An agent runs one restore at a time. In its queue, this one would reserve no capacity, and the checks above
        // would become outdated.
        if self.restores().any(|task| task.node == node && task.step != TaskStep::Starting) {
            return Ok(StepStart::Wait);
        }
        let Some(work) = self.remaining_work(restore, caller, &replica, backup, node)? else {
            return Ok(resume_on_shared_data(self, &replica, backup, node));
        };
        self.run_restore(id, &work, node)
    }

    /// Fails for a replica that has continued without its backup, as after a failover or the removal of its node. Only
    /// its user can decide to replace what it has written since.
    fn reason_to_skip(
        &self,
        restore: NodeRestore,
        replica: &Replica,
        step: &OperationStep,
    ) -> Result<String, String> {
        let (state, node) = (&*self.state, replica.node(&self.state));
        // Unlike a failover, a restore also pins a replica that has only host paths.
        let is_pinned = state.volumes().pinned_node(replica.service.id, replica.slot) == node;
        let is_restored = restore.is_rebuilt || (is_pinned && has_saved_data(state, replica));
        match (step.backup(), node) {
            (Some(backup), _) if !is_restored => Err(format!(
                "it has stopped waiting for the node, but lacks its data: run skein volume restore {} --backup {:.8}",
                replica.name, backup.id
            )),
            (_, Some(node)) => Ok(format!("its data is already on {}", state.node_name(node))),
            (_, None) => Ok("it no longer waits for the node".to_owned()),
        }
    }

    fn destination(&self, restore: NodeRestore, replica: &Replica) -> Result<NodeId, String> {
        let node = restore
            .to
            .map_or_else(|| other_node(&self.state, &self.starts, &replica.service, replica.slot), Ok)?;
        self.starts.check_restore(&self.state, &replica.service, node)?;
        check_node(replica, self.state.node(node).ok_or("the chosen node was removed")?).map_err(explain)?;
        Ok(node)
    }

    /// A step may be queued for hours, and must not fail because its node is briefly unavailable in that time.
    fn may_gain_destination(&self, restore: NodeRestore) -> bool {
        let mut others = self.state.nodes().filter(|node| node.id != restore.node);
        self.restores().any(|task| task.step != TaskStep::Starting)
            || others.any(|node| node.liveness == Liveness::Unknown && self.now < node.liveness_at + REBOOT)
    }

    fn restores(&self) -> impl Iterator<Item = &VolumeTask> {
        self.tasks.active().map(|task| &**task).filter(|task| is_restore(task))
    }

    /// [`other_node`] keeps the data of such a stack together, but knows its node only once a replica has moved there.
    fn awaits_node_of_stack(&self, replica: &Replica, restore: NodeRestore) -> bool {
        let spec = &replica.service.spec;
        restore.to.is_none()
            && (spec.is_in_project() || self.state.backup_policy(&replica.service).is_some())
            && self.restores().any(|task| task.stack == spec.stack() && task.step < TaskStep::Starting)
    }

    fn needs_backup(&self, restore: NodeRestore, replica: &Replica) -> bool {
        let state = &*self.state;
        if restore.is_rebuilt {
            !descends_from_backup(state, replica.key())
        } else if state.node(restore.node).is_none() {
            // The node's removal has held the replica, or has let it start with new volumes.
            state.volumes().lacks_data(replica.service.id, replica.slot)
        } else {
            needed_data(state, restore.node).iter().any(|(owner, _)| owner.key() == replica.key())
        }
    }

    /// The restore without the volumes that other replicas have brought to the node; `None` = they have brought all.
    fn remaining_work(
        &self,
        restore: NodeRestore,
        caller: &Caller,
        replica: &Replica,
        backup: &BackupSource,
        node: NodeId,
    ) -> Result<Option<RestoreWork>, String> {
        let snapshot = Snapshot {
            id: backup.id.clone(),
            created_at: backup.created_at.unwrap_or_default(),
            stack: replica.service.spec.stack().to_owned(),
            volumes: backup.volumes.clone(),
            copy: backup.copy.clone(),
            ..Snapshot::default()
        };
        let (mut work, _) = RestoreRequest::default()
            .replace(&self.state, caller, replica, &snapshot, node)
            .map_err(explain)?;
        work.backup.iter_mut().for_each(|source| source.is_foreign = backup.is_foreign);
        let Some(source) = work.backup.as_mut().filter(|source| !source.volumes.is_empty()) else {
            return Ok(Some(work));
        };
        let arrived = self.restored_volumes(restore, replica, node);
        let pairs = std::mem::take(&mut source.volumes).into_iter().zip(std::mem::take(&mut work.volumes));
        (source.volumes, work.volumes) = pairs.filter(|(_, target)| !arrived.contains(target)).unzip();
        Ok(Some(work).filter(|work| !work.volumes.is_empty()))
    }

    /// The data that other replicas have brought from the lost node, whether a step, a user or `on_node_loss` restored
    /// them. Volumes of other slots have the same names, but not the same data.
    fn restored_volumes(&self, restore: NodeRestore, replica: &Replica, to: NodeId) -> BTreeSet<String> {
        let (volumes, mut found) = (self.state.volumes(), BTreeSet::new());
        for service in self.state.services() {
            for slot in volumes.known_slots(service.id) {
                if (slot == replica.slot || keeps_replicas_together(&replica.service.spec))
                    && volumes.content_node(service.id, slot) == Some(to)
                    && descends_from_backup(&self.state, (service.id, slot))
                    && (restore.is_rebuilt || volumes.former_copies(service.id, slot).contains(&restore.node))
                {
                    let written = self.written_volumes((service.id, slot), to);
                    found.extend(written.unwrap_or_else(|| volumes.backup_contents(service, slot, to)));
                }
            }
        }
        found
    }

    /// What the replica's restores have written, if the history still has them. A backup may be older than a mount.
    fn written_volumes(&self, replica: ReplicaKey, node: NodeId) -> Option<Vec<String>> {
        let done = self.tasks.all().filter(|task| task.step == TaskStep::Succeeded && task.node == node);
        let own = done.filter(|task| task.work.replica() == Some(replica));
        let lists: Vec<_> = own.filter_map(|task| Some(task.work.source()?.volumes.clone())).collect();
        (!lists.is_empty()).then(|| lists.concat())
    }
}

/// Has the effects of a restore that succeeded, so that the replica's backups also continue.
fn resume_on_shared_data(
    planner: &VolumePlanner,
    replica: &Replica,
    backup: &BackupSource,
    node: NodeId,
) -> StepStart {
    let mut effects = planner.resume_on(replica.key(), node, None);
    effects.extend(backup.created_at.map(|at| change(replica.key(), VolumeChange::BackedUp { at })));
    let how = Succession::Restore { at: backup.created_at, is_foreign: backup.is_foreign };
    effects.extend(planner.record_succession(replica.key(), node, how));
    StepStart::Skip { reason: "the backups of other replicas have restored its volumes".to_owned(), effects }
}
