//! Decides whether a replica may continue with what it has left on another node, without a user naming that copy.
//!
//! See `volume_tasks/restore_points`, which lists these copies along with the backups.

use std::collections::BTreeMap;

use skein_common::{NodeId, ServiceId, Timestamp, instance::Slot, node::Liveness, service::KeepsNode};
use skein_master_state::{
    ClusterState,
    state::Service,
    storage::volume_backups::{LeftCopy, NodeCopy},
};

/// Why a restore takes a point only by its ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    Replaced,
    Incomplete,
    Unavailable,
    Outdated,
    /// Counts only if the replica has a backup.
    New,
}

impl Obstacle {
    #[must_use]
    pub const fn describe(self) -> &'static str {
        match self {
            Self::Replaced => "replaced by a restore",
            Self::Incomplete => "lacks a volume",
            Self::Unavailable => "its node is down",
            Self::Outdated => "another service has a later backup",
            Self::New => "descends from no backup",
        }
    }
}

#[derive(Debug, Clone)]
pub struct Assessment {
    pub copy: NodeCopy,
    pub at: Timestamp,
    pub obstacle: Option<Obstacle>,
}

pub(crate) fn assess(state: &ClusterState, service: &Service, slot: Slot) -> Vec<Assessment> {
    let volumes = state.volumes();
    let (current, named) = (volumes.content_node(service.id, slot), volumes.volume_names(service, slot));
    let mounts = named.iter().zip(service.spec.local_volumes());
    let always = mounts.filter(|(_, mount)| matches!(mount.storage().keeps_node(), KeepsNode::OnceMounted));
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
        } else if is_up(state, node) {
            let is_outdated = is_saved_by_sharer(state, (service.id, slot), &named, left.at);
            is_outdated.then_some(Obstacle::Outdated).or(left.is_new.then_some(Obstacle::New))
        } else {
            Some(Obstacle::Unavailable)
        };
        // The service may have dropped a volume since.
        let mut sources = left.sources.clone();
        sources.retain(|name, source| name != source || named.contains(name));
        (!sources.is_empty()).then_some(Assessment {
            copy: NodeCopy { node, sources },
            at: left.at,
            obstacle,
        })
    };
    volumes.left_copies(service, slot).iter().filter_map(describe).collect()
}

/// The original that a restore would take, if the state knows of no later backup. It can be [`Obstacle::New`].
#[must_use]
pub fn newer_original(state: &ClusterState, (id, slot): (ServiceId, Slot)) -> Option<Assessment> {
    let (last, found) = (state.volumes().backups_of(id, slot).last, assess(state, state.service(id)?, slot));
    found.into_iter().rfind(|one| matches!(one.obstacle, None | Some(Obstacle::New)) && Some(one.at) >= last)
}

pub(crate) fn is_up(state: &ClusterState, node: NodeId) -> bool {
    state.node(node).is_some_and(|node| node.liveness == Liveness::Ready)
}

/// A shared volume is backed up through only one of its users, so the others' lists lack its later backups.
fn is_saved_by_sharer(
    state: &ClusterState,
    (id, slot): (ServiceId, Slot),
    names: &[String],
    at: Timestamp,
) -> bool {
    state.services().filter(|other| other.id != id).any(|other| {
        state.volumes().backups_of(other.id, slot).last > Some(at)
            && state.volumes().volume_names(other, slot).iter().any(|name| names.contains(name))
    })
}

/// The volumes and host paths with the replica's current data, by their names in a backup.
pub(crate) fn sources(state: &ClusterState, service: &Service, slot: Slot) -> BTreeMap<String, String> {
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
