//! Tests that the output and exit code of `skein volume` reflect the masters' responses.

use skein_proto::v1::{
    self, copy_volume_response::News as CopyNews, create_volume_backup_response::News,
    restore_volume_backup_response::News as RestoreNews, volume_service_server::VolumeService,
};
use tokio_stream::Iter;
use tonic::{Request, Response, Status};

use super::{
    fake::{FakeMasterServer, serve},
    node, skein, world,
};

type VolumeRpcResult<T> = Result<Response<T>, Status>;
type VolumeRpcStream<T> = Iter<std::vec::IntoIter<Result<T, Status>>>;

fn answers<T>(all: Vec<T>) -> VolumeRpcResult<VolumeRpcStream<T>> {
    Ok(Response::new(tokio_stream::iter(all.into_iter().map(Ok).collect::<Vec<_>>())))
}

fn backup(slot: u32) -> v1::VolumeBackup {
    v1::VolumeBackup {
        id: "4f1c2a9b00".to_owned(),
        created_at: Some(prost_types::Timestamp { seconds: 1_700_000_000, nanos: 0 }),
        service: "db".to_owned(),
        slot,
        node: "n1".to_owned(),
        size_bytes: 2 << 30,
        added_bytes: 5 << 20,
        ..Default::default()
    }
}

fn progress(done_bytes: u64) -> v1::VolumeProgress {
    let elapsed = Some(prost_types::Duration { seconds: 4, nanos: 0 });
    v1::VolumeProgress { done_bytes, total_bytes: 2 << 30, done_files: 1, elapsed }
}

#[tonic::async_trait]
impl VolumeService for FakeMasterServer {
    type CopyVolumeStream = VolumeRpcStream<v1::CopyVolumeResponse>;
    type MoveVolumesStream = VolumeRpcStream<v1::MoveVolumesResponse>;
    type CreateVolumeBackupStream = VolumeRpcStream<v1::CreateVolumeBackupResponse>;
    type RestoreVolumeBackupStream = VolumeRpcStream<v1::RestoreVolumeBackupResponse>;
    type VerifyVolumeBackupsStream = VolumeRpcStream<v1::VerifyVolumeBackupsResponse>;
    type ForgetVolumeBackupsStream = VolumeRpcStream<v1::ForgetVolumeBackupsResponse>;

    async fn promote_volume(
        &self,
        _: Request<v1::PromoteVolumeRequest>,
    ) -> VolumeRpcResult<v1::PromoteVolumeResponse> {
        Err(Status::unimplemented(""))
    }

    async fn list_volume_tasks(
        &self,
        _: Request<v1::ListVolumeTasksRequest>,
    ) -> VolumeRpcResult<v1::ListVolumeTasksResponse> {
        Err(Status::unimplemented(""))
    }

    async fn cancel_volume_task(
        &self,
        request: Request<v1::CancelVolumeTaskRequest>,
    ) -> VolumeRpcResult<v1::CancelVolumeTaskResponse> {
        let state = if request.into_inner().id == "old" { "succeeded" } else { "canceled" }.to_owned();
        let task = v1::VolumeTaskStatus {
            kind: "backup".to_owned(),
            target: "db.1".to_owned(),
            state,
            ..Default::default()
        };
        Ok(Response::new(v1::CancelVolumeTaskResponse { task: Some(task) }))
    }

    async fn verify_volume_backups(
        &self,
        _: Request<v1::VerifyVolumeBackupsRequest>,
    ) -> VolumeRpcResult<Self::VerifyVolumeBackupsStream> {
        answers(Vec::new())
    }

    async fn forget_volume_backups(
        &self,
        _: Request<v1::ForgetVolumeBackupsRequest>,
    ) -> VolumeRpcResult<Self::ForgetVolumeBackupsStream> {
        answers(Vec::new())
    }

    async fn list_volumes(
        &self,
        _: Request<v1::ListVolumesRequest>,
    ) -> VolumeRpcResult<v1::ListVolumesResponse> {
        drop(self.call("list_volumes", "")?);
        let volume = |name: &str, node: &str, replica: &str| v1::Volume {
            name: name.to_owned(),
            node: node.to_owned(),
            size_bytes: Some(2048),
            replicas: Some(replica.to_owned()).filter(|name| !name.is_empty()).into_iter().collect(),
            ..Default::default()
        };
        let volumes = vec![volume("data", "n1", "db.1"), volume("data", "n2", ""), volume("logs", "n2", "")];
        let reason = "is not connected".to_owned();
        let unreached = vec![v1::UnreachedNode { node: "n3".to_owned(), reason }];
        Ok(Response::new(v1::ListVolumesResponse { volumes, unreached, ..Default::default() }))
    }

    async fn remove_volume(
        &self,
        request: Request<v1::RemoveVolumeRequest>,
    ) -> VolumeRpcResult<v1::RemoveVolumeResponse> {
        let v1::RemoveVolumeRequest { node, name, .. } = request.into_inner();
        drop(self.call("remove_volume", format!("{name} {node}"))?);
        Ok(Response::new(v1::RemoveVolumeResponse {}))
    }

    async fn move_volumes(
        &self,
        _: Request<v1::MoveVolumesRequest>,
    ) -> VolumeRpcResult<Self::MoveVolumesStream> {
        Err(Status::unimplemented(""))
    }

    async fn locate_project(
        &self,
        _: Request<v1::LocateProjectRequest>,
    ) -> VolumeRpcResult<v1::LocateProjectResponse> {
        Ok(Response::new(v1::LocateProjectResponse::default()))
    }

    async fn survey_storage(
        &self,
        _: Request<v1::SurveyStorageRequest>,
    ) -> VolumeRpcResult<v1::SurveyStorageResponse> {
        Ok(Response::new(v1::SurveyStorageResponse::default()))
    }

    /// The content is not deleted if the volume was used. A copy named `lost` never reports completion.
    async fn copy_volume(
        &self,
        request: Request<v1::CopyVolumeRequest>,
    ) -> VolumeRpcResult<Self::CopyVolumeStream> {
        let v1::CopyVolumeRequest { node, name, to_node, new_name, while_used } = request.into_inner();
        drop(self.call("copy_volume", format!("{name} {node} {new_name} {to_node} {while_used}"))?);
        let mut all = vec![CopyNews::Saved(progress(512 << 20)), CopyNews::Written(progress(1 << 30))];
        if new_name != "lost" {
            let size_bytes = Some(2 << 30);
            let volume = Some(v1::Volume { name: new_name, node: to_node, size_bytes, ..Default::default() });
            let not_deleted = if while_used { "n1: disk full" } else { "" }.to_owned();
            all.push(CopyNews::Copied(v1::VolumeCopied { volume, not_deleted }));
        }
        answers(all.into_iter().map(|news| v1::CopyVolumeResponse { news: Some(news) }).collect())
    }

    /// The second replica of a service fails.
    async fn create_volume_backup(
        &self,
        request: Request<v1::CreateVolumeBackupRequest>,
    ) -> VolumeRpcResult<Self::CreateVolumeBackupStream> {
        let target = request.into_inner().target;
        drop(self.call("create_volume_backup", &target)?);
        let news = |slot: u32, news| v1::CreateVolumeBackupResponse {
            replica: format!("db.{slot}"),
            node: "n1".to_owned(),
            news: Some(news),
        };
        let mut all = vec![
            news(1, News::Progress(progress(512 << 20))),
            news(1, News::Progress(progress(513 << 20))),
            news(1, News::Backup(backup(1))),
        ];
        if target == "db" {
            all.push(news(2, News::Error("n1: disk full".to_owned())));
        }
        answers(all)
    }

    async fn list_volume_backups(
        &self,
        request: Request<v1::ListVolumeBackupsRequest>,
    ) -> VolumeRpcResult<v1::ListVolumeBackupsResponse> {
        drop(self.call("list_volume_backups", request.into_inner().target)?);
        Ok(Response::new(v1::ListVolumeBackupsResponse {
            backups: vec![backup(1), backup(0)],
            ..Default::default()
        }))
    }

    /// Without a node, the masters never report completion.
    async fn restore_volume_backup(
        &self,
        request: Request<v1::RestoreVolumeBackupRequest>,
    ) -> VolumeRpcResult<Self::RestoreVolumeBackupStream> {
        let v1::RestoreVolumeBackupRequest { replica, node, at, backup_id, .. } = request.into_inner();
        let at = at.map(|at| at.seconds);
        drop(self.call("restore_volume_backup", format!("{replica} {node} {at:?} {backup_id}"))?);
        let mut all = vec![RestoreNews::Backup(backup(1))];
        if !node.is_empty() {
            let moved_aside = vec!["data.before".to_owned()];
            all.push(RestoreNews::Restored(v1::VolumesRestored { node, moved_aside, notes: Vec::new() }));
        }
        answers(all.into_iter().map(|news| v1::RestoreVolumeBackupResponse { news: Some(news) }).collect())
    }

    async fn release_volumes(
        &self,
        request: Request<v1::ReleaseVolumesRequest>,
    ) -> VolumeRpcResult<v1::ReleaseVolumesResponse> {
        drop(self.call("release_volumes", request.into_inner().replica)?);
        Ok(Response::new(v1::ReleaseVolumesResponse {}))
    }
}

#[tokio::test]
async fn volumes_are_listed_and_found_by_name_and_node() {
    let world = world();
    let a = serve("a", &world).await;
    let ended = skein(&[&a], "volume ls").await;
    let rows: Vec<Vec<&str>> =
        ended.out.lines().skip(1).map(|row| row.split_whitespace().collect()).collect();
    assert_eq!(
        rows,
        [vec!["data", "n1", "2K", "db.1", "none"], vec!["data", "n2", "2K"], vec!["logs", "n2", "2K"]]
    );
    assert_eq!(ended.err, "Could not list volumes on n3: the node is not connected.\n");
    let ended = skein(&[&a], "volume rm data").await;
    assert_eq!((ended.code, ended.err.contains("(n1, n2); choose one with --node")), (64, true), "{ended:?}");
    let ended = skein(&[&a], "volume rm log").await;
    assert_eq!((ended.code, ended.err.contains("did you mean logs?")), (1, true), "{ended:?}");
    let ended = skein(&[&a], "volume rm data --node n2").await;
    assert_eq!((ended.code, ended.out.as_str()), (0, "data removed from n2\n"));
    assert_eq!(world.lock().unwrap().calls.last().unwrap().key, "data n2");
}

#[tokio::test]
async fn volume_copy_shows_both_phases_and_a_summary() {
    let world = world();
    let a = serve("a", &world).await;
    let ended = skein(&[&a], "volume copy logs new --to n3").await;
    assert_eq!((ended.code, ended.out.as_str()), (0, "logs on n2 copied to new on n3: 2G\n"));
    let expected =
        "reading logs on n2: 512M of 2G, 128M/s, 12s left\nwriting new on n3: 1G of 2G, 256M/s, 4s left\n";
    assert_eq!(ended.err, expected);
    let ended = skein(&[&a], "volume copy data new").await;
    assert_eq!((ended.code, ended.err.contains("(n1, n2); choose one with --node")), (64, true), "{ended:?}");
    let ended = skein(&[&a], "volume copy data new --node n1 --while-used -o json").await;
    let copied: serde_json::Value = serde_json::from_str(&ended.out).unwrap();
    assert_eq!((copied["name"].as_str(), copied["node"].as_str()), (Some("new"), Some("n1")), "{copied}");
    assert!(ended.err.contains("temporary data (n1: disk full); it remains in the repository"));
    let ended = skein(&[&a], "volume copy logs lost").await;
    assert_eq!((ended.code, ended.err.contains("next: skein volume ls --node n2;")), (1, true), "{ended:?}");
    let calls = world.lock().unwrap();
    let keys = calls.calls.iter().filter(|call| call.method == "copy_volume").map(|call| call.key.as_str());
    assert_eq!(
        keys.collect::<Vec<_>>(),
        ["logs n2 new n3 false", "data n1 new n1 true", "logs n2 lost n2 false"]
    );
}

#[tokio::test]
async fn a_backup_shows_its_progress_and_every_failure() {
    let world = world();
    let a = serve("a", &world).await;
    let ended = skein(&[&a], "volume backup db.1").await;
    assert_eq!(ended.out, "db.1 on n1 backed up: 2G (5M new) as 4f1c2a9b\n");
    assert_eq!((ended.code, ended.err.as_str()), (0, "db.1 on n1: 512M of 2G, 128M/s, 12s left\n"));
    let ended = skein(&[&a], "volume backup db -q").await;
    let expected = "failed to back up db.2: n1: disk full\nskein: 1 of 2 backups failed\n";
    assert_eq!((ended.code, ended.err.as_str()), (1, expected));
    let ended = skein(&[&a], "volume backups db").await;
    let rows: Vec<&str> = ended.out.lines().skip(1).map(|row| &row[..24]).collect();
    assert_eq!(rows, ["4f1c2a9b  db.1     2023-", "4f1c2a9b  db.n1    2023-"]);
}

#[tokio::test]
async fn a_restore_takes_a_time_or_an_id() {
    let world = world();
    let a = serve("a", &world).await;
    let ended = skein(&[&a], "volume restore db.1 --to n3 --at 2026-01-31T12:00:00Z").await;
    assert_eq!((ended.code, ended.out.as_str()), (0, "db.1 restored on n3\n"));
    let (first, rest) = ended.err.split_once('\n').unwrap();
    let start =
        "restoring db.1 from backup 4f1c2a9b taken at 2023-11-14T22:13:20Z, without the writes of the last ";
    assert!(first.starts_with(start), "{first}");
    let expected = "Later writes are not included. To leave a healthy node, use skein volume move.\n\
        The replaced data is in volume data.before.\n\
        next: skein service ps db shows when the replica is ready\n";
    assert_eq!(rest, expected);
    let ended = skein(&[&a], "volume restore db.1 --backup 4f1c").await;
    assert_eq!((ended.code, ended.err.contains("next: skein volume tasks")), (1, true), "{ended:?}");
    let ended = skein(&[&a], "volume restore db.1 --cancel").await;
    assert_eq!((ended.code, ended.out.as_str()), (0, "db.1 will use its volumes as they are\n"));
    let keys: Vec<String> = world.lock().unwrap().calls.iter().map(|call| call.key.clone()).collect();
    assert_eq!(keys, ["db.1 n3 Some(1769860800) ", "db.1  None 4f1c", "db.1", "db"]);
}

#[tokio::test]
async fn a_trial_restore_without_a_volume_name_does_not_become_a_real_one() {
    let world = world();
    assert_eq!(skein(&[&serve("a", &world).await], "volume restore db.1 --to n1 --into=").await.code, 64);
    assert!(world.lock().unwrap().calls.is_empty());
}

#[tokio::test]
async fn cancel_and_verify_report_only_what_happened() {
    let a = serve("a", &world()).await;
    assert_eq!(skein(&[&a], "volume cancel new").await.out, "backup of db.1 canceled\n");
    assert_eq!(skein(&[&a], "volume cancel old").await.out, "backup of db.1 has already succeeded\n");
    assert_eq!(skein(&[&a], "volume verify").await.code, 1);
}

#[tokio::test]
async fn the_backup_of_a_removed_service_is_not_reported_as_lost() {
    let world = world();
    let data = [("db.1", "rows"), ("cache.1", "keys")].map(|(owner, source)| v1::NodeData {
        kind: v1::DataKind::Volume.into(),
        need: v1::DataNeed::Removed.into(),
        owner: owner.to_owned(),
        source: source.to_owned(),
        best_copy: false,
    });
    world.lock().unwrap().nodes = vec![v1::Node { data: data.into(), ..node("n3") }];
    let ended = skein(&[&serve("a", &world).await], "node rm n3 --force").await;
    assert_eq!(ended.out, "n3 removed; its services have lost this data: cache.1 (volume keys)\n");
    assert!(ended.err.contains("then run skein volume restore db.1 --backup 4f1c2a9b --to "), "{ended:?}");
}
