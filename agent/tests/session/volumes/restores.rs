//! Restores are all or nothing, and can target another volume or a single path.

use std::os::unix::fs::symlink;

use super::*;

fn of(backup: &v1::VolumeBackup) -> v1::RestoreVolumes {
    v1::RestoreVolumes { backup_id: backup.id.clone(), volumes: backup.volumes.clone(), ..Default::default() }
}

/// Runs a real shell script in the volume as the `load` command.
async fn load(
    site: &mut VolumeTaskFixture,
    backup: &v1::VolumeBackup,
    script: &str,
) -> v1::ServeVolumeTaskRequest {
    let (mut assignment, data) = (with_volume(), site.data.to_str().unwrap().to_owned());
    assignment.container.mounts[0].target.clone_from(&data);
    site.session.set(vec![assignment]).await;
    site.engine.use_host_shell();
    let load = Some(program(&["sh", "-c", &format!("cd \"$0\" && {script}"), &data]));
    let task = v1::RestoreVolumes { load, instance_id: id(1).to_string(), ..of(backup) };
    last_message(site.begin(Task::Restore(task)).await).await
}

#[tokio::test]
async fn load_reads_a_complete_file_that_does_not_depend_on_the_agent() {
    let mut site = VolumeTaskFixture::start(None).await;
    let backup = site.back_up(Some(Consistency::Dump(program(&["echo", "all rows"])))).await.unwrap();
    let done = load(&mut site, &backup, "test -f /dev/stdin && { ls -A; cat; } >file").await;
    assert_eq!((done.error.as_str(), read(&site.data).as_str()), ("", "file\nall rows\n"));
    assert!(done.result.unwrap().backups[0].warnings.is_empty());
    let failed = load(&mut site, &backup, "exit 3").await;
    assert!(failed.error.ends_with("exited with code 3") && !failed.unchanged, "{failed:?}");
    site.agent.stop().await;
}

#[tokio::test]
async fn load_never_starts_on_a_truncated_dump() {
    let script = "#!/bin/sh\nread task\necho '\"Opened\"'\nread start\nprintf '{\"Data\":4}\\nhalf'\n";
    let mut site = VolumeTaskFixture::start(Some(script)).await;
    let failed = load(&mut site, &v1::VolumeBackup::default(), "cat >file").await;
    assert!(failed.error.contains("exited without a result") && failed.unchanged, "{failed:?}");
    site.agent.stop().await;
    assert_eq!((read(&site.data).as_str(), fs::read_dir(&site.data).unwrap().count()), ("first", 1));
}

#[tokio::test]
async fn restore_into_a_new_volume_is_idempotent_and_overwrites_nothing() {
    let mut site = VolumeTaskFixture::start(None).await;
    site.run(Task::Open(v1::OpenVolumeRepository {})).await.unwrap();
    fs::write(site.data.join("cache"), "").unwrap();
    let Task::BackUp(task) = backup(None) else { unreachable!() };
    let task = v1::BackUpVolumes { stack: "shop".to_owned(), excludes: vec!["/cache".to_owned()], ..task };
    let backup = site.run(Task::BackUp(task)).await.unwrap().backups.remove(0);
    assert_eq!((&backup.cluster_id, backup.stack.as_str()), (&cluster().to_string(), "shop"));
    let verify = v1::VerifyVolumeBackups { scope: None, sample_bytes: 1024 };
    assert_eq!(site.run(Task::Verify(verify)).await.unwrap().backups[0].id, backup.id);

    let task = |restore_id: &str| {
        let (targets, restore_id) = (vec!["trial".to_owned()], restore_id.to_owned());
        Task::Restore(v1::RestoreVolumes { targets, restore_id, only_new: true, ..of(&backup) })
    };
    let first = site.run(task("1")).await.unwrap();
    let trial = site.folder.path().join("volumes/trial/_data");
    assert_eq!((read(&trial).as_str(), trial.join("cache").exists()), ("first", false));
    fs::write(trial.join("file"), "changed").unwrap();
    assert_eq!(site.run(task("1")).await, Ok(first));
    let reason = site.run(task("2")).await.unwrap_err();
    assert!(reason.starts_with("node n1 already has a volume trial"), "{reason}");
    assert_eq!(read(&trial), "changed");
    site.agent.stop().await;
}

#[tokio::test]
async fn restore_of_a_path_changes_only_that_path() {
    let mut site = VolumeTaskFixture::start(None).await;
    let (parent, nested) = (site.data.join("a"), site.data.join("a/b"));
    fs::create_dir_all(&nested).unwrap();
    fs::write(nested.join("file"), "first").unwrap();
    let backup = site.back_up(None).await.unwrap();
    site.session.set(Vec::new()).await;
    site.session.wait_gone(id(1)).await;
    for directory in [&site.data, &nested] {
        fs::write(directory.join("file"), "second").unwrap();
    }
    let task = |path: &str| Task::Restore(v1::RestoreVolumes { path: path.to_owned(), ..of(&backup) });
    let moved = site.run(task("/a/b/file")).await.unwrap().moved_aside;
    let aside = site.folder.path().join("volumes").join(&moved[0]).join("_data/a");
    assert_eq!([read(&nested), read(&aside.join("b"))], ["first", "second"]);

    fs::remove_dir_all(&parent).unwrap();
    symlink(&aside, &parent).unwrap();
    for (path, expected) in [("a/b/file", "a is not a directory"), ("missing", "missing"), ("../a", "`..`")] {
        let failed = last_message(site.begin(task(path)).await).await;
        assert!(failed.error.contains(expected) && failed.unchanged, "{failed:?}");
    }
    fs::remove_file(&parent).unwrap();
    assert!(site.run(task("a/b/file")).await.unwrap().moved_aside.is_empty());
    assert_eq!([read(&nested), read(&site.data), read(&aside.join("b"))], ["first", "second", "second"]);
    site.agent.stop().await;
}

#[tokio::test]
async fn a_missing_repository_is_not_created_again() {
    let mut site = VolumeTaskFixture::start(None).await;
    for _ in 0..2 {
        site.run(Task::Open(v1::OpenVolumeRepository {})).await.unwrap();
    }
    let repository = site.folder.path().join("repository");
    fs::remove_dir_all(&repository).unwrap();
    fs::create_dir(&repository).unwrap();
    assert!(site.run(Task::Open(v1::OpenVolumeRepository {})).await.is_err());
    assert!(!repository.join("config").exists());
}
