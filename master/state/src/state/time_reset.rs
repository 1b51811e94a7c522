//! Returns cluster time to a clock that was corrected after it had been ahead.
//!
//! Invariant: an automatic reset only returns to a time that the cluster has skipped, so it never repeats a run or
//! revives a token from before the gap. A clock that is behind can also fall into a gap, if the cluster was off. When it
//! is set forward again, the runs since the gap are not repeated either. Nor are those that a wrong clock started early.
//!
//! Times that decisions depend on move with the reset. Events keep theirs.

use std::{sync::Arc, time::Duration};

use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use skein_common::{
    ServiceId, Timestamp,
    instance::{InstanceHistory, InstanceTransition},
    node::Node,
    pool::Pool,
};

use super::{ClusterState, DemandHistory, Service};
use crate::{access::AccessState, alerts::AlertingState, replay_rules::ReplayRule};

/// Smaller errors disappear within 100 minutes, because cluster time slows down while it is ahead.
const MIN_ERROR: Duration = Duration::from_mins(10);

/// The time between two consecutive commands. The cluster was off, or its clock has jumped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TimeGap {
    from: Timestamp,
    to: Timestamp,
}

impl TimeGap {
    const fn length(self) -> Duration {
        self.to.since(self.from)
    }

    /// Whether the real time can still be inside the gap at this cluster time.
    fn is_recent(self, time: Timestamp) -> bool {
        time < self.to + self.length()
    }
}

impl ClusterState {
    /// Also remembers the recent gaps. Each is longer than all later ones together, so there are few.
    pub(crate) fn advance_time(&mut self, to: Timestamp) {
        let gap = TimeGap { from: self.time, to };
        if self.follows(ReplayRule::ClockReset) && gap.length() > MIN_ERROR {
            self.time_gaps.retain(|known| known.is_recent(gap.from));
            self.time_gaps.push(gap);
        }
        if let Some(before) = self.reset_from.take_if(|before| to >= *before)
            && gap.length() > MIN_ERROR
        {
            edit_shared(&mut self.services, |service| {
                service.schedule.iter_mut().for_each(|schedule| schedule.since = schedule.since.max(before));
            });
        }
        self.time = self.time.max(to);
    }

    /// Whether the leader must commit a command, because an idle period would otherwise count as a gap.
    #[must_use]
    pub fn needs_time(&self, now: Timestamp) -> bool {
        self.follows(ReplayRule::ClockReset) && now.since(self.time) > MIN_ERROR / 2
    }

    /// Whether a time must come from a wrong clock. Only a cluster that [keeps its time current](Self::needs_time) can
    /// tell.
    #[must_use]
    pub fn is_in_future(&self, at: Timestamp) -> bool {
        self.follows(ReplayRule::ClockReset) && at.since(self.time) > MIN_ERROR
    }

    /// Backups keep their dates after a reset. One from the future would postpone the next backup until then.
    pub(crate) fn plausible_time(&self, at: Timestamp) -> Timestamp {
        if self.is_in_future(at) { self.time } else { at }
    }

    /// Whether the masters' clocks show that a recent jump of cluster time was an error.
    #[must_use]
    pub fn has_skipped(&self, wall: Timestamp) -> bool {
        self.time.since(wall) > MIN_ERROR && self.gap_around(wall).is_some()
    }

    fn gap_around(&self, wall: Timestamp) -> Option<TimeGap> {
        let mut gaps = self.time_gaps.iter().copied();
        gaps.find(|gap| gap.is_recent(self.time) && (gap.from..gap.to).contains(&wall))
    }

    /// Whether this due time of a schedule was already handled while cluster time was ahead.
    pub(crate) fn ran_early(&self, service: ServiceId, due: Timestamp) -> bool {
        self.early_runs.get(&service).is_some_and(|(first, last)| (*first..=*last).contains(&due))
    }

    /// The first and last due time that a schedule has handled since the gap. Its first run may have been due inside
    /// the gap.
    fn handled_since(
        &self,
        service: &Service,
        gap: TimeGap,
        now: Timestamp,
    ) -> Option<(Timestamp, Timestamp)> {
        let schedule = service.schedule?;
        let last = schedule.last.filter(|last| *last > now)?;
        let runs = self.scheduled_runs_of(service.id).filter_map(|run| run.scheduled_for);
        let first = runs.filter(|due| *due > now).fold(gap.to.max(schedule.since), Ord::min);
        Some((first, last))
    }

    fn remember_early_runs(&mut self, now: Timestamp) {
        let Some(gap) = self.gap_around(now) else { return };
        let handled = self.services.values().filter_map(|service| {
            let earlier = self.early_runs.get(&service.id).copied();
            Some((service.id, self.handled_since(service, gap, now).or(earlier)?))
        });
        self.early_runs = handled.collect();
    }

    pub(crate) fn reset_time(&mut self, now: Timestamp) {
        let reset = TimeReset { now, error: self.time.since(now) };
        self.reset_from = self.reset_from.max(self.follows(ReplayRule::ClockReset).then_some(self.time));
        self.remember_early_runs(now);
        (self.time, self.time_gaps) = (now, Vec::new());
        edit_shared(&mut self.services, |service| reset.service(service));
        edit_shared(&mut self.nodes, |node| reset.node(node));
        edit_shared(&mut self.pools, |pool| reset.pool(pool));
        edit_shared(&mut self.instances, |one| {
            reset.past([&mut one.created_at, &mut one.observed.at]);
            reset.past(one.ready_since.iter_mut().chain(&mut one.observed.restarts.recent));
            reset.deadlines([&mut one.not_before, &mut one.observed.restarts.not_before]);
            one.history = reset.history(&one.history);
        });
        edit(&mut self.deployments, |history| {
            for one in history.iter_mut().map(Arc::make_mut) {
                reset.past(one.finished_at.iter_mut().chain([&mut one.created_at]));
            }
        });
        self.volumes.limit_times(now);
        edit_shared(&mut self.volume_tasks.tasks, |task| {
            reset.period(&mut task.created_at, [&mut task.deadline]);
        });
        edit_shared(&mut self.volume_tasks.operations, |operation| {
            reset.past(operation.finished_at.iter_mut().chain([&mut operation.created_at]));
        });
        edit_shared(&mut self.volume_tasks.drills, |drills| {
            let postponed = drills.postponed.as_mut().map(|(at, _)| at);
            reset.past(drills.last.iter_mut().map(|last| &mut last.at).chain(postponed));
        });
        edit_shared(&mut self.volume_tasks.tags, |tag| {
            let times = tag.updates.iter_mut().flat_map(|one| [&mut one.first_seen_at, &mut one.changed_at]);
            reset.past(times.chain(&mut tag.checked_at));
        });
        edit_shared(&mut self.acme.hosts, |host| {
            reset.deadlines(host.failure.as_mut().map(|one| &mut one.retry_at));
        });
        edit_shared(&mut self.seals, |seal| reset.period(&mut seal.created_at, &mut seal.expires_at));
        edit_shared(&mut self.images, |image| reset.past([&mut image.pushed_at]));
        edit(&mut self.pressures, |one| reset.past(one.shortage.as_mut().map(|(_, since)| since)));
        self.limit_request_times(now);
        // A forecast depends on the time of day of each bucket.
        let bucket = DemandHistory::bucket(now);
        self.demand = self.demand.clone().into_iter().filter(|(_, one)| one.newest <= bucket).collect();
        let settings = Arc::make_mut(&mut self.settings);
        reset.past([&mut settings.rebalanced_at]);
        reset.past(settings.rebalance.as_mut().map(|run| &mut run.started_at));
        reset.alerts(Arc::make_mut(&mut self.alerts));
        reset.access(Arc::make_mut(&mut self.access));
    }
}

#[derive(Clone, Copy)]
struct TimeReset {
    now: Timestamp,
    error: Duration,
}

impl TimeReset {
    /// What has already happened cannot be in the future.
    fn past<'a>(self, times: impl IntoIterator<Item = &'a mut Timestamp>) {
        times.into_iter().for_each(|time| *time = self.now.min(*time));
    }

    /// A deadline keeps its remaining time.
    fn deadlines<'a>(self, times: impl IntoIterator<Item = &'a mut Timestamp>) {
        for time in times.into_iter().filter(|time| **time > self.now) {
            *time = self.now.max(*time - self.error);
        }
    }

    /// A period that started before the clock was wrong keeps its end.
    fn period<'a>(self, start: &mut Timestamp, end: impl IntoIterator<Item = &'a mut Timestamp>) {
        if *start > self.now {
            *start = self.now;
            self.deadlines(end);
        }
    }

    /// A service's status shows the recent kills among these transitions.
    fn history(self, history: &InstanceHistory) -> InstanceHistory {
        history.iter().fold(InstanceHistory::default(), |moved, one| {
            moved.with_transition(InstanceTransition { at: self.now.min(one.at), ..one.clone() })
        })
    }

    fn service(self, service: &mut Service) {
        self.past([&mut service.created_at, &mut service.updated_at]);
        self.past(&mut service.scheduled_for);
        if let Some(rollout) = &mut service.rollout {
            self.past([&mut rollout.started_at, &mut rollout.changed_at]);
        }
        if let Some(run) = &mut service.job {
            self.past(run.finished_at.iter_mut().chain([&mut run.started_at]));
        }
        if let Some(schedule) = &mut service.schedule {
            self.past(schedule.last.iter_mut().chain([&mut schedule.since]));
        }
        if let Some(scaling) = service.autoscale.as_mut().map(Arc::make_mut) {
            self.past(scaling.steps.iter_mut().map(|step| &mut step.at));
            self.past(scaling.burst.as_mut().map(|burst| &mut burst.seen));
            self.past(scaling.last.as_mut().map(|last| &mut Arc::make_mut(last).at));
            self.deadlines(scaling.floor.as_mut().map(|floor| &mut floor.until));
            scaling.foreseen = None;
        }
    }

    fn node(self, node: &mut Node) {
        self.past([&mut node.created_at, &mut node.liveness_at]);
        self.past(&mut node.maintenance.required_since);
        self.deadlines(&mut node.drain_by);
        if let Some(reboot) = &mut node.maintenance.reboot {
            self.past([&mut reboot.requested_at, &mut reboot.step_at]);
            self.past(reboot.started_at.iter_mut().chain(&mut reboot.rebooted_at));
        }
    }

    fn pool(self, pool: &mut Pool) {
        self.past(
            [&mut pool.last_grown_at, &mut pool.last_shrunk_at, &mut pool.representative_from]
                .into_iter()
                .flatten(),
        );
        self.past(pool.nodes.values_mut().flat_map(|node| [&mut node.asked_at, &mut node.phase_at]));
        self.past(pool.history.iter_mut().map(|action| &mut action.at));
        self.past(pool.unusable.as_mut().map(|unusable| &mut unusable.at));
        self.deadlines(pool.retry_at.iter_mut().chain(pool.manual.as_mut().map(|size| &mut size.until)));
    }

    fn alerts(self, state: &mut AlertingState) {
        edit_shared(&mut state.alerts, |alert| {
            self.past([&mut alert.since]);
            self.past(
                [&mut alert.fired_at, &mut alert.resolved_at, &mut alert.quiet_since].into_iter().flatten(),
            );
        });
        edit_shared(&mut state.told, |notified| self.past([&mut notified.at]));
        // The others were planned for a date.
        let wrong = self.now + self.error;
        edit_shared(&mut state.silences, |one| {
            if (one.starts_at..one.ends_at).contains(&wrong) {
                self.period(&mut one.starts_at, [&mut one.ends_at]);
            }
        });
    }

    fn access(self, access: &mut AccessState) {
        for mut shared in access.tokens.clone().values().cloned() {
            access.tokens.remove(shared.digest);
            let token = Arc::make_mut(&mut shared);
            self.period(&mut token.created_at, &mut token.expires_at);
            access.tokens.insert(shared);
        }
    }
}

fn edit<K: Ord + Clone, V: Clone>(map: &mut OrdMap<K, V>, change: impl Fn(&mut V)) {
    for (key, mut value) in map.clone() {
        change(&mut value);
        map.insert(key, value);
    }
}

fn edit_shared<K: Ord + Clone, V: Clone>(map: &mut OrdMap<K, Arc<V>>, change: impl Fn(&mut V)) {
    edit(map, |value| change(Arc::make_mut(value)));
}

#[cfg(test)]
mod tests {
    use skein_common::service::{ConcurrencyPolicy, Schedule, ScheduleState};

    use super::*;
    use crate::{
        CommandKind, FeatureLevel,
        command::{Plan, RecoveryCommand, ScheduleStep},
        invariant,
        testing::{Cluster, EPOCH, spec},
    };

    const HOUR: Duration = Duration::from_hours(1);
    const MONTH: Duration = Duration::from_hours(720);

    fn a_month_ahead(level: FeatureLevel) -> Cluster {
        let mut cluster = Cluster::unformed(1);
        cluster.state.level = level;
        cluster.pass(MONTH);
        cluster.create(spec("web"));
        cluster.settle();
        cluster
    }

    #[test]
    fn only_a_clock_inside_a_recent_gap_justifies_a_reset() {
        assert_eq!(a_month_ahead(FeatureLevel::FOURTH).state.time_gaps, []);
        let mut state = a_month_ahead(FeatureLevel::FIFTH).state;
        assert!(!state.has_skipped(EPOCH - HOUR), "this time has passed");
        assert!(!state.has_skipped(EPOCH + MONTH - MIN_ERROR / 2), "a small error");
        state.advance_time(state.time + HOUR);
        assert!(state.has_skipped(EPOCH + HOUR), "an hour without a leader does not hide the jump");
        while state.time < EPOCH + 2 * MONTH {
            state.advance_time(state.time + MIN_ERROR);
        }
        assert!(!state.has_skipped(EPOCH + HOUR), "the cluster has run for longer than the gap");
    }

    #[test]
    fn a_reset_moves_past_times_and_keeps_the_rest_of_deadlines() {
        let mut cluster = a_month_ahead(FeatureLevel::FIFTH);
        let (node, to) = (cluster.node("n1"), EPOCH + HOUR);
        cluster.drain(node, HOUR);
        cluster.accept(CommandKind::Recovery(RecoveryCommand::ResetTime { to }));
        let state = &cluster.state;
        assert_eq!(state.time(), to);
        assert_eq!(
            state.node(node).map(|node| (node.created_at, node.drain_by)),
            Some((EPOCH, Some(to + HOUR)))
        );
        assert_eq!(Vec::from_iter(state.instances().map(|one| one.ready_since)), [Some(to)]);
        assert!(state.instances().flat_map(|one| one.history.iter()).all(|step| step.at == to));
        assert_eq!(state.plausible_time(EPOCH + MONTH), to);
        assert_eq!(invariant::check(state), []);
    }

    #[test]
    fn runs_are_not_repeated_if_the_reset_followed_a_clock_that_was_behind() {
        for (step, repeats) in [(MONTH, false), (MIN_ERROR, true)] {
            let mut state = a_month_ahead(FeatureLevel::FIFTH).state;
            let before = state.time;
            edit_shared(&mut state.services, |one| one.schedule = Some(ScheduleState::begin(before)));
            state.reset_time(before - HOUR);
            while state.time <= before {
                state.advance_time(state.time + step);
            }
            let schedule = state.services().find_map(|one| one.schedule).unwrap();
            assert_eq!(schedule.decided() < before, repeats, "{step:?}");
            assert_eq!(state.reset_from, None);
        }
    }

    #[test]
    fn an_idle_cluster_records_the_time_before_a_gap_opens() {
        let state = a_month_ahead(FeatureLevel::FIFTH).state;
        assert!(!state.needs_time(state.time + MIN_ERROR / 4));
        assert!(state.needs_time(state.time + MIN_ERROR * 3 / 4));
    }

    #[test]
    fn a_long_downtime_does_not_hide_a_later_jump() {
        let mut state = a_month_ahead(FeatureLevel::FIFTH).state;
        let wall = state.time + HOUR;
        state.advance_time(wall + HOUR);
        assert!(state.has_skipped(wall));
    }

    #[test]
    fn a_run_that_a_wrong_clock_started_early_is_not_repeated() {
        let mut cluster = Cluster::unformed(1);
        cluster.state.level = FeatureLevel::FIFTH;
        let owner = cluster.create(spec("report"));
        edit_shared(&mut cluster.state.services, |one| {
            let hourly = Schedule { concurrency: ConcurrencyPolicy::Allow, ..Schedule::new("0 * * * *") };
            Arc::make_mut(&mut one.spec).schedule = Some(hourly);
            one.schedule = Some(ScheduleState::begin(EPOCH));
        });
        let runs_after = |cluster: &mut Cluster, due, run| {
            let drawn_from = cluster.state.service(owner).unwrap().modified_revision;
            let step = ScheduleStep {
                owner,
                drawn_from,
                due,
                passed: 0,
                late: false,
                run: ServiceId::from_random(run),
            };
            cluster.accept(CommandKind::Plan(Plan { schedules: vec![step], ..Plan::default() }));
            cluster.state.scheduled_runs_of(owner).count()
        };
        cluster.pass(5 * HOUR / 2);
        assert_eq!(runs_after(&mut cluster, EPOCH + 2 * HOUR, 901), 1);
        cluster.accept(CommandKind::Recovery(RecoveryCommand::ResetTime { to: EPOCH + HOUR / 2 }));
        assert!(!cluster.state.ran_early(owner, EPOCH + HOUR), "this time was missed, so it still runs");
        assert!(cluster.state.ran_early(owner, EPOCH + 2 * HOUR));
        assert!(!cluster.state.ran_early(owner, EPOCH + 3 * HOUR));
        cluster.state.reset_from = None;
        assert_eq!(runs_after(&mut cluster, EPOCH + 2 * HOUR, 902), 1);
    }
}
