//! Conversions of timestamps and durations.
//!
//! Invariant: outgoing values are within the ranges of `google.protobuf.Timestamp` and `Duration`, because JSON clients
//! reject the whole response if one value is out of range.

use std::time::Duration;

use skein_common::Timestamp;

use super::InvalidMessage;

/// The last second of the year 9999.
const LATEST_SECOND: i64 = 253_402_300_799;
/// 10,000 years.
const LONGEST: Duration = Duration::from_secs(315_576_000_000);

/// Converts to the wire format, exact to the millisecond. Times after the year 9999 become its last second.
#[must_use]
pub fn timestamp_to_wire(at: Timestamp) -> prost_types::Timestamp {
    let (seconds, ms) = (at.unix_ms() / 1000, at.unix_ms() % 1000);
    prost_types::Timestamp {
        seconds: i64::try_from(seconds).unwrap_or(i64::MAX).min(LATEST_SECOND),
        nanos: i32::try_from(ms * 1_000_000).unwrap_or(0),
    }
}

/// Converts to the wire format. Longer durations become 10,000 years.
#[must_use]
pub fn duration_to_wire(duration: Duration) -> prost_types::Duration {
    let duration = duration.min(LONGEST);
    prost_types::Duration {
        seconds: i64::try_from(duration.as_secs()).unwrap_or(i64::MAX),
        nanos: i32::try_from(duration.subsec_nanos()).unwrap_or(0),
    }
}

/// For a field that is omitted while it is zero.
pub(super) fn unless_zero(duration: Duration) -> Option<prost_types::Duration> {
    (!duration.is_zero()).then(|| duration_to_wire(duration))
}

/// Converts from the wire format and truncates to milliseconds.
///
/// # Errors
/// The time is before the Unix epoch or after the year 9999.
pub fn timestamp_from_wire(
    field: &'static str,
    wire: prost_types::Timestamp,
) -> Result<Timestamp, InvalidMessage> {
    let seconds =
        u64::try_from(wire.seconds).map_err(|_| InvalidMessage::invalid(field, "before the Unix epoch"))?;
    if wire.seconds > LATEST_SECOND {
        return Err(InvalidMessage::invalid(field, "after the year 9999"));
    }
    let ms = u64::try_from(wire.nanos).unwrap_or(0) / 1_000_000;
    Ok(Timestamp::from_unix_ms(seconds.saturating_mul(1000).saturating_add(ms)))
}

/// Converts from the wire format.
///
/// # Errors
/// The duration is negative or beyond the range of the wire format.
pub fn duration_from_wire(
    field: &'static str,
    wire: prost_types::Duration,
) -> Result<Duration, InvalidMessage> {
    let duration = Duration::try_from(wire)
        .map_err(|_| InvalidMessage::invalid(field, "a duration cannot be negative"))?;
    if duration > LONGEST {
        return Err(InvalidMessage::invalid(field, "a duration cannot be longer than 315576000000 s"));
    }
    Ok(duration)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_and_times_stay_within_the_ranges_of_their_messages() {
        let wire = |seconds, nanos| prost_types::Duration { seconds, nanos };
        assert_eq!(duration_from_wire("d", wire(315_576_000_000, 0)), Ok(LONGEST));
        for (wire, reason) in [
            (wire(315_576_000_000, 1), "a duration cannot be longer than 315576000000 s"),
            (wire(i64::MAX, 0), "a duration cannot be longer than 315576000000 s"),
            (wire(-1, 0), "a duration cannot be negative"),
        ] {
            assert_eq!(duration_from_wire("d", wire).unwrap_err().reason(), reason);
        }
        // For example, the value of a service that was created before durations were validated.
        assert_eq!(duration_to_wire(Duration::MAX), wire(315_576_000_000, 0));

        let wire = |seconds| prost_types::Timestamp { seconds, nanos: 0 };
        assert!(timestamp_from_wire("t", wire(LATEST_SECOND)).is_ok());
        assert!(timestamp_from_wire("t", wire(LATEST_SECOND + 1)).is_err());
        assert_eq!(timestamp_to_wire(Timestamp::from_unix_ms(u64::MAX)).seconds, LATEST_SECOND);
    }
}
