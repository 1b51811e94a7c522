//! Reads Compose files the way `docker stack deploy` does.
//!
//! Invariant: the code is pure. It takes text, variables and a function that reads further files, and returns specs or
//! findings. Every finding names file, line, column and key, and one run reports all errors of a file.
//! Deliberately not here: `include` and `extends`, which `docker stack deploy` does not read either.

pub mod alerts;
pub mod amount;
mod autoscale;
mod backup;
mod balance;
mod configs_and_secrets;
mod depends_on;
mod deploy;
mod diagnostic;
mod document;
mod dotenv;
pub mod encoding;
mod environment;
mod extension;
mod field;
pub mod foreign_labels;
mod keys;
mod lookalikes;
mod merge;
mod networks;
mod origin;
mod peers;
mod placement;
mod pool;
mod ports;
mod print;
mod probe;
mod process;
mod roles;
mod rollout;
mod routes;
mod scalar;
mod schedule;
mod service;
mod substitute_variables;
pub mod suggest;
mod variable_values;
mod volumes;
pub mod write_yaml;
mod yaml;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::Path,
};

use skein_common::service::ServiceSpec;

pub use autoscale::policy;
pub use configs_and_secrets::StackFile;
pub use depends_on::{Condition, Dependency};
pub use diagnostic::{Diagnostic, Position, Severity};
pub use origin::{Origin, Origins};
pub use pool::{DEFAULT_HOLD, pools};
pub use roles::Roles;

use configs_and_secrets::Configs;
use diagnostic::Report;
use field::Field;
use variable_values::Variables;
use yaml::Node;

/// Service label that names the stack of a service.
pub use skein_common::service::STACK_LABEL;

/// One Compose file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source {
    /// Name of the file in findings.
    pub name: String,
    pub text: String,
}

/// Compose files that are read together, and their environment.
pub struct Input<'a> {
    /// At least one file; later files override earlier ones.
    pub files: &'a [Source],
    /// Absolute folder of the first file. Relative paths start here, and `.env` is read from here.
    pub folder: &'a Path,
    /// Name of the stack from the command line; otherwise `name:` or the folder determines it.
    pub stack: Option<&'a str>,
    /// Environment variables of the process.
    pub environment: &'a BTreeMap<String, String>,
    pub read_file: &'a dyn Fn(&Path) -> io::Result<Vec<u8>>,
}

/// The result of reading Compose files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stack {
    pub name: String,
    /// In the order of the file, except that a service comes after its dependencies.
    pub services: Vec<StackService>,
    /// Configs that the stack defines, ordered by name.
    pub configs: Vec<StackFile>,
    /// Secrets that the stack defines, ordered by name.
    pub secrets: Vec<StackFile>,
    pub warnings: Vec<Diagnostic>,
    /// Variables whose values came from `.env`.
    pub from_dotenv: BTreeSet<String>,
    document: Node,
    files: Vec<String>,
}

impl Stack {
    /// Turns what the cluster reports about a field of a service into a finding at the place in the file that set the
    /// field.
    pub fn place(&self, service: &StackService, field: &str, message: String) -> Diagnostic {
        let origin = service.origins.find(field);
        let file = origin.map_or(0, |origin| origin.at.file);
        Diagnostic {
            severity: Severity::Error,
            file: self.files.get(file).cloned().unwrap_or_default(),
            at: origin.map(|origin| origin.at),
            path: origin.map_or_else(|| field.to_owned(), |origin| origin.path.clone()),
            message,
            also: Vec::new(),
        }
    }

    /// Returns an error at a place in the files.
    pub fn finding(&self, at: Position, path: &str, message: String) -> Diagnostic {
        Diagnostic {
            severity: Severity::Error,
            file: self.files.get(at.file).cloned().unwrap_or_default(),
            at: Some(at),
            path: path.to_owned(),
            message,
            also: Vec::new(),
        }
    }

    /// Returns the merged files with variables replaced.
    pub fn document(&self) -> serde_json::Value {
        print::document(&self.document, &self.services)
    }
}

/// One service of a stack.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StackService {
    /// Its name in the file.
    pub key: String,
    pub spec: ServiceSpec,
    pub depends_on: Vec<Dependency>,
    /// Indexes of the constraints in the spec that come from Swarm's `node.role`.
    pub roles: Vec<usize>,
    pub origins: Origins,
}

/// Returns the stack, or all findings if at least one of them is an error.
///
/// # Errors
/// All findings of the file, at least one of them an error.
pub fn read(input: &Input<'_>) -> Result<Stack, Vec<Diagnostic>> {
    let files: Vec<String> = input.files.iter().map(|file| file.name.clone()).collect();
    let mut report = Report::new(files.clone());
    let variables = Variables::read(input);
    let document = document::load(input, &variables, &mut report);
    let stack = document.and_then(|document| {
        let (name, services, configs) = read_into(input, &document, &variables, &mut report)?;
        Some((name, services, configs.into_made(), document))
    });
    variables.report(&mut report);
    let failed = report.errors() > 0;
    let found = report.into_diagnostics();
    match stack {
        Some((name, services, (configs, secrets), document)) if !failed => {
            let from_dotenv = variables.into_taken();
            Ok(Stack { name, services, configs, secrets, warnings: found, from_dotenv, document, files })
        }
        _ => Err(found),
    }
}

fn read_into(
    input: &Input<'_>,
    root: &Node,
    variables: &Variables,
    report: &mut Report,
) -> Option<(String, Vec<StackService>, Configs)> {
    let top = Field { path: String::new(), at: root.at, node: root };
    let section = top.section(keys::TOP, report)?;
    let name = stack_name(input, section.get("name"), report)?;
    let files = environment::Files { folder: input.folder, variables, read: input.read_file };
    let volumes =
        section.get("volumes").map(|field| volumes::declared(&field, &name, report)).unwrap_or_default();
    let configs = Configs::read(&section, &name, &files, report);
    let networks =
        section.get("networks").map(|field| networks::declared(&field, report)).unwrap_or_default();
    let Some(services) = section.get("services") else {
        if report.errors() == 0 {
            report.error_of_file("the file has no services: write them under services:");
        }
        return None;
    };
    let services = services.free_section(report)?;
    let around = service::StackContext {
        stack: &name,
        services: &services.all().map(|(key, _)| key.to_owned()).collect(),
        files: &files,
        volumes: &volumes,
        configs: &configs,
        networks: &networks,
    };
    let services: Vec<StackService> = services
        .all()
        .filter(|(key, _)| !key.starts_with("x-"))
        .filter_map(|(key, field)| service::read(key, &field, &around, report))
        .collect();
    depends_on::check(&services, report);
    peers::check(&services, report);
    foreign_labels::check(&services, report);
    Some((name, depends_on::sort(services, report), configs))
}

fn stack_name(input: &Input<'_>, field: Option<Field<'_>>, report: &mut Report) -> Option<String> {
    let written = field.as_ref().and_then(|field| field.text(report));
    let valid = |name: &str| {
        name.starts_with(|c: char| c.is_ascii_alphanumeric())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c))
    };
    let wrong = |name: &str| {
        format!(
            "{name:?} is not a name for a stack: use letters, digits, _ and -, and begin with a letter or digit"
        )
    };
    match (input.stack, written) {
        (Some(name), _) if valid(name) => Some(name.to_owned()),
        (None, Some(name)) if valid(&name) => Some(name),
        (Some(name), _) => {
            report.error_of_file(wrong(name));
            None
        }
        (None, Some(name)) => {
            let at = field.map_or(Position::start_of(0), |field| field.node.at);
            report.error(at, "name", wrong(&name));
            None
        }
        (None, None) => {
            let name = name_of_folder(input.folder);
            if name.is_none() {
                report.error_of_file(
                    "the stack has no name: write name: NAME at the top of the file, or add --name NAME",
                );
            }
            name
        }
    }
}

/// Derives a project name from the folder as Compose does: lower case, only letters, digits, `_` and `-`.
fn name_of_folder(folder: &Path) -> Option<String> {
    let name = folder.file_name()?.to_string_lossy().to_lowercase();
    let name: String = name.chars().filter(|c| c.is_ascii_alphanumeric() || "_-".contains(*c)).collect();
    let name = name.trim_start_matches(['_', '-']).to_owned();
    (!name.is_empty()).then_some(name)
}

#[cfg(test)]
mod tests;
