//! Looks up the value of `${NAME}` in the process environment, then in the `.env` file in the first Compose file's
//! directory.
//!
//! Invariant: the variables that came from `.env` are recorded, because `docker stack deploy` does not read that file
//! and may produce a different result. For the same reason, an error in `.env` is never fatal for a stack that does not
//! need the file. A project is rejected if it needs a variable that could not be read.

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
    budget::Budget,
    diagnostic::{DiagnosticReport, Severity, SourcePosition},
};

#[derive(Debug, Default)]
pub struct VariableResolver {
    /// The files have the meaning that `docker compose` gives them.
    pub is_project: bool,
    /// See [`super::ProjectOptions::allows_unset_content`].
    pub allows_unset_content: bool,
    /// Variables are replaced only in `include`, which is needed to find the files.
    pub keeps_references: bool,
    pub budget: Budget,
    process: BTreeMap<String, String>,
    dotenv: BTreeMap<String, String>,
    path: PathBuf,
    problem: Option<String>,
    bad_lines: Vec<BadLine>,
    /// The names that are assigned in the lines that could not be read.
    unread: BTreeSet<String>,
    /// Whether the result may depend on those lines.
    is_incomplete: Cell<bool>,
    taken: RefCell<BTreeSet<String>>,
    /// Whether a lookup missed the process environment and fell back to `.env`.
    is_needed: Cell<bool>,
    /// The name of each unset variable, by the position that used it.
    missed: RefCell<BTreeMap<SourcePosition, String>>,
    /// The variables that the configs and secrets of included projects refer to, by the position of the reference. They
    /// are kept out of the document, which is printed.
    included: RefCell<BTreeMap<(SourcePosition, String), String>>,
}

fn words(text: &str) -> impl DoubleEndedIterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}

/// The variable that a line is meant to set, even if the line is invalid.
fn assigned_name(line: &str) -> Option<String> {
    let (start, _) = line.split_once(['=', ':']).filter(|(start, _)| !start.contains('#'))?;
    words(start).next_back().map(str::to_owned)
}

impl VariableResolver {
    pub fn read(input: &ComposeInput<'_>, budget: &Budget) -> Self {
        let read = Self::of_file(input, input.folder.join(".env"), input.environment.clone(), budget);
        Self { budget: budget.clone(), ..read }
    }

    /// `env_files` replace `.env`.
    pub fn of_project(
        input: &ComposeInput<'_>,
        env_files: &[PathBuf],
        report: &mut DiagnosticReport,
    ) -> Self {
        if env_files.is_empty() {
            return Self { is_project: true, ..Self::read(input, &report.budget) };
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
            if report.budget.charge_map(&process).is_none() {
                break;
            }
            let read =
                Self::of_file(input, paths::normalize(&input.folder.join(file)), process, &report.budget);
            // The lookups come later, so every variable counts.
            let is_incomplete = Cell::new(read.is_incomplete.get() || !read.unread.is_empty());
            let read =
                Self { is_project: self.is_project, is_needed: Cell::new(true), is_incomplete, ..read };
            read.report(report);
            process = read.process.into_iter().chain(read.dotenv).chain(self.all()).collect();
        }
        Self { is_project: self.is_project, process, budget: report.budget.clone(), ..Self::default() }
    }

    fn of_file(
        input: &ComposeInput<'_>,
        path: PathBuf,
        process: BTreeMap<String, String>,
        budget: &Budget,
    ) -> Self {
        let bytes = match (input.read_file)(&path) {
            Ok(bytes) => bytes,
            // A directory with this name is often a Python virtual environment.
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::IsADirectory) => {
                return Self { process, path, ..Self::default() };
            }
            Err(error) => {
                let (problem, is_incomplete) = (Some(error.to_string()), Cell::new(true));
                return Self { process, path, problem, is_incomplete, ..Self::default() };
            }
        };
        let (read, is_referenced) = match encoding::decode(&bytes) {
            Ok(text) => {
                let dotenv::Dotenv { variables, bad_lines } =
                    dotenv::parse_dotenv(&text, &|name| process.get(name), budget);
                let lines: Vec<_> = dotenv::lines(&text).collect();
                let skipped = bad_lines.iter().filter_map(|bad| lines.get(bad.line.checked_sub(1)?));
                let unread: BTreeSet<_> = skipped.filter_map(|line| assigned_name(line)).collect();
                let mut references = text.split('$').skip(1).filter_map(|rest| words(rest).next());
                let is_referenced = !unread.is_empty() && references.any(|name| unread.contains(name));
                (
                    Self { process, path, dotenv: variables, bad_lines, unread, ..Self::default() },
                    is_referenced,
                )
            }
            Err(error) => {
                // Only for the names, so that a use of one is an error instead of an empty value.
                let approximate = String::from_utf8_lossy(&bytes).replace('\0', "");
                let unread = dotenv::lines(&approximate).filter_map(assigned_name).collect();
                (Self { process, path, problem: Some(error.to_string()), unread, ..Self::default() }, false)
            }
        };
        // These select the project's name, files and profiles.
        let is_setting = |name: &String| name.starts_with("COMPOSE_") && !read.process.contains_key(name);
        read.is_incomplete.set(is_referenced || read.unread.iter().any(is_setting));
        read
    }

    pub fn get(&self, name: &str) -> Option<&String> {
        self.process.get(name).or_else(|| self.dotenv.get(name))
    }

    /// Returns the value, charges a copy of it, and records it as used if it came from `.env`.
    pub fn lookup_and_record(&self, name: &str) -> Option<&String> {
        let value = self.process.get(name).or_else(|| {
            self.is_needed.set(true);
            self.is_incomplete.set(self.is_incomplete.get() || self.unread.contains(name));
            let value = self.dotenv.get(name)?;
            self.taken.borrow_mut().insert(name.to_owned());
            Some(value)
        });
        self.budget.copy(value?)
    }

    pub fn record_included(&self, at: SourcePosition, name: &str, value: &str) {
        self.included.borrow_mut().insert((at, name.to_owned()), value.to_owned());
    }

    /// Returns the content of the config or secret that refers to a variable at this position.
    pub fn content(&self, at: SourcePosition, name: &str) -> Option<String> {
        let included = || self.included.borrow().get(&(at, name.to_owned())).cloned();
        self.lookup_and_record(name).cloned().or_else(included)
    }

    /// Records that a value is incomplete because a variable is not set.
    pub fn record_unset(&self, at: SourcePosition, name: &str) {
        self.missed.borrow_mut().entry(at).or_insert_with(|| name.to_owned());
    }

    /// Returns the unset variable that left the value at this position incomplete.
    pub fn unset_at(&self, at: SourcePosition) -> Option<String> {
        self.missed.borrow().get(&at).cloned()
    }

    /// Reports the problems of `.env`, if a variable was looked up in it.
    pub fn report(&self, report: &mut DiagnosticReport) {
        let is_fatal = self.is_project && self.is_incomplete.get();
        if !self.is_needed.get() && !is_fatal {
            return;
        }
        let (severity, effect) =
            if is_fatal { (Severity::Error, "") } else { (Severity::Warning, "skipping this line: ") };
        let path = self.path.display().to_string();
        if let Some(problem) = &self.problem {
            report.add_in(
                severity,
                &path,
                None,
                format!("failed to read variables from this file: {problem}"),
            );
        }
        for BadLine { line, message } in &self.bad_lines {
            report.add_in(severity, &path, Some(*line), format!("{effect}{message}"));
        }
    }

    /// Returns the variables whose value came from `.env`.
    pub fn into_used_from_dotenv(self) -> BTreeSet<String> {
        self.taken.into_inner()
    }
}
