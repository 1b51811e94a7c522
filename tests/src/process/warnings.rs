//! The warnings that a test may expect in the logs of masters and agents, by cause.
//!
//! Invariant: every string here is part of a message of the product, which `tidy` checks. Many of them appear
//! only on a slow machine, so the tests that expect them would rarely show that a message was reworded.

/// From masters whose peers are killed, or stopped one by one as at the end of every test.
pub const STOPPED_MASTERS: &[&str] = &["master unreachable", "cannot transfer leadership"];
/// From a master that starts before its peers.
pub const FORMING: &[&str] = &["waiting for all initial masters to respond"];
/// From masters that run longer than their agents.
pub const SILENT_NODES: &[&str] = &["too many nodes are unresponsive"];
/// From a leader that loses quorum.
pub const LOST_QUORUM: &[&str] = &["not committed", "no quorum"];
/// From a leader that loses quorum while alerts change.
pub const UNCOMMITTED_ALERTS: &[&str] = &["alerts not committed"];
/// From a master that was killed during a write.
pub const TORN_WRITE: &[&str] = &["truncated a torn write at the end of the Raft log"];
/// From an agent that the masters reject.
pub const REFUSED_AGENT: &[&str] = &["the master rejected this node or is incompatible with it"];
/// From balancers that learn of a killed instance by failing requests, before its agent reports it.
pub const KILLED_INSTANCE: &[&str] = &["instance temporarily ejected from load balancing"];
/// From balancers that fetch a certificate while the leader changes.
pub const LATE_CERTIFICATE: &[&str] = &["certificate not available yet"];
/// From an agent that takes several seconds to repair its network.
pub const BROKEN_NETWORK: &[&str] = &["the routed network is not working on this node"];
/// From masters and agents whose clocks jump.
pub const WRONG_CLOCKS: &[&str] =
    &["the clock was set forward", "the clock was changed", "this node's key has expired"];
