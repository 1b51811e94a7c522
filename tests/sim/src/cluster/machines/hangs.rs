//! Simulates an engine that lists its containers but completes no step, and checks that the wait for it ends.
//!
//! Invariant: a call that has timed out still takes effect when the engine recovers. `check_start` then looks for a
//! second process.

use skein_agent_core::{EngineAction, EngineVerdict, RuntimeError};
use skein_common::{instance::Instance, node::Availability, service::RestartCondition};

use crate::{
    cluster::{SimCluster, SimEvent, engine::storage_of},
    promise::Promise,
    story::Fault,
};

pub(super) const CALL_TIMEOUT: u64 = 30_000;
/// Two timeouts, the withdrawal of the node, and a periodic pass of the planner.
const DEADLINE: u64 = 120_000;

impl SimCluster {
    /// Returns whether the call hangs. With runc, that takes a start, which then blocks its container.
    pub(in crate::cluster) fn hangs(&mut self, node: usize, life: u64, action: &EngineAction) -> bool {
        let (machine, Some(instance)) = (&mut self.nodes[node], action.instance()) else { return false };
        let calls = &mut machine.engine.hung.first;
        match machine.fault.map(|fault| fault.kind) {
            Some(Fault::HungContainerd) => {}
            Some(Fault::HungRunc)
                if matches!(action, EngineAction::Start { .. }) || calls.contains_key(&instance) => {}
            _ => return false,
        }
        calls.entry(instance).or_insert((action.clone(), self.now));
        machine.engine.unanswered.insert(instance);
        self.record_failure(instance);
        if matches!(action, EngineAction::Stop { .. } | EngineAction::Remove { .. }) {
            self.record_failed_stop(instance);
        }
        let (action, outcome) = (action.clone(), Err(RuntimeError::Unavailable("no response".to_owned())));
        self.after(CALL_TIMEOUT, CALL_TIMEOUT + 1, SimEvent::Answer { node, life, action, outcome });
        true
    }

    /// No agent waits for these calls any more, and none has the life 0.
    pub(in crate::cluster) fn complete_hung_calls(&mut self, node: usize) {
        for (action, _) in std::mem::take(&mut self.nodes[node].engine.hung).first.into_values() {
            if matches!(action, EngineAction::Start { .. }) {
                self.count_event("LateStart");
            }
            self.take_effect(node, 0, action);
        }
    }

    /// Whether the agent reports that its engine starts nothing.
    pub(in crate::cluster) fn reports_hang(&self, node: usize) -> bool {
        let machine = &self.nodes[node];
        machine.engine.hung.is_probed
            || machine.agent.as_ref().is_some_and(|agent| agent.core.engine_verdict() == EngineVerdict::Hung)
    }

    /// Runs with each heartbeat.
    pub(in crate::cluster) fn follow_hung_calls(&mut self, node: usize) {
        let machine = &mut self.nodes[node];
        machine.engine.hung.is_probed |=
            machine.fault.is_some_and(|fault| fault.kind == Fault::HungContainerd)
                && machine
                    .agent
                    .as_ref()
                    .is_some_and(|agent| agent.core.engine_verdict() != EngineVerdict::Working);
        let state = &self.raft.state;
        if !machine.is_connected() || state.recovery().is_some() {
            machine.engine.hung.first.values_mut().for_each(|(_, since)| *since = self.now);
        }
        let overdue = self.nodes[node]
            .engine
            .hung
            .first
            .iter()
            .filter(|(_, (_, since))| !self.is_within(*since, DEADLINE));
        let finding = overdue.filter_map(|(id, _)| state.instance(*id)).find_map(|instance| {
            self.coverage.check(Promise::StartsHaveDeadlines);
            Some(format!("{} {}", state.instance_name(instance), self.neglect(node, instance)?))
        });
        if let Some(finding) = finding {
            self.violate(Promise::StartsHaveDeadlines, finding);
        }
    }

    fn neglect(&self, node: usize, instance: &Instance) -> Option<&'static str> {
        let state = &self.raft.state;
        if !instance.is_live() || instance.observed.progress.phase.is_running() {
            return None;
        }
        if !instance.observed.is_stalled() {
            return Some("still waits for a hung engine, and is not reported as stalled");
        }
        let spec = state.spec_of(instance).filter(|spec| spec.container.mounts.is_empty())?;
        if !self.reports_hang(node) {
            return Some("still waits for a hung engine, and its node reports no fault");
        }
        let is_calm = self.machines().all(|other| other == node || !self.is_disturbed(other))
            && state.nodes().all(|one| one.availability == Availability::Active);
        (is_calm
            && self.is_stateless_replica(instance)
            && spec.restart.condition != RestartCondition::None
            && !self.lacks_room(&Instance { node: None, ..instance.clone() }))
        .then_some("still waits for a hung engine, although another node has room")
    }

    fn is_stateless_replica(&self, instance: &Instance) -> bool {
        let state = &self.raft.state;
        state.service(instance.service).is_some_and(|service| service.spec.replicas() > Some(1))
            && state.spec_of(instance).is_some_and(|spec| storage_of(&spec.name, &spec.container).is_none())
    }
}
