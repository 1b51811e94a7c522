//! Checks the invariants after every commit and engine call.
//!
//! Invariant: the checks do not change the simulation, except to record a failure.

use skein_agent_core::EngineAction;
use skein_common::{
    InstanceId, Revision,
    instance::{DesiredState, InstancePhase},
    node::Liveness,
    service::ServiceSpec,
};
use skein_master_state::{
    AppliedCommand, ClusterState, Command, CommandKind,
    command::{LivenessChange, RecoveryCommand},
    drain, invariant,
    state::{Service, StateChange},
};

use crate::{
    cluster::{SimCluster, autoscale::is_same, reload, rules},
    promise::Promise,
};

/// Time without heartbeats after which a master declares a node down (`LivenessConfig::default`).
const DOWN_AFTER: u64 = 10_000;
/// Time without heartbeats after which a node counts as late. A new leader takes over this state.
const LATE_AFTER: u64 = 6_000;
/// Minimum time without heartbeats if other nodes have seen the machine stop responding.
const WITNESSED_AFTER: u64 = 1_000;

impl SimCluster {
    pub(in crate::cluster) fn check_commit(
        &mut self,
        before: &ClusterState,
        command: &Command,
        applied: &AppliedCommand,
    ) {
        self.coverage.check(Promise::Invariants);
        self.check_failures(before, command);
        self.check_lifecycle(before, command, applied);
        let of_jobs = self.job_violation(before, command, applied);
        let of_scaling = self.scaling_violation(before, command, applied);
        let now = self.now;
        for change in &applied.changes {
            if let StateChange::Instance { instance, .. } = change
                && (instance.desired > DesiredState::Run
                    || instance.observed.progress.phase == InstancePhase::Draining)
            {
                self.stop_wished
                    .entry(instance.id)
                    .or_insert((now, drain::limit(&self.raft.state, instance)));
            } else if let StateChange::Instance { instance, .. } = change
                && instance.is_live()
                && before.instance(instance.id).is_some_and(|old| old.is_warm())
            {
                self.stop_wished.remove(&instance.id);
            }
        }
        let after = &self.raft.state;
        // The purpose of this command is that an incarnation goes backward.
        let is_reset =
            matches!(command.kind, CommandKind::Recovery(RecoveryCommand::ResetIncarnation { .. }));
        let mut broken: Vec<String> = invariant::check(after)
            .into_iter()
            .chain(invariant::check_capacity(after))
            .chain(invariant::check_step(before, after).into_iter().filter(|_| !is_reset))
            .map(|each| each.to_string())
            .collect();
        broken.extend(self.forgotten_writes());
        broken.extend(crate::cluster::withdrawal::misplacement(before, applied));
        broken.extend(changed_client_addresses(before, after));
        broken.extend(of_jobs);
        broken.extend(of_scaling);
        if let CommandKind::JudgeNodes { verdicts } = &command.kind {
            broken.extend(stale_verdicts(before, after, verdicts));
        }
        broken.extend(rules::broken(before, after, |instance| self.has_count_of_snapshot(instance)));
        if applied.outcome.is_err() && *before != self.raft.state && applied.changes.is_empty() {
            // A rejected command may advance time and revision and record its request, but nothing else.
            let objects =
                |state: &ClusterState| (state.instance_count(), state.node_count(), state.services().count());
            if objects(before) != objects(&self.raft.state) {
                broken.push("a refused command changed objects".to_owned());
            }
        }
        if let Some(first) = broken.first() {
            self.fail(first.clone());
        }
    }

    /// Checks that every acknowledged write is still in the state.
    fn forgotten_writes(&self) -> Option<String> {
        let state = &self.raft.state;
        let known = |name: &str| state.service_by_name(name).filter(|service| !service.deleting);
        for (name, spec) in
            self.user.expected.iter().filter(|(name, _)| !self.user.has_command_in_flight(name))
        {
            match known(name) {
                None => return Some(format!("service {name} was acknowledged and is gone")),
                Some(service) if !is_same(&service.spec, spec) && !was_rolled_back(state, service, spec) => {
                    return Some(format!("service {name} differs from what was acknowledged"));
                }
                Some(_) => {}
            }
        }
        let extra = state.services().filter(|service| !service.deleting).find(|service| {
            let name = &service.spec.name;
            service.owner.is_none()
                && service.spec.stack().is_empty()
                && !self.user.expected.contains_key(name)
                && !self.user.has_command_in_flight(name)
        });
        extra.map(|service| format!("service {} was never asked for, or deleted", service.spec.name))
    }

    /// Checks that a node is declared down only after its heartbeat timeout, or after the grace period of a new leader.
    /// What counts is what the leader knew when it decided. A heartbeat that arrives during the commit affects only the
    /// next verdict.
    pub(in crate::cluster) fn premature_down_verdicts(
        &self,
        master: usize,
        verdicts: &[LivenessChange],
    ) -> Option<String> {
        let leader = self.masters[master].leads.as_ref()?;
        let down = verdicts.iter().filter(|verdict| verdict.liveness == Liveness::Down);
        for verdict in down {
            let heard = leader.heard.get(&verdict.node).copied().unwrap_or(leader.since).max(leader.since);
            let was_late = heard == leader.since && leader.late.contains(&verdict.node);
            let mut silent =
                self.nodes.iter().filter(|node| node.id == verdict.node && !node.silence.is_empty());
            let is_witnessed = silent.any(|node| node.silence.end >= heard);
            let max_wait = if is_witnessed {
                WITNESSED_AFTER
            } else if was_late {
                DOWN_AFTER - LATE_AFTER
            } else {
                DOWN_AFTER
            };
            if self.now.saturating_sub(heard) < max_wait {
                let node = self.raft.state.node_name(verdict.node);
                return Some(format!("{node} was given up {} ms after it was heard", self.now - heard));
            }
        }
        None
    }

    /// Checks that a running process is stopped only because the committed state or a shutdown requires it, never
    /// because a master or an agent died or a stream broke.
    pub(in crate::cluster) fn check_action(&mut self, node: usize, action: &EngineAction) {
        let (EngineAction::Stop { instance, container, .. } | EngineAction::Remove { instance, container }) =
            action
        else {
            return self.check_start(node, action);
        };
        let engine = &self.nodes[node].engine;
        let Some(target) = engine.containers.get(container).filter(|each| each.status.is_running()) else {
            return;
        };
        let newest = engine.list(Some(*instance)).iter().map(|each| each.attempt).max();
        let healthy = !matches!(
            target.status,
            skein_agent_core::ContainerStatus::Running {
                health: skein_agent_core::ContainerHealth::Unhealthy { .. },
                ..
            }
        );
        let Some(known) = self.raft.state.instance(*instance) else { return };
        // The agent saw this container before its late start. It replaces such a container, because it may start again
        // at any time.
        let is_remade = matches!(action, EngineAction::Remove { .. }) && self.late_starts.contains(container);
        let wanted = known.is_live() && known.node == Some(self.nodes[node].id);
        if wanted
            && healthy
            && !is_remade
            && !self.nodes[node].system.is_shutting_down()
            && newest == Some(target.attempt)
            && !self.unhealthy.contains(container)
            && !(target.attempt < known.observed.progress.attempt && self.has_count_of_snapshot(known))
        {
            let name = self.raft.state.instance_name(known);
            self.fail(format!("{} ends {name}, which is wanted and healthy", self.nodes[node].name));
        }
    }

    /// Checks that a slot has at most one process, unless one of its instances was lost with its node.
    fn check_start(&mut self, node: usize, action: &EngineAction) {
        let EngineAction::Start { instance, container } = action else { return };
        let Some(process) = self.nodes[node].engine.assignments.get(container) else { return };
        let state = &self.raft.state;
        let Some(starting) = state.instance(*instance) else { return };
        let runs = |id: InstanceId| {
            let host = self.nodes.iter().position(|node| node.engine.running().any(|c| c.instance == id));
            host.is_some_and(|host| {
                !self.coverage.excuses(Promise::Invariants, self.revival((node, process), (host, id)))
            })
        };
        let other = state
            .instances_in(starting.service, starting.slot)
            // With start-first, the new instance is meant to run alongside the old one.
            .filter(|other| starting.beside != Some(other.id) && other.beside != Some(*instance))
            .find(|other| other.id != *instance && !other.lost && !starting.lost && runs(other.id));
        if let Some(other) = other {
            let text = format!(
                "{} starts {} as {instance} while {} runs",
                self.nodes[node].name,
                state.instance_name(starting),
                other.id
            );
            self.fail(text);
        }
    }

    /// Checks that replaying the log gives the same state.
    pub(in crate::cluster) fn check_replay(&mut self) {
        let mut state = ClusterState::default();
        for (index, command) in self.raft.log.iter().enumerate() {
            let revision = u64::try_from(index).unwrap_or(u64::MAX).saturating_add(1);
            state.apply(Revision(revision), &reload::command(command));
        }
        if state != self.raft.state {
            self.fail("the log applied again gives another state".to_owned());
        }
        self.check_digest(&state);
    }

    /// Checks that masters would find the other state equal to the current one.
    pub(in crate::cluster) fn check_digest(&mut self, other: &ClusterState) {
        if reload::bytes(&other.comparable()) != reload::bytes(&self.raft.state.comparable()) {
            self.fail("equal states have different digests".to_owned());
        }
    }
}

/// Checks that a node is not declared down for heartbeats that it missed before its latest registration.
fn stale_verdicts(
    before: &ClusterState,
    after: &ClusterState,
    verdicts: &[LivenessChange],
) -> Option<String> {
    verdicts.iter().filter(|verdict| verdict.liveness == Liveness::Down).find_map(|verdict| {
        let (was, is) = (before.node(verdict.node)?, after.node(verdict.node)?);
        let stale = verdict.drawn_from < was.modified_revision;
        let name = &was.description.name;
        (stale && is.liveness == Liveness::Down && was.liveness != Liveness::Down)
            .then(|| format!("{name} is given up although it registered meanwhile"))
    })
}

/// Returns whether a rollback replaced the acknowledged spec. The number of replicas is not part of a rollback.
fn was_rolled_back(state: &ClusterState, service: &Service, acknowledged: &ServiceSpec) -> bool {
    let is_rollback = service.rollout.as_ref().is_some_and(|rollout| rollout.is_rollback);
    let kept = service.kept.iter().filter_map(|generation| state.spec(service.id, *generation));
    let mut same = kept.map(|kept| ServiceSpec { mode: acknowledged.mode, ..ServiceSpec::clone(kept) });
    let is_number = acknowledged.autoscale.is_some() || service.spec.mode == acknowledged.mode;
    is_rollback && is_number && same.any(|kept| is_same(&kept, acknowledged))
}

/// A new service sees its clients, and no upgrade, deployment or rollback changes what it sees.
fn changed_client_addresses(before: &ClusterState, after: &ClusterState) -> Option<String> {
    let changed = after.services().filter(|one| one.owner.is_none()).find(|one| {
        let expected = before.service(one.id).is_none_or(|old| old.keeps_client_address());
        one.keeps_client_address() != expected
    })?;
    Some(format!("{} sees other client addresses than its user expects", changed.spec.name))
}
