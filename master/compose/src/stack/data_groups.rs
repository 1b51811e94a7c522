//! Labels the services of a project that must run on one node, because they mount the same data.
//!
//! The masters see neither inactive services nor which read-only host path another service writes to.

use std::collections::BTreeSet;

use skein_common::service::{DATA_GROUP_LABEL, ServiceSpec, sources_overlap};

use crate::{StackService, budget::Budget};

/// `all` includes the services of inactive profiles.
pub fn label(services: &mut [StackService], all: &[ServiceSpec], budget: &Budget) {
    let all: Vec<_> = all.iter().filter(|spec| !spec.mode.is_per_node()).collect();
    let written = all.iter().flat_map(|spec| spec.data_mounts().chain(spec.device_volumes()));
    let written: BTreeSet<_> = written.map(|mount| mount.source.as_str()).collect();
    // The sources and the services of each group.
    let mut groups: Vec<(BTreeSet<&str>, BTreeSet<&str>)> = Vec::new();
    for source in written.into_iter().filter(|source| !source.contains("{{")) {
        let users: BTreeSet<_> =
            all.iter().filter(|spec| mounts(spec, source)).map(|spec| spec.name.as_str()).collect();
        if users.len() > 1 {
            let mut joined = (BTreeSet::from([source]), users.clone());
            for (sources, members) in groups.extract_if(.., |(_, members)| !members.is_disjoint(&users)) {
                joined.0.extend(sources);
                joined.1.extend(members);
            }
            groups.push(joined);
        }
    }
    for (sources, members) in groups {
        let list = Vec::from_iter(sources).join(",");
        if budget.charge(list.len() * members.len()).is_none() {
            return;
        }
        for service in services.iter_mut().filter(|service| members.contains(service.spec.name.as_str())) {
            service.spec.labels.insert(DATA_GROUP_LABEL.to_owned(), list.clone());
        }
    }
}

fn mounts(spec: &ServiceSpec, source: &str) -> bool {
    let mut mounts = spec.container.mounts.iter();
    mounts.any(|mount| sources_overlap(&mount.source, source) && spec.storage_of(mount).follows_writers())
}
