//! Writes JSON values as readable YAML.
//!
//! Invariant: any YAML 1.1 or 1.2 parser reads the same value back, because strings that could be parsed as another
//! type are quoted.

use serde_json::Value;

/// How a document differs from the default: sorted keys, and quotes around every `$`.
#[derive(Debug, Clone, Copy, Default)]
pub struct YamlStyle {
    /// The keys that come first in the maps under a key. The top level has the empty key.
    pub first_keys: &'static [(&'static str, &'static [&'static str])],
    /// Writes a string such as `${PORT:-80}` without quotes.
    pub has_bare_variables: bool,
}

pub fn render(value: &Value) -> String {
    render_in(value, YamlStyle::default())
}

pub fn render_in(value: &Value, style: YamlStyle) -> String {
    let mut text = String::new();
    match value {
        Value::Array(items) if items.is_empty() => text.push_str("[]\n"),
        Value::Object(entries) if entries.is_empty() => text.push_str("{}\n"),
        Value::Array(_) | Value::Object(_) => block(value, "", 0, style, &mut text),
        scalar => text.push_str(&format!("{}\n", inline(scalar, style))),
    }
    text
}

/// Writes a non-empty list or map with every line indented.
fn block(value: &Value, parent: &str, indent: usize, style: YamlStyle, text: &mut String) {
    let space = "  ".repeat(indent);
    match value {
        Value::Array(items) => {
            for item in items {
                let mut inner = String::new();
                if is_block(item) {
                    block(item, parent, indent + 1, style, &mut inner);
                    // The first line of an item follows its dash.
                    let rest = inner.get(2 * (indent + 1)..).unwrap_or_default();
                    text.push_str(&format!("{space}- {rest}"));
                } else {
                    text.push_str(&format!("{space}- {}\n", inline(item, style)));
                }
            }
        }
        Value::Object(entries) => {
            let first =
                style.first_keys.iter().find(|(key, _)| *key == parent).map_or(&[][..], |(_, keys)| keys);
            let mut entries = Vec::from_iter(entries);
            entries.sort_by_key(|(key, _)| first.iter().position(|one| one == key).unwrap_or(first.len()));
            for (name, value) in entries {
                let key = scalar(name);
                if is_block(value) {
                    text.push_str(&format!("{space}{key}:\n"));
                    block(value, name, indent + 1, style, text);
                } else {
                    text.push_str(&format!("{space}{key}: {}\n", inline(value, style)));
                }
            }
        }
        _ => {}
    }
}

fn is_block(value: &Value) -> bool {
    match value {
        Value::Array(items) => !items.is_empty(),
        Value::Object(entries) => !entries.is_empty(),
        _ => false,
    }
}

fn inline(value: &Value, style: YamlStyle) -> String {
    let is_variable = |text: &str| {
        text.starts_with('$')
            && !text.ends_with(':')
            && text.chars().all(|c| c.is_ascii_alphanumeric() || "_-./@:${}".contains(c))
    };
    match value {
        Value::String(text) if style.has_bare_variables && is_variable(text) => text.clone(),
        Value::String(text) => scalar(text),
        other => other.to_string(),
    }
}

/// Writes text without quotes if it cannot be read as another type. Otherwise it uses JSON's quotes, which are valid
/// YAML.
fn scalar(text: &str) -> String {
    const WORDS: [&str; 10] = ["y", "n", "yes", "no", "on", "off", "true", "false", "null", "nan"];
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/' || c == '_')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "_-./@".contains(c))
        && !WORDS.contains(&text.to_lowercase().as_str());
    // A timestamp or a tagged image also parses as a string, and is easier to read without quotes.
    let is_colon_safe = text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "_-./@:".contains(c))
        && !text.ends_with(':');
    if is_plain || is_colon_safe && text.contains(':') {
        return text.to_owned();
    }
    crate::escape_controls(&Value::from(text).to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_style_orders_keys_and_omits_the_quotes_of_variables() {
        let style = YamlStyle { first_keys: &[("", &["z"]), ("z", &["b"])], has_bare_variables: true };
        let value = json!({ "a": "$A: b", "z": [{ "a": "${A:-1}:2", "b": 1 }] });
        assert_eq!(render_in(&value, style), "z:\n  - b: 1\n    a: ${A:-1}:2\na: \"$A: b\"\n");
    }

    #[test]
    fn renders_readable_yaml() {
        let value = json!({
            "name": "shop_web", "replicas": 3, "empty": {}, "none": [],
            "container": { "image": "nginx:1.27", "environment": { "MODE": "0440", "yes": "no", "TEXT": "a: b\n" } },
            "ports": [{ "port": 80, "mode": "HOST" }, { "port": 81 }], "words": ["a", "-x", "", "2"],
            "nested": [["a"], []]
        });
        let expected = r#"container:
  environment:
    MODE: "0440"
    TEXT: "a: b\n"
    "yes": "no"
  image: nginx:1.27
empty: {}
name: shop_web
nested:
  - - a
  - []
none: []
ports:
  - mode: HOST
    port: 80
  - port: 81
replicas: 3
words:
  - a
  - "-x"
  - ""
  - "2"
"#;
        let mut sorted = value;
        sorted.sort_all_objects();
        assert_eq!(render(&sorted), expected);
        assert_eq!(render(&json!([])), "[]\n");
        assert_eq!(render(&json!("x")), "x\n");
    }
}
