//! Decides which pending instances are placed and in what order, and explains why the others remain pending.
//!
//! Invariant: an instance is placed only when no other instance of its slot can still be running elsewhere, except the
//! one that it starts alongside.
//!
//! See `scheduler` for node selection, and `slots`, `rollout` and `job` for which instances should exist.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use skein_common::{
    InstanceId, NodeId, Revision, ServiceId, Timestamp,
    cause::recorded::PREEMPTED,
    instance::{DesiredState, Instance, InstancePhase, Slot},
    service::{ConcurrencyPolicy, Generation, ServiceMode, ServiceSpec, UpdateOrder},
};
use skein_master_state::{
    command::{PendingExplanation, Placement},
    state::{ClusterState, Hold, Service},
    storage::volume_backups::StopCause,
};

use super::{
    super::{PlanScope, retry_pending::RetryFilter},
    PlanDraft,
    optional::OptionalWork,
};
use crate::{
    data_placement::{
        DataPin, PlannedNodes, Replica, has_project_data, keeps_replicas_together, proxy_backends,
    },
    disruption, mirrors,
    node_loss::reserve_for_stopped,
    scheduler::{
        BACKOFF_TRUST, MoveTarget, NodeAllocation, PlacementExplanation, PlacementGroup, PlacementItem,
        Preemption, Scheduler, VOLUMES_ARE_ON,
    },
};

/// The end of another service's container does not retry this one.
const SHARER_RECHECK: Duration = Duration::from_secs(2);
const WAITS_FOR_PREDECESSOR: &str = "waiting for its predecessor to stop";

/// An instance that needs a node, from the state or created by this plan.
#[derive(Clone, Copy)]
struct QueuedInstance {
    /// Its position among the instances that this plan creates; `None` = it is from the state.
    created: Option<usize>,
    instance: InstanceId,
    service: ServiceId,
    generation: Generation,
    slot: Slot,
    /// Position in the queue. Instances that this plan creates come last.
    since: Revision,
    not_before: Timestamp,
    /// The instance that it starts alongside.
    beside: Option<InstanceId>,
    moves_to: Option<NodeId>,
}

/// The pending instances of one service and generation.
struct PendingGroup<'a> {
    service: ServiceId,
    spec: &'a ServiceSpec,
    priority: u8,
    /// Placement is attempted even if the scheduler's quick check finds no suitable node.
    is_sure: bool,
    waiting: Vec<QueuedInstance>,
}

impl QueuedInstance {
    fn of(instance: &Instance) -> Self {
        Self {
            created: None,
            instance: instance.id,
            service: instance.service,
            generation: instance.generation,
            slot: instance.slot,
            since: instance.created_revision,
            not_before: instance.not_before,
            beside: instance.beside,
            moves_to: instance.moves_to,
        }
    }

    fn replica<'a>(&self, state: &'a ClusterState) -> Option<Replica<'a>> {
        Some(Replica { state, service: state.service(self.service)?, slot: self.slot })
    }

    fn pin(&self, state: &ClusterState, planned: &PlannedNodes, now: Timestamp) -> Option<DataPin> {
        self.replica(state)?.pin(self.generation, planned, now)
    }

    const fn moves_alongside(&self) -> bool {
        self.moves_to.is_some() && self.beside.is_some()
    }

    fn joins_first_replica(&self, spec: &ServiceSpec) -> bool {
        self.slot != Slot::Number(1) && keeps_replicas_together(spec)
    }

    /// What the scheduler needs to know about the instance.
    fn item(&self, state: &ClusterState, planned: &PlannedNodes, now: Timestamp) -> PlacementItem {
        let follows = state.spec(self.service, self.generation).is_some_and(|spec| spec.has_local_volumes());
        let data_node = self.pin(state, planned, now).map(|pin| pin.node);
        let pinned = match self.slot {
            Slot::Number(_) => data_node,
            Slot::Node(node) => Some(node),
        };
        let service = state.service(self.service);
        let former_copies = match service.filter(|_| follows) {
            Some(service) if pinned.is_none() => state.volumes().stale_copies(service, self.slot),
            Some(service) => state.volumes().former_copies(service.id, self.slot),
            None => BTreeSet::new(),
        };
        let others = state.instances_in(self.service, self.slot).filter(|other| other.has_failed());
        let mut failed: Vec<_> =
            others.filter(|other| now.since(other.observed.at) < BACKOFF_TRUST).collect();
        failed.sort_by_key(|other| (other.created_revision, other.id));
        let failed_on: Vec<_> = failed.into_iter().filter_map(|other| other.node).collect();
        let follows_data = data_node.is_some();
        let is_first = pinned.is_none() && self.slot == Slot::Number(1);
        let leads =
            |one: &Replica<'_>| follows || (has_project_data(&one.service.spec) && failed_on.is_empty());
        let first = self.replica(state).filter(|one| is_first && leads(one));
        let common = first.and_then(|one| one.node_for_group(planned, now));
        let bound = common.map(|to| MoveTarget { to, from: None });
        PlacementItem {
            pinned,
            bound,
            follows_data,
            former_copies,
            failed_on,
            prefers_permanent: service.is_some_and(|one| disruption::prefers_permanent_node(one)),
            ..PlacementItem::new(self.instance)
        }
    }
}

/// How the scheduler would decide now about a placed or pending instance, as if it did not exist yet. `None` = its spec
/// no longer exists.
pub fn explain(
    state: &ClusterState,
    instance: &Instance,
    measured: &BTreeMap<NodeId, u16>,
    nodes: usize,
) -> Option<PlacementExplanation> {
    let spec = state.spec_of(instance)?;
    let others = state.without(instance.id);
    let mut item = QueuedInstance::of(instance).item(&others, &PlannedNodes::new(), state.time());
    if instance.node.is_none() && item.pinned.is_none() {
        item.required_memory =
            OptionalWork::of(&others, instance.service).required_memory(instance.slot, false);
    }
    let items = vec![item];
    let group = PlacementGroup { service: instance.service, items, spec };
    Some(Scheduler::new(&others).with_measured(measured).explain(&group, nodes))
}

impl<'a> PlanDraft<'a> {
    /// Places the pending instances that may now fit: highest priority first, then oldest first. An instance that does
    /// not fit may preempt others.
    pub(in crate::orchestrator) fn schedule(&mut self, scope: &PlanScope) {
        let chances = RetryFilter::of(self.state, scope);
        let mut groups = self.waiting(&chances);
        for group in &mut groups {
            group.waiting.retain(|waiting| self.may_be_placed(waiting));
        }
        groups.retain(|group| !group.waiting.is_empty());
        if groups.is_empty() {
            return;
        }
        let mut scheduler = Scheduler::new(self.state)
            .with_measured(self.measured)
            .without(&self.changed)
            .sparing(disruption::is_spared_from_preemption);
        reserve_for_stopped(self.state, &mut scheduler, StopCause::is_under_way);
        let near = scheduler.near(&chances.nodes);
        groups.retain(|group| group.is_sure || scheduler.may_take(group.service, group.spec, &near));
        groups.sort_by_cached_key(|group| {
            // A replica can use another node, unless its service is global or its volumes exist already.
            let is_new =
                |one: &QueuedInstance| self.state.volumes().pinned_node(one.service, one.slot).is_none();
            let since = group.waiting.iter().map(|waiting| waiting.since).min();
            (Reverse(group.priority), !group.spec.mode.is_per_node(), group.waiting.iter().all(is_new), since)
        });
        self.place_groups(&mut scheduler, groups);
    }

    /// Places only the instances of this plan. They never start, so they wait only for backups and restores.
    pub(in crate::orchestrator) fn schedule_unstarted(&mut self) {
        let mut groups = self.waiting(&RetryFilter::of(self.state, &PlanScope::All));
        groups.retain(|group| self.plan.create.iter().any(|new| new.service == group.service));
        for waiting in groups.iter().flat_map(|group| &group.waiting) {
            if let Some(cause) = self.volume_task(waiting) {
                self.plan.create.iter_mut().for_each(|new| new.explanation = cause.to_string());
                return;
            }
        }
        self.place_groups(&mut Scheduler::new(self.state), groups);
    }

    fn place_groups(&mut self, scheduler: &mut Scheduler<'a>, groups: Vec<PendingGroup<'a>>) {
        for mut group in groups {
            // The first replica chooses the node for the others.
            if group.waiting.len() > 1 && !group.spec.job.gang && keeps_replicas_together(group.spec) {
                group.waiting.sort_by_key(|waiting| waiting.slot);
                let waiting = vec![group.waiting.remove(0)];
                self.place(scheduler, &PendingGroup { waiting, ..group });
            }
            self.place(scheduler, &group);
        }
    }

    /// Pending instances from the state and from this plan, except those that cannot currently be placed.
    fn waiting(&self, chances: &RetryFilter<'_>) -> Vec<PendingGroup<'a>> {
        let known = self.state.pending().filter(|instance| !self.stops_instance(instance.id));
        let known = known.map(|instance| QueuedInstance::of(instance));
        let created = self.plan.create.iter().enumerate().map(|(position, new)| QueuedInstance {
            created: Some(position),
            instance: new.id,
            service: new.service,
            generation: new.generation,
            slot: new.slot,
            since: Revision(u64::MAX),
            not_before: new.not_before,
            beside: new.beside,
            moves_to: new.moves_to,
        });
        let mut groups: BTreeMap<(ServiceId, Generation), Option<PendingGroup<'a>>> = BTreeMap::new();
        for waiting in known.chain(created) {
            let key = (waiting.service, waiting.generation);
            let group = groups.entry(key).or_insert_with(|| self.pending_group(chances, key));
            if let Some(group) = group {
                group.waiting.push(waiting);
            }
        }
        groups.into_values().flatten().collect()
    }

    /// `None` = the instances cannot currently be placed.
    fn pending_group(
        &self,
        chances: &RetryFilter<'_>,
        (service, generation): (ServiceId, Generation),
    ) -> Option<PendingGroup<'a>> {
        let spec = self.state.spec(service, generation)?.as_ref();
        // From the latest spec of the service.
        let priority = self.state.service(service).map_or(0, |service| service.spec.placement.priority);
        let is_sure = chances.has_good_prospect(service, spec, priority);
        (is_sure || !chances.nodes.is_empty()).then(|| PendingGroup {
            service,
            spec,
            priority,
            is_sure,
            waiting: Vec::new(),
        })
    }

    /// Whether the instance's backoff has expired, and nothing from its slot or from the run that it replaces can still
    /// be running.
    fn may_be_placed(&mut self, waiting: &QueuedInstance) -> bool {
        if self.waits_until(waiting.not_before) {
            return false;
        }
        let state = self.state;
        let run = state.service(waiting.service);
        let (mut awaited, mut volume_task) = (None, None);
        for hold in
            run.iter().flat_map(|service| state.placement_holds(service, waiting.slot, waiting.generation))
        {
            match hold {
                // This plan may end the wait.
                Hold::Waiting(_) => awaited = run,
                Hold::Volumes(cause) => volume_task = Some(cause),
                Hold::Retired | Hold::Stopped(_) | Hold::Finished => return false,
            }
        }
        if let Some(missing) = awaited.and_then(|service| self.release_or_missing(service)) {
            self.explain(waiting, &missing);
            return false;
        }
        // A job that this plan finishes starts no instances.
        if self.plan.jobs.iter().any(|step| step.service == waiting.service) {
            return false;
        }
        // A run would find the lost host paths and volumes of its owner empty.
        let owner = run.filter(|run| run.spec.data_mounts().next().is_some()).and_then(|run| run.owner);
        let owner = owner.filter(|id| state.volumes().lacks_data(*id, waiting.slot));
        let volume_task = volume_task.or_else(|| state.volumes().stopped_for(owner?, waiting.slot));
        let earlier = run.and_then(|run| replaced_run(state, run));
        let cause = earlier.map(|earlier| format!("waiting for {earlier} to stop"));
        let cause = cause
            .or_else(|| Some(volume_task.or_else(|| self.volume_task_of_sharer(waiting))?.to_string()))
            .or_else(|| mirrors::wait(state, state.spec(waiting.service, waiting.generation)?));
        if let Some(text) = cause {
            self.explain(waiting, &text);
            return false;
        }
        if waiting.replica(self.state).is_some_and(Replica::awaits_sharer) {
            self.explain(waiting, "waiting for a service that shares its volumes to stop");
            self.wake(self.now + SHARER_RECHECK);
            return false;
        }
        if let Some(text) = self.wait_for_lost_run(waiting) {
            self.explain(waiting, &text);
            return false;
        }
        if let Some(writer) =
            run.and_then(|run| disruption::LostWriter::of(state, run, waiting.slot, self.now))
        {
            self.explain(waiting, &writer.describe());
            writer.until.into_iter().for_each(|until| self.wake(until));
            return false;
        }
        self.is_vacated(waiting)
    }

    /// Whether every predecessor has stopped, except the one that the instance starts `beside`.
    fn is_vacated(&mut self, waiting: &QueuedInstance) -> bool {
        // After a scale-down, the predecessor of the only replica can have any number.
        let others = self.state.service(waiting.service).filter(|run| {
            let spec = &run.spec;
            spec.replicas() == Some(1)
                && spec.autoscale.is_none()
                && spec.update.order != UpdateOrder::StartFirst
        });
        let others =
            others.into_iter().flat_map(|run| self.state.instances_of(run.id)).filter(|one| !one.is_live());
        let vacating = self
            .state
            .instances_in(waiting.service, waiting.slot)
            .chain(others)
            .filter(|other| other.id != waiting.instance && Some(other.id) != waiting.beside)
            .any(|other| other.occupies().is_some() && !self.is_instance_lost(other));
        if vacating {
            self.explain(waiting, WAITS_FOR_PREDECESSOR);
        }
        !vacating
    }

    /// Describes the wait for a lost predecessor whose work the instance must not repeat.
    fn wait_for_lost_run(&self, waiting: &QueuedInstance) -> Option<String> {
        let state = self.state;
        let is_same_work = |old: &Instance| disruption::is_repeated_by(state, old, waiting.generation);
        let mut earlier = state.instances_in(waiting.service, waiting.slot);
        let node = state.node_name(earlier.find(|old| self.is_awaited(old) && is_same_work(old))?.node?);
        Some(format!(
            "waiting for node {node}, because it may have started there and must not run twice; to run it again, drain or remove the node"
        ))
    }

    /// Whether the pending instance waits for a backup or restore in progress, or now fits on the node with its data.
    /// The end of that wait is not recorded, so the instance's age does not show a lack of capacity.
    pub(in crate::orchestrator) fn is_returning_to_data(&self, pending: &Instance) -> bool {
        let waiting = QueuedInstance::of(pending);
        if let Some(cause) = self.volume_task(&waiting) {
            return cause.is_under_way();
        }
        self.state.spec_of(pending).is_some_and(|spec| !waiting.joins_first_replica(spec))
            && waiting.pin(self.state, &self.planned, self.now).is_some()
            && self.wait_for_lost_run(&waiting).is_none()
            && self.node_after(pending, pending.generation).is_some()
    }

    fn volume_task(&self, waiting: &QueuedInstance) -> Option<&'a StopCause> {
        let own = self.state.volumes().stopped_for(waiting.service, waiting.slot);
        own.or_else(|| self.volume_task_of_sharer(waiting))
    }

    /// The backup or restore for which another user of the instance's volumes is stopped.
    fn volume_task_of_sharer(&self, waiting: &QueuedInstance) -> Option<&'a StopCause> {
        let state = self.state;
        let service = state.service(waiting.service).filter(|service| service.spec.has_local_volumes())?;
        let own = state.volumes().volume_names(service, waiting.slot);
        let node = state.volumes().data_node(service.id, waiting.slot);
        let volumes = state.volumes();
        volumes.stopped_slots().filter(|(.., cause)| cause.is_under_way()).find_map(|(id, slot, cause)| {
            let origin = volumes.data_node(id, slot);
            let shares = volumes.volume_names(state.service(id)?, slot).iter().any(|name| own.contains(name));
            let is_there = || match node {
                Some(_) => node == origin,
                None if slot == waiting.slot || has_project_data(&service.spec) => true,
                None => self.may_start_on(waiting, [origin, cause.destination()]),
            };
            (shares && is_there()).then_some(cause)
        })
    }

    /// Outside projects, replicas with different numbers use the same volume only if they are on the same node.
    fn may_start_on(&self, waiting: &QueuedInstance, nodes: [Option<NodeId>; 2]) -> bool {
        let pin = waiting.pin(self.state, &self.planned, self.now);
        let mut nodes = nodes.into_iter().flatten().filter_map(|id| self.state.node(id));
        nodes.any(|node| pin.map_or_else(|| node.takes_instances(), |pin| pin.node == node.id))
    }

    fn place(&mut self, scheduler: &mut Scheduler<'a>, crowd: &PendingGroup<'a>) {
        let PendingGroup { service, spec, waiting: group, .. } = crowd;
        let grouped = |items| PlacementGroup { service: *service, items, spec };
        if spec.job.gang && spec.mode.is_job() {
            let items = grouped(group.iter().map(|waiting| self.item(waiting)).collect());
            return self.place_gang(scheduler, group, &items);
        }
        let mut work = OptionalWork::of(self.state, *service);
        let mut by_memory = BTreeMap::<u64, (Vec<_>, Vec<_>)>::new();
        for waiting in group {
            let (item, replaces) = (self.item(waiting), waiting.beside);
            let required = work.required_memory(waiting.slot, waiting.moves_alongside());
            // No other node could take a replica that returns to its data, unless the first one already serves it.
            let is_extra = waiting.joins_first_replica(spec);
            let required_memory = if item.pinned.is_some() && !is_extra { 0 } else { required };
            let (queued, items) = by_memory.entry(required_memory).or_default();
            queued.push(*waiting);
            items.push(PlacementItem { required_memory, replaces, ..item });
        }
        for (queued, items) in by_memory.into_values() {
            self.place_each(scheduler, &queued, &grouped(items));
        }
    }

    fn place_each(
        &mut self,
        scheduler: &mut Scheduler<'a>,
        group: &[QueuedInstance],
        items: &PlacementGroup<'a>,
    ) {
        let PlacementGroup { service, spec, .. } = items;
        let has_data = spec.has_local_volumes() || has_project_data(spec);
        let decisions = scheduler.place(items);
        let (mut unplaced, mut pinned) = (0, Vec::new());
        for ((waiting, item), decision) in group.iter().zip(&items.items).zip(decisions) {
            match decision {
                Ok(placed) => {
                    self.planned.extend(has_data.then_some(((*service, waiting.slot), placed.node)));
                    self.assign(waiting, placed);
                }
                Err(mut explanation) => {
                    if item.follows_data && item.pinned == proxy_backends::tied_node(self.state, spec) {
                        explanation = explanation.replace(VOLUMES_ARE_ON, "its proxy is on ");
                    }
                    if item.follows_data
                        && let Some(DataPin { until: Some(until), .. }) =
                            waiting.pin(self.state, &self.planned, self.now)
                    {
                        explanation += &format!("; it starts elsewhere without them at {until}");
                        self.wake(until);
                    }
                    if item.pinned.is_none() && self.state.is_pool_budget_reached() {
                        explanation += "; pools.max_hourly_cost allows no more nodes";
                    }
                    self.explain(waiting, &explanation);
                    // A move that starts first is dropped, so nothing would use the capacity of its victims.
                    if waiting.moves_alongside() {
                        continue;
                    }
                    // Preemption may choose any node, including one with a stale copy of the volumes.
                    unplaced += usize::from(item.pinned.is_none() && item.former_copies.is_empty());
                    pinned.extend(item.pinned);
                }
            }
        }
        if unplaced > 0 {
            self.evict_victims(scheduler.preempt(items, unplaced), items.spec);
        }
        if !pinned.is_empty() {
            self.evict_victims(scheduler.preempt_on(items, &pinned), items.spec);
        }
    }

    /// Places all pending instances of a job, or none. The job waits until its gang is complete.
    fn place_gang(
        &mut self,
        scheduler: &mut Scheduler<'a>,
        group: &[QueuedInstance],
        items: &PlacementGroup<'a>,
    ) {
        let missing = self.missing_of_gang(group, items.spec);
        if missing > 0 {
            let text = format!("waiting for {missing} more instances in its gang");
            return group.iter().for_each(|waiting| self.explain(waiting, &text));
        }
        if self.is_full(self.plan.place.len() + group.len() - 1) {
            return;
        }
        match scheduler.place_all(items) {
            Ok(placed) => {
                group.iter().zip(placed).for_each(|(waiting, placed)| self.assign(waiting, placed));
                self.plan.gangs.push(group.iter().map(|waiting| waiting.instance).collect());
            }
            Err(unfit) => {
                let (fit, all) = (unfit.fit, group.len());
                let text = format!(
                    "the gang needs capacity for all {all} instances, but only {fit} would fit: {}",
                    unfit.explanation
                );
                group.iter().for_each(|waiting| self.explain(waiting, &text));
                self.evict_victims(unfit.preemptions, items.spec);
            }
        }
    }

    /// Number of slots of the job that are neither pending here, nor running, nor done. They are not created yet, or
    /// wait for their backoff.
    fn missing_of_gang(&self, group: &[QueuedInstance], spec: &ServiceSpec) -> usize {
        let (Some(first), ServiceMode::Job { completions, .. }) = (group.first(), spec.mode) else {
            return 0;
        };
        let Some(service) = self.state.service(first.service) else { return 0 };
        let records = self.state.instances_of(first.service);
        let begun = records
            .filter(|i| i.generation == first.generation && i.node.is_some() && !self.is_instance_lost(i));
        let mut slots: BTreeSet<Slot> =
            begun.filter(|i| i.desired == DesiredState::Run && !i.has_failed()).map(|i| i.slot).collect();
        slots.extend(service.job.iter().flat_map(|run| &run.done).map(|slot| Slot::Number(*slot)));
        slots.extend(group.iter().map(|waiting| waiting.slot));
        usize::try_from(completions).unwrap_or(usize::MAX).saturating_sub(slots.len())
    }

    /// Stops the victims. A later pass uses the freed capacity once they have stopped.
    fn evict_victims(&mut self, preemptions: Vec<Preemption>, spec: &ServiceSpec) {
        let victims = preemptions.into_iter().flat_map(|preemption| preemption.victims);
        for victim in victims.filter_map(|victim| self.state.instance(victim)) {
            let name = self.state.name_for_readers_of(victim.service, spec);
            self.evict(victim, format!("{PREEMPTED}{name} of priority {}", spec.placement.priority));
        }
    }

    fn item(&self, waiting: &QueuedInstance) -> PlacementItem {
        let QueuedInstance { moves_to, beside, .. } = *waiting;
        let bound =
            moves_to.map(|to| MoveTarget { to, from: beside.and_then(|old| self.state.instance(old)?.node) });
        let item = waiting.item(self.state, &self.planned, self.now);
        if moves_to.is_none()
            && beside.is_none()
            && let Some(kept) = self.node_with_container(waiting, &item)
        {
            return PlacementItem { bound: Some(kept), ..item };
        }
        if item.follows_data || item.bound.is_some() {
            return item;
        }
        let pulled =
            self.pulls.as_ref().and_then(|pulls| pulls.targets.get(&(waiting.service, waiting.slot)));
        let pulled = pulled.filter(|node| item.pinned.is_none() && !item.former_copies.contains(node));
        let bound = bound.or(pulled.map(|to| MoveTarget { to: *to, from: None }));
        let home = || {
            let to = waiting.replica(self.state)?.preferred_home()?;
            let is_usable = !(item.failed_on.contains(&to) || item.former_copies.contains(&to));
            is_usable.then_some(MoveTarget { to, from: None })
        };
        PlacementItem {
            bound: bound.or_else(|| self.node_with_earlier_files(waiting, &item)).or_else(home),
            ..item
        }
    }

    /// The node with the container in which the instance can continue.
    fn node_with_container(&self, waiting: &QueuedInstance, item: &PlacementItem) -> Option<MoveTarget> {
        let donor = self.state.container_donor(waiting.service, waiting.slot, waiting.generation)?;
        let known = self.state.instance(waiting.instance);
        let is_recreated = known.is_some_and(|one| one.node.is_none() && one.lineage.is_some());
        let to = donor.node.filter(|node| item.pinned.is_none() && !item.former_copies.contains(node))?;
        let has_refused = donor.observed.progress.phase == InstancePhase::Rejected
            || donor.has_failed() && !donor.may_have_container();
        (!is_recreated && !has_refused).then_some(MoveTarget { to, from: None })
    }

    /// Only the node with the earlier project files can find out whether they include data that the new ones lack.
    fn node_with_earlier_files(&self, waiting: &QueuedInstance, item: &PlacementItem) -> Option<MoveTarget> {
        let files = |generation| {
            let volumes = self.state.spec(waiting.service, generation)?.local_volumes();
            Some(Vec::from_iter(volumes.filter_map(|mount| mount.options.files.as_ref())))
                .filter(|all| !all.is_empty())
        };
        let new = files(waiting.generation).filter(|_| item.pinned.is_none())?;
        let placed = self.state.instances_in(waiting.service, waiting.slot).filter(|one| one.node.is_some());
        let last = placed.max_by_key(|one| one.created_revision)?;
        let to = last.node.filter(|node| !item.former_copies.contains(node))?;
        (files(last.generation)? != new).then_some(MoveTarget { to, from: None })
    }

    /// What the scheduler would know about a new instance of this generation in the same slot.
    pub(in crate::orchestrator) fn successor_item(
        &self,
        instance: &Instance,
        generation: Generation,
    ) -> PlacementItem {
        let successor = QueuedInstance { generation, ..QueuedInstance::of(instance) };
        let item = self.item(&successor);
        // The move that brought a placed instance to its node is over.
        let bound = item
            .bound
            .filter(|_| instance.node.is_none())
            .or_else(|| self.node_with_container(&successor, &item));
        PlacementItem { bound: bound.or_else(|| self.node_with_earlier_files(&successor, &item)), ..item }
    }

    /// Where a new instance of this generation would run once this one is gone.
    pub(in crate::orchestrator) fn node_after(
        &self,
        instance: &Instance,
        generation: Generation,
    ) -> Option<NodeId> {
        let (others, spec) =
            (self.state.without(instance.id), self.state.spec(instance.service, generation)?);
        let mut scheduler = Scheduler::new(&others).with_measured(self.measured);
        let item = self.successor_item(instance, generation);
        scheduler.place_one(instance.service, spec, item).ok().map(|placed| placed.node)
    }

    fn assign(&mut self, waiting: &QueuedInstance, placed: NodeAllocation) {
        let NodeAllocation { node, ports, devices } = placed;
        if let Some(new) = waiting.created.and_then(|position| self.plan.create.get_mut(position)) {
            new.placed = Some((node, ports));
            new.devices = devices;
            new.explanation.clear();
        } else if !self.is_full(self.plan.place.len()) {
            self.plan.place.push(Placement { instance: waiting.instance, node, ports, devices });
        }
    }

    fn explain(&mut self, waiting: &QueuedInstance, text: &str) {
        let instance = waiting.instance;
        if let Some(new) = waiting.created.and_then(|position| self.plan.create.get_mut(position)) {
            text.clone_into(&mut new.explanation);
        } else if self.state.instance(instance).is_none_or(|one| one.explanation != text)
            && !self.is_full(self.plan.explain.len())
        {
            self.plan.explain.push(PendingExplanation { instance, text: text.to_owned() });
        }
    }
}

/// The name of a run that was replaced or has failed, has not stopped yet, and must not overlap with this one.
fn replaced_run<'a>(state: &'a ClusterState, run: &Service) -> Option<&'a str> {
    let owner = state.service(run.owner?)?;
    owner.spec.schedule.as_ref().filter(|schedule| schedule.concurrency != ConcurrencyPolicy::Allow)?;
    let mut earlier = state
        .scheduled_runs_of(owner.id)
        .filter(|other| other.id != run.id && (other.deleting || !other.runs_now()));
    let runs = |run: &Service| state.instances_of(run.id).any(|i| i.occupies().is_some() && !i.lost);
    earlier.find(|other| runs(other)).map(|other| other.spec.name.as_str())
}
