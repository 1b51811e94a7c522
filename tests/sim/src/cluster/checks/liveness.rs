//! Checks that the healthy machines converge while the permanent faults last, and before the operator does anything.
//!
//! Invariant: what runs is read from the simulated engines. Whatever waits needs a cause of its own in the model.

use std::collections::BTreeSet;

use skein_agent_core::SeenContainer;
use skein_common::{
    ServiceId,
    instance::{DesiredState, Instance, Slot},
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
        let mut services = self.raft.state.services().filter(|service| service.spec.stack() == stack);
        let is_removal = self.raft.state.removal(stack).is_some_and(|one| !one.is_finished());
        services.find_map(|service| {
            self.findings_of(service).into_iter().filter_map(|(_, excuse)| excuse).find(|excuse| {
                matches!(excuse, Excuse::Dependency | Excuse::MassOutage)
                    || is_removal && service.deleting && *excuse == Excuse::BrokenEngine
            })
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
            let broken = self.awaits_unstoppable(one).then_some(Excuse::BrokenEngine);
            Some((finding, of_service.or(broken).or_else(|| self.cause_of_missing_container(one))))
        });
        let slots = BTreeSet::from_iter(wanted().map(|one| one.slot));
        let held = slots.len() + finished_without_instance(state, service);
        let replicas = service.spec.replicas().filter(|replicas| held != *replicas as usize);
        let count = replicas.map(|replicas| {
            let blocked = self.unstoppable_slots(service.id).difference(&slots).count();
            let broken =
                (held..=held + blocked).contains(&(replicas as usize)).then_some(Excuse::BrokenEngine);
            (format!("{name} has {held} of {replicas} instances"), self.cause_of_wait(service).or(broken))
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
            None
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
            let is_bound = self.cannot_hand_over(instance)
                || host.is_some_and(|node| self.is_abandoned(node))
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
        let related = state.services().filter(|other| {
            other.id == service.id
                || other.owner == Some(service.id)
                || other.spec.depends_on.iter().any(|one| one.service == service.spec.name)
        });
        related.flat_map(|other| state.instances_of(other.id)).find_map(|one| {
            if self.is_mute(self.host_of(one)?) {
                self.is_mass_outage().then_some(Excuse::MassOutage)
            } else {
                self.stuck_container(one).map(|_| Excuse::BrokenEngine)
            }
        })
    }

    /// The container of an instance that the masters have given up, if its engine refuses to stop and remove it.
    fn stuck_container(&self, instance: &Instance) -> Option<&SeenContainer> {
        let machine = &self.nodes[self.host_of(instance)?];
        machine.fault.filter(|fault| fault.kind == Fault::EngineErrors && !instance.is_live())?;
        machine
            .engine
            .containers
            .values()
            .filter(|one| one.instance == instance.id)
            .max_by_key(|one| one.attempt)
    }

    fn unstoppable_slots(&self, service: ServiceId) -> BTreeSet<Slot> {
        let runs = |one: &Instance| self.stuck_container(one).is_some_and(|own| own.status.is_running());
        self.raft.state.instances_of(service).filter(|one| runs(one)).map(|one| one.slot).collect()
    }

    /// A container that does not stop holds up its own successor, and with it the update of the other replicas. It does
    /// not keep them from running.
    fn awaits_unstoppable(&self, instance: &Instance) -> bool {
        let slots = self.unstoppable_slots(instance.service);
        if self.has_container(instance) {
            !slots.is_empty() && !self.raft.state.is_current(instance)
        } else {
            slots.contains(&instance.slot)
        }
    }
}
