//! Keeps `db-1` from resolving to a replica of `db` where it may mean something else.

use std::collections::BTreeSet;

use skein_common::service::RESERVED_NAMES_LABEL;

use super::{Stack, image_pins::DeployedSpecs};
use crate::field::Section;

impl Stack {
    /// Reserves the names of the file's services, which may not be deployed. In a project, `db-1` may also be a host in
    /// a search domain, and Docker Compose would find that one. There, a new service with one replica
    /// gives up this name. A deployed one keeps it, because clients may rely on it.
    pub(crate) fn reserve_names(&mut self, deployed: &DeployedSpecs) {
        let document = self.document.field("");
        let section = document.map().and_then(|top| top.get("services")?.map());
        let declared: Vec<_> = section.iter().flat_map(Section::all).collect();
        let keys: BTreeSet<&str> =
            declared.iter().map(|(key, _)| *key).chain(self.inactive.iter().map(String::as_str)).collect();
        for service in &mut self.services {
            let (prefix, spec) = (format!("{}-", service.key), &mut service.spec);
            let is_replica =
                |key: &&str| key.strip_prefix(&prefix).is_some_and(|slot| slot.parse::<u32>().is_ok());
            let first = format!("{prefix}1");
            let mut reserved: BTreeSet<&str> = keys.iter().copied().filter(is_replica).collect();
            let is_unused = deployed
                .get(&spec.name)
                .is_none_or(|before| before.known_labels().reserved_names().any(|name| name == first));
            if self.is_project && is_unused && spec.replicas() == Some(1) && spec.autoscale.is_none() {
                reserved.insert(&first);
            }
            if !reserved.is_empty() {
                spec.labels.insert(RESERVED_NAMES_LABEL.to_owned(), Vec::from_iter(reserved).join(","));
            }
        }
    }
}
