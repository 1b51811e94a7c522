//! Tests that one empty slot does not block an update of the others, unless the update itself emptied it.

use std::time::Duration;

use skein_common::{
    ServiceId,
    instance::{AttemptProgress, InstancePhase, ObservedState, ReportedStatus, Slot},
    node::Availability,
    service::{
        Dependency, DependencyCondition, DisruptionBudget, FailureAction, RestartCondition, ServiceMode,
        ServiceSpec, rollout::RolloutPhase,
    },
};
use skein_master_state::{
    CommandKind, FeatureLevel,
    command::AgentInstanceReport,
    invariant,
    storage::volume_backups::{StopCause, VolumeChange, VolumeCommand},
};

use crate::{
    data_placement::tests::{cluster_at, mounting, node_of},
    testing::{Cluster, GIB, Planning, replicated, reserving, with_image},
};

/// A service with one instance on each node.
fn alone(replicas: u32) -> ServiceSpec {
    let mut spec = replicated("web", replicas);
    spec.placement.max_replicas_per_node = Some(1);
    spec
}

fn phase(cluster: &Cluster, service: ServiceId) -> Option<RolloutPhase> {
    Some(cluster.state.service(service)?.rollout.as_ref()?.phase)
}

/// Number of Ready instances, and how many of them run the current spec.
fn ready(cluster: &Cluster, service: ServiceId) -> (usize, usize) {
    let ready: Vec<_> = cluster.live(service).into_iter().filter(|i| i.is_ready()).collect();
    (ready.len(), ready.iter().filter(|instance| cluster.state.is_current(instance)).count())
}

/// Runs until the rollout finishes or this time has passed.
fn roll(cluster: &mut Cluster, service: ServiceId, seconds: u64) {
    let end = cluster.now + Duration::from_secs(seconds);
    while cluster.now < end {
        cluster.settle();
        assert_eq!(invariant::check(&cluster.state), []);
        match cluster.plan().wake_at {
            Some(next) if phase(cluster, service) == Some(RolloutPhase::Running) => {
                cluster.now = next.min(end);
            }
            _ => return,
        }
    }
    cluster.settle();
}

#[test]
fn unschedulable_slot_does_not_block_an_update() {
    for (replicas, drained) in [(3, true), (4, false)] {
        let mut cluster = Cluster::new(3);
        let service = cluster.create(alone(replicas));
        cluster.settle();
        if drained {
            cluster.set_availability(cluster.node("n3"), Availability::Drained);
            cluster.settle();
        }
        let had = ready(&cluster, service).0;
        cluster.update(service, with_image(alone(replicas), "skein-sample:2"));
        roll(&mut cluster, service, 60);
        assert_eq!(phase(&cluster, service), Some(RolloutPhase::Completed), "{replicas} replicas");
        assert_eq!(ready(&cluster, service), (had, had), "{replicas} replicas");
        cluster.add_node(crate::testing::node("n4"));
        cluster.settle();
        assert_eq!(ready(&cluster, service), (had + 1, had + 1), "it follows");
    }
}

#[test]
fn a_new_slot_that_has_waited_for_a_dependency_is_not_stranded() {
    let mut cluster = Cluster::new(3);
    let service = cluster.create(alone(1));
    cluster.settle();
    let depends_on = vec![Dependency { service: "db".to_owned(), condition: DependencyCondition::Started }];
    cluster.update(service, ServiceSpec { depends_on, ..with_image(alone(2), "skein-sample:2") });
    cluster.settle();
    cluster.pass(Duration::from_secs(30));
    cluster.create(replicated("db", 0));
    cluster.plan_out();
    assert!(!cluster.state.service(service).unwrap().is_waiting());
    assert_eq!(ready(&cluster, service), (1, 0), "the only replica serves until the new one does");
    roll(&mut cluster, service, 60);
    assert_eq!(ready(&cluster, service), (2, 2));
}

#[test]
fn the_wait_for_a_dependency_does_not_count_as_a_wait_for_capacity() {
    let mut cluster = Cluster::new(1);
    let service = cluster.create(alone(1));
    cluster.settle();
    let depends_on = vec![Dependency { service: "db".to_owned(), condition: DependencyCondition::Started }];
    cluster.update(service, ServiceSpec { depends_on, ..with_image(alone(2), "skein-sample:2") });
    cluster.settle();
    cluster.pass(Duration::from_secs(30));
    cluster.create(replicated("db", 0));
    cluster.settle();
    assert_eq!(ready(&cluster, service), (1, 0));
    roll(&mut cluster, service, 60);
    assert_eq!(ready(&cluster, service), (1, 1));
}

#[test]
fn the_wait_for_a_withdrawn_node_does_not_count_toward_the_progress_deadline() {
    let mut cluster = cluster_at(FeatureLevel::NEWEST);
    let service = cluster.create(mounting("db", &["data"]));
    let id = node_of(&mut cluster, service).unwrap();
    cluster.accept(CommandKind::WithdrawNode { id, cause: Some("its disk is full".to_owned()) });
    cluster.update(service, with_image(mounting("db", &["data"]), "skein-sample:2"));
    cluster.settle();
    cluster.pass(Duration::from_hours(1));
    cluster.accept(CommandKind::WithdrawNode { id, cause: None });
    roll(&mut cluster, service, 60);
    assert_eq!((phase(&cluster, service), ready(&cluster, service)), (Some(RolloutPhase::Completed), (1, 1)));
}

#[test]
fn explicit_disruption_limit_also_counts_stranded_slots() {
    let mut cluster = Cluster::new(3);
    let spec = ServiceSpec { disruption: Some(DisruptionBudget::MinAvailable(3)), ..alone(4) };
    let service = cluster.create(spec.clone());
    cluster.settle();
    cluster.update(service, with_image(spec, "skein-sample:2"));
    roll(&mut cluster, service, 3_600);
    assert_eq!((phase(&cluster, service), ready(&cluster, service)), (Some(RolloutPhase::Paused), (3, 0)));
}

/// Each of these versions requests more memory than any node has.
#[test]
fn unschedulable_version_takes_down_only_one_instance() {
    let mut cluster = Cluster::new(4);
    let service = cluster.create(alone(4));
    cluster.settle();
    for version in 2..5 {
        let bad = with_image(reserving(alone(4), 0, 64 * GIB), &format!("skein-sample:{version}"));
        cluster.update(service, bad);
        roll(&mut cluster, service, 300);
        assert_eq!(ready(&cluster, service), (3, 0), "version {version}");
    }
}

#[test]
fn a_replica_that_is_stopped_for_a_backup_is_not_stranded() {
    let mut cluster = cluster_at(FeatureLevel::NEWEST);
    let spec = ServiceSpec { mode: ServiceMode::Replicated { replicas: 2 }, ..mounting("db", &["data"]) };
    let service = cluster.create(spec.clone());
    cluster.settle();
    let change = |change| CommandKind::Volumes(VolumeCommand { service, slot: Slot::Number(1), change });
    cluster.accept(change(VolumeChange::Stop { cause: StopCause::Backup }));
    cluster.settle();
    cluster.update(service, with_image(spec, "skein-sample:2"));
    roll(&mut cluster, service, 60);
    assert_eq!(ready(&cluster, service), (1, 0), "during the backup");
    cluster.accept(change(VolumeChange::Release { home: None }));
    cluster.plan_out();
    assert_eq!(ready(&cluster, service), (1, 0), "while the first replica starts");
    roll(&mut cluster, service, 60);
    assert_eq!(ready(&cluster, service), (2, 2));
}

#[test]
fn a_scale_up_does_not_make_up_for_an_emptied_slot() {
    let mut cluster = Cluster::new(2);
    let service = cluster.create(alone(1));
    cluster.settle();
    cluster.update(service, reserving(alone(1), 0, 64 * GIB));
    roll(&mut cluster, service, 3_600);
    cluster.scale(service, 2);
    cluster.settle();
    assert_eq!((phase(&cluster, service), ready(&cluster, service)), (Some(RolloutPhase::Paused), (1, 0)));
    cluster.update(service, reserving(alone(2), 0, 32 * GIB));
    roll(&mut cluster, service, 60);
    assert_eq!(ready(&cluster, service), (1, 0));
}

#[test]
fn slots_that_have_swapped_places_do_not_block_the_next_update() {
    let mut cluster = Cluster::new(1);
    let service = cluster.create(alone(1));
    cluster.settle();
    cluster.update(service, with_image(alone(2), "skein-sample:2"));
    cluster.settle();
    let second = cluster.live(service)[1].id;
    cluster.pass(super::PLACEMENT_TIMEOUT);
    // Either pending instance may get the node, depending on their IDs.
    cluster.settle_with(|cluster| {
        let mut plan = cluster.plan().plan;
        plan.place.iter_mut().for_each(|placement| placement.instance = second);
        plan
    });
    let serving = cluster.live(service).into_iter().find(|one| one.is_ready()).map(|one| one.slot);
    assert_eq!((phase(&cluster, service), serving), (Some(RolloutPhase::Running), Some(Slot::Number(2))));
    cluster.update(service, with_image(alone(2), "skein-sample:3"));
    roll(&mut cluster, service, 60);
    assert_eq!(ready(&cluster, service), (1, 1));
}

/// The instance reports its n-th failure, and its agent stops restarting it.
fn give_up(cluster: &mut Cluster, service: ServiceId, attempt: u32) {
    let instance = cluster.live(service).remove(0);
    let progress = AttemptProgress { attempt, phase: InstancePhase::Failed };
    let container_id = "c1".to_owned();
    let observed =
        ObservedState { container_id, exit_code: Some(1), ..ObservedState::of(progress, cluster.now) };
    let node = instance.node.expect("its node");
    let reports =
        vec![AgentInstanceReport { node, instance: instance.id, news: ReportedStatus::Observed(observed) }];
    cluster.accept(CommandKind::Observe { reports });
}

#[test]
fn slot_with_exhausted_restarts_waits_for_an_update() {
    for (max_attempts, attempt, is_given_up) in [(Some(2), 3, true), (Some(2), 2, false), (None, 9, false)] {
        let mut cluster = Cluster::new(2);
        let mut spec = replicated("web", 1);
        spec.restart.condition = RestartCondition::OnFailure;
        spec.restart.max_attempts = max_attempts;
        let service = cluster.create(spec.clone());
        cluster.settle();
        give_up(&mut cluster, service, attempt);
        cluster.settle();
        cluster.pass(Duration::from_secs(3_600));
        cluster.settle();
        assert_eq!(
            ready(&cluster, service).0,
            usize::from(!is_given_up),
            "{max_attempts:?}, attempt {attempt}"
        );
        // As `skein service update --force` does.
        spec.container.labels.insert("restarted".to_owned(), "now".to_owned());
        cluster.update(service, spec);
        roll(&mut cluster, service, 60);
        assert_eq!(ready(&cluster, service), (1, 1));
    }
}

#[test]
fn exhausted_slot_does_not_block_a_continuing_rollout() {
    let mut cluster = Cluster::new(2);
    let mut spec = replicated("web", 3);
    spec.restart.max_attempts = Some(1);
    spec.update.failure_action = FailureAction::Continue;
    let service = cluster.create(spec.clone());
    cluster.settle();
    cluster.update(service, with_image(spec, "skein-sample:2"));
    cluster.settle();
    give_up(&mut cluster, service, 2);
    roll(&mut cluster, service, 60);
    assert_eq!((phase(&cluster, service), ready(&cluster, service)), (Some(RolloutPhase::Completed), (2, 2)));
}
