//! Reads a stack the way `docker compose` does, where that differs from `docker stack deploy`.
//!
//! Invariant: the result is an ordinary stack. Its specs record the dialect, so that later files are read alike.

use std::collections::{BTreeMap, BTreeSet};

pub use crate::input::ProjectOptions;
use crate::{
    ComposeInput, Diagnostic, Stack, StackFile,
    budget::{self, Budget},
    diagnostic::DiagnosticReport,
    document,
    input::{dotenv, variable_values::VariableResolver},
    names,
    stack::{self, stack_name},
    yaml::YamlNode,
};

const NAME_VARIABLE: &str = "COMPOSE_PROJECT_NAME";
/// Leaves room for the names of services.
const MAX_STACK_NAME: usize = 40;

/// The variables of the process, and those of `.env` or its replacements.
pub fn variables(input: &ComposeInput<'_>, options: &ProjectOptions) -> BTreeMap<String, String> {
    VariableResolver::of_project(input, &options.env_files, &mut DiagnosticReport::default()).all()
}

/// Parses a file with the syntax of `.env`, whose values may refer to the `known` variables.
///
/// # Errors
/// When a line is invalid, or the values are too large.
pub fn parse_variables(
    text: &str,
    known: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, String> {
    let budget = Budget::default();
    let parsed = dotenv::parse_dotenv(text, &|name| known.get(name), &budget);
    match parsed.bad_lines.first() {
        _ if budget.is_exhausted() => Err(budget::exceeded()),
        Some(bad) => Err(format!("line {}: {}", bad.line, bad.message)),
        None => Ok(parsed.variables),
    }
}

/// The profiles of all services.
///
/// # Errors
/// When the files cannot be loaded.
pub fn profiles(
    input: &ComposeInput<'_>,
    options: &ProjectOptions,
) -> Result<BTreeSet<String>, Vec<Diagnostic>> {
    let (root, mut report) = (load(input, options, false)?, DiagnosticReport::default());
    let services = root.get("services").into_iter().flat_map(YamlNode::entries);
    let lists =
        services.filter_map(|service| service.value.get("profiles")?.field("profiles").texts(&mut report));
    Ok(lists.flatten().collect())
}

/// The names of all services, even if their settings are invalid.
///
/// # Errors
/// When the files cannot be loaded.
pub fn service_keys(
    input: &ComposeInput<'_>,
    options: &ProjectOptions,
) -> Result<Vec<String>, Vec<Diagnostic>> {
    Ok(load(input, options, false)?.objects_mut("services").map(|service| service.key.clone()).collect())
}

pub(crate) fn load(
    input: &ComposeInput<'_>,
    options: &ProjectOptions,
    keeps_references: bool,
) -> Result<YamlNode, Vec<Diagnostic>> {
    let mut report = DiagnosticReport::new(input.files.iter().map(|file| file.name.clone()).collect());
    let mut variables = VariableResolver::of_project(input, &options.env_files, &mut report);
    variables.keeps_references = keeps_references;
    document::load(input, &variables, &mut report).ok_or_else(|| report.into_diagnostics())
}

/// Returns the project's name, and the name of its stack. Errors elsewhere in the files are ignored, so that a project
/// can always be inspected and removed.
///
/// # Errors
/// When the name is invalid or cannot be determined.
pub fn name(input: &ComposeInput<'_>, options: &ProjectOptions) -> Result<(String, String), Vec<Diagnostic>> {
    let mut report = DiagnosticReport::new(input.files.iter().map(|file| file.name.clone()).collect());
    let variables = VariableResolver::of_project(input, &options.env_files, &mut report);
    let of_variable = variables.lookup_and_record(NAME_VARIABLE).filter(|name| !name.is_empty());
    let stack = input.stack.or(of_variable.map(String::as_str));
    // The part of `.env` that could not be read may set the name.
    if stack.is_none() {
        variables.report(&mut report);
        if report.errors() > 0 {
            return Err(report.into_diagnostics());
        }
    }
    let root = stack.is_none().then(|| document::load(input, &variables, &mut report)).flatten();
    // Without the files, the name could be that of another project.
    let is_known = (stack.is_some() || root.is_some()) && !report.budget.is_exhausted();
    let field = root.as_ref().and_then(|root| Some(root.get("name")?.field("name")));
    let field = field.filter(|field| field.node.as_str().is_some_and(|name| !name.is_empty()));
    let name = is_known.then(|| stack_name(&ComposeInput { stack, ..*input }, field, &mut report)).flatten();
    let name = name.ok_or_else(|| report.into_diagnostics())?;
    Ok((name.clone(), names::shorten(name, MAX_STACK_NAME)))
}

/// # Errors
/// All diagnostics, at least one of which is an error.
pub fn read(input: &ComposeInput<'_>, options: &ProjectOptions) -> Result<Stack, Vec<Diagnostic>> {
    let (project, stack) = name(input, options)?;
    let environment = environment(input, &project);
    let input = ComposeInput { stack: Some(&stack), environment: &environment, ..*input };
    let mut stack = stack::read_as(&input, Some(options), &Budget::default())?;
    for service in stack.services.iter_mut().filter(|service| !service.spec.container.mounts.is_empty()) {
        service.spec.set_project_name(&project);
    }
    Ok(stack)
}

/// The files can refer to the project's name as a variable.
pub(crate) fn environment(input: &ComposeInput<'_>, project: &str) -> BTreeMap<String, String> {
    input.environment.clone().into_iter().chain([(NAME_VARIABLE.to_owned(), project.to_owned())]).collect()
}

/// The stack that [`crate::read`] would deploy to, even if the files are valid only as a project.
pub fn target_stack(input: &ComposeInput<'_>) -> Option<String> {
    let report = &mut DiagnosticReport::new(input.files.iter().map(|file| file.name.clone()).collect());
    if input.stack.is_some() {
        return stack_name(input, None, report);
    }
    let root = document::load(input, &VariableResolver::of_project(input, &[], report), report)?;
    stack_name(input, root.get("name").map(|name| name.field("name")), report)
}

impl Stack {
    /// Whether `up` shows the service's logs by default.
    pub fn attaches(&self, key: &str) -> bool {
        self.document.get("services").and_then(|all| all.get(key)?.flag("attach")) != Some(false)
    }

    /// Takes secrets out of the deployment, which then neither updates nor prunes them.
    pub fn withhold_secrets(&mut self, is_withheld: impl Fn(&str) -> bool) -> Vec<StackFile> {
        let taken: Vec<_> = self.secrets.extract_if(.., |secret| is_withheld(&secret.spec.name)).collect();
        self.external.extend(taken.iter().map(|secret| secret.spec.name.clone()));
        taken
    }

    /// Leaves out the secrets that no selected service uses, because a new version would replace their users' containers.
    pub fn withhold_unused_secrets(&mut self) {
        let is_used = |name: &str| self.services.iter().any(|service| service.spec.uses_secret(name));
        let unused = self.secrets.extract_if(.., |secret| !is_used(&secret.spec.name));
        self.external.extend(unused.map(|secret| secret.spec.name));
    }
}
