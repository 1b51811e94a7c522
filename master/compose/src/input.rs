//! The Compose files of one stack, and the environment in which they are read.

pub(crate) mod dotenv;
pub mod encoding;
pub mod paths;
pub(crate) mod substitute_variables;
pub(crate) mod variable_values;

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

/// One Compose file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ComposeSource {
    /// The file name shown in diagnostics.
    pub name: String,
    pub text: String,
}

/// Compose files that are read together, and their environment.
#[derive(Clone, Copy)]
pub struct ComposeInput<'a> {
    /// At least one file; later files override earlier ones.
    pub files: &'a [ComposeSource],
    /// The absolute directory of the first file. Relative paths are resolved against it, and `.env` is read from it.
    pub folder: &'a Path,
    /// The stack name from the command line. Without it, the name comes from `name:` or the directory.
    pub stack: Option<&'a str>,
    /// Environment variables of the process.
    pub environment: &'a BTreeMap<String, String>,
    pub read_file: &'a dyn Fn(&Path) -> io::Result<Vec<u8>>,
}

/// What the command line of `skein compose` adds to the files.
#[derive(Debug, Clone, Default)]
pub struct ProjectOptions {
    /// Absolute paths of the files that replace `.env`. The last one wins.
    pub env_files: Vec<PathBuf>,
    /// Services that are active whatever their profiles are.
    pub services: Vec<String>,
    /// Nothing is deployed, so a secret or config whose variable is not set counts as external.
    pub allows_unset_content: bool,
}
