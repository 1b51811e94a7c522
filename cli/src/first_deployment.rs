//! Monitors services that have never been updated, and therefore have no rollout that would notice a crash.
//!
//! Invariant: the code is pure. A service passes once each container has been ready for the monitoring period. Unlike
//! in a rollout, one failure is not final, because applications often exit until their database has started.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use skein_common::{Timestamp, service::DEFAULT_MONITOR};
use skein_output::{
    instance::{is_ready, is_wanted, message, phase},
    service::name,
    text::{instant, with_reason},
};
use skein_proto::v1::{FailureAction, Instance, Phase, ReadinessState, Service};

use crate::{
    convergence::GoalStatus,
    failure::{UnmetGoal, UnmetGoalReason},
};

/// The deployment fails when an instance has exited this often after the other services have started.
const MAX_EXITS: u32 = 3;

pub struct FirstDeploymentMonitor {
    /// Overrides each service's `update_config.monitor`.
    period: Option<Duration>,
    began: Timestamp,
    instances: BTreeMap<String, MonitoredInstance>,
    /// The ids of services that have neither converged nor failed yet.
    starting: BTreeSet<String>,
}

struct MonitoredInstance {
    attempt: u32,
    exits: u32,
    /// When the current container passes, since the start of the wait; `None` = it is not ready.
    passes_at: Option<Duration>,
}

impl FirstDeploymentMonitor {
    pub const fn new(period: Option<Duration>, began: Timestamp) -> Self {
        Self { period, began, instances: BTreeMap::new(), starting: BTreeSet::new() }
    }

    /// Corrects the status of a service, `elapsed` after the start of the wait.
    pub fn review(
        &mut self,
        mut status: GoalStatus,
        service: &Service,
        instances: &[&Instance],
        elapsed: Duration,
    ) -> GoalStatus {
        let wanted: Vec<_> = instances.iter().copied().filter(|one| is_wanted(one) && !one.lost).collect();
        self.starting.remove(&service.id);
        let is_first = service.rollout.is_none() && service.job.is_none() && service.schedule.is_none();
        if is_first && status.stuck.is_none() {
            self.monitor(&mut status, service, &wanted, elapsed);
        }
        let has_failed = status.stuck.is_some() || wanted.iter().any(|one| attempt(one) > 1);
        if !status.reached && !has_failed && !service.waits_for_dependencies {
            self.starting.insert(service.id.clone());
        }
        status
    }

    fn monitor(
        &mut self,
        status: &mut GoalStatus,
        service: &Service,
        wanted: &[&Instance],
        elapsed: Duration,
    ) {
        let policy = service.spec.as_ref().and_then(|spec| spec.update).unwrap_or_default();
        let period = self.period.or_else(|| policy.monitor?.try_into().ok()).unwrap_or(DEFAULT_MONITOR);
        if period.is_zero() {
            return;
        }
        let readiness =
            service.status.as_ref().and_then(|status| status.readiness.clone()).unwrap_or_default();
        let mut failure = (readiness.reason == "RestartsExhausted").then(|| readiness.message.clone());
        let mut all_passed = true;
        for instance in wanted {
            if phase(instance) == Phase::Stopped {
                // The masters accept an instance that exits successfully and is not meant to restart.
                status.reached |= readiness.state() == ReadinessState::Healthy;
                continue;
            }
            let known = self.observe(instance, period, elapsed);
            let passed = known.passes_at.is_some_and(|at| at <= elapsed);
            all_passed &= passed;
            if !passed && known.exits >= MAX_EXITS && policy.failure_action() != FailureAction::Continue {
                failure = Some(with_reason(&format!("{} keeps exiting", instance.name), &message(instance)));
            }
        }
        if status.reached && !all_passed {
            status.reached = false;
            status.text = format!("{} (monitoring for {})", status.text, humantime::format_duration(period));
        }
        let name = name(service);
        status.stuck = failure.map(|message| UnmetGoal {
            name: name.to_owned(),
            obstacle: UnmetGoalReason::InstancesFailed,
            message,
            next: format!("skein service ps {name}, then skein logs {name}"),
        });
    }

    fn observe(&mut self, instance: &Instance, period: Duration, elapsed: Duration) -> &MonitoredInstance {
        let attempt = attempt(instance);
        let known = self.instances.entry(instance.id.clone()).or_insert_with(|| {
            // Time before the wait counts, so deploying an unchanged file does not wait again. Only this part relies on
            // the node's clock.
            let since = instance.observed.as_ref().and_then(|observed| instant(observed.at.as_ref()));
            let passes_at = since.map(|since| elapsed + period.saturating_sub(self.began.since(since)));
            MonitoredInstance { attempt, exits: 0, passes_at }
        });
        if attempt > known.attempt {
            known.exits = if self.starting.is_empty() { known.exits + (attempt - known.attempt) } else { 0 };
            (known.attempt, known.passes_at) = (attempt, None);
        }
        known.passes_at = is_ready(instance).then(|| known.passes_at.unwrap_or(elapsed + period));
        known
    }
}

fn attempt(instance: &Instance) -> u32 {
    instance.observed.as_ref().map_or(1, |observed| observed.attempt.max(1))
}

#[cfg(test)]
mod tests {
    use skein_proto::v1::{Desired, Observed, Readiness, Rollout, ServiceStatus};

    use super::*;
    use crate::convergence::of_running;

    /// Instances were last observed at the epoch, `age` seconds before the wait.
    fn monitor(age: u64) -> FirstDeploymentMonitor {
        FirstDeploymentMonitor::new(None, Timestamp::from_unix_ms(age * 1000))
    }

    fn check(
        monitor: &mut FirstDeploymentMonitor,
        service: &Service,
        (second, attempt, phase): (u64, u32, Phase),
    ) -> &'static str {
        let observed = Some(Observed {
            attempt,
            phase: phase.into(),
            at: Some(Default::default()),
            ..Default::default()
        });
        let instance =
            Instance { id: service.id.clone(), desired: Desired::Run.into(), observed, ..Default::default() };
        let status = of_running("web", 0, service, &[&instance]);
        let status = monitor.review(status, service, &[&instance], Duration::from_secs(second));
        status.stuck.map_or(if status.reached { "done" } else { "wait" }, |_| "fail")
    }

    #[test]
    fn each_container_must_stay_ready_for_the_period() {
        use Phase::{Ready, Starting};
        for (age, steps, expected) in [
            (0, &[(0, 1, Ready), (4, 1, Ready), (5, 1, Ready)][..], "wait wait done"),
            (60, &[(0, 7, Ready)], "done"),
            (60, &[(0, 1, Starting), (9, 1, Ready), (14, 1, Ready)], "wait wait done"),
            (0, &[(0, 1, Ready), (3, 2, Ready), (7, 2, Ready), (8, 2, Ready)], "wait wait wait done"),
            (1, &[(0, 5, Ready), (3, 6, Ready), (7, 7, Ready), (9, 8, Starting)], "wait wait wait fail"),
        ] {
            let mut monitor = monitor(age);
            let found: Vec<_> =
                steps.iter().map(|step| check(&mut monitor, &Service::default(), *step)).collect();
            assert_eq!(found.join(" "), expected, "{steps:?}");
        }
    }

    #[test]
    fn exits_do_not_count_while_another_service_is_starting() {
        for (waits_for_dependencies, expected) in [(false, "wait"), (true, "fail")] {
            let other = Service { id: "db".to_owned(), waits_for_dependencies, ..Default::default() };
            let mut monitor = monitor(0);
            check(&mut monitor, &other, (0, 1, Phase::Pending));
            check(&mut monitor, &Service::default(), (0, 1, Phase::Ready));
            assert_eq!(check(&mut monitor, &Service::default(), (30, 6, Phase::Starting)), expected);
        }
    }

    #[test]
    fn final_results_of_the_masters_are_not_monitored() {
        for (state, reason, phase, expected) in [
            (ReadinessState::Healthy, "", Phase::Stopped, "done"),
            (ReadinessState::Failed, "RestartsExhausted", Phase::Failed, "fail"),
        ] {
            let readiness =
                Some(Readiness { state: state.into(), reason: reason.to_owned(), ..Default::default() });
            let service = Service {
                status: Some(ServiceStatus { readiness, ..Default::default() }),
                ..Default::default()
            };
            assert_eq!(check(&mut monitor(0), &service, (0, 1, phase)), expected);
        }
        let rollout =
            Rollout { phase: skein_proto::v1::RolloutPhase::Completed.into(), ..Default::default() };
        let updated = Service { rollout: Some(rollout), ..Default::default() };
        assert_eq!(check(&mut monitor(0), &updated, (0, 1, Phase::Ready)), "done");
    }
}
