//! Formats API responses in the output format selected by `-o`.
//!
//! Invariant: json and yaml output use the API's protobuf JSON mapping, like other gRPC tools, and a list is an array.
//! Tables are meant for humans, and their format may change. See `terminal` in `cli` for writing the output.

/// Implements `COLUMNS` and `cells` of [`TableRow`] from one list, so that each title stays with its cell.
#[macro_export]
macro_rules! columns {
    (|$row:ident, $now:pat_param| {
        $(let $name:tt $(: $type:ty)? = $value:expr;)*
        [$($kind:ident($title:literal, $cell:expr $(,)?)),* $(,)?]
    }) => {
        const COLUMNS: &'static [$crate::Column] = &[$($crate::$kind($title)),*];

        fn cells(&self, $now: skein_common::Timestamp) -> Vec<String> {
            let $row = self;
            $(let $name $(: $type)? = $value;)*
            vec![$($cell),*]
        }
    };
}

/// Implements `name` and `json` of [`TableRow`] for a row that shows one API message.
///
/// The name is followed by the type of the message, and by the message unless it is the row itself.
#[macro_export]
macro_rules! name_and_json {
    (|$row:ident| $name:expr, $type:literal) => {
        name_and_json!(|$row| $name, $type, $row);
    };
    (|$row:ident| $name:expr, $type:literal, $message:expr) => {
        fn name(&self) -> String {
            let $row = self;
            $name
        }

        fn json(&self) -> serde_json::Value {
            let $row = self;
            $crate::json::of_message($type, $message)
        }
    };
}

pub mod access;
pub mod alert;
pub mod backup;
pub mod certificate;
pub mod chart;
pub mod check;
pub mod config;
pub mod deployment;
pub mod event;
pub mod image;
pub mod instance;
pub mod instance_event;
pub mod json;
pub mod maintenance;
pub mod metric;
pub mod network;
pub mod node;
pub mod operation;
pub mod owner;
pub mod placement;
pub mod pool;
pub mod recovery;
pub mod service;
pub mod table;
pub mod volume;

use serde_json::Value;
use skein_common::Timestamp;
pub use skein_text::{self as text, yaml};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub enum OutputFormat {
    /// Human-readable table
    #[default]
    Table,
    /// Table with additional columns
    Wide,
    /// JSON, with the field names of the API
    Json,
    /// YAML, with the same fields as JSON
    Yaml,
    /// One name per line, for scripts
    Name,
}

/// A column of a table.
#[derive(Debug, Clone, Copy)]
pub struct Column {
    pub title: &'static str,
    /// Shown only with `-o wide`.
    pub wide: bool,
}

pub const fn column(title: &'static str) -> Column {
    Column { title, wide: false }
}

pub const fn wide(title: &'static str) -> Column {
    Column { title, wide: true }
}

/// An object that can be shown as a row of a table.
pub trait TableRow {
    /// Empty for an object that only [`render_one`] shows.
    const COLUMNS: &'static [Column] = &[];
    /// Returns one string per column.
    fn cells(&self, _now: Timestamp) -> Vec<String> {
        Vec::new()
    }
    fn name(&self) -> String;
    fn json(&self) -> Value;
}

/// Formats a list. Ages are relative to `now`.
pub fn render<T: TableRow>(
    items: &[T],
    format: OutputFormat,
    now: Timestamp,
    width: Option<usize>,
) -> String {
    match format {
        OutputFormat::Table | OutputFormat::Wide => {
            table::render(items, format == OutputFormat::Wide, now, width)
        }
        OutputFormat::Json => pretty(&Value::Array(items.iter().map(TableRow::json).collect())),
        OutputFormat::Yaml => yaml::render(&Value::Array(items.iter().map(TableRow::json).collect())),
        OutputFormat::Name => items.iter().map(|item| item.name() + "\n").collect(),
    }
}

/// Formats one object. Instead of a table it uses YAML, which shows every field.
pub fn render_one<T: TableRow>(item: &T, format: OutputFormat) -> String {
    match format {
        OutputFormat::Json => pretty(&item.json()),
        OutputFormat::Name => item.name() + "\n",
        OutputFormat::Table | OutputFormat::Wide | OutputFormat::Yaml => yaml::render(&item.json()),
    }
}

/// Renders an answer that is not a list of objects. It has no names, so `-o name` gives JSON.
pub fn document(format: OutputFormat, value: &Value, readable: impl FnOnce() -> String) -> String {
    match format {
        OutputFormat::Json | OutputFormat::Name => pretty(value),
        OutputFormat::Yaml => yaml::render(value),
        OutputFormat::Table | OutputFormat::Wide => readable(),
    }
}

pub fn pretty(value: &Value) -> String {
    text::escape_controls(&serde_json::to_string_pretty(value).unwrap_or_default()) + "\n"
}

#[cfg(test)]
mod tests {
    #[test]
    fn json_and_yaml_escape_all_control_characters() {
        let value = "é\u{9b}\u{1b}\u{7f}".into();
        for text in [crate::pretty(&value), crate::yaml::render(&value)] {
            assert_eq!(text, "\"é\\u009b\\u001b\\u007f\"\n");
        }
    }
}
