//! Conversions between wire and domain types, one file for each kind of object: `TryFrom` for incoming data, `From` for
//! outgoing data.
//!
//! Invariant: conversions of user input report *all* violations (`Violations`). A malformed message from a peer reports
//! only the first one ([`InvalidMessage`]). Nothing here panics.

#[macro_use]
mod mirrored;

mod access;
mod alert;
mod assignment;
mod cluster;
mod config;
mod deployment;
mod endpoint;
mod field_reader;
mod hello;
mod image;
mod instance;
mod load;
mod logs;
mod maintenance;
mod monitoring;
mod network_view;
mod networking;
mod node;
mod parts;
mod pool;
mod rollout;
mod service;
mod stack_summary;
mod time;
mod usage;

use std::{fmt::Display, str::FromStr};

pub use hello::Hello;
pub use parts::{InParts, Joiner, PART_BYTES, cut};
pub use time::{duration_from_wire, duration_to_wire, timestamp_from_wire, timestamp_to_wire};

/// A message from a peer violates the protocol.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidMessage {
    #[error("{field} is missing")]
    Missing { field: &'static str },
    #[error("{field}: {reason}")]
    Invalid { field: &'static str, reason: String },
}

impl InvalidMessage {
    pub(crate) fn invalid(field: &'static str, reason: impl ToString) -> Self {
        Self::Invalid { field, reason: reason.to_string() }
    }

    /// The error without the field, for callers that name the field themselves.
    #[must_use]
    pub fn reason(self) -> String {
        match self {
            Self::Missing { .. } => "is required".to_owned(),
            Self::Invalid { reason, .. } => reason,
        }
    }
}

/// Returns `value`, or an error when `field` is missing.
pub(crate) fn required<T>(field: &'static str, value: Option<T>) -> Result<T, InvalidMessage> {
    value.ok_or(InvalidMessage::Missing { field })
}

/// Returns `text`, or an error when it is empty.
fn non_empty(field: &'static str, text: String) -> Result<String, InvalidMessage> {
    required(field, Some(text).filter(|text| !text.is_empty()))
}

/// Parses an id or an address.
pub(crate) fn parse<T: FromStr<Err: Display>>(field: &'static str, text: &str) -> Result<T, InvalidMessage> {
    text.parse().map_err(|error| InvalidMessage::invalid(field, error))
}

/// Checks a port number.
pub(crate) fn port(field: &'static str, number: u32) -> Result<u16, InvalidMessage> {
    u16::try_from(number)
        .map_err(|_| InvalidMessage::invalid(field, format!("{number} exceeds the maximum of 65535")))
}
