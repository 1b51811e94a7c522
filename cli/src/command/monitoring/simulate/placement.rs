//! `skein simulate placement`: places the instances of a trace with the masters' scheduler.

use std::path::PathBuf;

use skein_common::placement::PlacementStrategy;
use skein_output::OutputFormat;
use skein_simulate::placement::{FgdProtocol, MAX_INSTANCES, PlacementReplay, Trace, results_json, table};

use super::{InputFile, print};
use crate::{
    failure::{Failure, Result},
    terminal::Terminal,
};

/// Simulate placement with a workload trace and show how well the nodes are utilized
///
/// The nodes file has the columns sn,cpu_milli,memory_mib,gpu,model or gpu_model,gpu_capacity_num,cpu_num,node_name.
/// The instances file has the columns name,cpu_milli,memory_mib,num_gpu,gpu_milli[,gpu_spec][,qos], or
/// instance_sn,app_name,cpu_request,gpu_request,memory_request,… , or cpu,memory,instances_num,job_id,task_id. The
/// format is detected from the header row, and other columns are ignored. Instances never exit, so the simulation
/// measures how many fit.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
    skein simulate placement --nodes nodes.csv --instances instances.csv --strategy balanced\n  \
    skein simulate placement --nodes nodes.csv --instances instances.csv --fgd-protocol --seed 3 --json")]
pub struct SimulatePlacementArgs {
    /// CSV file listing the nodes
    #[arg(long, value_name = "FILE")]
    nodes: PathBuf,
    /// CSV file listing the instances to place
    #[arg(long, value_name = "FILE")]
    instances: PathBuf,
    /// Placement strategy: spread, binpack or balanced
    #[arg(long, value_name = "STRATEGY", default_value_t = PlacementStrategy::Spread)]
    strategy: PlacementStrategy,
    /// Shuffle the instances and repeat some of them until they request 130% of all GPUs
    #[arg(long)]
    fgd_protocol: bool,
    /// Random seed for the shuffle
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    seed: u64,
    /// Print the results as JSON; same as --output json
    #[arg(long)]
    json: bool,
}

pub fn run(terminal: &Terminal, format: OutputFormat, args: &SimulatePlacementArgs) -> Result<()> {
    let trace = Trace::read(InputFile::read(&args.nodes)?.file(), InputFile::read(&args.instances)?.file());
    let trace = trace.map_err(Failure::Usage)?;
    trace.notes.iter().for_each(|note| terminal.note(note));
    let protocol = args.fgd_protocol.then_some(FgdProtocol { seed: args.seed });
    if args.fgd_protocol && trace.count() > MAX_INSTANCES {
        let message = format!(
            "--fgd-protocol shuffles at most {MAX_INSTANCES} instances; the file has {}",
            trace.count()
        );
        return Err(Failure::Usage(message));
    }
    let report = PlacementReplay::new(&trace, protocol).run(args.strategy).map_err(Failure::Usage)?;
    print(
        terminal,
        if args.json { OutputFormat::Json } else { format },
        &results_json(&report),
        &table(&trace, &report),
    )
}
