//! Adds instances for unserved demand, for as long as that helps.
//!
//! Invariant: a slow database or a broken release looks like overload, so each step is a trial. The next one needs
//! evidence that it has helped, and a step that has not is withdrawn. A new leader starts with a new trial.

use std::time::Duration;

use skein_common::Timestamp;
use skein_master_state::scaling::scaling_decision::ScalingObstacle;

use super::{
    load_window::{MeasuredDemand, RequestFlow, SHORT, WINDOW},
    quantity::{ceil, float},
    shortage::{FEW_RESPONSES, LATEST, MARGIN, SLOW, Shortage, ShortageDetector},
};

/// A step aims for this share of the instances' capacity. The rest clears the backlog.
const UTILIZATION: f64 = 0.8;
/// The bounds of a step, as factors. The effect of a smaller one could not be told from noise.
const LEAST_STEP: f64 = 1.5;
const LARGEST_STEP: f64 = 10.0;
/// The wait, in seconds, that a step aims for if each client waits for its response. A full pool hides further requests,
/// so this is well below [`SLOW`].
const SHORT_WAIT: f64 = 0.625;
/// How long added instances serve before the next step.
const NEXT_STEP_AFTER: Duration = Duration::from_secs(3);
/// Instances that are not ready after this long are reported.
const READY_WITHIN: Duration = Duration::from_secs(60);
/// A step that has not reduced a backlog is repeated after this long, because the cause may have changed.
const RETRY_AFTER: Duration = Duration::from_mins(15);

/// What one pass knows about a service.
pub struct ServiceTraffic<'a> {
    pub now: Timestamp,
    pub demand: &'a MeasuredDemand,
    pub flow_since: &'a dyn Fn(Timestamp) -> RequestFlow,
    pub current: u32,
    pub ready: u32,
    /// The replicas that have been ready, even if overload now makes them fail their checks.
    pub started: u32,
    /// CPU usage relative to its target, if that is known.
    pub cpu_pressure: Option<f64>,
    /// Whether a [`Shortage::Queue`] counts. A user who sets a target accepts the latency at that target.
    pub shortens_queues: bool,
}

#[derive(Debug, Default, Clone, Copy)]
pub struct UnservedProposal {
    /// The fewest instances that serve the demand.
    pub least: u32,
    /// More instances than this have not helped.
    pub useful: Option<u32>,
    pub obstacle: Option<ScalingObstacle>,
}

#[derive(Debug, Default)]
pub struct UnservedDemand {
    pub detector: ShortageDetector,
    started: u32,
    /// When an instance last began to serve. Earlier requests say nothing about the current capacity.
    joined_at: Timestamp,
    short_at: Timestamp,
    /// The requests per second at which an instance reaches its CPU target, as measured without a shortage, and the
    /// throughput at that time.
    rate_at_cpu_target: Option<(f64, f64)>,
    /// The requests per second and instance with which the last shortage ended, and the count before it.
    relieved: Option<(f64, u32)>,
    /// The count before a shortage that has ended without the help of the added instances.
    sufficient: Option<u32>,
    trial: Option<GrowthTrial>,
}

/// A step, and the situation before it.
#[derive(Debug, Clone, Copy)]
struct GrowthTrial {
    at: Timestamp,
    shortage: Shortage,
    earlier: MeasuredDemand,
    flow: RequestFlow,
    started: u32,
    from: u32,
    to: u32,
    /// Responses per second and instance, if known.
    capacity: Option<f64>,
    /// The count to return to, once the step has failed.
    withdrawn_to: Option<u32>,
}

impl UnservedDemand {
    /// Call this in every pass.
    pub fn propose(&mut self, seen: &ServiceTraffic<'_>) -> UnservedProposal {
        let ServiceTraffic { now, demand, current, ready, started, .. } = *seen;
        if std::mem::replace(&mut self.started, started) < started {
            self.joined_at = now;
        }
        let since = self.detector.observe(demand, ready, now);
        let mut flow = since.map(|since| (seen.flow_since)(since.max(self.joined_at))).unwrap_or_default();
        if self.trial.is_some_and(|trial| trial.is_blind() && demand.fast_latency > trial.flow.length) {
            // The added instances are as slow, so this is no queue.
            self.detector.own_latency.get_or_insert(demand.fast_latency.as_secs_f64());
        }
        let shortage = self.detector.classify(demand, &flow, ready);
        // After a step, instances that are short of CPU and only just keep up would never clear the backlog. The
        // latency alone does not show that, because it rises while the earlier instances finish their oldest requests.
        let is_stuck = self.trial.is_some()
            && seen.cpu_pressure.is_some_and(|pressure| pressure > 1.0)
            && flow.length >= NEXT_STEP_AFTER
            && flow.latency() >= SLOW
            && flow.responses <= flow.arrivals;
        let hidden = self.hidden_demand(seen);
        flow.arrivals = hidden.unwrap_or(flow.arrivals);
        let shortage = if is_stuck || hidden.is_some() { Some(Shortage::Backlog) } else { shortage };
        let shortage =
            shortage.filter(|kind| current > 0 && (seen.shortens_queues || *kind == Shortage::Backlog));
        let latest = (seen.flow_since)(now - LATEST).latency();
        if shortage == Some(Shortage::Queue) && latest > 0.0 {
            // Earlier latencies would hide a step's effect: they are too low while a queue builds up, and too high after it.
            flow.awaited = latest * flow.responses;
        }
        match shortage {
            Some(shortage) => self.respond(seen, shortage, flow),
            None => self.recover(seen),
        }
        match self.trial {
            None => {
                UnservedProposal { least: self.still_needed(seen), useful: self.sufficient, obstacle: None }
            }
            Some(GrowthTrial { withdrawn_to: Some(count), .. }) => UnservedProposal {
                least: count.min(current),
                useful: Some(count),
                obstacle: Some(ScalingObstacle::NoGain),
            },
            Some(trial) => {
                let is_late = since.is_some() && started < current && now.since(trial.at) >= READY_WITHIN;
                let least = if shortage.is_some() { trial.to } else { trial.to.min(current) };
                UnservedProposal {
                    least,
                    useful: None,
                    obstacle: is_late.then_some(ScalingObstacle::NotReady),
                }
            }
        }
    }

    /// Whether the service has just fallen behind, and may be about to get a step for it.
    pub fn awaits_first_step(&self, now: Timestamp) -> bool {
        self.trial.is_none() && self.detector.has_just_fallen_behind(now)
    }

    /// What did not help one version of the service may help the next.
    pub const fn forget_trial(&mut self) {
        self.trial = None;
    }

    /// The requests per second to assume if a pool has filled before a step could measure them. Its client keeps the
    /// backlog to itself, so the balancers count only as many requests as responses.
    fn hidden_demand(&self, seen: &ServiceTraffic<'_>) -> Option<f64> {
        let (pool, flow) = self.detector.full_pool(seen.flow_since, seen.now)?;
        // Requests of the known latency must explain why the instances respond no faster. Otherwise the requests
        // themselves have become slower, as with long polls or a slow database.
        let busy = flow.responses * self.detector.own_latency?;
        if busy * MARGIN * MARGIN < f64::from(self.trial.map_or(seen.ready, |trial| trial.started)) {
            return None;
        }
        let most = match self.trial {
            // More instances than connections cannot help.
            None => flow.responses * UTILIZATION * float(pool.open) / f64::from(seen.started.max(1)),
            // The step has seen only a part of the requests.
            Some(trial) if pool.since <= trial.at => trial.flow.arrivals * LEAST_STEP,
            Some(_) => return None,
        };
        let demand = (float(pool.open) / SHORT_WAIT).min(most);
        (seen.shortens_queues && demand > flow.responses * MARGIN).then_some(demand)
    }

    fn respond(&mut self, seen: &ServiceTraffic<'_>, shortage: Shortage, flow: RequestFlow) {
        self.short_at = seen.now;
        let next = self.step(seen, shortage, flow);
        let trial = self.trial.get_or_insert(next);
        let has_grown = seen.started > trial.started;
        let is_settled = seen.now.since(self.joined_at.max(trial.at)) >= WINDOW;
        let is_worse = (trial.shortage, shortage) == (Shortage::Queue, Shortage::Backlog);
        // Repeating a step that is still in effect would let the count grow without bound.
        let is_due = trial.withdrawn_to.is_some_and(|count| seen.current <= count)
            && seen.now.since(trial.at) >= RETRY_AFTER;
        let can_judge = flow.length >= NEXT_STEP_AFTER && (seen.started >= seen.current || is_settled);
        if is_worse
            || is_due
            || (trial.started == 0 && has_grown)
            || (can_judge && trial.has_helped(seen, shortage, &flow))
        {
            *trial = GrowthTrial { earlier: trial.earlier, ..next };
        } else if trial.withdrawn_to.is_none() && has_grown && is_settled {
            // Keep as many as the responses show to be useful.
            let useful = trial.capacity.map_or(0, |each| ceil((flow.responses / each).round()));
            trial.withdrawn_to = Some(useful.min(trial.to).max(trial.from));
            trial.flow = flow;
            if shortage == Shortage::Queue {
                self.detector.own_latency = Some(flow.latency());
            }
        } else if let Some(each) = trial.capacity.filter(|_| trial.withdrawn_to.is_none()) {
            // The demand may rise further while the instances start.
            trial.to = trial.to.max(bounded(flow.arrivals / each / UTILIZATION, trial.started));
        }
    }

    /// Only started replicas are multiplied, so a release that never becomes ready adds nothing.
    fn step(&self, seen: &ServiceTraffic<'_>, shortage: Shortage, flow: RequestFlow) -> GrowthTrial {
        let started = f64::from(seen.started);
        // After a step, the earlier instances may still be busy with requests that have been abandoned.
        let contributing = if self.trial.is_some() { started * UTILIZATION } else { started };
        let capacity = self.capacity(&flow, contributing.max(1.0)).filter(|_| shortage == Shortage::Backlog);
        // A server that has answered nothing collapses under load, so it needs far fewer instances than it seems to.
        let has_collapsed = self.trial.is_some_and(|last| last.started > 0 && last.is_blind());
        let least = if has_collapsed { flow.arrivals / UTILIZATION / (2.0 * started.max(1.0)) } else { 0.0 };
        let capacity = capacity.map(|each| each.max(least));
        let needed = match (shortage, capacity) {
            (Shortage::Backlog, Some(each)) => flow.arrivals / each / UTILIZATION,
            (Shortage::Backlog, None) => float(seen.demand.unanswered).min(started + started.max(4.0)),
            // The server may simply be slow, so the first step is small.
            (Shortage::Queue, _) if self.trial.is_none() => 0.0,
            (Shortage::Queue, _) => {
                let is_left_over = self.trial.is_some_and(|last| last.shortage == Shortage::Backlog);
                let wait = if is_left_over { SLOW * UTILIZATION } else { SHORT_WAIT };
                flow.awaited.min(started * flow.latency() / wait)
            }
        };
        let (from, to) = (seen.current, bounded(needed, seen.started));
        GrowthTrial {
            at: seen.now,
            earlier: self.detector.earlier,
            shortage,
            flow,
            started: seen.started,
            from,
            to,
            capacity,
            withdrawn_to: None,
        }
    }

    /// The responses per second that one instance can deliver. An overloaded server finishes less than it could, so the
    /// highest estimate is the best.
    fn capacity(&self, flow: &RequestFlow, started: f64) -> Option<f64> {
        let current = Some(flow.responses).filter(|rate| flow.count(*rate) > FEW_RESPONSES);
        // A service that was almost idle has not shown what it can do.
        // If requests have become slower, its earlier throughput keeps only the first step small.
        let is_evidence = |rate: f64| {
            rate * 2.0 * LARGEST_STEP > flow.arrivals
                && (self.trial.is_none() || rate * MARGIN < flow.arrivals)
        };
        let earlier = Some(self.detector.earlier.throughput).filter(|rate| is_evidence(*rate));
        // This applies only if the CPU is a bottleneck.
        let by_cpu = self
            .rate_at_cpu_target
            .filter(|(_, throughput)| is_evidence(*throughput))
            .map(|(each, _)| each * started / UTILIZATION)
            .filter(|rate| *rate < flow.arrivals);
        [current, earlier, by_cpu].into_iter().flatten().reduce(f64::max).map(|rate| rate / started)
    }

    /// Ends a trial once it is undone, or requests are served again. A pause in the requests proves nothing.
    fn recover(&mut self, seen: &ServiceTraffic<'_>) {
        let (throughput, is_calm) = (seen.demand.throughput, self.detector.is_calm(seen.now));
        if is_calm {
            let busy = seen.cpu_pressure.map(|pressure| pressure * f64::from(seen.ready));
            // The window of a new service includes the time before it had requests.
            let served = throughput.max((seen.flow_since)(seen.now - SHORT).responses);
            self.rate_at_cpu_target =
                busy.map(|busy| (served / busy, served)).filter(|(rate, _)| rate.is_normal());
        }
        self.sufficient.take_if(|count| seen.current <= *count);
        let Some(trial) = self.trial.filter(|_| seen.now.since(self.short_at) > 2 * WINDOW) else { return };
        if seen.current <= trial.withdrawn_to.unwrap_or(trial.from) {
            self.trial = None;
        } else if trial.withdrawn_to.is_some() {
            self.trial.take_if(|_| is_calm && throughput > 0.0);
        } else if throughput > 0.0 && trial.was_needless(seen.demand) {
            self.trial = None;
            self.sufficient.get_or_insert(trial.from);
        } else if throughput > 0.0 || is_calm {
            let each = throughput.max(trial.flow.arrivals) / f64::from(seen.current);
            (self.trial, self.sufficient, self.relieved) = (None, None, Some((each, trial.from)));
        }
    }

    /// The targets have missed the last shortage, so they would remove its instances and cause the next one.
    fn still_needed(&mut self, seen: &ServiceTraffic<'_>) -> u32 {
        self.relieved.take_if(|(_, before)| seen.current <= *before);
        let by_rate = self.relieved.map_or(0.0, |(each, _)| seen.demand.rate / each);
        ceil(by_rate.min(seen.demand.awaited / UTILIZATION)).min(seen.current)
    }
}

impl GrowthTrial {
    /// Whether the step was taken without knowing an instance's capacity.
    fn is_blind(&self) -> bool {
        self.shortage == Shortage::Backlog && self.capacity.is_none()
    }

    /// Whether the backlog was only a pause, or the first responses of a slow server were not due yet.
    fn was_needless(&self, demand: &MeasuredDemand) -> bool {
        let is_as_before = demand.throughput <= self.earlier.throughput * MARGIN
            && demand.awaited <= self.earlier.awaited * LEAST_STEP;
        (self.shortage == Shortage::Backlog && is_as_before)
            || (self.is_blind() && demand.fast_latency > self.flow.length)
    }

    /// Whether each added instance contributes at least half as much as each earlier one did. Instances that are short
    /// of CPU are the bottleneck themselves, even if they finish nothing.
    fn has_helped(&self, seen: &ServiceTraffic<'_>, shortage: Shortage, flow: &RequestFlow) -> bool {
        let growth = f64::from(seen.started) / f64::from(self.started.max(1));
        // Any trickle would be a multiple of nothing.
        let before = if self.flow.count(self.flow.responses) > FEW_RESPONSES {
            self.flow.responses
        } else {
            flow.arrivals / LARGEST_STEP
        };
        let serves_more = flow.count(flow.responses) > FEW_RESPONSES
            && flow.responses >= before * growth.max(LEAST_STEP).midpoint(1.0);
        if (self.shortage, shortage) == (Shortage::Queue, Shortage::Queue) {
            // More clients also raise the throughput of a server that is simply slow.
            return serves_more && flow.latency() * LEAST_STEP.midpoint(1.0) <= self.flow.latency();
        }
        serves_more || (growth > 1.0 && seen.cpu_pressure.is_some_and(|pressure| pressure > 1.0))
    }
}

fn bounded(needed: f64, started: u32) -> u32 {
    ceil(needed.clamp(f64::from(started) * LEAST_STEP, f64::from(started) * LARGEST_STEP))
}
