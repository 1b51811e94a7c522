//! `skein manual`: writes the man pages that the packages install. The command is hidden, because users have `--help`.

use std::path::PathBuf;

use crate::failure::Result;

/// Write man pages for skein and all its commands to a directory
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein manual /tmp/pages")]
pub struct ManualArgs {
    /// Output directory, which must exist
    #[arg(value_name = "DIR")]
    pub folder: PathBuf,
}

/// # Errors
/// When the directory is not writable.
pub fn run(skein: clap::Command, args: &ManualArgs) -> Result<()> {
    let failed = |error| failed!("cannot write manual pages to {}: {error}", args.folder.display());
    clap_mangen::generate_to(skein, &args.folder).map_err(failed)
}
