//! Keeps a command out of the log unless every master supports it. This matters during a rolling upgrade.
//!
//! Invariant: no master proposes a command above the cluster's feature level. Every member, including learners,
//! supports that level.
//!
//! See `skein-master-state` for the level that each command requires, and `master/src/controllers/upgrade.rs` for when
//! the level is raised.

use std::time::Duration;

use futures_util::{future::BoxFuture, future::join_all};
use skein_master_state::{Command, FeatureLevel, command::required_level};
use tokio::time::timeout;

use super::{ProposeError, Role, Store, StoreInner, UpgradeBlocker};
use crate::raft::version::MasterVersion;

/// Timeout for querying a master's version. `skein cluster status` waits one second in total.
const ANSWER_WITHIN: Duration = Duration::from_millis(600);

/// Which version a member of the cluster runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberVersion {
    pub name: String,
    pub is_voter: bool,
    /// `None` if the member is unreachable.
    pub version: Option<MasterVersion>,
}

/// The first reason why not all members can use this level.
fn obstacle(members: &[MemberVersion], needed: FeatureLevel, delay: Duration) -> UpgradeBlocker {
    let earlier = members.iter().find_map(|member| {
        let version = member.version.clone().filter(|version| version.level < needed)?;
        Some(UpgradeBlocker::Earlier { master: member.name.clone(), version })
    });
    let silent = || {
        let member = members.iter().find(|member| member.version.is_none())?;
        Some(UpgradeBlocker::Silent { master: member.name.clone() })
    };
    earlier.or_else(silent).unwrap_or(UpgradeBlocker::Recent { delay })
}

impl Store {
    /// The version of this master.
    #[must_use]
    pub fn version(&self) -> &MasterVersion {
        &self.0.version
    }

    /// How long all masters must have supported a level before the cluster is upgraded to it.
    #[must_use]
    pub fn upgrade_delay(&self) -> Duration {
        self.0.upgrade_delay
    }

    /// Queries the version of every member.
    pub fn versions(&self) -> BoxFuture<'_, Vec<MemberVersion>> {
        Box::pin(async move {
            let members = self.status().members;
            let asked = members.into_iter().map(async |member| {
                let version = self.0.version_of(member.id).await;
                MemberVersion { name: member.name, is_voter: member.role == Role::Voter, version }
            });
            join_all(asked).await
        })
    }

    /// What blocks raising the cluster to this master's feature level; `None` if it is already there.
    pub async fn upgrade_waits_for(&self) -> Option<UpgradeBlocker> {
        let (state, newest) = (self.snapshot(), self.0.version.level);
        if state.cluster_id().is_none() || state.level() >= newest {
            return None;
        }
        Some(obstacle(&self.versions().await, newest, self.0.upgrade_delay))
    }

    /// Whether all masters support this command. Controllers check this before they use a new feature, and wait until
    /// it is supported.
    #[must_use]
    pub fn allows(&self, command: &Command) -> bool {
        required_level(command) <= self.snapshot().level()
    }

    /// Rejects a command that some master does not support.
    pub async fn check_level(&self, command: &Command) -> Result<(), ProposeError> {
        self.require(required_level(command)).await
    }

    /// Rejects a request whose commands would be rejected, before they are known.
    pub async fn require(&self, level: FeatureLevel) -> Result<(), ProposeError> {
        if self.0.published.state.load().level() >= level {
            return Ok(());
        }
        if !self.reaches_floor().await {
            let leader = self.0.leadership.borrow().leader.as_ref().map(|leader| leader.name.clone());
            return Err(ProposeError::NoLeader { leader });
        }
        if self.snapshot().level() >= level {
            return Ok(());
        }
        let obstacle = obstacle(&self.versions().await, level, self.0.upgrade_delay);
        Err(ProposeError::NeedsUpgrade { version: level.version(), obstacle })
    }
}

impl StoreInner {
    async fn version_of(&self, member: u64) -> Option<MasterVersion> {
        if member == self.identity.id() {
            return Some(self.version.clone());
        }
        timeout(ANSWER_WITHIN, self.peer(member)?.version()).await.ok()?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upgrade_blocker_message_includes_master_and_remedy() {
        let newest = || Some(MasterVersion { version: "0.8.0".to_owned(), level: FeatureLevel::EIGHTH });
        let earlier = || Some(MasterVersion { version: "0.7.0".to_owned(), level: FeatureLevel::SEVENTH });
        let cases = [
            ([newest(), earlier(), None], "m2 runs 0.7.0: upgrade it"),
            (
                [newest(), newest(), None],
                "m3 is unreachable: start it, or remove it with skein cluster remove-master m3",
            ),
            (
                [newest(), newest(), newest()],
                "the masters were upgraded less than 10m ago and can still be downgraded to the \
             previous version",
            ),
        ];
        for (versions, expected) in cases {
            let members = ["m1", "m2", "m3"].map(str::to_owned).into_iter().zip(versions);
            let members: Vec<_> =
                members.map(|(name, version)| MemberVersion { name, is_voter: true, version }).collect();
            let found = obstacle(&members, FeatureLevel::EIGHTH, Duration::from_mins(10));
            assert_eq!(found.to_string(), expected);
        }
    }
}
