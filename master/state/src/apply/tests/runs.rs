//! Tests the commands that start, stop and conclude runs and rollouts.

use skein_common::service::{
    Dependency, DependencyCondition, JobPhase, RestartCondition, STACK_LABEL, Schedule, ServiceMode,
    rollout::RolloutPhase,
};

use super::*;
use crate::{
    command::{JobStep, JobVerdict},
    workloads::lifecycle::{StackAction, StackCommand},
};

fn with_job(schedule: Option<&str>) -> (Cluster, ServiceId) {
    let (mut cluster, mut job) = (Cluster::new(1), spec("report"));
    cluster.state.level = FeatureLevel::NEWEST;
    job.mode = ServiceMode::Job { completions: 1, parallelism: 0 };
    (job.restart.condition, job.schedule) = (RestartCondition::OnFailure, schedule.map(Schedule::new));
    job.labels.insert(STACK_LABEL.to_owned(), "shop".to_owned());
    let id = cluster.create(job);
    (cluster, id)
}

fn start_run(cluster: &mut Cluster, id: ServiceId) -> ServiceId {
    let run = new_id(cluster);
    cluster.accept(CommandKind::RunJob { id, expected: None, run });
    run
}

fn conclude(cluster: &mut Cluster, service: ServiceId, verdict: JobVerdict) {
    let step = JobStep { service, generation: Generation(1), verdict, reason: String::new() };
    cluster.apply_plan(Plan { jobs: vec![step], ..Plan::default() });
}

#[test]
fn a_job_runs_again_only_after_it_has_finished_and_ignores_earlier_verdicts() {
    let (mut cluster, id) = with_job(None);
    let phase = |cluster: &Cluster| cluster.state.service(id).unwrap().job.as_ref().unwrap().phase;
    let run = new_id(&mut cluster);
    let early = cluster.apply(CommandKind::RunJob { id, expected: None, run });
    assert!(refused(&early).contains("still running"));
    conclude(&mut cluster, id, JobVerdict::Complete);
    conclude(&mut cluster, id, JobVerdict::Fail);
    assert_eq!(phase(&cluster), JobPhase::Completed);
    start_run(&mut cluster, id);
    conclude(&mut cluster, id, JobVerdict::Complete);
    assert_eq!(phase(&cluster), JobPhase::Running);
}

#[test]
fn a_schedule_records_whether_its_latest_run_failed() {
    let (mut cluster, id) = with_job(Some("@daily"));
    for (verdict, has_failed) in [(JobVerdict::Fail, true), (JobVerdict::Complete, false)] {
        let run = start_run(&mut cluster, id);
        conclude(&mut cluster, run, verdict);
        assert_eq!(cluster.state.service(id).unwrap().schedule.unwrap().last_run_failed, has_failed);
    }
}

#[test]
fn a_repeated_stop_ends_a_run_that_a_user_has_started_since() {
    let (mut cluster, id) = with_job(Some("@daily"));
    let stop = || CommandKind::ControlStack(Arc::new(StackCommand::new("shop", StackAction::Stop)));
    cluster.accept(stop());
    assert_eq!(cluster.accept(stop()).changes, []);
    let run = start_run(&mut cluster, id);
    cluster.settle();
    assert_eq!(cluster.live(run).len(), 1);
    cluster.accept(stop());
    cluster.settle();
    assert_eq!(cluster.live(run), []);
}

#[test]
fn the_wait_for_a_dependency_does_not_count_toward_the_deadline_of_a_rollout() {
    let mut cluster = Cluster::new(1);
    let web = cluster.create(spec("web"));
    cluster.settle();
    let mut next = with_image(spec("web"), "web:2");
    next.depends_on = vec![Dependency { service: "db".to_owned(), condition: DependencyCondition::Started }];
    cluster.update(web, next);
    cluster.settle();
    cluster.pass(Duration::from_hours(1));
    cluster.create(spec("db"));
    cluster.plan_out();
    cluster.run_agents();
    cluster.plan_out();
    let rollout = cluster.state.service(web).unwrap().rollout.as_ref().unwrap();
    assert_eq!((rollout.phase, rollout.changed_at), (RolloutPhase::Running, cluster.now));
}
