//! `skein pool`: manages groups of nodes that a provider creates and deletes as needed.

use std::{
    collections::HashMap,
    path::{Path, PathBuf},
    time::Duration,
};

use clap_complete::ArgValueCompleter;
use skein_common::pool::PoolSpec;
use skein_compose::{self as compose, DEFAULT_HOLD};
use skein_output::{Format, text};
use skein_proto::v1;

use super::each;
use crate::{app::App, completion, failure::Failure, files};

/// Manage node pools: a provider adds nodes when instances find no room, and deletes idle ones
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    Apply(ApplyArgs),
    Ls(LsArgs),
    Inspect(InspectArgs),
    Scale(ScaleArgs),
    History(HistoryArgs),
    Simulate(SimulateArgs),
    Rm(RmArgs),
}

/// Create or update the pools of a file
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein pool apply -f pools.yaml
  skein pool apply -f pools.yaml --dry-run

The file has the form pools: {NAME: {provider, min, max, template: {cpus, memory, labels}, ...}}. See docs/pools.md.")]
pub struct ApplyArgs {
    /// File with the pools, - for standard input
    #[arg(long, short, value_name = "FILE")]
    pub file: PathBuf,
    /// Check the file, and change nothing
    #[arg(long)]
    pub dry_run: bool,
}

/// List pools
#[derive(Debug, clap::Args)]
#[command(
    visible_alias = "list",
    after_help = "\
Examples:
  skein pool ls
  skein pool ls -o json

START is the measured time from the request for a node until it has joined the cluster."
)]
pub struct LsArgs {}

/// Show a pool: its settings, its nodes, and the reason for its present size
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein pool inspect burst")]
pub struct InspectArgs {
    /// Name or id of a pool
    #[arg(add = ArgValueCompleter::new(completion::pools))]
    pub pool: String,
}

/// Set the number of nodes of a pool for a limited time
///
/// During this time the pool does not grow or shrink with demand. Nodes are drained before they are deleted.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein pool scale burst 3
  skein pool scale burst 3 --for 2h
  skein pool scale burst --release          let the pool follow the demand again")]
pub struct ScaleArgs {
    /// Name or id of a pool
    #[arg(add = ArgValueCompleter::new(completion::pools))]
    pub pool: String,
    /// Number of nodes, between the pool's min and max
    #[arg(required_unless_present = "release")]
    pub nodes: Option<u32>,
    /// How long the number lasts
    #[arg(long = "for", value_name = "DURATION", default_value = "10m", value_parser = humantime::parse_duration)]
    pub hold: Duration,
    /// End it now: the pool follows the demand again
    #[arg(long, conflicts_with = "nodes")]
    pub release: bool,
}

/// List the actions on a pool and their reasons
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein pool history burst
  skein pool history burst --limit 5 -o json")]
pub struct HistoryArgs {
    /// Name or id of a pool
    #[arg(add = ArgValueCompleter::new(completion::pools))]
    pub pool: String,
    /// Number of actions, newest first; 0 = all that are kept
    #[arg(long, default_value = "0", value_name = "COUNT")]
    pub limit: u32,
}

/// Show what pools would do now, with other pools or more replicas; nothing is changed
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein pool simulate
  skein pool simulate --scale shop_web=40
  skein pool simulate -f pools.yaml --scale shop_web=40")]
pub struct SimulateArgs {
    /// Simulate the pools of this file instead of the present pools with the same names
    #[arg(long, short, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Simulate this number of replicas of a service (shop_web=40); can be repeated
    #[arg(
        long,
        value_name = "SERVICE=REPLICAS",
        value_parser = scale,
        add = ArgValueCompleter::new(completion::services_to_scale)
    )]
    pub scale: Vec<(String, u32)>,
}

/// Remove pools
///
/// A pool that has nodes is refused: set its min to 0 and wait until its nodes are deleted.
#[derive(Debug, clap::Args)]
#[command(
    visible_alias = "remove",
    after_help = "Examples:\n  skein pool rm burst\n  skein pool rm burst --force"
)]
pub struct RmArgs {
    /// Names or ids of pools
    #[arg(required = true, add = ArgValueCompleter::new(completion::pools))]
    pub pools: Vec<String>,
    /// Also remove pools that have nodes; the nodes stay, and the cluster no longer deletes them
    #[arg(long)]
    pub force: bool,
}

fn scale(text: &str) -> Result<(String, u32), String> {
    let read = text.split_once('=').and_then(|(name, count)| Some((name.to_owned(), count.parse().ok()?)));
    read.ok_or_else(|| format!("{text:?} is not SERVICE=REPLICAS"))
}

/// # Errors
/// Whatever the command ends with.
pub async fn run(app: &App, command: Command) -> Result<(), Failure> {
    match command {
        Command::Apply(args) => apply(app, args).await,
        Command::Ls(LsArgs {}) => {
            let mut pools = app.api.pools().await?;
            pools.sort_by_key(|pool| pool.spec.as_ref().map(|spec| spec.name.clone()));
            app.print_list(&pools)
        }
        Command::Inspect(args) => app.print_one(&app.api.pool(&args.pool).await?),
        Command::Scale(args) => {
            let hold = if args.release { DEFAULT_HOLD } else { args.hold };
            let pool = app.api.scale_pool(&args.pool, args.nodes, hold).await?;
            let said = match args.nodes {
                Some(nodes) => {
                    format!("{} keeps {nodes} nodes for {}", args.pool, text::exact_duration(hold))
                }
                None => format!("{} follows the demand again", args.pool),
            };
            app.print_done(&pool, &said)
        }
        Command::History(args) => app.print_list(&app.api.pool_history(&args.pool, args.limit).await?),
        Command::Simulate(args) => simulate(app, args).await,
        Command::Rm(args) => each(app, &args.pools, |pool| async move {
            app.api.delete_pool(&pool, args.force).await?;
            app.report(&format!("{pool} removed\n"))
        })
        .await
        .map(drop),
    }
}

fn read(app: &App, file: &Path) -> Result<Vec<PoolSpec>, Failure> {
    let name = file.display().to_string();
    let text = files::read_text_argument(&app.folder, file, files::MAX_TEXT_BYTES);
    let text = text.map_err(|error| Failure::Usage(format!("{name}: {error}")))?;
    compose::pools(&name, &text).map_err(Failure::File)
}

async fn apply(app: &App, args: ApplyArgs) -> Result<(), Failure> {
    for spec in read(app, &args.file)? {
        let answer = app.api.apply_pool(v1::PoolSpec::from(&spec), args.dry_run).await?;
        let did = match (answer.created, args.dry_run) {
            (true, false) => "created",
            (false, false) => "applied",
            (true, true) => "would be created",
            (false, true) => "would be applied",
        };
        app.print_done(&answer.pool.unwrap_or_default(), &format!("pool {} {did}", spec.name))?;
    }
    Ok(())
}

async fn simulate(app: &App, args: SimulateArgs) -> Result<(), Failure> {
    let pools = match &args.file {
        Some(file) => read(app, file)?,
        None => Vec::new(),
    };
    let pools = pools.iter().map(v1::PoolSpec::from).collect();
    let replicas: HashMap<String, u32> = args.scale.into_iter().collect();
    let answer = app.api.simulate_pools(pools, replicas).await?;
    app.print_list(&answer.pools)?;
    if matches!(app.format, Format::Table | Format::Wide) && answer.unplaced > 0 {
        app.terminal.note(&format!("{} instances would still find no room", answer.unplaced));
    }
    Ok(())
}
