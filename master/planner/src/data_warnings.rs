//! Warns about deployments that separate a service from data, and finds shared volumes that are already split.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use skein_common::{NodeId, ServiceId, instance::Slot, service::ServiceSpec};
use skein_master_state::{ClusterState, state::Service};

use crate::data_placement::{Replica, conflict, has_project_data, keeps_replicas_together};

const FIRST: Slot = Slot::Number(1);

/// Returns one sentence per warning, prefixed with the field. The spec has been applied to `state`.
#[must_use]
pub fn data_warnings(state: &ClusterState, spec: &ServiceSpec) -> Vec<String> {
    let Some(service) = state.service_by_name(&spec.name) else { return Vec::new() };
    let mut warnings = unmatched_marks(state, service);
    warnings.extend(separate_copies(state, spec));
    let sharers: Vec<_> =
        Replica { state, service, slot: FIRST }.sharers().filter(|one| is_deployed(one)).collect();
    for (volume, mount) in state.volumes().volume_names(service, FIRST).iter().zip(spec.local_volumes()) {
        let position = spec.container.mounts.iter().position(|one| one == mount).unwrap_or_default();
        let is_per_replica = !state.volumes().volume_names(service, Slot::Number(2)).contains(volume);
        let mut sharers =
            sharers.iter().filter(|other| state.volumes().volume_names(other, FIRST).contains(volume));
        warnings.extend(sharers.find_map(|other| {
            let cause = separation(state, service, other, is_per_replica)?;
            Some(format!(
                "spec.container.mounts[{position}]: {} and {} will not all see the same files in volume {volume}, \
                 because {cause}; constrain both to one node, or use shared storage",
                spec.name, other.spec.name
            ))
        }));
    }
    let partners = Replica { state, service, slot: FIRST }.partners();
    warnings.extend(partners.filter(|one| is_deployed(one) && !spec.shares_volume_with(&one.spec)).find_map(|other| {
        let cause = separation(state, service, other, false)?;
        Some(format!(
            "spec.placement: the mounts of the project require {} and {} on one node, but {cause}; constrain both \
             to one node, or use shared storage",
            spec.name, other.spec.name
        ))
    }));
    warnings
}

const fn is_deployed(service: &Service) -> bool {
    service.owner.is_none() && !service.deleting
}

/// Marks that are probably mistyped: they match no known mount, while another mount is unmarked.
fn unmatched_marks(state: &ClusterState, service: &Service) -> Vec<String> {
    let Some((policy, unmarked)) = service.spec.data.as_ref().zip(service.spec.data_mounts().next()) else {
        return Vec::new();
    };
    let reported =
        state.instances_of(service.id).flat_map(|one| &one.observed.volumes).map(|one| &one.target);
    let targets = service.spec.container.mounts.iter().map(|mount| &mount.target).chain(reported);
    let targets: BTreeSet<_> = targets.map(Path::new).collect();
    let mut warnings = Vec::new();
    for (field, paths) in [("shared", &policy.shared), ("disposable", &policy.disposable)] {
        warnings.extend(paths.iter().filter(|path| !targets.contains(Path::new(path))).map(|path| {
            format!(
                "spec.data.{field}: nothing is mounted at {path}, unless the image declares a volume there; {} \
                 still binds the service to its node",
unmarked.target)
}));
    }
    warnings
}

/// A project's replicas share their data, unless a setting that is about something else lets them run apart.
fn separate_copies(state: &ClusterState, spec: &ServiceSpec) -> Option<String> {
    let mount = spec.data_mounts().find(|mount| !mount.read_only && !mount.source.contains("{{"))?;
    let most = spec.autoscale.as_ref().map(|policy| policy.max).or(spec.replicas());
    let is_apart = has_project_data(spec) && !keeps_replicas_together(spec) && most > Some(1);
    let is_intended = spec.placement.max_replicas_per_node.is_some();
    (is_apart && !is_intended && state.nodes().filter(|node| node.suits(spec)).count() > 1).then(|| {
        format!(
            "spec.placement: the replicas of {} can run on several nodes, each with its own copy of {}; constrain \
             them to one node to share it, or set max_replicas_per_node to confirm separate copies",
            spec.name, mount.target
        )
    })
}

/// Why two services do not have a single copy of a volume.
fn separation(state: &ClusterState, one: &Service, other: &Service, is_per_replica: bool) -> Option<String> {
    if one.spec.mode.is_per_node() && other.spec.mode.is_per_node() {
        return None;
    }
    let nodes = |service: &Service| -> BTreeSet<NodeId> {
        let pinned = state.volumes().data_node(service.id, FIRST);
        let suiting = state.nodes().filter(|node| node.suits(&service.spec)).map(|node| node.id);
        suiting.filter(|node| pinned.is_none_or(|pinned| pinned == *node)).collect()
    };
    let is_spread = |spec: &ServiceSpec| {
        let most = spec.autoscale.as_ref().map(|policy| policy.max).or(spec.replicas());
        (spec.mode.is_per_node() || (most > Some(1) && !is_per_replica))
            && state.nodes().filter(|node| node.suits(spec)).count() > 1
    };
    if let Some(spread) = [one, other]
        .into_iter()
        .find(|service| is_spread(&service.spec) && !keeps_replicas_together(&service.spec))
    {
        return Some(format!("{} has replicas on several nodes, each with its own copy", spread.spec.name));
    }
    (conflict(&one.spec, &other.spec) || nodes(one).is_disjoint(&nodes(other)))
        .then(|| "their placement rules or their existing data keep them on different nodes".to_owned())
}

/// The volumes that several services mount, but not on the same nodes.
#[must_use]
pub fn split_volumes(state: &ClusterState) -> BTreeSet<String> {
    let mut users: BTreeMap<String, BTreeMap<ServiceId, BTreeSet<NodeId>>> = BTreeMap::new();
    for service in state.services().filter(|service| is_deployed(service) && service.spec.has_local_volumes())
    {
        for instance in state.instances_of(service.id).filter(|instance| instance.is_live()) {
            let Some(node) = state.volumes().data_node(service.id, instance.slot) else { continue };
            for volume in state.volumes().volume_names(service, instance.slot) {
                users.entry(volume).or_default().entry(service.id).or_default().insert(node);
            }
        }
    }
    users.retain(|_, nodes| nodes.values().collect::<BTreeSet<_>>().len() > 1);
    users.into_keys().collect()
}
