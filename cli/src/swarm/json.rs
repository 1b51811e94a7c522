//! Reads values of Docker's API, and writes values of a Compose file.

use serde_json::{Map, Value as Json};
use skein_compose::put_unless_empty;

/// A map in which empty values are left out.
#[derive(Debug, Default)]
pub struct Section(Map<String, Json>);

impl Section {
    pub fn put(&mut self, key: &str, value: Json) {
        put_unless_empty(&mut self.0, key, value);
    }

    /// Puts an entry even if it is empty.
    pub fn declare(&mut self, key: &str, value: Map<String, Json>) {
        self.0.insert(key.to_owned(), Json::Object(value));
    }

    /// Leaves a value out that Docker uses if the key is missing.
    pub fn put_unless(&mut self, key: &str, usual: &str, value: Json) {
        if value != usual {
            self.put(key, value);
        }
    }
}

impl From<Section> for Json {
    fn from(section: Section) -> Self {
        Self::Object(section.0)
    }
}

/// Returns a text; empty if there is none.
pub fn text(value: &Json) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns the items of a list; none if there is no list.
pub fn items(value: &Json) -> &[Json] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// Returns the texts in a list.
pub fn texts(value: &Json) -> impl Iterator<Item = &str> {
    items(value).iter().map(text)
}

/// Returns `true`, or nothing for a switch that is off.
pub fn flag(value: &Json) -> Json {
    if value == true { Json::Bool(true) } else { Json::Null }
}

/// Returns a number, or nothing for 0, which Docker takes for "not set".
pub fn number(value: &Json) -> Json {
    if value.as_f64().is_some_and(|number| number != 0.0) { value.clone() } else { Json::Null }
}

/// Returns nanoseconds as a duration in the largest unit that is exact.
pub fn duration(value: &Json) -> Json {
    const UNITS: [(&str, u64); 4] = [("s", 1_000_000_000), ("ms", 1_000_000), ("us", 1_000), ("ns", 1)];
    in_units(value, &UNITS)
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
