//! Reconstructs objects as they were after a given command.
//!
//! Invariant: the resulting state is for display only, because its indexes are not updated.
//!
//! See `master/consensus/src/raft/feed.rs` for where the changes are stored.

use std::sync::Arc;

use super::{ClusterState, StateChange};

impl ClusterState {
    /// Whether the services, nodes and settings of these changes are still as they were then.
    #[must_use]
    pub fn is_as_left_by(&self, changes: &[StateChange]) -> bool {
        changes.iter().all(|change| match change {
            StateChange::Service { service, deleted: false } => {
                self.services.get(&service.id).is_some_and(|present| Arc::ptr_eq(present, service))
            }
            StateChange::Node { node, deleted: false } => {
                self.nodes.get(&node.id).is_some_and(|present| Arc::ptr_eq(present, node))
            }
            StateChange::Settings(settings) => Arc::ptr_eq(&self.settings, settings),
            StateChange::Service { .. }
            | StateChange::Node { .. }
            | StateChange::Instance { .. }
            | StateChange::Event(_) => true,
        })
    }

    /// This state, but with the services, nodes and settings of these changes as they were then.
    #[must_use]
    pub fn with(&self, changes: &[StateChange]) -> Self {
        let mut state = self.clone();
        for change in changes {
            match change {
                StateChange::Service { service, deleted: false } => {
                    state.services.insert(service.id, service.clone());
                }
                StateChange::Node { node, deleted: false } => {
                    state.nodes.insert(node.id, node.clone());
                }
                StateChange::Settings(settings) => state.settings = settings.clone(),
                // Instances are shown in their current state, and deleted objects stay deleted.
                StateChange::Service { .. }
                | StateChange::Node { .. }
                | StateChange::Instance { .. }
                | StateChange::Event(_) => {}
            }
        }
        state
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        CommandKind,
        testing::{Cluster, spec},
    };

    #[test]
    fn a_later_change_of_the_same_object_is_undone_for_display() {
        let mut cluster = Cluster::new(0);
        let (web, db) = (cluster.create(spec("web")), cluster.create(spec("db")));
        let mut scale = |id, replicas| {
            let kind = CommandKind::ScaleService { id, expected: None, replicas, stops: true };
            (cluster.apply(kind).changes, cluster.state.clone())
        };
        let (changes, scaled) = scale(web, 5);
        assert!(scaled.is_as_left_by(&changes));
        let (_, other) = scale(db, 6);
        assert!(other.is_as_left_by(&changes));
        let (_, again) = scale(web, 7);
        assert!(!again.is_as_left_by(&changes));
        let replicas = |id| again.with(&changes).service(id).and_then(|service| service.spec.replicas());
        assert_eq!((replicas(web), replicas(db)), (Some(5), Some(6)));
    }
}
