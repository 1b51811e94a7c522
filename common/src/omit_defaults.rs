//! Leaves default values out of log entries, which would otherwise mostly consist of them.
//!
//! Invariant: a field may use [`is_left_out`] only if version 0.1 reads it with `#[serde(default)]`, because masters of
//! that version may read the entry during an upgrade.
//! Deliberately not here: values that are compared by their bytes. They contain all fields, so that masters of all
//! versions compute the same fingerprint for a repeated request.

use std::cell::Cell;

thread_local! {
    static IS_COMPACT: Cell<bool> = const { Cell::new(false) };
}

/// Restores the earlier setting, also after a panic.
struct Before(bool);

impl Drop for Before {
    fn drop(&mut self) {
        IS_COMPACT.set(self.0);
    }
}

/// Runs `encode`, which leaves out the default values of fields that use [`is_left_out`].
#[must_use]
pub fn compactly<T>(encode: impl FnOnce() -> T) -> T {
    let _before = Before(IS_COMPACT.replace(true));
    encode()
}

/// The condition for `skip_serializing_if`.
#[must_use]
pub fn is_left_out<T: Default + PartialEq>(value: &T) -> bool {
    IS_COMPACT.get() && *value == T::default()
}
