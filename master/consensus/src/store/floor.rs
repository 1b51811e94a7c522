//! Brings the data of an earlier release to [`FeatureLevel::FLOOR`], and refuses to work with masters below it.
//!
//! Invariant: no command is proposed on a state below the floor, and no linearizable read returns one. The code outside
//! `skein-master-state` therefore never meets the rules of earlier releases.
//!
//! See `compaction.rs` for the snapshot that follows, and `upgrade.rs` for the levels above the floor.

use std::{error::Error, time::Duration};

use skein_master_state::{Command, CommandKind, FeatureLevel, command::Actor};
use tokio::time::timeout;

use super::{MemberVersion, Store, propose::LEADER_TIMEOUT};
use crate::raft::version::MasterVersion;

const RETRY_AFTER: Duration = Duration::from_millis(200);

/// A member that cannot work with this build.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{name} runs {version}: upgrade all masters to {floor} first, or stop them all and upgrade them together",
    floor = FeatureLevel::FLOOR.version()
)]
pub struct OutdatedMaster {
    name: String,
    version: MasterVersion,
}

/// Whether the cluster can be raised to the floor. A master below it exits on that command, so the others must be a
/// majority without those that have not responded.
fn may_migrate(members: &[MemberVersion]) -> Result<bool, OutdatedMaster> {
    for MemberVersion { name, version, .. } in members {
        if let Some(version) = version.clone().filter(|version| version.level < FeatureLevel::FLOOR) {
            return Err(OutdatedMaster { name: name.clone(), version });
        }
    }
    let voters = members.iter().filter(|member| member.is_voter);
    Ok(2 * voters.clone().filter(|voter| voter.version.is_some()).count() > voters.count())
}

impl Store {
    /// Fails the start itself, so that a script which upgrades one master at a time stops at the first.
    pub(super) async fn check_members(&self) -> Result<(), OutdatedMaster> {
        if self.snapshot().needs_migration() {
            may_migrate(&self.versions().await)?;
        }
        Ok(())
    }

    /// Runs until the cluster has reached the floor. A follower also migrates, because a leader of the last release would
    /// first wait for its upgrade delay.
    pub(super) async fn migrate(self) {
        let migration = async {
            while !self.reaches_floor_within(RETRY_AFTER).await {
                match may_migrate(&self.versions().await) {
                    Ok(is_safe) if !(is_safe && self.snapshot().needs_migration()) => {}
                    // This master may only lag behind a cluster that is already migrated.
                    _ if self.catch_up().await.is_ok() && self.is_at_floor() => {}
                    Ok(_) => self.raise_to_floor().await,
                    Err(outdated) => return self.0.fatal.call(&outdated.to_string()),
                }
            }
        };
        self.0.stop.run_until_cancelled(migration).await;
    }

    async fn raise_to_floor(&self) {
        let kind = CommandKind::RaiseLevel { level: FeatureLevel::FLOOR };
        match self.propose(Command::by(Actor::Controller("upgrade".to_owned()), kind)).await {
            Ok(_) => tracing::info!("migrated the state of an earlier release"),
            Err(error) => tracing::debug!(error = &error as &dyn Error, "the state is not migrated yet"),
        }
    }

    fn is_at_floor(&self) -> bool {
        self.0.published.state.load().level() >= FeatureLevel::FLOOR
    }

    /// Waits as long as for an election. A new cluster reaches the floor when it is formed.
    pub(super) async fn reaches_floor(&self) -> bool {
        self.is_at_floor() || self.reaches_floor_within(LEADER_TIMEOUT).await
    }

    async fn reaches_floor_within(&self, limit: Duration) -> bool {
        let _ = timeout(limit, self.changed().wait_for(|_| self.is_at_floor())).await;
        self.is_at_floor()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn migration_needs_a_majority_of_current_voters_and_no_outdated_master() {
        let (old, floor) = (Some(FeatureLevel::SIXTH), Some(FeatureLevel::FLOOR));
        let decide = |levels: [Option<FeatureLevel>; 4]| {
            let members = (1..).zip(levels).map(|(number, level)| MemberVersion {
                name: format!("m{number}"),
                is_voter: number < 4,
                version: level.map(|level| MasterVersion { version: level.version().to_owned(), level }),
            });
            may_migrate(&members.collect::<Vec<_>>()).map_err(|outdated| outdated.name)
        };
        assert_eq!(decide([floor, floor, None, None]), Ok(true));
        assert_eq!(decide([floor, None, None, floor]), Ok(false));
        assert_eq!(decide([floor, floor, old, None]), Err("m3".to_owned()));
        assert_eq!(decide([floor, floor, floor, old]), Err("m4".to_owned()));
    }
}
