//! Tests that every key in the public Compose schemas is read, without effect, or rejected with a reason.
//!
//! `schema/*.json` are unmodified copies of those schemas. See `corpus` for the message of each key.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use serde_json::{Map, Value, json};
use skein_compose::{ComposeInput, ComposeSource, read};

/// A schema, from which example values are generated: one for each nested key and for each syntax.
struct Schema(Value);

impl Schema {
    fn examples(&self, of: &Value) -> Vec<Value> {
        if let Some(name) = of["$ref"].as_str().and_then(|reference| reference.rsplit('/').next()) {
            return self.examples(&self.0["definitions"][name]);
        }
        if let Some(choices) = of["oneOf"].as_array().or(of["anyOf"].as_array()) {
            return choices.iter().flat_map(|choice| self.examples(choice)).collect();
        }
        if let Some(choices) = of["enum"].as_array() {
            return choices.clone();
        }
        let kinds = of["type"].as_array().cloned().unwrap_or_else(|| vec![of["type"].clone()]);
        kinds.iter().flat_map(|kind| self.of_kind(kind.as_str().unwrap_or("object"), of)).collect()
    }

    fn of_kind(&self, kind: &str, of: &Value) -> Vec<Value> {
        match kind {
            "object" => self.maps(of),
            "array" => self.examples(&of["items"]).into_iter().map(|item| json!([item])).collect(),
            "string" => vec![json!(if of["format"] == "duration" { "5s" } else { "1" })],
            "boolean" => vec![json!(true)],
            "null" => vec![Value::Null],
            _ => vec![json!(1)],
        }
    }

    /// Returns a map for each key. Keys that the author of a file may choose are named `own`.
    fn maps(&self, of: &Value) -> Vec<Value> {
        let named = of["properties"].as_object().into_iter().flatten();
        let named = named.map(|(key, value)| (key.as_str(), value));
        let free = of["patternProperties"].as_object().into_iter().flatten();
        let free = free.filter(|(pattern, _)| *pattern != "^x-").map(|(_, value)| ("own", value));
        let one = |key: &str, value| Value::Object(Map::from_iter([(key.to_owned(), value)]));
        let pairs = named
            .chain(free)
            .flat_map(|(key, value)| self.examples(value).into_iter().map(move |value| one(key, value)));
        pairs.collect()
    }
}

/// Returns the path and message of each diagnostic for a file.
fn diagnostics_for(file: &Value) -> Vec<String> {
    let input = ComposeInput {
        files: &[ComposeSource { name: "f".to_owned(), text: file.to_string() }],
        folder: Path::new("/srv"),
        stack: Some("s"),
        environment: &BTreeMap::new(),
        read_file: &|_| Err(io::ErrorKind::NotFound.into()),
    };
    let found = match read(&input) {
        Ok(stack) => stack.warnings,
        Err(found) => found,
    };
    found.iter().map(|one| format!("{}: {}", one.path, one.message)).collect()
}

/// Returns a file that contains the example and one valid service.
fn whole(example: &Value) -> Value {
    let mut file = example.clone();
    let services = &mut file["services"];
    if services.is_null() {
        *services = json!({ "own": {} });
    }
    if services["own"].is_object() && services["own"]["image"].is_null() {
        services["own"]["image"] = json!("nginx");
    }
    file
}

fn check(name: &str, least: usize) {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/schema");
    let text = std::fs::read_to_string(folder.join(format!("{name}.json"))).expect("a schema");
    let schema = Schema(serde_json::from_str(&text).expect("a schema is JSON"));
    let examples = schema.examples(&schema.0);
    assert!(examples.len() > least, "{} examples", examples.len());
    let findings: BTreeSet<String> =
        examples.iter().flat_map(|example| diagnostics_for(&whole(example))).collect();
    let unknown: Vec<&String> = findings.iter().filter(|finding| finding.contains("unknown key")).collect();
    assert!(unknown.is_empty(), "{unknown:#?}");
}

#[test]
fn keys_of_the_compose_specification_are_known() {
    check("compose-spec", 300);
}

#[test]
fn keys_of_docker_stack_are_known() {
    check("docker-stack", 200);
}
