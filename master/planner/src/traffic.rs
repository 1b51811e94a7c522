//! Judges each release by the responses that the balancers report.
//!
//! Invariant: only verdicts are stored. A new leader has no counts of the previous version, which can prevent a verdict
//! but never causes one.
//!
//! See `comparison` for the test, and `orchestrator::rollout_outcome` for the failure action.

mod comparison;
#[cfg(any(test, feature = "testing"))]
pub mod model;

use std::{collections::BTreeMap, mem, sync::Arc, time::Duration};

use skein_common::{
    Revision, ServiceId, Timestamp,
    instance::Instance,
    metric::load::{LoadReport, ResultCounts},
    service::{
        FailureAction, Generation,
        rollout::Rollout,
        traffic::{RequestTally, TRAFFIC_WATCH, TrafficJudgment, TrafficVerdict},
    },
};
use skein_master_state::{
    ClusterState, FeatureLevel,
    command::TrafficStep,
    state::{Service, completions::may_be_one_shot},
};

use self::comparison::{TrafficSample, VersionComparison};

/// Failures this soon after an instance, or a service that it needs, has become ready are part of its start.
const WARM_UP: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub struct TrafficJudge {
    services: BTreeMap<ServiceId, TrafficHistory>,
}

#[derive(Debug, Default)]
struct TrafficHistory {
    /// The requests before `latest`, by minute.
    earlier: BTreeMap<(u64, Generation), RequestTally>,
    latest: ReportedRequests,
    watched: Option<WatchedRelease>,
}

/// The requests to one service in the reports of one pass.
#[derive(Debug, Default)]
struct ReportedRequests {
    at: Duration,
    /// See [`TrafficSample::failed_after`].
    failed_after: Duration,
    by_generation: BTreeMap<Generation, RequestTally>,
}

#[derive(Debug)]
struct WatchedRelease {
    generation: Generation,
    /// See [`Rollout::since`].
    since: Revision,
    comparison: VersionComparison,
}

impl TrafficJudge {
    /// Returns the verdicts that differ from the stored ones. `elapsed` is monotonic.
    pub fn judge(
        &mut self,
        state: &ClusterState,
        reports: &[Arc<LoadReport>],
        now: Timestamp,
        elapsed: Duration,
    ) -> Vec<TrafficStep> {
        self.services.retain(|id, _| state.service(*id).is_some());
        let mut steps = Vec::new();
        for (id, requests) in count_requests(state, reports, now, elapsed) {
            let Some(service) = state.service(id) else { continue };
            let history = self.services.entry(id).or_default();
            steps.extend(history.judge(state, service, &requests, now));
            history.record(requests);
        }
        steps
    }
}

impl TrafficHistory {
    fn record(&mut self, requests: ReportedRequests) {
        let before = mem::replace(&mut self.latest, requests);
        let minute = before.at.as_secs() / 60;
        for (generation, tally) in before.by_generation {
            let sum = self.earlier.entry((minute, generation)).or_default();
            *sum = *sum + tally;
        }
        self.earlier.retain(|(then, _), _| then + TRAFFIC_WATCH.as_secs() / 60 >= minute);
    }

    fn judge(
        &mut self,
        state: &ClusterState,
        service: &Service,
        requests: &ReportedRequests,
        now: Timestamp,
    ) -> Option<TrafficStep> {
        let rollout = service.rollout.as_ref().filter(|one| !one.is_rollback);
        let is_open = rollout.is_some_and(|one| one.is_in_progress() || now < one.changed_at + TRAFFIC_WATCH);
        let is_judged =
            |one: &&Rollout| one.failing_traffic().is_some() || (is_open && is_release(state, service, one));
        let Some(rollout) = rollout.filter(is_judged) else {
            self.watched = None;
            return None;
        };
        let (comparison, sample) = (self.comparison(service, rollout), requests.sample(service));
        if sample.new.failed > 0 && lacks_dependency(state, service, now) {
            return None;
        }
        comparison.record(sample);
        let failing = rollout.failing_traffic();
        let judgment = if let Some(failing) = failing
            && let Some(new) = comparison.recovery(failing.new)
        {
            comparison.restart(new);
            TrafficJudgment { verdict: TrafficVerdict::Passed, new, ..*failing }
        } else {
            let is_unjudged = rollout.traffic.is_none();
            let may_pass = rollout.is_suspected() || (is_unjudged && !rollout.is_in_progress());
            let is_news = |one: &TrafficJudgment| match one.verdict {
                TrafficVerdict::Suspected => is_unjudged && rollout.is_in_progress(),
                TrafficVerdict::Passed => may_pass,
                TrafficVerdict::Degraded => failing.is_none(),
                TrafficVerdict::Failed => rollout.failed_traffic().is_none(),
            };
            (is_open && (may_pass || sample.new.failed > 0)).then(|| comparison.judge())?.filter(is_news)?
        };
        let reopens =
            judgment.verdict == TrafficVerdict::Failed && allows_late_rollback(state, service, rollout);
        Some(TrafficStep { service: service.id, since: rollout.since, judgment, reopens })
    }

    fn comparison(&mut self, service: &Service, rollout: &Rollout) -> &mut VersionComparison {
        let (generation, since) = (rollout.generation, rollout.since);
        self.watched.take_if(|one| one.generation != generation);
        let watched = self.watched.get_or_insert_with(|| {
            let earlier =
                self.earlier.iter().filter(|((_, generation), _)| is_previous(service, *generation));
            let mut comparison = VersionComparison::new(earlier.map(|(_, tally)| *tally).sum());
            comparison.record(self.latest.sample(service));
            WatchedRelease { generation, since, comparison }
        });
        if mem::replace(&mut watched.since, since) != since {
            watched.comparison.restart(RequestTally::default());
        }
        &mut watched.comparison
    }
}

impl ReportedRequests {
    fn sample(&self, service: &Service) -> TrafficSample {
        let previous = self.by_generation.iter().filter(|(generation, _)| is_previous(service, **generation));
        TrafficSample {
            at: self.at,
            failed_after: self.failed_after,
            new: self.by_generation.get(&service.generation).copied().unwrap_or_default(),
            previous: previous.map(|(_, tally)| *tally).sum(),
        }
    }
}

/// A version that has failed sets no standard.
fn is_previous(service: &Service, generation: Generation) -> bool {
    generation < service.generation && !service.failed.contains(&generation)
}

/// A restart brings no new version.
fn is_release(state: &ClusterState, service: &Service, rollout: &Rollout) -> bool {
    state.level() >= FeatureLevel::EIGHTH
        && !(service.spec.update.ignores_traffic || service.is_stopped() || service.deleting)
        && state.spec(service.id, rollout.from).is_some_and(|old| !service.spec.is_restart_of(old))
}

fn count_requests(
    state: &ClusterState,
    reports: &[Arc<LoadReport>],
    now: Timestamp,
    at: Duration,
) -> BTreeMap<ServiceId, ReportedRequests> {
    let mut services = BTreeMap::new();
    for report in reports {
        for load in report.ports.iter().flat_map(|port| &port.instances) {
            let (Some(instance), tally) = (state.instance(load.instance), tally(load.counts.endings)) else {
                continue;
            };
            if tally.requests == 0 || (tally.failed > 0 && is_excused(state, instance, now)) {
                continue;
            }
            let requests = services
                .entry(instance.service)
                .or_insert_with(|| ReportedRequests { at, ..Default::default() });
            let sum = requests.by_generation.entry(instance.generation).or_default();
            *sum = *sum + tally;
            if tally.failed > 0 && state.is_current(instance) {
                requests.failed_after = requests.failed_after.max(at.saturating_sub(report.interval));
            }
        }
    }
    services
}

/// A request that never reached the instance, or that its client canceled, says nothing about the version.
fn tally(endings: ResultCounts) -> RequestTally {
    let reached = ResultCounts { unreachable: 0, abandoned: 0, ..endings };
    RequestTally { requests: reached.all(), failed: reached.failures() }
}

fn has_warmed_up(instance: &Instance, now: Timestamp) -> bool {
    instance.is_ready() && instance.ready_since.is_some_and(|since| since + WARM_UP <= now)
}

/// Whether the instance is stopping, lost, or starting after another one of its version. The cold starts of many
/// replicas would otherwise look like one lasting failure.
fn is_excused(state: &ClusterState, instance: &Instance, now: Timestamp) -> bool {
    let is_elder = |one: &Arc<Instance>| one.generation == instance.generation && has_warmed_up(one, now);
    !instance.is_live()
        || state.is_out_of_reach(instance)
        || (!has_warmed_up(instance, now) && state.instances_of(instance.service).any(is_elder))
}

/// Whether a dependency of the service, or a service of its stack that has data, is down or has only just started.
fn lacks_dependency(state: &ClusterState, service: &Service, now: Timestamp) -> bool {
    let (spec, stack) = (&service.spec, service.spec.stack());
    let declared = spec.depends_on.iter().filter_map(|one| state.service_by_name(&one.service));
    let with_data =
        state.services_of_stack(stack).filter(|one| !stack.is_empty() && one.spec.has_local_volumes());
    let mut needed = declared.chain(with_data).filter(|one| one.id != service.id && !one.spec.mode.is_job());
    needed.any(|one| {
        let mut live = state.instances_of(one.id).filter(|one| one.is_live()).peekable();
        live.peek().is_some() && !live.any(|one| has_warmed_up(one, now))
    })
}

/// Whether a release may still be rolled back after it has succeeded. That must never give the previous version data
/// that the release may have changed.
fn allows_late_rollback(state: &ClusterState, service: &Service, rollout: &Rollout) -> bool {
    let spec = &service.spec;
    let mut volumes = state.instances_of(service.id).flat_map(|one| &one.observed.volumes);
    let stack = state.services_of_stack(spec.stack());
    let mut with_runs = stack.flat_map(|one| state.runs_of(one.id).chain([one]));
    service.failure_action() == FailureAction::Rollback
        // Otherwise a user who may not run the previous version could request it through the failure action.
        && service.user_revision <= rollout.since
        && spec.pre_start.is_empty()
        && spec.kept_writes().next().is_none()
        && volumes.all(|volume| !volume.anonymous || spec.is_disposable(&volume.target))
        && !with_runs.any(|one| may_have_migrated(state, one, rollout))
}

/// Whether the service has run a job, a command or a `pre_start` step with the release, or shortly before it.
fn may_have_migrated(state: &ClusterState, service: &Service, rollout: &Rollout) -> bool {
    let spec = &service.spec;
    let is_scheduled = spec.schedule.is_some() || (service.owner.is_some() && service.purpose.is_none());
    let is_recent = |at| at + TRAFFIC_WATCH >= rollout.started_at;
    let has_finished = may_be_one_shot(spec)
        && state.instances_of(service.id).any(|one| one.has_completed() && is_recent(one.created_at));
    let has_steps = spec.mode.is_job() || !spec.pre_start.is_empty();
    !is_scheduled && (has_finished || (has_steps && is_recent(service.updated_at)))
}

#[cfg(test)]
mod tests;
