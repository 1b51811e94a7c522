//! Raises the cluster's feature level once all masters support a higher one.
//!
//! Invariant: the level is raised only if every member has just confirmed that it supports the new level, and all of
//! them have supported it for a waiting period. Until then a master can be downgraded to the previous version. A new
//! leader restarts the waiting period.
//!
//! See `master/consensus` for how commands above the level are handled.

use std::{error::Error, time::Duration};

use skein_master_consensus::store::{MemberVersion, Store};
use skein_master_state::{ClusterState, Command, CommandKind, FeatureLevel, command::Actor};
use tokio::time::{Instant, sleep};

/// Interval between version queries to the other masters. They are queried only while the level can be raised.
const LOOK_EVERY: Duration = Duration::from_secs(1);

pub async fn run(store: Store) {
    let mut support = LevelSupportTimer::default();
    loop {
        if let Some(level) = look(&store, &mut support).await {
            raise(&store, level).await;
        }
        sleep(LOOK_EVERY).await;
    }
}

async fn look(store: &Store, support: &mut LevelSupportTimer) -> Option<FeatureLevel> {
    let state = store.snapshot();
    if state.level() >= store.version().level {
        return None;
    }
    let delay = if is_unused(&state) { Duration::ZERO } else { store.upgrade_delay() };
    support.look(&store.versions().await, state.level(), delay, Instant::now())
}

/// Whether the cluster is empty, so that a master running an earlier version has nothing to lose.
fn is_unused(state: &ClusterState) -> bool {
    state.node_count() == 0 && state.services().next().is_none()
}

async fn raise(store: &Store, level: FeatureLevel) {
    let command = Command::by(Actor::Controller("upgrade".to_owned()), CommandKind::RaiseLevel { level });
    match store.propose(command).await {
        Ok(_) => tracing::info!(%level, version = level.version(), "all masters are upgraded"),
        Err(error) => {
            tracing::debug!(error = &error as &dyn Error, "the feature level has not been raised yet");
        }
    }
}

/// The highest level that all members support. [`FeatureLevel::FIRST`] if one of them is unreachable.
#[must_use]
pub fn common_level(members: &[MemberVersion]) -> FeatureLevel {
    let levels = members.iter().map(|member| member.version.as_ref().map(|version| version.level));
    levels.min().flatten().unwrap_or_default()
}

/// A level above the cluster's that all members support, and since when they have supported it.
#[derive(Debug, Default)]
struct LevelSupportTimer(Option<(FeatureLevel, Instant)>);

impl LevelSupportTimer {
    /// Returns the level to which the cluster can be raised now.
    fn look(
        &mut self,
        members: &[MemberVersion],
        present: FeatureLevel,
        delay: Duration,
        now: Instant,
    ) -> Option<FeatureLevel> {
        let answers: Vec<_> = members.iter().filter(|member| member.version.is_some()).cloned().collect();
        let (all_answer, level) = (answers.len() == members.len(), common_level(&answers));
        self.0 = match self.0 {
            _ if level <= present => None,
            // A briefly unreachable master does not restart the waiting period. It still blocks the raise, because it
            // may return with an earlier version.
            Some((known, since)) if known == level => Some((known, since)),
            _ => all_answer.then_some((level, now)),
        };
        let (level, since) = self.0?;
        (all_answer && now.duration_since(since) >= delay).then_some(level)
    }
}

#[cfg(test)]
mod tests {
    use skein_master_consensus::raft::version::MasterVersion;

    use super::*;

    const NEW: Option<FeatureLevel> = Some(FeatureLevel::NEWEST);
    const OLD: Option<FeatureLevel> = Some(FeatureLevel::FLOOR);

    fn members(levels: [Option<FeatureLevel>; 3]) -> Vec<MemberVersion> {
        let member = |level: Option<FeatureLevel>| MemberVersion {
            name: "m".to_owned(),
            is_voter: true,
            version: level.map(|level| MasterVersion { version: "x".to_owned(), level }),
        };
        levels.map(member).into()
    }

    #[test]
    fn the_level_is_raised_after_all_masters_support_it_for_the_delay() {
        let (mut support, start) = (LevelSupportTimer::default(), Instant::now());
        for (minute, levels, expected) in [
            (0, [NEW, NEW, OLD], None),
            (1, [NEW, NEW, None], None),
            (2, [NEW, NEW, NEW], None),
            (11, [NEW, NEW, NEW], None),
            // One master is unreachable when the period elapses, and then returns.
            (12, [NEW, None, NEW], None),
            (13, [NEW, NEW, NEW], NEW),
            // One master is downgraded, which restarts the waiting period.
            (14, [NEW, OLD, NEW], None),
            (15, [NEW, NEW, NEW], None),
            (24, [NEW, NEW, NEW], None),
            (25, [NEW, NEW, NEW], NEW),
        ] {
            let now = start + Duration::from_mins(minute);
            let raised = support.look(&members(levels), FeatureLevel::FLOOR, Duration::from_mins(10), now);
            assert_eq!(raised, expected, "minute {minute}");
        }
        assert_eq!(
            support.look(&members([NEW; 3]), FeatureLevel::NEWEST, Duration::ZERO, start),
            None,
            "it has risen"
        );
    }

    #[test]
    fn a_new_cluster_starts_at_the_highest_common_level() {
        for (levels, expected) in [
            ([NEW, NEW, NEW], FeatureLevel::NEWEST),
            ([NEW, OLD, NEW], FeatureLevel::FLOOR),
            ([NEW, None, NEW], FeatureLevel::FIRST),
        ] {
            assert_eq!(common_level(&members(levels)), expected);
        }
        assert_eq!(common_level(&[]), FeatureLevel::FIRST);
    }
}
