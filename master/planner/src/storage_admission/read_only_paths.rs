//! Keeps a project's service from reading an empty host path, while another node has its content.
//!
//! Such a path does not bind a replica, because it is often the same on all nodes. A node that lacks it rejects the
//! container, so only an empty directory would go unnoticed.

use std::collections::BTreeSet;

use skein_common::{
    instance::Slot,
    service::{Mount, MountKind, is_system_path, sources_overlap},
};
use skein_master_state::{ClusterState, data_locations::FoundData};

use super::{StorageAdmission, StorageReport, StorageSurvey, StorageUse, first_use::names};
use crate::data_placement::Replica;

const FIRST: Slot = Slot::Number(1);

/// The read-only host paths that a deployment adds, and that no service of the project writes to.
pub(super) fn added(admission: StorageAdmission<'_>) -> Vec<StorageUse<'_>> {
    let mut found = Vec::new();
    for service in admission.services().filter(|_| admission.is_deployment()) {
        let spec = &service.spec;
        let old = admission.before.service_by_name(&spec.name);
        let is_added = |mount: &&Mount| {
            (mount.kind == MountKind::Bind && mount.read_only && spec.protects(&mount.target))
                && !(is_system_path(&mount.source) || mount.source.contains("{{"))
                && spec.data_group().all(|source| !sources_overlap(source, &mount.source))
                && old
                    .is_none_or(|old| old.spec.container.mounts.iter().all(|one| one.source != mount.source))
        };
        if spec.is_in_project() && !spec.mode.is_per_node() {
            let mounts = spec.container.mounts.iter().filter(is_added);
            found.extend(mounts.map(|mount| StorageUse {
                service,
                slot: 1,
                mount,
                source: mount.source.clone(),
            }));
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
    let partners = Replica { state, service, slot: FIRST }.partners();
    let bound = std::iter::once(service).chain(partners).find_map(|member| {
        let found = adopted.iter().find(|found| found.service == member.spec.name).map(|found| found.node);
        found.or_else(|| Some(state.latest_data(member, member.generation, FIRST)?.node))
    });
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
