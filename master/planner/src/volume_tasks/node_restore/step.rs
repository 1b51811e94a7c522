//! Starts the restore of one replica of a lost node.
//!
//! Invariant: a step never replaces data that has been restored since the plan, because a container may have written
//! to it.

use std::collections::BTreeSet;

use skein_common::{NodeId, VolumeTaskId, access::Caller};
use skein_master_state::storage::{
    operations::{NodeRestore, OperationKind, OperationState, OperationStep},
    volume_backups::VolumeChange,
    volume_tasks::{BackupSource, RestoreWork, TaskStep, VolumeEffect, VolumeTask, VolumeWork},
};

use super::{descends_from_backup, explain, needed_data};
use crate::{
    node_loss::other_node,
    volume_tasks::{
        VolumePlanner,
        catalog::Snapshot,
        change,
        coverage::unclaimed_host_paths,
        is_restore,
        operations::StepStart,
        restore_request::{Replica, RestoreRequest, check_node},
    },
};

impl VolumePlanner {
    pub(in crate::volume_tasks) fn start_restore_step(
        &self,
        restore: NodeRestore,
        step: &OperationStep,
        id: VolumeTaskId,
    ) -> Result<StepStart, String> {
        let (state, (service, slot)) = (&*self.state, step.replica());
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
            return skip(match replica.node(state) {
                Some(node) => format!("it has already resumed on {}", state.node_name(node)),
                None => "it no longer waits for the node".to_owned(),
            });
        }
        let backup = step.backup().ok_or_else(|| step.message.clone())?;
        let node = restore.to.map_or_else(|| other_node(state, service, slot), Ok)?;
        check_node(&replica, state.node(node).ok_or("the chosen node was removed")?).map_err(explain)?;
        // An agent runs one restore at a time. In its queue, this one would reserve no capacity, and the checks above
        // would become outdated.
        if self.restores().any(|task| task.node == node && task.step != TaskStep::Starting) {
            return Ok(StepStart::Wait);
        }
        let Some(work) = self.remaining_work(restore, &replica, backup, node)? else {
            return Ok(resume_on_shared_data(&replica, backup, node));
        };
        let task = self.new_task(id, VolumeWork::Restore(work.clone()), node);
        self.check_restore(&task, &work)?;
        let needs_survey = !unclaimed_host_paths(state, &work, node).is_empty();
        let first = if needs_survey { TaskStep::Opening } else { TaskStep::Queued };
        Ok(StepStart::Run(self.enter(&task, first, Vec::new())))
    }

    fn restores(&self) -> impl Iterator<Item = &VolumeTask> {
        self.tasks.active().map(|task| &**task).filter(|task| is_restore(task))
    }

    /// [`other_node`] keeps the data of such a stack together, but knows its node only once a replica has moved there.
    fn awaits_node_of_stack(&self, replica: &Replica, restore: NodeRestore) -> bool {
        let spec = &replica.service.spec;
        restore.to.is_none()
            && (spec.is_in_project() || self.state.has_implicit_backups(&replica.service))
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
        replica: &Replica,
        backup: &BackupSource,
        node: NodeId,
    ) -> Result<Option<RestoreWork>, String> {
        let snapshot = Snapshot {
            id: backup.id.clone(),
            created_at: backup.created_at.unwrap_or_default(),
            stack: replica.service.spec.stack().to_owned(),
            volumes: backup.volumes.clone(),
            ..Snapshot::default()
        };
        // Only operators can start the operation, and they may restore every replica.
        let (mut work, _) = RestoreRequest::default()
            .replace(&self.state, &Caller::Root, replica, &snapshot, node)
            .map_err(explain)?;
        let Some(source) = work.backup.as_mut().filter(|source| !source.volumes.is_empty()) else {
            return Ok(Some(work));
        };
        let arrived = self.restored_volumes(restore.node, node);
        let pairs = std::mem::take(&mut source.volumes).into_iter().zip(std::mem::take(&mut work.volumes));
        (source.volumes, work.volumes) = pairs.filter(|(saved, _)| !arrived.contains(saved)).unzip();
        Ok(Some(work).filter(|work| !work.volumes.is_empty()))
    }

    /// Includes earlier operations, because a user retries the replicas that failed while the others keep running.
    fn restored_volumes(&self, from: NodeId, to: NodeId) -> BTreeSet<String> {
        let operations = self.tasks.operations().filter(|operation| {
            let OperationKind::RestoreNode(restore) = operation.kind;
            restore.node == from
        });
        let intact = operations.flat_map(|operation| &operation.steps).filter(|step| {
            let (service, slot) = step.replica();
            step.state == OperationState::Succeeded
                && self.state.volumes().data_node(service, slot) == Some(to)
                && descends_from_backup(&self.state, (service, slot))
        });
        intact.filter_map(OperationStep::backup).flat_map(|backup| backup.volumes.iter().cloned()).collect()
    }
}

/// Has the effects of a restore that succeeded, so that the replica's backups also continue.
fn resume_on_shared_data(replica: &Replica, backup: &BackupSource, node: NodeId) -> StepStart {
    let (service, slot) = replica.key();
    let mut effects = vec![
        change(replica.key(), VolumeChange::Release { home: Some(node) }),
        VolumeEffect::RestoreDismissed { service, slot },
    ];
    effects.extend(backup.created_at.map(|at| change(replica.key(), VolumeChange::BackedUp { at })));
    StepStart::Skip { reason: "the backups of other replicas have restored its volumes".to_owned(), effects }
}
