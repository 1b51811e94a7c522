//! The state of one node (its assignments, instance records and observed containers), and the actions that follow from
//! it.
//!
//! Invariant: level-triggered and idempotent. Any input may arrive twice, late or not at all. [`NodeState::reconcile`]
//! examines the whole state and returns only actions that are not already in flight. Nothing is done until the engine
//! has listed its containers once.
//!
//! See the `agent` crate for timeouts, concurrency and persistence.

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

use serde::{Deserialize, Serialize};
use skein_common::{
    InstanceId, ServiceId, Timestamp,
    assignment::AssignmentUpdate,
    instance::{News, Phase},
};

use crate::{
    action::{Action, Finished, Success},
    assignments::{Assignments, UpdateOutcome},
    backoff,
    container::{ContainerStatus, RuntimeError, SeenContainer},
    engine_view::{ContainerCheck, ContainerList, EngineView},
    image::Images,
    lifecycle::{self, Goal, Next, Situation},
    probe::{ProbeResult, ProbeRun},
    record::{Ending, Record},
};

/// The state that survives a restart of the agent.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Checkpoint {
    pub assignments: Assignments,
    pub records: BTreeMap<InstanceId, Record>,
}

/// The stored form is MessagePack with named fields. Its code is large, and is compiled only here.
impl Checkpoint {
    /// # Errors
    /// Never for the values of this version.
    pub fn to_bytes(&self) -> Result<Vec<u8>, rmp_serde::encode::Error> {
        rmp_serde::to_vec_named(self)
    }

    /// # Errors
    /// The bytes are not a checkpoint that this version can read.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, rmp_serde::decode::Error> {
        rmp_serde::from_slice(bytes)
    }
}

/// Everything that an agent's decisions are based on.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeState {
    assignments: Assignments,
    records: BTreeMap<InstanceId, Record>,
    seen: EngineView,
    images: Images,
    /// Instances with a step in flight.
    busy: BTreeSet<InstanceId>,
    /// No master can be reached.
    is_alone: bool,
    /// Node-level problems of services that do not affect the health of their instances.
    warnings: BTreeMap<ServiceId, String>,
    /// Instances that `news` returned before and does not return any more.
    forgotten: Vec<InstanceId>,
}

/// The result of one pass.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Plan {
    pub actions: Vec<Action>,
    /// Probes to run. The result of each must be passed to [`NodeState::probed`].
    pub probes: Vec<ProbeRun>,
    /// Reconcile again at this time, unless something happens before.
    pub wake_at: Option<Timestamp>,
    /// Instances whose `news` changed since the last pass.
    pub changed: Vec<InstanceId>,
}

impl NodeState {
    /// Continues from a checkpoint.
    #[must_use]
    pub fn restore(checkpoint: Checkpoint, now: Timestamp) -> Self {
        let Checkpoint { assignments, mut records } = checkpoint;
        let assignments = assignments.remembered();
        for (instance, record) in &mut records {
            record.remember(assignments.get(*instance).map(|assignment| &assignment.restart), now);
        }
        Self { assignments, records, ..Self::default() }
    }

    /// Returns the state that must survive a restart.
    #[must_use]
    pub fn checkpoint(&self) -> Checkpoint {
        Checkpoint { assignments: self.assignments.clone(), records: self.records.clone() }
    }

    #[must_use]
    pub const fn assignments(&self) -> &Assignments {
        &self.assignments
    }

    /// Containers of an instance, lowest attempt first.
    #[must_use]
    pub fn containers(&self, instance: InstanceId) -> &[SeenContainer] {
        self.seen.containers(instance)
    }

    /// Returns how many earlier attempts of an instance were OOM-killed.
    #[must_use]
    pub fn oom_kills(&self, instance: InstanceId) -> u32 {
        self.records.get(&instance).map_or(0, Record::oom_kills)
    }

    /// Returns what to report about an instance; `None` = nothing, or nothing any more.
    #[must_use]
    pub fn news(&self, instance: InstanceId) -> Option<News> {
        let record = self.records.get(&instance)?;
        Some(if record.gone { News::Gone } else { News::Observed(record.observed()) })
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
    pub fn look(&mut self, look: ContainerList) {
        self.seen.absorb(look);
    }

    /// Records the state of one container. After a step, call this before [`Self::finish`].
    pub fn glance(&mut self, glance: ContainerCheck) {
        self.seen.glance(glance);
    }

    /// Records the result of a probe.
    pub fn probed(&mut self, result: ProbeResult, now: Timestamp) {
        let assignment = self.assignments.get(result.instance);
        if let (Some(record), Some(assignment)) = (self.records.get_mut(&result.instance), assignment) {
            record.probing.take(&assignment.container.probes, result, now);
        }
    }

    /// Sets whether all masters are unreachable. Only masters can move an instance that this node cannot run, so
    /// without them the agent keeps retrying.
    pub fn set_alone(&mut self, is_alone: bool) {
        if std::mem::replace(&mut self.is_alone, is_alone) && !is_alone {
            self.records.values_mut().for_each(Record::end_postponement);
        }
    }

    /// Sets node-level warnings for services whose instances are healthy. They are reported with each instance of the
    /// service.
    pub fn set_warnings(&mut self, warnings: BTreeMap<ServiceId, String>) {
        self.warnings = warnings;
    }

    /// Records that the engine is responsive again. Steps that were waiting for it are retried immediately.
    pub fn engine_is_back(&mut self) {
        for record in self.records.values_mut() {
            record.retry.reset();
        }
    }

    /// Records the result of a step.
    pub fn finish(&mut self, finished: Finished, now: Timestamp) {
        let Finished { action, at, outcome, look } = finished;
        let Some(instance) = action.instance() else {
            if let Action::Pull { image } = &action {
                self.finish_pull(image, outcome, now);
            }
            return;
        };
        self.busy.remove(&instance);
        self.seen.touch(at, instance);
        match outcome {
            Ok(success) => self.succeed(&action, at, success),
            Err(error) => self.fail(&action, at, &error, now),
        }
        if let Some(look) = look {
            self.seen.absorb(look);
        }
        let moved = self.has_moved(&action);
        if let Some(record) = self.records.get_mut(&instance) {
            // A postponed instance has its own, longer backoff.
            if moved || now < record.may_begin_at() {
                record.retry.reset();
            } else {
                record.retry.fail(backoff::ENGINE, now);
            }
        }
    }

    fn finish_pull(&mut self, image: &str, outcome: Result<Success, RuntimeError>, now: Timestamp) {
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
            let gives_up = record.phase() == Phase::Pulling && !self.is_alone;
            if let Some(reason) = given_up.as_deref().filter(|_| gives_up) {
                record.reject(reason, now);
            }
        }
    }

    fn succeed(&mut self, action: &Action, at: crate::Sequence, success: Success) {
        match (action, success) {
            (Action::Create { assignment, attempt, .. }, Success::Created(id)) => {
                self.images.present(&assignment.container.image);
                let (instance, attempt) = (assignment.instance, *attempt);
                if let Some(record) = self.records.get_mut(&instance) {
                    record.container_made(&id);
                }
                let container = SeenContainer {
                    id,
                    instance,
                    attempt,
                    // Filled in by the next inspection.
                    image: String::new(),
                    status: ContainerStatus::Created,
                    address: None,
                    ports: Vec::new(),
                };
                self.seen.add(at, container);
            }
            (Action::Remove { instance, container }, _) => self.seen.remove(at, *instance, container),
            // The inspection that accompanies the result shows the effect of these actions.
            (Action::Pull { .. } | Action::Create { .. } | Action::Start { .. } | Action::Stop { .. }, _) => {
            }
        }
    }

    fn fail(&mut self, action: &Action, at: crate::Sequence, error: &RuntimeError, now: Timestamp) {
        let Some(record) = action.instance().and_then(|instance| self.records.get_mut(&instance)) else {
            return;
        };
        match (action, error) {
            // A start requested by an earlier run of the agent came first.
            (Action::Start { instance, container }, _) if self.seen.runs(*instance, container) => {}
            // Nothing is known to have happened: retry later.
            (_, RuntimeError::Unavailable(_) | RuntimeError::MissingFile(_)) => {
                record.set_obstacle(&error.to_string(), now);
            }
            (Action::Create { assignment, .. }, RuntimeError::Image { reason, .. }) => {
                self.images.missing(&assignment.container.image, reason, now);
            }
            // The cause may be a port that the last attempt had and that is in use now. Retry once, with any port.
            (Action::Start { instance, container }, RuntimeError::Rejected(_))
                if !record.exposed().is_empty() =>
            {
                record.show_exposed(Vec::new(), now);
                record.remake();
                self.seen.remove(at, *instance, container);
            }
            (Action::Create { .. } | Action::Start { .. }, RuntimeError::Rejected(reason))
                if self.is_alone =>
            {
                record.postpone(reason, now);
                // The runtime has removed the container that could not start.
                if let Action::Start { instance, container } = action {
                    record.remake();
                    self.seen.remove(at, *instance, container);
                }
            }
            (Action::Create { .. } | Action::Start { .. }, RuntimeError::Rejected(reason)) => {
                record.reject(reason, now);
            }
            (
                Action::Start { instance, container }
                | Action::Stop { instance, container, .. }
                | Action::Remove { instance, container },
                RuntimeError::NotFound(_),
            ) => self.seen.remove(at, *instance, container),
            (Action::Create { .. } | Action::Start { .. }, _) => {
                record.ending = Some(Ending::failed(error.to_string()));
            }
            (Action::Stop { .. } | Action::Remove { .. } | Action::Pull { .. }, _) => {
                record.set_obstacle(&error.to_string(), now);
            }
        }
    }

    /// Whether the step had an effect, so that the next decision will be a different one.
    fn has_moved(&self, action: &Action) -> bool {
        let status = |instance: &InstanceId, id: &str| {
            let containers = self.seen.containers(*instance);
            containers.iter().find(|container| container.id == id).map(|container| &container.status)
        };
        match action {
            Action::Pull { .. } => true,
            Action::Create { assignment, attempt, .. } => {
                let containers = self.seen.containers(assignment.instance);
                let record = self.records.get(&assignment.instance);
                containers.iter().any(|container| container.attempt == *attempt)
                    || record.is_none_or(|record| record.ending.is_some() || record.phase().is_terminal())
                    || self.images.is_missing(&assignment.container.image)
            }
            Action::Start { instance, container } => {
                let record = self.records.get(instance);
                status(instance, container) != Some(&ContainerStatus::Created)
                    || record.is_none_or(|record| record.ending.is_some() || record.phase().is_terminal())
            }
            Action::Stop { instance, container, .. } => {
                !status(instance, container).is_some_and(ContainerStatus::is_running)
            }
            Action::Remove { instance, container } => status(instance, container).is_none(),
        }
    }

    /// Returns everything that must be done now and is not in flight.
    pub fn reconcile(&mut self, now: Timestamp) -> Plan {
        let mut plan = Plan::default();
        if self.seen.is_complete() {
            self.enroll(now);
            let instances: Vec<InstanceId> = self.records.keys().copied().collect();
            for instance in instances {
                self.decide(instance, now, &mut plan);
            }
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
    fn enroll(&mut self, now: Timestamp) {
        for assignment in self.assignments.iter() {
            let record = match self.records.entry(assignment.instance) {
                Entry::Vacant(vacant) => vacant.insert(Record::new(assignment.attempt, now)),
                Entry::Occupied(known) => {
                    let record = known.into_mut();
                    record.adopt(assignment.attempt, now);
                    record
                }
            };
            record.recall(assignment.attempt, &assignment.known, now);
        }
        for (instance, containers) in self.seen.instances() {
            if let Some(highest) = containers.last() {
                self.records.entry(instance).or_insert_with(|| Record::new(highest.attempt, now));
            }
        }
    }

    fn decide(&mut self, instance: InstanceId, now: Timestamp, plan: &mut Plan) {
        let Some(record) = self.records.get_mut(&instance) else { return };
        let assignment = self.assignments.get(instance);
        if let Some(assignment) = assignment {
            record.stop_grace = assignment.container.stop_grace;
            let warning = self.warnings.get(&assignment.service).map(String::as_str);
            record.set_warning(warning.unwrap_or_default(), now);
        }
        let goal = Goal::of(assignment, self.assignments.is_authoritative());
        let probes = assignment.map(|assignment| &assignment.container.probes);
        let containers = self.seen.containers(instance);
        let situation = Situation { goal, probes, containers, is_alone: self.is_alone, now };
        lifecycle::observe(record, &situation);
        let next = match self.busy.contains(&instance) {
            true => Next::Wait(None),
            false => lifecycle::next(record, &situation, |image, anew| self.images.need(image, anew, now)),
        };
        let (probes, next_probe) = lifecycle::probe(record, &situation);
        plan.probes.extend(probes);
        plan.wake_at = earliest(plan.wake_at, next_probe);
        match next {
            Next::Act(action) => {
                self.busy.insert(instance);
                plan.actions.push(action);
            }
            Next::Pull => {
                if let Goal::Run(assignment) = goal {
                    let image = assignment.container.image.clone();
                    self.images.pulling(&image, now);
                    plan.actions.push(Action::Pull { image });
                }
            }
            Next::Wait(until) => plan.wake_at = earliest(plan.wake_at, until),
            Next::Forget => {
                self.records.remove(&instance);
                self.forgotten.push(instance);
            }
        }
    }
}

/// Whether this change can wait for the next report or heartbeat: a step of the same attempt that usually takes
/// milliseconds.
#[must_use]
pub fn is_passing(before: Option<&News>, now: &News) -> bool {
    let News::Observed(now) = now else { return false };
    if !matches!(now.progress.phase, Phase::Assigned | Phase::Creating | Phase::Starting) {
        return false;
    }
    match before {
        None => now.message.is_empty(),
        Some(News::Gone) => false,
        Some(News::Observed(before)) => {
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
    use skein_common::instance::{Observed, Progress};

    use super::*;

    fn at(attempt: u32, phase: Phase, message: &str) -> News {
        let message = message.to_owned();
        News::Observed(Observed {
            message,
            ..Observed::of(Progress { attempt, phase }, Timestamp::default())
        })
    }

    #[test]
    fn only_steps_that_pass_by_themselves_can_wait() {
        use Phase::{Assigned, Creating, Pulling, Ready, Running, Starting, Stopping};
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
            (Some(at(1, Starting, "")), News::Gone, false),
        ] {
            assert_eq!(is_passing(before.as_ref(), &now), can_wait, "{before:?} → {now:?}");
        }
    }
}
