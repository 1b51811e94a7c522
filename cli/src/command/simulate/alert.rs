//! `skein simulate alert`: replays a recorded series through alert rules.

use std::path::PathBuf;

use skein_compose::alerts::AlertFile;
use skein_output::Format;
use skein_simulate::alert::{self, Recording, Span, figures, replay, table};

use super::{Input, print};
use crate::{failure::Failure, terminal::Terminal};

/// Replay a series through rules of alerts, and show when they would have fired
///
/// Expressions call it `series`: series > 90, or abs(series - avg_over_time(series[1d])) > 4 * stddev_over_time(series[1d]).
/// With labelled windows, precision (firings that overlap a window) and recall (windows that a firing overlaps) are shown.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
    skein simulate alert --rules rules.yaml --series cpu.csv\n  \
    skein simulate alert --rules examples/alert-quality.yaml --series elb_request_count_8c0756.csv --windows windows.json --json")]
pub struct Args {
    /// YAML file as for skein alert apply; only its rules count
    #[arg(long, value_name = "FILE")]
    rules: PathBuf,
    /// CSV file: a line of names, then timestamp,value
    #[arg(long, value_name = "FILE")]
    series: PathBuf,
    /// JSON file: {"name": [["from", "to"], ...]}, as of the Numenta Anomaly Benchmark
    #[arg(long, value_name = "FILE")]
    windows: Option<PathBuf>,
    /// The series' name in that file, or its end [default: the name of the series' file]
    #[arg(long, value_name = "NAME", requires = "windows")]
    name: Option<String>,
    /// The figures as JSON; the same as --output json
    #[arg(long)]
    json: bool,
}

pub fn run(terminal: &Terminal, format: Format, args: &Args) -> Result<(), Failure> {
    let series = Recording::read(Input::read(&args.series)?.file()).map_err(Failure::Usage)?;
    series.notes.iter().for_each(|note| terminal.note(note));
    let rules = Input::read(&args.rules)?;
    let rules = AlertFile::read(&rules.name, &rules.text).map_err(Failure::File)?;
    let windows = windows(args)?;
    let (reports, windows) = (replay(&rules.config, &series.values), windows.as_deref());
    let format = if args.json { Format::Json } else { format };
    print(terminal, format, &figures(&reports, windows), &table(&reports, windows))
}

fn windows(args: &Args) -> Result<Option<Vec<Span>>, Failure> {
    let Some(path) = &args.windows else { return Ok(None) };
    let file = args.series.file_name().unwrap_or_default().to_string_lossy();
    let name = args.name.as_deref().unwrap_or(&file);
    alert::windows(Input::read(path)?.file(), name).map(Some).map_err(Failure::Usage)
}
