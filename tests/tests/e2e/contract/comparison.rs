//! Decides how a result differs from the recorded one, and which differences break the contract.
//!
//! JSON can gain fields. However, API objects omit zero values, so a default that changes from `false` to `true` also
//! looks like a new field. A field therefore counts as new only if the released API does not have it.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use serde_json::{Map, Value};

use super::recording::{Differences, Outcome};

/// The type of each field of a message, by [`normalized`] name.
type Fields<'a> = BTreeMap<String, &'a str>;

/// The messages in `proto/tests/released.txt`.
pub struct ReleasedApi<'a>(BTreeMap<&'a str, Fields<'a>>);

/// Gives a field's protobuf name and its JSON name the same spelling.
fn normalized(field: &str) -> String {
    field.replace('_', "").to_lowercase()
}

impl<'a> ReleasedApi<'a> {
    pub fn parse(released: &'a str) -> Self {
        let field = |line: &'a str| {
            let (name, declaration) = line.split_once(" = ")?;
            let kind = declaration.split_once(": ")?.1.split(" in ").next()?;
            Some((
                name.rsplit_once('.')?,
                kind.trim_start_matches("optional ").trim_start_matches("repeated "),
            ))
        };
        let mut messages = BTreeMap::<_, Fields>::new();
        for ((message, name), kind) in released.lines().filter_map(field) {
            messages.entry(message).or_default().insert(normalized(name), kind);
        }
        Self(messages)
    }

    pub fn differences(&self, old: &Outcome, new: &Outcome) -> Vec<String> {
        let mut found = Vec::new();
        if old.code != new.code {
            found.push(format!("exit: {} -> {}", old.code, new.code));
        }
        if let (Some(old), Some(new)) = (old.json(), new.json()) {
            found.extend(self.compare("output", None, &old.into(), &new.into()));
        } else if old.output != new.output {
            found.push(format!("output: {:?} -> {:?}", old.output, new.output));
        }
        found
    }

    /// `kind` is the API type of the values, if the enclosing object determines it.
    fn compare(&self, path: &str, kind: Option<&str>, old: &Value, new: &Value) -> Vec<String> {
        match (old, new) {
            (Value::Object(old), Value::Object(new)) => {
                let fields = kind.map_or_else(|| self.inferred_fields(old), |kind| self.0.get(kind).cloned());
                let kind_of = |key: &str| fields.as_ref()?.get(&normalized(key)).copied();
                let changed = old.iter().flat_map(|(key, old)| match new.get(key) {
                    Some(new) => self.compare(&format!("{path}.{key}"), kind_of(key), old, new),
                    None => vec![format!("{path}.{key}: {old} -> absent")],
                });
                let set = new.iter().filter(|(key, _)| !old.contains_key(*key) && kind_of(key).is_some());
                changed.chain(set.map(|(key, new)| format!("{path}.{key}: absent -> {new}"))).collect()
            }
            (Value::Array(old), Value::Array(new)) if old.len() == new.len() => (0..old.len())
                .flat_map(|index| self.compare(&format!("{path}[{index}]"), kind, &old[index], &new[index]))
                .collect(),
            _ => Vec::from_iter((old != new).then(|| format!("{path}: {old} -> {new}"))),
        }
    }

    /// Returns the fields that are common to all messages that this object could be.
    fn inferred_fields(&self, object: &Map<String, Value>) -> Option<Fields<'a>> {
        let keys = Vec::from_iter(object.keys().map(|key| normalized(key)));
        let messages = self.0.values().filter(|fields| keys.iter().all(|key| fields.contains_key(key)));
        messages.cloned().reduce(|mut common, other| {
            common.retain(|name, kind| other.get(name).copied() == Some(*kind));
            common
        })
    }
}

/// Describes the differences that are not listed, and the listed ones that did not occur.
pub fn violations(found: &Differences, listed: &Differences) -> Vec<String> {
    let mut violations = Vec::new();
    for (problem, these, others) in [("unlisted change", found, listed), ("stale entry", listed, found)] {
        for (title, lines) in these {
            let is_matched = |line: &String| others.get(title).is_some_and(|others| others.contains(line));
            let unmatched = Vec::from_iter(lines.iter().filter(|line| !is_matched(line)).cloned());
            if !unmatched.is_empty() {
                violations.push(format!("{problem}:\n{title}\n{}", unmatched.join("\n")));
            }
        }
    }
    violations
}

pub async fn only_new_fields_and_listed_changes_pass() -> Result<()> {
    let api = ReleasedApi::parse(
        "Spec.mounts = 1: repeated Mount\nPlan.mounts = 1: repeated Mount\n\
         Mount.path = 1: string\nMount.read_only = 2: bool\nProbe.path = 1: string",
    );
    let outcome = |mounts: &str| Outcome::new(0, &format!(r#"{{"mounts": [{mounts}]}}"#));
    for (mounts, expected) in [
        (r#"{"path": "/", "new": 1}"#, ""),
        (r#"{"path": "/", "readOnly": true}"#, "output[0].mounts[0].readOnly: absent -> true"),
        (r#"{"path": "/a"}"#, r#"output[0].mounts[0].path: "/" -> "/a""#),
        ("{}", r#"output[0].mounts[0].path: "/" -> absent"#),
        ("", r#"output[0].mounts: [{"path":"/"}] -> []"#),
    ] {
        assert_eq!(api.differences(&outcome(r#"{"path": "/"}"#), &outcome(mounts)).concat(), expected);
    }
    let both = api.differences(&Outcome::new(0, "a"), &Outcome::new(1, "a\nb"));
    assert_eq!(both, ["exit: 0 -> 1", r#"output: "a\n" -> "a\nb\n""#]);
    let [one, both] =
        [&both[..1], &both].map(|lines| Differences::from([("n1$ a".to_owned(), lines.to_vec())]));
    ensure!(violations(&both, &both).is_empty());
    ensure!(violations(&both, &one).concat().starts_with("unlisted change:\nn1$ a\noutput"));
    ensure!(violations(&one, &Differences::new()).concat().starts_with("unlisted change"));
    ensure!(violations(&Differences::new(), &one).concat().starts_with("stale entry"));
    Ok(())
}
