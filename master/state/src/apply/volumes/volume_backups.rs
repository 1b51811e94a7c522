//! Applies changes to the backup records of replicas, and stops replicas for backups and restores.
//!
//! Invariant: a replica that is stopped for a backup or restore is not placed until it is released (enforced by
//! `apply/plan` and the planner), so no container uses volumes that are being written. A stale copy of its volumes is
//! tracked until it is deleted or replaced, even if its node is removed and rejoins.

use skein_common::{
    NodeId, ServiceId,
    event::{EventReason, EventSeverity},
    instance::{DesiredState, Instance, InstancePhase, Slot},
};

use crate::{
    apply::{ApplyCommandResult, ApplyContext, jobs::job, plan},
    command::{CommandOutcome, JobStep, JobVerdict, ObjectKind, Precondition, Rejection},
    replay_rules::ReplayRule,
    state::{
        Service,
        volumes::{DataLocation, LocationQuery},
    },
    storage::volume_backups::{BackupFailure, ReplicaBackups, StopCause, VolumeChange, VolumeCommand},
    workloads::command_runs::RunPurpose,
};

pub(in crate::apply) fn apply(step: &mut ApplyContext<'_>, command: &VolumeCommand) -> ApplyCommandResult {
    let (id, slot) = (command.service, command.slot);
    let Some(service) = step.state.service(id).cloned() else {
        return Err(Rejection::NotFound { kind: ObjectKind::Service, id: id.to_string() });
    };
    let known = step.state.volumes().backups_of(id, slot);
    let next = follow(step, &service, slot, known.clone(), &command.change)?;
    let matters =
        |known: &ReplicaBackups| (known.hold().cloned(), known.former_copies.clone(), known.lacks_data());
    let is_news = matters(&known) != matters(&next);
    put(step, id, slot, next);
    if is_news && let Some(service) = step.state.service(id).cloned() {
        // Triggers planning for the service and an endpoint update for the balancers.
        step.put_service(Service::clone(&service));
    }
    Ok(CommandOutcome::Service(id))
}

/// Returns the updated backup record.
fn follow(
    step: &mut ApplyContext<'_>,
    service: &Service,
    slot: Slot,
    known: ReplicaBackups,
    change: &VolumeChange,
) -> Result<ReplicaBackups, Rejection> {
    let name = step.state.slot_name(service, slot);
    Ok(match change {
        VolumeChange::BackedUp { at } => {
            let last = known.last.max(Some(step.state.plausible_time(*at)));
            let unsaved_since = known.unsaved_since.filter(|since| at < since);
            ReplicaBackups {
                last,
                unsaved_since,
                diverged: false,
                failure: None,
                failed_restore: None,
                ..known
            }
        }
        VolumeChange::BackupFailed { reason } => {
            let message = format!("failed to back up the volumes of {name}: {reason}");
            step.service_event(EventSeverity::Warning, EventReason::VolumeBackupFailed, service, message);
            ReplicaBackups { failure: Some(failure(step, known.failure.as_ref(), reason)), ..known }
        }
        VolumeChange::Stop { cause } => {
            // A failed restore can only be retried, because the volumes may be incomplete.
            let is_in_the_way = |present: &StopCause| present.is_under_way() || *cause == StopCause::Backup;
            if known.hold().is_some_and(is_in_the_way) {
                let message = format!("{name} is stopped for a backup or restore that has not succeeded yet");
                return Precondition::Busy.reject(message);
            }
            stop(step, service, slot, cause);
            ReplicaBackups { stopped_for: Some(cause.clone()), ..known }
        }
        VolumeChange::RestoreFailed { reason, unchanged } => {
            restore_failed(step, service, &name, known, reason, *unchanged)
        }
        VolumeChange::NotMoved { reason } => {
            let message = format!("{name} cannot fail over and is waiting for its lost node: {reason}");
            step.service_event(EventSeverity::Warning, EventReason::NodeLossRestoreFailed, service, message);
            let failed_restore = Some(failure(step, known.failed_restore.as_ref(), reason));
            ReplicaBackups { failed_restore, ..known }
        }
        VolumeChange::Release { home: target } => {
            let target = target.filter(|node| step.state.node(*node).is_some());
            step.state.settle_retained(service, slot, target);
            let known = ReplicaBackups { incomplete: false, unread: None, ..known };
            let known = match target {
                Some(node) => settle(step, service, slot, known, node),
                None => known,
            };
            ReplicaBackups { stopped_for: None, ..known }
        }
        VolumeChange::Loaded { problem } => {
            loaded(step, service, &name, problem);
            if problem.is_empty() {
                step.state.settle_retained(service, slot, None);
            }
            ReplicaBackups { incomplete: !problem.is_empty(), unread: None, ..known }
        }
        VolumeChange::CopyAbandoned { node } => ReplicaBackups {
            former_copies: known.former_copies.into_iter().chain([*node]).collect(),
            ..known
        },
        VolumeChange::FormerCopyDeleted { node } => {
            let former_copies = known.former_copies.into_iter().filter(|copy| copy != node).collect();
            ReplicaBackups { former_copies, ..known }
        }
    })
}

/// The replica resumes if its volumes are unchanged.
fn restore_failed(
    step: &mut ApplyContext<'_>,
    service: &Service,
    name: &str,
    known: ReplicaBackups,
    reason: &str,
    unchanged: bool,
) -> ReplicaBackups {
    let Some(StopCause::Restore { backup, volumes, node, lost, .. }) = known.hold().cloned() else {
        // The replica was released in the meantime.
        return known;
    };
    let is_whole = unchanged && !known.incomplete;
    let then = if is_whole { "; it resumes with its volumes unchanged" } else { "" };
    let message = format!("failed to restore the volumes of {name}: {reason}{then}");
    step.service_event(EventSeverity::Warning, EventReason::VolumeRestoreFailed, service, message);
    let failed_restore = Some(failure(step, known.failed_restore.as_ref(), reason));
    let cause = StopCause::Restore { backup, volumes, node, lost, problem: reason.to_owned() };
    let stopped_for = (!is_whole).then_some(cause);
    ReplicaBackups { stopped_for, failed_restore, incomplete: !is_whole, ..known }
}

/// The replica resumes on this node, and leaves a stale copy of its volumes behind.
fn settle(
    step: &mut ApplyContext<'_>,
    service: &Service,
    slot: Slot,
    known: ReplicaBackups,
    node: NodeId,
) -> ReplicaBackups {
    let mut former_copies = known.former_copies;
    if matches!(slot, Slot::Number(_)) {
        if let Some(StopCause::Restore { volumes, .. }) = &known.stopped_for
            && step.state.volumes().data_node(service.id, slot) != Some(node)
        {
            let stored = step.state.volumes().locate(service.id, slot, LocationQuery::Stored);
            former_copies.extend(stored.and_then(DataLocation::unpinned));
            step.state.settle_host_paths(service, slot, node, volumes);
        }
        former_copies.extend(step.state.volumes.set_pin((service.id, slot), node));
        former_copies.remove(&node);
    }
    let unread = known.stopped_for.as_ref().and_then(unread);
    let (name, node) = (step.state.slot_name(service, slot), step.state.node_name(node));
    let message = match unread {
        Some(_) => format!("{name} resumes on {node} and loads its backup there"),
        None => format!("the volumes of {name} were restored on {node}"),
    };
    step.service_event(EventSeverity::Info, EventReason::VolumesRestored, service, message);
    ReplicaBackups { unread, former_copies, ..known }
}

/// The backup that the replica still has to load after being stopped for this cause.
fn unread(cause: &StopCause) -> Option<String> {
    match cause {
        StopCause::Restore { backup, volumes, .. } if volumes.is_empty() => Some(backup.clone()),
        _ => None,
    }
}

fn loaded(step: &mut ApplyContext<'_>, service: &Service, name: &str, problem: &str) {
    if problem.is_empty() {
        let message = format!("{name} has loaded its backup");
        return step.service_event(EventSeverity::Info, EventReason::VolumesRestored, service, message);
    }
    let message = format!(
        "{name} failed to load its backup: {problem}; it receives no traffic and is not backed up until skein volume restore {name} succeeds; add --cancel to continue with its current data"
    );
    step.service_event(EventSeverity::Warning, EventReason::VolumeRestoreFailed, service, message);
}

pub(in crate::apply) fn put(
    step: &mut ApplyContext<'_>,
    service: ServiceId,
    slot: Slot,
    next: ReplicaBackups,
) {
    step.state.volumes.set_backups((service, slot), next);
}

pub(in crate::apply) fn failure(
    step: &ApplyContext<'_>,
    before: Option<&BackupFailure>,
    reason: &str,
) -> BackupFailure {
    let at = step.state.time;
    BackupFailure {
        since: before.map_or(at, |before| before.since),
        at,
        count: before.map_or(0, |before| before.count).saturating_add(1),
        reason: reason.to_owned(),
    }
}

fn stop(step: &mut ApplyContext<'_>, service: &Service, slot: Slot, cause: &StopCause) {
    let why = match cause {
        StopCause::Backup => "its volumes are backed up",
        StopCause::Restore { .. } => "its volumes are restored",
        StopCause::Move { .. } => "its volumes move to another node",
    };
    if let StopCause::Restore { node, lost: Some(lost), .. } = cause {
        let name = step.state.slot_name(service, slot);
        let (node, lost) = (step.state.node_name(*node), step.state.node_name(*lost));
        let message =
            format!("{name} is failing over to {node} from its latest backup, because {lost} is lost");
        step.service_event(EventSeverity::Warning, EventReason::NodeLossRestore, service, message);
    }
    let running =
        step.state.instances_in(service.id, slot).filter(|instance| instance.desired == DesiredState::Run);
    // Stopping an instance that has completed would make it run again.
    let has_completed = |one: &Instance| {
        step.state.follows(ReplayRule::RunOnce) && one.observed.progress.phase == InstancePhase::Stopped
    };
    // A move has no reason to run anything again, so it waits for jobs and leaves failed commands alone.
    let is_spared = |one: &Instance| {
        matches!(cause, StopCause::Move { .. }) && (service.spec.mode.is_job() || one.occupies().is_none())
    };
    let running: Vec<_> =
        running.filter(|one| !has_completed(one) && !is_spared(one)).map(|instance| instance.id).collect();
    if step.state.follows(ReplayRule::RunOnce)
        && service.purpose == Some(RunPurpose::OneOff)
        && !running.is_empty()
    {
        let (verdict, reason) = (JobVerdict::Fail, format!("canceled, because {why}"));
        job::conclude(
            step,
            &JobStep { service: service.id, generation: service.generation, verdict, reason },
        );
    }
    for instance in running {
        plan::stop(step, instance, why.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{
        CommandKind,
        testing::{Cluster, EPOCH, spec},
    };

    const SLOT: Slot = Slot::Number(1);

    fn change(service: ServiceId, change: VolumeChange) -> CommandKind {
        CommandKind::Volumes(VolumeCommand { service, slot: SLOT, change })
    }

    #[test]
    fn failures_count_until_a_backup_succeeds() {
        let mut cluster = Cluster::new(1);
        let service = cluster.create(spec("db"));
        let fail = |reason: &str| change(service, VolumeChange::BackupFailed { reason: reason.to_owned() });
        cluster.accept(fail("disk full"));
        cluster.pass(Duration::from_secs(60));
        cluster.accept(fail("no route"));
        let known = cluster.state.volumes().backups_of(service, SLOT).failure.expect("it failed");
        assert_eq!((known.since, known.at, known.count), (EPOCH, EPOCH + Duration::from_secs(60), 2));
        assert_eq!(known.reason, "no route");
        cluster.accept(change(service, VolumeChange::BackedUp { at: EPOCH }));
        let expected = ReplicaBackups { last: Some(EPOCH), ..ReplicaBackups::default() };
        assert_eq!(cluster.state.volumes().backups_of(service, SLOT), expected);
        cluster.accept(CommandKind::DeleteService { id: service, expected: None });
        let finish = crate::command::Plan { finish: vec![service], ..crate::command::Plan::default() };
        cluster.accept(CommandKind::Plan(finish));
        assert_eq!(cluster.state.volumes().backups_of(service, SLOT), ReplicaBackups::default());
    }

    #[test]
    fn replica_moved_without_its_data_loads_a_backup() {
        let mut cluster = Cluster::new(1);
        let service = cluster.create(spec("db"));
        let node = cluster.node("n1");
        let (backup, volumes, problem) = ("b".to_owned(), Vec::new(), String::new());
        let cause = StopCause::Restore { backup, volumes, node, lost: None, problem };
        cluster.accept(change(service, VolumeChange::Stop { cause }));
        cluster.accept(change(service, VolumeChange::Release { home: Some(node) }));
        let known = cluster.state.volumes().backups_of(service, SLOT);
        assert_eq!((known.unread.as_deref(), known.hold().is_some()), (Some("b"), false));
        for (problem, lacks_data) in [("exit code 1", true), ("", false)] {
            cluster.accept(change(service, VolumeChange::Loaded { problem: problem.to_owned() }));
            let known = cluster.state.volumes().backups_of(service, SLOT);
            assert_eq!((known.unread.as_deref(), known.lacks_data()), (None, lacks_data));
        }
    }

    #[test]
    fn volume_operations_are_mutually_exclusive() {
        let mut cluster = Cluster::new(1);
        let service = cluster.create(spec("db"));
        let node = NodeId::from_random(1);
        let (backup, volumes, problem) = ("b".to_owned(), vec!["data".to_owned()], String::new());
        let restore = StopCause::Restore { backup, volumes, node, lost: None, problem };
        let stop = |cause: &StopCause| change(service, VolumeChange::Stop { cause: cause.clone() });
        cluster.accept(stop(&restore));
        assert!(cluster.apply(stop(&StopCause::Backup)).outcome.is_err());
        let fail = |unchanged| {
            let reason = "disk full".to_owned();
            change(service, VolumeChange::RestoreFailed { reason, unchanged })
        };
        cluster.accept(fail(false));
        let cause = cluster.state.volumes().backups_of(service, SLOT).stopped_for.expect("it stays stopped");
        let text =
            "its volumes were not restored: disk full; run skein volume restore again, or add --cancel";
        assert_eq!(cause.to_string(), text);
        assert!(cluster.apply(stop(&StopCause::Backup)).outcome.is_err(), "its volumes may be incomplete");
        cluster.accept(stop(&restore));
        cluster.accept(fail(true));
        assert!(
            cluster.state.volumes().stopped_for(service, SLOT).is_some(),
            "the first failure has changed volumes"
        );
        cluster.accept(change(service, VolumeChange::Release { home: None }));
        assert!(!cluster.state.volumes().backups_of(service, SLOT).lacks_data());
        cluster.accept(stop(&restore));
        cluster.accept(fail(true));
        assert!(cluster.state.volumes().stopped_for(service, SLOT).is_none(), "it runs again");
    }
}
