//! Whether the cluster acts on the sizes that it learns.

use serde::{Deserialize, Serialize};

/// `None` = the default. A new cluster sets `enabled`, so an upgrade alone moves no instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SizingConfig {
    pub enabled: Option<bool>,
    pub heal_spread: Option<bool>,
}

impl SizingConfig {
    /// Whether measured load guides placement, moves instances and adds nodes.
    #[must_use]
    pub fn enabled(self) -> bool {
        self.enabled.unwrap_or(false)
    }

    /// Whether replicas that share a node spread out automatically.
    #[must_use]
    pub fn heal_spread(self) -> bool {
        self.heal_spread.unwrap_or(self.enabled())
    }

    pub(super) fn effective(self) -> Self {
        Self { enabled: Some(self.enabled()), heal_spread: Some(self.heal_spread()) }
    }
}
