//! `skein rebalance`: moves instances so that nodes are used evenly, or so that some nodes become empty.

use std::time::Duration;

use clap_complete::ArgValueCompleter;
use skein_proto::v1::{RebalanceGoal, RebalanceResponse};

use crate::{
    app::App,
    completion,
    failure::{Result, UnmetGoal},
    progress::{self, WaitArgs, poll::Poller},
};

/// Interval between progress requests.
const PAUSE: Duration = Duration::from_millis(500);

/// Move instances to even out the load across nodes
///
/// The cluster redistributes each service across the nodes according to its placement rules and evens out the load. It
/// moves a few instances at a time and starts each new instance before stopping the old one. Instances with data, and
/// those that may not run twice, stay where they are. Moves with little benefit are skipped (see scheduling.rebalance in
/// skein cluster config).
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein rebalance --dry-run
  skein rebalance
  skein rebalance --service shop_web --detach
  skein rebalance --consolidate             empty the nodes whose instances fit elsewhere
  skein rebalance --stop                    stop once the moves in progress have finished")]
pub struct RebalanceArgs {
    /// Show the planned moves without making them
    #[arg(long)]
    pub dry_run: bool,
    /// Move only instances of this service
    #[arg(
        long,
        value_name = "SERVICE",
        default_value = "",
        hide_default_value = true,
        add = ArgValueCompleter::new(completion::services)
    )]
    pub service: String,
    /// Instead of spreading instances, empty the nodes whose instances fit on other nodes
    #[arg(long)]
    pub consolidate: bool,
    /// Stop the current rebalance once the moves in progress have finished
    #[arg(long, conflicts_with_all = ["dry_run", "service", "consolidate"])]
    pub stop: bool,
    #[command(flatten)]
    pub wait: WaitArgs,
}

pub async fn run(app: &App, args: RebalanceArgs) -> Result<()> {
    if args.stop {
        let stopped = app.api.stop_rebalance().await?;
        let said = if stopped {
            "rebalancing stopped; moves in progress will finish"
        } else {
            "no rebalancing is in progress"
        };
        return app.report(&format!("{said}\n"));
    }
    let goal = if args.consolidate { RebalanceGoal::Consolidate } else { RebalanceGoal::Even };
    let answer = app.api.rebalance(&args.service, goal, args.dry_run).await?;
    show(app, &answer)?;
    if args.dry_run || args.wait.detach || answer.run.is_none() {
        return Ok(());
    }
    app.on_interrupt(
        "no longer waiting; rebalancing continues in the background\n\
         next: to stop it, run skein rebalance --stop"
            .to_owned(),
    );
    wait(app, args.wait.wait_timeout).await
}

fn show(app: &App, answer: &RebalanceResponse) -> Result<()> {
    if app.is_json_or_yaml() {
        return app.print_message("RebalanceResponse", answer);
    }
    if answer.moves.is_empty() {
        app.terminal.note("nothing to move: no move would improve the balance enough");
        return Ok(());
    }
    app.print_list(&answer.moves)
}

/// Waits until the rebalancing is complete.
async fn wait(app: &App, longest: Duration) -> Result<()> {
    let poller = Poller::start(PAUSE, longest);
    let mut moves = 0;
    loop {
        let Some(run) = app.api.cluster_config().await?.rebalance else {
            app.terminal.note("rebalancing is complete");
            return Ok(());
        };
        if run.moves > moves {
            moves = run.moves;
            app.terminal.note(&format!("{moves} moves started"));
        }
        if !poller.again().await {
            let message = format!("rebalancing is still in progress; {moves} moves started");
            let unmet = UnmetGoal::timed_out("rebalance", message, "skein events");
            return Err(progress::not_converged(app, vec![unmet]));
        }
    }
}
