//! Decides which replicas and volumes move together to another node.
//!
//! Invariant: every instance that could write to the volumes is reported as a user, so that it can be stopped first.

use std::collections::BTreeSet;

use skein_common::{
    NodeId, ServiceId,
    instance::{Instance, Slot},
    node::Availability,
    service::{Mount, Storage, sources_overlap},
};
use skein_master_state::{
    ClusterState,
    state::{DataKind, DataNeed, NodeData, Service, volumes::LocationQuery},
    storage::{data_locations::VolumeMove, volume_backups::StopCause},
};

use crate::data_placement::has_project_data;

/// What a user wants to move.
#[derive(Debug, Clone, Copy)]
pub struct MoveRequest<'a> {
    /// The name of a stack or of a service.
    pub target: &'a str,
    pub from: Option<NodeId>,
    pub to: NodeId,
    /// Data that cannot move, such as host paths, may stay behind.
    pub accepts_change: bool,
}

/// The services that have data on the node, or would leave it behind.
pub fn services_with_data(state: &ClusterState, node: NodeId) -> impl Iterator<Item = &Service> {
    let deployed = state.services().map(AsRef::as_ref).filter(|one: &&Service| !one.deleting);
    deployed.filter(move |one| replica_nodes(state, one).any(|(_, own)| own == node))
}

/// Returns what moves, and the instances that must stop before the copies are complete.
///
/// # Errors
/// Why the move would lose data or leave a service unable to start, and what the user can do.
pub fn survey<'a>(
    state: &'a ClusterState,
    request: MoveRequest<'_>,
) -> Result<(VolumeMove, Vec<&'a Instance>), String> {
    let MoveRequest { target, to, .. } = request;
    let deployed = || state.services().map(AsRef::as_ref).filter(|one: &&Service| !one.deleting);
    let mut group: Vec<_> =
        deployed().filter(|one| one.spec.name == target || one.spec.stack() == target).collect();
    let nodes = group.iter().flat_map(|service| replica_nodes(state, service)).map(|(_, node)| node);
    let nodes: BTreeSet<_> =
        nodes.filter(|node| *node != to && request.from.is_none_or(|from| from == *node)).collect();
    let from = match Vec::from_iter(nodes)[..] {
        [only] => only,
        [] => {
            if let Some(mirror) = group.iter().find_map(|one| state.volumes().mirror_of(&one.spec)) {
                let [primary, standby] =
                    [mirror.record.primary, mirror.record.standby].map(|node| state.node_name(node));
                return Err(format!(
                    "{target} has replicated volumes: to hand them over to {standby}, run skein node drain {primary}"
                ));
            }
            return Err(format!(
                "no deployed service of {target} has volumes to move there: see skein volume ls"
            ));
        }
        _ => return Err(format!("{target} has volumes on several nodes: choose one with --node")),
    };
    while let Some(other) = deployed().find(|other| {
        let shares = |one: &&Service| {
            one.spec.shares_volume_with(&other.spec) || one.spec.shares_project_data_with(&other.spec)
        };
        group.iter().all(|one| one.id != other.id) && group.iter().any(shares)
    }) {
        group.push(other);
    }
    let (mut replicas, mut volumes, mut users) = (Vec::new(), BTreeSet::new(), Vec::new());
    for service in group.into_iter().filter(|one| state.volumes().mirror_of(&one.spec).is_none()) {
        let own = Vec::from_iter(replica_nodes(state, service).filter(|(_, node)| *node == from));
        let running =
            state.instances_of(service.id).filter(|one| one.node == Some(from) && one.occupies().is_some());
        let must_stop = has_project_data(&service.spec) || !own.is_empty();
        users.extend(running.map(AsRef::as_ref).filter(|_| must_stop));
        check_service(state, service, from, request)?;
        let (movable, left): (Vec<_>, Vec<_>) = unnamed_data(state, service, from)
            .partition(|data| data.kind.storage().is_some_and(Storage::can_move) && !own.is_empty());
        if let Some(NodeData { kind, source, .. }) = left.first().filter(|_| !request.accepts_change) {
            let (name, to) = (&service.spec.name, state.node_name(to));
            return Err(format!(
                "{name} also has data in {kind} {source}, which cannot be moved: copy it to {to} yourself or give it up, \
                 then add --accept-storage-change"
            ));
        }
        volumes.extend(movable.into_iter().map(|data| data.source));
        for (replica, _) in own {
            // A finished run can have mounts that its owner no longer has.
            if service.owner.is_none() {
                volumes.extend(state.volumes().volume_names(service, replica.1));
            }
            replicas.push(replica);
        }
    }
    let volumes = Vec::from_iter(volumes);
    let users = state.volumes().instances_using(from, &volumes).chain(users).collect();
    let change = VolumeMove { replicas, volumes, from, to, revision: state.revision(), time: state.time() };
    check_destination(state, &change).map(|()| (change, users))
}

/// With `failover_after`, an anonymous volume on a drained node would not bind its replica.
fn check_destination(state: &ClusterState, change: &VolumeMove) -> Result<(), String> {
    let is_drained = state.node(change.to).is_some_and(|node| node.availability == Availability::Drained);
    let anonymous = state
        .volumes()
        .all_data()
        .find(|(_, one)| one.kind == DataKind::AnonymousVolume && change.volumes.contains(&one.source));
    anonymous.filter(|_| is_drained).map_or(Ok(()), |(name, _)| {
        let to = state.node_name(change.to);
        Err(format!(
            "{to} is drained, so {name} could not start with its data: run skein node activate {to} first"
        ))
    })
}

/// The anonymous volumes and host paths that the service needs on the node.
fn unnamed_data(state: &ClusterState, service: &Service, node: NodeId) -> impl Iterator<Item = NodeData> {
    state.volumes().data_on(node, state.time()).into_iter().filter(move |data| {
        let mut records = state.volumes().data_by_name(&service.spec.name).flat_map(|(_, records)| records);
        data.kind != DataKind::Volume
            && data.need <= DataNeed::Stopped
            && records.any(|one| one.source == data.source)
    })
}

/// The node of each replica with a volume or a host path. A schedule has only the records of its runs.
fn replica_nodes<'a>(
    state: &'a ClusterState,
    service: &'a Service,
) -> impl Iterator<Item = ((ServiceId, Slot), NodeId)> {
    let mut slots = state.volumes().known_slots(service.id);
    slots.extend(state.volumes().data_by_name(&service.spec.name).map(|(number, _)| Slot::Number(number)));
    // The users of a mirror follow its primary instead.
    let has_data = !service.spec.mode.is_per_node()
        && state.volumes().mirror_of(&service.spec).is_none()
        && (service.spec.data_mounts().next().is_some() || service.owner.is_none());
    slots.into_iter().filter(move |_| has_data).filter_map(|slot| {
        // A pin outlives the last named volume, and then says nothing about the other data.
        let node = match service.spec.has_local_volumes() {
            true => state.volumes().locate(service.id, slot, LocationQuery::LastUsed)?.node,
            false => state.volumes().latest_data(service, service.generation, slot)?.node,
        };
        Some(((service.id, slot), node))
    })
}

/// A read-only path without a snapshot cannot follow its service, and would become stale without the data in it.
fn check_home_paths(state: &ClusterState, service: &Service, to: NodeId) -> Result<(), String> {
    let (spec, volumes) = (&service.spec, state.volumes());
    let moved = || spec.container.mounts.iter().filter_map(Mount::home_volume);
    let left = volumes.home_mounts().find(|(name, mount, home)| {
        !mount.storage().can_move()
            && !home.travels
            && home.project.stack == spec.stack()
            && volumes.node_of(&home.project) != Some(to)
            && (*name == spec.name || moved().any(|own| sources_overlap(&own.path, &home.path)))
    });
    left.map_or(Ok(()), |(name, _, home)| {
        Err(format!("{name} reads {home}, which cannot leave {}: deploy it without :ro first", home.project))
    })
}

fn check_service(
    state: &ClusterState,
    service: &Service,
    from: NodeId,
    request: MoveRequest<'_>,
) -> Result<(), String> {
    let (name, to) = (&service.spec.name, state.node_name(request.to));
    for ((id, slot), _) in replica_nodes(state, service).filter(|(_, node)| *node == from) {
        if service.owner.is_none() && !state.node(request.to).is_some_and(|node| node.suits(&service.spec)) {
            return Err(format!(
                "the placement constraints of {name} exclude {to}: change them and deploy, choose another node, or \
                 move only the services that share no data with it"
            ));
        }
        check_home_paths(state, service, request.to)?;
        if let Some(mount) = service.spec.local_volumes().find(|mount| !mount.storage().can_move()) {
            return Err(format!("the volume {} of {name} cannot be moved", mount.source));
        }
        let hold = state.volumes().stopped_for(id, slot);
        if state.volumes().lacks_data(id, slot)
            || hold.is_some_and(|one| *one != StopCause::Move { node: request.to })
        {
            return Err(format!("a backup or restore of {name} has not finished: see skein volume tasks"));
        }
    }
    Ok(())
}
