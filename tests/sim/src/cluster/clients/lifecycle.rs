//! Simulates clients that stop, start, restart and remove the stack, and checks stops and completions.
//!
//! Invariant: such a client sends one request and disappears.

use std::{collections::BTreeSet, sync::Arc};

use skein_common::{
    Revision, ServiceId,
    instance::{DesiredState, Instance, Slot},
    service::Generation,
};
use skein_master_state::{
    AppliedCommand, ClusterState, Command, CommandKind, StateChange,
    command::Actor,
    state::{Service, completions::may_be_one_shot},
    workloads::lifecycle::{RemoveOptions, StackAction, StackCommand, StartOptions, StopPhase},
};

use crate::{
    cluster::{ProposalOrigin, SimCluster},
    promise::Promise,
    story::{STACK, StackControl},
};

#[derive(Debug, Default)]
pub struct LifecycleLedger {
    /// The slots that have completed since the user last scaled or restarted their service.
    completed: BTreeSet<(ServiceId, Generation, Slot)>,
    pub has_requested_removal: bool,
    /// When the user last stopped, restarted or removed the stack.
    pub last_stop: Option<Revision>,
}

/// The number of slots that a result holds instead of an instance.
pub fn finished_without_instance(state: &ClusterState, service: &Service) -> usize {
    let is_empty =
        |slot: &Slot| state.instances_in(service.id, *slot).all(|one| one.desired > DesiredState::Run);
    service.lifecycle.finished().filter(is_empty).count()
}

impl SimCluster {
    pub(in crate::cluster) fn control_stack(&mut self, control: StackControl) -> Option<String> {
        let master = self.raft.leader?;
        let action = match control {
            StackControl::Stop => StackAction::Stop,
            StackControl::Start => StackAction::Start(StartOptions::default()),
            StackControl::Restart => StackAction::Restart(StartOptions::default()),
            StackControl::Remove => StackAction::Remove(RemoveOptions::default()),
        };
        self.lifecycle.has_requested_removal |= control == StackControl::Remove;
        let line = format!("{} {STACK}", action.verb());
        let kind = CommandKind::ControlStack(Arc::new(StackCommand::new(STACK, action)));
        let command =
            Command { at: self.master_time(master), ..Command::by(Actor::Person("admin".to_owned()), kind) };
        self.propose(master, self.raft.epoch, command, ProposalOrigin::Unawaited);
        Some(line)
    }

    pub(in crate::cluster) fn check_lifecycle(
        &mut self,
        before: &ClusterState,
        command: &Command,
        applied: &AppliedCommand,
    ) {
        if let CommandKind::ScaleService { id, .. }
        | CommandKind::UpdateService { id, .. }
        | CommandKind::RestartInstance { id, .. } = &command.kind
        {
            self.lifecycle.completed.retain(|(service, ..)| service != id);
        }
        if let CommandKind::ControlStack(control) = &command.kind
            && !matches!(control.action, StackAction::Start(_))
        {
            self.lifecycle.last_stop = Some(self.raft.state.revision());
        }
        for change in &applied.changes {
            let StateChange::Instance { instance, deleted: false } = change else { continue };
            let Some(service) = before.service(instance.service) else { continue };
            let (key, name) = ((service.id, instance.generation, instance.slot), &service.spec.name);
            match before.instance(instance.id) {
                None if self.lifecycle.completed.contains(&key) => {
                    self.violate(Promise::CommandsRunOnce, format!("{name} has completed, and runs again"));
                }
                None if service.is_stopped() => self.fail(format!("{name} is stopped, and gets an instance")),
                Some(old) if old.is_live() && is_completion(&self.raft.state, service, instance) => {
                    self.lifecycle.completed.insert(key);
                }
                Some(old) if old.is_live() && instance.desired > DesiredState::Run => {
                    self.check_stop_order(service);
                }
                _ => {}
            }
        }
    }

    fn check_stop_order(&mut self, service: &Service) {
        if service.stop_phase() != Some(StopPhase::Stopping) {
            return;
        }
        self.coverage.check(Promise::DependenciesStopLast);
        let (state, name) = (&self.raft.state, &service.spec.name);
        let is_reachable = |id| state.instance(id).is_some_and(|one| !state.is_out_of_reach(one));
        let dependent = state.services().find(|other| {
            other.is_stopped()
                && other.spec.depends_on.iter().any(|one| one.service == *name)
                && self.processes_of(other.id).any(|process| is_reachable(process.instance))
        });
        if let Some(message) = dependent.map(|other| format!("{name} stops while {} runs", other.spec.name)) {
            self.violate(Promise::DependenciesStopLast, message);
        }
    }

    pub(in crate::cluster) fn unconverged_stop(&self, service: &Service) -> Option<String> {
        (service.is_stopping() || self.processes_of(service.id).next().is_some())
            .then(|| format!("service {} is still stopping", service.spec.name))
    }
}

/// An autoscaler removes and adds slots without the user, and a slot with a successor is already running again.
fn is_completion(state: &ClusterState, service: &Service, instance: &Instance) -> bool {
    may_be_one_shot(&service.spec)
        && service.spec.autoscale.is_none()
        && instance.has_completed()
        && instance.generation == service.generation
        && state.instances_in(service.id, instance.slot).all(|other| !other.is_live())
}
