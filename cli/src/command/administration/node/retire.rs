//! `skein node retire`: removes a healthy server without losing anything.
//!
//! Invariant: every step is idempotent, so a repeated command continues an interrupted one. The node is removed only
//! after the masters have reported that nothing needs it.

use std::{
    io::{self, IsTerminal as _},
    time::Duration,
};

use clap_complete::ArgValueCompleter;
use skein_output::{node::name, text::printable};
use skein_proto::v1::{
    Availability, DataKind, DataNeed, DrainNodeRequest, Liveness, Member, MemberHealth, MemberRole, Node,
};

use crate::{
    app::App,
    completion,
    failure::Failure,
    progress::{self, WaitArgs, WaitGoal, leaving, moves, replacements},
};

const POLL_EVERY: Duration = Duration::from_millis(500);

/// Remove a healthy server from the cluster, after moving everything off it
///
/// Takes it out of external load balancers, moves its data while the services run, drains it, waits until other nodes
/// have its backups and images, and removes its node and its master. The original volumes stay on its disk. If the
/// command is interrupted, run it again.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein node retire n2 --dry-run     show the plan
  skein node retire n2")]
pub struct RetireArgs {
    /// Name or ID of a node
    #[arg(add = ArgValueCompleter::new(completion::nodes))]
    pub node: String,
    /// Show the plan, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Move services even though their host paths are not copied
    #[arg(long)]
    pub accept_storage_change: bool,
    /// Do not prompt for confirmation
    #[arg(long, short)]
    pub yes: bool,
    /// Maximum time to wait for each step after the moves
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = humantime::parse_duration)]
    pub wait_timeout: Duration,
}

pub(super) async fn run(app: &App, args: RetireArgs) -> Result<(), Failure> {
    let (node, limit) = (app.api.node(&args.node).await?, args.wait_timeout);
    let (own, members) = (name(&node), app.api.status().await?.members);
    let master = master_of(&node, &members);
    check(&node, master, &members)
        .map_err(|problem| Failure::Failed(format!("cannot retire {own}: {problem}")))?;
    leaving::require_other_entry_node(app, own).await?;
    let request = DrainNodeRequest {
        node: node.id.clone(),
        move_data: true,
        accept_storage_change: args.accept_storage_change,
        ..Default::default()
    };
    let preview = app.api.drain_node(DrainNodeRequest { validate_only: true, ..request.clone() }).await?;
    let mut plan =
        vec![format!("take {own} out of load balancers; if you maintain DNS records, remove it there first")];
    plan.extend(
        moves::moves(&preview)
            .map(|step| format!("move the data of {} to {}, with a short stop", step.target, step.node)),
    );
    plan.push("move its other instances".to_owned());
    plan.extend(node.holds_backups.then(|| "copy its backups to another node".to_owned()));
    plan.push(format!("remove the node {own}"));
    plan.push(match master {
        Some(master) if members.len() <= 3 => {
            format!("remove the master {}; until you add another, no other master may fail", master.name)
        }
        Some(master) => format!("remove the master {}", master.name),
        None => format!("keep all masters, because none has the name or address of {own}"),
    });
    app.report(
        &plan.iter().zip(1..).map(|(step, number)| format!("{number}. {step}\n")).collect::<String>(),
    )?;
    let prompts = !args.yes && io::stdin().is_terminal() && app.terminal.err_is_terminal;
    if args.dry_run {
        return Ok(());
    } else if prompts && !app.terminal.confirm(&format!("Retire {own}?")).await {
        return Err(Failure::Failed("nothing was changed".to_owned()));
    }
    let before = app.api.instances("", &node.id).await?;
    app.api.leave_traffic(&node.id).await?;
    leaving::wait(app, own, limit).await?;
    moves::follow(app, app.api.drain_node(request).await?).await.inspect_err(|_| {
        app.terminal.print_stderr(&format!(
            "{own} stays out of load balancers until you run skein node activate {own}"
        ));
    })?;
    app.on_interrupt(format!("{own} is drained, but not removed; next: skein node retire {own}"));
    let drained = WaitGoal::Drained { id: node.id.clone(), name: own.to_owned() };
    progress::wait(app, vec![drained], &WaitArgs { wait_timeout: limit, ..WaitArgs::default() }).await?;
    replacements::wait(app, before, limit).await?;
    wait_until_unneeded(app, &node.id, limit).await?;
    // Without force, a node that is up cannot be removed.
    app.api.delete_node(&node.id, true).await?;
    // The CLI may be talking to this very master, so it goes last.
    if let Some(master) = master {
        let next = format!("{own} is removed; next: skein cluster remove-master {}", master.name);
        app.on_interrupt(next.clone());
        app.api.remove_master(&master.name).await.inspect_err(|_| app.terminal.print_stderr(&next))?;
    }
    app.report(&format!("{own} retired\n"))?;
    app.terminal.note(&format!(
        "next: remove {own} from any DNS records that you maintain, and shut it down or run skein leave --force on it"
    ));
    Ok(())
}

/// The master that has the node's name or address. A local trial has all of them on a loopback address.
pub(super) fn master_of<'a>(node: &Node, members: &'a [Member]) -> Option<&'a Member> {
    let address = &node.description.as_ref()?.address;
    let is_loopback = address.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback());
    members.iter().filter(|_| !is_loopback).find(|member| {
        let mut hosts =
            [&member.cluster_address, &member.api_address].into_iter().filter_map(|one| one.rsplit_once(':'));
        member.name == name(node)
            || hosts.any(|(host, _)| [address.as_str(), name(node)].contains(&host.trim_matches(['[', ']'])))
    })
}

/// Finds what would stop the retirement halfway.
fn check(node: &Node, master: Option<&Member>, members: &[Member]) -> Result<(), String> {
    let own = name(node);
    if node.liveness() != Liveness::Ready {
        return Err(format!(
            "it is not up\nnext: start its agent, or if it is lost, run skein volume restore --node {own} and skein \
             node rm {own}"
        ));
    }
    if let Some(data) =
        node.data.iter().find(|data| (data.kind(), data.need()) == (DataKind::Volume, DataNeed::Removed))
    {
        return Err(printable(&format!(
            "it has the volume {0} of {1}, which is no longer deployed; deploy that again, or run skein volume rm {0} \
             --node {own}",
            data.source, data.owner
        )));
    }
    let Some(master) = master else { return Ok(()) };
    let others = || members.iter().filter(|one| one.role() == MemberRole::Voter && one.name != master.name);
    let reachable = others().filter(|one| one.health() != MemberHealth::Unreachable).count();
    match others().count() {
        0 => Err("it runs the only master\nnext: add another master first".to_owned()),
        voters if reachable * 2 <= voters => {
            Err("the other masters would have no quorum\nnext: skein cluster status".to_owned())
        }
        _ => Ok(()),
    }
}

/// The masters copy backups and pushed images off a drained node. Nothing else leaves it by waiting.
async fn wait_until_unneeded(app: &App, id: &str, limit: Duration) -> Result<(), Failure> {
    let nodes = app.api.nodes().await?;
    let others = nodes
        .iter()
        .filter(|one| one.liveness() == Liveness::Ready && one.availability() != Availability::Drained);
    // With fewer, the node would have no successor for its copy of the backups.
    let can_refill = others.count() >= 2;
    let (deadline, mut is_reported) = (tokio::time::Instant::now() + limit, false);
    loop {
        let node = app.api.node(id).await?;
        let (own, obstacle) = (name(&node), &node.removal_obstacle);
        let is_copying = (node.holds_backups && can_refill)
            || node
                .data
                .iter()
                .any(|data| matches!(data.kind(), DataKind::PushedImage | DataKind::BackupRepository));
        if !is_copying && obstacle.is_empty() {
            return Ok(());
        } else if !is_copying || tokio::time::Instant::now() >= deadline {
            let reason = if obstacle.is_empty() { "still holds a copy of the backups" } else { obstacle };
            return Err(Failure::Failed(format!(
                "{own} is drained, but was not removed: it {}\nnext: resolve that and run this command again, or \
                 abandon what remains with skein node rm {own} --force",
                printable(reason)
            )));
        } else if !std::mem::replace(&mut is_reported, true) {
            app.terminal.note(&format!("waiting for other nodes to copy the backups and images of {own}"));
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use skein_proto::v1::NodeDescription;

    use super::*;

    #[test]
    fn a_master_is_removed_only_if_the_others_keep_a_quorum() {
        use MemberHealth::{Healthy, Unreachable};
        let description = Some(NodeDescription { address: "10.0.0.1".to_owned(), ..Default::default() });
        let node = Node { description, liveness: Liveness::Ready.into(), ..Default::default() };
        for (health, is_allowed) in
            [(&[Healthy][..], false), (&[Healthy; 3], true), (&[Healthy, Healthy, Unreachable], false)]
        {
            let member = |(health, number): (&MemberHealth, u32)| Member {
                name: format!("m{number}"),
                cluster_address: format!("10.0.0.{number}:7071"),
                role: MemberRole::Voter.into(),
                health: (*health).into(),
                ..Default::default()
            };
            let members: Vec<_> = health.iter().zip(1..).map(member).collect();
            assert_eq!(check(&node, master_of(&node, &members), &members).is_ok(), is_allowed, "{health:?}");
        }
    }
}
