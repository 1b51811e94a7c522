//! `ListVolumes`: combines what the agents find with who needs it, and how it is protected.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use skein_common::NodeId;
use skein_master_planner::{
    data_warnings::split_volumes,
    default_backups::explain_gap,
    mirrors::condition::{self, MirrorCondition},
    volume_backups::protection::{backup_copies, protection_on},
    volume_tasks::{VolumePlanner, restore_points::best_copy_of},
};
use skein_master_state::{
    ClusterState,
    state::{DataKind, DataNeed},
    storage::mirrors::{Mirror, MirrorPhase, protocol::Progress},
};
use skein_proto::{convert::timestamp_to_wire, v1};

use super::operations::copies::drills_to_wire;
use crate::{current_call, leadership::LeaderServices, volumes::VolumeError};

/// `state` has what the caller may see.
pub(super) async fn list(
    leader: &LeaderServices,
    state: &ClusterState,
    omit_sizes: bool,
) -> v1::ListVolumesResponse {
    let asked =
        state.nodes().map(|node| async move { (node.id, leader.volumes.list_on(node.id, omit_sizes).await) });
    let (reports, planner) = (join_all(asked).await, leader.volumes.planner());
    let (mut response, split) = (v1::ListVolumesResponse::default(), split_volumes(state));
    for (node, found) in reports {
        let is_unprivileged =
            leader.measurements.conditions.any(|id, checks| id == node && checks.is_unprivileged);
        match found {
            Ok(found) => response.volumes.extend(describe(state, &planner, (node, is_unprivileged), found)),
            Err(error) => {
                // Their state matters most while their node is lost.
                let own = state.volumes().mirrors().filter(|mirror| mirror.record.primary == node);
                let names = own.flat_map(|mirror| mirror.definition.current_volumes().cloned());
                let known = names.map(|name| v1::NodeVolume { name, ..Default::default() }).collect();
                let described = describe(state, &planner, (node, is_unprivileged), known).into_iter();
                response.volumes.extend(described.filter(|one| one.replication.is_some()));
                response
                    .unreached
                    .push(v1::UnreachedNode { node: state.node_name(node), reason: reason(error) });
            }
        }
    }
    for volume in &mut response.volumes {
        volume.split = !(volume.replicas.is_empty() || volume.unused) && split.contains(&volume.name);
    }
    response
        .volumes
        .sort_by(|a, b| (&a.node, &a.name, a.left_behind).cmp(&(&b.node, &b.name, b.left_behind)));
    response.host_paths = response.volumes.extract_if(.., |one| one.name.starts_with('/')).collect();
    let stacks: BTreeSet<_> =
        state.services().map(|one| one.spec.stack()).filter(|one| !one.is_empty()).collect();
    response.drills = stacks.into_iter().filter_map(|stack| drill_status(&planner.state, stack)).collect();
    response
}

/// `None` = the stack has had no drill, and has no data for one. `state` must be complete.
pub(in crate::grpc) fn drill_status(state: &ClusterState, stack: &str) -> Option<v1::StackDrills> {
    drills_to_wire(state, stack).or_else(|| {
        let has_data =
            state.services_of_stack(stack).any(|one| !state.volumes().saved_replicas(one).is_empty());
        (has_data && state.seal(stack).is_none())
            .then(|| v1::StackDrills { stack: stack.to_owned(), ..Default::default() })
    })
}

/// Describes the error as the predicate of a sentence about the node.
fn reason(error: VolumeError) -> String {
    match error {
        VolumeError::Unreachable { why, .. } => why,
        VolumeError::Failed { reason, .. } => format!("failed: {reason}"),
        _ => "did not respond".to_owned(),
    }
}

/// The node's volumes and host paths. Only the planner's complete state shows who holds the backups.
fn describe(
    state: &ClusterState,
    planner: &VolumePlanner,
    (node, is_unprivileged): (NodeId, bool),
    mut found: Vec<v1::NodeVolume>,
) -> Vec<v1::Volume> {
    let (known, data) = (state.volumes().on_node(node), state.volumes().data_on(node, state.time()));
    let protection = protection_on(&planner.state, node, &data, planner.now);
    found.retain(|volume| {
        // `volume rm` only forgets a path at a home.
        let needs_record =
            current_call::scope().is_restricted() || (volume.left_behind && !volume.home_path.is_empty());
        !needs_record || known.is_used(&volume.name) || data.iter().any(|one| one.source == volume.name)
    });
    let paths = data.iter().filter(|one| one.kind == DataKind::BindMount && one.need <= DataNeed::Stopped);
    let paths: BTreeSet<_> = paths.map(|one| one.source.clone()).collect();
    found.extend(paths.into_iter().map(|name| v1::NodeVolume { name, ..Default::default() }));
    let describe_one = |volume: v1::NodeVolume| {
        let uses = data.iter().filter(|one| one.source == volume.name);
        let mirror = state.volumes().mirror_with(&volume.name);
        let need = if volume.left_behind || mirror.is_some_and(|mirror| mirror.record.primary != node) {
            Some(DataNeed::LeftBehind)
        } else {
            let is_left = state.volumes().left_on(node).any(|(source, _)| *source == volume.name);
            uses.clone().map(|one| one.need).min().or(is_left.then_some(DataNeed::LeftBehind))
        };
        let is_retired = |mirror: &Mirror| {
            mirror.definition.directories().any(|(shown, name)| shown == volume.name && shown != *name)
        };
        let left_behind = need == Some(DataNeed::LeftBehind) || state.volumes().mirrors().any(is_retired);
        let unused = need == Some(DataNeed::Removed);
        // A removed service is named only if no other one uses the volume.
        let owners =
            uses.filter(|one| !left_behind && (one.need <= DataNeed::Stopped || Some(one.need) == need));
        let replicas: Vec<_> = owners.map(|one| one.owner.clone()).collect();
        let own = protection.get(volume.name.as_str()).filter(|_| !left_behind).cloned().unwrap_or_default();
        let last = if unused { known.last_retained_backup(&volume.name) } else { own.last_backup };
        v1::Volume {
            replication: replication(state, &volume.name).filter(|_| !left_behind),
            copies: u32::from(!replicas.is_empty())
                + u32::from(!left_behind && mirror.is_some_and(|mirror| state.volumes().is_in_sync(mirror)))
                + last.map_or(0, |at| backup_copies(&planner.state, node, at)),
            unprotected: own
                .gap
                .map(|gap| explain_gap(&planner.state, &gap, is_unprivileged))
                .map(|(cause, remedy)| v1::BackupGap { cause, remedy }),
            scheduled_replicas: own.scheduled_replicas,
            replicas,
            unused,
            left_behind,
            best_copy_of: left_behind
                .then(|| best_copy_of(&planner.state, node, &volume.name))
                .flatten()
                .unwrap_or_default(),
            split: false,
            last_backup_at: last.map(timestamp_to_wire),
            name: volume.name,
            node: state.node_name(node),
            created_at: volume.created_at,
            size_bytes: volume.size_bytes,
            moved_aside: volume.moved_aside,
            home_path: volume.home_path,
        }
    };
    found.into_iter().map(describe_one).collect()
}

fn replication(state: &ClusterState, volume: &str) -> Option<v1::ReplicationStatus> {
    let mut mirrors = state.volumes().mirrors();
    let (mirror, phase) = mirrors.find_map(|one| Some((one, one.definition.phase(volume)?)))?;
    let (condition, progress) = match MirrorCondition::of(state, mirror) {
        MirrorCondition::InSync => (v1::ReplicationState::InSync, 0),
        MirrorCondition::Resyncing(Progress::Copying(percent) | Progress::Comparing(percent)) => {
            (v1::ReplicationState::Resyncing, percent)
        }
        MirrorCondition::SingleCopy => (v1::ReplicationState::SingleCopy, 0),
        MirrorCondition::Frozen => (v1::ReplicationState::Frozen, 0),
        MirrorCondition::Unavailable => (v1::ReplicationState::Unavailable, 0),
    };
    if phase == MirrorPhase::Retired {
        return failed_conversion(state, volume);
    }
    Some(v1::ReplicationStatus {
        primary: state.node_name(mirror.record.primary),
        standby: state.node_name(mirror.record.standby),
        state: condition.into(),
        summary: condition::summary(state, mirror),
        problem: condition::problem(state, mirror).unwrap_or_default(),
        progress_percent: progress.into(),
        size_bytes: mirror.definition.size_mib << 20,
        used_percent: mirror.status().used_percent.map(u32::from),
        converting: phase != MirrorPhase::Current,
    })
}

/// `None` = no service asks for the volume to be replicated.
fn failed_conversion(state: &ClusterState, volume: &str) -> Option<v1::ReplicationStatus> {
    let mut requests = state.services().flat_map(|one| one.spec.replication_requests());
    requests.find(|(name, request)| *name == volume && request.replicated)?;
    let tasks = state.volume_tasks().all().filter(|task| task.target.split(',').any(|name| name == volume));
    let cause = tasks.max_by_key(|task| task.created_at).map(|task| format!(" ({})", task.problem));
    Some(v1::ReplicationStatus {
        state: v1::ReplicationState::SingleCopy.into(),
        summary: "not replicated".to_owned(),
        problem: format!("its conversion has failed{}: deploy again to retry", cause.unwrap_or_default()),
        ..Default::default()
    })
}
