//! Reads the files of this project, for the tests that check them.
//!
//! See `tests/tests/integration/tidy.rs` for the rules.

#![allow(clippy::expect_used)] // only tests use this crate

pub mod command_reference;
pub mod commands;
pub mod generated_page;
pub mod markdown;

use std::{
    fs,
    path::{Path, PathBuf},
};

/// Directories and files that are not written by hand. In a worktree, `.git` is a file.
const SKIPPED: &[&str] = &["target", ".git", ".demo", "vendor", "generated", "node_modules", "test-results"];

/// A text file of the project.
#[derive(Debug)]
pub struct SourceFile {
    /// Path relative to the workspace, with `/` as the separator.
    pub path: String,
    pub text: String,
}

impl SourceFile {
    #[must_use]
    pub fn is_rust(&self) -> bool {
        self.path.ends_with(".rs")
    }

    /// Returns whether the file is under `tests/` of the workspace or of a crate. The sample is a service, not a test.
    #[must_use]
    pub fn is_test(&self) -> bool {
        let in_folder = self.path.starts_with("tests/") || self.path.contains("/tests/");
        in_folder && !self.path.starts_with("tests/sample/src/")
    }

    /// Returns the text without the test module at its end.
    #[must_use]
    pub fn without_tests(&self) -> &str {
        self.text.split("\n#[cfg(test)]\nmod ").next().unwrap_or(&self.text)
    }

    /// Returns the test module at the end of the file.
    #[must_use]
    pub fn tests(&self) -> &str {
        self.text.split_once("\n#[cfg(test)]\nmod ").map_or("", |(_, tests)| tests)
    }
}

/// Returns the directory of the workspace.
///
/// # Panics
/// When it no longer exists.
#[must_use]
pub fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().expect("the workspace's folder")
}

/// Returns the text files that are written by hand, in the order of their paths.
///
/// # Panics
/// When a directory cannot be read, or no code is found.
#[must_use]
pub fn sources() -> Vec<SourceFile> {
    let root = workspace();
    let mut found = Vec::new();
    let mut folders = vec![root.clone()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).expect("a readable folder") {
            let entry = entry.expect("a readable entry");
            if SKIPPED.contains(&entry.file_name().to_string_lossy().as_ref()) {
                continue;
            }
            if entry.file_type().expect("a type").is_dir() {
                folders.push(entry.path());
            } else if let Ok(text) = fs::read_to_string(entry.path()) {
                let path = entry.path().strip_prefix(&root).expect("inside").to_string_lossy().into_owned();
                found.push(SourceFile { path, text });
            }
        }
    }
    found.sort_by(|a, b| a.path.cmp(&b.path));
    assert!(found.iter().any(SourceFile::is_rust), "no sources under {}", root.display());
    found
}
