//! The logging configuration of a container.
//!
//! Invariant: a container with default options cannot fill its node's disk.
//!
//! There is no fixed list of log drivers, because engines can have plugins.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::Violations;

/// A log driver of the engine.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LoggingConfig {
    /// Empty = json-file.
    pub driver: String,
    pub options: BTreeMap<String, String>,
}

impl LoggingConfig {
    pub(super) fn check(&self, found: &mut Violations) {
        if self.driver.contains(|c: char| c.is_whitespace() || c.is_control()) {
            let description = format!("{:?} is not a log driver name such as json-file", self.driver);
            found.add("spec.container.logging.driver", description);
        }
        if self.options.keys().any(String::is_empty) {
            found.add("spec.container.logging.options", "an option has no name");
        }
    }
}
