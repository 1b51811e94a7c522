//! Timestamps as they are stored in commands: milliseconds since the Unix epoch.
//!
//! Invariant: nothing here reads a clock. The current time is always an argument.

pub mod backoff;
pub mod calendar;

use std::{
    fmt,
    ops::{Add, Sub},
    time::Duration,
};

use serde::{Deserialize, Serialize};

/// Milliseconds since 1970-01-01T00:00:00Z.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Timestamp(u64);

impl Timestamp {
    #[must_use]
    pub const fn from_unix_ms(unix_ms: u64) -> Self {
        Self(unix_ms)
    }

    /// Parses a time such as `2026-11-23T15:01:01.007123456Z`, with millisecond precision. Returns `None` for an invalid
    /// time and for one before 1970, such as `0001-01-01T00:00:00Z`, which Docker uses for "never".
    #[must_use]
    pub fn parse_rfc3339(text: &str) -> Option<Self> {
        u64::try_from(text.parse::<jiff::Timestamp>().ok()?.as_millisecond()).ok().map(Self)
    }

    #[must_use]
    pub const fn unix_ms(self) -> u64 {
        self.0
    }

    /// Time since `earlier`; zero when `earlier` is later, because clocks can be set back.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl Add<Duration> for Timestamp {
    type Output = Self;
    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(millis(duration)))
    }
}

impl Sub<Duration> for Timestamp {
    type Output = Self;
    fn sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(millis(duration)))
    }
}

impl fmt::Display for Timestamp {
    /// RFC 3339 in UTC with milliseconds. Times after the year 9999 are clamped.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = i64::try_from(self.0).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
        write!(f, "{:.3}", time.unwrap_or(jiff::Timestamp::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prints_rfc_3339() {
        for (unix_ms, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (1_795_446_061_007, "2026-11-23T15:01:01.007Z"),
        ] {
            assert_eq!(Timestamp::from_unix_ms(unix_ms).to_string(), text);
        }
    }

    #[test]
    fn a_clock_that_stepped_back_gives_zero() {
        let (early, late) = (Timestamp::from_unix_ms(5), Timestamp::from_unix_ms(9));
        assert_eq!(early.since(late), Duration::ZERO);
        assert_eq!(late.since(early), Duration::from_millis(4));
    }

    #[test]
    fn parses_docker_timestamps() {
        for (text, unix_ms) in [
            ("1970-01-01T00:00:00Z", Some(0)),
            ("2000-02-29T00:00:00.5Z", Some(951_782_400_500)),
            ("2026-11-23T15:01:01.007123456Z", Some(1_795_446_061_007)),
            ("2026-11-23T16:01:01.007+01:00", Some(1_795_446_061_007)),
            ("2026-11-23T10:31:01.007-04:30", Some(1_795_446_061_007)),
            ("0001-01-01T00:00:00Z", None),
            ("2026-13-01T00:00:00Z", None),
            ("2026-11-23T24:00:00Z", None),
            ("", None),
            ("T", None),
            ("ünlesbarTZ", None),
        ] {
            assert_eq!(Timestamp::parse_rfc3339(text).map(Timestamp::unix_ms), unix_ms, "{text}");
        }
    }

    #[test]
    fn printing_and_parsing_round_trip() {
        for unix_ms in [0, 1, 951_782_399_999, 1_709_164_800_000, 1_795_446_061_007, 4_102_444_800_000] {
            let at = Timestamp::from_unix_ms(unix_ms);
            assert_eq!(Timestamp::parse_rfc3339(&at.to_string()), Some(at));
        }
    }
}
