//! The leader's autoscaler. One pass over all services that have a policy returns the changes to propose.
//!
//! Invariant: the result is a function of the observations since this master became the leader. Anything that must
//! survive a leader change is replicated (`AutoscaleState`). A missing measurement never reduces the replica count.
//! Memory use grows only with the number of services.
//!
//! See `skein-master-leader` for the controller that runs the passes and proposes their results.

mod forecasts;

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use skein_common::{
    InstanceId, Revision, ServiceId, Timestamp,
    service::{
        AutoscaleMetric, AutoscaleMode, AutoscalePolicy, Generation, MetricTarget, PortPublishing, PortSpec,
        ServiceSpec,
    },
};
use skein_master_state::{
    command::AutoscaleStep,
    scaling::scaling_decision::{
        Burst, DecisionRecord, ForeseenNeed, ProposalSource, ScalingObstacle, ScalingReason,
    },
    sleep,
    state::{ClusterState, Service},
};

use super::{
    Decision, DecisionInput, PredictedDemand, RawRecommendation, ReplicaProposal, ScalingHistory,
    ServiceReading, Signals, decide,
    demand_history::DemandRecorder,
    idle_replicas,
    load_window::{LoadWindow, MeasuredDemand, SHORT},
    observations::Observations,
    proposal, quantity,
    scale_down::{self, ScaleDownDelays},
    service_forecast::ServiceForecast,
    unserved::{ServiceTraffic, UnservedDemand, UnservedProposal},
    usage_window::{self, RequestEvidence, UsageWindow},
};

/// A metric that has been unavailable for this long is reported.
const BROKEN_AFTER: Duration = Duration::from_secs(30);
/// Minimum time between two published forecasts of a service.
const FORESEEN_EVERY: Duration = Duration::from_secs(60);

/// The autoscaler's in-memory state for all services.
#[derive(Debug, Default)]
pub struct Autoscaler {
    services: BTreeMap<ServiceId, TrackedService>,
    pub(super) load: LoadWindow,
    usage: UsageWindow,
    pub(super) recorder: DemandRecorder,
}

/// The autoscaler's in-memory state for one service.
#[derive(Debug)]
pub(super) struct TrackedService {
    memory: ScalingHistory,
    /// Revision of the service at which its changes were last read into the memory.
    seen: Option<Revision>,
    broken_since: Option<Timestamp>,
    foreseen_told: Option<Timestamp>,
    latest: Option<Arc<LatestDecision>>,
    /// The version of the service that `unserved` has observed.
    generation: Option<Generation>,
    unserved: UnservedDemand,
    delays: ScaleDownDelays,
    /// The replicas that got no work in the last pass.
    idle: Vec<InstanceId>,
    pub(super) forecast: ServiceForecast,
}

/// The latest decision for a service, whether or not it was applied.
#[derive(Debug, Clone, PartialEq)]
pub struct LatestDecision {
    pub record: Arc<DecisionRecord>,
    pub foreseen: Option<PredictedDemand>,
    /// How long its instances take to become ready.
    pub start_up: Option<Duration>,
    /// Every balancer has reported its load.
    pub complete: bool,
    /// The instances that get no work, if that is the decision's obstacle.
    pub idle: Vec<InstanceId>,
}

impl Autoscaler {
    /// Restarts all windows from the current data. Called after the clock was changed.
    pub fn reset_windows(&mut self) {
        for watched in self.services.values_mut() {
            watched.seen = None;
            watched.memory.wishes.clear();
            watched.broken_since = None;
            (watched.unserved, watched.delays) = Default::default();
        }
    }

    /// Whether a service has just fallen behind its requests, so that the next pass should follow soon.
    #[must_use]
    pub fn is_alert(&self, now: Timestamp) -> bool {
        self.services.values().any(|watched| watched.unserved.detector.has_just_fallen_behind(now))
    }

    /// The latest decision for a service.
    #[must_use]
    pub fn latest(&self, service: ServiceId) -> Option<Arc<LatestDecision>> {
        self.services.get(&service)?.latest.clone()
    }

    pub(super) fn watched(&mut self) -> &mut BTreeMap<ServiceId, TrackedService> {
        &mut self.services
    }

    pub(super) fn of(&self, service: ServiceId) -> Option<&TrackedService> {
        self.services.get(&service)
    }

    /// One pass over all services with a policy.
    #[must_use]
    pub fn pass(&mut self, state: &ClusterState, seen: &Observations<'_>) -> Vec<AutoscaleStep> {
        let autoscaled = |id| state.service(id).filter(|service| service.is_autoscaled());
        let wanted: BTreeSet<ServiceId> =
            state.services().filter(|service| service.is_autoscaled()).map(|service| service.id).collect();
        self.load.take(seen.now, seen.reports, state.nodes().map(AsRef::as_ref), |id| wanted.contains(&id));
        self.usage.forget_old(seen.now);
        self.services.retain(|id, _| wanted.contains(id));
        let services = wanted.iter().filter_map(|id| autoscaled(*id));
        services.filter_map(|service| self.evaluate_service(state, service, seen)).collect()
    }

    fn evaluate_service(
        &mut self,
        state: &ClusterState,
        service: &Service,
        seen: &Observations<'_>,
    ) -> Option<AutoscaleStep> {
        let Self { services, load, usage, .. } = self;
        let (now, current) = (seen.now, service.spec.replicas()?);
        let stays_awake = sleep::obstacle(state, service).is_some();
        let policy = policy_now(service, stays_awake, now)?;
        let watched = services.entry(service.id).or_insert_with(TrackedService::new);
        watched.sync_from_state(service, current, now);
        watched.forecast.follow(&policy);
        let demand = load.of(service.id);
        let (mut signals, unserved) = watched.measure(state, service, (load, usage), &policy, seen);
        // A node without a recent report may have received requests, and other clients may bypass the balancers.
        let may_be_asked =
            current > 0 && (stays_awake || !load.is_complete() && service.spec.is_load_balanced());
        signals.held = demand.wanted || may_be_asked;
        if !signals.held && sleeps_without_requests(&service.spec) {
            signals.shared.extend(
                policy.targets.iter().map(|target| (target.metric.clone(), ServiceReading::default())),
            );
        }
        for target in &policy.targets {
            if let AutoscaleMetric::External { name, .. } = &target.metric
                && let Some(value_milli) = seen.external.get(&(service.id, name.clone()))
            {
                let shared = ServiceReading { value_milli: *value_milli, recent_milli: None };
                signals.shared.insert(target.metric.clone(), shared);
            }
        }
        let asleep = current == 0 && !service.is_autoscaling_suspended();
        let foreseen = watched.forecast.predicted_demand(&policy, now);
        let mut question = DecisionInput {
            asleep,
            foreseen: foreseen.as_ref(),
            ..DecisionInput::new(&policy, current, &signals, &watched.memory, now)
        };
        let mut decision = decide(&question);
        let fewer = decision.replicas < current || decision.wish.is_some_and(|wish| wish < current);
        let without;
        if fewer && !load.is_complete() && signals.shared.keys().any(AutoscaleMetric::is_traffic) {
            // The load on nodes that have not reported is unknown, so balancer metrics may add instances but not remove
            // any.
            let mut partial = signals.clone();
            partial.shared.retain(|metric| !metric.is_traffic());
            without = partial;
            question.signals = &without;
            decision = decide(&question);
        }
        let (min, is_idle) = (question.effective_min(), !demand.wanted && service.spec.is_load_balanced());
        let unspread = idle_replicas::are_in_vain(&watched.idle, &decision, min)
            .then_some(ScalingObstacle::IdleReplicas);
        decision.obstacle = unspread.or(unserved.obstacle).or(watched.delays.record(&decision, min, is_idle));
        watched.forecast.measure(&decision, signals.ready, now);
        let latest =
            watched.record_latest(&service.spec, decision, &signals, foreseen, load.is_complete(), now);
        let mut step = watched.step_to_replicate(service, &policy, latest, now)?;
        if step.record.replicas < current {
            step.busy = scale_down::busiest(state, service.id, step.record.replicas, load, seen);
        }
        Some(step)
    }
}

/// The effective policy, including a temporary minimum: one that a user has set, or the instance that a rollout or a
/// [`sleep::obstacle`] needs.
fn policy_now(service: &Service, stays_awake: bool, now: Timestamp) -> Option<Cow<'_, AutoscalePolicy>> {
    let policy = service.spec.autoscale_policy()?;
    let floor = service.autoscale.as_ref().and_then(|state| state.floor).filter(|floor| now < floor.until);
    let min =
        floor.map_or(0, |floor| floor.replicas).max((stays_awake || service.is_trying_new_version()).into());
    Some(if min > policy.min {
        Cow::Owned(AutoscalePolicy { min: min.min(policy.max), ..policy.into_owned() })
    } else {
        policy
    })
}

/// With the default target, background CPU usage does not keep a service awake that requests can wake again.
fn sleeps_without_requests(spec: &ServiceSpec) -> bool {
    spec.autoscale.as_ref().is_some_and(|policy| policy.min == 0 && policy.uses_default_target())
        && spec.is_load_balanced()
}

/// The CPU usage of the measured instances, relative to its target.
fn cpu_pressure(question: &DecisionInput<'_>) -> Option<f64> {
    let targets = question.policy.targets.iter();
    let targets =
        targets.filter(|target| matches!(target.metric, AutoscaleMetric::Cpu | AutoscaleMetric::CpuCores));
    let cpu = targets.map(|target| proposal::measured(question, target)).find(|one| one.replicas.is_ok())?;
    Some(quantity::float(cpu.value_milli) / quantity::float(cpu.target_milli.max(1)))
}

fn has_default_target(service: &Service) -> bool {
    service.spec.autoscale.as_ref().is_some_and(|policy| policy.uses_default_target())
}

fn has_latency_target(service: &Service) -> bool {
    let mut targets = service.spec.autoscale.iter().flat_map(|policy| &policy.targets);
    targets.any(|target| target.metric == AutoscaleMetric::LatencyP95)
}

/// Whether the policy relies on the default target or on latency, which do not show how many requests an instance can
/// serve.
fn lacks_capacity_target(service: &Service) -> bool {
    has_default_target(service) || (has_latency_target(service) && !has_capacity_target(service))
}

/// Such a target counts unserved requests itself, and states how many instances they need.
fn has_capacity_target(service: &Service) -> bool {
    service.spec.autoscale.iter().flat_map(|policy| &policy.targets).any(|target| {
        matches!(target.metric, AutoscaleMetric::Requests | AutoscaleMetric::InFlight | AutoscaleMetric::Load)
    })
}

/// Without one, the service's requests are unknown rather than zero.
fn has_balanced_port(state: &ClusterState, service: &Service) -> bool {
    let spec = &service.spec;
    if spec.networking.routed && spec.networking.dnsrr {
        // Clients that use the service's name connect to its instances.
        let is_published =
            |port: &PortSpec| matches!(port.publish, PortPublishing::Ingress { port: Some(_) });
        return !spec.routes.is_empty() || spec.ports.iter().any(is_published);
    }
    spec.is_load_balanced() || state.instances_of(service.id).any(|one| !one.observed.exposed.is_empty())
}

fn shared(
    MetricTarget { metric, value_milli: target_milli }: &MetricTarget,
    demand: &MeasuredDemand,
    ready: u32,
) -> Option<(AutoscaleMetric, ServiceReading)> {
    let (value, recent) = match metric {
        AutoscaleMetric::Requests | AutoscaleMetric::Load => (demand.rate, Some(demand.rate_now)),
        AutoscaleMetric::InFlight => (demand.in_flight, Some(demand.in_flight_now)),
        AutoscaleMetric::LatencyP95 => {
            // Outliers can prevent a scale-down, but cannot cause a scale-up.
            let target = quantity::float(*target_milli) / 1000.0;
            // Requests without a response have no latency, although they are the slowest.
            let floor = match demand.outcomes {
                outcomes if outcomes.shows_overload() && ready > 0 => 2.0 * target,
                outcomes if outcomes.hides_latency() => target,
                _ => 0.0,
            };
            (demand.p95_ms.min(demand.repeated_ms.max(target)).max(floor), None)
        }
        AutoscaleMetric::Cpu
        | AutoscaleMetric::CpuCores
        | AutoscaleMetric::Memory
        | AutoscaleMetric::External { .. } => return None,
    };
    let shared =
        ServiceReading { value_milli: quantity::milli(value), recent_milli: recent.map(quantity::milli) };
    Some((metric.clone(), shared))
}

impl TrackedService {
    fn new() -> Self {
        Self {
            memory: ScalingHistory::default(),
            seen: None,
            broken_since: None,
            foreseen_told: None,
            latest: None,
            generation: None,
            unserved: UnservedDemand::default(),
            delays: ScaleDownDelays::default(),
            idle: Vec::new(),
            forecast: ServiceForecast::default(),
        }
    }

    /// Updates the memory from the changes in the replicated state.
    fn sync_from_state(&mut self, service: &Service, current: u32, now: Timestamp) {
        if self.seen == Some(service.modified_revision) {
            return;
        }
        let known = service.autoscale.as_deref();
        self.memory.steps = known.map(|state| state.steps.clone()).unwrap_or_default();
        if self.seen.is_none() {
            self.memory.burst = known.and_then(|state| state.burst);
            self.memory.wishes.push_back(RawRecommendation { at: now, replicas: current });
        }
        self.seen = Some(service.modified_revision);
    }

    /// The signals that the balancers and the instances' usage give.
    fn measure(
        &mut self,
        state: &ClusterState,
        service: &Service,
        (load, usage): (&LoadWindow, &mut UsageWindow),
        policy: &AutoscalePolicy,
        seen: &Observations<'_>,
    ) -> (Signals, UnservedProposal) {
        let (now, demand) = (seen.now, load.of(service.id));
        // CPU usage stops at its limit, so it would call for a small step, and delay the one that the backlog needs.
        let is_deferred = self.unserved.awaits_first_step(now);
        let in_progress = if is_deferred { 0.0 } else { load.flow_since(service.id, now - SHORT).awaited };
        let requests = RequestEvidence { are_rising: demand.is_rising(), in_progress };
        let mut signals = Signals::of(usage.instances(state, service, seen.usage, requests, now));
        if load.is_known() && has_balanced_port(state, service) {
            for target in &policy.targets {
                signals.shared.extend(shared(target, &demand, signals.ready));
            }
        }
        let current = service.spec.replicas().unwrap_or_default();
        let cpu = cpu_pressure(&DecisionInput::new(policy, current, &signals, &self.memory, now));
        let unserved = self.unserved_demand(state, service, load, &demand, (signals.ready, cpu), now);
        signals.unserved = unserved.least;
        if lacks_capacity_target(service) {
            signals.awaited_milli = quantity::milli(demand.awaited);
            signals.occupied = demand.occupied;
            signals.awaited_limit = unserved.useful;
        }
        if self.delays.waits_for_streams(now) {
            signals.streaming = scale_down::needed_for_streams(state, service.id, load);
        }
        self.idle = idle_replicas::find(state, service, load, seen);
        signals.useful = idle_replicas::useful_count(current, &self.idle);
        (signals, unserved)
    }

    fn unserved_demand(
        &mut self,
        state: &ClusterState,
        service: &Service,
        load: &LoadWindow,
        demand: &MeasuredDemand,
        (ready, cpu_pressure): (u32, Option<f64>),
        now: Timestamp,
    ) -> UnservedProposal {
        if self.generation.replace(service.generation) != Some(service.generation) {
            self.unserved.forget_trial();
        }
        let follows_schedule =
            service.spec.autoscale.as_ref().is_some_and(|policy| policy.mode == AutoscaleMode::Schedule);
        if follows_schedule || has_capacity_target(service) {
            return UnservedProposal::default();
        }
        self.unserved.propose(&ServiceTraffic {
            now,
            demand,
            flow_since: &|since| load.flow_since(service.id, since),
            current: service.spec.replicas().unwrap_or_default(),
            ready,
            started: usage_window::started_replicas(state, service),
            cpu_pressure,
            shortens_queues: has_default_target(service),
        })
    }

    fn record_latest(
        &mut self,
        spec: &ServiceSpec,
        decision: Decision,
        signals: &Signals,
        foreseen: Option<PredictedDemand>,
        complete: bool,
        now: Timestamp,
    ) -> (Decision, Arc<DecisionRecord>) {
        let is_broken =
            |one: &ReplicaProposal| one.source == ProposalSource::Measured && one.replicas.is_err();
        // A sleeping service waits for its external metrics to wake it.
        let is_external = |one: &ReplicaProposal| matches!(one.metric, AutoscaleMetric::External { .. });
        let cannot_wake = decision.proposals.iter().any(|one| is_broken(one) && is_external(one))
            && !sleep::provides_own_metrics(spec);
        let is_broken = decision.proposals.iter().any(|one| is_broken(one) && !one.awaits_start());
        // Per-instance metrics cannot be measured while no instance is serving.
        let tells = is_broken
            && (signals.ready > 0
                || cannot_wake
                || decision.reason == ScalingReason::MetricsBroken && decision.from > 0);
        self.broken_since = if tells { self.broken_since.or(Some(now)) } else { None };
        let mut record = decision.record(signals.ready, foreseen.as_ref());
        record.broken = self.broken_since.is_some_and(|since| now.since(since) >= BROKEN_AFTER);
        let record = Arc::new(record);
        let start_up = self.forecast.start_up();
        let idle = if record.obstacle == Some(ScalingObstacle::IdleReplicas) {
            self.idle.clone()
        } else {
            Vec::new()
        };
        self.latest =
            Some(Arc::new(LatestDecision { record: record.clone(), foreseen, start_up, complete, idle }));
        (decision, record)
    }

    /// The data to replicate, if anything has changed.
    fn step_to_replicate(
        &mut self,
        service: &Service,
        policy: &AutoscalePolicy,
        (decision, record): (Decision, Arc<DecisionRecord>),
        now: Timestamp,
    ) -> Option<AutoscaleStep> {
        let known = service.autoscale.as_deref();
        self.memory.record_recommendation(&decision, policy.up.window.max(policy.down.window));
        let asleep = decision.replicas == 0 && (decision.from > 0 || known.is_some_and(|state| state.asleep));
        let burst_known = known.and_then(|state| state.burst);
        let foreseen_known = known.and_then(|state| state.foreseen);
        let foreseen = self.foreseen_need(&decision, policy, foreseen_known, now);
        let was_broken = known.and_then(|state| state.last.as_ref()).is_some_and(|last| last.broken);

        let obstacle_known = known.and_then(|state| state.last.as_ref()?.obstacle);
        let changed = decision.replicas != decision.from
            || asleep != known.is_some_and(|state| state.asleep)
            || record.broken != was_broken
            || record.obstacle != obstacle_known
            || is_other_burst(burst_known, decision.burst, policy.burst.window)
            || foreseen != foreseen_known;
        if !changed {
            return None;
        }
        if foreseen != foreseen_known {
            self.foreseen_told = Some(now);
        }
        Some(AutoscaleStep {
            service: service.id,
            drawn_from: service.modified_revision,
            asleep,
            burst: decision.burst,
            foreseen,
            busy: BTreeSet::new(),
            text: decision.to_string(),
            record,
        })
    }

    /// Predicted demand that exceeds the replica count at the time when a node requested now could be available.
    fn foreseen_need(
        &self,
        decision: &Decision,
        policy: &AutoscalePolicy,
        told: Option<ForeseenNeed>,
        now: Timestamp,
    ) -> Option<ForeseenNeed> {
        let is_early = self.foreseen_told.is_some_and(|at| now.since(at) < FORESEEN_EVERY);
        if is_early {
            return told;
        }
        let grows = |need: &ForeseenNeed| need.replicas > decision.replicas && now < need.at;
        let need = self.forecast.demand_at_node_horizon(policy, now).map(|(need, at)| {
            let replicas = proposal::replicas_for(need, policy, decision.replicas).min(policy.max);
            ForeseenNeed { replicas, at }
        });
        // An earlier prediction stays valid until its time, even if a lower demand is predicted for later.
        let told = told.filter(grows);
        let need = need.filter(grows).filter(|need| told.is_none_or(|told| need.replicas > told.replicas));
        need.or(told)
    }
}

/// Whether the burst must be replicated: it started, ended or grew, or its replicated timestamp is too stale for a new
/// leader.
fn is_other_burst(told: Option<Burst>, burst: Option<Burst>, window: Duration) -> bool {
    match (told, burst) {
        (None, None) => false,
        (Some(told), Some(burst)) => told.most != burst.most || burst.seen.since(told.seen) >= window / 3,
        _ => true,
    }
}

impl ScalingHistory {
    /// Keeps the proposed replica count for the longest window. The actual count is in the replicated state.
    fn record_recommendation(&mut self, decision: &Decision, kept: Duration) {
        let now = decision.at;
        // A window needs only the latest time of each count, however often passes run.
        self.wishes.retain(|known| Some(known.replicas) != decision.wish);
        self.wishes.extend(decision.wish.map(|replicas| RawRecommendation { at: now, replicas }));
        self.burst = decision.burst;
        let stale = |wishes: &VecDeque<RawRecommendation>| {
            wishes.len() > super::memory::MAX_WISHES
                || wishes.front().is_some_and(|first| now.since(first.at) > kept)
        };
        while stale(&self.wishes) {
            self.wishes.pop_front();
        }
    }
}

#[cfg(test)]
mod tests;
