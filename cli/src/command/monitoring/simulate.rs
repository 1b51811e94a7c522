//! `skein simulate`: runs the masters' scheduler, autoscaler and alert rules without a cluster.
//!
//! See `cli/simulate` for parsing and replaying the input files.

mod alert;
mod autoscale;
mod cluster;
mod placement;

use std::{
    io::{self, Read as _},
    path::Path,
};

use skein_compose::input::encoding;
use skein_output::{OutputFormat, document};
use skein_simulate::TextFile;

use crate::{failure::Result, files, terminal::Terminal};

/// Ten million rows with a time and a number take 300 MB.
const MAX_BYTES: u64 = 1 << 30;

/// Simulate placement, autoscaling, node pools or alerts without a cluster
#[derive(Debug, clap::Subcommand)]
pub enum SimulateCommand {
    Placement(placement::SimulatePlacementArgs),
    Autoscale(autoscale::SimulateAutoscaleArgs),
    Cluster(cluster::SimulateClusterArgs),
    Alert(alert::SimulateAlertArgs),
}

/// # Errors
/// When a file cannot be read or contains invalid data, or standard output is closed.
pub fn run(terminal: &Terminal, format: OutputFormat, command: &SimulateCommand) -> Result<()> {
    match command {
        SimulateCommand::Placement(args) => placement::run(terminal, format, args),
        SimulateCommand::Autoscale(args) => autoscale::run(terminal, format, args),
        SimulateCommand::Cluster(args) => cluster::run(terminal, format, args),
        SimulateCommand::Alert(args) => alert::run(terminal, format, args),
    }
}

/// A file specified by a flag.
struct InputFile {
    name: String,
    text: String,
}

impl InputFile {
    /// Reads text in any supported encoding, which may be compressed with gzip.
    fn read(path: &Path) -> Result<Self> {
        let name = path.display().to_string();
        let bytes =
            files::read(path, MAX_BYTES).and_then(decompress).map_err(|error| usage!("{name}: {error}"))?;
        let text = encoding::decode(&bytes).map_err(|error| usage!("{name}: {error}"))?;
        Ok(Self { name, text })
    }

    fn file(&self) -> TextFile<'_> {
        TextFile { name: &self.name, text: &self.text }
    }
}

fn decompress(bytes: Vec<u8>) -> io::Result<Vec<u8>> {
    if !bytes.starts_with(&[0x1f, 0x8b]) {
        return Ok(bytes);
    }
    let mut plain = Vec::new();
    flate2::read::MultiGzDecoder::new(&*bytes).take(MAX_BYTES + 1).read_to_end(&mut plain)?;
    if plain.len() as u64 > MAX_BYTES {
        return Err(io::Error::other("the decompressed file exceeds the limit of 1 GiB"));
    }
    Ok(plain)
}

fn print(terminal: &Terminal, format: OutputFormat, figures: &serde_json::Value, table: &str) -> Result<()> {
    Ok(terminal.print(&document(format, figures, || table.to_owned()))?)
}
