//! Parses times in arguments. It accepts the forms of `docker logs --since`, and longer units such as `2d`.

use std::{
    env, fs,
    time::{SystemTime, UNIX_EPOCH},
};

use skein_common::time::calendar::{self, Zone};

/// A time without an offset is in this machine's time zone.
pub fn local(text: &str) -> Result<SystemTime, String> {
    let setting = env::var("TZ").unwrap_or_else(|_| "/etc/localtime".to_owned());
    parse(text, SystemTime::now(), zone(&setting).unwrap_or(Zone::UTC))
}

/// A time without an offset is in UTC.
pub fn utc(text: &str) -> Result<SystemTime, String> {
    parse(text, SystemTime::now(), Zone::UTC)
}

/// Interprets a value of `TZ`.
fn zone(setting: &str) -> Option<Zone> {
    let name = setting.strip_prefix(':').unwrap_or(setting);
    if name.starts_with('/') { Zone::from_tzif(&fs::read(name).ok()?) } else { Zone::named(name) }
}

fn parse(text: &str, now: SystemTime, zone: Zone) -> Result<SystemTime, String> {
    let absolute = calendar::parse(text, zone).and_then(|time| UNIX_EPOCH.checked_add(time));
    let time = absolute.or_else(|| now.checked_sub(humantime::parse_duration(text).ok()?));
    time.map(|time| time.max(UNIX_EPOCH)).ok_or_else(|| {
        format!("{text:?} is neither a duration such as 10m nor a time such as 2026-01-31T12:00:00Z")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_docker_reads_them() {
        let time = |text| humantime::parse_rfc3339(text).unwrap();
        let parse = |text| parse(text, time("2026-01-31T12:00:00Z"), zone(":Europe/Athens").unwrap());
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
