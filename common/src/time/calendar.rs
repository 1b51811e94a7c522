//! Parses calendar times and Unix times in the forms that `docker logs --since` accepts.

use std::time::Duration;

use jiff::{SignedDuration, fmt::temporal::Pieces, tz::TimeZone};

/// The time zone of a time without an offset.
#[derive(Debug, Clone)]
pub struct Zone(TimeZone);

impl Zone {
    pub const UTC: Self = Self(TimeZone::UTC);

    /// From a name such as `Europe/Berlin`, or a POSIX rule such as `CET-1`.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        TimeZone::get(name).or_else(|_| TimeZone::posix(name)).ok().map(Self)
    }

    /// From the content of a file such as `/etc/localtime`.
    #[must_use]
    pub fn from_tzif(content: &[u8]) -> Option<Self> {
        TimeZone::tzif("local", content).ok().map(Self)
    }
}

/// Returns the time since the Unix epoch, which is zero for an earlier time.
#[must_use]
pub fn parse(text: &str, zone: Zone) -> Option<Duration> {
    let time = if text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        jiff::Timestamp::from_duration(format!("{text}s").parse::<SignedDuration>().ok()?).ok()?
    } else {
        // Docker allows an offset directly after the date.
        let (date, rest) = text.split_at_checked("2026-01-31".len())?;
        let text =
            if rest.starts_with(['Z', '+', '-']) { format!("{date}T00{rest}") } else { text.to_owned() };
        let pieces = Pieces::parse(&text).ok().filter(|pieces| pieces.time_zone_annotation().is_none())?;
        let zone = pieces.to_numeric_offset().map_or(zone.0, TimeZone::fixed);
        zone.to_timestamp(pieces.date().to_datetime(pieces.time().unwrap_or_default())).ok()?
    };
    Some(time.as_duration().try_into().unwrap_or_default())
}
