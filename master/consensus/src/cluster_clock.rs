//! The cluster's time, which tolerates a wrong wall clock on a minority of the masters.
//!
//! See `skein_os::clock` for the clock of this machine.

use std::time::Duration;

use parking_lot::Mutex;
use skein_common::Timestamp;
use skein_os::clock::{SET, now};
use tokio::time::Instant;

/// The cluster follows a clock that was set forward only after this time, so a clock that jumps and returns has no
/// effect.
const SET_FOR: Duration = Duration::from_secs(60);
/// A master learns the other masters' clocks within this time after startup.
const JUST_STARTED: Duration = Duration::from_secs(60);

/// The cluster's time, as computed by one master.
///
/// It advances with this machine's monotonic clock and is kept within the median of the masters' wall clocks
/// ([`median_clocks`]), with two exceptions:
/// - If the wall clocks suddenly jump ahead, they are ignored for a minute.
/// - If the latest applied command is ahead of the wall clocks, time advances from there at nine tenths of its speed
///   until they have caught up. It neither steps back nor stops, so timeouts still expire and rates are nearly correct.
///
/// A master that has just started knows only its own clock, which may be the wrong one. It reevaluates the time
/// whenever it learns another master's clock. So does a master that has followed its own clock for longer.
#[derive(Debug, Default)]
pub struct ClusterClock(Mutex<ClockState>);

#[derive(Debug, Default)]
struct ClockState {
    /// Set while cluster time is ahead of the wall clocks: a cluster time, and the instant at which it was valid.
    ahead: Option<(Timestamp, Instant)>,
    /// The last accepted wall-clock time, and when it was accepted.
    believed: Option<(Timestamp, Instant)>,
    /// When the wall clocks were first seen ahead of the accepted time.
    set_at: Option<Instant>,
    /// When this master first read the cluster time.
    began: Option<Instant>,
    /// The largest number of peer clocks that were known at the same time; 0 while no peer has confirmed the time.
    others: usize,
}

/// Returns the two median clocks, the earlier one first. With an odd number of clocks both are the same.
fn median_clocks(own: Timestamp, others: &[Timestamp]) -> (Timestamp, Timestamp) {
    let mut all = [&[own][..], others].concat();
    all.sort_unstable();
    (all[(all.len() - 1) / 2], all[all.len() / 2])
}

/// The time that no majority of the known clocks exceeds.
pub fn wall_time(others: &[Timestamp]) -> Timestamp {
    median_clocks(now(), others).1
}

/// The median of the known clocks. If there are two, the time of the latest command decides between them.
pub fn agreed_time(applied: Timestamp, own: Timestamp, others: &[Timestamp]) -> Timestamp {
    let (earlier, later) = median_clocks(own, others);
    applied.clamp(earlier, later)
}

impl ClockState {
    fn accept_wall_time(
        &mut self,
        applied: Timestamp,
        own: Timestamp,
        others: &[Timestamp],
        instant: Instant,
    ) -> Timestamp {
        let (earlier, later) = median_clocks(own, others);
        let has_just_started = instant.duration_since(*self.began.get_or_insert(instant)) < JUST_STARTED;
        if others.len() > self.others && (has_just_started || self.others == 0) {
            (self.believed, self.set_at) = (None, None);
        }
        self.others = self.others.max(others.len());
        let Some((time, since)) = self.believed else {
            let time = agreed_time(applied, own, others);
            self.believed = Some((time, instant));
            return time;
        };
        let elapsed = instant.duration_since(since);
        let expected = time + elapsed;
        let time = expected.clamp(earlier, later);
        // The wall clock and the monotonic clock of a machine drift apart by less than a thousandth.
        if time > expected + SET + elapsed / 1000 {
            let set_at = *self.set_at.get_or_insert_with(|| {
                let seconds = time.since(expected).as_secs();
                tracing::warn!(
                    seconds,
                    "the clock was set forward; the cluster will adopt the new time if it persists for a minute"
                );
                instant
            });
            if instant.duration_since(set_at) < SET_FOR {
                return expected;
            }
        }
        if others.is_empty() && time.since(expected).max(expected.since(time)) > SET {
            self.others = 0;
        }
        self.set_at = None;
        self.believed = Some((time, instant));
        time
    }
}

impl ClusterClock {
    /// `applied` is the time of the latest applied command, and `others` are the known clocks of the other masters.
    #[must_use]
    pub fn now(&self, applied: Timestamp, others: &[Timestamp]) -> Timestamp {
        self.at(applied, now(), others, Instant::now())
    }

    fn at(&self, applied: Timestamp, own: Timestamp, others: &[Timestamp], instant: Instant) -> Timestamp {
        let mut reading = self.0.lock();
        let wall = reading.accept_wall_time(applied, own, others, instant);
        // The state's time was reset. A small difference only means that the caller has read an earlier state.
        reading.ahead = reading.ahead.filter(|(time, _)| time.since(applied) < SET);
        let slow = reading.ahead.map(|(time, since)| time + instant.duration_since(since) * 9 / 10);
        if wall >= slow.map_or(applied, |slow| slow.max(applied)) {
            reading.ahead = None;
            return wall;
        }
        match slow.filter(|slow| *slow >= applied) {
            Some(slow) => slow,
            None => {
                reading.ahead = Some((applied, instant));
                applied
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_wrong_clock_does_not_change_the_agreed_time() {
        let (right, month) = (Timestamp::from_unix_ms(1_800_000_000_000), Duration::from_hours(720));
        for wrong in [right + month, right - month] {
            assert_eq!(agreed_time(right, wrong, &[right, right]), right);
            assert_eq!(agreed_time(right, wrong, &[right]), right);
            assert_eq!(agreed_time(right, right, &[wrong]), right);
            assert_eq!(agreed_time(wrong, right, &[]), right, "the only clock was corrected");
        }
    }

    #[test]
    fn cluster_time_slews_when_ahead_of_the_wall_clock() {
        let (clock, start, began) =
            (ClusterClock::default(), Timestamp::from_unix_ms(1_000_000), Instant::now());
        let after = |seconds| Duration::from_secs(seconds);
        let at = |applied, seconds| {
            let wall = start + after(seconds);
            clock.at(start + after(applied), wall, &[], began + after(seconds))
        };
        // Seconds since the start: time of the latest command, wall clock, expected cluster time.
        for (applied, wall, expected) in [
            (0, 1, 1),
            (3_600, 10, 3_600),
            (3_600, 110, 3_690),
            // Commands that are applied now carry this cluster time.
            (3_690, 210, 3_780),
            (9_000, 310, 9_000),
            (9_000, 80_310, 81_000),
            (9_000, 87_210, 87_210),
            (87_210, 87_211, 87_211),
            // A reset.
            (99_000, 87_212, 99_000),
            (87_212, 87_213, 87_213),
        ] {
            assert_eq!(at(applied, wall), start + after(expected), "{applied} applied at {wall}");
        }
    }

    #[test]
    fn median_ignores_one_skewed_clock_of_three() {
        let year = 8_760;
        let at = |hours| Timestamp::from_unix_ms(1_800_000_000_000) + Duration::from_hours(hours);
        // Hours: this master's clock, the other masters' clocks, and the expected two medians.
        for (own, others, expected) in [
            (year, &[5, 5][..], (5, 5)),
            (0, &[5, 5], (5, 5)),
            (5, &[year, 0], (5, 5)),
            (year, &[5], (5, year)),
            (5, &[], (5, 5)),
        ] {
            let clocks: Vec<_> = others.iter().map(|hours| at(*hours)).collect();
            let found = median_clocks(at(own), &clocks);
            assert_eq!(found, (at(expected.0), at(expected.1)), "{own} {others:?}");
        }
    }

    #[test]
    fn with_two_clocks_the_one_nearest_cluster_time_wins() {
        let (start, began) = (Timestamp::from_unix_ms(1_000_000), Instant::now());
        let (second, year) = (Duration::from_secs(1), Duration::from_hours(8_760));
        let clock = ClusterClock::default();
        for passed in [1, 2, 600] {
            let now = start + second * passed;
            assert_eq!(clock.at(start, now, &[now + year], began + second * passed), now);
        }
    }

    #[test]
    fn skewed_master_corrects_its_time_from_peer_clocks() {
        let (start, began) = (Timestamp::from_unix_ms(1_800_000_000_000), Instant::now());
        let (second, day) = (Duration::from_secs(1), Duration::from_hours(24));
        for own in [start + day, start - day] {
            let clock = ClusterClock::default();
            // The last command is two years old.
            let at = |others: &[_], passed| clock.at(start - 730 * day, own + passed, others, began + passed);
            assert_eq!(at(&[], Duration::ZERO), own);
            let earlier = own.min(start);
            assert_eq!(at(&[start + second], second), earlier + second, "of two clocks the earlier one");
            assert_eq!(at(&[start + 2 * second, start + 2 * second], 2 * second), start + 2 * second);
        }
    }

    #[test]
    fn transient_clock_jump_is_ignored() {
        let (clock, start, began) =
            (ClusterClock::default(), Timestamp::from_unix_ms(1_000_000), Instant::now());
        let after = |seconds| Duration::from_secs(seconds);
        let hour = 3_600;
        // Seconds since the start, how far the clock is ahead, and the expected cluster time.
        for (second, ahead, expected) in [
            (0, 0, 0),
            (10, hour, 10),
            (12, hour, 12),
            (13, 0, 13),
            (20, hour, 20),
            (79, hour, 79),
            // For example after a machine was suspended.
            (80, hour, hour + 80),
            (81, hour, hour + 81),
        ] {
            let wall = start + after(second + ahead);
            assert_eq!(
                clock.at(start, wall, &[], began + after(second)),
                start + after(expected),
                "at {second} s"
            );
        }
    }

    #[test]
    fn a_master_that_was_alone_does_not_keep_its_wrong_time() {
        let (start, began) = (Timestamp::from_unix_ms(1_800_000_000_000), Instant::now());
        let (minute, day) = (Duration::from_mins(1), Duration::from_hours(24));
        for had_peer in [false, true] {
            let clock = ClusterClock::default();
            if had_peer {
                assert_eq!(clock.at(start, start, &[start], began), start);
            }
            let at = |others: &[_], passed| clock.at(start, start + day + passed, others, began + passed);
            at(&[], minute);
            assert_eq!(at(&[], 3 * minute), start + day + 3 * minute);
            assert_eq!(at(&[start + 4 * minute], 4 * minute), start + 4 * minute, "{had_peer}");
        }
    }
}
