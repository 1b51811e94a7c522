//! Helpers for reading Docker API values and writing Compose values.

use serde_json::{Map, Value as Json};
use skein_compose::put_unless_empty;

/// A map that omits empty values.
#[derive(Debug, Default)]
pub struct NonEmptyMap(Map<String, Json>);

impl NonEmptyMap {
    pub fn put(&mut self, key: &str, value: Json) {
        put_unless_empty(&mut self.0, key, value);
    }

    pub fn get(&self, key: &str) -> Option<&Json> {
        self.0.get(key)
    }

    /// Inserts an entry even if it is empty.
    pub fn declare(&mut self, key: &str, value: Map<String, Json>) {
        self.0.insert(key.to_owned(), Json::Object(value));
    }

    /// Inserts a value unless it equals Docker's default for the key.
    pub fn put_unless(&mut self, key: &str, usual: &str, value: Json) {
        if value != usual {
            self.put(key, value);
        }
    }
}

impl From<NonEmptyMap> for Json {
    fn from(section: NonEmptyMap) -> Self {
        Self::Object(section.0)
    }
}

/// Returns the value as a string, or an empty string if it is not one.
pub fn text(value: &Json) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns the items of a list, or an empty slice if the value is not a list.
pub fn items(value: &Json) -> &[Json] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// Returns the strings in a list.
pub fn texts(value: &Json) -> impl Iterator<Item = &str> {
    items(value).iter().map(text)
}

/// Returns `true`, or null if the flag is not set.
pub fn flag(value: &Json) -> Json {
    if value == true { Json::Bool(true) } else { Json::Null }
}

/// Returns a number, or null for 0, which Docker treats as unset.
pub fn number(value: &Json) -> Json {
    if value.as_f64().is_some_and(|number| number != 0.0) { value.clone() } else { Json::Null }
}

/// Returns nanoseconds as a duration in the largest unit that is exact.
pub fn duration(value: &Json) -> Json {
    const UNITS: [(&str, u64); 4] = [("s", 1_000_000_000), ("ms", 1_000_000), ("us", 1_000), ("ns", 1)];
    in_units(value, &UNITS)
}

/// Like [`duration`], for a setting whose default is not zero.
pub fn duration_or_zero(value: &Json) -> Json {
    if value == 0 { Json::from("0s") } else { duration(value) }
}

/// Returns a service's networks. Older API versions put them next to the task template instead of inside it.
pub fn networks(spec: &Json) -> &[Json] {
    items(spec["TaskTemplate"].get("Networks").unwrap_or(&spec["Networks"]))
}

/// Returns bytes as a size in the largest unit that is exact.
pub fn size(value: &Json) -> Json {
    in_units(value, &[("G", 1 << 30), ("M", 1 << 20), ("K", 1 << 10), ("B", 1)])
}

fn in_units(value: &Json, units: &[(&str, u64)]) -> Json {
    let Some(amount) = value.as_u64().filter(|amount| *amount > 0) else { return Json::Null };
    let unit = units.iter().find(|(_, unit)| amount % unit == 0);
    unit.map_or(Json::Null, |(name, unit)| Json::from(format!("{}{name}", amount / unit)))
}
