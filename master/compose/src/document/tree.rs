//! Reads and edits a YAML tree before its values are validated. A node of another type counts as empty.

use crate::{
    budget::{VALUE_BYTES, text_weight},
    diagnostic::SourcePosition,
    field::Field,
    yaml::{Scalar, YamlEntry, YamlNode, YamlValue},
};

impl YamlNode {
    pub fn string(at: SourcePosition, text: impl Into<String>) -> Self {
        Self { at, value: YamlValue::Scalar(Scalar { text: text.into(), plain: false }), tag: None }
    }

    pub fn map<const N: usize>(at: SourcePosition, pairs: [(&str, Self); N]) -> Self {
        let entries = pairs.map(|(key, value)| YamlEntry { key: key.to_owned(), key_at: at, value });
        Self { at, value: YamlValue::Map(entries.into()), tag: None }
    }

    pub fn field(&self, path: impl Into<String>) -> Field<'_> {
        Field { path: path.into(), at: self.at, node: self }
    }

    pub fn as_str(&self) -> Option<&str> {
        match &self.value {
            YamlValue::Scalar(scalar) if !scalar.is_null() => Some(&scalar.text),
            _ => None,
        }
    }

    pub fn entries(&self) -> &[YamlEntry] {
        if let YamlValue::Map(entries) = &self.value { entries } else { &[] }
    }

    pub fn entries_mut(&mut self) -> &mut [YamlEntry] {
        if let YamlValue::Map(entries) = &mut self.value { entries } else { &mut [] }
    }

    pub fn get(&self, key: &str) -> Option<&Self> {
        self.entries().iter().find(|entry| entry.key == key).map(|entry| &entry.value)
    }

    pub fn flag(&self, key: &str) -> Option<bool> {
        if let YamlValue::Scalar(scalar) = &self.get(key)?.value { scalar.flag() } else { None }
    }

    pub fn get_mut(&mut self, key: &str) -> Option<&mut Self> {
        self.entries_mut().iter_mut().find(|entry| entry.key == key).map(|entry| &mut entry.value)
    }

    /// Removes a key, and returns its value unless that is null.
    pub fn take(&mut self, key: &str) -> Option<Self> {
        let YamlValue::Map(entries) = &mut self.value else { return None };
        let position = entries.iter().position(|entry| entry.key == key)?;
        Some(entries.remove(position).value).filter(|value| !value.field("").is_null())
    }

    /// Returns the value of a key, which is set to `default` if it is missing or null.
    pub fn get_or_insert(&mut self, key: &str, default: YamlValue) -> Option<&mut YamlValue> {
        let value = self.take(key).unwrap_or(Self { at: self.at, value: default, tag: None });
        let YamlValue::Map(entries) = &mut self.value else { return None };
        entries.push(YamlEntry { key: key.to_owned(), key_at: value.at, value });
        entries.last_mut().map(|entry| &mut entry.value.value)
    }

    /// The objects in a top-level section, without extensions.
    pub fn objects_mut(&mut self, section: &str) -> impl Iterator<Item = &mut YamlEntry> {
        let entries = self.get_mut(section).map(Self::entries_mut).unwrap_or_default();
        entries.iter_mut().filter(|entry| !entry.key.starts_with("x-"))
    }

    /// The items of the list at a key, or its single value.
    pub fn items_mut(&mut self, key: &str) -> &mut [Self] {
        match self.get_mut(key) {
            Some(Self { value: YamlValue::List(items), .. }) => items,
            Some(single) => std::slice::from_mut(single),
            None => &mut [],
        }
    }

    pub fn depth(&self) -> usize {
        let below = match &self.value {
            YamlValue::Scalar(_) => None,
            YamlValue::List(items) => items.iter().map(Self::depth).max(),
            YamlValue::Map(entries) => entries.iter().map(|entry| entry.value.depth()).max(),
        };
        1 + below.unwrap_or_default()
    }

    /// The approximate memory use of a copy whose key path has this length.
    pub fn weight(&self, path: usize) -> usize {
        VALUE_BYTES
            + path
            + match &self.value {
                YamlValue::Scalar(scalar) => text_weight(&scalar.text),
                YamlValue::List(items) => items.iter().map(|item| item.weight(path)).sum(),
                YamlValue::Map(entries) => {
                    entries.iter().map(|entry| entry.value.weight(path + entry.key.len())).sum()
                }
            }
    }
}
