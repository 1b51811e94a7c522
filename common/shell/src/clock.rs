//! The system clock.
//!
//! Invariant: it is used for timestamps that people read and machines compare. The clock can be adjusted, so no
//! decision depends on elapsed wall-clock time.

use std::time::{SystemTime, UNIX_EPOCH};

use skein_common::Timestamp;

/// Returns the time of the machine's clock.
#[must_use]
pub fn now() -> Timestamp {
    Timestamp::default() + SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
