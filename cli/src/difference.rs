//! Compares two messages field by field.
//!
//! Invariant: the code is pure, and an empty result means that the messages are equal. Items of a list are matched by
//! identity (a mount by its path, a port by its number), so that inserting an item does not mark all later ones as
//! changed.

use std::collections::BTreeMap;

use serde_json::{Value, json};

/// Keys that identify an item of a list. The first one that the item has is used.
const IDENTITIES: [&str; 5] = ["target", "container_port", "name", "source", "service"];

/// One field that differs.
#[derive(Debug, Clone, PartialEq)]
pub struct Difference {
    /// The field path, such as `container.environment.MODE` or `ports[80].published_port`.
    pub field: String,
    /// `None` if it was not set.
    pub from: Option<Value>,
    /// `None` if it will not be set.
    pub to: Option<Value>,
}

impl Difference {
    /// `field: old -> new`, with file modes in octal as everywhere else.
    pub fn line(&self) -> String {
        let key = self.field.rsplit('.').next().unwrap_or_default();
        let text = |value: &Option<Value>| match value.clone().map(|value| with_octal_modes(key, value)) {
            None => "(none)".to_owned(),
            Some(Value::String(text)) if is_plain(&text) => text,
            Some(value) => value.to_string(),
        };
        match (&self.from, &self.to) {
            (None, to) => format!("+ {}: {}", self.field, text(to)),
            (from, None) => format!("- {}: {}", self.field, text(from)),
            (from, to) => format!("~ {}: {} -> {}", self.field, text(from), text(to)),
        }
    }

    pub fn json(&self) -> Value {
        json!({ "field": self.field, "from": self.from, "to": self.to })
    }
}

/// Returns the value of a key with each numeric `mode` in it as `0444`. Other fields named `mode` contain words.
fn with_octal_modes(key: &str, value: Value) -> Value {
    match value {
        Value::Number(number) if key == "mode" => {
            number.as_u64().map_or(Value::Number(number), |mode| Value::String(format!("0{mode:03o}")))
        }
        Value::Object(entries) => {
            let entries = entries.into_iter().map(|(key, value)| {
                let value = with_octal_modes(&key, value);
                (key, value)
            });
            Value::Object(entries.collect())
        }
        Value::Array(items) => {
            Value::Array(items.into_iter().map(|item| with_octal_modes(key, item)).collect())
        }
        other => other,
    }
}

fn is_plain(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| !c.is_control() && !c.is_whitespace() && c != '"')
}

/// Returns all differences, ordered by field name.
pub fn between(from: &Value, to: &Value) -> Vec<Difference> {
    let mut found = Vec::new();
    walk(String::new(), Some(from), Some(to), &mut found);
    found
}

fn walk(field: String, from: Option<&Value>, to: Option<&Value>, found: &mut Vec<Difference>) {
    if from == to {
        return;
    }
    match (children(from), children(to)) {
        // A value that is entirely new or removed is reported as one difference, not field by field.
        (Some(olds), Some(news)) if from.is_some() && to.is_some() || field.is_empty() => {
            let names: std::collections::BTreeSet<&String> = olds.keys().chain(news.keys()).collect();
            for name in names {
                let inner = if field.is_empty() {
                    name.trim_start_matches('.').to_owned()
                } else {
                    format!("{field}{name}")
                };
                walk(inner, olds.get(name).copied(), news.get(name).copied(), found);
            }
        }
        _ => found.push(Difference { field, from: from.cloned(), to: to.cloned() }),
    }
}

/// Splits a value into parts that can be compared, named `.key` or `[identity]`. `None` counts as empty.
fn children(value: Option<&Value>) -> Option<BTreeMap<String, &Value>> {
    match value {
        None => Some(BTreeMap::new()),
        Some(Value::Object(entries)) => {
            Some(entries.iter().map(|(key, value)| (format!(".{key}"), value)).collect())
        }
        Some(Value::Array(items)) => {
            let mut found = BTreeMap::new();
            for item in items {
                let clash = found.insert(format!("[{}]", identity(item)?), item);
                if clash.is_some() {
                    return None;
                }
            }
            Some(found)
        }
        Some(_) => None,
    }
}

fn identity(item: &Value) -> Option<String> {
    let found = IDENTITIES.iter().find_map(|key| item.get(key))?;
    let text = found.as_str().map_or_else(|| found.to_string(), str::to_owned);
    let protocol = item.get("protocol").and_then(Value::as_str).filter(|text| *text == "PROTOCOL_UDP");
    Some(if protocol.is_some() { format!("{text}/udp") } else { text })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_changed_field_is_reported_once() {
        let from = json!({
            "name": "web", "replicated": { "replicas": 2 },
            "container": {
                "image": "a:1", "command": ["x"], "environment": { "A": "1", "B": "2" },
                "mounts": [{ "target": "/a", "source": "x" }, { "target": "/b" }]
            },
            "ports": [{ "container_port": 80, "published_port": 8080 }, { "container_port": 53, "protocol": "PROTOCOL_UDP" }]
        });
        let to = json!({
            "name": "web", "replicated": { "replicas": 3 },
            "container": {
                "image": "a:2", "command": ["x", "y"], "environment": { "B": "two words", "C": "" },
                "mounts": [{ "target": "/b" }, { "target": "/a", "source": "z" }]
            },
            "ports": [{ "container_port": 53, "protocol": "PROTOCOL_UDP" }, { "container_port": 53 }],
            "labels": { "team": "a" }
        });
        let lines: Vec<String> = between(&from, &to).iter().map(Difference::line).collect();
        assert_eq!(
            lines,
            [
                r#"~ container.command: ["x"] -> ["x","y"]"#,
                "- container.environment.A: 1",
                r#"~ container.environment.B: 2 -> "two words""#,
                r#"+ container.environment.C: """#,
                "~ container.image: a:1 -> a:2",
                "~ container.mounts[/a].source: x -> z",
                r#"+ labels: {"team":"a"}"#,
                r#"+ ports[53]: {"container_port":53}"#,
                r#"- ports[80]: {"container_port":80,"published_port":8080}"#,
                "~ replicated.replicas: 2 -> 3",
            ]
        );
        assert_eq!(between(&from, &from), []);
    }

    #[test]
    fn file_modes_are_octal() {
        let config = |target: &str, mode: u32| json!({ "target": target, "mode": mode });
        let from = json!({ "configs": [config("/a", 0o444)], "balance": { "mode": "BALANCE_MODE_TCP" } });
        let to = json!({ "configs": [config("/a", 0o4000), config("/b", 0o400)], "balance": { "mode": "BALANCE_MODE_HTTP" } });
        let changes = between(&from, &to);
        let lines: Vec<String> = changes.iter().map(Difference::line).collect();
        assert_eq!(
            lines,
            [
                "~ balance.mode: BALANCE_MODE_TCP -> BALANCE_MODE_HTTP",
                "~ configs[/a].mode: 0444 -> 04000",
                r#"+ configs[/b]: {"mode":"0400","target":"/b"}"#,
            ]
        );
        assert_eq!(changes[1].json()["from"], 0o444, "scripts get the number of the API");
    }
}
