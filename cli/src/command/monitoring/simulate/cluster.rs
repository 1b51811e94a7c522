//! `skein simulate cluster`: replays recorded usage through sizing, placement and a node pool.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use skein_common::{
    Resources,
    resources::amount::{parse_bytes, parse_cpu_millis},
};
use skein_output::OutputFormat;
use skein_simulate::cluster::{UsageSeries, replay};

use super::{InputFile, print};
use crate::{
    failure::{Failure, Result},
    terminal::Terminal,
};

/// Replay recorded usage, and report the machine hours, shortages and moves of a cluster that sizes itself
///
/// Each NAME.csv or NAME.csv.gz file is one service without reservations. Its columns timestamp,cpu,memory give the
/// cores and bytes that each replica uses. All machines belong to one pool with default settings, and boot within a
/// minute. Decisions use only earlier samples. The first day of a replay of at least two days is not scored.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  \
    skein simulate cluster --usage usage --replicas 3 --node-cpus 8 --node-memory 16GiB")]
pub struct SimulateClusterArgs {
    /// Directory with one CSV file per service
    #[arg(long, value_name = "DIR")]
    usage: PathBuf,
    /// Number of replicas of each service
    #[arg(long, value_name = "NUMBER", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    replicas: u32,
    /// Allocatable cores of each machine
    #[arg(long, value_name = "CPUS", value_parser = parse_cpu_millis)]
    node_cpus: u64,
    /// Allocatable memory of each machine
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes)]
    node_memory: u64,
    /// Write a chart of machines and demand to this file
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    /// Write every placement to this file, as timestamp,service,slot,node
    #[arg(long, value_name = "FILE")]
    placements: Option<PathBuf>,
    /// Write the recommended sizes of each service to this directory, as timestamp,cpu,memory
    #[arg(long, value_name = "DIR")]
    sizes: Option<PathBuf>,
    /// Print the results as JSON; same as --output json
    #[arg(long)]
    json: bool,
}

pub fn run(terminal: &Terminal, format: OutputFormat, args: &SimulateClusterArgs) -> Result<()> {
    let services = read_directory(&args.usage)?;
    services.iter().flat_map(|series| &series.notes).for_each(|note| terminal.note(note));
    if let Some(directory) = &args.sizes {
        fs::create_dir_all(directory).map_err(at(directory))?;
        if directory.canonicalize().ok() == args.usage.canonicalize().ok() {
            return Err(usage!("--sizes would overwrite the files in --usage: choose another directory"));
        }
    }
    let node = Resources { cpu_millis: args.node_cpus, memory_bytes: args.node_memory };
    services.iter().filter_map(|series| series.misfit(node)).for_each(|note| terminal.note(&note));
    let progress = |day, days| {
        if terminal.err_is_terminal {
            terminal.note(&format!("replaying day {day} of {days}"));
        }
    };
    let report = replay(&services, args.replicas, node, &progress).map_err(Failure::Usage)?;
    let mut files = Vec::from_iter(args.svg.clone().map(|path| (path, report.svg())));
    files.extend(args.placements.clone().map(|path| (path, report.placements_csv())));
    if let Some(directory) = &args.sizes {
        files.extend(report.sizes_csv().map(|(name, text)| (directory.join(format!("{name}.csv")), text)));
    }
    print(terminal, if args.json { OutputFormat::Json } else { format }, &report.json(), &report.table())?;
    files.iter().try_for_each(|(path, text)| fs::write(path, text).map_err(at(path)))
}

fn read_directory(directory: &Path) -> Result<Vec<UsageSeries>> {
    if directory.is_file() {
        return Err(usage!("{} is a file: pass its directory to --usage", directory.display()));
    }
    let mut services = Vec::new();
    for entry in fs::read_dir(directory).map_err(at(directory))? {
        let path = entry.map_err(at(directory))?.path();
        let file = path.file_name().unwrap_or_default().to_string_lossy();
        let Some((name, extension)) = file.trim_end_matches(".gz").rsplit_once('.') else { continue };
        if extension.eq_ignore_ascii_case("csv") && !file.starts_with('.') {
            services.push(UsageSeries::read(name, InputFile::read(&path)?.file()).map_err(Failure::Usage)?);
        }
    }
    services.sort_by(|one, next| one.name.cmp(&next.name));
    let problem = match services.windows(2).find(|pair| pair[0].name == pair[1].name) {
        Some(pair) => format!("two files for {}: remove one", pair[0].name),
        None if services.is_empty() => "no .csv or .csv.gz files".to_owned(),
        None => return Ok(services),
    };
    Err(usage!("{} contains {problem}", directory.display()))
}

fn at(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| usage!("{}: {error}", path.display())
}
