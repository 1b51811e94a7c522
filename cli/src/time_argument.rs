//! Parses times in arguments. It accepts the forms of `docker logs --since`, and longer units such as `2d`.

use std::time::{SystemTime, UNIX_EPOCH};

use jiff::{SignedDuration, fmt::temporal::Pieces, tz::TimeZone};

/// A time without an offset is in this machine's time zone.
pub fn local(text: &str) -> Result<SystemTime, String> {
    parse(text, SystemTime::now(), TimeZone::system())
}

/// A time without an offset is in UTC.
pub fn utc(text: &str) -> Result<SystemTime, String> {
    parse(text, SystemTime::now(), TimeZone::UTC)
}

fn parse(text: &str, now: SystemTime, zone: TimeZone) -> Result<SystemTime, String> {
    let time = if text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        let since_epoch = format!("{text}s").parse::<SignedDuration>().ok();
        since_epoch.and_then(|duration| jiff::Timestamp::from_duration(duration).ok()).map(Into::into)
    } else if let Ok(ago) = humantime::parse_duration(text) {
        now.checked_sub(ago)
    } else {
        calendar_time(text, zone)
    };
    time.map(|time| time.max(UNIX_EPOCH)).ok_or_else(|| {
        format!("{text:?} is neither a duration such as 10m nor a time such as 2026-01-31T12:00:00Z")
    })
}

fn calendar_time(text: &str, zone: TimeZone) -> Option<SystemTime> {
    // Docker allows an offset directly after the date.
    let (date, rest) = text.split_at_checked("2026-01-31".len())?;
    let text = if rest.starts_with(['Z', '+', '-']) { format!("{date}T00{rest}") } else { text.to_owned() };
    let pieces = Pieces::parse(&text).ok().filter(|pieces| pieces.time_zone_annotation().is_none())?;
    let zone = pieces.to_numeric_offset().map_or(zone, TimeZone::fixed);
    zone.to_timestamp(pieces.date().to_datetime(pieces.time().unwrap_or_default())).ok().map(Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_docker_reads_them() {
        let time = |text| humantime::parse_rfc3339(text).unwrap();
        let parse = |text| parse(text, time("2026-01-31T12:00:00Z"), TimeZone::fixed(jiff::tz::offset(2)));
        for (text, expected) in [
            ("1h30m", "2026-01-31T10:30:00Z"),
            ("1.5h", "2026-01-31T10:30:00Z"),
            ("2d", "2026-01-29T12:00:00Z"),
            ("2026-01-31", "2026-01-30T22:00:00Z"),
            ("2026-01-31Z", "2026-01-31T00:00:00Z"),
            ("2026-01-31-05:00", "2026-01-31T05:00:00Z"),
            ("2026-01-31T09", "2026-01-31T07:00:00Z"),
            ("2026-01-31T09:15", "2026-01-31T07:15:00Z"),
            ("2026-01-31 09:15:30.25", "2026-01-31T07:15:30.25Z"),
            ("2026-01-31T09:15:30Z", "2026-01-31T09:15:30Z"),
            ("2026-01-31T09:15+05:30", "2026-01-31T03:45:00Z"),
            ("1769860800.5", "2026-01-31T12:00:00.5Z"),
            ("0", "1970-01-01T00:00:00Z"),
        ] {
            assert_eq!(parse(text), Ok(time(expected)), "{text}");
        }
        for text in ["", ".", "yesterday", "2026-02-30", "12:00", "99999999999999999999"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
