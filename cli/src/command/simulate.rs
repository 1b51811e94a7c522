//! `skein simulate`: runs the masters' scheduler, autoscaler and alert rules without a cluster.
//!
//! See `cli/simulate` for parsing and replaying the input files.

mod alert;
mod autoscale;
mod placement;

use std::path::Path;

use skein_compose::encoding;
use skein_output::{Format, pretty, yaml};
use skein_simulate::TextFile;

use crate::{failure::Failure, files, terminal::Terminal};

/// Ten million rows with a time and a number take 300 MB.
const MAX_BYTES: u64 = 1 << 30;

/// Simulate placement, autoscaling or alerts without a cluster
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    Placement(placement::Args),
    Autoscale(autoscale::Args),
    Alert(alert::Args),
}

/// # Errors
/// When a file cannot be read or contains invalid data, or standard output is closed.
pub fn run(terminal: &Terminal, format: Format, command: &Command) -> Result<(), Failure> {
    match command {
        Command::Placement(args) => placement::run(terminal, format, args),
        Command::Autoscale(args) => autoscale::run(terminal, format, args),
        Command::Alert(args) => alert::run(terminal, format, args),
    }
}

/// A file specified by a flag.
struct Input {
    name: String,
    text: String,
}

impl Input {
    /// Reads text in any supported encoding.
    fn read(path: &Path) -> Result<Self, Failure> {
        let name = path.display().to_string();
        let bytes =
            files::read(path, MAX_BYTES).map_err(|error| Failure::Usage(format!("{name}: {error}")))?;
        let text = encoding::decode(bytes).map_err(|error| Failure::Usage(format!("{name}: {error}")))?;
        Ok(Self { name, text })
    }

    fn file(&self) -> TextFile<'_> {
        TextFile { name: &self.name, text: &self.text }
    }
}

fn print(
    terminal: &Terminal,
    format: Format,
    figures: &serde_json::Value,
    table: &str,
) -> Result<(), Failure> {
    Ok(match format {
        Format::Json | Format::Name => terminal.print(&pretty(figures)),
        Format::Yaml => terminal.print(&yaml::render(figures)),
        Format::Table | Format::Wide => terminal.print(table),
    }?)
}
