//! Checks which containers Skein starts and stops: nothing restarts without need, runs twice, or precedes its
//! migration.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use skein_agent_core::EngineAction;
use skein_common::{
    InstanceId, ServiceId,
    instance::{DesiredState, Instance, Slot, assignment::Assignment},
    node::Availability,
    service::{RestartCondition, ServiceSpec, UpdateOrder},
};
use skein_master_state::{
    AppliedCommand, ClusterState, command::Plan, state::StateChange, workloads::command_runs::RunPurpose,
};

use crate::{
    cluster::{SimCluster, engine::storage_of, rules::stops_first, sizing::memory_of, user::is_bad},
    coverage::Excuse,
    promise::Promise,
    story::{FAILING_COMMAND, VERSION, VOLUME_IMAGE},
};

#[derive(Debug, Default)]
pub struct InterruptionLedger {
    /// Instances that the masters have given up, and why each may stop as the last container of its service.
    given_up: BTreeMap<InstanceId, Option<Excuse>>,
    /// Instances that their latest plan ends because a user has stopped the service. A start may be committed first.
    planned_stops: BTreeSet<InstanceId>,
    /// When each instance first had a running container.
    pub started: BTreeMap<InstanceId, u64>,
    /// The latest placed instance of each slot.
    placed: BTreeMap<(ServiceId, Slot), InstanceId>,
    /// Instances whose direct successor is on the same node.
    replaced_in_place: BTreeSet<InstanceId>,

    started_commands: BTreeSet<ServiceId>,
    /// Instances that were created while their service could run as several containers.
    replicated: BTreeSet<InstanceId>,
    /// Instances that existed at such a time. After a scale-down, they may take a while to stop.
    coexisting: BTreeSet<InstanceId>,
}

impl InterruptionLedger {
    /// `state` is the one that the plan was made for.
    pub(in crate::cluster) fn record_plan(&mut self, state: &ClusterState, plan: &Plan) {
        for instance in plan.desire.iter().filter_map(|change| state.instance(change.instance)) {
            if state.service(instance.service).is_some_and(|service| service.is_stopped()) {
                self.planned_stops.insert(instance.id);
            } else {
                self.planned_stops.remove(&instance.id);
            }
        }
    }

    /// A successor that is given up while its predecessor stays has replaced nothing.
    fn return_slot(&mut self, state: &ClusterState, successor: &Instance) {
        if let Some(holder) = successor.beside.and_then(|id| state.instance(id)).filter(|one| one.is_live())
            && let Some(latest) = self.placed.get_mut(&(successor.service, successor.slot))
            && *latest == successor.id
        {
            *latest = holder.id;
            self.replaced_in_place.remove(&holder.id);
        }
    }
}

pub(in crate::cluster) fn is_singleton(spec: &ServiceSpec) -> bool {
    spec.replicas() <= Some(1) && spec.autoscale.is_none() && stops_first(spec)
}

fn stores_data(spec: &ServiceSpec) -> bool {
    storage_of(&spec.name, &spec.container).is_some()
}

/// Whether the node runs out of memory even without its interchangeable instances, and would kill this one.
fn would_be_killed(state: &ClusterState, instance: &Instance) -> bool {
    let Some(node) = instance.node.and_then(|node| state.node(node)) else { return false };
    let stays = |one: &Instance| {
        state.service(one.service).is_some_and(|own| is_singleton(&own.spec))
            || state.spec_of(one).is_some_and(|own| stores_data(own))
    };
    let staying = || {
        state
            .instances_on(node.id)
            .filter(|one| one.is_live() && state.sizing(one.service).is_some() && stays(one))
    };
    let rank = |one: &Instance| {
        let excess = memory_of(one.service).saturating_sub(state.reservation(one).memory_bytes);
        (excess > 0).then_some((state.service(one.service)?.spec.placement.priority, Reverse(excess)))
    };
    staying().map(|one| memory_of(one.service)).sum::<u64>() > node.allocatable().percent(95).memory_bytes
        && rank(instance).is_some_and(|own| staying().filter_map(|one| rank(one)).all(|other| own <= other))
}

fn may_restart(spec: &ServiceSpec) -> bool {
    is_singleton(spec) && spec.restart.condition != RestartCondition::None && !stores_data(spec)
}

/// Whether the instance may restart elsewhere because of a memory shortage.
pub(in crate::cluster) fn escapes_kill(
    state: &ClusterState,
    spec: &ServiceSpec,
    instance: &Instance,
) -> bool {
    may_restart(spec) && would_be_killed(state, instance)
}

impl SimCluster {
    pub(in crate::cluster) fn record_interruptions(
        &mut self,
        before: &ClusterState,
        applied: &AppliedCommand,
    ) {
        let (mut ledger, after) = (std::mem::take(&mut self.interruptions), &self.raft.state);
        let several = after.services().filter(|one| !is_singleton(&one.spec));
        ledger.coexisting.extend(several.flat_map(|one| after.instances_of(one.id)).map(|one| one.id));

        for change in &applied.changes {
            let StateChange::Instance { instance, .. } = change else { continue };
            if instance.lost || instance.node.is_some_and(|node| after.node(node).is_none()) {
                ledger.started_commands.remove(&instance.service);
            }
            let old = before.instance(instance.id).filter(|old| old.node.is_some());
            let specs = [after.spec_of(instance), after.service(instance.service).map(|one| &one.spec)];
            // A service keeps its earlier number of replicas while it serves the route of another one.
            let held = after.service(instance.service).and_then(|one| one.handover_version());
            if before.instance(instance.id).is_none()
                && (specs.into_iter().flatten().any(|one| !is_singleton(one))
                    || held.is_some_and(|held| held.replicas > 1))
            {
                ledger.replicated.insert(instance.id);
            }
            if let Some(old) = old.filter(|old| old.is_live() && !instance.is_live()) {
                let is_unused = !old.is_ready() && (is_outdated(before, old) || old.beside.is_some());
                let requested = ledger.planned_stops.remove(&instance.id).then_some(Excuse::Requested);
                ledger.given_up.insert(instance.id, is_unused.then_some(Excuse::NeverServed).or(requested));
                ledger.return_slot(after, old);
            } else if old.is_some() && instance.is_live() {
                ledger.given_up.remove(&instance.id);
                if old.is_some_and(|old| old.is_warm()) {
                    let slot = after.instances_in(instance.service, instance.slot);
                    slot.filter(|one| !one.is_live()).for_each(|ended| ledger.return_slot(after, ended));
                }
            } else if old.is_none() && instance.node.is_some() {
                let previous = ledger.placed.insert((instance.service, instance.slot), instance.id);
                let is_here =
                    |id: &InstanceId| before.instance(*id).is_some_and(|one| one.node == instance.node);
                ledger.replaced_in_place.extend(previous.filter(is_here));
            }
        }
        ledger.given_up.retain(|id, _| after.instance(*id).is_some_and(|one| one.occupies().is_some()));
        for (id, excuse) in ledger.given_up.iter_mut().filter(|(_, excuse)| excuse.is_none()) {
            *excuse = [before, after]
                .into_iter()
                .find_map(|state| self.reason_to_stop(state, state.instance(*id)?));
        }
        self.interruptions = ledger;
    }

    /// Why the instance may stop even if no other container of its service runs.
    fn reason_to_stop(&self, state: &ClusterState, instance: &Instance) -> Option<Excuse> {
        let Some(service) = state.service(instance.service) else { return Some(Excuse::Requested) };
        let (spec, machine) = (&service.spec, self.nodes.iter().find(|node| Some(node.id) == instance.node)?);
        let live = || state.instances_of(service.id).filter(|one| one.is_live());
        let slots: BTreeSet<_> = live().map(|one| one.slot).collect();
        let is_requested = service.deleting
            || service.is_stopped()
            || spec.mode.is_job()
            || spec.replicas().is_some_and(|replicas| slots.len() > replicas as usize)
            || state.volumes().stopped_for(service.id, instance.slot).is_some()
            || self.user.has_drained(machine.id);
        let is_alone = || {
            live()
                .all(|other| other.slot == instance.slot || self.lacks_room(other) || self.awaits_data(other))
        };
        let is_drained =
            state.node(machine.id).is_some_and(|node| node.availability == Availability::Drained);
        let is_due = machine.system.is_in_maintenance() || machine.is_outdated;
        let is_handed_over = state.volumes().mirror_of(spec).is_some();
        if is_requested {
            Some(Excuse::Requested)
        } else if is_outdated(state, instance)
            && self.is_updated_stop_first(state, spec, instance)
            && is_alone()
        {
            Some(Excuse::StopFirstUpdate)
        } else if is_drained && is_due && (may_restart(spec) || spec.mode.is_per_node() || is_handed_over) {
            Some(Excuse::Maintenance)
        } else if machine.is_interrupted {
            Some(Excuse::NodeOutage)
        } else {
            let shortage = escapes_kill(state, spec, instance).then_some(Excuse::OutOfMemory);
            shortage.or_else(|| self.reason_to_follow_mirror(state, instance))
        }
    }

    /// The automatic order also stops first if the old version has data, if the replica restarts in its container, or if
    /// its successor does not fit alongside it.
    fn is_updated_stop_first(&self, state: &ClusterState, spec: &ServiceSpec, old: &Instance) -> bool {
        let cannot_overlap = |own: &ServiceSpec| {
            let mut successors =
                state.instances_in(old.service, old.slot).filter(|one| one.beside == Some(old.id));
            stops_first(own) || spec.keeps_containers_of(own) || successors.any(|one| self.lacks_room(one))
        };
        // A stack's anonymous volume has one writer, whatever the order.
        let has_image_volume = state.spec_of(old).is_some_and(|own| own.container.image == VOLUME_IMAGE);
        stops_first(spec)
            || (has_image_volume && !spec.is_in_project())
            || spec.update.order == UpdateOrder::Automatic
                && state.spec_of(old).is_some_and(|own| cannot_overlap(own))
    }

    pub(in crate::cluster) fn check_interruption(&mut self, node: usize, action: &EngineAction) {
        let engine = &self.nodes[node].engine;
        let (EngineAction::Start { container, .. } | EngineAction::Stop { container, .. }) = action else {
            return;
        };
        let Some(process) = engine.assignments.get(container).cloned() else { return };
        let is_running = engine.running().any(|one| one.id == *container);
        match (action, is_running) {
            (EngineAction::Start { .. }, false) => {
                self.check_started(&process);
                self.check_runs_once(node, &process);
                self.interruptions.started.entry(process.instance).or_insert(self.now);
            }
            (EngineAction::Stop { .. }, true) if !is_bad(&process.container.image) => {
                self.check_stopped(&process);
            }
            _ => {}
        }
    }

    fn check_runs_once(&mut self, node: usize, process: &Assignment) {
        let (state, promise) = (&self.raft.state, Promise::SingletonsRunOnce);
        let replicated = &self.interruptions.replicated;
        let is_single = state
            .service(process.service)
            .is_some_and(|one| is_singleton(&one.spec) && !one.spec.mode.is_per_node());
        if !is_single || replicated.contains(&process.instance) {
            return;
        }
        self.coverage.check(promise);
        let is_lost = |node, one: &Assignment| {
            self.is_disturbed(node) && state.instance(one.instance).is_none_or(|known| known.lost)
        };
        let runs_twice = self.machines().any(|host| {
            let others = self.nodes[host].engine.processes().map(|(_, other)| other);
            let mut twins =
                others.filter(|other| other.service == process.service && other.instance != process.instance);
            twins.any(|twin| {
                let is_surplus = twin.slot != process.slot
                    && (replicated.contains(&twin.instance)
                        || self.interruptions.coexisting.contains(&twin.instance));
                // Only a start shows that the new image declares a volume, which a stateless predecessor does not share.
                let is_surplus = is_surplus
                    || replicated.contains(&twin.instance) && has_automatic_overlap(state, process, twin);
                let outage = (is_lost(host, twin) || is_lost(node, process)).then_some(Excuse::NodeOutage);
                let outage = outage.or_else(|| self.revival((node, process), (host, twin.instance)));
                !self.coverage.excuses(promise, outage.or(is_surplus.then_some(Excuse::Replicated)))
            })
        });
        if runs_twice {
            self.violate(promise, format!("{} runs twice", process.service_name));
        }
    }

    fn check_started(&mut self, process: &Assignment) {
        let (state, name) = (&self.raft.state, &process.service_name);
        let is_command =
            state.service(process.service).is_some_and(|run| run.purpose == Some(RunPurpose::OneOff));
        let steps = state.spec(process.service, process.generation).map_or(&[][..], |spec| &spec.pre_start);
        if !steps.is_empty() {
            self.coverage.check(Promise::MigrationsRunFirst);
        }
        if is_command {
            self.coverage.check(Promise::CommandsRunOnce);
        }
        if steps.iter().any(|step| step.process.command == [FAILING_COMMAND]) {
            let version = &process.container.environment[VERSION];
            self.violate(
                Promise::MigrationsRunFirst,
                format!("version {version} of {name} starts unmigrated"),
            );
        }
        if is_command && !self.interruptions.started_commands.insert(process.service) {
            self.violate(Promise::CommandsRunOnce, format!("{name} starts a second time"));
        }
    }

    fn check_stopped(&mut self, process: &Assignment) {
        // An engine that refuses the stop delays it, but the decision is judged at the first attempt.
        let given_up = self.interruptions.given_up.remove(&process.instance);
        let (state, ledger) = (&self.raft.state, &self.interruptions);
        let Some((instance, excuse)) = state.instance(process.instance).zip(given_up) else { return };
        let (name, reason) = (state.instance_name(instance), &instance.explanation);
        let (promise, finding, excuse) = if instance.lost {
            let finding = format!("{name} is healthy, but is replaced on its own node");
            let update = is_outdated(state, instance).then_some(Excuse::Requested);
            (
                Promise::NoNeedlessRestart,
                ledger.replaced_in_place.contains(&instance.id).then_some(finding),
                excuse.or(update),
            )
        } else {
            let finding = format!("{name} is the last container, and stops: {reason}");
            let is_last = self.processes_of(process.service).count() == 1;
            (
                Promise::NoChosenOutage,
                is_last.then_some(finding),
                excuse.or_else(|| self.loss_of_others(instance)),
            )
        };
        self.coverage.check(promise);
        if let Some(finding) = finding.filter(|_| !self.coverage.excuses(promise, excuse)) {
            self.violate(promise, finding);
        }
    }

    /// Why the containers that should have taken over from this instance may be gone.
    fn loss_of_others(&self, instance: &Instance) -> Option<Excuse> {
        let others = self.raft.state.instances_of(instance.service).filter(|one| one.id != instance.id);
        let restarting = others.filter(|one| {
            one.desired == DesiredState::Run && one.node.is_some() || one.beside == Some(instance.id)
        });
        let mut failed = restarting.filter(|one| self.interruptions.started.contains_key(&one.id));
        let cause = failed.find_map(|one| self.cause_of_failure(one.service, one.generation));
        cause.or_else(|| self.is_hit_by_outage(instance.service).then_some(Excuse::NodeOutage))
    }
}

fn has_automatic_overlap(state: &ClusterState, new: &Assignment, old: &Assignment) -> bool {
    state.instance(new.instance).is_some_and(|one| one.beside == Some(old.instance))
        && state
            .spec(new.service, new.generation)
            .is_some_and(|spec| spec.update.order == UpdateOrder::Automatic)
        && new.container.mounts.is_empty()
        && storage_of(&old.service_name, &old.container).is_none()
}

/// Whether the instance runs another version than the user has deployed last.
fn is_outdated(state: &ClusterState, instance: &Instance) -> bool {
    let specs = state.spec_of(instance).zip(state.service(instance.service));
    specs.is_some_and(|(own, service)| {
        (&own.container, own.restart) != (&service.spec.container, service.spec.restart)
    })
}
