//! Generates `docs/reference/compose.schema.json`, which editors use to complete and check `x-skein`. `BLESS=1`
//! rewrites it, and `tests/check-schema.py` compares it with the parser.
//!
//! Invariant: the schema reports no error in a valid file. Any value may therefore be empty, any scalar may be quoted
//! or contain a variable, and no key is required, because another file may set it.

mod descriptions;
mod extension;

use std::{collections::BTreeSet, fs, path::Path};

use serde_json::{Map, Value as Json, json};

use self::{descriptions::KeyDescriptions, extension::Syntax};

/// A value of this type, or a string that matches the pattern.
fn scalar(kind: &str, pattern: &str, expected: &str) -> Json {
    json!({
        "type": [kind, "string", "null"],
        "pattern": format!(r"^({pattern})$|\$"),
        "patternErrorMessage": format!("Expected {expected}."),
    })
}

fn number(kind: &str, pattern: &str, expected: &str, min: u32, max: u32) -> Json {
    let mut schema = scalar(kind, pattern, expected);
    schema["minimum"] = json!(min);
    if max < u32::MAX {
        schema["maximum"] = json!(max);
    }
    schema
}

fn reference(name: &str) -> Json {
    json!({ "$ref": format!("#/definitions/x-skein-{name}") })
}

fn shared_definitions() -> [(&'static str, Json); 9] {
    const FLAG: &str = "[Tt]rue|TRUE|[Ff]alse|FALSE|[Yy]es|YES|[Nn]o|NO|[Oo]n|ON|[Oo]ff|OFF|[YyNn]";
    let amount = |pattern: &str, expected: &str| number("number", pattern, expected, 0, u32::MAX);
    // Only 0 needs no unit.
    let mut duration = scalar("integer", "0|([0-9.]+([nuµμm]?s|m|h))+", "a duration such as 90s or 1m30s");
    duration["if"] = json!({ "not": { "enum": [0, null] } });
    duration["then"] = json!({ "type": "string", "errorMessage": "Expected a duration with a unit." });
    [
        ("bytes", amount("[0-9.]+ *([KMGTPkmgtp][Ii]?)?[Bb]?", "a size such as 512M")),
        ("duration", duration),
        ("flag", scalar("boolean", FLAG, "true or false")),
        ("fraction", number("number", "[0-9.]+", "a fraction such as 0.25", 0, 1)),
        ("number", amount("[0-9.]+", "a number")),
        ("off", json!({ "anyOf": [{ "enum": ["off", "false", false] }, reference("variable")] })),
        ("percent", amount("[0-9.]+ *%?", "a percentage such as 70%")),
        ("text", json!({ "type": ["string", "number", "boolean", "null"] })),
        ("variable", json!({ "type": ["string", "null"], "pattern": r"\$" })),
    ]
}

fn schema_of(syntax: &Syntax, path: &str, texts: &KeyDescriptions) -> Json {
    let part = |syntax: &Syntax, suffix: &str| schema_of(syntax, &format!("{path}{suffix}"), texts);
    match *syntax {
        Syntax::Scalar(name) => json!({ "allOf": [reference(name)] }),
        Syntax::Integer(min, max) => number("integer", "[0-9]+", "a whole number", min, max),
        Syntax::Choice(words) => {
            let words: Vec<_> = words.split(' ').collect();
            json!({ "anyOf": [{ "type": "string", "enum": words }, reference("variable")] })
        }
        Syntax::Map(value) => {
            json!({ "type": ["object", "null"], "additionalProperties": part(value, ".NAME") })
        }
        Syntax::List(item) => json!({ "type": ["array", "null"], "items": part(item, "[]") }),
        Syntax::OneOrMore(item) => json!({ "anyOf": [part(&Syntax::List(item), ""), part(item, "[]")] }),
        // Editors report the errors of the first alternative, which should name a misspelled key.
        Syntax::Either(short, long @ Syntax::Section(..)) => {
            json!({ "anyOf": [part(long, ""), part(short, "")] })
        }
        Syntax::Either(first, second) => json!({ "anyOf": [part(first, ""), part(second, "")] }),
        Syntax::Section(keys, rows) => {
            let properties = properties(rows, path, texts);
            assert_eq!(
                properties.keys().map(String::as_str).collect::<BTreeSet<_>>(),
                keys.iter().map(|(key, _)| *key).collect::<BTreeSet<_>>(),
                "list the keys of x-skein{path} in schema/extension.rs"
            );
            json!({
                "type": ["object", "null"],
                "properties": properties,
                "patternProperties": { "^x-": {} },
                "additionalProperties": false,
            })
        }
    }
}

fn properties(rows: &[(&str, Syntax)], section: &str, texts: &KeyDescriptions) -> Map<String, Json> {
    let mut properties = Map::new();
    for (keys, syntax) in rows {
        for key in keys.split(' ') {
            let path = format!("{section}.{key}");
            let mut schema = schema_of(syntax, &path, texts);
            match texts.get(path.trim_start_matches('.')) {
                Some(text) => schema["description"] = json!(text),
                None => assert!(!section.is_empty(), "describe {key} in schema/descriptions.rs"),
            }
            properties.insert(key.to_owned(), schema);
        }
    }
    properties
}

/// Adds `x-skein` to the standard schema, because an editor that uses this one no longer applies its own.
fn extend(mut schema: Json, texts: &KeyDescriptions) -> Json {
    schema.as_object_mut().unwrap().remove("$id");
    schema["title"] = json!("Compose file with x-skein");
    schema["$comment"] = json!(
        "Generated by `make docs`, which adds x-skein to the schema of the Compose Specification \
         (Copyright 2020 The Compose Specification Authors, Apache License 2.0)."
    );
    for (name, definition) in shared_definitions() {
        schema["definitions"][format!("x-skein-{name}")] = definition;
    }
    schema["properties"]["x-skein"] = schema_of(&extension::TOP, "", texts);
    let mut section = schema_of(&extension::EXTENSION, "", texts);
    section["description"] = json!("Settings for Skein, which Docker ignores.");
    let service = schema["definitions"]["service"]["properties"].as_object_mut().unwrap();
    service.insert("x-skein".to_owned(), section);
    // Skein also knows keys of Swarm and of later Compose versions.
    for (key, _) in crate::keys::SERVICE {
        service.entry(*key).or_insert_with(|| json!({}));
    }
    schema.sort_all_objects();
    schema
}

#[test]
fn generated_schema_reference_is_current() {
    const SCHEMA: &str = "docs/reference/compose.schema.json";
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap();
    let standard = serde_json::from_str(&read("cli/tests/schema/compose-spec.json")).unwrap();
    let texts = KeyDescriptions::parse(&read("docs/reference/x-skein.md"));
    let schema = format!("{:#}\n", extend(standard, &texts));
    if std::env::var_os("BLESS").is_some() {
        return fs::write(root.join(SCHEMA), schema).unwrap();
    }
    assert!(read(SCHEMA) == schema, "{SCHEMA} is out of date: run `make docs` and review the diff");
}
