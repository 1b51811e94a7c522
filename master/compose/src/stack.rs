//! Reads a whole stack: its name, what the files declare at the top level, and then each service.

pub(crate) mod deployed;
mod export;
pub mod foreign_labels;
pub mod image_pins;
pub(crate) mod print;
pub(crate) mod roles;

use std::{cell::Cell, collections::BTreeSet, io, path::Path};

use super::{
    diagnostic::{Diagnostic, DiagnosticReport, Severity, SourcePosition},
    document,
    field::Field,
    input::ComposeInput,
    keys, service,
    yaml::YamlNode,
};
use crate::{
    document::{local_files, profiles},
    input::variable_values::VariableResolver,
    service::{
        configs_and_secrets::{ConfigsAndSecrets, StackFile},
        depends_on, environment, networks,
        stack_service::StackService,
        volumes,
    },
};

/// Maximum total size of the files that a stack refers to. A file counts each time it is read.
const MAX_READ_BYTES: usize = 256 << 20;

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
    /// The names in the file of the services whose profiles are not active.
    pub inactive: BTreeSet<String>,
    /// The names in the cluster of the external configs and secrets.
    external: Vec<String>,
    pub warnings: Vec<Diagnostic>,
    /// Variables whose values came from `.env`.
    pub from_dotenv: BTreeSet<String>,
    document: YamlNode,
    files: Vec<String>,
}

impl Stack {
    /// Converts the cluster's message about a service field into a diagnostic at the position that set the field.
    pub fn diagnostic_for_field(&self, service: &StackService, field: &str, message: String) -> Diagnostic {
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

    /// Returns an error at a source position.
    pub fn error_at(&self, at: SourcePosition, path: &str, message: String) -> Diagnostic {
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

/// Returns the stack, or all diagnostics if at least one is an error.
///
/// # Errors
/// All diagnostics, at least one of which is an error.
pub fn read(input: &ComposeInput<'_>) -> Result<Stack, Vec<Diagnostic>> {
    let total = Cell::new(0);
    let read_file = |path: &Path| {
        if total.get() > MAX_READ_BYTES {
            return Err(io::Error::other(format!("the stack's files exceed {} MiB", MAX_READ_BYTES >> 20)));
        }
        (input.read_file)(path).inspect(|bytes| total.set(total.get() + bytes.len()))
    };
    let input = &ComposeInput {
        files: input.files,
        folder: input.folder,
        stack: input.stack,
        environment: input.environment,
        read_file: &read_file,
    };
    let mut report = DiagnosticReport::new(input.files.iter().map(|file| file.name.clone()).collect());
    let variables = VariableResolver::read(input);
    let document = document::load(input, &variables, &mut report);
    let mut inactive = BTreeSet::new();
    let stack = document.and_then(|mut document| {
        inactive = profiles::select(&mut document, &variables, &mut report);
        local_files::send(&mut document, &file_context(input, &variables), &mut report);
        let (name, services, configs) = read_into(input, &document, &variables, &mut report)?;
        Some((name, services, configs.external_names(), configs.into_defined(), document))
    });
    variables.report(&mut report);
    let failed = report.errors() > 0;
    let files = report.files().to_vec();
    let found = report.into_diagnostics();
    match stack {
        Some((name, services, external, (configs, secrets), document)) if !failed => {
            let from_dotenv = variables.into_used_from_dotenv();
            Ok(Stack {
                name,
                services,
                configs,
                secrets,
                inactive,
                external,
                warnings: found,
                from_dotenv,
                document,
                files,
            })
        }
        _ => Err(found),
    }
}

const fn file_context<'a>(
    input: &ComposeInput<'a>,
    variables: &'a VariableResolver,
) -> environment::FileContext<'a> {
    environment::FileContext {
        folder: input.folder,
        specified: input.files.len(),
        variables,
        read: input.read_file,
    }
}

fn read_into(
    input: &ComposeInput<'_>,
    root: &YamlNode,
    variables: &VariableResolver,
    report: &mut DiagnosticReport,
) -> Option<(String, Vec<StackService>, ConfigsAndSecrets)> {
    let top = Field { path: String::new(), at: root.at, node: root };
    let section = top.section(keys::TOP, report)?;
    let name = stack_name(input, section.get("name"), report)?;
    let files = file_context(input, variables);
    let volumes =
        section.get("volumes").map(|field| volumes::declared(&field, &name, report)).unwrap_or_default();
    let configs = ConfigsAndSecrets::read(&section, &name, &files, report);
    let networks =
        section.get("networks").map(|field| networks::declared(&field, &name, report)).unwrap_or_default();
    let Some(services) = section.get("services") else {
        if report.errors() == 0 {
            report.error_of_file("the file has no services: define them under services:");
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
    let mut services: Vec<StackService> = services
        .all()
        .filter(|(key, _)| !key.starts_with("x-"))
        .filter_map(|(key, field)| service::read(key, &field, &around, report))
        .collect();
    depends_on::check(&services, report);
    crate::service::routes::access::resolve(&mut services, report);
    foreign_labels::check(&services, report);
    Some((name, depends_on::sort(services, report), configs))
}

fn stack_name(
    input: &ComposeInput<'_>,
    field: Option<Field<'_>>,
    report: &mut DiagnosticReport,
) -> Option<String> {
    let written = field.as_ref().and_then(|field| field.text(report));
    let valid = |name: &str| {
        name.starts_with(|c: char| c.is_ascii_alphanumeric())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c))
    };
    let wrong = |name: &str| {
        format!(
            "{name:?} is not a valid stack name: use letters, digits, _ and -, and start with a letter or digit"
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
            let at = field.map_or(SourcePosition::start_of(0), |field| field.node.at);
            report.error(at, "name", wrong(&name));
            None
        }
        (None, None) => {
            let name = name_of_folder(input.folder);
            if name.is_none() {
                report.error_of_file(
                    "the stack has no name: set name: NAME at the top of the file, or add --name NAME",
                );
            }
            name
        }
    }
}

/// Derives a project name from the directory as Compose does: lower case, only letters, digits, `_` and `-`.
fn name_of_folder(folder: &Path) -> Option<String> {
    let name = folder.file_name()?.to_string_lossy().to_lowercase();
    let name: String = name.chars().filter(|c| c.is_ascii_alphanumeric() || "_-".contains(*c)).collect();
    let name = name.trim_start_matches(['_', '-']).to_owned();
    (!name.is_empty()).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stack_name_from_directory_matches_compose() {
        for (folder, name) in [("My Shop!", Some("myshop")), ("__x", Some("x")), ("é", None)] {
            assert_eq!(name_of_folder(&Path::new("/srv").join(folder)).as_deref(), name);
        }
    }
}
