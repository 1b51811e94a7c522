//! Parses all files, interpolates their variables, and merges them into one tree.
//!
//! Invariant: variables are interpolated in each file before the files are merged and before values are typed.

use std::collections::BTreeSet;

use super::{
    ComposeInput,
    diagnostic::{DiagnosticReport, path_of_key},
    field::Field,
    merge, substitute_variables,
    variable_values::VariableResolver,
    yaml::{self, Dialect, YamlNode, YamlValue},
};

/// Sections in which variables are replaced. As in Docker, extensions are not among them.
const SUBSTITUTED: [&str; 6] = ["name", "services", "volumes", "networks", "secrets", "configs"];

/// Returns the merged tree, or `None` if a file cannot be parsed.
pub fn load(
    input: &ComposeInput<'_>,
    variables: &VariableResolver,
    report: &mut DiagnosticReport,
) -> Option<YamlNode> {
    let mut warned = BTreeSet::new();
    let mut roots = Vec::with_capacity(input.files.len());
    for (file, source) in input.files.iter().enumerate() {
        let Some(mut root) = yaml::read(&source.text, file, Dialect::Compose, report) else { continue };
        let top = Field { path: String::new(), at: root.at, node: &root };
        if top.free_section(report).is_none() {
            continue;
        }
        substitute_sections(&mut root, variables, &mut warned, report);
        roots.push(root);
    }
    if roots.len() < input.files.len() {
        return None;
    }
    let mut root = roots.into_iter().reduce(merge::roots)?;
    merge::remove_reset_values(&mut root);
    Some(root)
}

fn substitute_sections(
    root: &mut YamlNode,
    variables: &VariableResolver,
    warned: &mut BTreeSet<String>,
    report: &mut DiagnosticReport,
) {
    let YamlValue::Map(entries) = &mut root.value else { return };
    for entry in entries.iter_mut().filter(|entry| SUBSTITUTED.contains(&entry.key.as_str())) {
        substitute(&mut entry.value, &entry.key, variables, warned, report);
    }
}

/// As in Docker, an interpolated value is always a string, even if it looks like another type.
fn substitute(
    node: &mut YamlNode,
    path: &str,
    variables: &VariableResolver,
    warned: &mut BTreeSet<String>,
    report: &mut DiagnosticReport,
) {
    match &mut node.value {
        YamlValue::Scalar(scalar) if scalar.text.contains('$') => {
            match substitute_variables::substitute(&scalar.text, &|name| {
                variables.lookup_and_record(name).cloned()
            }) {
                Ok(done) => {
                    for name in &done.unset {
                        variables.record_unset(node.at, name);
                        if warned.insert(name.clone()) {
                            report.warn(
                                node.at,
                                path,
                                format!("the variable {name} is not set and defaults to an empty string"),
                            );
                        }
                    }
                    for name in &done.unclear {
                        let message = format!(
                            "docker stack deploy treats what follows ${name} as its default value, but Skein \
                             treats it as literal text: write ${{{name}}}"
                        );
                        report.warn(node.at, path, message);
                    }
                    if done.has_lost_dollar {
                        let message = "a $ that does not start a variable is dropped, as in docker stack deploy: write $$ \
                            to keep it";
                        report.warn(node.at, path, message);
                    }
                    scalar.text = done.text;
                    scalar.plain = false;
                }
                Err(error) => report.error(node.at, path, error.to_string()),
            }
        }
        YamlValue::Scalar(_) => {}
        YamlValue::List(items) => {
            for (position, item) in items.iter_mut().enumerate() {
                substitute(item, &format!("{path}[{position}]"), variables, warned, report);
            }
        }
        YamlValue::Map(entries) => {
            for entry in entries {
                substitute(&mut entry.value, &path_of_key(path, &entry.key), variables, warned, report);
            }
        }
    }
}
