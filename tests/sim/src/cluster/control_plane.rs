//! Simulates the masters: their log, their quorum, and the leader's controllers and sessions.

pub(super) mod admission;
pub(super) mod dispatch;
pub(super) mod driver;
pub(super) mod masters;
pub(super) mod quorum;
pub(super) mod raft;
pub(super) mod upgrade;
