//! Recognizes an agent whose machine was restored from a snapshot or a copy.

use skein_common::{
    Revision,
    node::{Liveness, Node, NodeDescription},
};
use skein_master_state::{ClusterState, CommandKind, command::RecoveryCommand};

/// What the agent of a known node states when it connects.
#[derive(Debug, Clone, Copy)]
pub struct ReturningAgent<'a> {
    pub description: &'a NodeDescription,
    pub incarnation: u64,
    /// The last revision that it knows.
    pub seen: Revision,
}

impl ReturningAgent<'_> {
    /// The command that must precede the registration of a restored agent. An agent that would otherwise be rejected
    /// gets it only while the node is unresponsive and has no session, because it may be a clone.
    #[must_use]
    pub fn reset(self, state: &ClusterState, known: &Node, has_session: bool) -> Option<CommandKind> {
        let (node, drawn_from) = (known.id, known.modified_revision);
        let (before, now) = (&known.description, self.description);
        let has_moved = (&before.name, &before.address) != (&now.name, &now.address);
        let is_outdated =
            self.incarnation < known.incarnation || (self.incarnation == known.incarnation && has_moved);
        let is_absent = known.liveness != Liveness::Ready && !has_session;
        let is_restored = if is_outdated { is_absent } else { state.is_rolled_back(node, self.seen) };
        is_restored.then_some(CommandKind::Recovery(RecoveryCommand::ResetIncarnation { node, drawn_from }))
    }
}
