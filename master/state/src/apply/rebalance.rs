//! Applies the start and end of a rebalancing run. Its moves are applied as parts of plans (`plan`).
//!
//! Invariant: only one rebalancing run is active at a time.

use std::{sync::Arc, time::Duration};

use skein_common::{
    NodeId, ServiceId,
    cluster::{RebalanceGoal, RebalanceRun},
    event::EventReason,
};

use super::{ApplyCommandResult, ApplyContext};
use crate::{
    command::{CommandOutcome, ObjectKind, Precondition, RebalanceStep, Rejection},
    replay_rules::ReplayRule,
    state::ClusterSettings,
};

/// A user starts a rebalancing. An equal request changes nothing.
pub(super) fn begin(
    step: &mut ApplyContext<'_>,
    goal: RebalanceGoal,
    service: Option<ServiceId>,
) -> ApplyCommandResult {
    if let Some(id) = service.filter(|id| step.state.service(*id).is_none()) {
        return Err(Rejection::NotFound { kind: ObjectKind::Service, id: id.to_string() });
    }
    match &step.state.settings.rebalance {
        Some(run) if run.goal == goal && run.service == service => return Ok(CommandOutcome::Done),
        Some(run) => {
            return Precondition::Busy.reject(format!(
                "another rebalance is in progress ({}): wait for it, or stop it first",
                run.cause
            ));
        }
        None => {}
    }
    start(step, goal, service, "asked for".to_owned());
    Ok(CommandOutcome::Done)
}

/// A node has become available for instances, so a rebalancing run may start.
pub(super) fn on_node_available(step: &mut ApplyContext<'_>, node: NodeId, what: &str) {
    let settings = Arc::clone(&step.state.settings);
    match settings.rebalance.clone() {
        _ if !settings.config.scheduling.rebalance.enabled() => {}
        None => {
            let cause = format!("node {} {what}", step.state.node_name(node));
            start(step, RebalanceGoal::Even, None, cause);
        }
        // The start identifies a run. With a new one, a conclusion that did not consider this node is skipped.
        Some(run) if step.state.follows(ReplayRule::RebalanceRestart) => {
            let run = RebalanceRun { started_at: run.started_at + Duration::from_millis(1), ..run };
            step.put_settings(ClusterSettings { rebalance: Some(run), ..ClusterSettings::clone(&settings) });
        }
        Some(_) => {}
    }
}

pub(super) fn stop(step: &mut ApplyContext<'_>) -> ApplyCommandResult {
    if step.state.settings.rebalance.is_some() {
        end(step, EventReason::RebalanceStopped, "stopped");
    }
    Ok(CommandOutcome::Done)
}

/// Applies the planner's conclusion. It is skipped when the rebalancing has changed since.
pub(super) fn conclude(step: &mut ApplyContext<'_>, conclusion: &RebalanceStep) {
    let under_way = step.state.settings.rebalance.as_ref().map(|run| run.started_at);
    match conclusion {
        RebalanceStep::Begin { cause } if under_way.is_none() => {
            start(step, RebalanceGoal::Even, None, cause.clone());
        }
        RebalanceStep::End { began } if *began == under_way => {
            end(step, EventReason::RebalanceComplete, "completed");
        }
        RebalanceStep::Begin { .. } | RebalanceStep::End { .. } => {}
    }
}

/// Counts the moves that a plan has started.
pub(super) fn count(step: &mut ApplyContext<'_>, moves: u32) {
    let settings = Arc::clone(&step.state.settings);
    if let Some(run) = settings.rebalance.clone().filter(|_| moves > 0) {
        let run = RebalanceRun { moves: run.moves.saturating_add(moves), ..run };
        step.put_settings(ClusterSettings { rebalance: Some(run), ..ClusterSettings::clone(&settings) });
    }
}

fn start(step: &mut ApplyContext<'_>, goal: RebalanceGoal, service: Option<ServiceId>, cause: String) {
    let run = RebalanceRun { goal, service, cause, started_at: step.state.time, moves: 0 };
    let settings = ClusterSettings::clone(&step.state.settings);
    step.put_settings(ClusterSettings { rebalance: Some(run), ..settings });
}

fn end(step: &mut ApplyContext<'_>, reason: EventReason, how: &str) {
    let mut settings = ClusterSettings::clone(&step.state.settings);
    let run = settings.rebalance.take();
    settings.rebalanced_at = step.state.time;
    step.put_settings(settings);
    // A rebalancing without any move causes no event.
    if let Some(run) = run.filter(|run| run.moves > 0) {
        step.inform(reason, format!("rebalancing {how} after {} moves ({})", run.moves, run.cause));
    }
}

#[cfg(test)]
mod tests {
    use skein_common::cluster::ClusterConfig;

    use super::*;
    use crate::{
        CommandKind, FeatureLevel,
        command::Plan,
        testing::{Cluster, node},
    };

    #[test]
    fn a_run_does_not_end_before_it_has_considered_a_new_node() {
        let (mut cluster, mut config) = (Cluster::unformed(1), ClusterConfig::default());
        config.scheduling.rebalance.enabled = Some(true);
        cluster.accept(CommandKind::RaiseLevel { level: FeatureLevel::FOURTH });
        cluster.accept(CommandKind::ConfigureCluster { expected: None, config: config.into() });
        cluster.add_node(node("n2"));
        let began = cluster.state.settings.rebalance.as_ref().map(|run| run.started_at);
        cluster.add_node(node("n3"));
        cluster.apply_plan(Plan { rebalance: Some(RebalanceStep::End { began }), ..Plan::default() });
        assert!(cluster.state.settings.rebalance.is_some());
    }
}
