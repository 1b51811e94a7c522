//! `skein node reboot`: queues machines for a rolling reboot, and shows its progress. The masters perform it.

use std::{collections::HashMap, time::Duration};

use clap_complete::ArgValueCompleter;
use skein_common::node::maintenance::RETURN_LIMIT;
use skein_output::{maintenance::describe_reboot, node::name, text};
use skein_proto::v1::{Node, PlannedReboot, RebootNodesRequest, RebootStep};
use tokio::time::sleep;

use crate::{
    app::App,
    completion,
    failure::{Failure, Result, UnmetGoal, UnmetGoalReason},
    progress::poll::Poller,
};

const POLL_EVERY: Duration = Duration::from_secs(1);

/// Reboot machines one at a time
///
/// Each node leaves traffic, is drained and reboots. The next one starts when its master and its services have
/// recovered. A node is skipped if its reboot would interrupt a service or the masters' quorum. To avoid that, the data
/// of highly available projects first moves to another node, unless you pass --allow-interruption. The masters do the
/// work, so it continues if this command exits or its own machine reboots.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein node reboot --all --dry-run     show the order and the services that would be interrupted
  skein node reboot --all --move-data   move a database away instead of skipping its node
  skein node reboot n2 n3
  skein node reboot --required          only machines that have /run/reboot-required
  skein node reboot --cancel

Exits with code 1 if a node is skipped, and with code 2 if one does not recover within 15 minutes.")]
pub struct RebootArgs {
    /// Names or IDs of nodes
    #[arg(
        value_name = "NODE",
        required_unless_present_any = ["all", "required", "cancel"],
        add = ArgValueCompleter::new(completion::nodes)
    )]
    pub nodes: Vec<String>,
    /// Reboot all nodes
    #[arg(long, conflicts_with_all = ["nodes", "required"])]
    pub all: bool,
    /// Reboot the nodes whose operating systems require it
    #[arg(long, conflicts_with = "nodes")]
    pub required: bool,
    /// Cancel the reboots of these nodes, or of all nodes
    #[arg(long, conflicts_with_all = ["required", "dry_run", "move_data", "allow_interruption", "force"])]
    pub cancel: bool,
    /// Show the plan without rebooting anything
    #[arg(long)]
    pub dry_run: bool,
    /// First move the data of services that would be interrupted, and leave it on the other node
    #[arg(long)]
    pub move_data: bool,
    /// Also reboot nodes whose services would be interrupted or lack capacity
    #[arg(long)]
    pub allow_interruption: bool,
    /// Also reboot locked masters, and masters that the quorum needs
    #[arg(long)]
    pub force: bool,
    /// Exit as soon as the reboots are queued
    #[arg(long, short)]
    pub detach: bool,
}

pub(super) async fn run(app: &App, args: RebootArgs) -> Result<()> {
    let RebootArgs { nodes, all, required, cancel, dry_run, move_data, allow_interruption, force, detach } =
        args;
    if cancel {
        return match app.api.cancel_reboots(nodes).await?.as_slice() {
            [] => app.report("no reboot is queued or in progress\n"),
            names => app.report(&format!("canceled the reboot of {}\n", names.join(", "))),
        };
    }
    let request = RebootNodesRequest {
        nodes,
        all,
        required,
        move_data,
        allow_interruption,
        force,
        validate_only: dry_run,
        ..Default::default()
    };
    let plan = app.api.reboot_nodes(request).await?;
    app.print_list(&plan)?;
    if plan.is_empty() {
        app.terminal.note("no node requires a reboot");
    }
    if dry_run || detach || plan.is_empty() {
        return Ok(());
    }
    app.on_interrupt("the reboots continue; see skein node ls, or run skein node reboot --cancel".to_owned());
    follow(app, plan).await
}

async fn follow(app: &App, mut open: Vec<PlannedReboot>) -> Result<()> {
    let (mut shown, mut skipped, count) = (HashMap::new(), Vec::new(), open.len());
    while !open.is_empty() {
        sleep(POLL_EVERY).await;
        let nodes = nodes_once_reachable(app).await?;
        open.retain(|PlannedReboot { node_id, node_name, .. }| {
            let node = nodes.iter().find(|node| node.id == *node_id);
            let Some(status) = node.and_then(|node| node.maintenance.as_ref()) else {
                skipped.push(format!("{node_name}: it was removed"));
                return false;
            };
            let line = format!("{node_name}: {}", describe_reboot(status));
            let is_idle = status.reboot_step() == RebootStep::Queued && status.reboot_message.is_empty();
            if !is_idle && shown.insert(node_id.clone(), line.clone()).as_ref() != Some(&line) {
                app.terminal.note(&line);
            }
            if status.reboot_step() == RebootStep::Skipped {
                skipped.push(format!("{node_name}: {}", status.reboot_message));
            }
            !matches!(status.reboot_step(), RebootStep::Done | RebootStep::Skipped)
        });
        if let Some(stall) = nodes.iter().find_map(stall) {
            return Err(Failure::NotConverged(vec![stall]));
        }
    }
    let nodes = text::count(count, "node");
    if skipped.is_empty() {
        app.terminal.note(&format!("rebooted {nodes}"));
        return Ok(());
    }
    Err(failed!("skipped {} of {nodes}\n  {}", skipped.len(), skipped.join("\n  ")))
}

/// The only master that this command knows may be the one that is rebooting.
async fn nodes_once_reachable(app: &App) -> Result<Vec<Node>> {
    let poller = Poller::start(POLL_EVERY, RETURN_LIMIT);
    loop {
        let result = app.api.nodes().await;
        if !matches!(result, Err(Failure::Unreachable(_) | Failure::GaveUp { .. })) || !poller.again().await {
            return result;
        }
    }
}

fn stall(node: &Node) -> Option<UnmetGoal> {
    let status = node.maintenance.as_ref().filter(|status| status.reboot_stalled)?;
    Some(UnmetGoal {
        name: name(node).to_owned(),
        obstacle: UnmetGoalReason::TimedOut,
        message: format!("{} has not recovered from its reboot: {}", name(node), status.reboot_message),
        next: "repair or remove the node to continue, or run skein node reboot --cancel".to_owned(),
    })
}
