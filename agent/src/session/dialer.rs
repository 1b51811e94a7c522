//! Chooses the next master to connect to, and the delay before connecting. Pure: the random number is an argument.
//!
//! Invariant: every known master is tried in turn before the backoff grows long. A redirect to the leader is followed
//! immediately, but only a few times in a row. The backoff uses full jitter, so that thousands of agents do not
//! reconnect at the same moment. The configured masters are never dropped from the list.

use std::time::Duration;

/// The maximum delay after a session closes: short, but jittered so that agents spread out.
const FIRST: Duration = Duration::from_millis(100);
const BASE: Duration = Duration::from_millis(100);
/// The maximum backoff while no master responds.
const LONGEST: Duration = Duration::from_secs(5);
/// The maximum backoff while masters respond but have no leader. An election takes about a second.
const LONGEST_ELECTION: Duration = Duration::from_secs(1);
/// The maximum number of consecutive redirects to follow, because masters may redirect to each other in a loop.
const REDIRECTS: u32 = 3;
/// The maximum number of addresses learned from masters.
const MAX_LEARNED: usize = 64;

#[derive(Debug, Clone, Default)]
pub(crate) struct Dialer {
    configured: Vec<String>,
    learned: Vec<String>,
    /// The leader's address, as a master reported it.
    hint: Option<String>,
    /// Position of the next address.
    next: usize,
    /// The number of connection attempts since the last Welcome, excluding redirects.
    dialled: u32,
    redirects: u32,
    /// A master responded in this round.
    answered: bool,
    /// A session has just closed, possibly along with the sessions of all other agents.
    first: bool,
}

/// The next connection attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Dial {
    pub(crate) address: String,
    pub(crate) wait: Duration,
}

impl Dialer {
    /// `dice` is a random number in 0..1 that chooses which master to try first.
    pub(crate) fn new(configured: Vec<String>, dice: f64) -> Self {
        Self { next: scale(configured.len(), dice), configured, ..Self::default() }
    }

    /// `dice` is a random number in 0..1 for the jitter.
    pub(crate) fn next(&mut self, dice: f64) -> Dial {
        if let Some(address) = self.hint.take() {
            let wait = if std::mem::take(&mut self.first) { FIRST } else { Duration::ZERO };
            return Dial { address, wait: wait.mul_f64(dice.clamp(0.0, 1.0)) };
        }
        let count = self.configured.len() + self.learned.len();
        let address = self.configured.iter().chain(&self.learned).nth(self.next % count.max(1));
        let address = address.cloned().unwrap_or_default();
        self.next = (self.next + 1) % count.max(1);
        let wait = self.wait(count).mul_f64(dice.clamp(0.0, 1.0));
        self.dialled = self.dialled.saturating_add(1);
        self.first = false;
        Dial { address, wait }
    }

    fn wait(&self, count: usize) -> Duration {
        if self.first {
            return FIRST;
        }
        let count = u32::try_from(count).unwrap_or(u32::MAX).max(1);
        let (longest, doublings) = if self.answered {
            (LONGEST_ELECTION, self.dialled)
        } else if self.dialled < count {
            return Duration::ZERO;
        } else {
            (LONGEST, self.dialled / count)
        };
        BASE.saturating_mul(1u32.checked_shl(doublings).unwrap_or(u32::MAX)).min(longest)
    }

    /// Records that a master responded that it is not the leader.
    pub(crate) fn redirected(&mut self, leader: &str, masters: Vec<String>) {
        self.learn(masters);
        self.answered = true;
        self.redirects += 1;
        if !leader.is_empty() && !self.redirects.is_multiple_of(REDIRECTS + 1) {
            self.hint = Some(leader.to_owned());
        }
    }

    /// Records that no master responded at this address.
    pub(crate) fn failed(&mut self) {
        self.answered = false;
    }

    /// Moves a master to the end of the round, because connecting to a dead machine takes a whole timeout.
    pub(crate) fn try_last(&mut self, address: &str) {
        let position = self.configured.iter().chain(&self.learned).position(|known| known == address);
        self.next = position.map_or(self.next, |position| position + 1);
    }

    /// Records that a leader accepted the session. After the session closes, dialing starts over.
    pub(crate) fn welcomed(&mut self, masters: Vec<String>) {
        self.learn(masters);
        self.dialled = 0;
        self.redirects = 0;
        self.answered = false;
        self.first = true;
    }

    /// Replaces the learned addresses.
    pub(crate) fn learn(&mut self, mut masters: Vec<String>) {
        if masters.is_empty() {
            return;
        }
        masters.retain(|master| !master.is_empty() && !self.configured.contains(master));
        masters.truncate(MAX_LEARNED);
        self.learned = masters;
    }
}

#[allow(clippy::cast_precision_loss, clippy::cast_possible_truncation, clippy::cast_sign_loss)]
fn scale(count: usize, dice: f64) -> usize {
    // In 0..count, both far below the limits of f64 and usize.
    (count as f64 * dice.clamp(0.0, 1.0)) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    fn masters(names: &[&str]) -> Vec<String> {
        names.iter().map(ToString::to_string).collect()
    }

    fn dial(dialer: &mut Dialer) -> (String, u64) {
        let Dial { address, wait } = dialer.next(1.0);
        (address, u64::try_from(wait.as_millis()).unwrap())
    }

    #[test]
    fn every_master_is_tried_before_exponential_backoff() {
        let mut dialer = Dialer::new(masters(&["a", "b", "c"]), 0.0);
        let mut seen = Vec::new();
        for _ in 0..24 {
            seen.push(dial(&mut dialer));
            dialer.failed();
        }
        assert_eq!(seen[..3], [("a".into(), 0), ("b".into(), 0), ("c".into(), 0)]);
        assert_eq!(seen[3..6], [("a".into(), 200), ("b".into(), 200), ("c".into(), 200)]);
        assert_eq!(seen[6].1, 400);
        assert_eq!(seen[23].1, 5000);
    }

    #[test]
    fn redirect_to_the_leader_is_followed_immediately() {
        let mut dialer = Dialer::new(masters(&["a", "b", "c"]), 0.0);
        dial(&mut dialer);
        dialer.redirected("c", masters(&["a", "b", "c", "d"]));
        assert_eq!(dial(&mut dialer), ("c".to_owned(), 0));
        dialer.failed();
        assert_eq!(dial(&mut dialer), ("b".to_owned(), 0), "and then the others");
        dialer.welcomed(Vec::new());
        dialer.redirected("c", Vec::new());
        assert_eq!(dial(&mut dialer), ("c".to_owned(), 100), "a leader that steps down sends all at once");
    }

    #[test]
    fn a_silent_leader_is_tried_last() {
        let mut dialer = Dialer::new(masters(&["a"]), 0.0);
        dialer.welcomed(masters(&["a", "b", "c"]));
        for (silent, round) in [("a", ["b", "c", "a"]), ("c", ["a", "b", "c"])] {
            dialer.try_last(silent);
            assert_eq!([(); 3].map(|()| dial(&mut dialer).0), round);
        }
    }

    #[test]
    fn redirect_loop_triggers_backoff() {
        let mut dialer = Dialer::new(masters(&["a", "b"]), 0.0);
        let mut waited = 0;
        for _ in 0..100 {
            let (address, wait) = dial(&mut dialer);
            waited += wait;
            dialer.redirected(if address == "a" { "b" } else { "a" }, Vec::new());
        }
        assert!(waited > 10_000, "{waited}");
    }

    #[test]
    fn backoff_stays_short_during_an_election() {
        let mut dialer = Dialer::new(masters(&["a", "b", "c"]), 0.0);
        dialer.welcomed(Vec::new());
        assert_eq!(dial(&mut dialer), ("a".to_owned(), 100));
        dialer.failed();
        assert_eq!(dial(&mut dialer), ("b".to_owned(), 0), "the leader is gone, the next at once");
        for wait in [400, 800, 1000, 1000] {
            dialer.redirected("", Vec::new());
            assert_eq!(dial(&mut dialer).1, wait);
        }
    }

    #[test]
    fn learned_masters_are_dialed_and_configured_ones_are_kept() {
        let mut dialer = Dialer::new(masters(&["a"]), 0.0);
        dialer.welcomed(masters(&["a", "b"]));
        let addresses: Vec<_> = (0..4).map(|_| dial(&mut dialer).0).collect();
        assert_eq!(addresses, ["a", "b", "a", "b"]);
        dialer.welcomed(masters(&["c"]));
        let addresses: Vec<_> = (0..4).map(|_| dial(&mut dialer).0).collect();
        assert_eq!(addresses, ["a", "c", "a", "c"]);
    }

    #[test]
    fn agents_spread_over_the_masters() {
        let first = |dice| Dialer::new(masters(&["a", "b", "c"]), dice).next(0.0).address;
        assert_eq!([first(0.0), first(0.4), first(0.9), first(1.0)], ["a", "b", "c", "a"]);
    }
}
