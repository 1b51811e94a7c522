//! Detects masters that were started from a snapshot of their disks. Raft cannot notice this if it affects a majority,
//! or the only master, but the agents remember what they have followed.
//!
//! Invariant: an agent that is ahead of the masters gets no assignments, which would roll its services back. Its claim
//! affects only its own node.

use skein_common::Revision;
use skein_master_planner::liveness::rejection::AgentRejection;
use skein_proto::convert::Hello;

use super::SessionContext;
use crate::status::SessionError;

/// `seen` is the last revision that the agent has received.
pub(super) async fn check(
    context: &SessionContext,
    hello: &Hello,
    seen: Revision,
) -> Result<(), SessionError> {
    let contacts = &context.receivers.heard;
    // The masters' new history reuses the lost revisions, so it must not count.
    let common = match contacts.rejection(hello.node_id) {
        Some(AgentRejection::OutdatedMasters { common }) => common,
        _ if hello.term < context.term => context.first_revision,
        _ => context.store.snapshot().revision(),
    };
    if hello.term <= context.term && seen <= common {
        return Ok(());
    }
    // An agent is also ahead of a deposed leader.
    let has_quorum = context.store.linearize().await.is_ok();
    if !has_quorum || context.store.leadership().borrow().term != context.term {
        return Err(SessionError::OldTerm { theirs: hello.term, ours: context.term });
    }
    if context.store.snapshot().node(hello.node_id).is_some() {
        contacts.reject(hello.node_id, AgentRejection::OutdatedMasters { common });
    }
    Err(SessionError::OutdatedMasters)
}
