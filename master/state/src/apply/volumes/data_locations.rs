//! Records data that nodes have reported, and switches replicas to copies of their volumes.
//!
//! Invariant: a replica switches only if nothing has used its volumes since the copies started.

use skein_common::{
    NodeId, Revision,
    event::{EventReason, EventSeverity},
    instance::{DesiredState, Instance, Slot},
    node::Node,
    service::Generation,
};

use super::mirrors;
use crate::{
    apply::{ApplyCommandResult, ApplyContext, plan, workloads::service::changeable},
    command::{CommandOutcome, Precondition, Rejection},
    replay_rules::ReplayRule,
    state::{ClusterState, DataKind, DataRecord, Service, VolumeRecord},
    storage::{
        data_locations::{DataCommand, FoundData, VolumeMove},
        mirrors::{Conversion, MirrorPhase},
    },
};

pub(in crate::apply) fn apply(step: &mut ApplyContext<'_>, command: &DataCommand) -> ApplyCommandResult {
    match command {
        DataCommand::Adopt(found) => found.iter().for_each(|one| adopt(step.state, one)),
        DataCommand::Recreate(volumes) => {
            for (node, volume) in volumes {
                step.state.diverge_volumes(*node, |name| name == volume);
                step.state.release_path(volume);
            }
        }
        DataCommand::Release(released) => {
            for (name, node) in released {
                step.state.release_data(name, *node);
                // Triggers planning for the service.
                let service = step.state.service_by_name(name).map(|one| Service::clone(one));
                if let Some(service) = service {
                    step.put_service(service);
                }
            }
        }
        DataCommand::MissingDevices(nodes) => {
            for (id, missing) in nodes {
                let Some(before) = step.state.node(*id) else { continue };
                step.put_node(Node { missing_devices: missing.clone(), ..Node::clone(before) });
            }
        }
        DataCommand::Mirror(name, command) => mirrors::apply(step, name, command)?,
        DataCommand::Move(change) => {
            check_unused(step.state, change)?;
            move_volumes(step, change)?;
        }
    }
    Ok(CommandOutcome::Done)
}

fn adopt(state: &mut ClusterState, found: &FoundData) {
    let FoundData { service, slot, node, kind, source, target } = found.clone();
    if state.node(node).is_none() {
        return;
    }
    if kind == DataKind::Volume {
        let known = state.service_by_name(&service).cloned();
        state.volumes.adopt(VolumeRecord {
            volume: source,
            slot,
            service,
            home: Some(node),
            ..Default::default()
        });
        return known.into_iter().for_each(|service| state.inherit_volumes(&service));
    }
    if kind == DataKind::AnonymousVolume {
        // The record of an earlier takeover belongs to a service that no longer exists.
        state.forget_volume(node, &source);
    }
    let is_known = state
        .volumes()
        .data_by_name(&service)
        .any(|(own, records)| own == slot && records.iter().any(|record| record.source == source));
    if !is_known {
        let (generation, instance, used_at) = (Generation(0), Revision::default(), state.time);
        let record = DataRecord {
            node,
            kind,
            source,
            target,
            generation,
            instance,
            used_at,
            origin: None,
            recreated_at: None,
            released: None,
            lasting: false,
            stack: None,
        };
        state.volumes.add_record((service, slot), record);
    }
}

impl VolumeMove {
    /// Whether the copies still have every write.
    #[must_use]
    pub fn is_unused(&self, state: &ClusterState) -> bool {
        let is_moved =
            |record: &DataRecord| record.node == self.from && self.volumes.contains(&record.source);
        let is_unchanged = |&(id, _): &_| {
            state.service(id).is_some_and(|one| !one.deleting && one.modified_revision <= self.revision)
        };
        // No spec names an anonymous volume, and a container can write to it before its first report.
        let is_placed = |&(id, slot): &_| {
            state.instances_in(id, slot).any(|one| one.node == Some(self.from) && one.occupies().is_some())
        };
        state.node(self.to).is_some()
            && !(state.follows(ReplayRule::AnonymousVolumeMoves) && self.replicas.iter().any(is_placed))
            && self.replicas.iter().all(is_unchanged)
            && state.volumes().instance_using(self.from, &self.volumes).is_none()
            && !state.volumes().all_data().any(|(_, record)| is_moved(record) && record.used_at > self.time)
    }
}

fn check_unused(state: &ClusterState, change: &VolumeMove) -> Result<(), Rejection> {
    if change.is_unused(state) {
        return Ok(());
    }
    let node = state.node_name(change.from);
    Precondition::InUse.reject(format!(
        "a service was started or changed during the move, so the data stays on {node}: stop it, then retry"
    ))
}

/// Also replaces the pending instances, which an earlier plan could otherwise still place on the copies.
pub(super) fn move_back(step: &mut ApplyContext<'_>, change: &VolumeMove) -> Result<(), Rejection> {
    check_unused(step.state, change)?;
    let state = step.state.clone();
    let is_job = |id| state.service(id).is_some_and(|one| one.spec.mode.is_job());
    for &(id, slot) in change.replicas.iter().filter(|(id, _)| !is_job(*id)) {
        for one in state.instances_in(id, slot).filter(|one| one.is_live() && one.node.is_none()) {
            plan::stop(step, one.id, "its volumes move back".to_owned());
        }
    }
    move_volumes(step, change)
}

/// Switches replicas between ordinary volumes and their copies on a mirror.
pub(super) fn convert(
    step: &mut ApplyContext<'_>,
    change: &VolumeMove,
    conversion: &Conversion,
) -> Result<(), Rejection> {
    check_unused(step.state, change)?;
    mirrors::end_conversion(step, conversion, &change.volumes, Some(change.to))?;
    let joins = conversion.phase == MirrorPhase::Joining;
    if joins {
        step.state.leave_originals(change.from, &change.volumes);
    }
    for &(id, slot) in &change.replicas {
        let service = changeable(step.state, id, None)?;
        if joins {
            step.state.volumes.add_stale_copy((id, slot), change.from);
        } else {
            step.state.settle_retained(&service, slot, Some(change.to));
            step.state.volumes.relocate((id, slot), change.from, change.to);
        }
        remove_containers(step, &service, slot, change.from);
        step.put_service(service);
    }
    Ok(())
}

pub(in crate::apply) fn move_volumes(
    step: &mut ApplyContext<'_>,
    change: &VolumeMove,
) -> Result<(), Rejection> {
    let VolumeMove { from, to, .. } = *change;
    for &(id, slot) in &change.replicas {
        let (service, state) = (changeable(step.state, id, None)?, &mut *step.state);
        state.settle_retained(&service, slot, Some(to));
        if service.spec.has_local_volumes() {
            state.volumes.relocate((id, slot), from, to);
        }
        let (owner, instance) = (state.volumes().data_owner(&service, slot), state.revision);
        if let Some(records) = state.volumes.records_mut(&owner) {
            // The user has confirmed that host paths continue with what the new node has.
            let is_on = |one: &DataRecord, node| {
                one.node == node && (change.volumes.contains(&one.source) || one.kind == DataKind::BindMount)
            };
            records.retain(|one| !is_on(one, to));
            let originals = records.clone().into_iter().filter(|one| is_on(one, from));
            records.extend(originals.map(|one| DataRecord { node: to, instance, origin: None, ..one }));
        }
        let (name, from, to) = (state.slot_name(&service, slot), state.node_name(from), state.node_name(to));
        let message = format!("the volumes of {name} were moved to {to}; {from} keeps a stale copy");
        step.service_event(EventSeverity::Info, EventReason::VolumesMoved, &service, message);
        remove_containers(step, &service, slot, change.from);
        step.put_service(service);
    }
    Ok(())
}

/// Docker cannot delete the stale copy while an exited container refers to it. A result that only its instance records stays.
fn remove_containers(step: &mut ApplyContext<'_>, service: &Service, slot: Slot, node: NodeId) {
    let has_result = service.lifecycle.has_finished(slot) || (service.job.is_some() && !service.runs_now());
    for instance in step.state.clone().instances_in(service.id, slot) {
        if instance.node == Some(node) && (instance.desired == DesiredState::Stop || has_result) {
            step.put_instance(Instance { desired: DesiredState::Remove, ..Instance::clone(instance) });
        }
    }
}
