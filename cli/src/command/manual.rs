//! `skein manual`: writes the manual pages that the packages install. The command is hidden, because users have
//! `--help`.

use std::path::PathBuf;

use crate::failure::Failure;

/// Write a manual page for skein and for each of its commands into a folder
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein manual /tmp/pages")]
pub struct Args {
    /// An existing folder
    pub folder: PathBuf,
}

/// # Errors
/// When the folder cannot be written to.
pub fn run(skein: clap::Command, args: &Args) -> Result<(), Failure> {
    let failed =
        |error| Failure::Failed(format!("cannot write manual pages to {}: {error}", args.folder.display()));
    clap_mangen::generate_to(skein, &args.folder).map_err(failed)
}
