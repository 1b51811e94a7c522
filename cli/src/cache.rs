//! What the CLI remembers on this computer. Any record can be missing.

use std::{
    fs::{self, DirBuilder},
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::{Path, PathBuf},
};

use crate::app::App;

/// The directory for one kind of record.
pub fn directory(app: &App, kind: &str) -> Option<PathBuf> {
    let variable =
        |name: &str| app.environment.get(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let base = variable("XDG_CACHE_HOME").or_else(|| Some(variable("HOME")?.join(".cache")))?;
    Some(base.join("skein").join(kind))
}

/// With `sudo -E`, root must not create directories in a user's home.
pub fn is_own(record: &Path) -> bool {
    let nearest = record.ancestors().find_map(|one| fs::metadata(one).ok());
    nearest.is_some_and(|found| found.uid() == rustix::process::geteuid().as_raw())
}

/// `None` = the record was not written.
pub fn write(record: &Path, content: &str) -> Option<()> {
    let parent = record.parent().filter(|_| is_own(record))?;
    DirBuilder::new().recursive(true).mode(0o700).create(parent).ok()?;
    fs::write(record, content).ok()
}
