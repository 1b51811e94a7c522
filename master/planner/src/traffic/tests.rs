//! Tests of the verdicts on releases.

use skein_common::{
    metric::load::{FrontLoad, InstanceLoad, PortLoad, RequestCounts},
    service::{
        Dependency, DependencyCondition, FailureAction, Mount, MountKind, MountOptions, PortPublishing,
        Protocol, STACK_LABEL, ServiceMode, ServiceSpec, UpdateOrder,
        rollout::{RolloutControl, RolloutPhase},
    },
};
use skein_master_state::{
    Command, CommandKind,
    command::{Actor, Plan},
};

use super::{
    model::{ModelDice, ModeledRelease},
    *,
};
use crate::testing::{Cluster, EPOCH, Planning, publishing, replicated, spec, with_image};

const TICK: Duration = Duration::from_millis(500);
const BROKEN: &[&str] = &["web:2"];

#[test]
fn at_most_one_of_a_thousand_good_releases_is_rejected() {
    let dice = &mut ModelDice(1);
    let rejected: Vec<_> = (0..3_000)
        .filter_map(|_| {
            let release = ModeledRelease::good(dice);
            release.rejected_after(dice).map(|after| (after, release))
        })
        .collect();
    assert!(rejected.len() <= 3, "{rejected:#?}");
}

#[test]
fn an_outage_that_follows_a_cold_start_blames_neither_version() {
    let dice = &mut ModelDice(1);
    for _ in 0..100 {
        let (bursts, outage) = (Vec::from([0..2_900, 70_000..71_000]), 2_900..60_000);
        let release = ModeledRelease { requests_per_second: 32, bursts, outage, ..ModeledRelease::default() };
        assert_eq!(release.rejected_after(dice), None);
    }
}

#[test]
fn bad_releases_are_rejected_in_time() {
    let dice = &mut ModelDice(1);
    for (release, seconds) in [(ModeledRelease::broken(), 5), (ModeledRelease::flaky(), 30)] {
        for _ in 0..200 {
            let after = release.rejected_after(dice);
            assert!(after.is_some_and(|after| after.as_secs() < seconds), "{after:?}: {release:?}");
        }
    }
}

struct Site {
    cluster: Cluster,
    judge: TrafficJudge,
    web: ServiceId,
}

fn in_stack(mut spec: ServiceSpec) -> ServiceSpec {
    spec.labels.insert(STACK_LABEL.to_owned(), "shop".to_owned());
    spec
}

impl Site {
    /// Serves `web:1` for a while, and begins the rollout of `web:2`.
    fn releasing(action: FailureAction, change: impl FnOnce(&mut ServiceSpec)) -> Self {
        let (mut cluster, mut first) = (Cluster::new(2), in_stack(with_image(replicated("web", 2), "web:1")));
        cluster.accept(CommandKind::RaiseLevel { level: FeatureLevel::EIGHTH });
        first.update.failure_action = action;
        change(&mut first);
        cluster.create(spec("db"));
        let web = cluster.create(first.clone());
        let mut site = Self { cluster, judge: TrafficJudge::default(), web };
        site.serve(20, &[]);
        site.cluster.update(web, with_image(first, "web:2"));
        site.settle();
        site
    }

    /// Unlike the cluster's own methods, this does not count as a user's change.
    fn commit(cluster: &mut Cluster, plan: Plan) {
        let command = Command::by(Actor::Controller("planner".to_owned()), CommandKind::Plan(plan));
        let next = Revision(cluster.state.revision().0 + 1);
        cluster.state.apply(next, &Command { at: cluster.now, ..command }).outcome.unwrap();
    }

    fn settle(&mut self) {
        for _ in 0..5 {
            let plan = self.cluster.plan().plan;
            Self::commit(&mut self.cluster, plan);
            // These agents would also stop a warm instance.
            if !self.cluster.state.instances_of(self.web).any(|one| one.is_warm()) {
                self.cluster.run_agents();
            }
        }
    }

    fn idle(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.cluster.pass(Duration::from_secs(1));
            self.settle();
        }
    }

    /// Every request to an instance of these images fails.
    fn serve(&mut self, seconds: u64, failing: &[&str]) {
        for _ in 0..seconds * 2 {
            self.cluster.pass(TICK);
            let (state, now) = (&self.cluster.state, self.cluster.now);
            let instances = state.instances_of(self.web).filter(|one| state.is_serving(one)).map(|one| {
                let fails = failing.contains(&state.spec_of(one).unwrap().container.image.as_str());
                let (ok, server_errors) = if fails { (0, 5) } else { (5, 0) };
                let endings = ResultCounts { ok, server_errors, ..ResultCounts::default() };
                InstanceLoad::new(one.id, RequestCounts { endings, ..RequestCounts::default() })
            });
            let port = PortLoad {
                service: self.web,
                container_port: 80,
                protocol: Protocol::Tcp,
                published: None,
                front: FrontLoad::default(),
                instances: instances.collect(),
            };
            let report = Arc::new(LoadReport { at: now, interval: TICK, ports: vec![port] });
            let traffic = self.judge.judge(state, &[report], now, now.since(EPOCH));
            Self::commit(&mut self.cluster, Plan { traffic, ..Plan::default() });
            self.settle();
        }
    }

    fn rollout(&self) -> &Rollout {
        self.cluster.state.service(self.web).unwrap().rollout.as_ref().unwrap()
    }

    fn outcome(&self) -> (RolloutPhase, Option<TrafficVerdict>) {
        assert!(!self.rollout().is_rollback, "{:?}", self.rollout());
        (self.rollout().phase, self.rollout().traffic.as_ref().map(|one| one.verdict))
    }
}

#[test]
fn a_release_that_fails_every_request_takes_its_failure_action() {
    let mut site = Site::releasing(FailureAction::Rollback, |_| {});
    site.serve(5, BROKEN);
    let reason = site.rollout().rolled_back_because.as_deref().unwrap();
    assert!(reason.starts_with("40 of 40 requests failed; the previous version: 0 of "), "{reason}");

    let mut site = Site::releasing(FailureAction::Pause, |_| {});
    site.serve(30, BROKEN);
    assert_eq!(site.outcome(), (RolloutPhase::Paused, Some(TrafficVerdict::Failed)));
    let control = RolloutControl::Resume;
    site.cluster.accept(CommandKind::ControlRollout { id: site.web, expected: None, control });
    site.serve(30, &[]);
    assert_eq!(site.outcome(), (RolloutPhase::Completed, Some(TrafficVerdict::Passed)));

    let mut site = Site::releasing(FailureAction::Continue, |_| {});
    site.serve(30, BROKEN);
    assert_eq!(site.outcome(), (RolloutPhase::Completed, Some(TrafficVerdict::Failed)));
}

#[test]
fn the_first_failures_keep_the_rollout_open_and_the_old_instances_warm() {
    let suspected = || {
        let mut site = Site::releasing(FailureAction::Rollback, |web| {
            *web = publishing(web.clone(), 80, PortPublishing::Ingress { port: Some(80) });
            (web.update.order, web.update.parallelism) = (UpdateOrder::StartFirst, 2);
        });
        site.serve(1, BROKEN);
        site.idle(20);
        assert_eq!(site.outcome(), (RolloutPhase::Running, Some(TrafficVerdict::Suspected)));
        site
    };
    let mut site = suspected();
    let warm: Vec<_> =
        site.cluster.state.instances_of(site.web).filter(|one| one.is_warm()).map(|one| one.id).collect();
    site.serve(1, BROKEN);
    assert!(site.rollout().is_rollback);
    assert_eq!(warm.iter().filter(|id| site.cluster.state.instance(**id).unwrap().is_live()).count(), 2);

    let mut site = suspected();
    site.idle(10);
    assert_eq!(site.rollout().phase, RolloutPhase::Completed);
}

#[test]
fn a_failure_of_both_versions_blames_neither() {
    let mut site = Site::releasing(FailureAction::Rollback, |_| {});
    site.serve(60, &["web:1", "web:2"]);
    assert_eq!(site.outcome(), (RolloutPhase::Completed, None));
}

#[test]
fn a_release_is_not_judged_after_an_opt_out_or_without_the_previous_counts() {
    let mut site = Site::releasing(FailureAction::Rollback, |web| web.update.ignores_traffic = true);
    site.serve(30, BROKEN);
    assert_eq!(site.outcome(), (RolloutPhase::Completed, None));

    let mut site = Site::releasing(FailureAction::Rollback, |_| {});
    site.idle(30);
    site.judge = TrafficJudge::default();
    site.serve(30, BROKEN);
    assert_eq!(site.outcome(), (RolloutPhase::Completed, None));
}

#[test]
fn failures_do_not_count_while_a_dependency_starts() {
    let condition = DependencyCondition::Started;
    let mut site = Site::releasing(FailureAction::Rollback, |web| {
        web.depends_on = vec![Dependency { service: "db".to_owned(), condition }];
    });
    site.idle(30);
    let db = site.cluster.state.service_by_name("db").unwrap().id;
    site.cluster.update(db, with_image(spec("db"), "db:2"));
    site.settle();
    site.serve(6, BROKEN);
    assert_eq!(site.outcome(), (RolloutPhase::Completed, None));
}

#[test]
fn a_version_that_has_worked_only_raises_an_alert_until_it_recovers() {
    let mut site = Site::releasing(FailureAction::Rollback, |_| {});
    site.serve(30, &[]);
    site.serve(30, BROKEN);
    assert_eq!(site.outcome(), (RolloutPhase::Completed, Some(TrafficVerdict::Degraded)));
    site.serve(5, &[]);
    assert_eq!(site.outcome(), (RolloutPhase::Completed, Some(TrafficVerdict::Passed)));
}

#[test]
fn a_release_is_rolled_back_for_ten_minutes_after_its_success() {
    for (minutes, is_rolled_back) in [(9, true), (10, false)] {
        let mut site = Site::releasing(FailureAction::Rollback, |_| {});
        site.idle(30);
        assert_eq!(site.outcome(), (RolloutPhase::Completed, None));
        site.cluster.pass(Duration::from_mins(minutes));
        site.serve(5, BROKEN);
        let web = site.cluster.state.service(site.web).unwrap();
        assert_eq!(web.spec.container.image == "web:1", is_rolled_back, "{minutes}");
        assert_eq!(web.failed.contains(&Generation(2)), is_rolled_back, "{minutes}");
    }
}

#[test]
fn data_a_job_or_a_later_change_prevents_a_late_rollback() {
    let (kind, options) = (MountKind::Volume, MountOptions::default());
    let mount =
        Mount { kind, source: "data".to_owned(), target: "/data".to_owned(), read_only: false, options };
    let with_data = Site::releasing(FailureAction::Rollback, |web| web.container.mounts.push(mount));
    let mut with_job = Site::releasing(FailureAction::Rollback, |_| {});
    let mut job = in_stack(spec("migrate"));
    job.mode = ServiceMode::GlobalJob;
    job.restart.condition = skein_common::service::RestartCondition::OnFailure;
    with_job.cluster.create(job);
    let mut changed = Site::releasing(FailureAction::Rollback, |_| {});
    changed.cluster.scale(changed.web, 3);
    for mut site in [with_data, with_job, changed] {
        site.idle(60);
        site.serve(5, BROKEN);
        assert_eq!(site.outcome(), (RolloutPhase::Completed, Some(TrafficVerdict::Failed)));
    }
}
