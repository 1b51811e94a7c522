//! Tests that arbitrary input produces either a stack or diagnostics.

use proptest::prelude::{Strategy as Generator, prop, prop_assert, prop_assert_eq, proptest};

use super::*;
use crate::{
    budget::Budget,
    input::{dotenv, encoding, substitute_variables},
};

#[test]
fn no_billion_laughs() {
    let mut text = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
    for level in 1..12 {
        let items = format!("*a{}, ", level - 1).repeat(10);
        text.push_str(&format!("a{level}: &a{level} [{items}]\n"));
    }
    assert!(findings(&text).contains("expand to more than 64 MiB"));
    let mut deep = "a0: &a0 [x]\n".to_owned();
    for level in 1..200 {
        deep.push_str(&format!("a{level}: &a{level} [*a{}]\n", level - 1));
    }
    assert!(findings(&deep).contains("exceed the nesting limit of 64 levels"));
    assert!(findings(&"[".repeat(5000)).contains("exceed the nesting limit of 64 levels"));
    assert!(findings(&"#".repeat(yaml::MAX_BYTES + 1)).contains("the limit is 16 MiB"));
}

#[test]
fn alias_expansion_of_long_strings_is_bounded() {
    let long = "y".repeat(100_000);
    let file = |times: usize| {
        let aliases = vec!["*a"; times].join(", ");
        format!("x-a: &a '{long}'\nx-b: [{aliases}]\nservices: {{ a: {{ image: x }} }}\n")
    };
    assert_eq!(findings(&file(100)), "");
    let found = findings(&file(10_000));
    assert!(found.contains("expand to more than 64 MiB"), "{found}");
    // Each nested anchor is stored once; without that, the size would double with every level.
    let nested = (0..30).map(|level| format!("&n{level} [")).collect::<String>() + &"]".repeat(30);
    assert_eq!(findings(&format!("x-a: {nested}\nservices: {{ a: {{ image: x }} }}\n")), "");
}

/// Fragments of Compose files, which reach deeper code than random text.
fn yamlish() -> impl Generator<Value = String> {
    let word = prop::sample::select(vec![
        "services",
        "web",
        "image",
        "ports",
        "volumes",
        "deploy",
        "replicas",
        "environment",
        "healthcheck",
        "test",
        "command",
        "networks",
        "configs",
        "secrets",
        "external",
        "file",
        "source",
        "80:80",
        "0440",
        "~",
        "true",
        "1m30s",
        "512M",
        "${A:-b}",
        "$$",
        "${",
        "*a",
        "&a",
        "<<",
        "./x:/y:ro",
        "node.labels.a == b",
        "- ",
        ": ",
        ":\n  ",
        "\n    ",
        "\n",
        "{",
        "}",
        "[",
        "]",
        ",",
        "'",
        "\"",
        "#",
        "|",
        ">",
        "!!str",
        "!reset ",
        "!override ",
        "---",
        "\t",
        "é",
        "x-skein",
        "name",
        "tmpfs",
        "type",
        "target",
        "published",
        "mode",
    ]);
    prop::collection::vec(word, 0..60).prop_map(|words| words.concat())
}

proptest! {
    #[test]
    fn arbitrary_text_never_panics(text in "\\PC{0,200}|(?s).{0,200}") {
        let _ = read_as(None, &text);
    }

    #[test]
    fn arbitrary_yaml_fragments_never_panic(text in yamlish()) {
        let _ = read_as(None, &text);
        let _ = read_as(None, &format!("services:\n  web:\n    image: x\n    {text}"));
    }

    #[test]
    fn arbitrary_values_never_panic(key in prop::sample::select(vec![
        "image", "command", "entrypoint", "environment", "env_file", "labels", "ports", "volumes", "healthcheck",
        "stop_signal", "stop_grace_period", "user", "working_dir", "deploy", "networks", "tmpfs", "configs",
        "secrets",
    ]), value in "\\PC{0,40}") {
        let _ = read_as(None, &web(&format!("{key}: {value}")));
        let quoted = value.replace('\'', "''");
        let _ = read_as(None, &web(&format!("{key}: '{quoted}'")));
        let _ = read_as(None, &web(&format!("{key}: ['{quoted}', {{ '{quoted}': '{quoted}' }}]")));
    }

    #[test]
    fn arbitrary_bytes_and_variables_never_panic(bytes in prop::collection::vec(0u8.., 0..80), text in "[A-Z=:'\"\\\\$#{}\\- \n0-9]{0,60}") {
        let _ = encoding::decode(&bytes);
        let _ = dotenv::parse_dotenv(&text, &|_| None, &Budget::default());
        let _ = dotenv::parse_env_file(&text);
        let _ = substitute_variables::substitute(&text, text.len() % 2 == 0, &|name| (name == "A").then(|| "a".to_owned()));
    }

    #[test]
    fn quoted_dotenv_values_round_trip(value in "[^\u{0}\r]{0,40}") {
        let escaped = value.replace('\\', "\\\\").replace('"', "\\\"").replace('$', "\\$");
        let found = dotenv::parse_dotenv(&format!("A=1\nX=\"{escaped}\" # comment\nB=2\n"), &|_| None, &Budget::default());
        prop_assert_eq!(found.bad_lines.len(), 0);
        prop_assert_eq!(found.variables.get("X"), Some(&value));
        prop_assert_eq!(found.variables.len(), 3);
    }

    #[test]
    fn accepted_services_pass_validation(replicas in 0u32..1000, port in 1u16.., name in "[a-z][a-z0-9_-]{0,20}") {
        let text = format!("services:\n  {name}:\n    image: x\n    ports: ['{port}:80']\n    deploy: {{replicas: {replicas}}}");
        if let Ok(stack) = read_as(None, &text) {
            for service in stack.services {
                prop_assert!(service.spec.violations().0.is_empty());
            }
        }
    }
}
