//! Checks that the healthy machines converge while the permanent faults last, and before the operator does anything.
//!
//! Invariant: what runs is read from the simulated engines. Whatever waits needs a cause of its own in the model.

use std::collections::BTreeSet;

use skein_common::{
    instance::{DesiredState, Instance},
    node::{Availability, Liveness},
    service::rollout::RolloutPhase,
};
use skein_master_state::state::Service;

use super::convergence::is_completed;
use crate::{
    cluster::{CONVERGENCE_LIMIT, SimCluster, clients::lifecycle::finished_without_instance, rules},
    coverage::Excuse,
    promise::Promise,
    story::{Fault, PROJECT, STACK},
};

const PROMISE: Promise = Promise::HealthyMachinesConverge;
const PERIOD: u64 = 5_000;

/// Something that has not converged, and why it cannot.
type Finding = (String, Option<Excuse>);

impl SimCluster {
    pub(in crate::cluster) fn check_convergence_without_help(&mut self) {
        let deadline = self.now + CONVERGENCE_LIMIT;
        let mut findings = self.findings();
        while findings.iter().any(|(_, excuse)| excuse.is_none()) && self.now < deadline && !self.has_failed()
        {
            self.wait(PERIOD);
            findings = self.findings();
        }
        self.raft.state.services().for_each(|_| self.coverage.check(PROMISE));
        for (finding, excuse) in findings {
            if !self.coverage.excuses(PROMISE, excuse) {
                self.violate(PROMISE, format!("without an operator, {finding}"));
            }
        }
    }

    fn findings(&self) -> Vec<Finding> {
        let state = &self.raft.state;
        let healthy = self.machines().filter(|node| !self.is_abandoned(*node) && self.nodes[*node].powered);
        let of_nodes = healthy.filter_map(|node| self.unhealthy_node(node));
        let leader = self.raft.leader.is_none().then(|| "there is no leader".to_owned());
        let task = state.volume_tasks().active().next().map(|task| format!("a task is active: {task:?}"));
        let unexcused = leader.into_iter().chain(of_nodes).map(|finding| (finding, None));
        let of_services = state.services().flat_map(|service| self.findings_of(service));
        let stacks = [(STACK, self.unconverged_stack()), (PROJECT, self.unconverged_project())];
        let of_stacks = stacks
            .into_iter()
            .filter_map(|(stack, finding)| Some((finding?, self.cause_of_open_deployment(stack))));
        unexcused.chain(of_services).chain(task.map(|finding| (finding, None))).chain(of_stacks).collect()
    }

    /// Any other wait must end with the progress deadline.
    fn cause_of_open_deployment(&self, stack: &str) -> Option<Excuse> {
        let services = self.raft.state.services().filter(|service| service.spec.stack() == stack);
        let mut excuses =
            services.flat_map(|service| self.findings_of(service)).filter_map(|(_, excuse)| excuse);
        let is_removal = self.raft.state.removal(stack).is_some_and(|one| !one.is_finished());
        excuses.find(|excuse| {
            matches!(excuse, Excuse::Dependency | Excuse::MassOutage)
                || is_removal && *excuse == Excuse::BrokenEngine
        })
    }

    fn unhealthy_node(&self, node: usize) -> Option<String> {
        let (machine, state) = (&self.nodes[node], &self.raft.state);
        let (name, is_permanent) = (&machine.name, node < self.settings.nodes);
        let Some(known) = state.node(machine.id) else {
            return is_permanent.then(|| format!("{name} is not registered"));
        };
        let is_closed = known.availability != Availability::Active && !self.user.has_drained(machine.id);
        if known.liveness != Liveness::Ready || known.withdrawn.is_some() || is_permanent && is_closed {
            return Some(format!(
                "{name} is {:?}, {:?} and {:?}",
                known.liveness, known.availability, known.withdrawn
            ));
        }
        let is_unwanted = |id| state.instance(id).is_none_or(|one| !one.is_live());
        let unwanted = machine.engine.processes().find(|(_, process)| is_unwanted(process.instance));
        let unwanted =
            unwanted.map(|(_, one)| format!("{name} runs an unwanted container of {}", one.service_name));
        unwanted.or_else(|| self.unconverged_balancer(node))
    }

    fn findings_of(&self, service: &Service) -> Vec<Finding> {
        let (state, name) = (&self.raft.state, &service.spec.name);
        if service.deleting || service.is_stopping() {
            return vec![(format!("{name} is still stopping"), self.cause_of_slow_stop(service))];
        }
        if service.is_stopped() || service.spec.mode.is_job() && !service.runs_now() {
            return Vec::new();
        }
        let wanted =
            || state.instances_of(service.id).filter(|one| one.desired == DesiredState::Run && !one.lost);
        let waiting = wanted().filter(|one| !is_completed(one, &service.spec)).filter_map(|one| {
            let problem = match self.has_container(one) {
                true if service.spec.mode.is_job() => "has not finished",
                true if state.is_current(one) => return None,
                true => "is outdated",
                false => "does not run",
            };
            let finding = format!("{} {problem} ({})", state.instance_name(one), one.explanation);
            // A version that has failed does not keep the last good one from running.
            let is_held = service.held_generation() == Some(one.generation) && !self.has_container(one);
            let is_of_version = |excuse: &Excuse| matches!(excuse, Excuse::Defect | Excuse::GivenUp);
            let of_service = self.cause_of_wait(service).filter(|excuse| !is_held || !is_of_version(excuse));
            let broken = self.has_unstoppable_container(service).then_some(Excuse::BrokenEngine);
            Some((finding, of_service.or(broken).or_else(|| self.cause_of_missing_container(one))))
        });
        let slots = BTreeSet::from_iter(wanted().map(|one| one.slot)).len();
        let held = slots + finished_without_instance(state, service);
        let replicas = service.spec.replicas().filter(|replicas| held != *replicas as usize);
        let count = replicas.map(|replicas| {
            (format!("{name} has {held} of {replicas} instances"), self.cause_of_wait(service))
        });
        waiting.chain(count).collect()
    }

    /// Whether the instance has a container on a machine that can report it.
    fn has_container(&self, instance: &Instance) -> bool {
        self.host_of(instance).is_some_and(|node| {
            !self.is_mute(node) && self.nodes[node].engine.running().any(|one| one.instance == instance.id)
        })
    }

    /// Whether the masters will never learn what the machine's containers do.
    fn is_mute(&self, node: usize) -> bool {
        let machine = &self.nodes[node];
        machine.destroyed_at.or(machine.hung_at).is_some()
            || machine.fault.is_some_and(|fault| fault.takes_machine() || fault.kind == Fault::SilentEngine)
    }

    /// Why the service as a whole makes no progress.
    fn cause_of_wait(&self, service: &Service) -> Option<Excuse> {
        let state = &self.raft.state;
        let is_paused = service.rollout.as_ref().is_some_and(|rollout| rollout.phase == RolloutPhase::Paused);
        let step = state.step_run(service);
        if self.has_defect(service.id, service.generation) {
            Some(Excuse::Defect)
        } else if is_paused || service.is_blocked() || step.is_some_and(|run| !run.runs_now()) {
            Some(Excuse::GivenUp)
        } else if service.is_waiting() && (rules::missing(state, service).is_some() || step.is_some())
            || state.is_held_for_handover(service.id)
        {
            Some(Excuse::Dependency)
        } else {
            self.has_unstoppable_container(service).then_some(Excuse::BrokenEngine)
        }
    }

    fn cause_of_missing_container(&self, instance: &Instance) -> Option<Excuse> {
        let state = &self.raft.state;
        let host = self.host_of(instance);
        let lacks_room = |one: &Instance| {
            // An engine that starts nothing is no room.
            let is_misplaced =
                self.host_of(one).is_some_and(|node| self.is_abandoned(node) && !self.is_mute(node));
            self.lacks_room(one)
                || is_misplaced
                    && !self.has_container(one)
                    && self.lacks_room(&Instance { node: None, ..one.clone() })
        };
        if self.has_defect(instance.service, instance.generation) {
            Some(Excuse::Defect)
        } else if self.awaits_data(instance) {
            Some(Excuse::GivenUp)
        } else if host.is_some_and(|node| self.is_mute(node)) {
            self.is_mass_outage().then_some(Excuse::MassOutage)
        } else if self.has_container(instance) {
            // A rollout cannot proceed while one of the service's own instances fits nowhere, or its successor would not.
            let is_bound = host.is_some_and(|node| self.is_abandoned(node))
                && self.lacks_room(&Instance { node: None, ..instance.clone() });
            (is_bound || state.instances_of(instance.service).any(|one| lacks_room(one)))
                .then_some(Excuse::NoRoom)
        } else {
            self.cause_of_pending(instance).or_else(|| lacks_room(instance).then_some(Excuse::NoRoom))
        }
    }

    /// The services of a stack stop in order, and a service waits for its runs.
    fn cause_of_slow_stop(&self, service: &Service) -> Option<Excuse> {
        let state = &self.raft.state;
        if service.deleting && state.is_held_for_handover(service.id) {
            return Some(Excuse::Dependency);
        }
        let mut related = state.services().filter(|other| {
            other.id == service.id
                || other.owner == Some(service.id)
                || other.spec.depends_on.iter().any(|one| one.service == service.spec.name)
        });
        related.find_map(|other| {
            let mut hosts = state.instances_of(other.id).filter_map(|one| self.host_of(one));
            hosts.find_map(|node| match self.nodes[node].fault {
                _ if self.is_mute(node) => self.is_mass_outage().then_some(Excuse::MassOutage),
                fault => {
                    fault.filter(|fault| fault.kind == Fault::EngineErrors).map(|_| Excuse::BrokenEngine)
                }
            })
        })
    }

    /// Whether the masters have given up a container of the service, and its engine refuses to stop it.
    fn has_unstoppable_container(&self, service: &Service) -> bool {
        let broken =
            self.nodes.iter().filter(|node| node.fault.is_some_and(|one| one.kind == Fault::EngineErrors));
        let mut own =
            broken.flat_map(|node| node.engine.processes()).filter(|(_, one)| one.service == service.id);
        own.any(|(_, process)| self.raft.state.instance(process.instance).is_some_and(|one| !one.is_live()))
    }
}
