//! Which restore point a restore takes, and what protects the best one.

use skein_common::{OperationId, access::Caller, service::NodeLossRestore};

use super::*;
use crate::{
    testing::node,
    volume_backups::protection::protection_on,
    volume_move::MoveRequest,
    volume_tasks::{
        catalog::Obstacle,
        node_restore::NodeRestoreRequest,
        restore_points::{AsideVolume, best_copy_of, best_copy_on, of_replica, record_removal, replaced_on},
        restore_request::Replica,
    },
};

const MINUTE: Duration = Duration::from_mins(1);

/// `db` has moved a minute after the time of `snapshot()`.
struct Moved {
    leader: Leader,
    db: ServiceId,
    from: NodeId,
    to: NodeId,
}

impl Moved {
    fn new(policy: Option<BackupPolicy>, is_saved: bool) -> Self {
        let mut leader = Leader::new();
        let db =
            leader.0.create(ServiceSpec { backup: policy.map(Box::new), ..with_volumes("db", &["data"]) });
        leader.0.settle();
        if is_saved {
            leader.commit(
                leader.planner().record(vec![change((db, SLOT), VolumeChange::BackedUp { at: EPOCH })]),
            );
        }
        leader.0.pass(MINUTE);
        let from = leader.runs_on(db).unwrap();
        let to = leader.0.state.nodes().map(|one| one.id).filter(|id| *id != from).last().unwrap();
        let key = OperationKey { id: OperationId::from_random(1), fingerprint: 0 };
        let request = MoveRequest { target: "db", from: None, to, accepts_change: false };
        let operation = leader.planner().plan_data_move(key, request, true).unwrap();
        leader.commit(leader.planner().start_operation(operation));
        leader.settle();
        leader.complete(TaskStep::Copying);
        leader.complete(TaskStep::Writing);
        leader.0.pass(Duration::from_secs(10));
        Self { leader, db, from, to }
    }

    fn select(&self, backup_id: &str, backups: &[Snapshot]) -> Snapshot {
        let (state, request) =
            (&self.leader.0.state, RestoreRequest { backup_id, ..RestoreRequest::default() });
        request.select(state, "db.1".to_owned(), &of_replica(state, (self.db, SLOT), backups), true).unwrap()
    }

    fn restore(&mut self, point: &Snapshot, node: NodeId) -> Vec<String> {
        let state = &self.leader.0.state;
        let replica = Replica::new(state, state.service(self.db).unwrap(), SLOT);
        let (work, _) =
            RestoreRequest::default().replace(state, &Caller::Root, &replica, point, node).unwrap();
        self.leader.submit(VolumeWork::Restore(work), node).unwrap()
    }

    fn writes_nothing(&self) -> bool {
        self.leader.0.state.volume_tasks().active().any(|task| task.adopts_copy())
    }

    /// The active tasks, except for the prunes that a schedule causes.
    fn work(&mut self) -> Vec<String> {
        self.leader.settle().into_iter().filter(|task| !task.starts_with("prune")).collect()
    }

    fn is_best_copy(&self) -> bool {
        let is_best = best_copy_of(&self.leader.0.state, self.from, "data").is_some();
        assert_eq!(best_copy_on(&self.leader.0.state, self.from).is_some(), is_best);
        is_best
    }
}

fn daily() -> BackupPolicy {
    BackupPolicy { cron: "@daily".to_owned(), ..BackupPolicy::default() }
}

#[test]
fn a_lost_node_continues_with_the_original_if_that_is_newer_than_the_backup() {
    let mut moved = Moved::new(None, true);
    moved.leader.0.judge(moved.to, Liveness::Down);
    moved.leader.settle();
    let (id, node) = (OperationId::from_random(2), moved.to);
    let request =
        NodeRestoreRequest { id, fingerprint: 0, node, to: None, at: None, from_cluster: "", deployer: None };
    let operation = moved.leader.planner().plan_node_restore(&request, &[snapshot()]).unwrap();
    moved.leader.commit(moved.leader.planner().start_operation(operation));
    assert_eq!(moved.work(), ["restore writing"]);
    assert!(moved.writes_nothing());
    moved.leader.complete(TaskStep::Writing);
    assert_eq!(moved.leader.runs_on(moved.db), Some(moved.from));
}

#[test]
fn a_failover_also_continues_with_the_original() {
    let on_node_loss = Some(NodeLossRestore { after: Duration::ZERO, max_age: None });
    let mut moved = Moved::new(Some(BackupPolicy { on_node_loss, ..daily() }), true);
    moved.leader.0.judge(moved.to, Liveness::Down);
    assert_eq!(moved.work(), ["restore opening"]);
    moved.leader.respond_with(TaskStep::Opening, vec![snapshot()]);
    assert_eq!(moved.work(), ["restore writing"]);
    assert!(moved.writes_nothing());
}

#[test]
fn the_original_loses_to_a_later_backup_and_while_its_node_is_down() {
    let mut moved = Moved::new(None, true);
    let later = Snapshot { created_at: moved.leader.0.now, ..snapshot() };
    assert!(moved.select("", &[snapshot()]).copy.is_some() && moved.select("", &[later]).copy.is_none());
    moved.leader.0.judge(moved.from, Liveness::Down);
    assert!(moved.select("", &[snapshot()]).copy.is_none());
}

#[test]
fn the_original_of_a_new_volume_does_not_displace_the_backups_of_an_earlier_one() {
    let moved = Moved::new(None, false);
    assert!(moved.select("", &[]).copy.is_some() && moved.select("", &[snapshot()]).copy.is_none());
}

#[test]
fn an_original_reaches_another_node_through_the_repository() {
    let mut moved = Moved::new(None, true);
    assert_eq!(moved.restore(&moved.select("", &[snapshot()]), moved.to), ["restore saving"]);
    assert_eq!(moved.leader.runs_on(moved.db), Some(moved.to));
    moved.leader.respond_with(TaskStep::Saving, vec![Snapshot { id: "upload".to_owned(), ..snapshot() }]);
    assert_eq!(moved.work(), ["restore writing"]);
    let task = moved.leader.0.state.volume_tasks().active().next().unwrap();
    assert_eq!(task.work.source().map(|one| (one.id.as_str(), one.copy.is_some())), Some(("upload", false)));
}

#[test]
fn a_repeated_restore_does_not_return_to_replaced_data() {
    let mut moved = Moved::new(None, true);
    let original = moved.select("", &[snapshot()]);
    moved.restore(&snapshot(), moved.to);
    moved.leader.complete(TaskStep::Writing);
    assert_eq!(moved.select("", &[snapshot()]).id, snapshot().id);
    assert_eq!(moved.select(&original.id, &[snapshot()]).obstacle, Some(Obstacle::Replaced));

    let aside = |name: &str, moved_from: &str| AsideVolume {
        name: name.to_owned(),
        moved_from: moved_from.to_owned(),
        created_at: moved.leader.0.now,
    };
    let found = [aside("data.before-restore-1", "data"), aside("data.before-restore-2", "data/file")];
    let points = replaced_on(&moved.leader.0.state, (moved.db, SLOT), moved.to, &found);
    assert_eq!((points.len(), choose(points.iter(), "", None)), (1, None));
    assert!(choose(points.iter(), &points[0].id, None).is_some());
}

#[test]
fn the_original_is_the_best_copy_until_the_node_returns_or_a_later_backup_exists() {
    let mut moved = Moved::new(None, true);
    assert!(!moved.is_best_copy());
    moved.leader.0.judge(moved.to, Liveness::Down);
    assert!(moved.is_best_copy());
    let saved = change((moved.db, SLOT), VolumeChange::BackedUp { at: moved.leader.0.now });
    moved.leader.commit(moved.leader.planner().record(vec![saved]));
    assert!(!moved.is_best_copy());
}

#[test]
fn a_move_and_a_restore_from_another_service_are_followed_by_a_backup() {
    let mut moved = Moved::new(Some(daily()), true);
    for step in [TaskStep::Opening, TaskStep::Saving] {
        assert_eq!(moved.work(), [format!("backup {}", step.name())]);
        moved.leader.respond(step);
    }
    for (service, next) in [("db", &[][..]), ("other", &["backup opening"])] {
        moved.leader.0.pass(Duration::from_secs(1));
        moved.restore(&Snapshot { service: service.to_owned(), ..snapshot() }, moved.to);
        moved.leader.respond(TaskStep::Writing);
        assert_eq!(moved.work(), next);
    }
    let (state, now) = (&moved.leader.0.state, moved.leader.0.now);
    let data = state.volumes().data_on(moved.to, now);
    assert_eq!(protection_on(state, moved.to, &data, now)["data"].last_backup, None);
}

#[test]
fn the_volume_of_a_machine_that_joins_again_is_a_replaced_point() {
    let mut moved = Moved::new(None, true);
    let name = moved.leader.0.state.node_name(moved.to);
    moved.leader.0.judge(moved.to, Liveness::Down);
    moved.restore(&snapshot(), moved.from);
    moved.leader.complete(TaskStep::Writing);
    moved.leader.0.accept(CommandKind::DeleteNode { id: moved.to, expected: None, force: true });
    let returned = moved.leader.0.add_node(node(&name));
    let points = of_replica(&moved.leader.0.state, (moved.db, SLOT), &[]);
    let found = points.iter().map(|one| (one.copy.as_ref().map(|copy| copy.node), one.obstacle));
    assert_eq!(Vec::from_iter(found), [(Some(returned), Some(Obstacle::Replaced))]);
}

#[test]
fn restoring_a_missing_path_ends_the_record_of_a_failed_restore() {
    let mut leader = Leader::new();
    let service = leader.deploy(with_volumes("db", &["data"]));
    let failed = VolumeEffect::RestoreAborted { service, slot: SLOT, reason: "no such path".to_owned() };
    leader.commit(leader.planner().record(vec![failed]));
    let (backup, volumes, path) = (Some(snapshot().source()), snapshot().volumes, "file".to_owned());
    let work = RestoreWork { service, slot: SLOT, backup, volumes, path, lost: None, saves_first: false };
    leader.submit(VolumeWork::Restore(work), leader.runs_on(service).unwrap()).unwrap();
    leader.respond_with(TaskStep::Copying, vec![snapshot()]);
    assert_eq!(leader.0.state.volumes().backups_of(service, SLOT).failed_restore, None);
}

#[test]
fn the_remedy_for_suspended_backups_is_not_a_plain_retry() {
    let mut leader = Leader::new();
    leader.0.pass(MINUTE);
    let db = leader.deploy(nightly("db", "data"));
    leader.respond_with(TaskStep::Opening, vec![snapshot()]);
    let (state, node) = (&leader.0.state, leader.runs_on(db).unwrap());
    let data = state.volumes().data_on(node, leader.0.now);
    let (_, remedy) = protection_on(state, node, &data, leader.0.now)["data"].gap.as_ref().unwrap().explain();
    assert!(remedy.ends_with("skein volume backup db.1 --fresh-start"), "{remedy}");
}

#[test]
fn a_node_that_is_removed_before_the_restore_leaves_a_copy_too() {
    let mut moved = Moved::new(None, true);
    moved.leader.0.judge(moved.to, Liveness::Down);
    let before = moved.leader.0.state.clone();
    moved.leader.0.accept(before.node_removal(moved.to, None, true));
    let effects = record_removal(&before, before.node(moved.to).unwrap());
    moved.leader.commit(moved.leader.planner().record(effects));
    let returned = moved.leader.0.add_node(node(&before.node_name(moved.to)));
    let successors = |moved: &Moved| {
        Vec::from_iter(moved.leader.0.state.volumes().left_on(returned).map(|(_, left)| left.successor))
    };
    assert_eq!(successors(&moved), [moved.to]);
    moved.restore(&snapshot(), moved.from);
    moved.leader.complete(TaskStep::Writing);
    assert_eq!(successors(&moved), [moved.from]);
}
