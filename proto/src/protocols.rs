//! Versions of the protocol between masters and agents, and version negotiation.
//!
//! New fields and messages that the peer may ignore do not need a new version. A change that the peer must understand
//! does: increase [`ProtocolRange::OURS`]`.newest`, and enable the new behavior only in sessions of that version.
//!
//! Invariant: a build supports its latest version and the two before it, so agents can be upgraded after the masters.

use std::fmt;

/// The value that agents send in the `protocol` field of `Hello`. See [`ProtocolRange::OURS`] for all versions that
/// this build supports.
pub const AGENT_PROTOCOL: u32 = ProtocolRange::FIRST;

/// The protocol versions that a binary supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProtocolRange {
    pub oldest: u32,
    pub newest: u32,
}

impl ProtocolRange {
    const FIRST: u32 = 1;
    /// The versions that this build supports.
    pub const OURS: Self = Self { oldest: Self::FIRST, newest: Self::FIRST };

    /// The highest version that both sides support.
    #[must_use]
    pub fn common(self, other: Self) -> Option<u32> {
        let newest = self.newest.min(other.newest);
        (newest >= self.oldest.max(other.oldest)).then_some(newest)
    }
}

impl fmt::Display for ProtocolRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { oldest, newest } = self;
        if oldest == newest { write!(f, "{newest}") } else { write!(f, "{oldest} to {newest}") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn range(oldest: u32, newest: u32) -> ProtocolRange {
        ProtocolRange { oldest, newest }
    }

    #[test]
    fn negotiation_picks_the_highest_common_version() {
        for (masters, agent, common) in [
            (range(1, 1), range(1, 1), Some(1)),
            (range(3, 5), range(1, 3), Some(3)),
            (range(3, 5), range(2, 4), Some(4)),
            (range(3, 5), range(5, 7), Some(5)),
            (range(3, 5), range(1, 2), None),
            (range(3, 5), range(6, 8), None),
        ] {
            assert_eq!(masters.common(agent), common, "{masters} and {agent}");
            assert_eq!(agent.common(masters), common, "{agent} and {masters}");
        }
    }

    #[test]
    fn this_build_supports_the_two_previous_versions() {
        let ProtocolRange { oldest, newest } = ProtocolRange::OURS;
        assert_eq!(oldest, newest.saturating_sub(2).max(ProtocolRange::FIRST));
    }
}
