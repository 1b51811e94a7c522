//! The restore points of a replica: its backups, and the copies of its volumes that moves and restores have left on
//! nodes. See `catalog::choose` for the one that a restore takes.
//!
//! Invariant: data that a restore has replaced is taken only by its ID, so a repeated restore never returns to it.

use std::collections::BTreeMap;

use skein_common::{NodeId, Timestamp, instance::Slot, node::Liveness, random::mix, service::KeepsNode};
use skein_master_state::{
    ClusterState, FeatureLevel,
    state::{DataNeed, Service, volumes::LeftCopy},
    storage::{volume_backups::NodeCopy, volume_tasks::VolumeEffect},
};

use super::{
    ReplicaKey, VolumePlanner,
    catalog::{Obstacle, Snapshot, choose},
};
use crate::volume_backups::protection::{backup_copies, replica_named};

/// Machines of a pool come and go, and never report that their copies are gone.
const MAX_LEFT_COPIES: usize = 8;

/// The replica's backups among `backups`, followed by its copies on nodes.
#[must_use]
pub fn of_replica(state: &ClusterState, replica: ReplicaKey, backups: &[Snapshot]) -> Vec<Snapshot> {
    let own = backups.iter().filter(|one| one.is_of_replica(state, replica)).cloned();
    own.chain(left_behind(state, replica)).collect()
}

/// The originals of moves, and the volumes that a restore on another node has superseded.
#[must_use]
pub fn left_behind(state: &ClusterState, (id, slot): ReplicaKey) -> Vec<Snapshot> {
    let (volumes, Some(service)) = (state.volumes(), state.service(id)) else { return Vec::new() };
    let (current, named) = (volumes.content_node(id, slot), volumes.volume_names(service, slot));
    let mounts = named.iter().zip(service.spec.local_volumes());
    let always = mounts.filter(|(_, mount)| mount.storage().keeps_node() == KeepsNode::OnceMounted);
    let needed =
        Vec::from_iter(always.map(|(name, _)| name.clone()).chain(sources(state, service, slot).into_keys()));
    let describe = |left: &LeftCopy| {
        let node = left.holder(state).filter(|node| Some(*node) != current)?;
        let mut records = volumes.data_records(service, slot).iter().filter(|one| one.node == node);
        let obstacle = if !left.is_original || node != left.node || volumes.mirror_of(&service.spec).is_some()
        {
            Some(Obstacle::Replaced)
        } else if needed.iter().any(|name| !left.sources.contains_key(name))
            || records.any(|one| one.recreated_at > Some(left.at))
        {
            Some(Obstacle::Incomplete)
        } else if !is_up(state, node) {
            Some(Obstacle::Unavailable)
        } else {
            let is_outdated = is_saved_by_sharer(state, (id, slot), &named, left.at);
            is_outdated.then_some(Obstacle::Outdated).or(left.is_new.then_some(Obstacle::New))
        };
        let copy = NodeCopy { node, sources: left.sources.clone() };
        Some(Snapshot { obstacle, ..point(state, service, slot, copy, left.at) })
    };
    volumes.left_copies(service, slot).iter().filter_map(describe).collect()
}

/// A volume into which a restore or a move has set aside the content of another.
#[derive(Debug, Clone)]
pub struct AsideVolume {
    pub name: String,
    pub moved_from: String,
    pub created_at: Timestamp,
}

/// The replica's data that restores have replaced on a node, which only its agent knows.
#[must_use]
pub fn replaced_on(
    state: &ClusterState,
    (id, slot): ReplicaKey,
    node: NodeId,
    found: &[AsideVolume],
) -> Vec<Snapshot> {
    let Some(service) = state.service(id).filter(|_| state.level() >= FeatureLevel::EIGHTH) else {
        return Vec::new();
    };
    let (own, mut restores) = (sources(state, service, slot), BTreeMap::new());
    for aside in found {
        let Some((name, _)) = own.iter().find(|(_, source)| **source == aside.moved_from) else { continue };
        // One restore gives all of its volumes the same suffix.
        let (_, sources) = restores
            .entry(aside.name.strip_prefix(&aside.moved_from))
            .or_insert((aside.created_at, BTreeMap::new()));
        sources.insert(name.clone(), aside.name.clone());
    }
    let describe = |(at, sources)| point(state, service, slot, NodeCopy { node, sources }, at);
    restores.into_values().map(describe).collect()
}

/// The original that a restore would take, if the state knows of no later backup.
#[must_use]
pub fn newer_original(state: &ClusterState, replica: ReplicaKey) -> Option<Snapshot> {
    let last = state.volumes().backups_of(replica.0, replica.1).last;
    choose(left_behind(state, replica).iter(), "", None).filter(|one| Some(one.created_at) >= last).cloned()
}

/// The replica that has lost access to its current data, and whose latest surviving data may be in this volume.
#[must_use]
pub fn best_copy_of(state: &ClusterState, node: NodeId, volume: &str) -> Option<String> {
    let (volumes, mut data) = (state.volumes(), state.volumes().data_on(node, state.time()));
    data.retain(|one| one.source == volume && one.need == DataNeed::LeftBehind);
    let left = volumes.left_on(node).find(|(source, _)| *source == volume).map(|(_, copy)| copy);
    let users =
        data.iter().filter_map(|one| replica_named(state, node, &one.owner)).filter(|(service, slot)| {
            let is_mounted = volumes.volume_names(service, *slot).iter().any(|name| name == volume);
            !service.deleting && is_mounted
        });
    // Only these records know of anonymous volumes, and of a machine that has joined again.
    let services = state.services().filter(|one| left.is_some() && !one.deleting);
    let all =
        services.flat_map(|one| volumes.known_slots(one.id).into_iter().map(move |slot| (&**one, slot)));
    let leavers =
        all.filter(|(service, slot)| volumes.left_copies(service, *slot).iter().any(|one| Some(one) == left));
    let is_safe = |&(service, slot): &(&Service, Slot)| {
        let (known, current) = (volumes.backups_of(service.id, slot), volumes.content_node(service.id, slot));
        // After the removal of its node, a replica without backups starts with empty volumes.
        let has_lineage = volumes.mirror_of(&service.spec).is_some()
            || left.is_none_or(|copy| state.node(copy.successor).is_some());
        let is_newer = |at| left.is_some_and(|copy| copy.at < at);
        let saved = known.last.filter(|at| is_newer(*at) && known.unsaved_since.is_none());
        let mut others = left_behind(state, (service.id, slot)).into_iter();
        (has_lineage && !known.lacks_data() && current.is_some_and(|own| is_up(state, own)))
            || saved.is_some_and(|at| backup_copies(state, current.unwrap_or(node), at) > 0)
            || others.any(|one| one.obstacle.is_none() && is_newer(one.created_at))
    };
    let users = Vec::from_iter(users.chain(leavers));
    let (service, slot) = users.first().filter(|_| !users.iter().any(is_safe))?;
    Some(state.slot_name(service, *slot))
}

fn is_up(state: &ClusterState, node: NodeId) -> bool {
    state.node(node).is_some_and(|node| node.liveness == Liveness::Ready)
}

/// A shared volume is backed up through only one of its users, so the others' lists lack its later backups.
fn is_saved_by_sharer(state: &ClusterState, (id, slot): ReplicaKey, names: &[String], at: Timestamp) -> bool {
    state.services().filter(|other| other.id != id).any(|other| {
        state.volumes().backups_of(other.id, slot).last > Some(at)
            && state.volumes().volume_names(other, slot).iter().any(|name| names.contains(name))
    })
}

/// The volumes and host paths with the replica's current data, by their names in a backup.
fn sources(state: &ClusterState, service: &Service, slot: Slot) -> BTreeMap<String, String> {
    let (volumes, node) = (state.volumes(), state.volumes().content_node(service.id, slot));
    let named = volumes.volume_names(service, slot).into_iter().map(|name| (name.clone(), name));
    let anonymous =
        volumes.anonymous_volumes(service, slot).into_iter().map(|(name, one)| (name, one.source.clone()));
    let paths =
        volumes.saved_host_paths(service).into_iter().map(|one| (one.name, one.path.display().to_string()));
    let records = volumes.data_records(service, slot);
    let is_used = |(_, source): &(String, String)| {
        records.iter().any(|one| {
            Some(one.node) == node && one.source.trim_end_matches('/') == source.trim_end_matches('/')
        })
    };
    named.chain(anonymous).chain(paths).filter(is_used).collect()
}

fn point(state: &ClusterState, service: &Service, slot: Slot, copy: NodeCopy, at: Timestamp) -> Snapshot {
    let node = state.node_name(copy.node);
    let text = copy.sources.values().chain([&node]).flat_map(|one| one.bytes());
    Snapshot {
        id: format!("{:016x}", text.fold(mix(at.unix_ms()), |bits, byte| mix(bits ^ u64::from(byte)))),
        created_at: at,
        cluster: state.cluster_id().map(|id| id.to_string()).unwrap_or_default(),
        stack: service.spec.stack().to_owned(),
        service: service.spec.name.clone(),
        slot: if let Slot::Number(number) = slot { number } else { 0 },
        node,
        volumes: copy.sources.keys().cloned().collect(),
        copy: Some(copy),
        obstacle: Some(Obstacle::Replaced),
        ..Snapshot::default()
    }
}

/// How a replica gets the data with which it continues.
#[derive(Debug, Clone, Copy)]
pub(super) enum Succession {
    /// With all writes until this time.
    Move(Timestamp),
    /// From the restore point of this time.
    Restore { at: Option<Timestamp>, is_foreign: bool },
}

impl VolumePlanner {
    /// Records what the replica leaves behind when it continues on a node. Must follow a `BackedUp` of its update.
    pub(super) fn record_succession(
        &self,
        (id, slot): ReplicaKey,
        to: NodeId,
        how: Succession,
    ) -> Option<VolumeEffect> {
        let state = &*self.state;
        let service =
            state.service(id).filter(|one| one.owner.is_none() && state.level() >= FeatureLevel::EIGHTH)?;
        let (before, known) =
            (state.volumes().left_copies(service, slot), state.volumes().backups_of(id, slot));
        let from =
            state.volumes().content_node(id, slot).filter(|own| *own != to).and_then(|own| state.node(own));
        let mut copies = before.to_vec();
        copies.retain(|one| {
            one.holder(state) != Some(to) && from.is_none_or(|from| one.holder(state) != Some(from.id))
        });
        for copy in &mut copies {
            copy.successor = to;
            copy.is_original &= !matches!(how, Succession::Restore { at, .. } if at != Some(copy.at));
        }
        let left = from.map(|from| LeftCopy {
            node: from.id,
            node_name: from.description.name.clone(),
            at: match how {
                Succession::Move(at) => at,
                Succession::Restore { .. } if from.liveness == Liveness::Ready => state.time(),
                Succession::Restore { .. } => from.liveness_at,
            },
            sources: sources(state, service, slot),
            is_original: matches!(how, Succession::Move(_)) && !known.lacks_data(),
            is_new: known.last.is_none(),
            successor: to,
        });
        copies.extend(left.filter(|one| !one.sources.is_empty()));
        copies.drain(..copies.len().saturating_sub(MAX_LEFT_COPIES));
        let is_unsaved = !matches!(how, Succession::Restore { is_foreign: false, .. });
        (copies != before || is_unsaved || known.unsaved_since.is_some()).then_some(VolumeEffect::Continued {
            service: id,
            slot,
            copies,
            is_unsaved,
        })
    }
}
