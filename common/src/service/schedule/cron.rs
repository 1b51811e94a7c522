//! Computes the due times of a schedule. Only this module uses the cron and time zone library.
//!
//! Invariant: times are whole seconds. Every calendar has at least one future time.

use croner::{
    Cron,
    parser::{CronParser, Seconds, Year},
};
use jiff::{Zoned, tz::TimeZone, tz::TimeZoneDatabase};

use super::Schedule;
use crate::Timestamp;

/// A cron expression must match some time after this date. Any fixed date would do.
const PROBE: Timestamp = Timestamp::from_unix_ms(1_767_225_600_000);

/// The due times of a schedule.
#[derive(Debug, Clone)]
pub struct CronCalendar {
    cron: Cron,
    zone: TimeZone,
}

/// Why a schedule has no times.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CalendarError {
    #[error("{line:?} is not a valid cron expression: {reason}")]
    Line { line: String, reason: String },
    #[error("{zone:?} is not a time zone: expected an IANA name such as Europe/Berlin")]
    Zone { zone: String },
    #[error("{line:?} never matches any date")]
    Never { line: String },
}

impl CalendarError {
    /// The invalid field of a schedule.
    #[must_use]
    pub const fn field(&self) -> &'static str {
        match self {
            Self::Line { .. } | Self::Never { .. } => "cron",
            Self::Zone { .. } => "time_zone",
        }
    }
}

impl CronCalendar {
    /// # Errors
    /// The expression or the time zone is invalid, or the expression never matches.
    pub fn of(schedule: &Schedule) -> Result<Self, CalendarError> {
        Self::new(&schedule.cron, &schedule.time_zone)
    }

    /// An empty `time_zone` means UTC.
    pub(crate) fn new(line: &str, time_zone: &str) -> Result<Self, CalendarError> {
        let line = line.trim().to_owned();
        let parser = CronParser::builder().seconds(Seconds::Optional).year(Year::Disallowed).build();
        let cron = match parser.parse(&line) {
            Ok(cron) => cron,
            Err(error) => return Err(CalendarError::Line { line, reason: error.to_string() }),
        };
        let zone = match time_zone {
            "" => TimeZone::UTC,
            name => TimeZoneDatabase::bundled()
                .get(name)
                .map_err(|_| CalendarError::Zone { zone: name.to_owned() })?,
        };
        let calendar = Self { cron, zone };
        match calendar.after(PROBE) {
            Some(_) => Ok(calendar),
            None => Err(CalendarError::Never { line }),
        }
    }

    /// The first due time after `at`.
    #[must_use]
    pub fn after(&self, at: Timestamp) -> Option<Timestamp> {
        let found = self.cron.find_next_occurrence(&self.zoned(at)?, false).ok()?;
        timestamp(&found)
    }

    /// The last due time at or before `at`.
    #[must_use]
    pub fn latest(&self, at: Timestamp) -> Option<Timestamp> {
        let found = self.cron.find_previous_occurrence(&self.zoned(at)?, true).ok()?;
        timestamp(&found)
    }

    /// Truncates to whole seconds, the resolution of cron expressions.
    fn zoned(&self, at: Timestamp) -> Option<Zoned> {
        let seconds = i64::try_from(at.unix_ms() / 1000).ok()?;
        Some(jiff::Timestamp::from_second(seconds).ok()?.to_zoned(self.zone.clone()))
    }
}

fn timestamp(zoned: &Zoned) -> Option<Timestamp> {
    let seconds = u64::try_from(zoned.timestamp().as_second()).ok()?;
    Some(Timestamp::from_unix_ms(seconds.checked_mul(1000)?))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn at(text: &str) -> Timestamp {
        let time: jiff::Timestamp = text.parse().expect("a time");
        Timestamp::from_unix_ms(u64::try_from(time.as_millisecond()).expect("after 1970"))
    }

    fn calendar(line: &str, zone: &str) -> CronCalendar {
        let schedule = Schedule { time_zone: zone.to_owned(), ..Schedule::new(line) };
        CronCalendar::of(&schedule).unwrap_or_else(|error| panic!("{line} {zone}: {error}"))
    }

    fn times(line: &str, zone: &str, from: &str, count: usize) -> Vec<String> {
        let calendar = calendar(line, zone);
        let mut now = at(from);
        let mut found = Vec::new();
        for _ in 0..count {
            now = calendar.after(now).expect("another time");
            found.push(now.to_string().replace(":00.000Z", "Z").replace("2026-", ""));
        }
        found
    }

    #[test]
    fn cron_expressions_yield_the_expected_times() {
        for (line, from, then) in [
            ("30 2 * * *", "2026-11-23T21:00:00Z", vec!["11-24T02:30Z", "11-25T02:30Z"]),
            ("*/20 9-10 * * *", "2026-11-23T09:45:00Z", vec!["11-23T10:00Z", "11-23T10:20Z", "11-23T10:40Z"]),
            ("0 0 * * mon-fri", "2026-11-27T12:00:00Z", vec!["11-30T00:00Z", "12-01T00:00Z"]),
            // If both day fields are restricted, either may match.
            ("0 0 13 * fri", "2026-11-10T00:00:00Z", vec!["11-13T00:00Z", "11-20T00:00Z"]),
            ("0 0 L * *", "2026-11-01T00:00:00Z", vec!["11-30T00:00Z", "12-31T00:00Z"]),
            ("0 12 * feb,nov 1#1", "2026-01-01T00:00:00Z", vec!["02-02T12:00Z", "11-02T12:00Z"]),
            ("@daily", "2026-11-23T00:00:00Z", vec!["11-24T00:00Z"]),
            ("@hourly", "2026-11-23T00:00:00Z", vec!["11-23T01:00Z"]),
            ("*/30 * * * * *", "2026-11-23T00:00:00Z", vec!["11-23T00:00:30.000Z", "11-23T00:01Z"]),
            ("  5 4 * * sun ", "2026-11-23T00:00:00Z", vec!["11-29T04:05Z"]),
            // A leap day, and the zone's own day.
            ("0 0 29 2 *", "2026-11-23T00:00:00Z", vec!["2028-02-29T00:00Z"]),
        ] {
            assert_eq!(times(line, "", from, then.len()), then, "{line}");
        }
    }

    /// Berlin skips 02:00–03:00 on 29 March 2026 and has it twice on 25 October.
    #[test]
    fn daylight_saving_time() {
        let berlin = "Europe/Berlin";
        for (line, from, then) in [
            // Fixed: at the first moment after the gap, and as usual on the next day.
            ("30 2 * * *", "2026-03-28T12:00:00Z", vec!["03-29T01:00Z", "03-30T00:30Z"]),
            ("30 1 * * *", "2026-03-28T12:00:00Z", vec!["03-29T00:30Z", "03-29T23:30Z"]),
            // Wall-clock schedule: skipped times are not made up.
            ("*/30 * * * *", "2026-03-29T00:00:00Z", vec!["03-29T00:30Z", "03-29T01:00Z", "03-29T01:30Z"]),
            ("30 * * * *", "2026-03-29T00:00:00Z", vec!["03-29T00:30Z", "03-29T01:30Z"]),
            // Fixed: once, at its first occurrence.
            ("30 2 * * *", "2026-10-24T12:00:00Z", vec!["10-25T00:30Z", "10-26T01:30Z"]),
            // Wall-clock schedule: both occurrences run.
            ("30 * * * *", "2026-10-24T23:45:00Z", vec!["10-25T00:30Z", "10-25T01:30Z", "10-25T02:30Z"]),
        ] {
            assert_eq!(times(line, berlin, from, then.len()), then, "{line} from {from}");
        }
        assert_eq!(times("0 9 * * *", "America/New_York", "2026-07-01T00:00:00Z", 1), ["07-01T13:00Z"]);
        assert_eq!(times("0 9 * * *", "Asia/Kolkata", "2026-07-01T00:00:00Z", 1), ["07-01T03:30Z"]);
    }

    /// Searching backward from any point finds the same times as searching forward.
    #[test]
    fn forward_and_backward_agree() {
        for (line, zone) in [
            ("30 2 * * *", "Europe/Berlin"),
            ("*/20 * * * *", "Europe/Berlin"),
            ("15 1-3 * * *", "America/New_York"),
            ("0 0 * * *", "Africa/Cairo"),
            ("0 */6 * * *", "Australia/Lord_Howe"),
            ("0 0 1 * *", ""),
        ] {
            let calendar = calendar(line, zone);
            let (mut now, mut known) = (at("2026-01-01T00:00:00Z"), None);
            for _ in 0..1_500 {
                let next = calendar.after(now).expect("another time");
                assert!(next > now, "{line} {zone}: {next} after {now}");
                assert_eq!(calendar.latest(next), Some(next), "{line} {zone}");
                let before = next - Duration::from_secs(1);
                let latest = calendar.latest(before).expect("a time before");
                assert_eq!(latest, known.unwrap_or(latest), "{line} {zone}: before {next}");
                assert_eq!(calendar.after(latest), Some(next), "{line} {zone} after {latest}");
                (now, known) = (next, Some(next));
            }
        }
    }

    #[test]
    fn invalid_schedules_are_rejected() {
        for (line, zone, field, says) in [
            ("x", "", "spec.schedule.cron", "is not a valid cron expression"),
            ("61 * * * *", "", "spec.schedule.cron", "is not a valid cron expression"),
            ("* * * *", "", "spec.schedule.cron", "is not a valid cron expression"),
            ("* * * * * * *", "", "spec.schedule.cron", "is not a valid cron expression"),
            ("@fortnightly", "", "spec.schedule.cron", "is not a valid cron expression"),
            ("@reboot", "", "spec.schedule.cron", "is not a valid cron expression"),
            ("0 0 30 2 *", "", "spec.schedule.cron", "never matches any date"),
            ("@daily", "Europe/Bielefeld", "spec.schedule.time_zone", "is not a time zone"),
            ("@daily", "../etc/passwd", "spec.schedule.time_zone", "is not a time zone"),
        ] {
            let schedule = Schedule { time_zone: zone.to_owned(), ..Schedule::new(line) };
            let error = CronCalendar::of(&schedule).expect_err(line);
            assert_eq!(format!("spec.schedule.{}", error.field()), field, "{line}");
            assert!(error.to_string().contains(says), "{line}: {error}");
        }
    }

    #[test]
    fn runs_are_named_after_their_time() {
        for (time, name) in [
            ("2026-11-23T21:15:00Z", "backup-20261123t2115"),
            ("2026-11-23T21:15:07Z", "backup-20261123t211507"),
            ("2026-11-23T21:00:00.250Z", "backup-20261123t2100"),
        ] {
            assert_eq!(Schedule::run_name("backup", at(time)), name);
        }
    }
}
