//! Omits default values from Raft log entries, where they would otherwise take up most of the space.
//!
//! Invariant: a field may use [`is_left_out`] only if the last release reads it with `#[serde(default)]`, because its
//! masters read the entry during an upgrade.
//!
//! Values that are compared by their encoding keep all their fields, so that masters of all versions compute the same
//! fingerprint for a retried request.

use std::cell::Cell;

thread_local! {
    static OMITS_DEFAULTS: Cell<bool> = const { Cell::new(false) };
}

/// Restores the previous setting, even after a panic.
struct RestoreSettingGuard(bool);

impl Drop for RestoreSettingGuard {
    fn drop(&mut self) {
        OMITS_DEFAULTS.set(self.0);
    }
}

/// Runs `encode`, omitting the default values that readers fill in automatically.
#[must_use]
pub fn without_defaults<T>(encode: impl FnOnce() -> T) -> T {
    let _before = RestoreSettingGuard(OMITS_DEFAULTS.replace(true));
    encode()
}

/// The condition for `skip_serializing_if` of a field that is never stored with its default.
#[must_use]
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The condition for `skip_serializing_if` of a field that only log entries omit.
#[must_use]
pub fn is_left_out<T: Default + PartialEq>(value: &T) -> bool {
    OMITS_DEFAULTS.get() && is_default(value)
}
