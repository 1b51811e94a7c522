//! The version that a master advertises to its peers.

use std::fmt;

use serde::{Deserialize, Serialize};
use skein_master_state::FeatureLevel;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct MasterVersion {
    /// Empty for version 0.1, whose masters do not report it.
    pub version: String,
    /// The highest level that the master supports.
    pub level: FeatureLevel,
}

impl MasterVersion {
    #[must_use]
    pub fn of_this_build() -> Self {
        Self { version: env!("CARGO_PKG_VERSION").to_owned(), level: FeatureLevel::NEWEST }
    }

    #[must_use]
    pub const fn is_unreported(&self) -> bool {
        self.version.is_empty()
    }
}

/// The cluster has a level that this build does not support.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster uses features of a newer version (feature level {}; this build supports up to {})",
    .0,
    FeatureLevel::NEWEST
)]
pub struct TooNew(pub FeatureLevel);

impl fmt::Display for MasterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_unreported() { "an earlier version" } else { &self.version })
    }
}
