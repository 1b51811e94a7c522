//! Accounts for containers that have ended since the backup.
//!
//! Invariant: that a container is not running proves neither that its work is undone, nor that its data is unwanted.

use std::collections::BTreeSet;

use skein_common::{
    ServiceId,
    instance::{DesiredState, ObservedVolume, Slot},
    node::Liveness,
    service::{JobPhase, ServiceMode},
};

use super::{HeldInstance, RecoveryAction, RecoveryComparison, RecoveryDifference};
use crate::{
    command::{JobStep, JobVerdict},
    replay_rules::ReplayRule,
    state::{ClusterState, Service},
    workloads::command_runs::RunPurpose,
};

pub(super) const MAY_HAVE_RUN: &str = "it may have run since the cluster backup, and must not run twice";

/// Whether the backup has an unfinished run of this job, which is limited to one attempt.
pub(super) fn is_single_attempt(state: &ClusterState, service: &Service) -> bool {
    let is_in_backup = service.job.as_ref().zip(state.recovery()).is_some_and(|(run, open)| {
        run.phase == JobPhase::Running
            && run.started_at <= open.backup_created_at
            && service.created_revision <= open.since
    });
    is_in_backup
        && state.follows(ReplayRule::RecoverySafeguards)
        && service.spec.job.backoff_limit == 0
        && !service.is_stopped()
        && !matches!(service.purpose, Some(RunPurpose::PreStart { .. }))
}

/// Whether the job has a slot that no node has, and whose turn may have come. Slots start in ascending order.
fn may_have_started_a_slot(state: &ClusterState, job: &Service) -> bool {
    let (ServiceMode::Job { completions, parallelism }, Some(run)) = (job.spec.mode, &job.job) else {
        return false;
    };
    let placed = |number| {
        let instances = state.instances_in(job.id, Slot::Number(number));
        instances.filter(move |one| one.node.is_some() && one.generation == run.generation)
    };
    let missing =
        (1..=completions).find(|number| !run.done.contains(number) && placed(*number).next().is_none());
    missing.is_some_and(|missing| {
        let running = (1..missing).filter(|number| placed(*number).any(|one| one.is_live()));
        parallelism == 0 || running.count() < parallelism as usize
    })
}

/// Fails the single attempts that no node has, that have lost one of the `forgotten` slots, or that may have run a slot
/// on a node which has not reported.
pub(crate) fn unaccounted_runs(
    state: &ClusterState,
    forgotten: &BTreeSet<(ServiceId, Slot)>,
) -> Vec<JobStep> {
    let lacks_reports = state.recovery().is_some_and(|open| open.has_lost_nodes)
        || state.nodes().any(|node| node.liveness != Liveness::Ready);
    let fail = |service: &Service| {
        let placed = state.instances_of(service.id).filter(|one| one.node.is_some());
        let placed: BTreeSet<_> = placed.map(|one| one.slot).collect();
        let is_missing = placed.is_empty()
            || forgotten.iter().any(|(id, slot)| *id == service.id && !placed.contains(slot))
            || (lacks_reports && may_have_started_a_slot(state, service));
        let (generation, reason) = (service.job.as_ref()?.generation, MAY_HAVE_RUN.to_owned());
        is_missing.then_some(JobStep { service: service.id, generation, verdict: JobVerdict::Fail, reason })
    };
    state.services().filter(|one| is_single_attempt(state, one)).filter_map(|one| fail(one)).collect()
}

impl RecoveryComparison {
    /// Lists the anonymous volumes that only a stopped container, which is not adopted, connects to their replica.
    pub(super) fn record_stopped_data(&mut self, state: &ClusterState, held: &[HeldInstance]) {
        let is_kept = |one: &HeldInstance| one.runs() || self.adopt.iter().any(|new| new.id == one.id);
        let running = held.iter().filter(|one| one.runs()).filter_map(|one| one.assignment.as_ref());
        let running: BTreeSet<_> = running.map(|one| (&one.service_name, one.slot)).collect();
        let mut found = Vec::new();
        for one in held.iter().filter(|one| !one.observed.volumes.is_empty() && !is_kept(one)) {
            let Some(own) = &one.assignment else { continue };
            if own.desired == DesiredState::Remove
                || state.instance(one.id).is_some_and(|known| known.node.is_some())
                || running.contains(&(&own.service_name, own.slot))
            {
                continue;
            }
            let service = state.service_by_name(&own.service_name);
            let is_lost = |volume: &&ObservedVolume| {
                let is_needed = service.is_none_or(|service| {
                    service.spec.protects(&volume.target)
                        && service.spec.container.mounts.iter().all(|mount| mount.source != volume.name)
                });
                volume.anonymous
                    && is_needed
                    && state.volumes().all_data().all(|(_, record)| record.source != volume.name)
            };
            let slot = if own.slot == 0 { Slot::Node(one.node) } else { Slot::Number(own.slot) };
            found.extend(one.observed.volumes.iter().filter(is_lost).map(|volume| RecoveryDifference {
                action: RecoveryAction::Remove,
                instance: Some(one.id),
                name: state.named(&own.service_name, slot),
                node: one.node,
                reason: format!(
                    "it is stopped, and would lose its data in {}: deploy it with the external volume {} there",
                    volume.target, volume.name
                ),
                needs_discard: true,
            }));
        }
        self.findings.extend(found);
    }
}
