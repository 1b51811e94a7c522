//! Sums up services by their stack, so that `ListStacks` and the CLI count alike.

use std::collections::BTreeMap;

use skein_common::service::STACK_LABEL;

use crate::v1::{Service, StackSummary};

impl StackSummary {
    /// Returns the stacks, sorted by name. The runs of scheduled jobs do not count.
    #[must_use]
    pub fn of(services: &[Service]) -> Vec<Self> {
        let mut found = BTreeMap::new();
        for service in services.iter().filter(|service| service.owner_id.is_empty()) {
            let Some(name) = service.spec.as_ref().and_then(|spec| spec.labels.get(STACK_LABEL)) else {
                continue;
            };
            let summary = found.entry(name).or_insert_with(|| Self { name: name.clone(), ..Self::default() });
            let status = service.status.clone().unwrap_or_default();
            summary.copy.clone_from(&service.copy);
            summary.services += 1;
            summary.ready += status.completed + if service.job.is_some() { 0 } else { status.ready };
            summary.desired += status.desired;
        }
        found.into_values().collect()
    }
}
