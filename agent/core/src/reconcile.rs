//! The state of one node (its assignments, instance records and observed containers), and the actions that follow from
//! it.
//!
//! Invariant: level-triggered and idempotent. Any input may arrive twice, late or not at all. [`NodeState::reconcile`]
//! examines the whole state and returns only actions that are not already in flight. Nothing is done until the engine
//! has listed its containers once.
//!
//! See the `agent` crate for timeouts, concurrency and persistence.

mod evidence;

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

use serde::{Deserialize, Serialize};
use skein_common::{
    InstanceId, ServiceId, Timestamp,
    instance::{InstancePhase, ReportedStatus, assignment::AssignmentUpdate},
    service::PullPolicy,
};

use crate::{
    action::{ActionOutput, EngineAction, FinishedAction},
    assignments::{Assignments, UpdateOutcome},
    backoff,
    container::{ContainerStatus, RuntimeError, SeenContainer},
    early_health::{EarlyCheck, EarlyResult, VolumeUse},
    engine_view::{ContainerCheck, ContainerList, EngineView},
    image::ImagePulls,
    lifecycle::{self, InstanceGoal, LifecycleInput, LifecycleStep, dependencies, reuse},
    listening,
    memory_shortage::MemoryKill,
    probe::{ProbeResult, ProbeRun},
    record::{AttemptTermination, InstanceRecord, stall, startup::StartupCheck},
    shutdown::{DrainNews, Shutdown},
    storage::leftovers::Leftover,
};

/// The state that survives a restart of the agent.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AgentCheckpoint {
    pub assignments: Assignments,
    pub records: BTreeMap<InstanceId, InstanceRecord>,
}

/// The stored form is MessagePack with named fields. Its code is large, and is compiled only here.
impl AgentCheckpoint {
    /// Records that no container serves after a boot, which the engine may take long to confirm.
    pub fn note_boot(&mut self, now: Timestamp) {
        self.records.values_mut().for_each(|record| record.withdraw(now));
    }

    /// # Errors
    /// Never for the values of this version.
    pub fn to_bytes(&self) -> Result<Vec<u8>, skein_msgpack::EncodeError> {
        skein_msgpack::to_vec(self)
    }

    /// # Errors
    /// The bytes are not a checkpoint that this version can read.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, skein_msgpack::DecodeError> {
        skein_msgpack::from_slice(bytes)
    }
}

/// Everything that an agent's decisions are based on.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeState {
    assignments: Assignments,
    records: BTreeMap<InstanceId, InstanceRecord>,
    seen: EngineView,
    images: ImagePulls,
    /// Instances with a step in flight.
    busy: BTreeSet<InstanceId>,
    /// The donor of each instance whose step in flight takes over a container. The donor counts as busy.
    donors: BTreeMap<InstanceId, InstanceId>,
    /// Fenced instances that were found running. The node has not rebooted, so their restart policies still apply.
    survivors: BTreeSet<InstanceId>,
    /// No master can be reached.
    is_alone: bool,
    shutdown: Option<Shutdown>,
    /// Node-level problems of services that do not affect the health of their instances.
    warnings: BTreeMap<ServiceId, String>,
    /// Instances that `status_report` returned before and does not return any more.
    forgotten: Vec<InstanceId>,
}

/// The result of one pass.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReconcilePlan {
    pub actions: Vec<EngineAction>,
    /// Probes to run. The result of each must be passed to [`NodeState::probed`].
    pub probes: Vec<ProbeRun>,
    /// Health checks to run. The result of each must be passed to [`NodeState::checked_early`].
    pub early_checks: Vec<EarlyCheck>,
    pub startup_checks: Vec<StartupCheck>,
    /// Reconcile again at this time, unless something happens before.
    pub wake_at: Option<Timestamp>,
    /// Instances whose `status_report` changed since the last pass.
    pub changed: Vec<InstanceId>,
}

impl NodeState {
    /// Continues from a checkpoint.
    #[must_use]
    pub fn restore(checkpoint: AgentCheckpoint, now: Timestamp) -> Self {
        let AgentCheckpoint { assignments, mut records } = checkpoint;
        let assignments = assignments.remembered();
        for (instance, record) in &mut records {
            record
                .prepare_after_restart(assignments.get(*instance).map(|assignment| &assignment.restart), now);
        }
        Self { assignments, records, ..Self::default() }
    }

    /// Returns the state that must survive a restart.
    #[must_use]
    pub fn checkpoint(&self) -> AgentCheckpoint {
        AgentCheckpoint { assignments: self.assignments.clone(), records: self.records.clone() }
    }

    #[must_use]
    pub const fn assignments(&self) -> &Assignments {
        &self.assignments
    }

    /// Whether the engine has listed all containers at least once.
    #[must_use]
    pub const fn has_listed_containers(&self) -> bool {
        self.seen.is_complete()
    }

    /// Containers of an instance, lowest attempt first.
    #[must_use]
    pub fn containers(&self, instance: InstanceId) -> &[SeenContainer] {
        self.seen.containers(instance)
    }

    /// Returns how many earlier attempts of an instance were OOM-killed.
    #[must_use]
    pub fn oom_kills(&self, instance: InstanceId) -> u32 {
        self.records.get(&instance).map_or(0, InstanceRecord::oom_kills)
    }

    /// Returns what to report about an instance; `None` = nothing, or nothing any more.
    #[must_use]
    pub fn status_report(&self, instance: InstanceId) -> Option<ReportedStatus> {
        let record = self.records.get(&instance)?;
        Some(if record.gone { ReportedStatus::Gone } else { ReportedStatus::Observed(record.observed()) })
    }

    /// Returns all instances that there is something to report about.
    pub fn held(&self) -> impl Iterator<Item = InstanceId> {
        self.records.keys().copied()
    }

    /// See [`Assignments::begin_session`].
    ///
    /// # Errors
    /// `LowerTerm`, if a leader with a higher term has already been accepted.
    pub fn begin_session(&mut self, term: u64) -> Result<(), UpdateOutcome> {
        self.assignments.begin_session(term)
    }

    pub fn assign(&mut self, update: AssignmentUpdate) -> UpdateOutcome {
        self.assignments.apply(update)
    }

    /// Records a list of containers from the engine.
    pub fn observe_containers(&mut self, look: ContainerList) {
        self.seen.apply_list(look);
    }

    /// Records the state of one container. After a step, call this before [`Self::finish`].
    pub fn observe_container(&mut self, glance: ContainerCheck) {
        self.seen.apply_check(glance);
    }

    /// Records the result of a probe.
    pub fn probed(&mut self, result: ProbeResult, now: Timestamp) {
        let assignment = self.assignments.get(result.instance);
        if let (Some(record), Some(assignment)) = (self.records.get_mut(&result.instance), assignment)
            && result.attempt == record.attempt()
        {
            record.probing.take(&listening::probes(assignment), result, now);
        }
    }

    /// Records the result of an early health check, unless the container has been replaced since.
    pub fn checked_early(&mut self, result: EarlyResult, now: Timestamp) {
        let EarlyResult { instance, container, finding } = result;
        let seen = self.seen.containers(instance).iter().find(|one| one.id == container);
        if let (Some(record), Some(assignment), Some(seen)) =
            (self.records.get_mut(&instance), self.assignments.get(instance), seen)
            && seen.attempt == record.attempt()
        {
            let uptime = record.probing.uptime(now);
            record.probing.early.take(finding, VolumeUse::of(assignment, seen), uptime, now);
        }
    }

    /// Records the result of [`listening::closed_route`], unless the container has been replaced since.
    pub fn set_closed_route(
        &mut self,
        instance: InstanceId,
        container: &str,
        problem: Option<String>,
        now: Timestamp,
    ) {
        if let Some(record) = self.records.get_mut(&instance) {
            record.set_closed_route(container, problem, now);
        }
    }

    /// Records the ports on which a running container listens, unless it has been replaced since.
    pub fn set_listening(
        &mut self,
        instance: InstanceId,
        container: &str,
        ports: &BTreeSet<u16>,
        now: Timestamp,
    ) {
        if let Some(record) = self.records.get_mut(&instance) {
            record.set_listening(container, ports, now);
        }
    }

    /// Records that a process of the instance listens on a port.
    pub fn mark_server(&mut self, instance: InstanceId, now: Timestamp) {
        if let Some(record) = self.records.get_mut(&instance) {
            record.mark_server(now);
        }
    }

    /// Records a kill for lack of memory, unless the container has been replaced since.
    pub fn record_memory_kill(
        &mut self,
        instance: InstanceId,
        container: &str,
        kill: MemoryKill,
        now: Timestamp,
    ) {
        if let (Some(record), Some(assignment)) =
            (self.records.get_mut(&instance), self.assignments.get(instance))
        {
            record.record_memory_kill(container, kill, kill.describe(assignment), now);
        }
    }

    /// Sets whether all masters are unreachable. Only masters can move an instance that this node cannot run, so
    /// without them the agent keeps retrying.
    pub fn set_disconnected(&mut self, is_alone: bool) {
        if std::mem::replace(&mut self.is_alone, is_alone) && !is_alone {
            self.records.values_mut().for_each(InstanceRecord::end_postponement);
        }
    }

    /// Sets node-level warnings for services whose instances are healthy. They are reported with each instance of the
    /// service.
    pub fn set_warnings(&mut self, warnings: BTreeMap<ServiceId, String>) {
        self.warnings = warnings;
    }

    /// Stops all containers in order, and starts none from now on.
    pub fn shut_down(&mut self, now: Timestamp) {
        self.shutdown.get_or_insert_with(|| Shutdown::new(now));
    }

    /// Records whether balancers still use an instance that a shutdown has withdrawn.
    pub fn note_drain(&mut self, instance: InstanceId, news: DrainNews, now: Timestamp) {
        if let Some(shutdown) = &mut self.shutdown {
            shutdown.note(instance, news, now);
        }
    }

    /// Records that the engine is responsive again. Steps that were waiting for it are retried immediately.
    pub fn engine_is_back(&mut self) {
        for record in self.records.values_mut() {
            record.retry.reset();
        }
    }

    /// Records the result of a step.
    pub fn finish(&mut self, finished: FinishedAction, now: Timestamp) {
        let FinishedAction { action, at, outcome, look } = finished;
        let Some(instance) = action.instance() else {
            if let EngineAction::Pull { image, .. } = &action {
                self.finish_pull(image, outcome, now);
            }
            return;
        };
        self.busy.remove(&instance);
        if let Some(donor) = self.donors.remove(&instance) {
            self.busy.remove(&donor);
        }
        self.seen.touch(at, instance);
        stall::note(&mut self.records, &self.assignments, &action, outcome.as_ref().err(), now);
        match outcome {
            Ok(success) => self.succeed(&action, at, success),
            Err(error) => self.fail(&action, at, &error, now),
        }
        if let Some(look) = look {
            self.seen.apply_list(look);
        }
        let moved = self.had_effect(&action);
        if let Some(record) = self.records.get_mut(&instance) {
            // A postponed instance has its own, longer backoff.
            if moved || now < record.may_begin_at() {
                record.retry.reset();
            } else {
                record.retry.fail(backoff::ENGINE, now);
            }
        }
    }

    fn finish_pull(&mut self, image: &str, outcome: Result<ActionOutput, RuntimeError>, now: Timestamp) {
        let given_up = match outcome {
            Ok(_) => {
                self.images.pulled(image);
                None
            }
            Err(error) => {
                let reason = error.to_string();
                self.images.failed(image, &reason, now).then_some(reason)
            }
        };
        for assignment in self.assignments.iter().filter(|each| each.container.image == image) {
            let Some(record) = self.records.get_mut(&assignment.instance) else { continue };
            record.is_fresh = true;
            // The masters place a replacement, if possible on a node where the pull has not failed.
            let gives_up = record.phase() == InstancePhase::Pulling && !self.is_alone;
            if let Some(reason) = given_up.as_deref().filter(|_| gives_up) {
                record.reject(reason, now);
                self.images.forget(image);
            }
        }
    }

    fn succeed(&mut self, action: &EngineAction, at: crate::ObservationSequence, success: ActionOutput) {
        match (action, success) {
            (EngineAction::Create { assignment, attempt, kept, .. }, ActionOutput::Created(id)) => {
                self.images.present(&assignment.container.image);
                let (instance, attempt) = (assignment.instance, *attempt);
                if let Some(record) = self.records.get_mut(&instance) {
                    record.container_made(&id);
                }
                let container = SeenContainer {
                    is_reused: kept.as_ref() == Some(&id),
                    id,
                    instance,
                    attempt,
                    // Filled in by the next inspection.
                    image: String::new(),
                    status: ContainerStatus::Created,
                    address: None,
                    ports: Vec::new(),
                    volumes: Vec::new(),
                };
                self.seen.add(at, container);
            }
            (EngineAction::Stop { instance, container, .. }, output) => {
                if let Some(record) = self.records.get_mut(instance) {
                    if record.is_own(container) {
                        record.disown();
                    }
                    if let ActionOutput::Stopped(ports) = output {
                        record.listened = Some(ports);
                    }
                }
            }
            (EngineAction::Remove { instance, container }, _) => self.seen.remove(at, *instance, container),
            // The inspection that accompanies the result shows the effect of these actions.
            (EngineAction::Pull { .. } | EngineAction::Create { .. } | EngineAction::Start { .. }, _) => {}
        }
    }

    fn fail(
        &mut self,
        action: &EngineAction,
        at: crate::ObservationSequence,
        error: &RuntimeError,
        now: Timestamp,
    ) {
        let Some(record) = action.instance().and_then(|instance| self.records.get_mut(&instance)) else {
            return;
        };
        match (action, error) {
            // A start requested by an earlier run of the agent came first.
            (EngineAction::Start { instance, container }, _) if self.seen.runs(*instance, container) => {}
            // Nothing is known to have happened: retry later.
            (
                _,
                RuntimeError::Unavailable(_) | RuntimeError::MissingFile(_) | RuntimeError::NetworkPending(_),
            ) => {
                record.set_obstacle(&error.to_string(), now);
            }
            (EngineAction::Create { assignment, .. }, RuntimeError::Image { reason, .. }) => {
                self.images.missing(&assignment.container.image, reason, now);
            }
            // The cause may be a port that the last attempt had and that is in use now. Retry once, with any port.
            (EngineAction::Start { instance, container }, RuntimeError::Rejected(_))
                if !record.exposed().is_empty() =>
            {
                record.set_exposed(Vec::new(), now);
                prepare_again(record, &mut self.seen, at, *instance, container);
            }
            (EngineAction::Create { .. } | EngineAction::Start { .. }, RuntimeError::Rejected(reason))
                if self.is_alone =>
            {
                record.postpone(reason, now);
                if let EngineAction::Start { instance, container } = action {
                    prepare_again(record, &mut self.seen, at, *instance, container);
                }
            }
            (EngineAction::Create { .. } | EngineAction::Start { .. }, RuntimeError::Rejected(reason)) => {
                record.reject(reason, now);
            }
            (
                EngineAction::Start { instance, container }
                | EngineAction::Stop { instance, container, .. }
                | EngineAction::Remove { instance, container },
                RuntimeError::NotFound(_),
            ) => self.seen.remove(at, *instance, container),
            (EngineAction::Create { .. } | EngineAction::Start { .. }, _) => {
                record.ending = Some(AttemptTermination::failed(error.to_string()));
            }
            (EngineAction::Stop { .. } | EngineAction::Remove { .. } | EngineAction::Pull { .. }, _) => {
                record.set_obstacle(&error.to_string(), now);
            }
        }
    }

    /// Whether the step had an effect, so that the next decision will be a different one.
    fn had_effect(&self, action: &EngineAction) -> bool {
        let status = |instance: &InstanceId, id: &str| {
            let containers = self.seen.containers(*instance);
            containers.iter().find(|container| container.id == id).map(|container| &container.status)
        };
        match action {
            EngineAction::Pull { .. } => true,
            EngineAction::Create { assignment, attempt, .. } => {
                let containers = self.seen.containers(assignment.instance);
                let record = self.records.get(&assignment.instance);
                containers.iter().any(|one| {
                    one.attempt == *attempt && !record.is_some_and(|record| reuse::is_unchecked(record, one))
                }) || record.is_none_or(|record| record.ending.is_some() || record.phase().is_terminal())
                    || self.images.is_missing(&assignment.container.image)
            }
            EngineAction::Start { instance, container } => {
                let record = self.records.get(instance);
                status(instance, container) != Some(&ContainerStatus::Created)
                    || record.is_none_or(|record| record.ending.is_some() || record.phase().is_terminal())
            }
            EngineAction::Stop { instance, container, .. } => match status(instance, container) {
                Some(ContainerStatus::Created) => {
                    self.records.get(instance).is_none_or(|record| !record.is_own(container))
                }
                other => !other.is_some_and(ContainerStatus::is_running),
            },
            EngineAction::Remove { instance, container } => status(instance, container).is_none(),
        }
    }

    /// Returns everything that must be done now and is not in flight.
    pub fn reconcile(&mut self, now: Timestamp) -> ReconcilePlan {
        let mut plan = ReconcilePlan::default();
        if self.seen.is_complete() {
            self.create_missing_records(now);
            if let Some(shutdown) = &mut self.shutdown {
                let runs =
                    |id| self.seen.containers(id).iter().any(|container| container.status.is_running());
                let running = self.assignments.iter().filter(|one| runs(one.instance)).map(AsRef::as_ref);
                shutdown.advance(&running.collect::<Vec<_>>(), now);
            }
            let instances: Vec<InstanceId> = self.records.keys().copied().collect();
            let leftovers = Leftover::all(&self.assignments, &self.seen, |id| self.busy.contains(&id));
            for instance in instances {
                self.decide(instance, &leftovers, now, &mut plan);
            }
            self.follow_starts(now, &mut plan);
            let assignments = self.assignments.iter();
            self.images.keep(&assignments.map(|each| each.container.image.as_str()).collect());
        }
        for (instance, record) in &mut self.records {
            if record.take_changed() {
                plan.changed.push(*instance);
            }
        }
        plan.changed.append(&mut self.forgotten);
        plan
    }

    /// Creates a record for every instance that is assigned or was seen.
    fn create_missing_records(&mut self, now: Timestamp) {
        for assignment in self.assignments.iter() {
            let record = match self.records.entry(assignment.instance) {
                Entry::Vacant(vacant) => vacant.insert(InstanceRecord::new(assignment.attempt, now)),
                Entry::Occupied(known) => {
                    let record = known.into_mut();
                    record.adopt(assignment.attempt, now);
                    record
                }
            };
            record.restore_from_masters(assignment.attempt, &assignment.known, now);
        }
        for (instance, containers) in self.seen.instances() {
            if let Some(highest) = containers.last() {
                self.records.entry(instance).or_insert_with(|| InstanceRecord::new(highest.attempt, now));
            }
        }
    }

    /// Whether the container's instance has finished with it.
    fn is_released(&self, container: &SeenContainer) -> bool {
        !container.status.is_running()
            && !self.busy.contains(&container.instance)
            && self.records.get(&container.instance).is_none_or(|record| record.phase().is_terminal())
    }

    fn decide(
        &mut self,
        instance: InstanceId,
        leftovers: &[Leftover],
        now: Timestamp,
        plan: &mut ReconcilePlan,
    ) {
        let assignment = self.assignments.get(instance);
        let kept = assignment.and_then(|own| reuse::kept(own, &self.assignments, &self.seen));
        let inherited = kept.filter(|container| container.instance != instance);
        let awaits_donor = inherited.is_some_and(|container| !self.is_released(container));
        let awaits_dependencies = assignment
            .is_some_and(|own| dependencies::are_starting(own, &self.assignments, &self.records, &self.seen));
        let Some(record) = self.records.get_mut(&instance) else { return };
        if let Some(assignment) = assignment {
            record.stop_grace = assignment.container.stop_grace;
            let warning = self.warnings.get(&assignment.service).map(String::as_str);
            record.set_warning(warning.unwrap_or_default(), now);
            if assignment.route_ports.is_empty() {
                record.forget_closed_route(now);
            }
        }
        // The start includes the `post_start` hooks, and the container is not ready before they have finished. A hook may
        // connect to its service's name, which leads to an unready container only in a routed project.
        let has_hooks = assignment.is_some_and(|own| {
            !own.container.options().post_start.is_empty()
                && own.container.is_in_project()
                && own.network.address().is_some()
        });
        if has_hooks && record.phase() == InstancePhase::Starting && self.busy.contains(&instance) {
            return;
        }
        let goal = InstanceGoal::of(assignment, self.assignments.is_authoritative());
        let probes = assignment.map(|assignment| listening::probes(assignment));
        let probes = probes.as_deref();
        let containers = self.seen.containers(instance);
        let is_unconfirmed = self.assignments.is_fenced(instance);
        if is_unconfirmed && containers.iter().any(|container| container.status.is_running()) {
            self.survivors.insert(instance);
        }
        let is_fenced = is_unconfirmed && !self.survivors.contains(&instance);
        let shutdown = self.shutdown.as_ref().map(|shutdown| shutdown.turn(instance, now));
        let has_rival = awaits_donor
            || assignment.is_some_and(|own| leftovers.iter().any(|one| one.may_share_data_with(own)));
        let is_alone = self.is_alone;
        let situation = LifecycleInput {
            goal,
            probes,
            containers,
            kept,
            is_fenced,
            has_rival,
            awaits_dependencies,
            is_alone,
            shutdown,
            now,
        };
        lifecycle::observe(record, &situation);
        let next = match self.busy.contains(&instance) {
            true => LifecycleStep::Wait(None),
            false => lifecycle::next(record, &situation, |image, anew| self.images.need(image, anew, now)),
        };
        let (probes, next_probe) = lifecycle::probe(record, &situation);
        plan.probes.extend(probes);
        let (check, next_check) = lifecycle::check_early(record, &situation);
        plan.early_checks.extend(check);
        plan.wake_at = earliest(plan.wake_at, earliest(next_probe, next_check));
        let donor = inherited.map(|container| container.instance);
        self.begin_step(instance, donor, next, now, plan);
    }

    fn begin_step(
        &mut self,
        instance: InstanceId,
        donor: Option<InstanceId>,
        step: LifecycleStep,
        now: Timestamp,
        plan: &mut ReconcilePlan,
    ) {
        match step {
            LifecycleStep::Act(action) => {
                self.busy.insert(instance);
                if let Some(donor) = donor {
                    self.busy.insert(donor);
                    self.donors.insert(instance, donor);
                }
                plan.actions.push(action);
            }
            LifecycleStep::Pull => {
                if let Some(assignment) = self.assignments.get(instance) {
                    let image = assignment.container.image.clone();
                    let spares_own =
                        assignment.container.pull != PullPolicy::Always && !self.images.is_missing(&image);
                    self.images.pulling(&image, now);
                    plan.actions.push(EngineAction::Pull { image, spares_own });
                }
            }
            LifecycleStep::Wait(until) => plan.wake_at = earliest(plan.wake_at, until),
            LifecycleStep::Forget => {
                self.records.remove(&instance);
                self.forgotten.push(instance);
            }
        }
    }
}

/// Repeats the creation after a rejected start. The runtime has removed the container, unless it has run before.
fn prepare_again(
    record: &mut InstanceRecord,
    seen: &mut EngineView,
    at: crate::ObservationSequence,
    instance: InstanceId,
    id: &str,
) {
    record.mark_for_recreation();
    record.disown();
    if !seen.containers(instance).iter().any(|one| one.id == id && one.is_reused) {
        seen.remove(at, instance, id);
    }
}

/// Whether this change can wait for the next report or heartbeat: a step of the same attempt that usually takes
/// milliseconds.
#[must_use]
pub fn is_transient_change(before: Option<&ReportedStatus>, now: &ReportedStatus) -> bool {
    let ReportedStatus::Observed(now) = now else { return false };
    if !matches!(
        now.progress.phase,
        InstancePhase::Assigned | InstancePhase::Creating | InstancePhase::Starting
    ) {
        return false;
    }
    match before {
        None => now.message.is_empty(),
        Some(ReportedStatus::Gone) => false,
        Some(ReportedStatus::Observed(before)) => {
            before.progress.attempt == now.progress.attempt && before.message == now.message
        }
    }
}

fn earliest(one: Option<Timestamp>, other: Option<Timestamp>) -> Option<Timestamp> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        (one, other) => one.or(other),
    }
}

#[cfg(test)]
mod tests {
    use skein_common::instance::{AttemptProgress, ObservedState};

    use super::*;

    fn at(attempt: u32, phase: InstancePhase, message: &str) -> ReportedStatus {
        let message = message.to_owned();
        ReportedStatus::Observed(ObservedState {
            message,
            ..ObservedState::of(AttemptProgress { attempt, phase }, Timestamp::default())
        })
    }

    #[test]
    fn only_transient_changes_may_be_reported_late() {
        use InstancePhase::{Assigned, Creating, Pulling, Ready, Running, Starting, Stopping};
        for (before, now, can_wait) in [
            (None, at(1, Assigned, ""), true),
            (None, at(1, Creating, ""), true),
            (Some(at(1, Assigned, "")), at(1, Starting, ""), true),
            (Some(at(2, Creating, "exit code 1")), at(2, Starting, "exit code 1"), true),
            (Some(at(1, Creating, "")), at(1, Creating, "the engine does not answer"), false),
            (Some(at(1, Assigned, "")), at(1, Pulling, ""), false),
            (Some(at(1, Starting, "")), at(1, Running, ""), false),
            (Some(at(1, Starting, "")), at(1, Ready, ""), false),
            // The instance stopped serving, which is urgent.
            (Some(at(1, Ready, "")), at(2, Starting, ""), false),
            (Some(at(1, Ready, "")), at(1, Stopping, ""), false),
            (Some(at(1, Starting, "")), ReportedStatus::Gone, false),
        ] {
            assert_eq!(is_transient_change(before.as_ref(), &now), can_wait, "{before:?} → {now:?}");
        }
    }
}
