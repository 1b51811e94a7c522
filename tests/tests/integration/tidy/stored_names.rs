//! Detects a new field or variant at any depth of the commands and the state, so that its feature level is decided.
//!
//! `master/state/src/command/compatibility.rs` lists the top-level fields, which the compiler checks. This test compares
//! all types that the masters can deserialize with `master/state/tests/stored_names.txt`.

use std::collections::BTreeSet;

use skein_sources::{sources, workspace};

use super::check;

const LIST: &str = "master/state/tests/stored_names.txt";

/// Returns `Type.name` for each field and variant of the types that derive `Deserialize`.
fn stored_names(code: &str) -> Vec<String> {
    let mut names = Vec::new();
    for item in code.split("\n#[derive(").skip(1) {
        let (derives, rest) = item.split_once(")]").unwrap_or_default();
        let mut lines = rest.lines().skip_while(|line| {
            !line.contains("struct ") && !line.contains("enum ") || line.starts_with(['/', '#'])
        });
        let Some(header) = lines.next().and_then(|line| line.strip_suffix(" {")) else { continue };
        if !derives.contains("Deserialize") || rest.starts_with("\n#[serde(transparent)]") {
            continue;
        }
        let owner = header.split('<').next().and_then(|header| header.rsplit(' ').next()).unwrap_or_default();
        let mut renamed = None;
        for line in lines.take_while(|line| *line != "}") {
            if line.trim_start().starts_with(['/', '#']) {
                renamed = line
                    .trim()
                    .strip_prefix("#[serde(rename = \"")
                    .and_then(|rest| rest.split('"').next())
                    .or(renamed);
                continue;
            }
            let words = line.split([' ', ',', '(', '{']);
            let variant = line.strip_prefix("    ").filter(|line| line.starts_with(char::is_uppercase));
            let variant = variant.and_then(|line| line.split([' ', ',', '(']).next());
            let fields = words.filter_map(|word| word.strip_suffix(':'));
            names.extend(
                variant
                    .into_iter()
                    .chain(fields)
                    .map(|name| format!("{owner}.{}", renamed.take().unwrap_or(name))),
            );
        }
    }
    names
}

#[test]
fn every_stored_name_has_a_feature_level() {
    let is_stored = |path: &str| {
        ["common/src/", "master/state/src/", "agent/storage/protocol/src/"]
            .iter()
            .any(|root| path.starts_with(root))
    };
    let files = sources().into_iter().filter(|file| file.is_rust() && is_stored(&file.path));
    let found: BTreeSet<_> = files.flat_map(|file| stored_names(file.without_tests())).collect();
    let list = std::fs::read_to_string(workspace().join(LIST)).expect("the list");
    let rows = list.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(": "));
    let listed: BTreeSet<_> =
        rows.flat_map(|(owner, names)| names.split(' ').map(move |name| format!("{owner}.{name}"))).collect();
    check(
        &format!("decide its feature level in compatibility.rs, then add it to {LIST}"),
        found.difference(&listed).cloned(),
    );
    check("stored data may contain this name, so keep reading it", listed.difference(&found).cloned());
}

#[test]
fn the_state_machine_does_not_branch_on_a_new_level() {
    let may_name_levels = |path: &str| {
        path.ends_with("/feature_level.rs")
            || path.ends_with("/compatibility.rs")
            || ["tests", "/testing", "/golden"].iter().any(|part| path.contains(part))
    };
    let files = sources().into_iter().filter(|file| file.path.starts_with("master/state/src/"));
    let breaches = files.filter(|file| {
        let levels = file.without_tests().split("FeatureLevel::").skip(1);
        let mut names = levels.filter_map(|rest| rest.split(|c: char| !c.is_ascii_uppercase()).next());
        let stored = ["", "FIRST", "SECOND", "THIRD", "FOURTH", "FIFTH", "SIXTH", "SEVENTH", "FLOOR"];
        !may_name_levels(&file.path) && names.any(|name| !stored.contains(&name))
    });
    check(
        "decide the rule before its command is proposed; see CONTRIBUTING.md",
        breaches.map(|file| file.path),
    );
}

#[test]
fn fields_and_variants_are_found() {
    let code = "\n#[derive(Deserialize)]\npub enum E {\n    /// See: this.\n    A { x: u8 },\n    B(u8),\n}\n\
                \n#[derive(Debug)]\nstruct S {\n    y: u8,\n}\n";
    assert_eq!(stored_names(code), ["E.A", "E.x", "E.B"]);
    let renamed =
        "\n#[derive(Deserialize)]\nstruct S {\n    #[serde(rename = \"old\")]\n    x: u8,\n    y: u8,\n}\n";
    assert_eq!(stored_names(renamed), ["S.old", "S.y"]);
}
