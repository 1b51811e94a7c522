//! Tests jobs: every slot runs once, parallelism is respected, failures are counted, and every job finishes.

use std::time::Duration;

use skein_common::{
    InstanceId, NodeId, ServiceId,
    instance::{AttemptProgress, InstancePhase, ObservedState, ReportedStatus, Slot},
    node::{Availability, Liveness},
    placement::EXCLUSIVE_LABEL,
    service::{DisruptionBudget, JobPhase, JobPolicy, JobRun, RestartCondition, ServiceMode, ServiceSpec},
};
use skein_master_state::{CommandKind, Rejection, command::AgentInstanceReport, invariant};

use crate::testing::{Cluster, Planning, node, reserving, spec, with_image};

fn job(completions: u32, parallelism: u32) -> ServiceSpec {
    let mut spec = ServiceSpec { mode: ServiceMode::Job { completions, parallelism }, ..spec("sum") };
    spec.restart.condition = RestartCondition::OnFailure;
    spec
}

fn run(cluster: &Cluster, service: ServiceId) -> JobRun {
    cluster.state.service(service).and_then(|service| service.job.clone()).expect("a job")
}

fn live(cluster: &Cluster, service: ServiceId) -> Vec<InstanceId> {
    cluster.live(service).iter().map(|instance| instance.id).collect()
}

fn end(cluster: &mut Cluster, id: InstanceId, exit_code: i64) {
    let phase = if exit_code == 0 { InstancePhase::Stopped } else { InstancePhase::Failed };
    cluster.report_exit(id, phase, Some(exit_code), "");
}

/// Completes running instances until the job finishes. Returns the maximum number that ran concurrently.
fn run_to_completion(cluster: &mut Cluster, service: ServiceId) -> usize {
    let mut most = 0;
    for _ in 0..1_000 {
        cluster.plan_out();
        assert_eq!(invariant::check(&cluster.state), []);
        let alive = live(cluster, service);
        most = most.max(alive.len());
        if run(cluster, service).phase != JobPhase::Running {
            return most;
        }
        cluster.run_agents();
        if let Some(first) = alive.first() {
            end(cluster, *first, 0);
        } else if let Some(later) = cluster.plan().wake_at {
            cluster.now = later;
        }
    }
    panic!("the job never ends");
}

#[test]
fn job_runs_each_slot_once_within_its_parallelism() {
    for (completions, parallelism, most) in [(1, 0, 1), (5, 2, 2), (4, 0, 4), (3, 9, 3)] {
        let mut cluster = Cluster::new(2);
        let service = cluster.create(job(completions, parallelism));
        assert_eq!(run_to_completion(&mut cluster, service), most, "{completions} by {parallelism}");
        assert_eq!(run(&cluster, service).phase, JobPhase::Completed);
        let slots: Vec<_> = cluster.state.instances_of(service).map(|i| i.slot).collect();
        assert_eq!(slots, (1..=completions).map(Slot::Number).collect::<Vec<_>>(), "each slot once");
        cluster.pass(Duration::from_secs(3600));
        cluster.settle();
        assert!(live(&cluster, service).is_empty(), "it is over");
    }
}

#[test]
fn failed_slot_is_retried_on_another_node_after_backoff() {
    let mut cluster = Cluster::new(2);
    let service = cluster.create(job(2, 1));
    cluster.settle();
    let first = live(&cluster, service)[0];
    let node = cluster.state.instance(first).and_then(|i| i.node);
    end(&mut cluster, first, 1);
    cluster.plan_out();
    cluster.now = cluster.plan().wake_at.expect("a back-off");
    cluster.plan_out();
    let next = live(&cluster, service)[0];
    assert_ne!(cluster.state.instance(next).and_then(|i| i.node), node);
    run_to_completion(&mut cluster, service);
    assert_eq!(run(&cluster, service).phase, JobPhase::Completed);
}

#[test]
fn fails_when_its_failures_exceed_the_limit() {
    let mut cluster = Cluster::new(1);
    let policy = JobPolicy { backoff_limit: 2, ..JobPolicy::default() };
    let service = cluster.create(ServiceSpec { job: policy, ..job(3, 3) });
    cluster.settle();
    for id in live(&cluster, service) {
        assert_eq!(run(&cluster, service).phase, JobPhase::Running);
        cluster.report_exit(id, InstancePhase::Failed, Some(1), "exit code 1");
    }
    cluster.settle();
    let over = run(&cluster, service);
    assert_eq!(over.phase, JobPhase::Failed);
    assert!(
        over.reason.starts_with("3 failures exceeded the backoff limit of 2, last: slot"),
        "{}",
        over.reason
    );
    assert!(live(&cluster, service).is_empty(), "what still ran is stopped");
}

#[test]
fn in_place_restarts_still_count_after_the_instance_is_replaced() {
    let mut cluster = Cluster::new(1);
    let policy = JobPolicy { backoff_limit: 4, ..JobPolicy::default() };
    let service = cluster.create(ServiceSpec { job: policy, ..job(1, 1) });
    for _ in 0..2 {
        cluster.settle();
        cluster.pass(Duration::from_secs(600));
        cluster.settle();
        let id = live(&cluster, service)[0];
        restarts(&mut cluster, id, 3);
        end(&mut cluster, id, 1);
    }
    cluster.settle();
    let over = run(&cluster, service);
    assert!(over.reason.starts_with("6 failures exceeded the backoff limit of 4"), "{over:?}");
}

#[test]
fn job_fails_when_an_instance_has_exhausted_its_restarts() {
    let (mut cluster, mut spec) = (Cluster::new(1), job(1, 1));
    spec.restart.max_attempts = Some(1);
    let service = cluster.create(spec);
    cluster.settle();
    cluster.report_change(live(&cluster, service)[0], |observed| {
        observed.progress = AttemptProgress { attempt: 2, phase: InstancePhase::Failed };
        (observed.container_id, observed.message) = ("c".to_owned(), "exit code 1".to_owned());
    });
    cluster.settle();
    assert_eq!(run(&cluster, service).reason, "slot 1 has reached its restart limit: exit code 1");
}

#[test]
fn a_rejection_does_not_use_up_the_only_attempt() {
    let (mut cluster, mut spec) = (Cluster::new(2), job(1, 1));
    (spec.restart.condition, spec.job.backoff_limit) = (RestartCondition::None, 0);
    let service = cluster.create(spec);
    for (end, then) in
        [(InstancePhase::Rejected, JobPhase::Running), (InstancePhase::Failed, JobPhase::Failed)]
    {
        cluster.plan_out();
        cluster.report(live(&cluster, service)[0], end);
        cluster.plan_out();
        assert_eq!(run(&cluster, service).phase, then);
    }
}

#[test]
fn job_fails_when_its_deadline_is_exceeded() {
    let mut cluster = Cluster::new(1);
    let limit = Some(Duration::from_secs(60));
    let policy = JobPolicy { active_deadline: limit, ..JobPolicy::default() };
    let service = cluster.create(ServiceSpec { job: policy, ..job(2, 1) });
    cluster.settle();
    let first = live(&cluster, service)[0];
    end(&mut cluster, first, 0);
    cluster.settle();
    let due = cluster.plan().wake_at.expect("a deadline");
    cluster.now = due;
    cluster.settle();
    assert_eq!(run(&cluster, service).phase, JobPhase::Failed);
    assert_eq!(run(&cluster, service).reason, "did not complete within 60 s: 1 of 2 left");
    assert!(live(&cluster, service).is_empty());
    assert_eq!(cluster.state.instances_of(service).count(), 2, "the stopped instance keeps its logs");
}

#[test]
fn finished_job_is_deleted_after_its_ttl() {
    let mut cluster = Cluster::new(1);
    let policy = JobPolicy { ttl_after_finished: Some(Duration::from_secs(30)), ..JobPolicy::default() };
    let service = cluster.create(ServiceSpec { job: policy, ..job(1, 1) });
    run_to_completion(&mut cluster, service);
    cluster.settle();
    assert!(cluster.state.service(service).is_some());
    cluster.now = cluster.plan().wake_at.expect("an end");
    cluster.settle();
    assert!(cluster.state.service(service).is_none());
    assert_eq!(cluster.state.instance_count(), 0);
}

#[test]
fn spec_change_reruns_the_job() {
    let mut cluster = Cluster::new(1);
    let service = cluster.create(job(2, 1));
    run_to_completion(&mut cluster, service);
    let mut labelled = job(2, 1);
    labelled.labels.insert("team".to_owned(), "a".to_owned());
    cluster.update(service, labelled);
    cluster.settle();
    assert_eq!(run(&cluster, service).phase, JobPhase::Completed, "a label is no reason");
    cluster.update(service, with_image(job(2, 1), "sum:2"));
    assert_eq!(run(&cluster, service).phase, JobPhase::Running);
    assert_eq!(run_to_completion(&mut cluster, service), 1);
    assert_eq!(run(&cluster, service).phase, JobPhase::Completed);
}

#[test]
fn runs_once_on_every_node() {
    let mut cluster = Cluster::new(3);
    let mut spec = ServiceSpec { mode: ServiceMode::GlobalJob, ..job(1, 0) };
    spec.mode = ServiceMode::GlobalJob;
    let service = cluster.create(spec);
    cluster.settle();
    assert_eq!(live(&cluster, service).len(), 3);
    cluster.add_node(node("n4"));
    cluster.settle();
    assert_eq!(live(&cluster, service).len(), 4, "a node that comes while it runs takes part");
    run_to_completion(&mut cluster, service);
    cluster.add_node(node("n5"));
    cluster.settle();
    assert!(live(&cluster, service).is_empty(), "one that comes later does not");
}

#[test]
fn job_cannot_be_scaled_or_change_its_mode() {
    let mut cluster = Cluster::new(1);
    let service = cluster.create(job(1, 1));
    let scale = CommandKind::ScaleService { id: service, expected: None, replicas: 2, stops: true };
    let update = CommandKind::UpdateService { id: service, expected: None, spec: spec("sum").into() };
    for kind in [scale, update] {
        let refused = cluster.apply(kind).outcome;
        assert!(matches!(refused, Err(Rejection::FailedPrecondition { .. })), "{refused:?}");
    }
}

fn gang(completions: u32, cpu_millis: u64) -> ServiceSpec {
    let mut spec = reserving(job(completions, 0), cpu_millis, 0);
    spec.job.gang = true;
    spec
}

fn placed(cluster: &Cluster, service: ServiceId) -> usize {
    cluster.live(service).iter().filter(|instance| instance.node.is_some()).count()
}

#[test]
fn gang_is_placed_completely_or_not_at_all() {
    // Each 4-core node fits one 3-core instance.
    let mut cluster = Cluster::new(2);
    let sum = cluster.create(gang(3, 3_000));
    cluster.settle();
    assert_eq!(placed(&cluster, sum), 0);
    let why = cluster.live(sum)[0].explanation.clone();
    assert!(why.starts_with("the gang needs capacity for all 3 instances, but only 2 would fit: "), "{why}");
    // Capacity that the gang does not use is available to others.
    let mut small = reserving(spec("small"), 3_000, 0);
    small.mode = ServiceMode::Replicated { replicas: 1 };
    let small = cluster.create(small);
    cluster.settle();
    assert_eq!(placed(&cluster, small), 1);
    for (name, then) in [("n3", 0), ("n4", 3)] {
        cluster.add_node(node(name));
        cluster.settle();
        assert_eq!(placed(&cluster, sum), then, "with {name}");
    }
    // A failed slot is placed on its own, because the others are still running.
    let first = live(&cluster, sum)[0];
    end(&mut cluster, first, 1);
    cluster.plan_out();
    assert_eq!(placed(&cluster, sum), 2);
    cluster.now = cluster.plan().wake_at.expect("a back-off");
    cluster.settle();
    assert_eq!(placed(&cluster, sum), 3);
    assert_eq!(invariant::check(&cluster.state), []);
}

/// Between planning and applying, a node leaves or another instance takes the capacity. This also covers instances that
/// the same plan creates.
#[test]
fn stale_plan_does_not_place_a_partial_gang() {
    for waits in [false, true] {
        let mut cluster = Cluster::new(2);
        let sum = cluster.create(gang(3, 3_000));
        if waits {
            cluster.settle();
        }
        cluster.add_node(node("n3"));
        let planned = cluster.plan().plan;
        assert_eq!(planned.gangs.iter().map(Vec::len).collect::<Vec<_>>(), [3]);
        let id = cluster.node("n2");
        let drain = |availability| CommandKind::UpdateNode {
            id,
            expected: None,
            availability: Some(availability),
            labels: None,
            drain_within: None,
        };
        cluster.accept(drain(Availability::Drained));
        cluster.accept(CommandKind::Plan(planned));
        assert_eq!(placed(&cluster, sum), 0, "waits: {waits}");
        cluster.settle();
        assert_eq!(placed(&cluster, sum), 0);
        assert_eq!(cluster.live(sum).len(), 3);
        cluster.accept(drain(Availability::Active));
        cluster.settle();
        assert_eq!(placed(&cluster, sum), 3);
        assert_eq!(invariant::check(&cluster.state), []);
    }
}

#[test]
fn gang_preempts_only_if_all_members_then_fit() {
    for (nodes, then) in [(2, 0), (3, 3)] {
        let mut cluster = Cluster::new(nodes);
        let mut low = reserving(spec("low"), 3_000, 0);
        low.placement.priority = 10;
        low.disruption = Some(DisruptionBudget::MaxUnavailable(9));
        low.mode = ServiceMode::Replicated { replicas: 2 };
        let low = cluster.create(low);
        cluster.settle();
        let mut high = gang(3, 3_000);
        high.placement.priority = 90;
        let high = cluster.create(high);
        cluster.settle();
        assert_eq!(placed(&cluster, high), then, "{nodes} nodes");
        assert_eq!(placed(&cluster, low), 2 - then.min(2), "{nodes} nodes");
    }
}

/// Exit code of the slot, whether it counts as done afterwards, and the failures that are kept.
#[test]
fn job_results_survive_node_removal() {
    for (exit_code, is_done, failures) in [(0, true, 0), (1, false, 1)] {
        let mut cluster = Cluster::new(2);
        let sum = cluster.create(job(3, 0));
        cluster.settle();
        let ended = live(&cluster, sum)[0];
        end(&mut cluster, ended, exit_code);
        let node = node_of(&cluster, ended);
        cluster.accept(CommandKind::DeleteNode { id: node, expected: None, force: true });
        cluster.settle();
        let kept = run(&cluster, sum);
        assert_eq!(
            (kept.done.contains(&1), kept.past_failures),
            (is_done, failures),
            "exit code {exit_code}"
        );
        let runs_again =
            |cluster: &Cluster| cluster.state.instances_in(sum, Slot::Number(1)).next().is_some();
        assert_eq!(runs_again(&cluster), !is_done, "exit code {exit_code}");
        cluster.pass(Duration::from_secs(60));
        run_to_completion(&mut cluster, sum);
        assert_eq!(run(&cluster, sum).phase, JobPhase::Completed);
        assert_eq!(runs_again(&cluster), !is_done, "exit code {exit_code}");
    }
}

/// A plan computed before the instance exited must not run its slot twice.
#[test]
fn preemption_does_not_rerun_a_completed_slot() {
    let mut cluster = Cluster::new(1);
    let service = cluster.create(reserving(job(1, 0), 3_000, 0));
    cluster.settle();
    let done = live(&cluster, service)[0];
    let mut web = reserving(spec("web"), 3_000, 0);
    web.placement.priority = 90;
    cluster.create(web);
    let plan = cluster.plan().plan;
    assert!(plan.desire.iter().any(|wish| wish.instance == done), "{plan:?}");
    end(&mut cluster, done, 0);
    cluster.accept(CommandKind::Plan(plan));
    cluster.settle();
    assert_eq!(run(&cluster, service).phase, JobPhase::Completed);
    assert_eq!(cluster.state.instances_of(service).count(), 1, "once is enough");
}

fn node_of(cluster: &Cluster, id: InstanceId) -> NodeId {
    cluster.state.instance(id).and_then(|instance| instance.node).expect("a node")
}

/// The instance fails and is restarted in place.
fn restarts(cluster: &mut Cluster, id: InstanceId, attempt: u32) {
    let progress = AttemptProgress { attempt, phase: InstancePhase::Ready };
    let news = ReportedStatus::Observed(ObservedState::of(progress, cluster.now));
    let report = AgentInstanceReport { node: node_of(cluster, id), instance: id, news };
    cluster.accept(CommandKind::Observe { reports: vec![report] });
}

#[test]
fn drain_lets_a_job_run_until_the_drain_deadline() {
    for mode in [ServiceMode::Job { completions: 1, parallelism: 1 }, ServiceMode::GlobalJob] {
        let mut cluster = Cluster::new(1);
        let limit = JobPolicy { backoff_limit: 3, ..JobPolicy::default() };
        let service = cluster.create(ServiceSpec { mode, job: limit, ..job(1, 1) });
        cluster.settle();
        let first = live(&cluster, service)[0];
        let origin = node_of(&cluster, first);
        restarts(&mut cluster, first, 3);
        cluster.add_node(node("n2"));
        cluster.set_availability(origin, Availability::Drained);
        cluster.settle();
        assert!(live(&cluster, service).contains(&first), "{mode:?}: it may finish");
        cluster.drain(origin, Duration::from_secs(60));
        cluster.settle();
        assert!(live(&cluster, service).contains(&first), "{mode:?}: it still may");
        cluster.now = cluster.plan().wake_at.expect("the end of the drain");
        cluster.settle();
        let next = live(&cluster, service);
        assert_eq!(next.len(), 1, "{mode:?}");
        assert_ne!(node_of(&cluster, next[0]), origin, "{mode:?}: elsewhere");
        if mode != ServiceMode::GlobalJob {
            let failures = cluster.state.instance(next[0]).map(|instance| instance.failures);
            assert_eq!(failures, Some(2), "its own count, the drain's stop does not");
        }
        end(&mut cluster, next[0], 0);
        cluster.settle();
        assert_eq!(run(&cluster, service).phase, JobPhase::Completed, "{mode:?}");
    }
}

#[test]
fn late_drain_stop_does_not_rerun_a_completed_slot() {
    let mut cluster = Cluster::new(2);
    let service = cluster.create(job(1, 1));
    cluster.settle();
    let done = live(&cluster, service)[0];
    cluster.drain(node_of(&cluster, done), Duration::ZERO);
    let plan = cluster.plan().plan;
    assert!(plan.desire.iter().any(|wish| wish.instance == done), "{plan:?}");
    end(&mut cluster, done, 0);
    cluster.accept(CommandKind::Plan(plan));
    cluster.settle();
    assert_eq!(run(&cluster, service).phase, JobPhase::Completed);
    assert_eq!(cluster.state.instances_of(service).count(), 1, "once is enough");
}

#[test]
fn unstarted_job_instance_leaves_a_drained_node_immediately() {
    let mut cluster = Cluster::new(2);
    let service = cluster.create(job(1, 1));
    cluster.plan_out();
    let first = live(&cluster, service)[0];
    let origin = node_of(&cluster, first);
    cluster.report(first, InstancePhase::Pulling);
    cluster.set_availability(origin, Availability::Drained);
    cluster.settle();
    assert_ne!(node_of(&cluster, live(&cluster, service)[0]), origin);
}

#[test]
fn cordon_neither_stops_nor_starts_job_instances() {
    let mut cluster = Cluster::new(2);
    cluster.set_availability(cluster.node("n2"), Availability::Paused);
    let service = cluster.create(ServiceSpec { mode: ServiceMode::GlobalJob, ..job(1, 0) });
    cluster.settle();
    let first = live(&cluster, service);
    assert_eq!(first.len(), 1, "only where it may begin");
    cluster.set_availability(cluster.node("n1"), Availability::Paused);
    cluster.settle();
    assert_eq!(live(&cluster, service), first, "what runs there stays");
    assert_eq!(run(&cluster, service).phase, JobPhase::Running);
    end(&mut cluster, first[0], 0);
    cluster.settle();
    assert_eq!(run(&cluster, service).phase, JobPhase::Completed);
}

#[test]
fn global_job_does_not_wait_for_ineligible_nodes() {
    for (tolerates, then) in [(false, 1), (true, 2)] {
        let mut cluster = Cluster::new(1);
        let mut exclusive = node("n2");
        exclusive.labels.insert(EXCLUSIVE_LABEL.to_owned(), "gpu".to_owned());
        cluster.add_node(exclusive);
        let mut spec = ServiceSpec { mode: ServiceMode::GlobalJob, ..job(1, 0) };
        spec.placement.tolerations.extend(tolerates.then(|| "gpu".to_owned()));
        let service = cluster.create(spec);
        cluster.settle();
        assert_eq!(live(&cluster, service).len(), then);
        run_to_completion(&mut cluster, service);
        assert_eq!(run(&cluster, service).phase, JobPhase::Completed);
    }
}

#[test]
fn global_job_reports_skipped_nodes() {
    let mut cluster = Cluster::new(4);
    let mut other = node("n5");
    other.labels.insert(EXCLUSIVE_LABEL.to_owned(), "gpu".to_owned());
    cluster.add_node(other);
    cluster.judge(cluster.node("n2"), Liveness::Down);
    cluster.set_availability(cluster.node("n3"), Availability::Drained);
    let service = cluster.create(ServiceSpec { mode: ServiceMode::GlobalJob, ..job(1, 0) });
    run_to_completion(&mut cluster, service);
    let run = run(&cluster, service);
    let left_out = "2 nodes skipped: n2 (down), n3 (drained)";
    assert_eq!((run.phase, run.reason.as_str()), (JobPhase::Completed, left_out));
    let told = cluster.state.events().next_back().map(|event| event.message.clone());
    assert_eq!(told, Some(format!("job sum completed; {left_out}")));
}

#[test]
fn global_job_drops_instances_pending_on_a_drained_node() {
    let mut cluster = Cluster::new(2);
    let mut big = reserving(spec("big"), 3_000, 0);
    big.mode = ServiceMode::Replicated { replicas: 2 };
    cluster.create(big);
    cluster.settle();
    let mut each = reserving(spec("each"), 3_000, 0);
    each.mode = ServiceMode::GlobalJob;
    each.restart.condition = RestartCondition::OnFailure;
    let each = cluster.create(each);
    cluster.settle();
    assert_eq!((cluster.live(each).len(), placed(&cluster, each)), (2, 0));
    cluster.set_availability(cluster.node("n2"), Availability::Drained);
    cluster.plan_out();
    assert_eq!(cluster.live(each).len(), 1);
}

#[test]
fn a_failure_counts_once_when_its_node_is_removed() {
    let mut cluster = Cluster::new(2);
    let sum = cluster.create(job(3, 0));
    cluster.settle();
    let failed = live(&cluster, sum)[1];
    end(&mut cluster, failed, 1);
    cluster.plan_out();
    let id = cluster.state.instance(failed).and_then(|i| i.node).expect("a node");
    cluster.accept(CommandKind::DeleteNode { id, expected: None, force: true });
    assert_eq!(run(&cluster, sum).past_failures, 0);
}
