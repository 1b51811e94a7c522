//! The cluster's backup policy: what it saves and when, and what a service can override.

use skein_common::{
    access::Caller,
    instance::ObservedVolume,
    service::{AutoscaleMetric, BACKUP_LABEL, ProjectMembership, ServiceMode},
};
use skein_master_state::{command::DemandBucket, state::DemandHistory};

use super::*;
use crate::{
    node_loss::other_node,
    volume_backups::{
        due,
        protection::{BackupGap, protection_on},
    },
    volume_tasks::{coverage::unclaimed_host_paths, restore_request::Replica},
};

/// A project's service. A source that starts with a slash is a host path.
fn in_project(name: &str, sources: &[&str]) -> ServiceSpec {
    let mut spec = with_volumes(&format!("shop_{name}"), sources);
    spec.labels.insert(STACK_LABEL.to_owned(), "shop".to_owned());
    spec.container.change_options(|options| options.project = Some(ProjectMembership::default()));
    for mount in spec.container.mounts.iter_mut().filter(|mount| mount.source.starts_with('/')) {
        (mount.kind, mount.target) = (MountKind::Bind, mount.source.clone());
    }
    spec
}

impl Leader {
    fn set_schedule(&mut self, schedule: &str) {
        let mut config = ClusterConfig::clone(&self.0.state.settings().config);
        config.volume_backups.schedule = Some(schedule.to_owned());
        self.0.accept(CommandKind::ConfigureCluster { expected: None, config: config.into() });
    }

    fn finish_tasks(&mut self) {
        while !self.settle().is_empty() {
            let step = self.planner().tasks.active().map(|task| task.step).max().unwrap();
            self.respond(step);
        }
    }

    fn due_services(&self) -> Vec<ServiceId> {
        due(&self.0.state, self.0.now).into_iter().map(|one| one.service).collect()
    }

    fn gap(&self, node: NodeId, source: &str) -> Option<BackupGap> {
        let data = self.0.state.volumes().data_on(node, self.0.now);
        protection_on(&self.0.state, node, &data, self.0.now)[source].gap.clone()
    }

    /// What an agent would save now.
    fn backup_of(&self, id: ServiceId) -> Snapshot {
        let (state, node) = (&self.0.state, self.runs_on(id).unwrap());
        let service = state.service(id).unwrap();
        Snapshot {
            created_at: self.0.now,
            stack: "shop".to_owned(),
            service: service.spec.name.clone(),
            node: state.node_name(node),
            volumes: state.volumes().backup_contents(service, SLOT, node),
            ..snapshot()
        }
    }

    /// Returns the host paths that had to be vacant.
    fn restore_elsewhere(&mut self, backup: &Snapshot) -> Vec<String> {
        let state = &self.0.state.clone();
        let replica = Replica::new(state, state.service_by_name(&backup.service).unwrap(), SLOT);
        let node = other_node(state, &StartSurvey::default(), &replica.service, SLOT).unwrap();
        let (work, _) =
            RestoreRequest::default().replace(state, &Caller::Root, &replica, backup, node).unwrap();
        self.queue(VolumeWork::Restore(work.clone()), node).unwrap();
        self.finish_tasks();
        unclaimed_host_paths(state, &work, node)
    }
}

#[test]
fn the_schedule_protects_current_and_future_services_without_changing_them() {
    let mut leader = Leader::new();
    let db = leader.deploy(in_project("db", &["rows"]));
    let (node, before) = (leader.runs_on(db).unwrap(), leader.0.live(db));
    assert_eq!(leader.gap(node, "rows"), Some(BackupGap::Disabled));
    leader.set_schedule("@hourly");
    assert!(matches!(leader.gap(node, "rows"), Some(BackupGap::Pending { .. })));
    // As from a client that does not know the schedule.
    set_location(&mut leader.0);
    leader.deploy(in_project("web", &["/srv/media"]));
    leader.finish_tasks();
    assert_eq!(["rows", "/srv/media"].map(|source| leader.gap(node, source)), [None, None]);
    assert_eq!(leader.0.live(db), before);

    leader.0.scale(db, 0);
    leader.0.settle();
    leader.0.pass(Duration::from_hours(1));
    assert!(leader.due_services().contains(&db), "its last writes have no backup");
    let change = VolumeChange::BackupFailed { reason: "too large".to_owned() };
    leader.0.accept(CommandKind::Volumes(VolumeCommand { service: db, slot: SLOT, change }));
    assert!(leader.gap(node, "rows").unwrap().explain().0.ends_with("too large"));
    leader.set_schedule("off");
    assert_eq!(leader.due_services(), []);
}

#[test]
fn a_writer_is_paused_once_and_only_if_it_accepts_that() {
    let (mut leader, mut cache) = (Leader::new(), in_project("cache", &["keys"]));
    cache.labels.insert(BACKUP_LABEL.to_owned(), "false".to_owned());
    let mut reader = in_project("reader", &["media", "keys"]);
    reader.container.mounts.iter_mut().for_each(|mount| mount.read_only = true);
    let web = ServiceSpec { mode: ServiceMode::Replicated { replicas: 3 }, ..in_project("web", &["media"]) };
    let [web, ..] = [web, cache, reader].map(|spec| leader.deploy(spec));
    leader.set_schedule("@hourly");
    assert_eq!(leader.due_services(), [web]);
    leader.finish_tasks();
    let gaps = ["media", "keys"].map(|source| leader.gap(leader.runs_on(web).unwrap(), source));
    assert_eq!(gaps, [None, Some(BackupGap::OptedOut)]);
}

#[test]
fn a_project_with_host_paths_is_restored_on_one_node() {
    for schedule in ["@hourly", "off"] {
        let mut leader = Leader::new();
        leader.set_schedule("@hourly");
        let ids =
            [("db", &["rows"][..]), ("web", &["/srv/a", "/srv/a/b"]), ("worker", &["/srv/a/b", "/srv/a.b"])]
                .map(|(name, sources)| leader.deploy(in_project(name, sources)));
        leader.finish_tasks();
        let ([db, web, worker], lost) = (ids.map(|id| leader.backup_of(id)), leader.runs_on(ids[0]).unwrap());
        assert_eq!(worker.volumes, ["shop_host.srv.a.b", "shop_host.srv.a_2eb"]);
        leader.set_schedule(schedule);
        leader.0.judge(lost, Liveness::Down);
        leader.settle();
        leader.restore_elsewhere(&db);
        assert_eq!(leader.restore_elsewhere(&web), ["/srv/a"]);
        let new = leader.runs_on(ids[0]).unwrap();
        assert_eq!(ids.map(|id| leader.runs_on(id)), [Some(new), Some(new), None]);
        assert_eq!(leader.restore_elsewhere(&worker), ["/srv/a.b"]);
        leader.0.judge(lost, Liveness::Ready);
        leader.settle();
        assert_eq!(ids.map(|id| leader.runs_on(id)), [Some(new); 3]);
    }
}

#[test]
fn a_host_path_keeps_its_backups_after_down_and_waits_for_them_after_a_removal() {
    let mut leader = Leader::new();
    leader.0.pass(Duration::from_mins(1));
    leader.set_schedule("@hourly");
    let old = leader.deploy(in_project("db", &["/srv/db"]));
    leader.finish_tasks();
    let backups = [leader.backup_of(old)];
    leader.0.accept(CommandKind::DeleteService { id: old, expected: None });
    leader.settle();
    leader.0.pass(Duration::from_mins(1));
    let db = leader.deploy(in_project("db", &["/srv/db"]));
    assert_eq!(unrestored(&leader.0.state, (db, SLOT), &backups), None);
    leader.finish_tasks();

    leader.0.accept(CommandKind::DeleteNode { id: leader.runs_on(db).unwrap(), expected: None, force: true });
    leader.settle();
    assert_eq!(leader.runs_on(db), None);
    assert!(unrestored(&leader.0.state, (db, SLOT), &backups).is_some());
    leader.restore_elsewhere(&backups[0]);
    assert!(leader.runs_on(db).is_some());
}

#[test]
fn a_reader_resumes_once_all_of_its_writers_are_restored() {
    for is_removed in [false, true] {
        let (mut leader, mut proxy) = (Leader::new(), in_project("proxy", &["media", "pages"]));
        proxy.container.mounts.iter_mut().for_each(|mount| mount.read_only = true);
        let writers = ["media", "pages"].map(|name| leader.deploy(in_project(name, &[name])));
        let proxy = leader.deploy(proxy);
        leader.set_schedule("@hourly");
        leader.finish_tasks();
        let (backups, id) = (writers.map(|id| leader.backup_of(id)), leader.runs_on(proxy).unwrap());
        leader.0.judge(id, Liveness::Down);
        if is_removed {
            leader.0.accept(CommandKind::DeleteNode { id, expected: None, force: true });
        }
        leader.settle();
        for backup in &backups {
            assert_eq!(leader.runs_on(proxy), None);
            leader.restore_elsewhere(backup);
        }
        assert_eq!(writers.map(|id| leader.runs_on(id).unwrap()), [leader.runs_on(proxy).unwrap(); 2]);
    }
}

#[test]
fn a_policy_of_its_own_saves_the_host_paths_that_are_not_omitted() {
    let (mut leader, mut spec) = (Leader::new(), in_project("db", &["/srv/db", "/media"]));
    let ids = [spec.clone(), in_project("tool", &["/srv"])].map(|spec| leader.deploy(spec));
    let before = leader.0.live(ids[0])[0].id;
    spec.labels.insert("io.skein.backup-omit".to_owned(), "/media".to_owned());
    leader.0.update(ids[0], ServiceSpec { backup: nightly("db", "rows").backup, ..spec });
    leader.settle();
    assert_eq!(leader.0.live(ids[0])[0].id, before);
    assert_eq!(leader.backup_of(ids[0]).volumes, ["shop_host.srv.db"]);
    assert_eq!(leader.complete(TaskStep::Opening), ["backup saving"]);
    assert_eq!(ids.map(|id| leader.runs_on(id)), [None, None]);
    leader.finish_tasks();
    let gaps = ["/srv/db", "/media"].map(|source| leader.gap(leader.runs_on(ids[1]).unwrap(), source));
    assert_eq!(gaps, [None, Some(BackupGap::OptedOut)]);
}

#[test]
fn projects_that_share_a_host_path_stay_together() {
    let (mut leader, mut player) = (Leader::new(), in_project("player", &["/media"]));
    player.labels.insert(STACK_LABEL.to_owned(), "tv".to_owned());
    let nodes = Vec::from_iter(leader.0.state.nodes().map(|node| node.id));
    nodes[1..].iter().for_each(|node| leader.0.set_availability(*node, Availability::Paused));
    let ids = [in_project("web", &["/media"]), player].map(|spec| leader.deploy(spec));
    nodes.iter().for_each(|node| leader.0.set_availability(*node, Availability::Active));
    leader.set_schedule("@hourly");
    leader.finish_tasks();
    let backups = ids.map(|id| leader.backup_of(id));
    leader.0.judge(nodes[0], Liveness::Down);
    leader.settle();
    assert_eq!(backups.map(|backup| leader.restore_elsewhere(&backup).len()), [1, 0]);
    assert_eq!(leader.runs_on(ids[0]).unwrap(), leader.runs_on(ids[1]).unwrap());
}

#[test]
fn the_name_of_a_host_path_does_not_exclude_it() {
    let mut leader = Leader::new();
    leader.set_schedule("@hourly");
    let db = leader.deploy(in_project("db", &["/tmp/a", "/var/tmp/b"]));
    assert_eq!(leader.backup_of(db).volumes, ["shop_host.tmp.a", "shop_host.var.tmp.b"]);
}

#[test]
fn a_restored_volume_is_protected_before_its_replica_starts() {
    let mut leader = Leader::new();
    leader.set_schedule("@hourly");
    let db = leader.deploy(in_project("db", &["rows"]));
    leader.finish_tasks();
    let (backup, lost) = (leader.backup_of(db), leader.runs_on(db).unwrap());
    leader.0.scale(db, 0);
    leader.settle();
    leader.0.judge(lost, Liveness::Down);
    leader.restore_elsewhere(&backup);
    let (state, volumes) = (&leader.0.state, leader.0.state.volumes());
    assert_eq!(volumes.saved_replicas(state.service(db).unwrap()), []);
    assert_eq!(leader.gap(volumes.data_node(db, SLOT).unwrap(), "rows"), None);
}

impl Leader {
    /// Runs the backup that is due after this time. `fits` = it succeeds even with the host paths.
    fn attempt_backup(&mut self, id: ServiceId, minutes: u64, fits: bool) -> Option<Snapshot> {
        self.0.pass(Duration::from_mins(minutes));
        self.settle();
        self.complete(TaskStep::Opening);
        let (planner, mut saved) = (self.planner(), self.backup_of(id));
        let task = planner.tasks.active().find(|task| task.step == TaskStep::Saving).unwrap();
        if matches!(task.work, VolumeWork::Backup { omits_host_paths: true, .. }) {
            saved.volumes.truncate(1);
        } else if !fits {
            self.commit(planner.fail(task, "too large"));
            return None;
        }
        self.respond_with(TaskStep::Saving, vec![saved.clone()]);
        Some(saved)
    }

    fn has_backup(&self, node: NodeId, source: &str) -> bool {
        let data = self.0.state.volumes().data_on(node, self.0.now);
        protection_on(&self.0.state, node, &data, self.0.now)[source].last_backup.is_some()
    }
}

#[test]
fn a_host_path_that_does_not_fit_leaves_the_volumes_their_backups() {
    for was_saved in [false, true] {
        let mut leader = Leader::new();
        let web = leader.deploy(in_project("web", &["rows", "/srv/media"]));
        let node = leader.runs_on(web).unwrap();
        leader.set_schedule("@hourly");
        assert!(!was_saved || leader.attempt_backup(web, 0, true).is_some());
        assert_eq!([60, 10].map(|minutes| leader.attempt_backup(web, minutes, false)), [None, None]);
        let partial = leader.attempt_backup(web, 20, false).unwrap();
        assert_eq!(["rows", "/srv/media"].map(|source| leader.has_backup(node, source)), [true, was_saved]);
        assert_eq!(leader.gap(node, "rows"), None);
        assert!(leader.gap(node, "/srv/media").unwrap().explain().0.ends_with("too large"));

        let state = &leader.0.state.clone();
        let replica = Replica::new(state, state.service(web).unwrap(), SLOT);
        let other = other_node(state, &StartSurvey::default(), &replica.service, SLOT).unwrap();
        let (work, _) =
            RestoreRequest::default().replace(state, &Caller::Root, &replica, &partial, other).unwrap();
        let notes = coverage::omissions(state, &work, node);
        assert_eq!(notes.iter().any(|note| note.ends_with("--volume shop_host.srv.media")), was_saved);
        let submitted =
            leader.planner().submit(VolumeTaskId::from_random(1), VolumeWork::Restore(work), other);
        assert_eq!(submitted.is_err_and(|why| why.contains("an earlier one has")), was_saved);

        let minutes = if was_saved { 60 } else { 360 };
        assert_eq!(leader.attempt_backup(web, minutes, true).unwrap().volumes.len(), 2);
        assert_eq!(leader.gap(node, "/srv/media"), None);
    }
}

#[test]
fn a_backup_counts_only_for_its_contents_and_at_its_location() {
    let mut leader = Leader::new();
    let db = leader.deploy(in_project("db", &["rows"]));
    let node = leader.runs_on(db).unwrap();
    leader.set_schedule("@hourly");
    leader.attempt_backup(db, 0, true);
    leader.0.update(db, in_project("db", &["rows", "logs"]));
    leader.0.settle();
    assert_eq!(["rows", "logs"].map(|source| leader.has_backup(node, source)), [true, false]);
    let mut config = ClusterConfig::clone(&leader.0.state.settings().config);
    config.volume_backups.location = Some("/elsewhere".to_owned());
    leader.0.accept(CommandKind::ConfigureCluster { expected: None, config: config.into() });
    assert!(!leader.has_backup(node, "rows"));
}

#[test]
fn a_backup_does_not_replace_a_volume_at_another_path() {
    for (old, target, expected) in
        [("rows", "/rows", true), ("rows", "/media", false), ("/srv/a", "/media", false)]
    {
        let mut leader = Leader::new();
        let web = leader.deploy(in_project("web", &[old]));
        leader.set_schedule("@hourly");
        let (backup, mut spec) = (leader.backup_of(web), in_project("web", &["new"]));
        spec.container.mounts[0].target = target.to_owned();
        leader.0.update(web, spec);
        let state = &leader.0.state;
        let targets = target_volumes(state, state.service(web).unwrap(), SLOT, &backup);
        assert_eq!(targets.ok(), expected.then(|| vec!["new".to_owned()]), "{old} {target}");
    }
}

#[test]
fn a_section_overrides_only_its_own_fields() {
    for (cron, expected) in [("", [true, true]), ("@daily", [false, true]), ("off", [false, false])] {
        let (mut leader, mut spec) = (Leader::new(), in_project("db", &["rows"]));
        let (cron, exclude) = (cron.to_owned(), vec!["/cache".to_owned()]);
        spec.backup = Some(Box::new(BackupPolicy { cron, exclude, ..BackupPolicy::default() }));
        leader.set_schedule("@hourly");
        let db = leader.deploy(spec);
        leader.finish_tasks();
        leader.0.scale(db, 0);
        leader.0.settle();
        let is_due = [1, 24].map(|hours| {
            leader.0.pass(Duration::from_hours(hours));
            leader.due_services() == [db]
        });
        assert_eq!(is_due, expected);
    }
}

#[test]
fn a_stack_is_restored_with_its_anonymous_volume_and_its_host_path() {
    for (is_removed, restored) in [(false, "shop_db.1.g1-0"), (true, "shop_db.1_anonymous.data")] {
        let (mut leader, mut spec) = (Leader::new(), in_project("db", &["/srv/db"]));
        spec.container.change_options(|options| options.project = None);
        leader.set_schedule("@hourly");
        let db = leader.deploy(spec);
        leader.attempt_backup(db, 0, true);
        leader.finish_tasks();
        leader.0.pass(Duration::from_mins(5));
        let (name, target, origin) = ("shop_db.1.g1-0".to_owned(), "/data".to_owned(), String::new());
        let volume = ObservedVolume { name, target, anonymous: true, origin, conflicts: Vec::new() };
        let (instance, id) = (leader.0.live(db)[0].id, leader.runs_on(db).unwrap());
        leader.0.report_change(instance, |observed| observed.volumes = vec![volume]);
        assert_eq!(leader.due_services(), [db], "its first write");
        let backup = leader.attempt_backup(db, 0, true).unwrap();
        assert_eq!(backup.volumes, ["shop_db.1_anonymous.data", "shop_host.srv.db"]);
        leader.finish_tasks();
        assert_eq!(["shop_db.1.g1-0", "/srv/db"].map(|source| leader.gap(id, source)), [None, None]);

        leader.0.judge(id, Liveness::Down);
        if is_removed {
            leader.0.accept(CommandKind::DeleteNode { id, expected: None, force: true });
        }
        leader.settle();
        assert_eq!(leader.restore_elsewhere(&backup), ["/srv/db"]);
        let (state, new) = (&leader.0.state, leader.runs_on(db).unwrap());
        let anonymous = state.volumes().anonymous_volumes(state.service(db).unwrap(), SLOT).into_values();
        assert_ne!(new, id);
        assert_eq!(Vec::from_iter(anonymous.map(|one| (one.node, one.source.as_str()))), [(new, restored)]);
    }
}

#[test]
fn an_empty_volume_is_saved_again_at_its_first_write_only() {
    let mut leader = Leader::new();
    leader.set_schedule("@hourly");
    let db = leader.deploy(in_project("db", &["rows"]));
    let node = leader.runs_on(db).unwrap();
    // Whether the agent finds the volume empty, and whether its next write then starts a backup.
    for (minutes, is_empty, is_awaited) in [(5, true, true), (60, false, false), (5, true, false)] {
        leader.complete(TaskStep::Opening);
        let unwritten = Vec::from_iter(is_empty.then(|| "/rows".to_owned()));
        leader.respond_with(TaskStep::Saving, vec![Snapshot { unwritten, ..leader.backup_of(db) }]);
        leader.finish_tasks();
        leader.0.pass(Duration::from_mins(minutes));
        let id = VolumeTaskId::from_random(leader.0.bits());
        let next = leader.planner().save_first_write(id, node, "/rows");
        assert_eq!(next.is_some(), is_awaited);
        next.into_iter().for_each(|next| leader.commit(next));
        assert_eq!(leader.planner().unwritten_directories(), []);
        leader.settle();
    }
}

#[test]
fn a_replica_that_starts_slowly_gets_its_first_backup_within_a_minute() {
    let mut leader = Leader::new();
    leader.set_schedule("@hourly");
    let db = leader.0.create(in_project("db", &["rows"]));
    leader.0.plan_out();
    leader.0.report(leader.0.live(db)[0].id, InstancePhase::Running);
    assert_eq!(leader.due_services(), []);
    leader.0.pass(Duration::from_secs(45));
    assert_eq!(leader.due_services(), [db]);
}

impl Leader {
    /// Fails a backup at its limit, and returns that in seconds.
    fn overrun(&mut self, service: ServiceId) -> u64 {
        let limit = self.0.state.volumes().pause_limit(self.0.state.service(service).unwrap(), SLOT);
        let change = VolumeChange::BackupFailed { reason: format!("it needs a pause of over {limit:?}") };
        self.0.accept(CommandKind::Volumes(VolumeCommand { service, slot: SLOT, change }));
        limit.as_secs()
    }

    fn hours_until_due(&mut self) -> Option<u32> {
        (0..48).find(|hours| {
            self.0.pass(Duration::from_hours((*hours).min(1).into()));
            !self.due_services().is_empty()
        })
    }
}

#[test]
fn data_that_outgrows_the_pause_gets_one_long_pause_a_day_in_its_quietest_hour() {
    for (has_history, first) in [(false, 0), (true, 5)] {
        let mut leader = Leader::new();
        let service = leader.deploy(in_project("db", &["rows"]));
        let now = DemandHistory::bucket(leader.0.now);
        for bucket in (now - 288..now).filter(|_| has_history) {
            let need_milli = if bucket / 12 % 24 == (now / 12 + 5) % 24 { 1 } else { 100 };
            let demand = DemandBucket { service, metric: AutoscaleMetric::Cpu, target_milli: 1, need_milli };
            leader.0.accept(CommandKind::RecordDemand { bucket, demands: vec![demand] });
        }
        leader.set_schedule("@hourly");
        assert_eq!((leader.overrun(service), leader.hours_until_due()), (5, Some(first)));
        assert_eq!((leader.overrun(service), leader.hours_until_due()), (60, Some(24)));
        for (seconds, hours) in [(30, 24), (4, 1)] {
            leader.settle();
            leader.complete(TaskStep::Opening);
            let saved = Snapshot { pause: Duration::from_secs(seconds), ..leader.backup_of(service) };
            leader.respond_with(TaskStep::Saving, vec![saved]);
            leader.finish_tasks();
            assert_eq!(leader.hours_until_due(), Some(hours), "{seconds}");
        }
    }
}

#[test]
fn a_dump_replaces_data_only_after_that_is_saved() {
    for (overwrite, is_saved) in [(false, true), (false, false), (true, false)] {
        let mut leader = Leader::new();
        let db = leader.deploy(dumping());
        let (state, node) = (&leader.0.state.clone(), leader.runs_on(db).unwrap());
        let (replica, dump) = (Replica::new(state, state.service(db).unwrap(), SLOT), Snapshot::default());
        let request = RestoreRequest { overwrite, ..RestoreRequest::default() };
        let (work, _) = request.replace(state, &Caller::Root, &replica, &dump, node).unwrap();
        let steps = leader.submit(VolumeWork::Restore(work), node).unwrap();
        assert_eq!(steps, [if overwrite { "restore loading" } else { "restore saving" }]);
        if is_saved {
            assert_eq!(leader.complete(TaskStep::Saving), ["restore loading"]);
        } else if !overwrite {
            let planner = leader.planner();
            leader.commit(planner.fail(planner.tasks.active().next().unwrap(), "exit code 1"));
            let known = leader.0.state.volumes().backups_of(db, SLOT);
            assert!(!known.lacks_data() && known.failed_restore.unwrap().reason.contains("--overwrite"));
        }
    }
}
