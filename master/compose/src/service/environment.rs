//! Builds the environment of a container: `env_file`, overridden by `environment`, for each Compose file in turn.
//!
//! Invariant: in a stack, as in `docker stack deploy`, a name without a value (or with an empty one) takes its value
//! from the environment of the command. If it has none there, the variable is removed, even if the image sets it.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use crate::{
    budget::VALUE_BYTES,
    diagnostic::{DiagnosticReport, Severity},
    field::{Field, Section},
    input::{dotenv, encoding, paths, variable_values::VariableResolver},
    keys,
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
        let charged = self.variables.budget.charge(self.folder.as_os_str().len());
        charged.map(|()| paths::normalize(&self.folder.join(path))).unwrap_or_default()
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
    let env_files = section.each("env_file");
    let pairs = section.get("environment").and_then(|field| field.pairs(report)).unwrap_or_default();
    if files.variables.is_project {
        return of_project(&env_files, &pairs, files, report);
    }
    let places = env_files.iter().map(|field| field.node.at.file);
    let sources: BTreeSet<usize> = places.chain(pairs.iter().map(|(_, _, field)| field.at.file)).collect();
    // With `include` or `extends`, `environment` overrides every `env_file`, as in `docker compose`.
    let is_layered = sources.iter().all(|file| *file < files.specified);
    let layer_of = |file: usize| if is_layered { file } else { 0 };
    let mut found = EnvironmentLayer::new();
    for source in sources.into_iter().map(layer_of).collect::<BTreeSet<_>>() {
        let mut layer = EnvironmentLayer::new();
        for field in env_files.iter().filter(|field| layer_of(field.node.at.file) == source) {
            if let Some(file) = EnvFile::read(field, files, report) {
                file.add_literally(field, files, &mut layer, report);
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
    split(found)
}

/// As in `docker compose`: an `env_file` has the syntax of `.env`, and an empty value stays empty.
pub fn of_project(
    env_files: &[Field<'_>],
    pairs: &[(String, Option<String>, Field<'_>)],
    files: &FileContext<'_>,
    report: &mut DiagnosticReport,
) -> ContainerEnvironment {
    let inherited = |name: &str| files.variables.lookup_and_record(name).cloned();
    let own = pairs.iter().map(|(name, value, _)| (name.clone(), value.clone().or_else(|| inherited(name))));
    let (own, mut found): (EnvironmentLayer, _) = (own.collect(), EnvironmentLayer::new());
    for field in env_files {
        let Some(file) = EnvFile::read(field, files, report) else { continue };
        if file.is_raw {
            file.add_literally(field, files, &mut found, report);
            continue;
        }
        let known = |name: &str| {
            files
                .variables
                .get(name)
                .or_else(|| [&own, &found].into_iter().find_map(|layer| layer.get(name)?.as_ref()))
        };
        let parsed = dotenv::parse_dotenv(&file.text, &known, &report.budget);
        for bad in parsed.bad_lines {
            report.add_in(Severity::Error, &file.path, Some(bad.line), bad.message);
        }
        found.extend(parsed.variables.into_iter().map(|(name, value)| (name, Some(value))));
    }
    for (name, value) in own {
        let earlier = found.remove(&name).flatten();
        found.insert(name, value.or(earlier));
    }
    split(found)
}

fn split(found: EnvironmentLayer) -> ContainerEnvironment {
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

struct EnvFile {
    /// Absolute.
    path: String,
    text: String,
    /// `format: raw`.
    is_raw: bool,
}

impl EnvFile {
    /// Reads the file of a path, or of `{ path, required, format }`.
    fn read(field: &Field<'_>, files: &FileContext<'_>, report: &mut DiagnosticReport) -> Option<Self> {
        let (mut path, mut required, mut is_raw) = (field.clone(), true, false);
        if field.is_map() {
            let section = field.section(keys::ENV_FILE, report)?;
            path = section.get("path").or_else(|| field.reject(report, "path is required"))?;
            required = section.get("required").map_or(Some(true), |field| field.boolean(report))?;
            is_raw = section.get("format").is_some_and(|field| field.node.as_str() == Some("raw"));
        }
        let is_optional = !required || files.variables.allows_unset_content;
        let full = files.resolve(&path.text(report)?);
        let text = match (files.read)(&full) {
            Ok(bytes) => encoding::decode(&bytes).map_err(|error| error.to_string()),
            Err(error) if error.kind() == io::ErrorKind::NotFound && is_optional => return None,
            Err(error) => Err(error.to_string()),
        };
        let path = full.display().to_string();
        let text =
            text.map_err(|reason| field.error(report, format!("failed to read {path}: {reason}"))).ok()?;
        Some(Self { path, text, is_raw })
    }

    /// Takes every line literally, and warns about the values that `docker compose` would read differently.
    fn add_literally(
        &self,
        field: &Field<'_>,
        files: &FileContext<'_>,
        found: &mut EnvironmentLayer,
        report: &mut DiagnosticReport,
    ) {
        let pairs = match dotenv::parse_env_file(&self.text) {
            Ok(pairs) => pairs,
            Err(bad) => return report.add_in(Severity::Error, &self.path, Some(bad.line), bad.message),
        };
        if report.budget.charge(VALUE_BYTES * pairs.len()).is_none() {
            return;
        }
        let of_compose = dotenv::parse_dotenv(&self.text, &|_| None, &report.budget).variables;
        let literal: BTreeMap<_, _> = pairs.iter().cloned().collect();
        for (name, value) in literal.iter().filter(|_| !self.is_raw) {
            if value.as_ref().zip(of_compose.get(name)).is_some_and(|(value, other)| value != other) {
                let group =
                    "variables from env_file keep their quotes, comments and $, unlike with skein compose up";
                let message = format!(
                    "the value of {name} keeps its quotes, comments and $, unlike with skein compose up"
                );
                report.warn_in_group(field.node.at, &field.path, (name, group), message);
            }
        }
        for (name, value) in pairs {
            let value = match value {
                Some(value) if !value.is_empty() || files.variables.is_project => Some(value),
                value => files.variables.lookup_and_record(&name).cloned().or(value),
            };
            found.extend(value.map(|value| (name, Some(value))));
        }
    }
}
