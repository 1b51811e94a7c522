//! Parses all files, interpolates their variables, and merges them into one tree.
//!
//! Invariant: variables are interpolated in each file before the files are merged and before values are typed. The
//! result contains no `include` or `extends`, and their expansion is bounded for any input.

mod extends;
mod include;
pub(crate) mod label_files;
pub(crate) mod local_files;
mod merge;
pub(crate) mod profiles;
mod tree;

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use super::{
    ComposeInput,
    diagnostic::{DiagnosticReport, path_of_key},
    field::Field,
    yaml::{self, Dialect, YamlNode, YamlValue},
};
use crate::{
    budget::{SERVICE_BYTES, VALUE_BYTES},
    input::{encoding, paths, substitute_variables, variable_values::VariableResolver},
    service::ports,
};

/// Maximum number of files that `include` and `extends` read.
const MAX_FILES: usize = 256;
/// Maximum length of their paths, which are prepended to every relative path in a file.
const MAX_PATH: usize = 255;
/// Maximum length of a chain of `include` or `extends`. The limit bounds recursion.
const MAX_CHAIN: usize = 32;

struct Loader<'a> {
    input: &'a ComposeInput<'a>,
    /// Those of the outermost project.
    variables: &'a VariableResolver,
    report: &'a mut DiagnosticReport,
    /// Unset variables that have been reported.
    warned: BTreeSet<String>,
    /// The files that are being included, outermost first.
    including: Vec<String>,
    files: usize,
}

/// What the values of a file are resolved against.
#[derive(Clone, Copy)]
struct Scope<'a> {
    /// The directory of relative paths, relative to the first file's directory.
    base: &'a Path,
    variables: &'a VariableResolver,
}

/// Returns the merged tree, or `None` if a file cannot be parsed.
pub fn load(
    input: &ComposeInput<'_>,
    variables: &VariableResolver,
    report: &mut DiagnosticReport,
) -> Option<YamlNode> {
    let mut loader =
        Loader { input, variables, report, warned: BTreeSet::new(), including: Vec::new(), files: 0 };
    let scope = Scope { base: Path::new(""), variables };
    let mut roots = Vec::with_capacity(input.files.len());
    for (file, source) in input.files.iter().enumerate() {
        roots.extend(loader.parse(&source.text, file, scope).and_then(|root| loader.expand(root, scope)));
    }
    if roots.len() < input.files.len() || loader.report.budget.is_exhausted() {
        return None;
    }
    merged(roots, variables)
}

fn merged(roots: Vec<YamlNode>, variables: &VariableResolver) -> Option<YamlNode> {
    let mut root =
        roots.into_iter().reduce(if variables.is_project { merge::project_roots } else { merge::roots })?;
    merge::remove_reset_values(&mut root);
    Some(root)
}

impl Loader<'_> {
    fn parse(&mut self, text: &str, file: usize, scope: Scope<'_>) -> Option<YamlNode> {
        let mut root = yaml::read(text, file, Dialect::Compose, self.report)?;
        root.field("").free_section(self.report)?;
        let mut sections: Vec<_> = root.entries_mut().iter_mut().collect();
        sections.retain(|entry| !self.variables.keeps_references || entry.key == "include");
        // Extensions come last, so that a warning about an anchor's variable names the key that uses it.
        sections.sort_by_key(|entry| entry.key.starts_with("x-"));
        for entry in sections {
            substitute(&mut entry.value, &entry.key, scope.variables, &mut self.warned, self.report);
        }
        paths::rebase(&mut root, scope.base);
        root.objects_mut("services").try_for_each(|service| self.charge_service(&service.value))?;
        Some(root)
    }

    /// Replaces `include` and `extends` with what they refer to. A service can extend an included one.
    fn expand(&mut self, root: YamlNode, scope: Scope<'_>) -> Option<YamlNode> {
        let mut root = self.include(root, scope)?;
        self.extend(&mut root, scope)?;
        Some(root)
    }

    /// Returns the path in `field`, relative to the first file's directory.
    fn path(&mut self, field: &Field<'_>, base: &Path) -> Option<PathBuf> {
        let text = field.text(self.report)?;
        let path = paths::normalize(&base.join(&text));
        if paths::is_remote(&text) {
            field
                .error(self.report, format!("{text} is not a local file: download it, and specify its path"));
        } else if path.as_os_str().len() > MAX_PATH {
            field.error(self.report, format!("the path exceeds the limit of {MAX_PATH} bytes"));
        } else {
            return Some(path);
        }
        None
    }

    /// Reads the file that `field` refers to.
    fn text(&mut self, field: &Field<'_>, path: &Path) -> Option<String> {
        self.files += 1;
        if self.files > MAX_FILES {
            return field
                .reject(self.report, format!("include and extends exceed the limit of {MAX_FILES} files"));
        }
        let full = paths::normalize(&self.input.folder.join(path));
        let bytes = (self.input.read_file)(&full).map_err(|error| error.to_string());
        let text = bytes.and_then(|bytes| encoding::decode(&bytes).map_err(|error| error.to_string()));
        text.map_err(|reason| {
            field.error(self.report, format!("failed to read {}: {reason}", full.display()));
        })
        .ok()
    }

    fn open(&mut self, field: &Field<'_>, path: &Path, scope: Scope<'_>) -> Option<YamlNode> {
        let text = self.text(field, path)?;
        let beside = Path::new(&self.input.files.first()?.name).with_file_name(path);
        let file = self.report.add_file(paths::normalize(&beside).display().to_string());
        self.parse(&text, file, scope)
    }

    /// Charges what a service takes besides its values. Merging already expands its port ranges.
    fn charge_service(&self, service: &YamlNode) -> Option<()> {
        let lists = ["ports", "expose"].into_iter().filter_map(|key| service.get(key));
        for item in lists.flat_map(|list| list.field("").one_or_more()) {
            self.report.budget.charge(VALUE_BYTES * ports::port_identities(item.node).len())?;
        }
        self.report.budget.charge(SERVICE_BYTES)
    }
}

/// Appends to a chain of references, unless that closes a cycle or exceeds [`MAX_CHAIN`].
fn follow(
    chain: &mut Vec<String>,
    next: String,
    field: &Field<'_>,
    report: &mut DiagnosticReport,
) -> Option<()> {
    if let Some(start) = chain.iter().position(|earlier| *earlier == next) {
        return field.reject(report, format!("cycle: {} -> {next}", chain.split_at(start).1.join(" -> ")));
    }
    if chain.len() >= MAX_CHAIN {
        return field.reject(report, format!("exceeds the nesting limit of {MAX_CHAIN} levels"));
    }
    chain.push(next);
    Some(())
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
            match substitute_variables::substitute(&scalar.text, variables.is_project, &|name| {
                variables.lookup_and_record(name).cloned()
            }) {
                Ok(done) => {
                    for name in &done.unset {
                        variables.record_unset(node.at, name);
                        if warned.insert(name.clone()) {
                            report.warn_in_group(
                                node.at,
                                path,
                                (name, "variables are not set and default to an empty string"),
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
