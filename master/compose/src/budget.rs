//! Limits the memory that reading one project can take, however its parts multiply each other.
//!
//! Invariant: whatever can turn a small input into a large result is charged before it is built: aliases, variables,
//! other files, `extends`, port ranges, references to declarations, and diagnostics. After the first refusal every charge
//! fails, and the [report](crate::diagnostic::DiagnosticReport) has that one error. A caller therefore only skips its
//! work.

use std::{cell::Cell, collections::BTreeMap, rc::Rc};

/// Several times the largest deployment that a cluster accepts.
pub const MAX_EXPANDED_BYTES: usize = 64 << 20;
/// The approximate memory of a value, without its text.
pub const VALUE_BYTES: usize = 128;
/// The same for a service, with the copies of its spec.
pub const SERVICE_BYTES: usize = 8 << 10;

/// The remaining bytes, which all clones share; `None` = a charge was refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Budget(Rc<Cell<Option<usize>>>);

impl Default for Budget {
    fn default() -> Self {
        Self::new(MAX_EXPANDED_BYTES)
    }
}

impl Budget {
    pub fn new(bytes: usize) -> Self {
        Self(Rc::new(Cell::new(Some(bytes))))
    }

    #[must_use]
    pub fn charge(&self, bytes: usize) -> Option<()> {
        self.0.update(|left| left?.checked_sub(bytes));
        self.0.get().map(drop)
    }

    /// Returns the text if the budget allows another copy of it.
    pub fn copy<'t, T: AsRef<str> + ?Sized>(&self, text: &'t T) -> Option<&'t T> {
        // Weighing takes time too.
        self.0.get()?;
        self.charge(text_weight(text.as_ref())).map(|()| text)
    }

    #[must_use]
    pub fn charge_map(&self, map: &BTreeMap<String, String>) -> Option<()> {
        map.iter().try_for_each(|(key, value)| self.charge(VALUE_BYTES + key.len() + value.len()))
    }

    pub fn is_exhausted(&self) -> bool {
        self.0.get().is_none()
    }
}

/// A text may be split into words, each of which takes a `String`.
pub fn text_weight(text: &str) -> usize {
    text.len() + size_of::<String>() * text.bytes().filter(|byte| !byte.is_ascii_alphanumeric()).count()
}

pub fn exceeded() -> String {
    format!(
        "the files expand to more than {} MiB: look for variables, aliases, port ranges or files that are repeated \
         many times",
        MAX_EXPANDED_BYTES >> 20
    )
}
