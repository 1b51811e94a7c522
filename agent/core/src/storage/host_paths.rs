//! Keeps a restart from replacing a host path that has disappeared with an empty directory.
//!
//! The usual cause is a disk that is mounted late after a boot. The engine decides whether a path exists, because the
//! agent's sandbox can have another view of the file system.
//!
//! Invariant: only the first start of an instance's first container creates a directory for data.

use std::path::Path;

use skein_common::{cause::EngineCause, service::Mount};

use crate::RuntimeError;

/// A boot empties this directory.
const TEMPORARY: &str = "/tmp";

/// Makes the engine reject the mounts of `data_sources` instead of creating them. Returns whether any has changed.
pub fn require_existing(mounts: &mut [Mount], data_sources: &[String], is_restart: bool) -> bool {
    let mut has_changed = false;
    for mount in mounts.iter_mut().filter(|mount| is_restart && mount.options.create) {
        if data_sources.contains(&mount.source) && !Path::new(&mount.source).starts_with(TEMPORARY) {
            (mount.options.create, has_changed) = (false, true);
        }
    }
    has_changed
}

/// Turns the rejection of a missing path into a retry, because a replacement instance would create the path.
#[must_use]
pub fn wait_if_missing(error: RuntimeError) -> RuntimeError {
    match error {
        RuntimeError::Rejected(reason) if EngineCause::MissingPath.matches(&reason) => {
            RuntimeError::MissingFile(format!(
                "{reason}; mount its disk, or create it to start without its data"
            ))
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use skein_common::service::{MountKind, MountOptions};

    use super::*;

    #[test]
    fn a_restart_does_not_create_a_directory_for_data() {
        let data = ["/mnt/db", "/tmp/db"].map(str::to_owned);
        for (source, attempt, creates) in
            [("/mnt/db", 1, true), ("/mnt/db", 2, false), ("/mnt/cache", 2, true), ("/tmp/db", 2, true)]
        {
            let mut mounts = [Mount {
                kind: MountKind::Bind,
                source: source.to_owned(),
                target: "/data".to_owned(),
                read_only: false,
                options: MountOptions { create: true, ..MountOptions::default() },
            }];
            let has_changed = require_existing(&mut mounts, &data, attempt > 1);
            assert_eq!((mounts[0].options.create, has_changed), (creates, !creates), "{source} {attempt}");
        }
    }

    #[test]
    fn only_a_missing_path_is_awaited() {
        let missing = "invalid mount config for type \"bind\": bind source path does not exist: /mnt/db";
        for (reason, waits) in [(missing, true), ("no space left on device", false)] {
            let error = wait_if_missing(RuntimeError::Rejected(reason.to_owned()));
            assert_eq!(matches!(error, RuntimeError::MissingFile(_)), waits, "{reason}");
        }
    }
}
