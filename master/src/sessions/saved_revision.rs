//! Records which revision the agent of a node with data has on its disk, so that a later Hello reveals a snapshot.
//!
//! Invariant: only a revision that the agent has reported as durable is recorded, so a power failure is no rollback.

use std::time::{Duration, Instant};

use skein_common::{NodeId, Revision};
use skein_master_state::{
    Command, CommandKind,
    command::{Actor, RecoveryCommand},
};

use super::SessionContext;

/// Limits the commands during a deployment, when an agent saves after each change of its assignments.
const MIN_INTERVAL: Duration = Duration::from_mins(1);

#[derive(Default)]
pub(super) struct SavedRevision {
    /// The report that was last considered, and when.
    checked: Option<(Revision, Instant)>,
}

impl SavedRevision {
    /// Commits in the background, because heartbeats must not wait for a disk. The next report repairs a failure.
    pub(super) fn record(&mut self, context: &SessionContext, node: NodeId, revision: Revision) {
        if self.checked.is_some_and(|(known, at)| known == revision || at.elapsed() < MIN_INTERVAL) {
            return;
        }
        self.checked = Some((revision, Instant::now()));
        if context.store.snapshot().needs_saved_revision(node, revision) {
            let (store, kind) = (context.store.clone(), RecoveryCommand::MarkSaved { node, revision });
            context.tasks.spawn_until_end(async move {
                drop(store.propose(Command::by(Actor::Agent(node), CommandKind::Recovery(kind))).await);
            });
        }
    }
}
