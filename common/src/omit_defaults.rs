//! Omits default values from Raft log entries, where they would otherwise take up most of the space.
//!
//! Invariant: a field may use [`is_left_out`] only if version 0.1 reads it with `#[serde(default)]`, because masters of
//! that version may read the entry during an upgrade. Other fields use [`is_left_out_since_0_2`].
//!
//! Values that are compared by their encoding keep all their fields, so that masters of all versions compute the same
//! fingerprint for a retried request.

use std::cell::Cell;

/// The oldest version that must be able to read an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OldestReader {
    V0_1,
    V0_2,
}

thread_local! {
    /// `None` while all fields are written.
    static READER: Cell<Option<OldestReader>> = const { Cell::new(None) };
}

/// Restores the previous setting, even after a panic.
struct RestoreReaderGuard(Option<OldestReader>);

impl Drop for RestoreReaderGuard {
    fn drop(&mut self) {
        READER.set(self.0);
    }
}

/// Runs `encode`, omitting the default values that `reader` fills in automatically.
#[must_use]
pub fn without_defaults<T>(reader: OldestReader, encode: impl FnOnce() -> T) -> T {
    let _before = RestoreReaderGuard(READER.replace(Some(reader)));
    encode()
}

/// The condition for `skip_serializing_if`.
#[must_use]
pub fn is_left_out<T: Default + PartialEq>(value: &T) -> bool {
    READER.get().is_some() && *value == T::default()
}

/// Like [`is_left_out`], for fields that version 0.1 requires.
#[must_use]
pub fn is_left_out_since_0_2<T: Default + PartialEq>(value: &T) -> bool {
    READER.get() == Some(OldestReader::V0_2) && *value == T::default()
}
