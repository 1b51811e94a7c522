//! Schedules: at most one run for each due time, and which runs are kept.

use std::{sync::Arc, time::Duration};

use skein_common::{
    ServiceId, Timestamp,
    instance::{InstancePhase, ReportedStatus},
    service::{
        ConcurrencyPolicy, JobPhase, MissedRuns, RestartCondition, Schedule, ServiceMode, ServiceSpec,
    },
};
use skein_master_state::{
    Command, CommandKind, Rejection,
    command::{Actor, AgentInstanceReport, Plan},
    invariant,
    state::Service,
};

use crate::{
    orchestrator::PlanScope,
    testing::{Cluster, EPOCH, Planning, node, spec, with_image},
};

/// EPOCH is 2023-11-14T22:13:20Z, so the first minute is due 40 s later.
fn scheduled(line: &str) -> ServiceSpec {
    let mut spec =
        ServiceSpec { mode: ServiceMode::Job { completions: 1, parallelism: 0 }, ..spec("backup") };
    spec.restart.condition = RestartCondition::OnFailure;
    spec.schedule = Some(Schedule::new(line));
    spec
}

fn with(change: impl FnOnce(&mut Schedule)) -> ServiceSpec {
    let mut spec = scheduled("* * * * *");
    if let Some(schedule) = &mut spec.schedule {
        change(schedule);
    }
    spec
}

fn runs(cluster: &Cluster, owner: ServiceId) -> Vec<Arc<Service>> {
    let mut runs: Vec<_> = cluster.state.runs_of(owner).filter(|run| !run.deleting).cloned().collect();
    runs.sort_by_key(|run| run.scheduled_for);
    runs
}

fn names(cluster: &Cluster, owner: ServiceId) -> Vec<String> {
    runs(cluster, owner).iter().map(|run| run.spec.name.clone()).collect()
}

fn events(cluster: &Cluster, reason: &str) -> Vec<String> {
    cluster
        .state
        .events()
        .filter(|event| event.reason.as_str() == reason)
        .map(|event| event.message.clone())
        .collect()
}

/// Advances to the next time at which something is due, and applies all plans.
fn wake(cluster: &mut Cluster) {
    cluster.now = cluster.plan().wake_at.expect("a time to come");
    cluster.plan_out();
    assert_eq!(invariant::check(&cluster.state), []);
}

/// Every running instance exits with this code.
fn finish(cluster: &mut Cluster, exit_code: i64) {
    cluster.settle();
    let running: Vec<_> = cluster.state.instances().filter(|i| i.is_live()).map(|i| i.id).collect();
    let phase = if exit_code == 0 { InstancePhase::Stopped } else { InstancePhase::Failed };
    running.into_iter().for_each(|id| cluster.report_exit(id, phase, Some(exit_code), ""));
    cluster.settle();
}

fn jump(cluster: &mut Cluster, seconds: u64) {
    cluster.pass(Duration::from_secs(seconds));
    cluster.plan_out();
}

#[test]
fn each_due_time_creates_a_separate_run() {
    let mut cluster = Cluster::new(2);
    let owner = cluster.create(scheduled("* * * * *"));
    cluster.plan_out();
    assert_eq!(cluster.plan().wake_at, Some(EPOCH + Duration::from_secs(40)));
    assert!(cluster.live(owner).is_empty(), "it has no instances of its own");
    wake(&mut cluster);
    assert_eq!(names(&cluster, owner), ["backup-20231114t2214"]);
    finish(&mut cluster, 0);
    wake(&mut cluster);
    assert_eq!(names(&cluster, owner), ["backup-20231114t2214", "backup-20231114t2215"]);
    let phases: Vec<_> =
        runs(&cluster, owner).iter().filter_map(|run| Some(run.job.as_ref()?.phase)).collect();
    assert_eq!(phases, [JobPhase::Completed, JobPhase::Running]);
    assert!(cluster.plan().plan.is_empty());
}

/// An old and a new leader propose the same plan, and an old log entry repeats it.
#[test]
fn duplicate_plan_creates_one_run() {
    let mut cluster = Cluster::new(1);
    let owner = cluster.create(scheduled("* * * * *"));
    cluster.pass(Duration::from_secs(41));
    let (first, second) = (cluster.plan().plan, cluster.plan().plan);
    assert_ne!(first.schedules[0].run, second.schedules[0].run);
    for plan in [first.clone(), second, first] {
        cluster.accept(CommandKind::Plan(plan));
        assert_eq!(runs(&cluster, owner).len(), 1);
    }
    // A due time that was computed before another change is computed again.
    cluster.pass(Duration::from_secs(60));
    let plan = cluster.plan().plan;
    cluster.update(owner, with(|schedule| schedule.keep_failed = 2));
    cluster.accept(CommandKind::Plan(plan));
    assert_eq!(runs(&cluster, owner).len(), 1);
    cluster.plan_out();
    assert_eq!(runs(&cluster, owner).len(), 2);
}

#[test]
fn missed_due_times_start_at_most_one_run() {
    let skip = || with(|schedule| schedule.missed = MissedRuns::Skip);
    let within_10_s = || with(|schedule| schedule.starting_deadline = Some(Duration::from_secs(10)));
    for (spec, passes, then, missed) in [
        (
            scheduled("* * * * *"),
            3 * 86_400,
            1,
            "backup missed 1000 or more scheduled runs before 2023-11-17T22:13",
        ),
        (skip(), 600, 1, "backup missed 9 scheduled runs before 2023-11-14T22:23"),
        (scheduled("@hourly"), 100 * 3_600, 1, "backup missed 99 scheduled runs before 2023-11-19T02:00"),
        (skip(), 45, 1, ""),
        (within_10_s(), 49, 1, ""),
        (within_10_s(), 51, 0, "backup missed 1 scheduled run up to 2023-11-14T22:14"),
    ] {
        let mut cluster = Cluster::new(1);
        let owner = cluster.create(spec.clone());
        cluster.plan_out();
        jump(&mut cluster, passes);
        assert_eq!(runs(&cluster, owner).len(), then, "{:?} after {passes} s", spec.schedule);
        let told = events(&cluster, "RunMissed").join("; ");
        assert!(told.starts_with(missed) && told.is_empty() == missed.is_empty(), "{told:?}");
        assert!(cluster.plan().wake_at.is_some_and(|at| at > cluster.now));
    }
    // An hourly run that is an hour late does not start when missed runs are skipped.
    let mut spec = scheduled("@hourly");
    spec.schedule.as_mut().into_iter().for_each(|schedule| schedule.missed = MissedRuns::Skip);
    let mut cluster = Cluster::new(1);
    let owner = cluster.create(spec);
    jump(&mut cluster, 3_600);
    assert_eq!((runs(&cluster, owner).len(), events(&cluster, "RunMissed").len()), (0, 1));
}

/// A leader whose clock is behind, or steps back, starts no run twice.
#[test]
fn clock_regression_does_not_duplicate_runs() {
    let mut cluster = Cluster::new(1);
    let owner = cluster.create(scheduled("* * * * *"));
    jump(&mut cluster, 3_600);
    assert_eq!(runs(&cluster, owner).len(), 1);
    cluster.now = EPOCH;
    cluster.plan_out();
    assert_eq!(runs(&cluster, owner).len(), 1);
    jump(&mut cluster, 3_500);
    assert_eq!(runs(&cluster, owner).len(), 1);
    jump(&mut cluster, 160);
    assert_eq!(runs(&cluster, owner).len(), 2);
}

#[test]
fn concurrency_policy_decides_about_overlapping_runs() {
    for (concurrency, then, event) in [
        (ConcurrencyPolicy::Allow, vec!["backup-20231114t2214", "backup-20231114t2215"], ""),
        (ConcurrencyPolicy::Forbid, vec!["backup-20231114t2214"], "RunSkipped"),
        (ConcurrencyPolicy::Replace, vec!["backup-20231114t2215"], "RunReplaced"),
    ] {
        let mut cluster = Cluster::new(1);
        let owner = cluster.create(with(|schedule| schedule.concurrency = concurrency));
        wake(&mut cluster);
        cluster.settle();
        wake(&mut cluster);
        assert_eq!(names(&cluster, owner), then, "{concurrency:?}");
        assert_eq!(events(&cluster, event).len(), usize::from(!event.is_empty()), "{concurrency:?}");
        // The next due time is decided independently.
        finish(&mut cluster, 0);
        wake(&mut cluster);
        assert!(names(&cluster, owner).contains(&"backup-20231114t2216".to_owned()), "{concurrency:?}");
    }
}

/// Two runs at the same time would write to the same place.
#[test]
fn replacing_run_waits_for_the_previous_run_to_stop() {
    let mut cluster = Cluster::new(2);
    let owner = cluster.create(with(|schedule| schedule.concurrency = ConcurrencyPolicy::Replace));
    wake(&mut cluster);
    cluster.settle();
    wake(&mut cluster);
    let next = runs(&cluster, owner)[0].id;
    let waits = |cluster: &Cluster| cluster.live(next)[0].explanation.clone();
    assert_eq!(waits(&cluster), "waiting for backup-20231114t2214 to stop");
    // The termination of the old run triggers planning for the new one.
    let old =
        cluster.state.instances().find(|instance| instance.service != next).expect("the old run's").clone();
    let report = AgentInstanceReport {
        node: old.node.expect("its node"),
        instance: old.id,
        news: ReportedStatus::Gone,
    };
    let applied = cluster.accept(CommandKind::Observe { reports: vec![report] });
    let plan = cluster.plan_for(&PlanScope::of(&applied.changes)).plan;
    cluster.accept(CommandKind::Plan(plan));
    assert!(cluster.live(next)[0].node.is_some(), "{}", waits(&cluster));
}

#[test]
fn forbid_waits_for_a_run_that_missed_its_deadline_to_stop() {
    let mut cluster = Cluster::new(2);
    let mut spec = with(|schedule| schedule.concurrency = ConcurrencyPolicy::Forbid);
    spec.job.active_deadline = Some(Duration::from_secs(55));
    let owner = cluster.create(spec);
    wake(&mut cluster);
    cluster.settle();
    jump(&mut cluster, 55);
    jump(&mut cluster, 5);
    let next = runs(&cluster, owner)[1].id;
    assert_eq!(cluster.live(next)[0].explanation, "waiting for backup-20231114t2214 to stop");
    cluster.settle();
    assert!(cluster.live(next)[0].is_ready());
}

#[test]
fn starting_deadline_ends_only_a_run_that_is_still_waiting() {
    for (nodes, phase) in [(0, JobPhase::Failed), (1, JobPhase::Running)] {
        let mut cluster = Cluster::new(nodes);
        let owner =
            cluster.create(with(|schedule| schedule.starting_deadline = Some(Duration::from_secs(5))));
        wake(&mut cluster);
        wake(&mut cluster);
        assert_eq!(runs(&cluster, owner)[0].job.as_ref().map(|run| run.phase), Some(phase));
    }
}

#[test]
fn a_run_that_waits_for_its_lost_node_does_not_block_the_next_one() {
    let mut cluster = Cluster::new(2);
    cluster.accept(CommandKind::RaiseLevel { level: skein_master_state::FeatureLevel::NEWEST });
    let mut spec = with(|schedule| schedule.concurrency = ConcurrencyPolicy::Forbid);
    spec.job.backoff_limit = 0;
    let owner = cluster.create(spec);
    wake(&mut cluster);
    cluster.settle();
    let first = runs(&cluster, owner)[0].id;
    cluster.judge(cluster.live(first)[0].node.unwrap(), skein_common::node::Liveness::Down);
    cluster.settle();
    assert_eq!(cluster.live(first)[0].node, None);
    jump(&mut cluster, 60);
    assert!(cluster.live(first).is_empty());
    assert!(cluster.live(runs(&cluster, owner)[1].id)[0].node.is_some());
}

/// Whether a run that fits on no node is superseded by the next one depends on what has changed since.
#[test]
fn a_corrected_service_runs_although_its_last_run_is_stuck() {
    let on = |disk: &str| {
        let mut spec = with(|schedule| schedule.concurrency = ConcurrencyPolicy::Forbid);
        spec.placement.constraints =
            vec![format!("node.labels.disk == {disk}").parse().expect("a constraint")];
        spec
    };
    for (is_corrected, names_after) in [(false, "backup-20231114t2214"), (true, "backup-20231114t2215")] {
        let mut cluster = Cluster::new(0);
        let mut description = node("n1");
        description.labels.insert("disk".to_owned(), "hdd".to_owned());
        cluster.add_node(description);
        let owner = cluster.create(on("sdd"));
        wake(&mut cluster);
        cluster.settle();
        if is_corrected {
            cluster.update(owner, on("hdd"));
        }
        wake(&mut cluster);
        cluster.settle();
        let running: Vec<_> = runs(&cluster, owner).iter().filter(|r| r.runs_now()).cloned().collect();
        assert_eq!(running.iter().map(|run| run.spec.name.as_str()).collect::<Vec<_>>(), [names_after]);
        let is_placed = cluster.live(running[0].id).iter().all(|instance| instance.node.is_some());
        assert_eq!(is_placed, is_corrected);
    }
}

#[test]
fn update_does_not_cancel_a_run_in_progress() {
    let mut cluster = Cluster::new(1);
    let forbid = || with(|schedule| schedule.concurrency = ConcurrencyPolicy::Forbid);
    let owner = cluster.create(forbid());
    wake(&mut cluster);
    cluster.settle();
    cluster.update(owner, with_image(forbid(), "skein-sample:2"));
    wake(&mut cluster);
    assert_eq!(names(&cluster, owner), ["backup-20231114t2214"]);
    assert_eq!(events(&cluster, "RunSkipped").len(), 1);
}

#[test]
fn concurrent_runs_are_bounded() {
    let mut cluster = Cluster::new(1);
    let owner = cluster.create(with(|schedule| schedule.concurrency = ConcurrencyPolicy::Allow));
    (0..34).for_each(|_| wake(&mut cluster));
    assert_eq!((names(&cluster, owner).len(), events(&cluster, "RunSkipped").len()), (32, 2));
}

#[test]
fn finished_runs_are_retained_up_to_the_history_limits() {
    let mut cluster = Cluster::new(1);
    let mut spec = with(|schedule| (schedule.keep_completed, schedule.keep_failed) = (2, 1));
    spec.job.backoff_limit = 0;
    let owner = cluster.create(spec);
    for exit_code in [0, 1, 0, 1, 0, 0] {
        wake(&mut cluster);
        finish(&mut cluster, exit_code);
    }
    let kept = names(&cluster, owner);
    assert_eq!(kept, ["backup-20231114t2217", "backup-20231114t2218", "backup-20231114t2219"]);
    assert_eq!(cluster.state.services().count(), 4, "the others are gone");
    let records = cluster.state.instances().count();
    assert_eq!(records, 3, "with their containers");
    // The service now keeps fewer runs.
    cluster.update(owner, with(|schedule| (schedule.keep_completed, schedule.keep_failed) = (0, 0)));
    cluster.settle();
    assert_eq!(runs(&cluster, owner).len(), 0);
}

#[test]
fn runs_are_deleted_with_their_owner() {
    let mut cluster = Cluster::new(1);
    let owner = cluster.create(scheduled("* * * * *"));
    wake(&mut cluster);
    finish(&mut cluster, 0);
    wake(&mut cluster);
    cluster.settle();
    assert_eq!(runs(&cluster, owner).len(), 2);
    cluster.accept(CommandKind::DeleteService { id: owner, expected: None });
    assert_eq!(runs(&cluster, owner).len(), 0);
    cluster.settle();
    assert_eq!((cluster.state.services().count(), cluster.state.instances().count()), (0, 0));
    // A run can be deleted alone.
    let owner = cluster.create(scheduled("* * * * *"));
    wake(&mut cluster);
    let run = runs(&cluster, owner)[0].id;
    cluster.accept(CommandKind::DeleteService { id: run, expected: None });
    cluster.settle();
    assert_eq!((runs(&cluster, owner).len(), cluster.state.services().count()), (0, 1));
}

#[test]
fn update_affects_only_later_runs() {
    let mut cluster = Cluster::new(1);
    let owner = cluster.create(scheduled("* * * * *"));
    wake(&mut cluster);
    cluster.settle();
    cluster.update(owner, with_image(scheduled("* * * * *"), "skein-sample:2"));
    cluster.settle();
    assert_eq!(runs(&cluster, owner).len(), 1);
    wake(&mut cluster);
    let images: Vec<_> = runs(&cluster, owner).iter().map(|run| run.spec.container.image.clone()).collect();
    assert_eq!(images, ["skein-sample:1", "skein-sample:2"]);
    assert!(runs(&cluster, owner).iter().all(|run| run.generation.0 == 1 && run.spec.schedule.is_none()));
    // A run itself cannot be changed.
    let run = runs(&cluster, owner)[0].clone();
    let refused = |rejection: Result<_, Rejection>| matches!(rejection, Err(Rejection::FailedPrecondition { message, .. }) if message.contains("is a run of backup"));
    let kind = CommandKind::UpdateService { id: run.id, expected: None, spec: run.spec.clone() };
    assert!(refused(cluster.apply(kind).outcome));
    let kind = CommandKind::RunJob { id: run.id, expected: None, run: ServiceId::from_random(7) };
    assert!(refused(cluster.apply(kind).outcome));
}

#[test]
fn suspended_schedule_starts_no_runs_until_resumed() {
    let mut cluster = Cluster::new(1);
    let owner = cluster.create(scheduled("* * * * *"));
    let control = |cluster: &mut Cluster, suspend| {
        cluster.accept(CommandKind::ControlSchedule { id: owner, expected: None, suspend });
        cluster.plan_out();
    };
    control(&mut cluster, true);
    assert_eq!(cluster.plan().wake_at, None);
    jump(&mut cluster, 3_600);
    control(&mut cluster, true);
    control(&mut cluster, false);
    assert_eq!(runs(&cluster, owner).len(), 0, "what passed meanwhile is not made up for");
    wake(&mut cluster);
    assert_eq!(runs(&cluster, owner).len(), 1);
    assert_eq!(events(&cluster, "ScheduleSuspended").len(), 1);
    assert_eq!(events(&cluster, "RunMissed"), [""; 0]);
}

#[test]
fn user_can_trigger_a_run_manually() {
    let mut cluster = Cluster::new(1);
    let mut spec =
        with(|schedule| (schedule.suspend, schedule.concurrency) = (true, ConcurrencyPolicy::Forbid));
    let owner = cluster.create(spec.clone());
    for number in 1..=2 {
        let run = ServiceId::from_random(number);
        cluster.accept(CommandKind::RunJob { id: owner, expected: None, run });
    }
    assert_eq!(names(&cluster, owner), ["backup-20231114t221320", "backup-20231114t221320b"]);
    finish(&mut cluster, 0);
    // A job without a schedule can be run again once it has finished.
    spec.schedule = None;
    "sum".clone_into(&mut spec.name);
    let plain = cluster.create(spec);
    let again = CommandKind::RunJob { id: plain, expected: None, run: ServiceId::from_random(9) };
    assert!(cluster.apply(again.clone()).outcome.is_err(), "it runs");
    finish(&mut cluster, 0);
    cluster.accept(again);
    cluster.settle();
    assert_eq!(cluster.live(plain).len(), 1);
    assert_eq!(cluster.live(plain)[0].generation.0, 2);
}

#[test]
fn schedule_can_be_added_and_removed() {
    let mut cluster = Cluster::new(1);
    let plain = ServiceSpec { schedule: None, ..scheduled("* * * * *") };
    let service = cluster.create(plain.clone());
    cluster.settle();
    assert_eq!(cluster.live(service).len(), 1);
    cluster.update(service, scheduled("* * * * *"));
    cluster.settle();
    assert_eq!(cluster.live(service).len(), 0);
    wake(&mut cluster);
    assert_eq!(runs(&cluster, service).len(), 1);
    cluster.update(service, plain);
    cluster.settle();
    assert_eq!(cluster.live(service).len(), 1, "it is a job again");
    assert_eq!(runs(&cluster, service).len(), 1, "the run goes on");
    finish(&mut cluster, 0);
    assert_eq!(runs(&cluster, service).len(), 0);
    assert_eq!(invariant::check(&cluster.state), []);
}

/// A schedule that only a newer version understands must not cause a failure.
#[test]
fn unparsable_cron_expression_starts_no_runs() {
    let mut cluster = Cluster::new(1);
    let owner = cluster.create(scheduled("every now and then"));
    cluster.plan_out();
    assert_eq!((cluster.plan().plan, cluster.plan().wake_at), (Plan::default(), None));
    assert_eq!(runs(&cluster, owner).len(), 0);
}

#[test]
fn stale_schedule_commands_are_skipped() {
    let mut cluster = Cluster::new(1);
    let owner = cluster.create(scheduled("* * * * *"));
    cluster.pass(Duration::from_secs(41));
    let plan = cluster.plan().plan;
    cluster.accept(CommandKind::DeleteService { id: owner, expected: None });
    let at = Timestamp::from_unix_ms(EPOCH.unix_ms() + 50_000);
    let command = Command { request: None, at, actor: Actor::User, kind: CommandKind::Plan(plan) };
    let revision = skein_common::Revision(cluster.state.revision().0 + 1);
    assert!(cluster.state.apply(revision, &command).outcome.is_ok());
    assert_eq!(runs(&cluster, owner).len(), 0);
}

#[test]
fn depends_on_a_schedule_waits_for_its_latest_run() {
    use skein_common::service::{Dependency, DependencyCondition};
    let mut cluster = Cluster::new(1);
    cluster.create(scheduled("* * * * *"));
    let condition = DependencyCondition::CompletedSuccessfully;
    let depends_on = vec![Dependency { service: "backup".to_owned(), condition }];
    let web = cluster.create(ServiceSpec { depends_on, ..spec("web") });
    cluster.plan_out();
    assert_eq!(cluster.live(web)[0].explanation, "waiting for a run of backup to complete");
    wake(&mut cluster);
    cluster.plan_out();
    assert_eq!(cluster.live(web)[0].explanation, "waiting for backup to complete");
    finish(&mut cluster, 0);
    assert!(cluster.live(web).iter().all(|i| i.node.is_some()), "{:?}", cluster.live(web)[0].explanation);
}
