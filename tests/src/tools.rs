//! Finds external tools that `tests/setup.sh` unpacked or that are installed.

use std::{
    env,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};

/// Returns a program from `PATH`, or from `tools` in the target directory.
///
/// # Errors
/// When it is in neither. The error explains how to install it.
pub fn find(program: &str, step: &str) -> Result<PathBuf> {
    let own = env::current_exe()?;
    let unpacked = own.ancestors().skip(1).take(4).map(|folder| folder.join("tools/usr/bin").join(program));
    let path = env::var_os("PATH").unwrap_or_default();
    let installed = env::split_paths(&path).map(|folder| folder.join(program));
    let found = installed.chain(unpacked).find(|file| file.is_file());
    found.with_context(|| format!("there is no {program}: run `tests/setup.sh {step}`, or install it"))
}

/// Returns a file or directory from `tools` in the target directory.
///
/// # Errors
/// When it does not exist. The error explains how to install it.
pub fn unpacked(path: &str, step: &str) -> Result<PathBuf> {
    let own = env::current_exe()?;
    let found = own.ancestors().skip(1).take(4).map(|folder| folder.join("tools").join(path));
    let found = found.into_iter().find(|file| file.exists());
    found.with_context(|| format!("there is no {path}: run `tests/setup.sh {step}`"))
}

/// Returns a shared library of Debian, installed or unpacked.
///
/// # Errors
/// When it is neither. The error explains how to install it.
pub fn library(path: &str, step: &str) -> Result<PathBuf> {
    let path = format!("usr/lib/{}-linux-gnu/{path}", env::consts::ARCH);
    let installed = Path::new("/").join(&path);
    if installed.is_file() { Ok(installed) } else { unpacked(&path, step) }
}
