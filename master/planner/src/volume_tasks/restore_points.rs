//! The restore points of a replica: its backups, and the copies of its volumes that moves and restores have left on
//! nodes. See `catalog::choose` for the one that a restore takes.
//!
//! Invariant: data that a restore has replaced is taken only by its ID, so a repeated restore never returns to it.

use std::collections::BTreeMap;

use skein_common::{
    NodeId, Timestamp,
    instance::Slot,
    node::{Liveness, Node},
    random::mix,
};
use skein_master_state::{
    ClusterState, FeatureLevel,
    state::{DataNeed, Service},
    storage::{
        volume_backups::{LeftCopy, NodeCopy},
        volume_tasks::VolumeEffect,
    },
};

use super::{ReplicaKey, VolumePlanner, catalog::Snapshot};
use crate::{
    left_copies::{Assessment, Obstacle, assess, is_up, sources},
    volume_backups::protection::{backup_copies, replica_named},
};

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
    let Some(service) = state.service(id) else { return Vec::new() };
    let describe =
        |Assessment { copy, at, obstacle }| Snapshot { obstacle, ..point(state, service, slot, copy, at) };
    assess(state, service, slot).into_iter().map(describe).collect()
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
        let mut others = assess(state, service, slot).into_iter();
        (has_lineage && !known.lacks_data() && current.is_some_and(|own| is_up(state, own)))
            || saved.is_some_and(|at| backup_copies(state, current.unwrap_or(node), at) > 0)
            || others.any(|one| one.obstacle.is_none() && is_newer(one.at))
    };
    let users = Vec::from_iter(users.chain(leavers));
    let (service, slot) = users.first().filter(|_| !users.iter().any(is_safe))?;
    Some(state.slot_name(service, *slot))
}

/// Why the node must stay although no replica uses its volumes, as the rest of a sentence about it.
#[must_use]
pub fn best_copy_on(state: &ClusterState, node: NodeId) -> Option<String> {
    let data = state.volumes().data_on(node, state.time());
    let is_used =
        |name: &String| data.iter().any(|one| one.source == *name && one.need != DataNeed::LeftBehind);
    let all = data.iter().map(|one| &one.source).chain(state.volumes().left_on(node).map(|(name, _)| name));
    all.filter(|name| !is_used(name)).find_map(|name| {
        let replica = best_copy_of(state, node, name)?;
        Some(format!("has {name}, which may be the latest surviving data of {replica} (see skein volume backups {replica})"))
    })
}

/// The replica's current data on `from`, as a copy that only its ID selects.
fn leave(
    state: &ClusterState,
    service: &Service,
    slot: Slot,
    from: &Node,
    successor: NodeId,
) -> Option<LeftCopy> {
    let copy = LeftCopy {
        node: from.id,
        node_name: from.description.name.clone(),
        at: if from.liveness == Liveness::Ready { state.time() } else { from.liveness_at },
        sources: sources(state, service, slot),
        is_original: false,
        is_new: state.volumes().backups_of(service.id, slot).last.is_none(),
        successor,
    };
    (!copy.sources.is_empty()).then_some(copy)
}

/// Records the data on a node that is being removed, because its machine may join again. Until a restore, each copy is
/// its own successor.
#[must_use]
pub fn record_removal(state: &ClusterState, node: &Node) -> Vec<VolumeEffect> {
    let record = |(id, slot)| {
        let service = state.service(id).filter(|_| state.level() >= FeatureLevel::EIGHTH)?;
        let mut copies = state.volumes().left_copies(service, slot).to_vec();
        copies.retain(|one| one.holder(state) != Some(node.id));
        copies.push(leave(state, service, slot, node, node.id)?);
        let is_unsaved = state.volumes().backups_of(id, slot).unsaved_since.is_some();
        Some(VolumeEffect::Continued { service: id, slot, copies, is_unsaved })
    };
    state.volumes().replicas_tied_to(node.id).into_iter().filter_map(record).collect()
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
        copies.extend(from.and_then(|from| leave(state, service, slot, from, to)).map(|left| match how {
            Succession::Move(at) => LeftCopy { at, is_original: !known.lacks_data(), ..left },
            Succession::Restore { .. } => left,
        }));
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
