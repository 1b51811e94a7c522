//! Rollouts as users see them: enough instances stay Ready, failures are handled, and a rollback is possible.

use std::time::Duration;

use skein_common::{
    ClusterId, ServiceId,
    instance::{AttemptProgress, InstancePhase, ObservedState, ReportedStatus},
    node::{Availability, Liveness},
    service::{
        DisruptionBudget, FailureAction, Generation, KEPT_GENERATIONS, PortPublishing, ServiceSpec,
        UpdateOrder, UpdatePolicy,
        rollout::{Rollout, RolloutControl, RolloutPhase},
    },
};
use skein_master_state::{CommandKind, FeatureLevel, Rejection, command::AgentInstanceReport, invariant};

use crate::testing::{Cluster, Planning, global, publishing, replicated, with_image};

fn rolling(replicas: u32, update: UpdatePolicy) -> ServiceSpec {
    ServiceSpec { update, ..replicated("web", replicas) }
}

fn start_first(parallelism: u32) -> UpdatePolicy {
    UpdatePolicy { parallelism, order: UpdateOrder::StartFirst, ..UpdatePolicy::default() }
}

fn on_failure(failure_action: FailureAction) -> UpdatePolicy {
    UpdatePolicy { failure_action, ..UpdatePolicy::default() }
}

/// A settled service whose update to another image has just started.
fn updated(cluster: &mut Cluster, spec: ServiceSpec) -> ServiceId {
    let service = cluster.create(spec.clone());
    cluster.settle();
    cluster.update(service, with_image(spec, "sample:2"));
    service
}

fn rollout(cluster: &Cluster, service: ServiceId) -> Rollout {
    cluster.state.service(service).and_then(|service| service.rollout.clone()).expect("a rollout")
}

fn control(cluster: &mut Cluster, id: ServiceId, control: RolloutControl) {
    cluster.accept(CommandKind::ControlRollout { id, expected: None, control });
}

fn ready(cluster: &Cluster, service: ServiceId) -> usize {
    cluster.live(service).iter().filter(|i| i.observed.progress.phase == InstancePhase::Ready).count()
}

fn current(cluster: &Cluster, service: ServiceId) -> usize {
    cluster.live(service).iter().filter(|instance| cluster.state.is_current(instance)).count()
}

/// Alternates between planner and agents, and advances time when the planner waits. Returns the lowest number of Ready
/// instances and the highest number of live ones.
fn roll(cluster: &mut Cluster, service: ServiceId) -> (usize, usize) {
    let (mut least, mut most) = (usize::MAX, 0);
    for _ in 0..1_000 {
        cluster.plan_out();
        assert_eq!(invariant::check(&cluster.state), []);
        least = least.min(ready(cluster, service));
        most = most.max(cluster.live(service).len());
        if cluster.run_agents() {
            continue;
        }
        match cluster.plan().wake_at {
            Some(later) if rollout(cluster, service).phase == RolloutPhase::Running => cluster.now = later,
            _ => return (least, most),
        }
    }
    panic!("the rollout never ends");
}

/// The next instance of the new generation fails.
fn fail_one(cluster: &mut Cluster, service: ServiceId) {
    cluster.plan_out();
    cluster.run_agents();
    cluster.plan_out();
    let generation = cluster.state.service(service).expect("known").generation;
    let placed = |i: &&std::sync::Arc<skein_common::instance::Instance>| {
        i.generation == generation && i.node.is_some()
    };
    let victim = cluster.live(service).iter().find(placed).expect("one of the new generation").id;
    cluster.report_exit(victim, InstancePhase::Failed, Some(3), "exit code 3");
}

#[test]
fn rollout_respects_availability_and_surge_limits() {
    for (name, update, disruption, least, most) in [
        ("stop-first, one", UpdatePolicy::default(), None, 5, 6),
        ("stop-first, two", UpdatePolicy { parallelism: 2, ..UpdatePolicy::default() }, None, 4, 6),
        (
            "two, but one missing",
            UpdatePolicy { parallelism: 2, ..UpdatePolicy::default() },
            Some(DisruptionBudget::MaxUnavailable(1)),
            5,
            6,
        ),
        (
            "all, but four stay",
            UpdatePolicy { parallelism: 0, ..UpdatePolicy::default() },
            Some(DisruptionBudget::MinAvailable(4)),
            4,
            6,
        ),
        ("start-first, one", start_first(1), None, 6, 7),
        ("start-first, three", start_first(3), None, 6, 9),
    ] {
        let mut cluster = Cluster::new(3);
        let service = updated(&mut cluster, ServiceSpec { disruption, ..rolling(6, update) });
        assert_eq!(roll(&mut cluster, service), (least, most), "{name}");
        assert_eq!(rollout(&cluster, service).phase, RolloutPhase::Completed, "{name}");
        assert_eq!((ready(&cluster, service), current(&cluster, service)), (6, 6), "{name}");
    }
}

#[test]
fn start_first_falls_back_to_stop_first_for_host_ports() {
    let mut cluster = Cluster::new(2);
    let spec = publishing(rolling(2, start_first(1)), 80, PortPublishing::Host { port: 8080 });
    let service = updated(&mut cluster, spec);
    assert_eq!(roll(&mut cluster, service), (1, 2));
}

#[test]
fn a_global_service_starts_first_on_each_node() {
    let mut cluster = Cluster::new(3);
    let service = updated(&mut cluster, ServiceSpec { update: start_first(1), ..global("web") });
    assert_eq!(roll(&mut cluster, service), (3, 4));
    assert_eq!(rollout(&cluster, service).phase, RolloutPhase::Completed);
}

#[test]
fn drain_uses_start_first_order() {
    let mut cluster = Cluster::new(2);
    let service = cluster.create(rolling(4, start_first(1)));
    cluster.settle();
    cluster.set_availability(cluster.node("n1"), Availability::Drained);
    let mut least = usize::MAX;
    loop {
        cluster.plan_out();
        least = least.min(ready(&cluster, service));
        if !cluster.run_agents() {
            break;
        }
    }
    assert_eq!(least, 4);
    assert!(cluster.live(service).iter().all(|i| i.node == Some(cluster.node("n2"))));
}

#[test]
fn rollout_delays_batches_and_monitors_the_last_one() {
    let mut cluster = Cluster::new(2);
    let delay = Duration::from_secs(30);
    let service = updated(&mut cluster, rolling(2, UpdatePolicy { delay, ..UpdatePolicy::default() }));
    let began = cluster.now;
    cluster.settle();
    // The old instances have just become Ready too, but only new ones delay the next batch.
    assert_eq!(current(&cluster, service), 1);
    assert_eq!(cluster.plan().wake_at, Some(began + delay));
    cluster.now = began + delay;
    cluster.settle();
    assert_eq!(current(&cluster, service), 2);
    assert_eq!(rollout(&cluster, service).phase, RolloutPhase::Running, "the last one is watched");
    cluster.pass(Duration::from_secs(5));
    cluster.settle();
    assert_eq!(rollout(&cluster, service).phase, RolloutPhase::Completed);
}

/// A version that crashes two seconds after it became Ready.
#[test]
fn the_next_batch_waits_until_the_last_one_was_monitored() {
    let mut cluster = Cluster::new(2);
    let service = updated(&mut cluster, rolling(4, on_failure(FailureAction::Pause)));
    cluster.settle();
    assert_eq!(current(&cluster, service), 1);
    assert_eq!(cluster.plan().wake_at, Some(cluster.now + Duration::from_secs(5)));
    cluster.pass(Duration::from_secs(2));
    fail_one(&mut cluster, service);
    cluster.settle();
    assert_eq!((rollout(&cluster, service).phase, ready(&cluster, service)), (RolloutPhase::Paused, 3));
}

#[test]
fn failure_pauses_the_rollout_until_it_is_resumed() {
    let mut cluster = Cluster::new(2);
    let service = updated(&mut cluster, rolling(4, on_failure(FailureAction::Pause)));
    fail_one(&mut cluster, service);
    cluster.settle();
    let paused = rollout(&cluster, service);
    assert_eq!(paused.phase, RolloutPhase::Paused);
    assert_eq!(paused.reason, "slot 1 failed: exit code 3");
    // The failed slot waits for its backoff; nothing else has changed.
    assert_eq!(ready(&cluster, service), 3);
    control(&mut cluster, service, RolloutControl::Resume);
    roll(&mut cluster, service);
    assert_eq!(rollout(&cluster, service).phase, RolloutPhase::Completed);
    assert_eq!(current(&cluster, service), 4);
}

#[test]
fn automatic_rollback_keeps_instances_that_were_not_replaced() {
    let mut cluster = Cluster::new(2);
    let service = updated(&mut cluster, rolling(4, on_failure(FailureAction::Rollback)));
    let untouched: Vec<_> = cluster.live(service).iter().skip(1).map(|i| i.id).collect();
    fail_one(&mut cluster, service);
    roll(&mut cluster, service);
    let back = rollout(&cluster, service);
    assert_eq!(
        (back.phase, back.is_rollback, back.generation),
        (RolloutPhase::Completed, true, Generation(3))
    );
    assert_eq!((ready(&cluster, service), current(&cluster, service)), (4, 4));
    let live: Vec<_> = cluster.live(service).iter().map(|i| i.id).collect();
    assert!(untouched.iter().all(|id| live.contains(id)), "what ran the old spec runs on");
    let image = &cluster.state.service(service).expect("known").spec.container.image;
    assert_eq!(image, "skein-sample:1");
}

#[test]
fn failures_within_the_ratio_are_tolerated() {
    let mut cluster = Cluster::new(2);
    let update = UpdatePolicy { max_failure_permille: 250, ..UpdatePolicy::default() };
    let service = updated(&mut cluster, rolling(4, update));
    fail_one(&mut cluster, service);
    roll(&mut cluster, service);
    assert_eq!(rollout(&cluster, service).phase, RolloutPhase::Completed);
}

#[test]
fn rollback_targets_the_last_completed_generation() {
    let mut cluster = Cluster::new(2);
    let spec = rolling(2, on_failure(FailureAction::Rollback));
    let service = cluster.create(spec.clone());
    cluster.settle();
    // The next update interrupts the rollout before it is complete.
    cluster.update(service, with_image(spec.clone(), "sample:2"));
    cluster.update(service, with_image(spec, "sample:3"));
    fail_one(&mut cluster, service);
    roll(&mut cluster, service);
    let service = cluster.state.service(service).expect("known");
    assert_eq!(service.spec.container.image, "skein-sample:1");
}

#[test]
fn canaries_wait_for_promotion() {
    let mut cluster = Cluster::new(2);
    let update = UpdatePolicy { canary: 1, ..UpdatePolicy::default() };
    let service = updated(&mut cluster, rolling(4, update));
    roll(&mut cluster, service);
    assert_eq!(rollout(&cluster, service).phase, RolloutPhase::AwaitingPromotion);
    for replicas in [4, 1, 4] {
        cluster.scale(service, replicas);
        roll(&mut cluster, service);
        assert_eq!((ready(&cluster, service), current(&cluster, service)), (replicas as usize, 1));
    }
    control(&mut cluster, service, RolloutControl::Promote);
    roll(&mut cluster, service);
    assert_eq!(rollout(&cluster, service).phase, RolloutPhase::Completed);
    assert_eq!(current(&cluster, service), 4);
}

#[test]
fn promotion_survives_a_plan_that_was_computed_before_it() {
    let mut cluster = Cluster::new(2);
    let service = updated(&mut cluster, rolling(4, UpdatePolicy { canary: 1, ..UpdatePolicy::default() }));
    roll(&mut cluster, service);
    control(&mut cluster, service, RolloutControl::Resume);
    let late = cluster.plan();
    control(&mut cluster, service, RolloutControl::Promote);
    cluster.apply_plan(late.plan);
    assert_eq!(rollout(&cluster, service).phase, RolloutPhase::AwaitingPromotion);
    roll(&mut cluster, service);
    assert_eq!((rollout(&cluster, service).phase, current(&cluster, service)), (RolloutPhase::Completed, 4));
}

#[test]
fn pause_survives_a_plan_that_was_computed_before_it() {
    for (level, phase) in
        [(FeatureLevel::SECOND, RolloutPhase::AwaitingPromotion), (FeatureLevel::THIRD, RolloutPhase::Paused)]
    {
        let mut cluster = Cluster::unformed(2);
        cluster.accept(CommandKind::FormCluster { id: ClusterId::from_random(1), level, routed: false });
        let service =
            updated(&mut cluster, rolling(4, UpdatePolicy { canary: 1, ..UpdatePolicy::default() }));
        roll(&mut cluster, service);
        control(&mut cluster, service, RolloutControl::Resume);
        let late = cluster.plan();
        control(&mut cluster, service, RolloutControl::Pause);
        cluster.apply_plan(late.plan);
        assert_eq!(rollout(&cluster, service).phase, phase, "level {level}");
    }
}

#[test]
fn auto_promote_promotes_canaries() {
    let mut cluster = Cluster::new(2);
    let update = UpdatePolicy { canary: 2, auto_promote: true, ..start_first(1) };
    let service = updated(&mut cluster, rolling(4, update));
    roll(&mut cluster, service);
    let done = rollout(&cluster, service);
    assert_eq!((done.phase, done.promoted), (RolloutPhase::Completed, true));
}

#[test]
fn rollout_fails_after_its_progress_deadline() {
    let mut cluster = Cluster::new(2);
    let spec = rolling(2, start_first(1));
    let service = cluster.create(spec.clone());
    cluster.settle();
    let mut bad = with_image(spec, "sample:2");
    bad.placement.constraints = vec!["node.labels.gpu == yes".parse().expect("a constraint")];
    bad.update.failure_action = FailureAction::Rollback;
    // The old instances do not satisfy the constraint either, but they are replaced one at a time and only by a Ready
    // one.
    cluster.update(service, bad);
    cluster.settle();
    assert_eq!(ready(&cluster, service), 2);
    cluster.pass(Duration::from_secs(600));
    roll(&mut cluster, service);
    let back = rollout(&cluster, service);
    assert_eq!((back.phase, back.is_rollback), (RolloutPhase::Completed, true));
    assert_eq!((ready(&cluster, service), cluster.live(service).len()), (2, 2));
}

#[test]
fn user_can_pause_resume_and_roll_back() {
    let mut cluster = Cluster::new(2);
    let service = updated(&mut cluster, rolling(3, UpdatePolicy::default()));
    cluster.plan_out();
    control(&mut cluster, service, RolloutControl::Pause);
    cluster.settle();
    assert_eq!(current(&cluster, service), 1, "what had begun is finished, nothing more");
    control(&mut cluster, service, RolloutControl::Undo { to: None });
    roll(&mut cluster, service);
    assert_eq!(current(&cluster, service), 3);
    let image = &cluster.state.service(service).expect("known").spec.container.image;
    assert_eq!(image, "skein-sample:1");
}

#[test]
fn ten_generations_are_kept() {
    let mut cluster = Cluster::new(1);
    let spec = rolling(1, UpdatePolicy::default());
    let service = cluster.create(spec.clone());
    for version in 2..=15 {
        cluster.update(service, with_image(spec.clone(), &format!("sample:{version}")));
        roll(&mut cluster, service);
    }
    let kept = cluster.state.service(service).expect("known").kept.clone();
    assert_eq!(kept.len(), KEPT_GENERATIONS);
    assert_eq!(kept.first(), Some(&Generation(5)));
    let undo = |to| CommandKind::ControlRollout {
        id: service,
        expected: None,
        control: RolloutControl::Undo { to: Some(Generation(to)) },
    };
    let refused = cluster.apply(undo(3)).outcome;
    assert!(matches!(refused, Err(Rejection::FailedPrecondition { .. })), "{refused:?}");
    cluster.accept(undo(5));
    roll(&mut cluster, service);
    let image = &cluster.state.service(service).expect("known").spec.container.image;
    assert_eq!(image, "sample:5");
    assert_eq!(invariant::check(&cluster.state), []);
}

#[test]
fn rollout_control_is_rejected_without_a_rollout() {
    let mut cluster = Cluster::new(1);
    let service = cluster.create(rolling(1, UpdatePolicy::default()));
    cluster.settle();
    for control in [
        RolloutControl::Pause,
        RolloutControl::Resume,
        RolloutControl::Promote,
        RolloutControl::Undo { to: None },
    ] {
        let refused = cluster.apply(CommandKind::ControlRollout { id: service, expected: None, control });
        assert!(matches!(refused.outcome, Err(Rejection::FailedPrecondition { .. })), "{control:?}");
    }
}

#[test]
fn successor_takes_over_when_its_predecessor_fails() {
    let mut cluster = Cluster::new(2);
    let service = updated(&mut cluster, rolling(1, start_first(1)));
    cluster.plan_out();
    let old = cluster.live(service).iter().find(|i| i.beside.is_none()).expect("the old one").id;
    assert_eq!(cluster.live(service).len(), 2);
    cluster.report_exit(old, InstancePhase::Failed, Some(1), "");
    roll(&mut cluster, service);
    assert_eq!((ready(&cluster, service), cluster.live(service).len()), (1, 1));
    assert_eq!(rollout(&cluster, service).phase, RolloutPhase::Completed);
}

#[test]
fn rollout_does_not_wait_for_unschedulable_nodes() {
    for is_down in [true, false] {
        let mut cluster = Cluster::new(3);
        let service = updated(&mut cluster, global("log"));
        let away = cluster.node("n3");
        match is_down {
            true => cluster.judge(away, Liveness::Down),
            false => cluster.set_availability(away, Availability::Paused),
        }
        roll(&mut cluster, service);
        assert_eq!(rollout(&cluster, service).phase, RolloutPhase::Completed, "down: {is_down}");
        assert_eq!((ready(&cluster, service), current(&cluster, service)), (3, 2), "it goes on there");
        match is_down {
            true => cluster.judge(away, Liveness::Ready),
            false => cluster.set_availability(away, Availability::Active),
        }
        cluster.settle();
        assert_eq!((ready(&cluster, service), current(&cluster, service)), (3, 3), "it follows");
    }
}

#[test]
fn paused_rollout_does_not_spread_the_new_generation() {
    let mut cluster = Cluster::new(2);
    let service = updated(&mut cluster, rolling(4, on_failure(FailureAction::Pause)));
    fail_one(&mut cluster, service);
    cluster.settle();
    assert_eq!(rollout(&cluster, service).phase, RolloutPhase::Paused);
    cluster.scale(service, 8);
    cluster.settle();
    cluster.set_availability(cluster.node("n1"), Availability::Drained);
    cluster.settle();
    // The failed instance waits for its backoff.
    assert_eq!((ready(&cluster, service), current(&cluster, service)), (7, 1));
    control(&mut cluster, service, RolloutControl::Resume);
    roll(&mut cluster, service);
    assert_eq!((ready(&cluster, service), current(&cluster, service)), (8, 8));
}

#[test]
fn restart_counts_as_a_rollout_failure_only_once() {
    let mut cluster = Cluster::new(2);
    let service = updated(&mut cluster, rolling(3, on_failure(FailureAction::Pause)));
    cluster.plan_out();
    cluster.run_agents();
    cluster.plan_out();
    let new =
        cluster.live(service).into_iter().find(|one| one.generation == Generation(2) && one.node.is_some());
    let new = new.expect("one of the new generation");
    let report = |cluster: &mut Cluster, phase| {
        let observed = ObservedState::of(AttemptProgress { attempt: 2, phase }, cluster.now);
        let node = new.node.expect("its node");
        let reports =
            vec![AgentInstanceReport { node, instance: new.id, news: ReportedStatus::Observed(observed) }];
        cluster.accept(CommandKind::Observe { reports });
        cluster.plan_out();
    };
    report(&mut cluster, InstancePhase::Starting);
    assert_eq!(rollout(&cluster, service).phase, RolloutPhase::Paused);
    control(&mut cluster, service, RolloutControl::Resume);
    report(&mut cluster, InstancePhase::Ready);
    assert_eq!(rollout(&cluster, service).phase, RolloutPhase::Running, "the same attempt");
    roll(&mut cluster, service);
    assert_eq!(rollout(&cluster, service).phase, RolloutPhase::Completed);
}

#[test]
fn drain_is_not_blocked_by_instances_that_cannot_start() {
    for update in [UpdatePolicy::default(), start_first(1)] {
        let mut cluster = Cluster::new(3);
        let disruption = Some(DisruptionBudget::MaxUnavailable(3));
        let service = cluster.create(ServiceSpec { disruption, ..rolling(6, update) });
        cluster.settle();
        let on_n1 = cluster.live(service).into_iter().find(|one| one.node == Some(cluster.node("n1")));
        cluster.report_exit(on_n1.expect("one on n1").id, InstancePhase::Failed, Some(1), "exit code 1");
        cluster.set_availability(cluster.node("n2"), Availability::Drained);
        cluster.settle();
        let left = cluster.live(service).iter().filter(|one| one.node == Some(cluster.node("n2"))).count();
        assert_eq!(left, 0, "{update:?}");
    }
}

#[test]
fn backoff_still_applies_while_a_rollout_is_paused() {
    let mut cluster = Cluster::new(2);
    let service = updated(&mut cluster, rolling(3, on_failure(FailureAction::Pause)));
    fail_one(&mut cluster, service);
    cluster.settle();
    let good = cluster.live(service).into_iter().find(|one| one.generation == Generation(1));
    let good = good.expect("one of the last generation");
    cluster.report_exit(good.id, InstancePhase::Failed, Some(1), "no database");
    cluster.plan_out();
    let next = cluster.live(service).into_iter().find(|one| one.slot == good.slot).expect("the next one");
    assert_eq!((next.generation, next.failures), (Generation(1), 1));
    assert!(next.not_before > cluster.now);
}

#[test]
fn drain_during_a_paused_rollout_uses_the_last_good_generation() {
    let mut cluster = Cluster::new(3);
    let service = updated(&mut cluster, rolling(1, start_first(1)));
    cluster.plan_out();
    let old = cluster.live(service).into_iter().find(|one| one.beside.is_none()).expect("the old one");
    control(&mut cluster, service, RolloutControl::Pause);
    cluster.set_availability(old.node.expect("its node"), Availability::Drained);
    cluster.settle();
    let left = cluster.live(service);
    assert_eq!((left.len(), left[0].generation), (1, Generation(1)));
    assert_ne!(left[0].node, old.node);
}

#[test]
fn ready_instance_on_an_unschedulable_node_counts_as_available() {
    let mut cluster = Cluster::new(5);
    let disruption = Some(DisruptionBudget::MinAvailable(3));
    let service = updated(&mut cluster, ServiceSpec { disruption, ..global("log") });
    for name in ["n4", "n5"] {
        cluster.set_availability(cluster.node(name), Availability::Paused);
    }
    assert!(roll(&mut cluster, service).0 >= 3);
    assert_eq!(rollout(&cluster, service).phase, RolloutPhase::Completed);
    assert_eq!(current(&cluster, service), 3);
}

#[test]
fn canaries_need_promotion_before_deferred_slots_are_updated() {
    let mut cluster = Cluster::new(3);
    let update = UpdatePolicy { canary: 1, ..UpdatePolicy::default() };
    let service = updated(&mut cluster, ServiceSpec { update, ..global("log") });
    let away = ["n2", "n3"].map(|name| cluster.node(name));
    away.iter().for_each(|node| cluster.set_availability(*node, Availability::Paused));
    roll(&mut cluster, service);
    assert_eq!(rollout(&cluster, service).phase, RolloutPhase::AwaitingPromotion);
    away.iter().for_each(|node| cluster.set_availability(*node, Availability::Active));
    roll(&mut cluster, service);
    assert_eq!(current(&cluster, service), 1);
    control(&mut cluster, service, RolloutControl::Promote);
    roll(&mut cluster, service);
    assert_eq!((rollout(&cluster, service).phase, current(&cluster, service)), (RolloutPhase::Completed, 3));
}

#[test]
fn a_rollback_follows_the_update_policy() {
    let mut cluster = Cluster::new(2);
    let service = updated(&mut cluster, rolling(4, start_first(1)));
    roll(&mut cluster, service);
    control(&mut cluster, service, RolloutControl::Undo { to: None });
    assert!(rollout(&cluster, service).is_rollback);
    assert_eq!(roll(&mut cluster, service), (4, 5));
}

#[test]
fn a_drain_starts_at_most_parallelism_successors() {
    let mut cluster = Cluster::new(2);
    let service = cluster.create(rolling(6, start_first(1)));
    cluster.settle();
    cluster.set_availability(cluster.node("n2"), Availability::Drained);
    cluster.plan_out();
    assert_eq!(cluster.live(service).len(), 7);
}

#[test]
fn a_cancelled_drain_leaves_no_successor() {
    let mut cluster = Cluster::new(2);
    let service = cluster.create(rolling(2, start_first(1)));
    cluster.settle();
    cluster.set_availability(cluster.node("n2"), Availability::Drained);
    cluster.plan_out();
    assert_eq!(cluster.live(service).len(), 3);
    cluster.set_availability(cluster.node("n2"), Availability::Active);
    cluster.plan_out();
    assert_eq!(cluster.live(service).len(), 2);
}

#[test]
fn the_replacement_of_a_pending_instance_counts_toward_the_parallelism() {
    let mut cluster = Cluster::new(1);
    let (node, service) = (cluster.node("n1"), cluster.create(rolling(2, start_first(1))));
    cluster.settle();
    cluster.set_availability(node, Availability::Paused);
    cluster.scale(service, 3);
    cluster.settle();
    cluster.set_availability(node, Availability::Active);
    cluster.update(service, with_image(rolling(3, start_first(1)), "sample:2"));
    cluster.plan_out();
    assert_eq!((current(&cluster, service), cluster.live(service).len()), (1, 3));
}
