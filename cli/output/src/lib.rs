//! Formats API responses in the output format selected by `-o`.
//!
//! Invariant: json and yaml output use the API's protobuf JSON mapping, like other gRPC tools, and a list is an array.
//! Tables are meant for humans, and their format may change. See `terminal` in `cli` for writing the output.

pub mod access;
pub mod alert;
pub mod backup;
pub mod chart;
pub mod config;
pub mod event;
pub mod instance;
pub mod instance_event;
pub mod json;
pub mod metric;
pub mod node;
pub mod placement;
pub mod pool;
pub mod recovery;
pub mod service;
pub mod table;
pub mod text;
pub mod volume;
pub mod yaml;

use serde_json::Value;
use skein_common::Timestamp;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub enum Format {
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
pub trait Row {
    const COLUMNS: &'static [Column];
    /// Returns one string per column.
    fn cells(&self, now: Timestamp) -> Vec<String>;
    fn name(&self) -> String;
    fn json(&self) -> Value;
}

/// Formats a list. Ages are relative to `now`.
pub fn render<T: Row>(items: &[T], format: Format, now: Timestamp, width: Option<usize>) -> String {
    match format {
        Format::Table | Format::Wide => table::render(items, format == Format::Wide, now, width),
        Format::Json => pretty(&Value::Array(items.iter().map(Row::json).collect())),
        Format::Yaml => yaml::render(&Value::Array(items.iter().map(Row::json).collect())),
        Format::Name => items.iter().map(|item| item.name() + "\n").collect(),
    }
}

/// Formats one object. Instead of a table it uses YAML, which shows every field.
pub fn render_one<T: Row>(item: &T, format: Format) -> String {
    match format {
        Format::Json => pretty(&item.json()),
        Format::Name => item.name() + "\n",
        Format::Table | Format::Wide | Format::Yaml => yaml::render(&item.json()),
    }
}

pub fn pretty(value: &Value) -> String {
    let mut text = serde_json::to_string_pretty(value).unwrap_or_default();
    text.push('\n');
    text
}
