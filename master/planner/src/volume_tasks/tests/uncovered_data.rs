//! Data that a backup does not cover, or that only a dump covers.

use skein_common::{
    instance::ObservedVolume,
    service::{DataPolicy, NodeLossRestore, ProjectMembership},
};
use skein_master_state::command::RecoveryCommand;

use super::*;
use crate::{
    data_placement::tests::failing_over,
    node_loss::{lost_replicas, other_node},
    testing::{node, with_image},
};

impl Leader {
    fn deploy_with_backup(&mut self, spec: ServiceSpec) -> ServiceId {
        let service = self.deploy(spec);
        let change = VolumeChange::BackedUp { at: self.0.now };
        self.0.accept(CommandKind::Volumes(VolumeCommand { service, slot: SLOT, change }));
        service
    }

    fn nodes_besides(&self, node: NodeId) -> [NodeId; 2] {
        Vec::from_iter(self.0.state.nodes().map(|one| one.id).filter(|id| *id != node)).try_into().unwrap()
    }

    fn has_event(&self, text: &str) -> bool {
        self.0.state.events().any(|event| event.message.contains(text))
    }
}

fn dumping_host_path() -> ServiceSpec {
    let mut spec = dumping();
    let mount = &mut spec.container.mounts[0];
    (mount.kind, mount.source) = (MountKind::Bind, "/srv/db".to_owned());
    spec
}

#[test]
fn a_dump_follows_the_restore_of_a_shared_volume() {
    let mut leader = Leader::new();
    let app =
        leader.deploy(ServiceSpec { backup: dumping().backup, ..with_volumes("db", &["data", "rows"]) });
    let files = leader.deploy_with_backup(with_volumes("files", &["data"]));
    let [new, other] = leader.nodes_besides(leader.runs_on(app).unwrap());
    assert!(leader.submit(dump_restore(app), new).unwrap_err().ends_with("restore files.1 first"));
    leader.restore(files, new).unwrap();
    leader.complete(TaskStep::Writing);
    assert_eq!([app, files].map(|id| leader.runs_on(id)), [None, Some(new)]);
    assert!(leader.submit(dump_restore(app), other).unwrap_err().contains("add --to"));
    assert_eq!(
        other_node(&leader.0.state, &StartSurvey::default(), leader.0.state.service(app).unwrap(), SLOT),
        Ok(new)
    );
    assert_eq!(leader.submit(dump_restore(app), new).unwrap(), ["restore loading"]);
    assert_eq!([app, files].map(|id| leader.runs_on(id)), [Some(new); 2]);
}

#[test]
fn a_sharer_with_its_own_dump_does_not_start_empty() {
    let mut leader = Leader::new();
    let db = leader.deploy(dumping());
    let sharer = leader.deploy_with_backup(ServiceSpec { name: "other".to_owned(), ..dumping() });
    let [new, _] = leader.nodes_besides(leader.runs_on(db).unwrap());
    leader.submit(dump_restore(db), new).unwrap();
    assert_eq!([db, sharer].map(|id| leader.runs_on(id)), [Some(new), None]);
}

#[test]
fn a_restore_names_the_volumes_that_it_leaves_behind() {
    for moves in [false, true] {
        let mut leader = Leader::new();
        let db = leader.deploy(with_volumes("db", &["data", "keys"]));
        let origin = leader.runs_on(db).unwrap();
        leader.restore(db, if moves { leader.nodes_besides(origin)[0] } else { origin }).unwrap();
        leader.complete(TaskStep::Writing);
        assert_eq!(leader.has_event("the backup lacks the volume keys"), moves);
    }
}

#[test]
fn a_database_that_starts_without_its_host_path_does_not_supersede_its_dumps() {
    for is_removed in [false, true] {
        let mut leader = Leader::new();
        let db = leader.deploy_with_backup(failing_over(dumping_host_path()));
        let id = leader.runs_on(db).unwrap();
        if is_removed {
            leader.0.accept(CommandKind::DeleteNode { id, expected: None, force: true });
        } else {
            leader.0.set_availability(id, Availability::Drained);
        }
        leader.settle();
        let dump = Snapshot { volumes: Vec::new(), ..snapshot() };
        assert!(leader.runs_on(db).is_some_and(|node| node != id));
        assert!(unrestored(&leader.0.state, (db, SLOT), &[dump]).is_some());
    }
}

#[test]
fn a_database_with_a_host_path_fails_over_only_with_its_dump() {
    let (mut leader, mut spec) = (Leader::new(), dumping_host_path());
    let policy = spec.backup.as_mut().unwrap();
    (policy.cron, policy.on_node_loss) = ("@daily".to_owned(), Some(NodeLossRestore::default()));
    let db = leader.deploy(spec);
    leader.complete(TaskStep::Opening);
    leader.complete(TaskStep::Saving);
    let origin = leader.runs_on(db).unwrap();
    leader.0.judge(origin, Liveness::Down);
    leader.0.pass(Duration::from_mins(10));
    leader.0.settle();
    assert_eq!(leader.runs_on(db), None);
    let target =
        lost_replicas(&leader.0.state, &StartSurvey::default(), leader.0.now)[0].target.clone().unwrap();
    leader.settle();
    let planner = leader.planner();
    let task = planner.tasks.active().find(|task| task.step == TaskStep::Opening).unwrap();
    let snapshots = vec![Snapshot { volumes: Vec::new(), ..snapshot() }];
    let done = StepResult::Done { snapshots, warnings: Vec::new(), moved_aside: Vec::new() };
    leader.0.accept(CommandKind::VolumeTask(planner.report(task.id, task.version, done).unwrap().update));
    leader.settle();
    leader.complete(TaskStep::Loading);
    assert_eq!(
        (leader.runs_on(db), leader.0.state.volumes().backups_of(db, SLOT).last),
        (Some(target), Some(EPOCH))
    );
}

#[test]
fn the_replicas_of_a_project_are_restored_together_after_their_node_was_removed() {
    let mut leader = Leader::new();
    let mut spec = ServiceSpec { mode: replicated("db", 2).mode, ..with_volumes("db", &["data"]) };
    spec.backup = Some(Box::default());
    spec.labels.insert(STACK_LABEL.to_owned(), "shop".to_owned());
    spec.container.change_options(|options| options.project = Some(Default::default()));
    let db = leader.deploy(spec);
    let id = leader.runs_on(db).unwrap();
    let [new, _] = leader.nodes_besides(id);
    leader.0.accept(CommandKind::DeleteNode { id, expected: None, force: true });
    leader.restore(db, new).unwrap();
    leader.complete(TaskStep::Writing);
    assert_eq!(Vec::from_iter(leader.0.live(db).iter().map(|one| one.node)), [Some(new); 2]);
}

#[test]
fn a_repository_without_the_saved_backups_fails_its_verification() {
    let mut leader = Leader::new();
    let db = leader.deploy(nightly("db", "data"));
    leader.complete(TaskStep::Opening);
    leader.complete(TaskStep::Saving);
    leader.0.pass(Duration::from_mins(1));
    let planner = leader.planner();
    let task =
        planner.new_task(VolumeTaskId::from_random(1), VolumeWork::Verify, leader.runs_on(db).unwrap());
    assert!(planner.check_sampled(&task, &[]).unwrap_err().contains("has no backup of db.1"));
    assert_eq!(planner.check_sampled(&task, &[snapshot()]), Ok(()));
}

#[test]
fn a_drain_releases_a_database_with_a_host_path_once_its_failover_has_failed() {
    let (mut leader, mut spec) = (Leader::new(), failing_over(dumping_host_path()));
    let policy = spec.backup.as_mut().unwrap();
    (policy.cron, policy.on_node_loss) = ("@daily".to_owned(), Some(NodeLossRestore::default()));
    let db = leader.0.create(spec);
    leader.0.settle();
    let origin = leader.runs_on(db).unwrap();
    leader.0.judge(origin, Liveness::Down);
    leader.0.set_availability(origin, Availability::Drained);
    leader.settle();
    assert_eq!(leader.runs_on(db), None);
    leader.0.pass(Duration::from_mins(10));
    leader.settle();
    assert!(leader.has_event("the instance has no backup") && leader.runs_on(db).is_some());
}

#[test]
fn a_new_anonymous_volume_suspends_dumps_unless_a_host_path_remains() {
    for has_host_path in [false, true] {
        let (mut leader, mut spec) = (Leader::new(), dumping_host_path());
        spec.container.mounts.retain(|_| has_host_path);
        spec.container.change_options(|options| options.project = Some(Default::default()));
        let db = leader.deploy_with_backup(spec.clone());
        let (name, target, origin) = ("db.1.g1-0".to_owned(), "/image".to_owned(), String::new());
        let volume = ObservedVolume { name, target, anonymous: true, origin, conflicts: Vec::new() };
        let instance = leader.0.live(db)[0].id;
        leader.0.report_change(instance, |observed| observed.volumes = vec![volume]);
        spec.container
            .change_options(|options| options.project = Some(ProjectMembership { volume_epoch: 1 }));
        leader.0.update(db, with_image(spec, "skein-sample:2"));
        leader.settle();
        assert!(leader.has_event("starts without its data in /image"));
        assert_eq!(leader.0.state.volumes().backups_of(db, SLOT).last.is_some(), has_host_path);
    }
}

#[test]
fn a_failover_does_not_leave_a_volume_behind_unless_it_is_disposable() {
    for is_disposable in [false, true] {
        let (mut leader, mut spec) = (Leader::new(), with_volumes("db", &["data", "keys"]));
        spec.backup = Some(Box::new(BackupPolicy {
            cron: "@daily".to_owned(),
            volumes: vec!["data".to_owned()],
            on_node_loss: Some(NodeLossRestore::default()),
            ..BackupPolicy::default()
        }));
        let marks = DataPolicy { disposable: ["/keys".to_owned()].into(), ..DataPolicy::default() };
        spec.data = is_disposable.then(|| Box::new(marks));
        let db = leader.deploy(spec);
        leader.complete(TaskStep::Opening);
        leader.complete(TaskStep::Saving);
        let origin = leader.runs_on(db).unwrap();
        leader.0.judge(origin, Liveness::Down);
        leader.0.pass(Duration::from_mins(10));
        leader.settle();
        let planner = leader.planner();
        let task = planner.tasks.active().find(|task| task.step == TaskStep::Opening).unwrap();
        let done =
            StepResult::Done { snapshots: vec![snapshot()], warnings: Vec::new(), moved_aside: Vec::new() };
        leader.0.accept(CommandKind::VolumeTask(planner.report(task.id, task.version, done).unwrap().update));
        assert_eq!(leader.settle().contains(&"restore writing".to_owned()), is_disposable);
        assert_eq!(leader.has_event("its latest backup lacks the volume keys"), !is_disposable);
    }
}

#[test]
fn a_bound_volume_is_rejected_before_its_replica_stops() {
    let (mut leader, mut spec) = (Leader::new(), with_volumes("db", &["data"]));
    let options = [("type", "none"), ("o", "bind"), ("device", "/srv/db")];
    spec.container.mounts[0].options.driver_options =
        options.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    let db = leader.deploy(spec);
    let origin = leader.runs_on(db).unwrap();
    assert!(leader.restore(db, origin).unwrap_err().contains("is a mount of /srv/db"));
}

#[test]
fn a_list_of_volumes_omits_other_data_except_anonymous_volumes_inside_them() {
    let (mut leader, mut spec) = (Leader::new(), with_volumes("db", &["data", "uploads"]));
    spec.backup = nightly("db", "data").backup;
    spec.backup.as_mut().unwrap().volumes.push("data".to_owned());
    let mount = &mut spec.container.mounts[1];
    (mount.kind, mount.source) = (MountKind::Bind, "/srv/uploads".to_owned());
    let db = leader.deploy(spec);
    let volumes = [("db.1.g1-0", "/data/base"), ("db.1.g1-1", "/cache")].map(|(name, target)| {
        let (name, target, origin) = (name.to_owned(), target.to_owned(), String::new());
        ObservedVolume { name, target, anonymous: true, origin, conflicts: Vec::new() }
    });
    let (instance, node) = (leader.0.live(db)[0].id, leader.runs_on(db).unwrap());
    leader.0.report_change(instance, |observed| observed.volumes = volumes.into());
    let (index, service) = (leader.0.state.volumes(), leader.0.state.service(db).unwrap());
    assert_eq!(index.backup_contents(service, SLOT, node), ["data", "db.1_anonymous.data.base"]);
    assert!(index.missing_from_backups(service, SLOT).is_empty(), "the user has chosen that");
    leader.complete(TaskStep::Opening);
    leader.complete(TaskStep::Saving);
    assert!(leader.has_event("the backup does not contain /uploads"));
}

#[test]
fn a_rebuilt_cluster_neither_saves_nor_prunes_until_a_user_confirms() {
    let mut leader = Leader::new();
    let db = leader.0.create(nightly("db", "data"));
    leader.0.accept(CommandKind::Recovery(RecoveryCommand::Open { backup_created_at: EPOCH }));
    for name in ["n1", "n2", "n3"] {
        assert!(!leader.0.state.may_share_backups());
        leader.0.accept(CommandKind::DeleteNode { id: leader.0.node(name), expected: None, force: true });
    }
    let new = leader.0.add_node(node("n1"));
    let (adopt, specs, forget, moves) = Default::default();
    leader.0.accept(CommandKind::Recovery(RecoveryCommand::Finish { adopt, specs, forget, moves }));
    assert!(leader.has_event("volume backups are suspended"));
    leader.restore(db, new).unwrap();
    leader.complete(TaskStep::Writing);
    leader.0.pass(Duration::from_hours(24));
    assert!(!leader.settle().contains(&"prune deleting".to_owned()));
    assert!(!leader.complete(TaskStep::Opening).contains(&"backup saving".to_owned()));
    assert!(leader.has_event("the original may still use these backups"));
    leader
        .submit(
            VolumeWork::Backup { service: db, slot: SLOT, fresh_start: true, omits_host_paths: false },
            new,
        )
        .unwrap();
    assert!(leader.complete(TaskStep::Opening).contains(&"backup saving".to_owned()));
    assert!(!leader.0.state.may_share_backups());
}

#[test]
fn a_failover_leaves_neither_a_host_path_nor_a_second_volume_of_a_dump_behind() {
    for (is_dump, expected) in
        [(false, "lacks the bind mount /srv/uploads"), (true, "may not contain all of")]
    {
        let (mut leader, mut spec) = (Leader::new(), with_volumes("db", &["data", "uploads"]));
        spec.labels.insert(STACK_LABEL.to_owned(), "shop".to_owned());
        spec.container.change_options(|options| options.project = Some(Default::default()));
        if !is_dump {
            let mount = &mut spec.container.mounts[1];
            (mount.kind, mount.source) = (MountKind::Bind, "/srv/uploads".to_owned());
        }
        let service = leader.deploy(spec);
        let origin = leader.runs_on(service).unwrap();
        leader.0.judge(origin, Liveness::Down);
        let (mut backup, volumes) =
            (snapshot().source(), leader.0.state.volumes().on_node(origin).used().cloned().collect());
        backup.volumes.retain(|_| !is_dump);
        let (backup, path) = (Some(backup), String::new());
        let work = RestoreWork {
            service,
            slot: SLOT,
            backup,
            volumes,
            path,
            lost: Some(origin),
            saves_first: false,
        };
        let checked = coverage::check_failover(&leader.0.state, &work, leader.nodes_besides(origin)[0]);
        assert!(checked.unwrap_err().contains(expected));
    }
}

#[test]
fn the_restore_of_a_reader_does_not_rewind_the_writer() {
    let (mut leader, mut spec) = (Leader::new(), with_volumes("report", &["data", "own"]));
    leader.deploy(with_volumes("db", &["data"]));
    spec.container.mounts[0].read_only = true;
    let service = leader.deploy(spec);
    let (origin, volumes) = (leader.runs_on(service).unwrap(), vec!["data".to_owned(), "own".to_owned()]);
    let backup = Some(Snapshot { volumes: volumes.clone(), ..snapshot() }.source());
    let work = RestoreWork {
        service,
        slot: SLOT,
        backup,
        volumes,
        path: String::new(),
        lost: None,
        saves_first: false,
    };
    assert!(leader.submit(VolumeWork::Restore(work), origin).unwrap_err().contains("the data of db.1"));
    assert_eq!(leader.restore(service, origin).unwrap(), ["restore writing"], "with --volume data");
}
