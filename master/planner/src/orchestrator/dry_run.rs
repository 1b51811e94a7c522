//! Runs the planner on a copy of the state, with simulated agents that execute every assignment immediately.
//!
//! Invariant: the real planner makes all decisions. An agent rejects only what [`DryRun::starts`] shows it to lack.

pub mod changes;

use std::{collections::BTreeMap, sync::Arc};

use skein_common::{
    InstanceId, Revision, ServiceId, Timestamp,
    cluster::{RebalanceConfig, RebalanceGoal},
    instance::{AttemptProgress, DesiredState, Instance, InstancePhase, ObservedState, ReportedStatus},
    node::Liveness,
};
use skein_master_state::{
    command::{Actor, AgentInstanceReport, Command, CommandKind, Rejection},
    invariant::{self, InvariantViolation},
    state::ClusterState,
};

use super::{PlanDraft, PlanScope, PlannerOutput, rebalance};
use crate::{scheduler::RebalanceMove, start_checks::StartSurvey};

/// Maximum number of planner passes in a dry run.
const MAX_PASSES: usize = 10_000;
/// Number of planner passes over a restored state: enough to notice that the planner cannot work with it.
const RESTORE_PASSES: usize = 10;

/// A copy of the state that changes independently of the cluster.
#[derive(Debug, Clone)]
pub struct DryRun {
    pub state: ClusterState,
    /// If it is unset, every container starts.
    pub starts: Option<Arc<StartSurvey>>,
    now: Timestamp,
    next_id: u64,
}

impl DryRun {
    #[must_use]
    pub fn new(state: &ClusterState, now: Timestamp) -> Self {
        Self { state: state.clone(), starts: None, now: now.max(state.time()), next_id: 0 }
    }

    /// Applies a user's command.
    ///
    /// # Errors
    /// If the command would be rejected.
    pub fn command(&mut self, kind: CommandKind) -> Result<(), Rejection> {
        let revision = Revision(self.state.revision().0 + 1);
        let command = Command { request: None, at: self.now, actor: Actor::User, kind };
        self.state.apply(revision, &command).outcome.map(|_| ())
    }

    /// Runs one pass of the planner and applies it. The plan is empty when there is nothing to do.
    pub fn pass(&mut self) -> PlannerOutput {
        let mut next = self.next_id;
        let state = &self.state;
        let mut ids = || loop {
            next += 1;
            // Real ids are random, so low ones are nearly always free.
            let id = InstanceId::from_random(next);
            if state.instance(id).is_none() {
                return id;
            }
        };
        let measured = BTreeMap::new();
        let draft = PlanDraft::new(state, self.now.max(state.time()), &measured, None, &mut ids);
        // A prediction of one change omits the moves for load and spread.
        let planned = super::complete(draft, &PlanScope::All, false);
        self.next_id = next;
        if !planned.plan.is_empty() {
            // A plan is never rejected.
            let _ = self.command(CommandKind::Plan(planned.plan.clone()));
        }
        planned
    }

    #[must_use]
    pub const fn now(&self) -> Timestamp {
        self.now
    }

    /// Advances the time, when nothing is left to do before then.
    pub fn pass_time(&mut self, until: Timestamp) {
        self.now = self.now.max(until);
    }

    /// Every reachable agent carries out its assignments. Returns whether there was anything to do.
    pub fn run_agents(&mut self) -> bool {
        let reports: Vec<_> = self.state.instances().filter_map(|i| self.simulated_report(i)).collect();
        let roles =
            self.state.volumes().mirrors().find_map(|one| crate::mirrors::expected_command(&self.state, one));
        let has_reported = !reports.is_empty() && self.command(CommandKind::Observe { reports }).is_ok();
        roles.is_some_and(|command| self.command(command).is_ok()) || has_reported
    }

    fn simulated_report(&self, instance: &Instance) -> Option<AgentInstanceReport> {
        let node = instance.node?;
        self.state.node(node).filter(|node| node.liveness == Liveness::Ready)?;
        let AttemptProgress { attempt, phase } = instance.observed.progress;
        let report = |news| Some(AgentInstanceReport { node, instance: instance.id, news });
        let at = |attempt, phase| ObservedState::of(AttemptProgress { attempt, phase }, self.now);
        report(ReportedStatus::Observed(match instance.desired {
            DesiredState::Remove => return report(ReportedStatus::Gone),
            DesiredState::Run | DesiredState::Stop if phase.is_terminal() => return None,
            DesiredState::Stop => at(attempt, InstancePhase::Stopped),
            DesiredState::Run if self.state.spec_of(instance).is_some_and(|spec| spec.mode.is_job()) => {
                ObservedState { exit_code: Some(0), ..at(attempt, InstancePhase::Stopped) }
            }
            DesiredState::Run if phase == InstancePhase::Ready => return None,
            DesiredState::Run if phase < InstancePhase::Ready => {
                let asked = self.starts.as_ref().zip(self.state.spec_of(instance));
                match asked.and_then(|(starts, spec)| starts.obstacle(&self.state, spec, node)) {
                    Some(message) => ObservedState { message, ..at(attempt, InstancePhase::Rejected) },
                    None => at(attempt, InstancePhase::Ready),
                }
            }
            DesiredState::Run => at(attempt.saturating_add(1), InstancePhase::Ready),
        }))
    }

    /// Alternates between planner and agents until neither has anything left to do.
    pub fn settle(&mut self) {
        self.settle_within(MAX_PASSES);
    }

    fn settle_within(&mut self, passes: usize) {
        for _ in 0..passes {
            let planned = !self.pass().plan.is_empty();
            if !self.run_agents() && !planned {
                return;
            }
        }
    }
}

/// Runs the planner on a restored state, and returns the resulting state.
///
/// # Errors
/// Returns the invariants that are violated before or after planning.
pub fn restored(state: &ClusterState, now: Timestamp) -> Result<ClusterState, Vec<InvariantViolation>> {
    check(state)?;
    let mut dry_run = DryRun::new(state, now);
    dry_run.settle_within(RESTORE_PASSES);
    check(&dry_run.state)?;
    Ok(dry_run.state)
}

fn check(state: &ClusterState) -> Result<(), Vec<InvariantViolation>> {
    let broken = invariant::check(state);
    if broken.is_empty() { Ok(()) } else { Err(broken) }
}

/// A move that a rebalancing would make.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PredictedMove {
    pub service: ServiceId,
    /// Service and slot.
    pub name: String,
    pub start_first: bool,
    pub shift: RebalanceMove,
}

/// Returns the moves of a whole rebalancing, as far as they can be predicted.
///
/// # Errors
/// If the command would be rejected.
pub fn moves(
    state: &ClusterState,
    goal: RebalanceGoal,
    service: Option<ServiceId>,
    now: Timestamp,
) -> Result<Vec<PredictedMove>, Rejection> {
    let mut dry_run = DryRun::new(state, now);
    let mut config = state.settings().config.as_ref().clone();
    // The pace changes when instances move, not which.
    config.scheduling.rebalance =
        RebalanceConfig { enabled: Some(false), max_moves: Some(u32::MAX), ..config.scheduling.rebalance };
    dry_run.command(CommandKind::StopRebalance)?;
    dry_run.settle();
    dry_run.command(CommandKind::ConfigureCluster { expected: None, config: config.into() })?;
    dry_run.command(CommandKind::Rebalance { goal, service })?;
    let mut moves = Vec::new();
    for _ in 0..MAX_PASSES {
        let before = dry_run.state.clone();
        let shifts = rebalance::next(&before, dry_run.now);
        let planned = dry_run.pass().plan;
        let created = planned.create.iter().filter(|new| new.moves_to.is_some());
        for new in created {
            let mut moved = shifts.iter().filter_map(|shift| Some((shift, before.instance(shift.instance)?)));
            let found = moved.find(|(_, old)| (old.service, old.slot) == (new.service, new.slot));
            let Some((shift, instance)) = found else { continue };
            let name = before.instance_name(instance);
            let start_first = new.beside.is_some();
            moves.push(PredictedMove { service: new.service, name, start_first, shift: shift.clone() });
        }
        if !dry_run.run_agents() && planned.is_empty() {
            break;
        }
    }
    Ok(moves)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, Planning as _, replicated};

    #[test]
    fn planner_resumes_from_a_restored_state() {
        let mut cluster = Cluster::new(3);
        cluster.create(replicated("web", 2));
        cluster.settle();
        let later = cluster.now + std::time::Duration::from_hours(24);
        let after = restored(&cluster.state, later).unwrap();
        assert_eq!(after.instances().count(), 2, "nothing changes");

        // The backup was taken before the planner saw the service.
        cluster.create(replicated("new", 3));
        let after = restored(&cluster.state, later).unwrap();
        let ready =
            after.instances().filter(|instance| instance.observed.progress.phase == InstancePhase::Ready);
        assert_eq!(ready.count(), 5);
        assert_eq!(cluster.state.instances().count(), 2, "the original does not change");
    }
}
