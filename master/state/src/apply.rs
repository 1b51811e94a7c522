//! Applies commands to the state.
//!
//! # Determinism
//! All masters that apply the same log must reach the same state, so this code must not use clocks, randomness, the
//! environment, unordered maps, I/O or floating point. Times and ids are part of the command. Existing commands must
//! keep their meaning, so new behavior requires a new variant.
//!
//! Invariant: a command is either applied atomically or fails with a [`Rejection`] that changes nothing. Outdated parts
//! of a plan or report are skipped instead, because they are derived conclusions rather than user requests.
//!
//! Stateless checks belong in `command::validation`. Only the proposing master runs them, because another version may
//! have different rules.

mod access;
mod alert;
mod certificates;
mod cluster;
mod config;
mod handover;
mod idempotent_requests;
mod images;
mod instances;
mod jobs;
mod machines;
mod migrate;
mod networks;
mod node_available;
mod plan;
mod rebalance;
mod recovery;
mod restart;
mod stacks;
mod volumes;
mod workloads;

use std::{collections::BTreeSet, sync::Arc};

use skein_common::{
    InstanceId, NodeId, Revision, ServiceId,
    event::{Event, EventReason, EventSeverity, EventSubject},
    instance::{Instance, InstanceCause, InstanceTransition, TransitionAuthor},
    node::Node,
    pool::Pool,
};

pub use self::instances::observe::progress;
use self::{
    instances::{node_data, observe},
    jobs::{command_runs, scheduled_jobs},
    machines::{maintenance, node, pool},
    stacks::{deployment, removals, stack_commands},
    volumes::{data_locations, mirrors, volume_backups, volume_tasks},
    workloads::{autoscale, completions, generation, history, rollout, service, sizing},
};
use crate::{
    command::{Actor, Command, CommandKind, CommandOutcome, ObjectKind, Precondition, Rejection},
    replay_rules::ReplayRule,
    state::{AppliedCommand, ClusterSettings, ClusterState, Service, StateChange},
    storage::volume_tasks::VolumeUpdate,
};

/// Maximum number of events. The oldest are removed first.
pub const MAX_EVENTS: usize = 10_000;

type ApplyCommandResult = Result<CommandOutcome, Rejection>;

/// A command that is being applied: the state, and the changes so far.
struct ApplyContext<'a> {
    state: &'a mut ClusterState,
    actor: &'a Actor,
    changes: Vec<StateChange>,
}

impl ClusterState {
    /// Applies the log entry at `revision`. Every command results in an outcome or a [`Rejection`], which is the same
    /// on every master.
    pub fn apply(&mut self, revision: Revision, command: &Command) -> AppliedCommand {
        self.revision = revision;
        self.advance_time(command.at);
        idempotent_requests::evict(self);
        if let Some(outcome) = idempotent_requests::recorded_response(self, command.request.as_ref()) {
            return AppliedCommand { outcome, changes: Vec::new() };
        }
        // This rejection is not recorded, so that the proposer can retry with the same request id.
        if let Err(stale) = access::owners::check_authorization_is_current(self, command) {
            return AppliedCommand { outcome: Err(stale), changes: Vec::new() };
        }
        let mut step = ApplyContext { state: self, actor: &command.actor, changes: Vec::new() };
        let outcome = step.dispatch(&command.kind);
        handover::end_stale(&mut step);
        stack_commands::advance(&mut step);
        mirrors::settle(&mut step);
        let changes = last_of_each(step.changes);
        idempotent_requests::record(self, command, &outcome);
        AppliedCommand { outcome, changes }
    }
}

impl ApplyContext<'_> {
    fn dispatch(&mut self, kind: &CommandKind) -> ApplyCommandResult {
        match kind {
            CommandKind::FormCluster { id, level, routed } => cluster::form(self, *id, *level, *routed),
            CommandKind::RaiseLevel { level } => cluster::raise_level(self, *level),
            CommandKind::CompareStates { replaced } => cluster::compare_states(self, replaced),
            CommandKind::CreateService { id, spec } => service::create(self, *id, spec),
            CommandKind::UpdateService { id, expected, spec } => service::update(self, *id, *expected, spec),
            CommandKind::ScaleService { id, expected, replicas, stops } => {
                service::scale(self, *id, *expected, *replicas, *stops)
            }
            CommandKind::DeleteService { id, expected } => self.remove_service(*id, *expected),
            CommandKind::RestartInstance { id, instance, successor } => {
                restart::instance(self, *id, *instance, *successor)
            }
            CommandKind::DeployStack(deploy) => deployment::deploy(self, deploy),
            CommandKind::ConcludeDeployment(verdict) => deployment::conclude(self, verdict),
            CommandKind::ControlStack(command) => stack_commands::apply(self, command),
            CommandKind::ConcludeRemoval(verdict) => removals::conclude(self, verdict),
            CommandKind::ControlRollout { id, expected, control } => {
                rollout::control(self, *id, *expected, *control)
            }
            CommandKind::RunJob { id, expected, run } => scheduled_jobs::run_now(self, *id, *expected, *run),
            CommandKind::RunOneOff { id, run, one_off } => {
                command_runs::run_one_off(self, *id, *run, one_off)
            }
            CommandKind::ControlSchedule { id, expected, suspend } => {
                scheduled_jobs::control(self, *id, *expected, *suspend)
            }
            CommandKind::CreateConfig { id, spec } => config::create(self, *id, spec),
            CommandKind::DeleteConfig { id } => config::delete(self, *id),
            CommandKind::Image(command) => images::apply(self, command),
            CommandKind::SetOwner { kind, name, stacks } => {
                access::owners::set(self, *kind, name, stacks.as_ref())
            }
            CommandKind::Network(command) => networks::apply(self, command),
            CommandKind::Maintenance(command) => maintenance::apply(self, command),
            CommandKind::RegisterNode { id, description, incarnation, replaces } => {
                node::register(self, *id, description, *incarnation, *replaces)
            }
            CommandKind::UpdateNode { id, expected, availability, labels, drain_within } => {
                node::update(self, *id, *expected, *availability, labels.as_ref(), *drain_within)
            }
            CommandKind::AbandonNode { id, expected } => node::abandon(self, *id, *expected),
            CommandKind::DeleteNode { id, expected, force } => node::delete(self, *id, *expected, *force),
            CommandKind::Observe { reports } => observe::observe(self, reports),
            CommandKind::WithdrawNode { id, cause } => node::withdrawal::apply(self, *id, cause.as_deref()),
            CommandKind::JudgeNodes { verdicts } => node::liveness::judge(self, verdicts),
            CommandKind::Plan(plan) => plan::apply(self, plan),
            CommandKind::ConfigureCluster { expected, config } => cluster::configure(self, *expected, config),
            CommandKind::Rebalance { goal, service } => rebalance::begin(self, *goal, *service),
            CommandKind::StopRebalance => rebalance::stop(self),
            CommandKind::Autoscale { decisions } => autoscale::conclude(self, decisions),
            CommandKind::Sizing(changes) => sizing::apply(self, changes),
            CommandKind::RecordDemand { bucket, demands } => autoscale::record(self, *bucket, demands),
            CommandKind::CreatePool { id, spec } => pool::create(self, *id, spec),
            CommandKind::UpdatePool { id, expected, spec } => pool::update(self, *id, *expected, spec),
            CommandKind::ScalePool { id, expected, size } => pool::scale(self, *id, *expected, *size),
            CommandKind::DeletePool { id, expected, force } => pool::delete(self, *id, *expected, *force),
            CommandKind::ControlPool { id, control } => pool::upkeep::control(self, *id, control),
            CommandKind::PoolSteps { steps } => pool::steps(self, steps),
            CommandKind::ConfigureAlerts { expected, config } => alert::configure(self, *expected, config),
            CommandKind::CreateSilence { silence } => alert::create_silence(self, silence),
            CommandKind::ExpireSilence { id } => alert::expire_silence(self, *id),
            CommandKind::Alerts(pass) => alert::apply(self, pass),
            CommandKind::Certificate(command) => certificates::apply(self, command),
            CommandKind::Access(command) => access::apply(self, command),
            CommandKind::Recovery(command) => recovery::apply(self, command),
            CommandKind::Volumes(command) => volume_backups::apply(self, command),
            CommandKind::Data(command) => data_locations::apply(self, command),
            CommandKind::VolumeTask(update) => self.update_volume_task(update),
        }
    }

    fn update_volume_task(&mut self, update: &VolumeUpdate) -> ApplyCommandResult {
        volume_tasks::apply(self, update).inspect(|_| node::follow_operation(self, update))
    }

    fn remove_service(&mut self, id: ServiceId, expected: Option<Revision>) -> ApplyCommandResult {
        handover::check_removal(self.state, id)?;
        service::delete(self, id, expected).inspect(|_| {
            handover::cancel(self, id);
            history::forget_removed_stack(self.state, id);
        })
    }

    fn put_service(&mut self, mut service: Service) {
        service.modified_revision = self.state.revision;
        if self.actor.is_user() {
            service.user_revision = self.state.revision;
        }
        let moved =
            self.state.service(service.id).filter(|before| before.spec.stack() != service.spec.stack());
        if let Some(before) = moved.filter(|_| self.state.follows(ReplayRule::EventDetails)).cloned() {
            for (one, direction) in [(&*before, "to"), (&service, "from")] {
                let message = format!("service {} moved {direction} another stack", one.spec.name);
                self.service_event(EventSeverity::Info, EventReason::ServiceStackChanged, one, message);
            }
        }
        generation::record_origin(self, &mut service);
        completions::follow_change(self.state, &mut service);
        self.state.limit_established_replicas(service.id, service.spec.replicas());
        service.address = self.state.address_for(&service);
        access::owners::record(self.state, &service);
        images::forget_superseded_pulls(self.state, &service);
        let mounts = self.state.service(service.id).map(|before| &before.spec.container.mounts);
        if self.state.follows(ReplayRule::VolumeIdentity)
            && service.spec.has_local_volumes()
            && service.purpose.is_none()
            && mounts != Some(&service.spec.container.mounts)
        {
            self.state.inherit_volumes(&service);
            self.state.diverge_remounted(&service);
        }
        let marks = self.state.service(service.id).and_then(|before| before.spec.data.clone());
        let service = Arc::new(service);
        self.state.put_service(service.clone());
        if marks != service.spec.data {
            node_data::apply_marks(self, &service.spec);
        }
        self.changes.push(StateChange::Service { service, deleted: false });
    }

    fn drop_service(&mut self, id: ServiceId) {
        let dropped = self.state.drop_service(id);
        completions::forget_removed(self.state);
        self.changes.extend(dropped.map(|service| StateChange::Service { service, deleted: true }));
    }

    fn put_node(&mut self, mut node: Node) {
        node.modified_revision = self.state.revision;
        if self.actor.is_user() {
            node.user_revision = self.state.revision;
        }
        let node = Arc::new(node);
        self.state.put_node(node.clone());
        volume_tasks::on_node_changed(self, &node);
        self.changes.push(StateChange::Node { node, deleted: false });
    }

    fn put_pool(&mut self, mut pool: Pool) {
        pool.modified_revision = self.state.revision;
        if self.actor.is_user() {
            pool.user_revision = self.state.revision;
        }
        self.state.pools.insert(pool.id, Arc::new(pool));
    }

    fn drop_node(&mut self, id: NodeId) {
        let dropped = self.state.drop_node(id);
        self.changes.extend(dropped.map(|node| StateChange::Node { node, deleted: true }));
    }

    fn put_instance(&mut self, mut instance: Instance) {
        instance.modified_revision = self.state.revision;
        self.note_transition(&mut instance);
        let instance = Arc::new(instance);
        self.state.put_instance(instance.clone());
        self.changes.push(StateChange::Instance { instance, deleted: false });
    }

    /// All changes of an instance pass through here, so its history is written in one place only.
    fn note_transition(&self, instance: &mut Instance) {
        let before = self.state.instances.get(&instance.id);
        let marks = |one: &Instance| (one.observed.progress, one.desired, one.observed.is_ready(), one.lost);
        if before.is_some_and(|before| marks(before) == marks(instance)) {
            return;
        }
        let is_wish = before.is_some_and(|before| before.desired != instance.desired);
        let cause = match (is_wish, instance.observed.exit_code) {
            (true, _) => instance.explanation.clone(),
            (false, Some(code)) if instance.observed.message.is_empty() => format!("exit code {code}"),
            (false, _) if before.is_none() => instance.explanation.clone(),
            (false, _) => instance.observed.message.clone(),
        };
        let author = match self.actor {
            Actor::User | Actor::Person(_) | Actor::Deployer { .. } | Actor::TokenHolder { .. } => {
                TransitionAuthor::User
            }
            Actor::Agent(_) => TransitionAuthor::Agent,
            Actor::Controller(name) if name == Actor::OBSERVER => TransitionAuthor::Agent,
            Actor::Controller(_) => TransitionAuthor::Masters,
        };
        instance.history = instance.history.with_transition(InstanceTransition {
            at: self.state.time,
            revision: self.state.revision,
            progress: instance.observed.progress,
            desired: instance.desired,
            ready: instance.observed.is_ready(),
            author,
            cause: cause.into(),
            reported_cause: instance.observed.reported_cause.filter(|_| before.is_some() && !is_wish),
        });
    }

    fn drop_instance(&mut self, id: InstanceId) {
        let dropped = self.state.drop_instance(id);
        self.changes.extend(dropped.map(|instance| StateChange::Instance { instance, deleted: true }));
    }

    fn put_settings(&mut self, settings: ClusterSettings) {
        self.state.settings = Arc::new(settings);
        self.changes.push(StateChange::Settings(self.state.settings.clone()));
    }

    fn event(
        &mut self,
        severity: EventSeverity,
        reason: EventReason,
        subject: EventSubject,
        message: String,
    ) {
        let stack =
            subject.service().and_then(|id| self.state.stack_of_service(id)).unwrap_or_default().to_owned();
        self.stack_event(&stack, severity, reason, subject, message);
    }

    /// Records an event of the whole cluster.
    fn inform(&mut self, reason: EventReason, message: String) {
        self.event(EventSeverity::Info, reason, EventSubject::Cluster, message);
    }

    /// Records a warning about the whole cluster.
    fn warn(&mut self, reason: EventReason, message: String) {
        self.event(EventSeverity::Warning, reason, EventSubject::Cluster, message);
    }

    /// Records an event that the restricted users of `stack` can read.
    fn stack_event(
        &mut self,
        stack: &str,
        severity: EventSeverity,
        reason: EventReason,
        subject: EventSubject,
        message: String,
    ) {
        let instance = match &subject {
            EventSubject::Instance { id, .. } if self.state.follows(ReplayRule::EventDetails) => {
                self.state.instance(*id)
            }
            _ => None,
        };
        let event = Arc::new(Event {
            cause: instance.map(|one| one.observed.known_cause()).filter(|one| *one != InstanceCause::Other),
            stack: if self.state.follows(ReplayRule::StackEvents) { stack.to_owned() } else { String::new() },
            sequence: self.state.last_event.saturating_add(1),
            revision: self.state.revision,
            at: self.state.time,
            severity,
            reason,
            subject,
            message,
            actor: self.actor_name(),
        });
        self.state.put_event(event.clone(), MAX_EVENTS);
        self.changes.push(StateChange::Event(event));
    }

    fn service_event(
        &mut self,
        severity: EventSeverity,
        reason: EventReason,
        service: &Service,
        message: String,
    ) {
        let subject = EventSubject::Service { id: service.id, name: service.spec.name.clone() };
        self.stack_event(service.spec.stack(), severity, reason, subject, message);
    }

    fn node_event(&mut self, severity: EventSeverity, reason: EventReason, node: &Node, message: String) {
        let subject = EventSubject::Node { id: node.id, name: node.description.name.clone() };
        self.event(severity, reason, subject, message);
    }

    fn instance_event(
        &mut self,
        severity: EventSeverity,
        reason: EventReason,
        instance: &Instance,
        message: String,
    ) {
        let name = self.state.instance_name(instance);
        let subject = EventSubject::Instance { id: instance.id, service: instance.service, name };
        self.event(severity, reason, subject, message);
    }

    fn actor_name(&self) -> String {
        match self.actor {
            Actor::User => "user".to_owned(),
            Actor::Person(name) | Actor::Deployer { name, .. } => name.clone(),
            Actor::TokenHolder { user, .. } => user.name.clone(),
            Actor::Agent(node) => format!("node {}", self.state.node_name(*node)),
            Actor::Controller(name) => name.clone(),
        }
    }
}

/// Rejects a change that is based on an older version of the object.
fn check_etag(kind: ObjectKind, expected: Option<Revision>, current: Revision) -> Result<(), Rejection> {
    match expected {
        Some(expected) if expected != current => Err(Rejection::StaleEtag { kind, current }),
        _ => Ok(()),
    }
}

fn precondition(precondition: Precondition, message: impl Into<String>) -> Rejection {
    Rejection::FailedPrecondition { message: message.into(), precondition }
}

impl Precondition {
    fn reject<T>(self, message: impl Into<String>) -> Result<T, Rejection> {
        Err(precondition(self, message))
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum ChangeKey {
    Service(ServiceId),
    Instance(InstanceId),
    Node(NodeId),
    Event(u64),
    Settings,
}

fn key(change: &StateChange) -> ChangeKey {
    match change {
        StateChange::Service { service, .. } => ChangeKey::Service(service.id),
        StateChange::Instance { instance, .. } => ChangeKey::Instance(instance.id),
        StateChange::Node { node, .. } => ChangeKey::Node(node.id),
        StateChange::Event(event) => ChangeKey::Event(event.sequence),
        StateChange::Settings(_) => ChangeKey::Settings,
    }
}

/// If a command changes an object more than once, only its final state is reported.
fn last_of_each(changes: Vec<StateChange>) -> Vec<StateChange> {
    // Most commands change one object and add an event.
    if matches!(changes.as_slice(), [] | [_] | [_, StateChange::Event(_)]) {
        return changes;
    }
    let mut seen = BTreeSet::new();
    let mut kept: Vec<_> = changes.into_iter().rev().filter(|change| seen.insert(key(change))).collect();
    kept.reverse();
    kept
}

#[cfg(test)]
mod tests;
