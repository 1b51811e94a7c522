//! Looks up the value of `${NAME}` in the process environment, then in the `.env` file in the first Compose file's
//! directory.
//!
//! Invariant: the variables that came from `.env` are recorded, because `docker stack deploy` does not read that file
//! and may produce a different result. For the same reason, an error in `.env` is never fatal for a stack that does not
//! need the file.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
};

use super::{
    dotenv::{self, BadLine},
    encoding, paths,
};
use crate::{
    ComposeInput,
    diagnostic::{DiagnosticReport, Severity, SourcePosition},
};

#[derive(Debug, Default)]
pub struct VariableResolver {
    /// The files have the meaning that `docker compose` gives them.
    pub is_project: bool,
    process: BTreeMap<String, String>,
    dotenv: BTreeMap<String, String>,
    path: PathBuf,
    problem: Option<String>,
    bad_lines: Vec<BadLine>,
    taken: RefCell<BTreeSet<String>>,
    /// Whether a lookup missed the process environment and fell back to `.env`.
    is_needed: Cell<bool>,
    /// The name of each unset variable, by the position that used it.
    missed: RefCell<BTreeMap<SourcePosition, String>>,
}

impl VariableResolver {
    pub fn read(input: &ComposeInput<'_>) -> Self {
        Self::of_file(input, input.folder.join(".env"), input.environment.clone())
    }

    /// `env_files` replace `.env`.
    pub fn of_project(
        input: &ComposeInput<'_>,
        env_files: &[PathBuf],
        report: &mut DiagnosticReport,
    ) -> Self {
        if env_files.is_empty() {
            return Self { is_project: true, ..Self::read(input) };
        }
        let process = input.environment.clone();
        Self { is_project: true, process, ..Self::default() }.with_defaults(input, env_files, report)
    }

    pub fn all(&self) -> BTreeMap<String, String> {
        self.dotenv.clone().into_iter().chain(self.process.clone()).collect()
    }

    /// Returns the variables of an included project: these, and otherwise those in `files`, of which the last one wins.
    pub fn with_defaults(
        &self,
        input: &ComposeInput<'_>,
        files: &[PathBuf],
        report: &mut DiagnosticReport,
    ) -> Self {
        let mut process = self.all();
        for file in files {
            let read = Self::of_file(input, paths::normalize(&input.folder.join(file)), process);
            read.is_needed.set(true);
            read.report(report);
            process = read.process.into_iter().chain(read.dotenv).chain(self.all()).collect();
        }
        Self { is_project: self.is_project, process, ..Self::default() }
    }

    fn of_file(input: &ComposeInput<'_>, path: PathBuf, process: BTreeMap<String, String>) -> Self {
        let bytes = match (input.read_file)(&path) {
            Ok(bytes) => bytes,
            // A directory with this name is often a Python virtual environment.
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::IsADirectory) => {
                return Self { process, path, ..Self::default() };
            }
            Err(error) => return Self { process, path, problem: Some(error.to_string()), ..Self::default() },
        };
        match encoding::decode(bytes) {
            Ok(text) => {
                let dotenv::Dotenv { variables, bad_lines } = dotenv::parse_dotenv(&text, &process);
                Self { process, path, dotenv: variables, bad_lines, ..Self::default() }
            }
            Err(error) => Self { process, path, problem: Some(error.to_string()), ..Self::default() },
        }
    }

    /// Returns the value, and records it as used if it came from `.env`.
    pub fn lookup_and_record(&self, name: &str) -> Option<&String> {
        self.process.get(name).or_else(|| {
            self.is_needed.set(true);
            let value = self.dotenv.get(name)?;
            self.taken.borrow_mut().insert(name.to_owned());
            Some(value)
        })
    }

    /// Records that a value is incomplete because a variable is not set.
    pub fn record_unset(&self, at: SourcePosition, name: &str) {
        self.missed.borrow_mut().entry(at).or_insert_with(|| name.to_owned());
    }

    /// Returns the unset variable that left the value at this position incomplete.
    pub fn unset_at(&self, at: SourcePosition) -> Option<String> {
        self.missed.borrow().get(&at).cloned()
    }

    /// Warns about errors in `.env`, if a variable was looked up in it.
    pub fn report(&self, report: &mut DiagnosticReport) {
        if !self.is_needed.get() {
            return;
        }
        let path = self.path.display().to_string();
        if let Some(problem) = &self.problem {
            report.add_in(
                Severity::Warning,
                &path,
                None,
                format!("failed to read variables from this file: {problem}"),
            );
        }
        for BadLine { line, message } in &self.bad_lines {
            report.add_in(Severity::Warning, &path, Some(*line), format!("skipping this line: {message}"));
        }
    }

    /// Returns the variables whose value came from `.env`.
    pub fn into_used_from_dotenv(self) -> BTreeSet<String> {
        self.taken.into_inner()
    }
}
