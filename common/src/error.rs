//! Validation errors of an input, field by field.
//!
//! Invariant: validation reports *all* violations in one pass, each with its protobuf field path
//! (`spec.container.image`).

use std::fmt;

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
