//! Examples for the repository in the cluster.

use skein_master_state::testing::node;

use super::*;
use crate::{
    disruption::Purpose,
    volume_backups::protection::backup_copies,
    volume_tasks::holders::{FileStep, Files, StoredCopy, plan, view_for_writing, write_targets},
};

const FULL: &str = "config data/1 index/1 keys/1 snapshots/1";

fn files(paths: &str) -> Files {
    paths.split_whitespace().map(|path| (path.to_owned(), 1)).collect()
}

impl Leader {
    fn in_cluster() -> Self {
        let (mut leader, mut config) = (Self::new(), ClusterConfig::default());
        config.volume_backups.location = Some("cluster".to_owned());
        leader.0.accept(CommandKind::ConfigureCluster { expected: None, config: config.into() });
        leader
    }

    /// n1 and n2 are the holders.
    fn with_holders() -> Self {
        let mut leader = Self::in_cluster();
        leader.replicate(&[("n1", "", 99), ("n2", "", 99), ("n3", "", 50)]).unwrap();
        leader.0.pass(Duration::from_hours(1));
        leader
    }

    /// Completes the replication that is due, given each node's files and limit. Returns its steps.
    fn replicate(&mut self, copies: &[(&str, &str, u64)]) -> Result<String, String> {
        assert!(self.settle().contains(&"replicate writing".to_owned()));
        let copy = |&(name, paths, limit): &(&str, &str, u64)| {
            (self.0.node(name), StoredCopy { files: files(paths), limit })
        };
        let (plan, planner) = (plan(&self.0.state, copies.iter().map(copy).collect())?, self.planner());
        let task = planner.tasks.active().find(|task| task.work == VolumeWork::Replicate).unwrap();
        let done = planner.report(task.id, task.version, StepResult::Replicated(plan.holders)).unwrap();
        self.0.accept(CommandKind::VolumeTask(done.update));
        let describe = |step| match step {
            FileStep::Copy { path, to, .. } => format!("{}+{path}", self.0.state.node_name(to)),
            FileStep::Remove { path, node } => format!("{}-{path}", self.0.state.node_name(node)),
        };
        Ok(plan.steps.into_iter().map(describe).collect::<Vec<_>>().join(" "))
    }

    fn remove_node(&mut self, name: &str) {
        let id = self.0.node(name);
        self.0.judge(id, Liveness::Down);
        self.0.accept(CommandKind::DeleteNode { id, expected: None, force: true });
    }
}

#[test]
fn backups_wait_for_holders_and_prunes_but_a_restore_does_not() {
    let mut leader = Leader::in_cluster();
    let db = leader.deploy(nightly("db", "data"));
    let origin = leader.runs_on(db).unwrap();
    assert_eq!(leader.settle(), ["backup queued", "replicate writing"]);
    let requested = leader.0.now;
    leader.0.pass(Duration::from_secs(1));
    leader.replicate(&[("n1", "", 99), ("n2", "", 99)]).unwrap();
    assert_eq!(leader.0.state.holders_of_backup(requested).count(), 2);
    leader.settle();
    leader.complete(TaskStep::Opening);
    assert_eq!(leader.complete(TaskStep::Saving), ["prune deleting"]);
    let backup = VolumeWork::Backup { service: db, slot: SLOT, fresh_start: false, omits_host_paths: false };
    assert_eq!(leader.submit(backup, origin).unwrap(), ["backup queued", "prune deleting"]);
    let active = leader.restore(db, origin).unwrap().join(", ");
    assert!(!active.contains("restore queued") && !active.contains("prune deleting"), "{active}");
}

#[test]
fn a_replaced_holder_is_emptied_only_by_a_later_replication() {
    let mut leader = Leader::with_holders();
    let steps = leader.replicate(&[("n1", FULL, 99), ("n2", FULL, 5), ("n3", "", 99)]).unwrap();
    assert_eq!(steps, "n3+keys/1 n3+data/1 n3+index/1 n3+snapshots/1 n3+config");
    leader.0.pass(Duration::from_hours(1));
    let steps = leader.replicate(&[("n1", FULL, 99), ("n2", "config keys/1 data/0", 99), ("n3", FULL, 99)]);
    assert_eq!(steps.unwrap(), "n2-config n2-data/0 n2-keys/1");
}

#[test]
fn files_that_any_holder_or_an_unknown_copy_has_are_kept() {
    let mut leader = Leader::with_holders();
    let steps =
        leader.replicate(&[("n1", "keys/1", 99), ("n2", "config keys/1", 99), ("n3", "keys/1 data/2", 99)]);
    assert_eq!(files(&steps.unwrap()), files("n1+data/2 n1+config n2+data/2"));
}

#[test]
fn neither_an_empty_nor_a_foreign_copy_replaces_a_holder() {
    let mut leader = Leader::with_holders();
    let error = leader.replicate(&[("n1", "", 99), ("n3", "", 99)]).unwrap_err();
    assert!(error.starts_with("n2 may have the only copy"), "{error}");
    let error = leader.replicate(&[("n1", FULL, 99), ("n3", "config keys/2", 99)]).unwrap_err();
    assert!(error.starts_with("n3 has files of another repository"), "{error}");
}

#[test]
fn the_repository_of_a_rotated_key_is_replicated_like_the_first() {
    let mut leader = Leader::with_holders();
    let both = format!("{FULL} key-a/config key-a/data/2 key-a/keys/2 key-a/snapshots/2");
    assert!(view_for_writing(&[files(&both), files(FULL)]).is_err(), "a task would create it again");
    let steps = leader.replicate(&[("n1", &both, 99), ("n2", FULL, 99)]).unwrap();
    assert_eq!(steps, "n2+key-a/keys/2 n2+key-a/data/2 n2+key-a/snapshots/2 n2+key-a/config");
    leader.0.pass(Duration::from_hours(1));
    let other_master_key = format!("{FULL} key-a/config key-a/keys/3");
    let error = leader.replicate(&[("n1", &both, 99), ("n3", &other_master_key, 99)]).unwrap_err();
    assert!(error.starts_with("n3 has files of another repository"), "{error}");
}

#[test]
fn removal_is_advised_only_for_a_holder_that_is_down() {
    let mut leader = Leader::with_holders();
    for (liveness, is_advised) in
        [(Liveness::Unknown, false), (Liveness::Ready, false), (Liveness::Down, true)]
    {
        leader.0.judge(leader.0.node("n2"), liveness);
        let error = plan(&leader.0.state, [(leader.0.node("n1"), StoredCopy::default())].into()).unwrap_err();
        assert_eq!(error.contains("skein node rm n2 --force"), is_advised, "{error}");
    }
}

#[test]
fn one_copy_suffices_only_in_a_cluster_of_one_node() {
    let mut leader = Leader::with_holders();
    leader.remove_node("n2");
    assert!(write_targets(&leader.0.state).is_err());
    leader.remove_node("n3");
    leader.replicate(&[("n1", FULL, 99)]).unwrap();
    assert_eq!(write_targets(&leader.0.state), Ok(vec![leader.0.node("n1")]));
    leader.0.add_node(node("n4"));
    leader.0.pass(Duration::from_mins(1));
    assert!(leader.replicate(&[("n1", FULL, 99), ("n4", "", 99)]).unwrap().ends_with("n4+config"));
}

#[test]
fn the_last_holder_is_not_removed() {
    let mut leader = Leader::with_holders();
    let is_protected = |cluster: &Cluster| {
        [Purpose::ScaleDown, Purpose::Deletion, Purpose::Removal].map(|purpose| {
            !purpose.assess(&cluster.state, cluster.now).blocking_data(cluster.node("n1")).is_empty()
        })
    };
    assert_eq!(is_protected(&leader.0), [false; 3]);
    leader.0.set_availability(leader.0.node("n2"), Availability::Drained);
    assert_eq!(is_protected(&leader.0), [true; 3]);
}

#[test]
fn a_writer_relies_only_on_data_that_all_holders_have() {
    assert_eq!(
        view_for_writing(&[files(FULL), files("config keys/1")]),
        Ok(files("config keys/1 snapshots/1"))
    );
    assert!(view_for_writing(&[files(FULL), Files::new()]).is_err());
}

#[test]
fn only_backups_that_are_no_longer_taken_can_be_forgotten() {
    let mut leader = Leader::new();
    let db = leader.deploy(nightly("db", "data"));
    for step in [TaskStep::Opening, TaskStep::Saving, TaskStep::Deleting] {
        leader.complete(step);
    }
    let (forget, node) = (VolumeWork::Forget { service: "db".to_owned() }, leader.0.node("n1"));
    assert!(leader.submit(forget.clone(), node).unwrap().is_empty());
    leader.0.update(db, with_volumes("db", &["data"]));
    assert!(leader.0.state.volumes().backups_of(db, SLOT).last.is_some());
    assert_eq!(leader.submit(forget, node).unwrap(), ["forget deleting"]);
    assert_eq!(leader.0.state.volumes().backups_of(db, SLOT).last, None);
}

#[test]
fn a_prune_follows_a_failed_backup_and_reports_early_deletions() {
    let mut leader = Leader::with_holders();
    let copies = [("n1", FULL, 99), ("n2", FULL, 99)];
    leader.replicate(&copies).unwrap();
    leader.deploy(nightly("media", "media"));
    leader.0.pass(Duration::from_mins(5));
    leader.deploy(nightly("db", "data"));
    leader.replicate(&copies).unwrap();
    assert_eq!(leader.settle(), ["prune deleting"]);
    let (planner, done) = (
        leader.planner(),
        StepResult::Done { snapshots: vec![snapshot()], warnings: Vec::new(), moved_aside: Vec::new() },
    );
    let prune = planner.tasks.active().next().unwrap();
    leader.0.accept(CommandKind::VolumeTask(planner.report(prune.id, prune.version, done).unwrap().update));
    assert!(leader.0.state.events().any(|event| event.reason.as_str() == "BackupsDeletedEarly"));
    assert_eq!(leader.settle(), ["backup opening"]);
}

#[test]
fn an_upload_follows_each_backup_and_its_failure_delays_none() {
    let mut leader = Leader::with_holders();
    leader.0.accept(CommandKind::RaiseLevel { level: skein_master_state::FeatureLevel::EIGHTH });
    let mut config = ClusterConfig::default();
    config.volume_backups.location = Some("s3://bucket".to_owned());
    config.volume_backups.keep_in_cluster = Some(true);
    leader.0.accept(CommandKind::ConfigureCluster { expected: None, config: config.into() });
    let (node, second) = (leader.0.node("n1"), Duration::from_secs(1));
    let end = |leader: &mut Leader, number, work, step| {
        leader.0.pass(second);
        let planner = leader.planner();
        let task = planner.new_task(VolumeTaskId::from_random(number), work, node);
        leader.commit(planner.enter(&task, step));
        leader.planner().due_upload().is_some()
    };
    let db = leader.deploy(nightly("db", "data"));
    let backup = VolumeWork::Backup { service: db, slot: SLOT, fresh_start: false, omits_host_paths: false };
    assert!(!end(&mut leader, 901, VolumeWork::Upload, TaskStep::Succeeded));
    assert!(end(&mut leader, 902, backup.clone(), TaskStep::Succeeded));
    assert_eq!(leader.planner().uploader(), Some(node));
    assert!(!end(&mut leader, 903, VolumeWork::Upload, TaskStep::Failed));
    assert_ne!(leader.planner().uploader(), Some(node));
    leader.0.pass(Duration::from_mins(10));
    assert!(leader.planner().due_upload().is_some());

    // An upload that overlaps with a backup does not count as its copy.
    let slow = leader.planner().new_task(VolumeTaskId::from_random(906), backup.clone(), node);
    let copies = |leader: &Leader| backup_copies(&leader.0.state, node, slow.created_at);
    let before = copies(&leader);
    end(&mut leader, 907, VolumeWork::Upload, TaskStep::Succeeded);
    leader.0.pass(second);
    leader.commit(leader.planner().enter(&slow, TaskStep::Succeeded));
    assert_eq!(copies(&leader), before);

    // The hourly replication would also delay a backup.
    for task in Vec::from_iter(leader.planner().tasks.active().cloned()) {
        leader.commit(leader.planner().enter(&task, TaskStep::Succeeded));
    }
    assert!(end(&mut leader, 904, VolumeWork::Upload, TaskStep::Writing));
    let planner = leader.planner();
    assert_eq!(planner.blocker(&planner.new_task(VolumeTaskId::from_random(905), backup, node)), None);
}
