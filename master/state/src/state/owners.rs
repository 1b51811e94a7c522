//! Combines the retained owners with the owners of existing objects.

use std::{cmp::Reverse, collections::BTreeMap};

use skein_common::service::STACK_LABEL;

use super::ClusterState;
use crate::owners::{NameClaim, NameKind, Owner, OwnerTable, claims};

impl ClusterState {
    /// The owners of all names. This reads all services. It also works during an upgrade, before any owner is retained.
    #[must_use]
    pub fn owners(&self) -> OwnerTable {
        let mut table = self.retained_owners.clone();
        for claim in self.claims_by_precedence() {
            table.claim(&claim, None);
        }
        let mut labeled = |kind, name: &String, labels: &BTreeMap<String, String>| {
            let stack = labels.get(STACK_LABEL).map_or("", String::as_str);
            table.0.entry((kind, name.clone())).or_insert_with(|| Owner::new(stack, None));
        };
        self.configs().for_each(|config| labeled(NameKind::Config, &config.spec.name, &config.spec.labels));
        self.access
            .secrets
            .values()
            .for_each(|secret| labeled(NameKind::Secret, &secret.name, &secret.labels));
        table
    }

    /// If several stacks use a name that has no owner yet, the oldest service wins. A volume goes to the longest stack
    /// name instead, because version 0.2 let `shop` mount the volumes of `shop_eu`.
    pub(crate) fn claims_by_precedence(&self) -> Vec<NameClaim<'_>> {
        let mut services: Vec<_> = self.services().filter(|service| service.owner.is_none()).collect();
        services.sort_by_key(|service| service.created_revision);
        let mut all: Vec<_> = services.into_iter().flat_map(|service| claims(&service.spec)).collect();
        all.sort_by_key(|claim| Reverse(if claim.kind == NameKind::Volume { claim.stack.len() } else { 0 }));
        all
    }
}
