//! Reads settings and reports errors in them.
//!
//! Invariant: all errors are reported at once, each with the values that are allowed, before anything is opened.

use std::{error::Error, fs, io, path::PathBuf};

use serde::de::DeserializeOwned;

/// `EX_USAGE`: invalid usage or configuration.
pub const EXIT_USAGE: u8 = 64;
const MAX_NAME: usize = 63;

/// Why the configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The message of clap. Help and version also arrive here, although they are not errors.
    #[error("{0}")]
    Usage(#[from] clap::Error),
    #[error("cannot read {}", file.display())]
    Read { file: PathBuf, source: io::Error },
    #[error("cannot write manual pages to {}", folder.display())]
    WriteManual { folder: PathBuf, source: io::Error },
    #[error("{}: {message}", file.display())]
    File { file: PathBuf, message: String },
    #[error("{}", .0.join("\n"))]
    Invalid(Vec<String>),
    /// The user requested the manual pages instead of starting the daemon. Like help, this is not an error.
    #[error("manual pages written")]
    ManualWritten,
}

impl ConfigError {
    /// Prints the error or the requested help, and returns the exit code.
    #[must_use]
    pub fn print_and_exit_code(&self, program: &str) -> u8 {
        match self {
            Self::Usage(error) => {
                let _ = error.print();
                if error.use_stderr() { EXIT_USAGE } else { 0 }
            }
            Self::ManualWritten => 0,
            other => {
                eprintln!("{program}: {}", with_causes(other));
                EXIT_USAGE
            }
        }
    }
}

/// Formats an error and its causes in one line.
#[must_use]
pub fn with_causes(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| (*error).source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

/// Writes a manual page for the binary and for each of its commands to a directory.
#[must_use]
pub fn write_manual(program: clap::Command, folder: PathBuf) -> ConfigError {
    match clap_mangen::generate_to(program, &folder) {
        Ok(()) => ConfigError::ManualWritten,
        Err(source) => ConfigError::WriteManual { folder, source },
    }
}

/// Reads the settings from a TOML file.
///
/// # Errors
/// The file cannot be read, or contains an unknown setting.
pub fn read<T: DeserializeOwned>(file: PathBuf) -> Result<T, ConfigError> {
    match fs::read_to_string(&file) {
        Ok(text) => {
            toml::from_str(&text).map_err(|error| ConfigError::File { message: error.to_string(), file })
        }
        Err(source) => Err(ConfigError::Read { file, source }),
    }
}

/// Checks the name of a master or a node.
pub fn check_name(key: &str, name: &str, wrong: &mut Vec<String>) {
    let valid = (1..=MAX_NAME).contains(&name.len())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c));
    if !valid {
        wrong.push(format!(
            "{key}: {name:?} is not a valid name: use 1 to {MAX_NAME} characters from a-z A-Z 0-9 _ . -"
        ));
    }
}
