//! `skein pool replace`: starts the renewal of a pool's machines, and shows its progress.

use clap_complete::ArgValueCompleter;
use skein_proto::v1::{Pool, PoolPhase};
use tokio::time::sleep;

use super::POLL_EVERY;
use crate::{app::App, completion, failure::Result};

/// Replace a pool's machines with new ones, one at a time
///
/// Use it after changing a pool's image, package or machine type. A new machine joins before an old one is drained. If
/// the pool's limits leave no room for both, the old one goes first, provided that its instances fit elsewhere. Nodes
/// with data are kept.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  skein pool replace burst\n  skein pool replace burst --cancel")]
pub struct ReplaceArgs {
    /// Name or ID of a pool
    #[arg(add = ArgValueCompleter::new(completion::pools))]
    pub pool: String,
    /// Do not wait for the replacement to finish
    #[arg(long, short)]
    pub detach: bool,
    /// Keep the machines whose drain has not started yet
    #[arg(long)]
    pub cancel: bool,
}

pub async fn run(app: &App, ReplaceArgs { pool: name, detach, cancel }: &ReplaceArgs) -> Result<()> {
    let mut shown = app.api.pool_history(name, 0).await?;
    let plan = app.api.replace_pool_nodes(name, *cancel).await?;
    plan.restarts.iter().for_each(|restart| app.terminal.note(restart));
    let mut pool = plan.pool.unwrap_or_default();
    if let Some(kept) = pool.obstacles.get("unverified") {
        app.terminal.note(kept);
    }
    let count = pool.nodes.iter().filter(|node| node.outdated).count();
    let started = format!("pool {name}: machines to replace: {count}");
    if *cancel {
        return app.print_done(&pool, &format!("pool {name}: the replacement is canceled"));
    } else if *detach || count == 0 {
        return app.print_done(&pool, &started);
    }
    app.terminal.note(&started);
    let continues =
        format!("the masters continue the replacement; to stop it, run skein pool replace {name} --cancel");
    app.on_interrupt(continues.clone());
    let old: Vec<_> = pool.nodes.iter().filter(|node| node.outdated).map(|node| node.name.clone()).collect();
    while !is_finished(&pool) {
        let trouble = Some(&pool.trouble).filter(|_| pool.failures > 1);
        let obstacle =
            ["replacement", "drain", "machines"].into_iter().find_map(|kind| pool.obstacles.get(kind));
        let budget = pool.obstacles.get("budget").filter(|_| is_below_minimum(&pool));
        if let Some(why) = obstacle.or(budget).or(trouble) {
            return Err(failed!("pool {name}: {why}\nnext: once that is resolved, {continues}"));
        }
        sleep(POLL_EVERY).await;
        pool = app.api.pool(name).await?;
        let history = app.api.pool_history(name, 0).await?;
        for action in history.iter().rev().filter(|action| !action.node.is_empty() && !shown.contains(action))
        {
            app.terminal.note(&format!("{} {}: {}", action.node, action.kind, action.reason));
        }
        shown = history;
    }
    if pool.nodes.iter().any(|node| old.contains(&node.name)) {
        return Err(failed!("pool {name}: the replacement was canceled"));
    }
    app.print_done(&pool, &format!("pool {name}: the old machines are gone; machines now: {}", pool.staying))
}

fn is_finished(pool: &Pool) -> bool {
    !is_below_minimum(pool)
        && pool
            .nodes
            .iter()
            .all(|node| node.unverified || !node.outdated && node.phase() >= PoolPhase::Joined)
}

fn is_below_minimum(pool: &Pool) -> bool {
    pool.spec.as_ref().is_some_and(|spec| pool.staying < spec.min)
}
