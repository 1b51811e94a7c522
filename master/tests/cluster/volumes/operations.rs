//! Operations, through the API.

use skein_common::{
    node::Liveness,
    service::{Dependency, DependencyCondition},
};
use skein_proto::v1::{OperationState, operation_service_client::OperationServiceClient};

use super::*;
use crate::cluster::harness::MasterTestCluster;

async fn restore_n1(
    master: &MasterHandle,
    request: v1::RestoreNodeRequest,
) -> Result<v1::Operation, tonic::Status> {
    let request = v1::RestoreNodeRequest { node: "n1".to_owned(), ..request };
    let response = OperationServiceClient::new(channel(master)).restore_node(request).await?;
    Ok(response.into_inner().operation.unwrap())
}

/// Backs up `db` and its dependent `app` on n1, which is then lost. Returns the agent of n2.
async fn lose_n1(master: &MasterHandle, repository: &SharedFakeRepository) -> JoinHandle<()> {
    set_location(&channel(master)).await;
    set_password(&channel(master)).await;
    let lost = agent(master, 1, repository).await;
    let database = db(Some(BackupPolicy { cron: "@yearly".to_owned(), ..BackupPolicy::default() }));
    let mut app = ServiceSpec { name: "app".to_owned(), ..database.clone() };
    app.container.mounts[0].source = "uploads".to_owned();
    app.depends_on.push(Dependency { service: "db".to_owned(), condition: DependencyCondition::Started });
    for spec in [database, app] {
        ServiceServiceClient::new(channel(master)).apply_service(apply_request(&spec)).await.unwrap();
        until("a backup", async || {
            let state = master.store().snapshot();
            state.volumes().backups_of(state.service_by_name(&spec.name)?.id, Slot::Number(1)).last
        })
        .await;
    }
    let survivor = agent(master, 2, repository).await;
    lost.abort();
    until("the loss of n1", async || {
        (master.store().snapshot().node_by_name("n1")?.liveness == Liveness::Down).then_some(())
    })
    .await;
    survivor
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_leader_finishes_the_restore_of_a_node_without_its_client() {
    let (heartbeat, down_after) = (Duration::from_millis(500), Duration::from_secs(2));
    let liveness = LivenessConfig { heartbeat, down_after, grace: down_after, ..LivenessConfig::default() };
    let (master, _folder, config) = start_at(liveness, FeatureLevel::NEWEST).await;
    let repository = SharedFakeRepository::default();
    let survivor = Box::pin(lose_n1(&master, &repository)).await;

    let preview =
        restore_n1(&master, v1::RestoreNodeRequest { validate_only: true, ..Default::default() }).await;
    let steps = preview.unwrap().steps.into_iter().map(|step| format!("{} {:?}", step.target, step.after));
    assert_eq!(Vec::from_iter(steps), ["db.1 []", "app.1 [0]"]);
    assert_eq!(master.store().snapshot().volume_tasks().operations().count(), 0);

    let writing = repository.lock().unwrap().copying.clone();
    let writing = writing.write_owned().await;
    let request = v1::RestoreNodeRequest { request_id: "first".to_owned(), ..Default::default() };
    let id = restore_n1(&master, request.clone()).await.unwrap().id;
    tasks::task_in(&master, "writing").await;
    assert_eq!(restore_n1(&master, v1::RestoreNodeRequest::default()).await.unwrap().id, id);
    let conflicting = v1::RestoreNodeRequest { to_node: "n2".to_owned(), ..Default::default() };
    assert!(restore_n1(&master, conflicting).await.unwrap_err().message().ends_with(&id));
    survivor.abort();
    master.halt().await;
    drop(writing);

    let master = Master::start(MasterConfig { liveness: LivenessConfig::default(), ..config }).await.unwrap();
    tasks::task_in(&master, "writing").await;
    agent(&master, 2, &repository).await;
    let mut client = OperationServiceClient::new(channel(&master));
    let finished = until("the result", async || {
        let response = client.get_operation(v1::GetOperationRequest { id: id.clone() }).await.ok()?;
        response.into_inner().operation.filter(|operation| operation.finished_at.is_some())
    })
    .await;
    assert_eq!(finished.state(), OperationState::Succeeded, "{finished:?}");
    assert_eq!(finished.steps[1].notes, ["the replaced data is in uploads.before"]);
    assert_eq!(ready(&master).await, "n2");

    // Neither a retry nor a late cancellation changes the result.
    assert_eq!(restore_n1(&master, request).await.unwrap(), finished);
    client.cancel_operation(v1::CancelOperationRequest { id }).await.unwrap();
    let listed = client.list_operations(v1::ListOperationsRequest {}).await.unwrap().into_inner();
    assert_eq!(listed.operations, [finished]);
    let state = master.store().snapshot();
    assert_eq!(state.volume_tasks().all().filter(|task| task.work.source().is_some()).count(), 2);
    master.halt().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn move_volumes_follows_a_move_operation_without_a_backup_location() {
    let (master, _folder) = start().await;
    let (repository, mut services) =
        (SharedFakeRepository::default(), ServiceServiceClient::new(channel(&master)));
    agent(&master, 1, &repository).await;
    services.apply_service(apply_request(&db(None))).await.unwrap();
    assert_eq!(ready(&master).await, "n1");
    agent(&master, 2, &repository).await;
    let mut volumes = VolumeServiceClient::new(channel(&master));
    let request =
        v1::MoveVolumesRequest { target: "db".to_owned(), to_node: "n2".to_owned(), ..Default::default() };
    let refused = volumes.move_volumes(request.clone()).await.unwrap_err();
    assert!(refused.message().starts_with("db.1 is using the volumes"), "{refused}");

    let scale = |replicas| v1::ScaleServiceRequest {
        service: "db".to_owned(),
        replicas: Some(replicas),
        ..Default::default()
    };
    services.scale_service(scale(0)).await.unwrap();
    let copying = repository.lock().unwrap().copying.clone();
    let copying = copying.write_owned().await;
    let mut responses =
        until("the stop", async || volumes.move_volumes(request.clone()).await.ok()).await.into_inner();
    let first = within_timeout("progress", responses.message()).await.unwrap().unwrap();
    assert_eq!((first.volume.as_str(), first.progress.map(|one| one.done_bytes)), ("data", Some(512)));
    drop(copying);
    let mut last = first;
    while let Some(response) = within_timeout("the result", responses.message()).await.unwrap() {
        last = response;
    }
    assert_eq!(last.moved_replicas, ["db.1"]);
    assert_eq!(master.store().snapshot().volume_tasks().operations().count(), 1);
    services.scale_service(scale(1)).await.unwrap();
    assert_eq!(ready(&master).await, "n2");
    master.halt().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_leader_finishes_the_retirement_of_the_leaders_machine() {
    let cluster = MasterTestCluster::start(3).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let (mut hello, name) = (hello(1), format!("m{}", leader + 1));
    hello.description.name.clone_from(&name);
    let _agent = ScriptedAgent::join(cluster.address(leader), hello).await;
    let mut client = OperationServiceClient::new(cluster.channel(follower));
    let request =
        v1::RetireNodeRequest { node: name.clone(), request_id: "once".to_owned(), ..Default::default() };
    let id = client.retire_node(request.clone()).await.unwrap().into_inner().operation.unwrap().id;
    // A retry returns the operation, even once the node is gone.
    let finished = until("the result", async || {
        let operation = client.retire_node(request.clone()).await.ok()?.into_inner().operation;
        operation.filter(|operation| operation.finished_at.is_some())
    })
    .await;
    assert_eq!((&finished.id, finished.state()), (&id, OperationState::Succeeded), "{finished:?}");
    let store = cluster.master(follower).store();
    assert_eq!(store.snapshot().nodes().count(), 0);
    assert!(store.status().members.iter().all(|member| member.name != name));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn even_the_preview_of_a_retirement_requires_the_upgrade() {
    let (master, _folder, _) = start_at(LivenessConfig::default(), FeatureLevel::FLOOR).await;
    let request = v1::RetireNodeRequest { node: "n1".to_owned(), validate_only: true, ..Default::default() };
    let preview = OperationServiceClient::new(channel(&master)).retire_node(request).await;
    assert_eq!(reason(&preview.unwrap_err()).1, "UPGRADE_INCOMPLETE");
    master.halt().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_image_follows_a_backup_or_is_deployed_with_a_warning() {
    let ((master, _folder), repository) = (start().await, SharedFakeRepository::default());
    let _agent = agent(&master, 1, &repository).await;
    set_password(&channel(&master)).await;
    set_location(&channel(&master)).await;
    let release = async |image: &str| {
        let mut spec = db(Some(BackupPolicy { cron: "@yearly".to_owned(), ..BackupPolicy::default() }));
        image.clone_into(&mut spec.container.image);
        let mut services = ServiceServiceClient::new(channel(&master));
        let warnings = services.apply_service(apply_request(&spec)).await.unwrap().into_inner().warnings;
        let is_warned = warnings.iter().any(|text| text.contains("was not backed up before this release"));
        (repository.lock().unwrap().backups.len(), is_warned)
    };
    release("db:1").await;
    until("the first backup", async || {
        let state = master.store().snapshot();
        state.volumes().backups_of(state.service_by_name("db")?.id, Slot::Number(1)).last
    })
    .await;
    assert_eq!(release("db:1").await, (1, false));
    assert_eq!(release("db:2").await, (2, false));
    repository.lock().unwrap().problem = Some(("backup", "the disk is full"));
    assert_eq!(release("db:3").await, (2, true));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_the_best_surviving_copy_nor_its_node_is_removed_by_default() {
    let (heartbeat, down_after) = (Duration::from_millis(500), Duration::from_secs(2));
    let liveness = LivenessConfig { heartbeat, down_after, grace: down_after, ..LivenessConfig::default() };
    let (master, _folder, _) = start_at(liveness, FeatureLevel::NEWEST).await;
    let (repository, mut services) =
        (SharedFakeRepository::default(), ServiceServiceClient::new(channel(&master)));
    agent(&master, 1, &repository).await;
    services.apply_service(apply_request(&db(None))).await.unwrap();
    assert_eq!(ready(&master).await, "n1");
    let lost = agent(&master, 2, &repository).await;
    let scale = |count| v1::ScaleServiceRequest {
        service: "db".to_owned(),
        replicas: Some(count),
        ..Default::default()
    };
    services.scale_service(scale(0)).await.unwrap();
    let mut volumes = VolumeServiceClient::new(channel(&master));
    let request =
        v1::MoveVolumesRequest { target: "db".to_owned(), to_node: "n2".to_owned(), ..Default::default() };
    let mut responses =
        until("the stop", async || volumes.move_volumes(request.clone()).await.ok()).await.into_inner();
    while within_timeout("the move", responses.message()).await.unwrap().is_some() {}
    services.scale_service(scale(1)).await.unwrap();
    assert_eq!(ready(&master).await, "n2");
    lost.abort();
    until("the loss of n2", async || {
        (master.store().snapshot().node_by_name("n2")?.liveness == Liveness::Down).then_some(())
    })
    .await;

    let mut nodes = v1::node_service_client::NodeServiceClient::new(channel(&master));
    let node = v1::DeleteNodeRequest { node: "n1".to_owned(), ..Default::default() };
    let volume =
        v1::RemoveVolumeRequest { node: "n1".to_owned(), name: "data".to_owned(), ..Default::default() };
    for refused in
        [nodes.delete_node(node).await.unwrap_err(), volumes.remove_volume(volume.clone()).await.unwrap_err()]
    {
        assert!(refused.message().contains("the latest surviving data of db.1"), "{refused}");
    }
    volumes.remove_volume(v1::RemoveVolumeRequest { accept_data_loss: true, ..volume }).await.unwrap();
    master.halt().await;
}
