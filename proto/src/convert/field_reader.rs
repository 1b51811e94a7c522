//! Reads the fields of a message that a user wrote, and collects all violations.

use std::{fmt::Display, str::FromStr, time::Duration};

use skein_common::{Violations, network::cidr::Cidr};

use super::{duration_from_wire, mirrored::WireEnum};

/// Collects violations while the remaining values are read.
pub(super) struct FieldReader<'a> {
    pub(super) found: &'a mut Violations,
}

impl FieldReader<'_> {
    pub(super) fn duration(&mut self, field: &str, wire: Option<prost_types::Duration>) -> Option<Duration> {
        duration_from_wire("", wire?).map_err(|error| self.found.add(field, error.reason())).ok()
    }

    pub(super) fn port(&mut self, field: &str, number: u32) -> u16 {
        u16::try_from(number).unwrap_or_else(|_| {
            self.found.add(field, format!("{number} exceeds the maximum of 65535"));
            // Prevents a second violation for a missing port.
            u16::MAX
        })
    }

    pub(super) fn ranges(&mut self, field: &str, texts: &[String]) -> Vec<Cidr> {
        let ranges = texts.iter().enumerate().filter_map(|(position, text)| {
            let field = format!("{field}[{position}]");
            text.parse::<Cidr>().map_err(|error| self.found.add(field, format!("{text:?}: {error}"))).ok()
        });
        ranges.collect()
    }

    /// `None` = the value is unspecified, or is unknown, which is a violation.
    pub(super) fn variant<T: WireEnum>(&mut self, field: &str, number: i32) -> Option<T> {
        self.known(field, number, T::from_number(number)).flatten()
    }

    pub(super) fn known<T>(
        &mut self,
        field: &str,
        number: i32,
        value: Result<T, prost::UnknownEnumValue>,
    ) -> Option<T> {
        value.map_err(|_| self.found.add(field, format!("{number} is not a valid enum value"))).ok()
    }
}

/// Reads a duration in the settings of the cluster or of a pool, whose violations repeat the field in their text.
pub(super) fn setting(
    found: &mut Violations,
    field: &'static str,
    wire: Option<prost_types::Duration>,
) -> Option<Duration> {
    duration_from_wire(field, wire?).map_err(|error| found.add(field, error.to_string())).ok()
}

/// Returns `None` and adds a violation when the text cannot be parsed.
pub(super) fn read<T: FromStr<Err: Display>>(found: &mut Violations, field: &str, text: &str) -> Option<T> {
    text.parse().map_err(|error: T::Err| found.add(field, error.to_string())).ok()
}
