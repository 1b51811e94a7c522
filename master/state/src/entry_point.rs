//! What the entry point's provider was last told.
//!
//! See `state/entry_point.rs` for what it should be told.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use skein_common::{NodeId, Revision, Timestamp};

/// The nodes that should receive visitors. Never empty in a call.
pub type EntryNodes = BTreeMap<NodeId, EntryNode>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryNode {
    pub name: String,
    pub addresses: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct EntryPointStatus {
    /// The nodes of the last successful call; empty = there was none with the current settings.
    pub published: EntryNodes,
    /// Until when visitors may still use a node that a call has omitted.
    pub cached_until: BTreeMap<NodeId, Timestamp>,
    /// Why the last call failed.
    pub problem: Option<String>,
}

/// The result of a call. Skipped if the cluster's settings have changed since `drawn_from`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryPointReport {
    pub drawn_from: Revision,
    pub nodes: EntryNodes,
    pub problem: Option<String>,
}

impl EntryPointStatus {
    #[must_use]
    pub fn is_unset(&self) -> bool {
        *self == Self::default()
    }

    /// A failure counts once, even if its message varies.
    #[must_use]
    pub fn is_changed_by(&self, report: &EntryPointReport) -> bool {
        self.problem.is_some() != report.problem.is_some()
            || report.problem.is_none() && report.nodes != self.published
    }
}
