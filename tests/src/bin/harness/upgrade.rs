//! Upgrades a cluster from an earlier version to this build and back, under load, and prints what happened.
//!
//! Invariant: the exit code is 0 only if nothing was lost, touched or refused.
//! See `skein_tests::upgrade` for the steps. `tests/upgrade.sh` builds the earlier version.

use std::{path::PathBuf, process::ExitCode};

use clap::Args;
use skein_tests::{machines, upgrade};

#[derive(Debug, Args)]
pub struct UpgradeTestArgs {
    /// Directory with skein-master and skein-agent of the earlier version, and skein for --project and --packages.
    earlier: PathBuf,
    /// Start in plaintext with host ports, upgrade only once, and then switch to routed networks and back.
    #[arg(long)]
    switch_network: bool,
    /// Upgrade only once, with a project that the earlier version's `skein compose` manages before and after.
    #[arg(long, conflicts_with = "switch_network")]
    project: bool,
    /// Run `skein cluster upgrade` over SSH, from old.deb to new.deb in this directory.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["switch_network", "project"])]
    packages: Option<PathBuf>,
}

pub fn run(arguments: &UpgradeTestArgs) -> ExitCode {
    let test = async || {
        if let Some(packages) = &arguments.packages {
            Box::pin(upgrade::packages::run(&arguments.earlier, packages)).await
        } else if arguments.switch_network {
            upgrade::network_switch::run(&arguments.earlier).await
        } else if arguments.project {
            upgrade::project::run(&arguments.earlier).await
        } else {
            upgrade::run(&arguments.earlier).await
        }
    };
    match machines::isolated(test) {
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
