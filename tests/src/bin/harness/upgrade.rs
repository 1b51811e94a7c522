//! Upgrades a cluster from an earlier version to this build and back, under load, and prints what happened.
//!
//! Invariant: the exit code is 0 only if nothing was lost, touched or refused.
//! See `skein_tests::upgrade` for the steps. `tests/upgrade.sh` builds the earlier version.

use std::{path::PathBuf, process::ExitCode};

use clap::Args;
use skein_tests::{machines, upgrade};

#[derive(Debug, Args)]
pub struct UpgradeTestArgs {
    /// Folder with skein-master and skein-agent of the earlier version.
    earlier: PathBuf,
}

pub fn run(arguments: &UpgradeTestArgs) -> ExitCode {
    match machines::isolated(async || upgrade::run(&arguments.earlier).await) {
        Ok(report) => {
            println!("{report}");
            if report.is_clean() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(error) => {
            eprintln!("upgrade: {error:?}");
            ExitCode::FAILURE
        }
    }
}
