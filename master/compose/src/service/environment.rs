//! Builds the environment of a container: `env_file`, overridden by `environment`, for each Compose file in turn.
//!
//! Invariant: as in `docker stack deploy`, a name without a value (or with an empty one) takes its value from the
//! environment of the command. If it has none there, the variable is removed, even if the image sets it.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use crate::{
    diagnostic::{DiagnosticReport, Severity},
    field::{Field, Section},
    input::{dotenv, encoding, paths, variable_values::VariableResolver},
    keys,
    yaml::YamlValue,
};

/// Access to everything outside the Compose file: its directory, the variables, and other files.
pub struct FileContext<'a> {
    /// The absolute directory that relative paths are resolved against.
    pub folder: &'a Path,
    /// The number of files that the user specified. Included and extended files have higher indexes.
    pub specified: usize,
    pub variables: &'a VariableResolver,
    pub read: &'a dyn Fn(&Path) -> io::Result<Vec<u8>>,
}

impl FileContext<'_> {
    /// Returns an absolute path without `.` and `..`, with `~` replaced by HOME.
    pub fn resolve(&self, path: &str) -> PathBuf {
        let home = || self.variables.lookup_and_record("HOME").map(String::as_str).unwrap_or_default();
        let path = match path.strip_prefix('~') {
            Some(rest) if (rest.is_empty() || rest.starts_with('/')) && !home().is_empty() => {
                format!("{}{rest}", home())
            }
            _ => path.to_owned(),
        };
        paths::normalize(&self.folder.join(path))
    }
}

/// The environment of a container.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ContainerEnvironment {
    pub values: BTreeMap<String, String>,
    /// Variables of the image that must be removed.
    pub removed: BTreeSet<String>,
}

/// `None` means that only the name is given.
type EnvironmentLayer = BTreeMap<String, Option<String>>;

pub fn read(
    section: &Section<'_>,
    files: &FileContext<'_>,
    report: &mut DiagnosticReport,
) -> ContainerEnvironment {
    let env_files = section.get("env_file").map(|field| field.one_or_more()).unwrap_or_default();
    let pairs = section.get("environment").and_then(|field| field.pairs(report)).unwrap_or_default();
    let places = env_files.iter().map(|field| field.node.at.file);
    let sources: BTreeSet<usize> = places.chain(pairs.iter().map(|(_, _, field)| field.at.file)).collect();
    // With `include` or `extends`, `environment` overrides every `env_file`, as in `docker compose`.
    let is_layered = sources.iter().all(|file| *file < files.specified);
    let layer_of = |file: usize| if is_layered { file } else { 0 };
    let mut found = EnvironmentLayer::new();
    for source in sources.into_iter().map(layer_of).collect::<BTreeSet<_>>() {
        let mut layer = EnvironmentLayer::new();
        for field in env_files.iter().filter(|field| layer_of(field.node.at.file) == source) {
            if let Some((path, required)) = path(field, report) {
                read_file(field, &path, required, files, &mut layer, report);
            }
        }
        for (name, value, field) in pairs.iter().filter(|(_, _, field)| layer_of(field.at.file) == source) {
            layer.insert(name.clone(), value_or_inherited(name, value.as_deref(), field, files, report));
        }
        for (name, value) in layer {
            // A name without a value does not override the value from an earlier file.
            if value.is_some() || !found.contains_key(&name) {
                found.insert(name, value);
            }
        }
    }
    let mut environment = ContainerEnvironment::default();
    for (name, value) in found {
        match value {
            Some(value) => drop(environment.values.insert(name, value)),
            None => drop(environment.removed.insert(name)),
        }
    }
    environment
}

/// Returns the value, or the value from the environment of the command if there is none.
fn value_or_inherited(
    name: &str,
    value: Option<&str>,
    field: &Field<'_>,
    files: &FileContext<'_>,
    report: &mut DiagnosticReport,
) -> Option<String> {
    if let Some(value) = value.filter(|value| !value.is_empty()) {
        return Some(value.to_owned());
    }
    let outside = files.variables.lookup_and_record(name).cloned();
    match (value, &outside) {
        (None, None) => {
            let message = format!(
                "{name} has no value here and is not set in your shell: {name} will be unset in containers, \
                 even if the image sets it"
            );
            let group = "variables have no value here or in your shell, and will be unset in containers";
            report.warn_in_group(field.node.at, &field.path, (name, group), message);
        }
        (Some(_), Some(outside)) if !outside.is_empty() => {
            let message = format!(
                "{name} is empty here and takes its value from your shell, as in docker stack deploy"
            );
            let group = "variables are empty here and take their values from your shell";
            report.warn_in_group(field.node.at, &field.path, (name, group), message);
        }
        _ => {}
    }
    outside.or_else(|| value.map(str::to_owned))
}

/// A path, or `{ path, required }`.
fn path(field: &Field<'_>, report: &mut DiagnosticReport) -> Option<(String, bool)> {
    if !matches!(field.node.value, YamlValue::Map(_)) {
        return Some((field.text(report)?, true));
    }
    let section = field.section(keys::ENV_FILE, report)?;
    let Some(path) = section.get("path") else {
        field.error(report, "path is required");
        return None;
    };
    let required = section.get("required").map_or(Some(true), |field| field.boolean(report))?;
    Some((path.text(report)?, required))
}

fn read_file(
    field: &Field<'_>,
    path: &str,
    required: bool,
    files: &FileContext<'_>,
    found: &mut EnvironmentLayer,
    report: &mut DiagnosticReport,
) {
    let full = files.resolve(path);
    let text = match (files.read)(&full) {
        Ok(bytes) => encoding::decode(bytes).map_err(|error| error.to_string()),
        Err(error) if error.kind() == io::ErrorKind::NotFound && !required => return,
        Err(error) => Err(error.to_string()),
    };
    let text = match text {
        Ok(text) => text,
        Err(reason) => return field.error(report, format!("failed to read {}: {reason}", full.display())),
    };
    let pairs = match dotenv::parse_env_file(&text) {
        Ok(pairs) => pairs,
        Err(bad) => {
            let file = full.display().to_string();
            return report.add_in(Severity::Error, &file, Some(bad.line), bad.message);
        }
    };
    for (name, value) in pairs {
        let value = match value {
            Some(value) if !value.is_empty() => Some(value),
            value => files.variables.lookup_and_record(&name).cloned().or(value),
        };
        if value.as_ref().is_some_and(|value| is_quoted(value)) {
            report.warn_in_group(
                field.node.at,
                &field.path,
                (&name, "variables from env_file keep their quotes as part of the value"),
                format!("the quotes around the value of {name} in {path} are kept as part of the value"),
            );
        }
        if let Some(value) = value {
            found.insert(name, Some(value));
        }
    }
}

fn is_quoted(value: &str) -> bool {
    value.len() > 1 && ['"', '\''].iter().any(|quote| value.starts_with(*quote) && value.ends_with(*quote))
}
