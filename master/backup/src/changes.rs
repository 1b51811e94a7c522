//! Decides when a change of the state needs a backup before the next scheduled one.
//!
//! Invariant: only what users declare counts, so instances, autoscaling and alerts never cause a backup.

use std::{sync::Arc, time::Duration};

use skein_common::{
    ConfigId, Revision,
    access::{Digest, User},
    placement::constraint::POOL_LABEL,
};
use skein_master_state::{
    ClusterState,
    access::{AccessState, Secret, Token, TokenKind},
};

/// The commands of one script usually share a backup.
const DELAY: Duration = Duration::from_secs(20);
/// Each backup writes, reads and checks the whole state.
const MIN_INTERVAL: Duration = Duration::from_mins(1);

/// Differs between two states if a user has changed one of these objects in between.
#[derive(Debug, PartialEq)]
struct Declarations {
    revisions: Vec<Revision>,
    configs: Vec<ConfigId>,
    networks: Vec<String>,
    users: Vec<Arc<User>>,
    tokens: Vec<Arc<Token>>,
    secrets: Vec<Arc<Secret>>,
    cluster_key: Option<Digest>,
}

impl Declarations {
    fn of(state: &ClusterState) -> Self {
        let services = state.services().filter(|one| one.owner.is_none()).map(|one| one.user_revision);
        let nodes = state.nodes().filter(|one| one.label(POOL_LABEL).is_none()).map(|one| one.user_revision);
        let pools = state.pools().map(|one| one.user_revision);
        let settings = [state.settings().modified_revision, state.alerts().modified_revision()];
        let AccessState { users, tokens, secrets, cluster_key, .. } = state.access();
        // Pools create join tokens automatically.
        let tokens = tokens.created_after(None).filter(|one| !matches!(one.kind, TokenKind::Node { .. }));
        Self {
            revisions: services.chain(nodes).chain(pools).chain(settings).collect(),
            configs: state.configs().map(|one| one.id).collect(),
            networks: state.networks().into_keys().collect(),
            users: users.values().cloned().collect(),
            tokens: tokens.cloned().collect(),
            secrets: secrets.values().cloned().collect(),
            cluster_key: *cluster_key,
        }
    }
}

/// Times are monotonic. A new watch counts the state as changed, because the latest backup may be from another leader.
#[derive(Debug, Default)]
pub struct ChangeWatch {
    saved: Option<Declarations>,
    not_before: Duration,
    changed_at: Option<Duration>,
}

impl ChangeWatch {
    /// A backup that started at `now` contains this state, or a later one.
    pub fn record_backup(&mut self, state: &ClusterState, now: Duration) {
        *self =
            Self { saved: Some(Declarations::of(state)), not_before: now + MIN_INTERVAL, changed_at: None };
    }

    /// Further changes do not postpone the backup.
    pub fn is_backup_due(&mut self, state: &ClusterState, now: Duration) -> bool {
        if self.changed_at.is_none() && self.saved != Some(Declarations::of(state)) {
            self.changed_at = Some(now);
        }
        self.changed_at.is_some_and(|at| self.not_before.max(at + DELAY) <= now)
    }
}

#[cfg(test)]
mod tests {
    use skein_master_planner::testing::{Cluster, Planning as _, replicated};

    use super::*;

    #[test]
    fn only_changes_by_users_cause_backups_and_at_most_one_per_minute() {
        let (mut cluster, mut watch) = (Cluster::new(2), ChangeWatch::default());
        let web = cluster.create(replicated("web", 1));
        let mut backups = Vec::new();
        for second in (0..600).step_by(10) {
            match second {
                200..=290 => cluster.scale(web, second),
                400 => cluster.scale(web, 1),
                500 => cluster.settle(),
                _ => {}
            }
            let now = Duration::from_secs(second.into());
            if watch.is_backup_due(&cluster.state, now) {
                watch.record_backup(&cluster.state, now);
                backups.push(second);
            }
        }
        assert_eq!(backups, [20, 220, 280, 340, 420]);
    }
}
