//! Volume tasks across leaders.

use super::*;

pub async fn task_in(master: &MasterHandle, state: &str) -> v1::VolumeTaskStatus {
    until(state, async || {
        let listed =
            VolumeServiceClient::new(channel(master)).list_volume_tasks(v1::ListVolumeTasksRequest {}).await;
        listed.ok()?.into_inner().tasks.into_iter().find(|task| task.state == state)
    })
    .await
}

/// Deploys `db` on one agent, and waits for its first scheduled backup.
async fn deploy(master: &MasterHandle) -> (SharedFakeRepository, JoinHandle<()>) {
    let (repository, channel) = (SharedFakeRepository::default(), channel(master));
    set_location(&channel).await;
    set_password(&channel).await;
    let agent = agent(master, 1, &repository).await;
    let policy = BackupPolicy { cron: "@yearly".to_owned(), ..BackupPolicy::default() };
    ServiceServiceClient::new(channel).apply_service(apply_request(&db(Some(policy)))).await.unwrap();
    until("a prune", async || {
        repository.lock().unwrap().kinds().contains(&"prune n1".to_owned()).then_some(())
    })
    .await;
    (repository, agent)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_leader_finishes_a_restore() {
    let (master, _folder, config) = start_at(LivenessConfig::default(), FeatureLevel::NEWEST).await;
    let (repository, old_agent) = deploy(&master).await;
    let writing = repository.lock().unwrap().copying.clone();
    let writing = writing.write_owned().await;
    let mut volumes = VolumeServiceClient::new(channel(&master));
    tokio::spawn(async move { restore(&mut volumes, "").await });
    task_in(&master, "writing").await;
    old_agent.abort();
    master.halt().await;
    drop(writing);

    let master = Master::start(config).await.unwrap();
    task_in(&master, "writing").await;
    // A call that arrives before the agent has found the new leader waits for it.
    let mut volumes = VolumeServiceClient::new(channel(&master));
    let connect = async {
        assert_eq!(task_in(&master, "writing").await.message, "waiting for n1 to connect");
        agent(&master, 1, &repository).await;
    };
    let (listed, ()) =
        tokio::join!(volumes.list_volume_backups(v1::ListVolumeBackupsRequest::default()), connect);
    assert_eq!(listed.unwrap().into_inner().backups.len(), 1);
    assert_eq!(ready(&master).await, "n1");
    master.halt().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_canceled_restore_and_a_failed_verification_are_recorded() {
    let (master, _folder) = start().await;
    let (repository, _) = deploy(&master).await;
    let writing = repository.lock().unwrap().copying.clone();
    let _writing = writing.write_owned().await;
    let mut volumes = VolumeServiceClient::new(channel(&master));
    let cancel = async {
        let request = v1::CancelVolumeTaskRequest { id: task_in(&master, "writing").await.id };
        VolumeServiceClient::new(channel(&master)).cancel_volume_task(request).await.unwrap();
    };
    let (restored, ()) = tokio::join!(restore(&mut volumes, ""), cancel);
    let expected = "a user canceled the task; the replica is out of service until you run skein volume \
                    restore again, or add --cancel";
    assert_eq!(restored.unwrap_err().message(), expected);
    assert_eq!(master.store().snapshot().volumes().stopped_slots().count(), 1, "its data may have changed");

    repository.lock().unwrap().problem = Some(("verify", "a pack is missing"));
    volumes.verify_volume_backups(v1::VerifyVolumeBackupsRequest {}).await.unwrap();
    assert_eq!(task_in(&master, "failed").await.message, "n1: a pack is missing");
    master.halt().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_another_cluster_is_restored_only_on_request() {
    let (master, _folder) = start().await;
    let (repository, _) = deploy(&master).await;
    "other".clone_into(&mut repository.lock().unwrap().backups[0].cluster_id);
    let mut volumes = VolumeServiceClient::new(channel(&master));
    let refused = restore(&mut volumes, "").await.unwrap_err();
    assert!(refused.message().contains("--from-cluster other"), "{refused}");
    let (replica, from_cluster) = ("db.1".to_owned(), "other".to_owned());
    let request = v1::RestoreVolumeBackupRequest { replica, from_cluster, ..Default::default() };
    let mut answers = volumes.restore_volume_backup(request).await.unwrap().into_inner();
    while answers.message().await.unwrap().is_some() {}
    assert!(repository.lock().unwrap().kinds().contains(&"restore n1".to_owned()));
    master.halt().await;
}
