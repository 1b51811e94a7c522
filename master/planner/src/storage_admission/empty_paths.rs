//! Places a project's services by the host paths that are empty on some nodes.
//!
//! A read-only path does not bind a replica, because it is often the same on all nodes. A node that lacks it rejects
//! the container, so only an empty directory would go unnoticed.

use std::collections::BTreeSet;

use skein_common::{
    NodeId,
    instance::Slot,
    node::Availability,
    service::{Mount, sources_overlap},
};
use skein_master_state::{
    ClusterState,
    state::{DataKind, Service, volumes::LocationQuery},
    storage::data_locations::FoundData,
};

use super::{StorageAdmission, StorageReport, StorageSurvey, StorageUse, data_owner, first_use::names};
use crate::data_placement::{Replica, has_project_data};

const FIRST: Slot = Slot::Number(1);

/// The node with the data of the service, or of one that must run with it.
fn bound_node(state: &ClusterState, service: &Service, adopted: &[FoundData]) -> Option<NodeId> {
    let partners = Replica { state, service, slot: FIRST }.partners();
    std::iter::once(service).chain(partners).find_map(|member| {
        let name = &data_owner(state, member).spec.name;
        let found = adopted.iter().find(|found| found.service == *name).map(|found| found.node);
        found.or_else(|| Some(state.volumes().locate(member.id, FIRST, LocationQuery::LastUsed)?.node))
    })
}

/// A writable path that someone has prepared on only some nodes. Data comes first, so `adopted` must have all of it.
pub(super) fn prepared(
    state: &ClusterState,
    one: &StorageUse<'_>,
    survey: &StorageSurvey,
    adopted: &[FoundData],
) -> Option<FoundData> {
    let StorageUse { service, slot, mount, source } = one.clone();
    let is_followed = mount.storage().is_host_path() && slot == 1 && has_project_data(&service.spec);
    if !is_followed || bound_node(state, service, adopted).is_some() {
        return None;
    }
    let partners: Vec<_> = Replica { state, service, slot: FIRST }.partners().collect();
    let allowed = state.nodes().filter(|node| {
        node.availability != Availability::Drained
            && partners.iter().chain([&service]).all(|member| node.suits(&member.spec))
    });
    let exists =
        |id: &NodeId| survey.get(id).and_then(|all| all.get(&source)).is_some_and(|report| report.exists);
    let (with, without): (Vec<_>, Vec<_>) = allowed.map(|node| node.id).partition(exists);
    let node = *without.first().and(with.first())?;
    let service = data_owner(state, service).spec.name.clone();
    Some(FoundData { service, slot, node, kind: DataKind::BindMount, source, target: mount.target.clone() })
}

/// The read-only host paths that a deployment adds, and that no service of the project writes to.
pub(super) fn added_readers(admission: StorageAdmission<'_>) -> Vec<StorageUse<'_>> {
    let mut found = Vec::new();
    for service in admission.services().filter(|_| admission.is_deployment()) {
        let spec = &service.spec;
        let old = admission.before.service_by_name(&spec.name);
        let is_added = |mount: &&Mount| {
            spec.storage_of(mount).is_user_path()
                && mount.read_only
                && !mount.source.contains("{{")
                && spec.data_group().all(|source| !sources_overlap(source, &mount.source))
                && old
                    .is_none_or(|old| old.spec.container.mounts.iter().all(|one| one.source != mount.source))
        };
        if spec.is_in_project() && !spec.mode.is_per_node() {
            let mounts = spec.container.mounts.iter().filter(is_added);
            found.extend(mounts.map(|mount| StorageUse::of_first_replica(service, mount)));
        }
    }
    found
}

pub(super) fn empty_elsewhere(
    state: &ClusterState,
    one: &StorageUse<'_>,
    survey: &StorageSurvey,
    adopted: &[FoundData],
) -> Option<String> {
    let (service, path) = (one.service, &one.source);
    let nodes = |test: fn(&StorageReport) -> bool| -> BTreeSet<_> {
        let allowed = state.nodes().filter(|node| node.suits(&service.spec)).map(|node| node.id);
        allowed.filter(|id| survey.get(id).and_then(|all| all.get(path)).is_some_and(test)).collect()
    };
    let bound = bound_node(state, service, adopted);
    let (full, mut empty) =
        (nodes(|report| report.has_data), nodes(|report| report.exists && !report.has_data));
    empty.retain(|node| bound.is_none_or(|bound| bound == *node));
    let (_, example) = empty.first().zip(full.first())?;
    Some(format!(
        "{} could start on {}, where host path {path} is empty, although it has content on {}: choose the node with a \
         constraint such as node.hostname == {}",
        service.spec.name,
        names(state, &empty),
        names(state, &full),
        state.node_name(*example)
    ))
}
