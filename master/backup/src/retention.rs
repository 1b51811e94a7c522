//! Selects the scheduled backups to delete.
//!
//! Invariant: the latest backup is always kept, as are the last [`NEWEST`] backups, regardless of the schedule.

use std::collections::BTreeSet;

use skein_common::Timestamp;

/// Number of most recent backups to keep.
pub const NEWEST: usize = 7;
/// Number of hours before the latest backup for which the hour's latest backup is kept, so that a burst of changes does
/// not displace the state from before it.
pub const HOURS: u64 = 24;
/// Number of days for which the day's latest backup is kept. Days without a backup do not count.
pub const DAYS: usize = 7;
/// Number of weeks for which the week's latest backup is kept.
pub const WEEKS: usize = 4;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// Returns the times of the backups that are no longer needed. Days and weeks are in UTC.
#[must_use]
pub fn expired(times: impl IntoIterator<Item = Timestamp>) -> BTreeSet<Timestamp> {
    let times: BTreeSet<Timestamp> = times.into_iter().collect();
    let newest_first: Vec<Timestamp> = times.iter().rev().copied().collect();
    let mut kept: BTreeSet<Timestamp> = newest_first.iter().take(NEWEST).copied().collect();
    let hour = |at: Timestamp| at.unix_ms() / HOUR_MS;
    let recent = newest_first.partition_point(|at| hour(newest_first[0]) < hour(*at) + HOURS);
    kept.extend(newest_of_each(&newest_first[..recent], recent, hour));
    kept.extend(newest_of_each(&newest_first, DAYS, day));
    // 1970 began on a Thursday; weeks begin on Monday.
    kept.extend(newest_of_each(&newest_first, WEEKS, |at| (day(at) + 3) / 7));
    times.difference(&kept).copied().collect()
}

const fn day(at: Timestamp) -> u64 {
    at.unix_ms() / DAY_MS
}

fn newest_of_each(
    newest_first: &[Timestamp],
    count: usize,
    period: impl Fn(Timestamp) -> u64,
) -> Vec<Timestamp> {
    let mut seen = BTreeSet::new();
    let times = newest_first.iter().copied();
    times.filter(|at| seen.len() < count && seen.insert(period(*at))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Hours after Monday, 2026-11-02, at 03:00.
    fn hours(after: u64) -> Timestamp {
        Timestamp::from_unix_ms(1_793_588_400_000 + after * 3_600_000)
    }

    fn kept(times: impl Iterator<Item = u64> + Clone) -> Vec<u64> {
        let expired = expired(times.clone().map(hours));
        times.filter(|time| !expired.contains(&hours(*time))).collect()
    }

    #[test]
    fn of_daily_backups_a_week_and_four_sundays_are_kept() {
        assert_eq!(hours(0).to_string(), "2026-11-02T03:00:00.000Z");
        let days: Vec<u64> = kept((0..40).map(|day| day * 24)).iter().map(|hour| hour / 24).collect();
        assert_eq!(days, [20, 27, 33, 34, 35, 36, 37, 38, 39]);
    }

    #[test]
    fn of_hourly_backups_the_last_ones_and_one_of_each_day_are_kept() {
        // The last backup is that of Sunday, 23:00.
        let end = 7 * 24 - 4;
        let mut expected: Vec<u64> = (0..6).map(|day| day * 24 + 20).collect();
        expected.extend(end - 23..=end);
        assert_eq!(kept(0..=end), expected);
    }

    #[test]
    fn a_burst_of_backups_displaces_none_from_earlier_hours() {
        let earlier = [0, 24, 48, 50].map(hours);
        let burst = (0..30).map(|minute| hours(51) + std::time::Duration::from_mins(minute));
        let expired = expired(burst.chain(earlier));
        assert_eq!((expired.len(), expired.first()), (30 - NEWEST, Some(&hours(51))));
    }

    #[test]
    fn few_backups_are_all_kept() {
        assert_eq!(expired([]), BTreeSet::new());
        assert_eq!(kept([0, 1, 5000].into_iter()), [0, 1, 5000]);
    }
}
