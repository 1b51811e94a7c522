//! Applies machine reports, departures from traffic, and the steps of reboots.
//!
//! Invariant: at most one reboot is active. However a reboot ends, the node gets its earlier availability back, unless
//! a user or a pool has set another one in the meantime.

use std::collections::{BTreeMap, BTreeSet};

use skein_common::{
    NodeId,
    event::{
        EventReason,
        EventSeverity::{Info, Warning},
    },
    node::{
        Availability, Node,
        maintenance::{DrainedBy, MachineStatus, Reboot, RebootOptions, RebootStep},
    },
};

use crate::{
    apply::{ApplyCommandResult, ApplyContext, node_available},
    command::CommandOutcome,
    maintenance::{MaintenanceCommand, RebootProgress},
    replay_rules::ReplayRule,
};

pub(in crate::apply) fn apply(
    step: &mut ApplyContext<'_>,
    command: &MaintenanceCommand,
) -> ApplyCommandResult {
    match command {
        MaintenanceCommand::Report { node, incarnation, status } => change(step, *node, |step, node| {
            if node.incarnation == *incarnation {
                report(step, node, status);
            }
        }),
        MaintenanceCommand::LeaveTraffic { node } => leave_traffic(step, *node),
        MaintenanceCommand::Queue { nodes, options } => {
            nodes.iter().for_each(|id| change(step, *id, |step, node| queue(step, node, *options)));
        }
        MaintenanceCommand::Cancel { nodes } => cancel(step, nodes, "the reboot was canceled"),
        MaintenanceCommand::Advance(progress) => {
            change(step, progress.node, |step, node| advance(step, node, progress));
        }
        MaintenanceCommand::EntryPoint(report) => super::entry_point::record(step, report),
    }
    Ok(CommandOutcome::Done)
}

/// Edits a node, unless it has been removed.
fn change(step: &mut ApplyContext<'_>, id: NodeId, edit: impl FnOnce(&mut ApplyContext<'_>, &mut Node)) {
    let Some(before) = step.state.node(id).cloned() else { return };
    let mut node = Node::clone(&before);
    edit(step, &mut node);
    let is_activated =
        node.availability == Availability::Active && before.availability != Availability::Active;
    if node != *before {
        step.put_node(node);
    }
    if is_activated {
        node_available::apply(step, id, "takes instances again");
    }
}

fn report(step: &mut ApplyContext<'_>, node: &mut Node, status: &MachineStatus) {
    let known = &mut node.maintenance;
    let before = std::mem::replace(&mut known.machine, status.clone());
    known.required_since = status.reboot_required.then(|| known.required_since.unwrap_or(step.state.time));
    if status.shutting_down && !before.shutting_down {
        let message = format!("node {} is shutting down", node.description.name);
        step.node_event(Info, EventReason::NodeShuttingDown, node, message);
    }
}

pub(in crate::apply) fn leave_traffic(step: &mut ApplyContext<'_>, id: NodeId) {
    change(step, id, |step, node| {
        if step.state.follows(ReplayRule::NodeMaintenance) && node.maintenance.leaving_since.is_none() {
            node.maintenance.leaving_since = Some(step.state.time);
            let message = format!("node {} is leaving traffic: its /ready fails", node.description.name);
            step.node_event(Info, EventReason::NodeLeaving, node, message);
        }
    });
}

/// Records who has just set the node's availability, if that drains it.
fn attribute(step: &ApplyContext<'_>, node: &mut Node, by: DrainedBy) {
    let is_recorded =
        node.availability == Availability::Drained && step.state.follows(ReplayRule::DrainAttribution);
    node.maintenance.drained_by = is_recorded.then_some(by);
}

pub(in crate::apply) fn attribute_to_pool(step: &mut ApplyContext<'_>, id: NodeId) {
    change(step, id, |step, node| attribute(step, node, DrainedBy::Pool));
}

/// An availability that a user or a pool sets takes precedence over a reboot.
pub(in crate::apply) fn on_availability_set(step: &mut ApplyContext<'_>, node: &mut Node) {
    attribute(step, node, DrainedBy::User);
    if node.availability == Availability::Active {
        node.maintenance.leaving_since = None;
    }
    let Some(reboot) = &mut node.maintenance.reboot else { return };
    reboot.restore = None;
    if matches!(reboot.step, RebootStep::Leaving | RebootStep::Draining) {
        enter(step, node, RebootStep::Skipped, "its availability was changed");
    }
}

/// The reboots in a restored backup were decided for a cluster that no longer exists.
pub(in crate::apply) fn cancel_all(step: &mut ApplyContext<'_>) {
    let nodes: Vec<_> = step.state.nodes().map(|node| node.id).collect();
    cancel(step, &nodes, "the cluster was restored from a backup");
}

fn cancel(step: &mut ApplyContext<'_>, nodes: &[NodeId], reason: &str) {
    for id in nodes {
        change(step, *id, |step, node| enter(step, node, RebootStep::Skipped, reason));
    }
}

fn queue(step: &ApplyContext<'_>, node: &mut Node, options: RebootOptions) {
    let open = node.reboot().cloned();
    if options.scheduled && (open.is_some() || !node.maintenance.machine.reboot_required) {
        return;
    }
    let new = || Reboot {
        options,
        boot: node.maintenance.machine.boot.clone(),
        requested_at: step.state.time,
        step: RebootStep::Queued,
        step_at: step.state.time,
        started_at: None,
        rebooted_at: None,
        restore: None,
        serving_before: BTreeMap::new(),
        message: String::new(),
        stalled: false,
    };
    node.maintenance.reboot = Some(open.map_or_else(new, |open| Reboot { options, ..open }));
}

fn advance(step: &mut ApplyContext<'_>, node: &mut Node, progress: &RebootProgress) {
    let is_taken = step.state.rebooting_node().is_some_and(|other| other.id != node.id);
    if node.modified_revision != progress.drawn_from || (progress.step.is_active() && is_taken) {
        return;
    }
    enter(step, node, progress.step, &progress.message);
    if let Some(reboot) = &mut node.maintenance.reboot
        && !std::mem::replace(&mut reboot.stalled, progress.stalled)
        && progress.stalled
    {
        let (name, cause) = (&node.description.name, &progress.message);
        let message =
            format!("node {name} has not recovered from its reboot, so no other is rebooted: {cause}");
        step.node_event(Warning, EventReason::MaintenanceStalled, node, message);
    }
}

fn enter(step: &mut ApplyContext<'_>, node: &mut Node, next: RebootStep, message: &str) {
    let Some(mut reboot) = node.reboot().cloned() else { return };
    let (state, is_new) = (&*step.state, reboot.step != next);
    if is_new || (next == RebootStep::Queued && reboot.message.is_empty()) {
        reboot.step_at = state.time;
    }
    if next.is_active() && reboot.started_at.is_none() {
        reboot.started_at = Some(state.time);
        reboot.restore = Some(node.availability).filter(|before| *before != Availability::Drained);
        let services: BTreeSet<_> =
            state.instances_on(node.id).filter(|one| one.is_live()).map(|one| one.service).collect();
        reboot.serving_before =
            services.into_iter().map(|id| (id, state.serving_replicas(id, None))).collect();
    }
    if next.is_active() && next >= RebootStep::Rebooting {
        reboot.rebooted_at.get_or_insert(state.time);
    }
    let availability = match next {
        // Instances with data wait for a paused node that is down, but would abandon a drained one.
        RebootStep::Leaving | RebootStep::Rebooting => reboot.restore.map(|_| Availability::Paused),
        RebootStep::Draining => reboot.restore.map(|_| Availability::Drained),
        _ => reboot.restore.take(),
    };
    if let Some(availability) = availability {
        node.availability = availability;
        attribute(step, node, DrainedBy::Reboot);
    }
    if next.is_finished() {
        (reboot.serving_before, reboot.stalled) = (BTreeMap::new(), false);
    }
    node.maintenance.reboot = Some(Reboot { step: next, message: message.to_owned(), ..reboot });
    if is_new {
        announce(step, node, next, message);
    }
}

fn announce(step: &mut ApplyContext<'_>, node: &Node, entered: RebootStep, cause: &str) {
    let name = &node.description.name;
    let (severity, reason, message) = match entered {
        RebootStep::Leaving => {
            (Info, EventReason::RebootStarted, format!("preparing node {name} for its reboot"))
        }
        RebootStep::Rebooting => (Info, EventReason::NodeRebooting, format!("rebooting node {name}")),
        RebootStep::Done => (Info, EventReason::NodeRebooted, format!("node {name} has rebooted")),
        RebootStep::Skipped => (Warning, EventReason::RebootSkipped, format!("skipped node {name}: {cause}")),
        RebootStep::Queued | RebootStep::Draining | RebootStep::Recovering | RebootStep::Settling => return,
    };
    step.node_event(severity, reason, node, message);
}
