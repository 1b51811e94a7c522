//! The Compose files of one stack, and the environment in which they are read.

use std::{collections::BTreeMap, io, path::Path};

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
