//! Does the I/O for sealed copies: it surveys the nodes before one starts, runs its checks, and deletes its volumes.
//!
//! Invariant: nothing here has to survive a change of leader. A new one repeats a check or a deletion.
//!
//! See `volume_tasks::copies` in `master/planner` for the decisions.

use std::{collections::BTreeSet, error::Error, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, future::join4, stream};
use skein_common::{NodeId, OperationId};
use skein_master_leader::volumes::TICK;
use skein_master_planner::volume_tasks::{
    OperationKey, Transition, VolumePlanner,
    copies::{CopyPlan, CopyRequest, CopySurvey, DueCheck},
};
use skein_master_state::{
    seal::{CopyPurpose, Seal},
    storage::volume_tasks::VolumeEffect,
};
use skein_proto::v1::{self, volume_task::Task};
use tokio::time::sleep;

use super::{Copies, LeaderVolumes, VolumeError, snapshot};

/// The interval between checks of the drill schedule, and between attempts to delete volumes.
const SLOW_TICK: Duration = Duration::from_secs(5);
const CONCURRENT_NODES: usize = 64;

impl LeaderVolumes {
    /// Plans a copy for which the nodes have room.
    pub(super) async fn survey_copy(
        &self,
        request: &CopyRequest,
    ) -> Result<(CopySurvey, CopyPlan), VolumeError> {
        // Before a new backup, the earlier ones only tell the size.
        let listed = self.list("", None, None).await;
        let listed = if request.takes_backup() { listed.unwrap_or_default() } else { listed? };
        let mut survey = CopySurvey {
            backups: listed.iter().map(snapshot).collect(),
            hosts: self.usage.hosts(),
            memory: self.usage.containers().into_iter().map(|(id, one)| (id, one.memory_bytes)).collect(),
            ..CopySurvey::default()
        };
        // Each round excludes another node, until the plan fails.
        let plan = loop {
            let plan = self.planner().plan_copy(request, &survey).map_err(VolumeError::Rejected)?;
            let Some((node, reason)) = Box::pin(self.full_node(&plan, &listed)).await else { break plan };
            survey.full.insert(node, reason);
        };
        Box::pin(self.check_no_volumes(&plan)).await?;
        Ok((survey, plan))
    }

    /// Starts the copy, unless the caller wants a preview.
    pub async fn copy_stack(
        self: &Arc<Self>,
        request: &CopyRequest,
        is_preview: bool,
    ) -> Result<CopyPlan, VolumeError> {
        let (survey, mut plan) = self.survey_copy(request).await?;
        if !is_preview {
            let decision = self.decide(|planner| {
                // A retry may have started it in the meantime.
                if planner.tasks.operation(request.key.id).is_some() {
                    return Ok(None);
                }
                plan = planner.plan_copy(request, &survey)?;
                Ok(Some(planner.start_copy(&plan)))
            });
            decision.await?;
        }
        Ok(plan)
    }

    async fn full_node(&self, plan: &CopyPlan, listed: &[v1::VolumeBackup]) -> Option<(NodeId, String)> {
        for (position, (node, backup)) in plan.writes.iter().enumerate() {
            let earlier = plan.writes[..position].iter().filter(|(other, _)| other == node);
            let earlier = earlier.filter_map(|(_, backup)| listed.iter().find(|one| one.id == backup.id));
            let reserved = earlier.flat_map(|one| &one.disk_bytes).sum();
            let targets: Vec<_> = backup.volumes.iter().map(|name| plan.seal.own_name(name)).collect();
            if let Err(shortage) = self.check_room(*node, backup, &targets, "", reserved).await {
                return Some((*node, shortage.to_string()));
            }
        }
        None
    }

    /// The cleanup would delete a volume with the copy's prefix that the state does not know, such as one from Docker.
    async fn check_no_volumes(&self, plan: &CopyPlan) -> Result<(), VolumeError> {
        let mounts = plan.deploy.services.iter().flat_map(|spec| spec.local_volumes());
        let adopted: Vec<_> = mounts.map(|mount| mount.source.clone()).collect();
        let request = v1::ListNodeVolumes { adopted, omit_sizes: true, ..Default::default() };
        let nodes = self.streams.sessions.nodes().into_iter();
        let checks: Vec<_> =
            nodes.map(|node| self.check_none_on(&plan.seal, node, request.clone())).collect();
        let results: Vec<_> = stream::iter(checks).buffer_unordered(CONCURRENT_NODES).collect().await;
        results.into_iter().collect()
    }

    async fn check_none_on(
        &self,
        seal: &Seal,
        node: NodeId,
        request: v1::ListNodeVolumes,
    ) -> Result<(), VolumeError> {
        let listed = self.query(node, Task::ListVolumes(request)).await?.volumes;
        let (planner, names) = (self.planner(), Vec::from_iter(listed.into_iter().map(|one| one.name)));
        planner.volumes_of_copy(seal, node, &names).first().map_or(Ok(()), |volume| {
            Err(VolumeError::Rejected(format!(
                "the volume {volume} on {} has the prefix of the copy {}: choose another name for the copy",
                planner.state.node_name(node),
                seal.stack
            )))
        })
    }

    /// Never returns.
    pub(super) async fn tend_copies(self: &Arc<Self>) {
        let giving_way = async {
            loop {
                sleep(TICK).await;
                if self.store.snapshot().seals().next().is_some() {
                    self.try_to_decide(|planner| planner.give_way(&self.usage.hosts())).await;
                }
            }
        };
        let (drills, checks) = (Box::pin(self.start_drills()), Box::pin(self.run_checks()));
        join4(Box::pin(giving_way), drills, checks, Box::pin(self.delete_copies())).await;
    }

    /// The loops repeat a decision that was not committed.
    pub(super) async fn try_to_decide(
        self: &Arc<Self>,
        decide: impl FnOnce(&VolumePlanner) -> Option<Transition> + Send,
    ) {
        if let Err(error) = self.decide(|planner| Ok(decide(planner))).await {
            tracing::info!(
                error = &error as &dyn Error,
                "cannot advance a sealed copy or an update; retrying"
            );
        }
    }

    async fn start_drills(self: &Arc<Self>) {
        loop {
            sleep(SLOW_TICK).await;
            let Some(stack) = self.planner().due_drill() else { continue };
            let key = OperationKey { id: OperationId::from_random(rand::random()), fingerprint: 0 };
            let request = CopyRequest::new(key, CopyPurpose::Drill, stack);
            if let Err(error) = Box::pin(self.copy_stack(&request, false)).await {
                let reason = error.to_string();
                self.try_to_decide(|planner| {
                    Some(planner.record(vec![planner.postponement(&request.source, &reason)]))
                })
                .await;
            }
        }
    }

    async fn run_checks(self: &Arc<Self>) {
        loop {
            sleep(TICK).await;
            let due: Vec<_> = self.planner().due_checks().collect();
            for check in due {
                self.run_check(&check).await;
            }
        }
    }

    /// The check is repeated if its outcome is unknown.
    async fn run_check(self: &Arc<Self>, check: &DueCheck) {
        let abandoned = async {
            while self.planner().due_checks().any(|one| one.step == check.step) {
                sleep(TICK).await;
            }
        };
        let outcome = tokio::select! {
            outcome = self.exec.run(&check.instance, check.command.clone()) => outcome,
            () = abandoned => None,
        };
        if let Some((result, log)) = outcome {
            self.try_to_decide(|planner| planner.checked(check, result, &log)).await;
        }
    }

    async fn delete_copies(self: &Arc<Self>) {
        // The nodes that have no volume of each removed copy. A node that is down must not keep the others busy.
        let mut clean: Vec<(Arc<Seal>, BTreeSet<NodeId>)> = Vec::new();
        loop {
            let (mut known, mut pause) = (std::mem::take(&mut clean), TICK);
            let removed = self.planner().removed_copies();
            for (seal, mut nodes) in removed {
                let earlier = known.iter_mut().find(|(other, _)| *other == seal);
                let mut done = earlier.map(|(_, done)| std::mem::take(done)).unwrap_or_default();
                nodes.retain(|node| !done.contains(node) && self.streams.sessions.of(*node).is_some());
                let deletions: Vec<_> =
                    nodes.into_iter().map(|node| self.delete_copy_on(&seal, node)).collect();
                for result in
                    stream::iter(deletions).buffer_unordered(CONCURRENT_NODES).collect::<Vec<_>>().await
                {
                    match result {
                        Ok(node) => done.extend([node]),
                        Err(error) => {
                            let error = &error as &dyn Error;
                            tracing::info!(
                                copy = seal.stack,
                                error,
                                "cannot delete the volumes of a copy; retrying"
                            );
                            pause = SLOW_TICK;
                        }
                    }
                }
                self.try_to_decide(|planner| planner.forget_copy(&seal, &done)).await;
                clean.push((seal, done));
            }
            sleep(pause).await;
        }
    }

    async fn delete_copy_on(self: &Arc<Self>, seal: &Seal, node: NodeId) -> Result<NodeId, VolumeError> {
        let listed: Vec<_> = self.list_on(node, true).await?.into_iter().map(|one| one.name).collect();
        let volumes = self.planner().volumes_of_copy(seal, node, &listed);
        for volume in volumes {
            if listed.contains(&volume) {
                self.remove(node, volume, Copies::OnNode).await?;
            } else {
                let effects = vec![VolumeEffect::VolumeDeleted { node, volume }];
                self.decide(|planner| Ok(Some(planner.record(effects)))).await?;
            }
        }
        Ok(node)
    }
}
