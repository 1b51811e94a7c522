//! `depends_on`: the services that the first instances of a service wait for.
//!
//! Invariant: plain values. `master/planner` decides whether a condition is met.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{ServiceSpec, labels::OPTIONAL_DEPENDENCIES_LABEL};
use crate::Violations;

/// Keeps specs small.
const MAX_DEPENDENCIES: usize = 64;

/// Another service and the condition that it must meet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dependency {
    /// Name of the other service.
    pub service: String,
    pub condition: DependencyCondition,
}

/// The condition for starting the first instances.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub enum DependencyCondition {
    /// One of its instances is running, or has exited successfully.
    #[default]
    Started,
    /// All its instances are Ready.
    Healthy,
    /// The job has completed.
    CompletedSuccessfully,
}

impl ServiceSpec {
    /// Whether the service starts without this dependency once that has failed.
    #[must_use]
    pub fn can_start_without(&self, dependency: &str) -> bool {
        self.known_labels().optional_dependencies().any(|name| name == dependency)
    }

    pub fn set_optional_dependencies(&mut self, names: &[String]) {
        if !names.is_empty() {
            self.labels.insert(OPTIONAL_DEPENDENCIES_LABEL.to_owned(), names.join(","));
        }
    }
}

pub(super) fn check(spec: &ServiceSpec, found: &mut Violations) {
    found.check_entries("spec.depends_on", spec.depends_on.len(), MAX_DEPENDENCIES);
    let mut seen = BTreeSet::new();
    for (position, dependency) in spec.depends_on.iter().enumerate() {
        let field = || format!("spec.depends_on[{position}].service");
        if dependency.service.is_empty() {
            found.add(field(), "a service name is required");
        } else if dependency.service == spec.name {
            found.add(field(), "a service cannot depend on itself");
        } else if !seen.insert(dependency.service.as_str()) {
            found.add(field(), format!("{} is listed twice", dependency.service));
        }
    }
}
