//! The plan under construction: collects the decisions that the planner has made so far.
//!
//! Invariant: a plan has at most [`MAX_PARTS`] parts of each kind, so that its log entry stays small. The next pass
//! plans the remainder.

mod optional;
mod queue;

use std::collections::{BTreeMap, BTreeSet};

use skein_common::{
    InstanceId, NodeId, ServiceId, Timestamp,
    instance::{DesiredState, Instance, Slot},
    node::Node,
    service::{Generation, JobRun},
};
use skein_master_state::{
    command::{
        DependencyRelease, DesiredChange, JobStep, JobVerdict, NewInstance, Plan, ReserveStep, RolloutStep,
        RolloutVerdict, ScheduleStep,
    },
    state::{ClusterState, Service},
    workloads::command_runs::{RunPurpose, StepLaunch},
};

pub use self::queue::explain;
use super::{PlannerOutput, dependencies, image_pulls::ImagePulls, retries, scope::MAX_PARTS};
use crate::{data_placement::PlannedNodes, disruption, service_rollback};

pub(super) struct PlanDraft<'a> {
    pub(super) state: &'a ClusterState,
    pub(super) now: Timestamp,
    pub(super) measured: &'a BTreeMap<NodeId, u16>,
    pub(super) pulls: Option<&'a mut ImagePulls>,
    ids: &'a mut dyn FnMut() -> InstanceId,
    /// The kinds of parts that [`MAX_PARTS`] limits are added through methods.
    pub(super) plan: Plan,
    /// Number of parts that were omitted because of [`MAX_PARTS`].
    pub(super) omitted: usize,
    /// Instances that this plan stops or removes.
    changed: BTreeSet<InstanceId>,
    /// The subset that is abandoned because its node is down or its start hangs.
    lost: BTreeSet<InstanceId>,
    planned: PlannedNodes,
    wake_at: Option<Timestamp>,
    /// Cache of the unmet dependencies of each service.
    awaited: BTreeMap<ServiceId, Option<String>>,
}

impl<'a> PlanDraft<'a> {
    pub(super) fn new(
        state: &'a ClusterState,
        now: Timestamp,
        measured: &'a BTreeMap<NodeId, u16>,
        pulls: Option<&'a mut ImagePulls>,
        ids: &'a mut dyn FnMut() -> InstanceId,
    ) -> Self {
        Self {
            state,
            now,
            measured,
            pulls,
            ids,
            plan: Plan::default(),
            omitted: 0,
            changed: BTreeSet::new(),
            lost: BTreeSet::new(),
            planned: PlannedNodes::new(),
            wake_at: None,
            awaited: BTreeMap::new(),
        }
    }

    pub(super) fn finish(mut self, backlog: BTreeMap<ServiceId, usize>) -> PlannerOutput {
        // If a move cannot be placed, the running instance continues alone.
        self.plan.create.retain(|new| new.placed.is_some() || new.beside.is_none() || new.moves_to.is_none());
        PlannerOutput { plan: self.plan, wake_at: self.wake_at, backlog, is_truncated: self.omitted > 0 }
    }

    /// Whether this plan stops or abandons the instance.
    pub(super) fn stops_instance(&self, instance: InstanceId) -> bool {
        self.changed.contains(&instance)
    }

    pub(super) fn is_instance_lost(&self, instance: &Instance) -> bool {
        instance.lost || self.lost.contains(&instance.id)
    }

    /// Whether the instance is lost, and its slot waits for it instead of starting over.
    pub(super) fn is_awaited(&self, instance: &Instance) -> bool {
        self.is_instance_lost(instance) && disruption::waits_for_lost_node(self.state, instance)
    }

    pub(super) fn node_of(&self, instance: &Instance) -> Option<&'a Node> {
        instance.node.and_then(|node| self.state.node(node)).map(AsRef::as_ref)
    }

    pub(super) fn conclude(
        &mut self,
        service: ServiceId,
        of: Generation,
        verdict: RolloutVerdict,
        reason: String,
    ) {
        let step = RolloutStep { service, generation: of, verdict, reason };
        self.plan.rollouts.push(service_rollback::verdict(self.state, step));
    }

    pub(super) fn judge_job(&mut self, job: &Service, run: &JobRun, verdict: JobVerdict, reason: String) {
        self.plan.jobs.push(JobStep { service: job.id, generation: run.generation, verdict, reason });
    }

    /// Adds a due time of a schedule to the plan.
    pub(super) fn due(&mut self, owner: &Service, due: Timestamp, passed: u32, late: bool) {
        if self.is_full(self.plan.schedules.len()) {
            return;
        }
        // Service ids are random like instance ids, so the same generator serves both.
        let run = ServiceId::from_random((self.ids)().get());
        let drawn_from = owner.modified_revision;
        self.plan.schedules.push(ScheduleStep { owner: owner.id, drawn_from, due, passed, late, run });
    }

    pub(super) fn launch_step(&mut self, service: ServiceId, purpose: RunPurpose) {
        if !self.is_full(self.plan.steps.len()) {
            let run = ServiceId::from_random((self.ids)().get());
            self.plan.steps.push(StepLaunch { service, purpose, run });
        }
    }

    /// What the first instances of the service's generation still wait for. When nothing is missing, the plan releases
    /// the service, and the same plan places the instances.
    pub(super) fn release_or_missing(&mut self, service: &Service) -> Option<String> {
        if !service.is_waiting() {
            return None;
        }
        if !self.awaited.contains_key(&service.id) {
            let missing = dependencies::missing(self.state, service)
                .or_else(|| dependencies::awaited_step(service).map(|step| format!("waiting for {step}")));
            if missing.is_none() {
                let generation = service.generation;
                self.plan.released.push(DependencyRelease { service: service.id, generation });
            }
            self.awaited.insert(service.id, missing);
        }
        self.awaited.get(&service.id)?.clone()
    }

    /// Assigns an address to a service that has none, because all were taken, as soon as one is free.
    pub(super) fn assign_address(&mut self, service: &Service) {
        let lacks = service.address.is_none() && !self.is_full(self.plan.addresses.len());
        if lacks && self.state.address_for(service).is_some() {
            self.plan.addresses.push(service.id);
        }
    }

    /// A deployment can take a pruned service back before this plan is applied, and its instances then stay.
    pub(super) fn note_retired(&mut self, service: &Service) {
        let state = self.state;
        if !service.spec.stack().is_empty()
            && state.instances_of(service.id).any(|one| self.changed.contains(&one.id))
        {
            self.plan.retired.push(service.id);
        }
    }

    /// `beside`: the instance of the slot that continues until the new one is Ready.
    pub(super) fn create(
        &mut self,
        service: &Service,
        (slot, generation): (Slot, Generation),
        retry: retries::SlotRetry,
        beside: Option<InstanceId>,
    ) {
        if self.is_full(self.plan.create.len()) {
            return;
        }
        self.plan.create.push(NewInstance {
            id: (self.ids)(),
            service: service.id,
            slot,
            generation,
            placed: None,
            devices: Vec::new(),
            not_before: retry.not_before,
            failures: retry.failures,
            beside,
            moves_to: retry.moves_to,
            explanation: retry.explanation,
        });
    }

    /// Does nothing if the instance already has this desired state.
    pub(super) fn set_desired(&mut self, instance: &Instance, desired: DesiredState, reason: &str) {
        if instance.desired < desired && !self.is_full(self.plan.desire.len()) {
            self.changed.insert(instance.id);
            let (instance, reason) = (instance.id, reason.to_owned());
            self.plan.desire.push(DesiredChange { instance, desired, lost: false, only_live: false, reason });
        }
    }

    pub(super) fn change_reserve(&mut self, instance: InstanceId, step: ReserveStep) {
        if !self.is_full(self.plan.reserves.len()) {
            self.plan.reserves.push((instance, step));
        }
    }

    /// Stops the instance, unless it has terminated by the time the plan is applied.
    pub(super) fn evict(&mut self, instance: &Instance, reason: String) {
        if !self.stops_instance(instance.id) && !self.is_full(self.plan.desire.len()) {
            self.changed.insert(instance.id);
            let (instance, desired) = (instance.id, DesiredState::Stop);
            self.plan.desire.push(DesiredChange { instance, desired, lost: false, only_live: true, reason });
        }
    }

    /// Frees the slot of an instance whose start has stalled, unless it has started by the time the plan is applied.
    pub(super) fn write_off(&mut self, instance: &Instance, reason: String) {
        if !self.is_full(self.plan.desire.len()) {
            self.changed.insert(instance.id);
            self.lost.insert(instance.id);
            let (instance, desired) = (instance.id, DesiredState::Remove);
            self.plan.desire.push(DesiredChange { instance, desired, lost: true, only_live: true, reason });
        }
    }

    /// Frees the slot of an instance whose node is down. The state machine stops it once it is replaced.
    pub(super) fn mark_lost(&mut self, instance: &Instance, reason: String) {
        if !instance.lost && !self.is_full(self.plan.desire.len()) {
            self.changed.insert(instance.id);
            self.lost.insert(instance.id);
            let service = self.state.service(instance.service);
            let may_return = instance.is_live() && service.is_some_and(|one| !self.state.is_retired(one));
            let desired = if may_return { DesiredState::Run } else { DesiredState::Remove };
            let instance = instance.id;
            self.plan.desire.push(DesiredChange { instance, desired, lost: true, only_live: false, reason });
        }
    }

    /// Whether this plan creates or stops instances.
    pub(super) fn is_busy(&self) -> bool {
        !self.plan.create.is_empty() || !self.plan.desire.is_empty()
    }

    /// Whether the plan has reached its size limit. If so, the caller omits its part.
    fn is_full(&mut self, parts: usize) -> bool {
        let full = parts >= MAX_PARTS;
        self.omitted += usize::from(full);
        full
    }

    /// Whether `due` is still to come. If so, the planner is woken then.
    pub(super) fn waits_until(&mut self, due: Timestamp) -> bool {
        if due > self.now {
            self.wake(due);
        }
        due > self.now
    }

    pub(super) fn wake(&mut self, at: Timestamp) {
        self.wake_at = Some(self.wake_at.map_or(at, |known| known.min(at)));
    }
}
