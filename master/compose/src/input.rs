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
    /// The selected services, which are active whatever their profiles are. Empty = all active ones.
    ///
    /// The specs of the others may lack the content of a file or variable, so they must not be deployed.
    pub services: Vec<String>,
    /// The dependencies of `services` are not selected.
    pub skips_dependencies: bool,
    /// Nothing is deployed, so a secret or config whose variable is not set counts as external, a missing `env_file` is
    /// skipped, and services may have the same `container_name`.
    pub allows_unset_content: bool,
    /// Otherwise a project without active services is rejected, because pruning would remove all deployed ones.
    pub allows_no_services: bool,
}
