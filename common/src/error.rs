//! Validation errors of an input, field by field.
//!
//! Invariant: validation reports *all* violations in one pass, each with its protobuf field path
//! (`spec.container.image`).

use std::{fmt, ops::RangeInclusive};

use serde::{Deserialize, Serialize};

/// A field and its error (google.rpc.BadRequest.FieldViolation).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FieldViolation {
    /// Path of the field, dots between names, `[i]` for list items.
    pub field: String,
    /// Why the value is rejected, and which values are accepted.
    pub description: String,
}

/// A non-empty list of violations, as an error.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Violations(pub Vec<FieldViolation>);

impl Violations {
    /// A list of one violation.
    #[must_use]
    pub fn of(field: impl Into<String>, description: impl Into<String>) -> Self {
        Self(vec![FieldViolation { field: field.into(), description: description.into() }])
    }

    /// Adds one violation.
    pub fn add(&mut self, field: impl Into<String>, description: impl Into<String>) {
        self.0.push(FieldViolation { field: field.into(), description: description.into() });
    }

    /// Adds one violation if `is_wrong`.
    pub fn add_if(&mut self, is_wrong: bool, field: impl Into<String>, description: &str) {
        if is_wrong {
            self.add(field, description);
        }
    }

    /// Adds a violation if the number is above `max`.
    pub fn check_max<T: PartialOrd + fmt::Display>(&mut self, field: &str, value: T, max: T) {
        if value > max {
            self.add(field, format!("{value} exceeds the maximum of {max}"));
        }
    }

    /// Adds a violation if the number or duration is outside the range.
    pub fn check_range<T: PartialOrd + fmt::Debug>(
        &mut self,
        field: &str,
        value: T,
        range: RangeInclusive<T>,
    ) {
        if !range.contains(&value) {
            self.add(field, format!("{value:?} is not between {:?} and {:?}", range.start(), range.end()));
        }
    }

    /// Adds a violation if a list has more than `max` entries.
    pub fn check_entries(&mut self, field: &str, count: usize, max: usize) {
        if count > max {
            self.add(field, format!("too many entries: {count} (the limit is {max})"));
        }
    }

    /// Returns `value` when there are no violations.
    ///
    /// # Errors
    /// The violations, when there are any.
    pub fn into_result<T>(self, value: T) -> Result<T, Self> {
        if self.0.is_empty() { Ok(value) } else { Err(self) }
    }
}

impl fmt::Display for Violations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, violation) in self.0.iter().enumerate() {
            let separator = if position == 0 { "" } else { "; " };
            write!(f, "{separator}{}: {}", violation.field, violation.description)?;
        }
        Ok(())
    }
}

impl std::error::Error for Violations {}
