//! Which replica a reference to an instance or a container selects for backups.

use skein_common::service::{CONTAINER_NAME_LABEL, ProjectMembership};

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_container_names_its_replica_unless_a_removed_service_has_backups_under_that_name() {
    let (master, _folder) = start().await;
    let (repository, channel) = (SharedFakeRepository::default(), channel(&master));
    agent(&master, 1, &repository).await;
    let mut spec = db(None);
    spec.container.change_options(|options| options.project = Some(ProjectMembership::default()));
    spec.labels.insert(CONTAINER_NAME_LABEL.to_owned(), "store".to_owned());
    ServiceServiceClient::new(channel.clone()).apply_service(apply_request(&spec)).await.unwrap();
    ready(&master).await;
    set_location(&channel).await;
    set_password(&channel).await;
    let volumes = || VolumeServiceClient::new(channel.clone());
    let listed = async |target: &str| {
        let request = v1::ListVolumeBackupsRequest { target: target.to_owned(), ..Default::default() };
        volumes()
            .list_volume_backups(request)
            .await
            .unwrap()
            .into_inner()
            .backups
            .pop()
            .map(|one| one.service)
    };
    let restore = async |replica: &str| {
        let request = v1::RestoreVolumeBackupRequest { replica: replica.to_owned(), ..Default::default() };
        volumes().restore_volume_backup(request).await.map(drop).map_err(|status| status.code())
    };

    let id = master.store().snapshot().instances().next().unwrap().id.to_string();
    for target in ["store", &id] {
        let request = v1::CreateVolumeBackupRequest { target: target.to_owned(), fresh_start: false };
        let mut responses = volumes().create_volume_backup(request).await.unwrap().into_inner();
        while let Some(response) = within_timeout("a backup", responses.message()).await.unwrap() {
            assert_eq!(response.replica, "db.1");
        }
        assert_eq!(listed(target).await.as_deref(), Some("db"));
    }
    assert_eq!(listed("undeployed.1").await, None);

    // This prepares a new service named `store`. Its volume exists on the node, and `db` must keep running.
    let [replica, from_replica, node] = ["store", "db.1", "n1"].map(str::to_owned);
    let request = v1::RestoreVolumeBackupRequest { replica, from_replica, node, ..Default::default() };
    let rejected = volumes().restore_volume_backup(request).await.map(drop).unwrap_err();
    assert_eq!(reason(&rejected), (Code::AlreadyExists, "ALREADY_EXISTS".to_owned()), "{rejected}");
    assert!(master.store().snapshot().instance(id.parse().unwrap()).is_some_and(|one| one.is_live()));

    let removed = v1::VolumeBackup { service: "store".to_owned(), slot: 1, ..Default::default() };
    repository.lock().unwrap().backups.push(removed);
    assert_eq!(listed("store").await.as_deref(), Some("store"));
    assert_eq!(restore("store").await, Err(Code::NotFound));
    assert_eq!(restore(&id).await, Ok(()));
    master.halt().await;
}
