//! A cluster's feature level: the features that all of its masters support.
//!
//! Invariant: level numbers are persisted, so their meaning never changes.
//!
//! See `replay_rules` for what the levels below the floor changed, `command::compatibility` for the level that each command requires,
//! and `skein-master` for when the level is raised.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The features that all masters of a cluster support. A higher level includes all lower ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FeatureLevel(u32);

impl FeatureLevel {
    /// Masters of version 0.1, which predate feature levels.
    pub const FIRST: Self = Self(1);
    /// Version 0.2: users, tokens and secrets.
    pub const SECOND: Self = Self(2);
    /// Version 0.3: owners of names, and volume tasks.
    pub const THIRD: Self = Self(3);
    /// Version 0.4: deployments, records of the data on each node, and instances that return with their node.
    pub const FOURTH: Self = Self(4);
    /// Version 0.5: data is released, and instances and machines are disrupted, only on evidence that this is safe.
    pub const FIFTH: Self = Self(5);
    /// Version 0.6: projects keep their containers and their directories, and containers see their clients.
    pub const SIXTH: Self = Self(6);
    /// Version 0.7: the masters finish the workflows that a client starts.
    pub const SEVENTH: Self = Self(7);
    /// Version 0.8: the masters retire nodes, and run operations for deployers.
    pub const EIGHTH: Self = Self(8);
    /// The highest level that this build supports.
    pub const NEWEST: Self = Self::EIGHTH;
    /// The lowest level at which this build runs a cluster. Lower ones occur only in stored data.
    pub const FLOOR: Self = Self::SEVENTH;

    #[must_use]
    pub const fn number(self) -> u32 {
        self.0
    }

    /// The first version whose masters support this level.
    #[must_use]
    pub const fn version(self) -> &'static str {
        match self.0 {
            0 | 1 => "0.1",
            2 => "0.2",
            3 => "0.3",
            4 => "0.4",
            5 => "0.5",
            6 => "0.6",
            7 => "0.7",
            _ => "0.8",
        }
    }

    #[must_use]
    pub fn is_first(&self) -> bool {
        *self == Self::FIRST
    }
}

impl Default for FeatureLevel {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
