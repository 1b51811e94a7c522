//! Applies the start and end of a recovery.
//!
//! Invariant: an adopted instance gets a slot only if no live instance holds it. Its service then has at least as many
//! replicas as slots, so that the planner does not immediately remove the instance.
//!
//! See `crate::recovery` for which instances are adopted.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use skein_common::{
    NodeId, Revision, ServiceId, Timestamp,
    event::{EventReason, EventSeverity},
    instance::{DesiredState, Instance, InstanceHistory, InstancePhase, Slot},
    node::{Liveness, Node},
    service::{ServiceMode, ServiceSpec},
};

use super::{
    ApplyCommandResult, ApplyContext, check_etag,
    instances::node_data,
    jobs::job,
    machines::{maintenance, pool_verification},
    networks,
    volumes::{data_locations, lost_data, mirrors, volume_tasks},
    workloads::{completions, stops},
};
use crate::{
    command::{AdoptedInstance, CommandOutcome, ObjectKind, RecoveryCommand, Rejection, UNKNOWN_VERSION},
    recovery::unaccounted_runs,
    replay_rules::ReplayRule,
    state::{AutoscaleState, ClusterSettings, Recovery, Service},
};

const BACKUPS_SUSPENDED: &str = "; volume backups are suspended, because the original cluster may still use them. If it \
                                 is gone, restore your volumes, then run skein volume backup REPLICA --fresh-start";

pub(super) fn apply(step: &mut ApplyContext<'_>, command: &RecoveryCommand) -> ApplyCommandResult {
    let mut settings = ClusterSettings::clone(&step.state.settings);
    match command {
        RecoveryCommand::Open { backup_created_at } => {
            // Masters that do not support recovery cannot be added.
            step.state.level = step.state.level.max(ReplayRule::Recovery.level());
            volume_tasks::cancel_all(step);
            maintenance::cancel_all(step);
            mirrors::await_records(step);
            // The stacks may have been deployed again since the backup.
            step.state.removals.clear();
            // A former holder may have become a holder again.
            settings.backup_holders.former.clear();
            let (backup_created_at, since) = (*backup_created_at, step.state.revision);
            let recovery = Some(Recovery { backup_created_at, since, has_lost_nodes: false });
            step.put_settings(ClusterSettings { recovery, nodes_ahead: BTreeMap::new(), ..settings });
        }
        RecoveryCommand::MarkAhead { node, common } => {
            let mut nodes_ahead = settings.nodes_ahead;
            nodes_ahead.retain(|other, _| other != node && step.state.node(*other).is_some());
            nodes_ahead.extend(common.map(|common| (*node, common)));
            step.put_settings(ClusterSettings { nodes_ahead, ..settings });
        }
        RecoveryCommand::MarkSaved { node, .. } if step.state.node(*node).is_none() => {}
        RecoveryCommand::MarkSaved { node, revision } => {
            _ = step.state.saved_revisions.insert(*node, *revision);
        }
        RecoveryCommand::ResetIncarnation { node, drawn_from } => {
            reset_incarnation(step, *node, *drawn_from)?;
        }
        RecoveryCommand::SuspendTokens => {
            let access = Arc::make_mut(&mut step.state.access);
            access.suspended_tokens = access.tokens.keys().copied().collect();
        }
        RecoveryCommand::ConfirmTokens => Arc::make_mut(&mut step.state.access).suspended_tokens.clear(),
        RecoveryCommand::ResumeBackups => {
            step.put_settings(ClusterSettings { may_share_backups: false, ..settings });
        }
        RecoveryCommand::ResetTime { to } if *to >= step.state.time => {}
        RecoveryCommand::ResetTime { to } => reset_time(step, *to),
        RecoveryCommand::Finish { .. } if settings.recovery.is_none() => {}
        RecoveryCommand::Finish { adopt: adopted, specs, forget, moves } => {
            let forgotten = forget.iter().filter_map(|id| step.state.instance(*id));
            let forgotten: BTreeSet<_> = forgotten.map(|one| (one.service, one.slot)).collect();
            forget.iter().for_each(|id| step.drop_instance(*id));
            for change in moves {
                if step.state.node(change.to).is_some() {
                    // It fails only if the service has been removed since the comparison.
                    let _ = data_locations::move_volumes(step, change);
                }
            }
            let count = adopted.iter().filter(|new| adopt(step, new, specs)).count();
            let services: BTreeSet<ServiceId> = adopted.iter().map(|new| new.service).collect();
            services.into_iter().for_each(|service| keep_slots(step, service));
            for failure in unaccounted_runs(step.state, &forgotten) {
                job::conclude(step, &failure);
            }
            lost_data::await_unknown_data(step);
            pool_verification::on_restore(step);
            let (may_share_backups, is_rebuild) = (step.state.may_share_backups(), step.state.is_rebuild());
            step.put_settings(ClusterSettings { recovery: None, may_share_backups, ..settings });
            if is_rebuild {
                super::machines::entry_point::suspend(step);
            }
            completions::record_all(step);
            let message = format!("recovery finished; instances adopted: {count}");
            if may_share_backups {
                step.warn(EventReason::RecoveryFinished, message + BACKUPS_SUSPENDED);
            } else {
                step.inform(EventReason::RecoveryFinished, message);
            }
        }
    }
    Ok(CommandOutcome::Done)
}

fn reset_time(step: &mut ApplyContext<'_>, to: Timestamp) {
    let message = format!(
        "cluster time was reset from {} to {to}, because a master's clock had been ahead",
        step.state.time
    );
    step.state.reset_time(to);
    step.warn(EventReason::ClusterTimeReset, message);
}

/// The agent registers next, so a reset that is skipped without an error would let the rollback pass for a reboot.
fn reset_incarnation(step: &mut ApplyContext<'_>, id: NodeId, drawn_from: Revision) -> Result<(), Rejection> {
    let is_guarded = step.state.follows(ReplayRule::SnapshotDetection);
    let Some(known) = step.state.node(id).filter(|node| is_guarded || node.modified_revision == drawn_from)
    else {
        return Ok(());
    };
    // The agent may be a clone of a node that has returned in the meantime.
    check_etag(
        ObjectKind::Node,
        (known.liveness == Liveness::Ready).then_some(drawn_from),
        known.modified_revision,
    )?;
    let node = Node { incarnation: 0, ..Node::clone(known) };
    let message = format!(
        "node {} has returned from a snapshot or copy, so its volumes may be outdated and their backups are \
         suspended; run skein volume restore, or skein volume backup --fresh-start",
        node.description.name
    );
    step.put_node(node.clone());
    step.state.saved_revisions.remove(&id);
    lost_data::suspend_backups(step, id);
    step.node_event(EventSeverity::Warning, EventReason::NodeRolledBack, &node, message);
    Ok(())
}

/// Returns whether the instance was adopted.
fn adopt(
    step: &mut ApplyContext<'_>,
    new: &AdoptedInstance,
    specs: &[(ServiceId, Arc<ServiceSpec>)],
) -> bool {
    let state = &step.state;
    let spec = match new.generation {
        UNKNOWN_VERSION => specs.iter().find(|(service, _)| *service == new.service).map(|(_, spec)| spec),
        known => state.spec(new.service, known),
    };
    let Some(spec) = spec.cloned() else { return false };
    // Only an instance without a node is pending.
    let is_possible = new.observed.progress.phase > InstancePhase::Pending
        && state.service(new.service).is_some_and(|service| !service.deleting)
        && state
            .node(new.node)
            .is_some_and(|node| new.address.is_none_or(|at| state.can_keep_address(node, at)))
        && state.instance(new.id).is_none()
        && !state.instances_in(new.service, new.slot).any(|other| other.is_live());
    if !is_possible {
        return false;
    }
    let at = state.time;
    let instance = Instance {
        id: new.id,
        service: new.service,
        slot: new.slot,
        generation: new.generation,
        node: Some(new.node),
        ports: new.ports.clone(),
        address: new.address,
        devices: new.devices.clone(),
        desired: DesiredState::Run,
        observed: new.observed.clone(),
        lost: false,
        explanation: String::new(),
        not_before: at,
        failures: 0,
        beside: None,
        moves_to: None,
        resized: None,
        lineage: new.lineage,
        never_starts: false,
        reserve: None,
        ready_since: new.observed.is_ready().then_some(at),
        history: InstanceHistory::default(),
        failed_revision: Revision::default(),
        // An instance that is older than a volume backup proves that its data descends from it.
        created_at: if state.follows(ReplayRule::RecoverySafeguards) { at.min(new.observed.at) } else { at },
        created_revision: state.revision,
        modified_revision: state.revision,
    };
    // The index removes it after the last instance that uses it.
    step.state.specs.insert((new.service, new.generation), spec);
    networks::adopt_address(step, &instance);
    step.put_instance(instance.clone());
    node_data::record(step, &instance);
    if instance.is_live() {
        keep_running(step, &instance);
    }
    true
}

/// The service was started after the backup, whatever that says. Only a stop during the recovery is more recent.
fn keep_running(step: &mut ApplyContext<'_>, instance: &Instance) {
    completions::forget(step, instance.service, instance.slot);
    lost_data::stop_awaiting(step, instance);
    let stop = step.state.service(instance.service).and_then(|service| service.stop());
    if stop.zip(step.state.recovery()).is_some_and(|(stop, recovery)| stop.since < recovery.since) {
        // It stays stopped if the backup gives its port to another service.
        _ = stops::resume(step, instance.service);
    }
}

/// Scales a service up to the number of its slots, because it may have been scaled after the backup.
fn keep_slots(step: &mut ApplyContext<'_>, id: ServiceId) {
    let Some(service) = step.state.service(id).cloned() else { return };
    let live = step.state.instances_of(id).filter(|instance| instance.is_live());
    let slots: BTreeSet<Slot> = live.map(|instance| instance.slot).collect();
    let wanted = u32::try_from(slots.len()).unwrap_or(u32::MAX);
    if service.spec.replicas().is_none_or(|replicas| replicas >= wanted) {
        return;
    }
    let spec = ServiceSpec {
        mode: ServiceMode::Replicated { replicas: wanted },
        ..ServiceSpec::clone(&service.spec)
    };
    let awake =
        |known: &Arc<AutoscaleState>| AutoscaleState { asleep: false, stopped: false, ..(**known).clone() };
    let autoscale = service.autoscale.as_ref().map(awake).map(Arc::new);
    step.put_service(Service { spec: Arc::new(spec), autoscale, ..Service::clone(&service) });
}
