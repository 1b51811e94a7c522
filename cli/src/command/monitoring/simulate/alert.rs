//! `skein simulate alert`: replays a recorded series through alert rules.

use std::path::PathBuf;

use skein_compose::alerts::AlertFile;
use skein_output::OutputFormat;
use skein_simulate::alert::{self, RecordedSeries, TimeSpan, replay, results_json, table};

use super::{InputFile, print};
use crate::{
    failure::{Failure, Result},
    terminal::Terminal,
};

/// Replay a time series through alert rules and show when they would have fired
///
/// Expressions refer to the time series as `series`, for example series > 90, or abs(series -
/// avg_over_time(series[1d])) > 4 * stddev_over_time(series[1d]). If you provide labeled anomaly windows, the output
/// includes precision (the share of firings that overlap a window) and recall (the share of windows that overlap a
/// firing).
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
    skein simulate alert --rules rules.yaml --series cpu.csv\n  \
    skein simulate alert --rules examples/alert-quality.yaml --series elb_request_count_8c0756.csv --windows windows.json --json")]
pub struct SimulateAlertArgs {
    /// YAML file in the format of skein alert apply; only the rules are used
    #[arg(long, value_name = "FILE")]
    rules: PathBuf,
    /// CSV file with a header row followed by timestamp,value rows
    #[arg(long, value_name = "FILE")]
    series: PathBuf,
    /// JSON file of anomaly windows in the Numenta Anomaly Benchmark format: {"name": [["from", "to"], ...]}
    #[arg(long, value_name = "FILE")]
    windows: Option<PathBuf>,
    /// Name of the series in the windows file, or a suffix of it [default: the series file name]
    #[arg(long, value_name = "NAME", requires = "windows")]
    name: Option<String>,
    /// Print the results as JSON; same as --output json
    #[arg(long)]
    json: bool,
}

pub fn run(terminal: &Terminal, format: OutputFormat, args: &SimulateAlertArgs) -> Result<()> {
    let series = RecordedSeries::read(InputFile::read(&args.series)?.file()).map_err(Failure::Usage)?;
    series.notes.iter().for_each(|note| terminal.note(note));
    let rules = InputFile::read(&args.rules)?;
    let rules = AlertFile::read(&rules.name, &rules.text).map_err(Failure::File)?;
    let windows = windows(args)?;
    let (reports, windows) = (replay(&rules.config, &series.values), windows.as_deref());
    let format = if args.json { OutputFormat::Json } else { format };
    print(terminal, format, &results_json(&reports, windows), &table(&reports, windows))
}

fn windows(args: &SimulateAlertArgs) -> Result<Option<Vec<TimeSpan>>> {
    let Some(path) = &args.windows else { return Ok(None) };
    let file = args.series.file_name().unwrap_or_default().to_string_lossy();
    let name = args.name.as_deref().unwrap_or(&file);
    alert::windows(InputFile::read(path)?.file(), name).map(Some).map_err(Failure::Usage)
}
