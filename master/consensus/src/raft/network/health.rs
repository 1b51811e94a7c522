//! The health of the masters. The leader assesses it for each heartbeat and sends it along, so that every master can
//! report it without waiting for another one.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

use super::round_trip::MAX_AGE;

/// A member lags if it takes this long to store a committed entry.
const MAX_LAG: Duration = Duration::from_secs(10);

/// Heartbeats carry these numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberHealth {
    Healthy = 1,
    Lagging = 2,
    Unreachable = 3,
}

/// What the leader knows about a member.
#[derive(Debug, Clone, Copy)]
pub struct MemberProgress {
    pub id: u64,
    pub responds: bool,
    /// The last index that it has stored.
    pub matched: u64,
}

/// The latest assessment that this master has made or received.
#[derive(Debug, Default)]
pub struct HealthAssessment {
    members: BTreeMap<u64, MemberHealth>,
    at: Option<Instant>,
    /// On the leader: the committed index that each member must reach next, and since when.
    targets: BTreeMap<u64, (u64, Instant)>,
}

impl HealthAssessment {
    pub fn of(&self, id: u64, now: Instant) -> Option<MemberHealth> {
        self.at.filter(|at| now.duration_since(*at) < MAX_AGE)?;
        self.members.get(&id).copied()
    }

    pub fn next(&self, members: &[MemberProgress], committed: u64, now: Instant) -> Self {
        let mut next = Self { at: Some(now), ..Self::default() };
        for &MemberProgress { id, responds, matched } in members {
            let previous = self.of(id, now).and(self.targets.get(&id).copied());
            let (index, since) = previous.filter(|(index, _)| matched < *index).unwrap_or((committed, now));
            let health = match (responds, now.duration_since(since) < MAX_LAG) {
                (true, true) => MemberHealth::Healthy,
                (true, false) => MemberHealth::Lagging,
                (false, _) => MemberHealth::Unreachable,
            };
            next.members.insert(id, health);
            next.targets.insert(id, (index, since));
        }
        next
    }

    pub fn encode(&self) -> String {
        Vec::from_iter(self.members.iter().map(|(id, health)| format!("{id}={}", *health as u8))).join(",")
    }

    /// Skips values that a later release has added.
    pub fn decode(header: &str, now: Instant) -> Self {
        let entry = |entry: &str| -> Option<(u64, MemberHealth)> {
            let (id, number) = entry.split_once('=')?;
            let known = [MemberHealth::Healthy, MemberHealth::Lagging, MemberHealth::Unreachable];
            Some((id.parse().ok()?, known.into_iter().find(|one| number.parse::<u8>() == Ok(*one as u8))?))
        };
        Self { members: header.split(',').filter_map(entry).collect(), at: Some(now), ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        MemberHealth::{Healthy, Lagging, Unreachable},
        *,
    };

    #[test]
    fn followers_learn_which_members_are_stuck_or_unreachable() {
        let (mut leader, mut now) = (HealthAssessment::default(), Instant::now());
        for committed in 1..=20 {
            // Under load, even a healthy member is always slightly behind.
            let members = [(1, true, committed - 1), (2, true, 3), (3, false, 3)]
                .map(|(id, responds, matched)| MemberProgress { id, responds, matched });
            now += Duration::from_secs(1);
            leader = leader.next(&members, committed, now);
        }
        let follower = HealthAssessment::decode(&(leader.encode() + ",4=9"), now);
        let known = [1, 2, 3, 4].map(|id| follower.of(id, now));
        assert_eq!(known, [Some(Healthy), Some(Lagging), Some(Unreachable), None]);
        assert_eq!(follower.of(1, now + MAX_AGE), None);
    }
}
