//! `skein explain availability`, and its summary after a deployment.

use std::{fmt::Write as _, time::Duration};

use clap_complete::ArgValueCompleter;
use skein_common::service::{ServiceSpec, UpdateOrder};
use skein_compose::Stack;
use skein_master_diagnosis::drills;
use skein_output::{
    json,
    text::{self, printable},
};
use skein_proto::v1::{
    DataForecast, DeployedChange, Deployment, ExplainAvailabilityResponse, NodeLossForecast, ServiceOutcome,
};

use crate::{
    app::App,
    completion,
    failure::{Failure, Result},
};

const ENTRY_POINT: &str =
    "clients of a lost node's address need another entry point (docs/operate/entry-point.md)";
const SINGLE_NODE: &str = "is unreachable, because it resolves only to this node";
const FOLLOW_NODES: &str = "let it follow the nodes with skein cluster entry-point set";

/// Show what the loss of each node would do to a stack
///
/// For each node, this lists which services keep serving, which restart elsewhere, which wait, and how many writes
/// would be lost. The masters run their scheduler on a copy of the cluster state, so nothing is changed. Delays start
/// when the node is marked as down. Machines that a pool would add are not considered. The last restore drill
/// shows how long a restore takes.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  skein explain availability shop\n  skein explain availability shop --node n1 -o json"
)]
pub struct AvailabilityArgs {
    /// Name of a stack or Compose project
    #[arg(add = ArgValueCompleter::new(completion::stacks))]
    stack: String,
    /// Show only the loss of this node
    #[arg(long, add = ArgValueCompleter::new(completion::nodes))]
    node: Option<String>,
}

pub async fn run(app: &App, args: AvailabilityArgs) -> Result<()> {
    let explained = app.api.explain_availability(&args.stack, args.node.as_deref()).await?;
    if let Some(node) = args.node.filter(|_| explained.nodes.is_empty()) {
        return Err(failed!("node {node} is already down\nnext: skein stack ps {}", args.stack));
    }
    let value = json::of_message("ExplainAvailabilityResponse", &explained);
    app.print_document(&value, || report(&explained))
}

fn report(explained: &ExplainAvailabilityResponse) -> String {
    let rows = |node: &NodeLossForecast| {
        let services =
            node.services.iter().map(|one| (one.service.clone(), one.message.clone(), one.remedies.clone()));
        let data =
            node.data.iter().map(|one| (one.source.clone(), one.message.clone(), one.remedies.clone()));
        let hosts = node.unreachable_hosts.iter();
        let hosts = hosts.map(|host| (host.clone(), SINGLE_NODE.to_owned(), vec![FOLLOW_NODES.to_owned()]));
        hosts.chain(services).chain(data).collect::<Vec<_>>()
    };
    let mut sections = Vec::new();
    for node in &explained.nodes {
        let quorum = if node.loses_quorum { ", the masters lose their quorum, and" } else { "" };
        let (mut section, rows) = (format!("If {} is lost{quorum}:\n", printable(&node.node)), rows(node));
        let width = rows.iter().map(|(name, ..)| printable(name).chars().count()).max().unwrap_or_default();
        for (name, message, remedies) in &rows {
            let _ = writeln!(section, "  {:width$}  {}", printable(name), printable(message));
            for remedy in remedies {
                let _ = writeln!(section, "  {:width$}  remedy: {}", "", printable(remedy));
            }
        }
        if rows.is_empty() {
            section.push_str("  nothing of the stack runs\n");
        }
        sections.push(section);
    }
    if explained.omitted_nodes > 0 {
        let omitted = text::count(explained.omitted_nodes as usize, "more node");
        sections.push(format!("{omitted} not shown; select one with --node\n"));
    }
    let drills = explained.drills.iter().map(|one| drills::describe(one, text::now()));
    sections.extend(drills.map(|one| format!("Restore from backups:\n  {}\n", one.message)));
    sections.extend((!explained.has_entry_point).then(|| format!("Note that {ENTRY_POINT}.\n")));
    sections.join("\n")
}

/// Says how to keep a server up during its releases, if they stop it first although the user may not have chosen that.
fn release_advice(spec: &ServiceSpec) -> Option<String> {
    if !spec.is_load_balanced() || spec.mode.is_job() || spec.starts_first() || spec.replicas() > Some(1) {
        return None;
    }
    let paths = Vec::from_iter(spec.kept_writes().map(|mount| mount.target.as_str()));
    let remedy = match spec.update.order {
        UpdateOrder::StopFirst if spec.is_highly_available() => return None,
        _ if !paths.is_empty() => format!(
            "if there is no database in {}, two versions can share the data: give the service \
             deploy: {{ update_config: {{ order: start-first }} }}",
            paths.join(" or ")
        ),
        _ if spec.is_stateless() => {
            "to avoid that, add x-skein: { availability: high } at the top level, and set no order".to_owned()
        }
        _ => return None,
    };
    Some(format!("a release stops {} before its successor starts; {remedy}", spec.name))
}

fn is_updated(deployment: &Deployment, spec: &ServiceSpec) -> bool {
    deployment.services.iter().any(|one| one.name == spec.name && one.change() == DeployedChange::Updated)
}

/// Names the highly available servers that a deployment is about to interrupt.
pub fn announce_outage(app: &App, stack: &Stack, deployment: &Deployment) {
    let specs = stack.services.iter().map(|one| &one.spec);
    let updated = specs.filter(|spec| spec.is_highly_available() && is_updated(deployment, spec));
    updated.filter_map(release_advice).for_each(|line| app.terminal.note(&printable(&line)));
}

/// Follows a release that has failed, and has left other servers without their previous version.
pub fn explain_outage(app: &App, stack: &Stack, deployment: &Deployment, failure: &Failure) {
    let Failure::NotConverged(goals) = failure else { return };
    let specs = stack.services.iter().map(|one| &one.spec).filter(|spec| !spec.is_highly_available());
    let failed =
        specs.filter(|spec| is_updated(deployment, spec) && goals.iter().any(|goal| goal.name == spec.name));
    failed.filter_map(release_advice).for_each(|line| app.terminal.note(&printable(&line)));
}

/// Prints what would interrupt a highly available stack: releases, and the loss of each node. Of other stacks, it reports
/// only replicas that add no redundancy. The deployment does not depend on this, so a failed call is ignored.
pub async fn summarize(app: &App, stack: &Stack, deployment: &Deployment) {
    let specs = || stack.services.iter().map(|one| &one.spec);
    let is_wanted = specs().any(ServiceSpec::is_highly_available);
    if !is_wanted && !specs().any(|spec| spec.replicas() > Some(1) && spec.kept_writes().next().is_some()) {
        return;
    }
    let stack = &stack.name;
    let Ok(explained) = app.api.explain_availability(stack, None).await else { return };
    let losses = explained.nodes.iter().filter(|_| is_wanted).filter_map(loss);
    let together =
        explained.nodes.iter().filter(|_| is_wanted || explained.nodes.len() > 1).flat_map(together);
    let mut lines: Vec<_> = losses.chain(together).collect();
    if !lines.is_empty() {
        lines.push(format!("for the causes and remedies, run skein explain availability {stack}"));
    } else if is_wanted && explained.nodes.iter().any(|node| !node.services.is_empty()) {
        lines.push(format!("{stack} keeps serving if any one node is lost"));
        lines.extend((!explained.has_entry_point).then(|| ENTRY_POINT.to_owned()));
    }
    lines
        .extend(specs().filter(|spec| is_wanted && !is_updated(deployment, spec)).filter_map(release_advice));
    for line in lines {
        app.terminal.note(&printable(&line));
    }
}

fn loss(node: &NodeLossForecast) -> Option<String> {
    let mut parts = Vec::from_iter(node.unreachable_hosts.iter().map(|host| format!("{host} {SINGLE_NODE}")));
    for (outcome, one, many) in [
        (ServiceOutcome::Waits, "waits for it", "wait for it"),
        (ServiceOutcome::LacksDependency, "lacks a dependency", "lack a dependency"),
        (ServiceOutcome::Restarts, "restarts elsewhere", "restart elsewhere"),
    ] {
        let services = node.services.iter().filter(|service| service.outcome() == outcome);
        let names: Vec<_> = services.map(|service| service.service.as_str()).collect();
        let verb = if names.len() == 1 { one } else { many };
        parts.extend((!names.is_empty()).then(|| format!("{} {verb}", names.join(", "))));
    }
    // Right after a backup, its age would understate the risk.
    let at_risk = |data: &DataForecast| {
        let [age, interval] =
            [data.writes_at_risk, data.backup_interval].map(|one| Duration::try_from(one?).ok());
        Some(age?.max(interval.unwrap_or_default()))
    };
    match node.data.iter().map(at_risk).collect::<Option<Vec<_>>>() {
        None => parts.push("data without a backup is lost".to_owned()),
        Some(all) => {
            let most = all.into_iter().max().map(text::duration);
            parts.extend(most.map(|most| format!("up to {most} of writes are lost")));
        }
    }
    (!parts.is_empty()).then(|| format!("if {} is lost: {}", node.node, parts.join("; ")))
}

fn together(node: &NodeLossForecast) -> impl Iterator<Item = String> {
    node.services.iter().filter(|one| !one.shared_path.is_empty()).map(|one| {
        let replicas = one.restarting + one.waiting;
        format!(
            "all {replicas} replicas of {} run on {}, because they share {}",
            one.service, node.node, one.shared_path
        )
    })
}
