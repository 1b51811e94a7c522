//! An old backup is restored while newer containers run.
//!
//! Invariant tested: no container is stopped, started or restarted, during the recovery or when it finishes.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use skein_proto::v1::{
    FinishRecoveryRequest, GetRecoveryRequest, RecoveryFinding, SaveBackupRequest,
    backup_service_client::BackupServiceClient,
};
use skein_tests::{client::spec::service, cluster::InProcessCluster, wait};
use tonic::{Code, Status, transport::Channel};

const LIMIT: Duration = Duration::from_secs(20);

fn backups(cluster: &InProcessCluster) -> BackupServiceClient<Channel> {
    BackupServiceClient::new(cluster.client.master(0))
}

async fn save(cluster: &InProcessCluster) -> Result<Vec<u8>> {
    let mut parts = backups(cluster).save_backup(SaveBackupRequest::default()).await?.into_inner();
    let mut backup = Vec::new();
    while let Some(part) = parts.message().await? {
        backup.extend_from_slice(&part.content);
    }
    Ok(backup)
}

/// Waits until `skein recovery ls` would show this.
async fn wait_for_findings(cluster: &InProcessCluster, expected: &[&str]) -> Result<()> {
    wait::until("the agents have said what they run", LIMIT, async || {
        let answer = backups(cluster).get_recovery(GetRecoveryRequest {}).await;
        let findings = answer.map_err(|status| status.to_string())?.into_inner().findings;
        let found: Vec<_> = findings.iter().map(show).collect();
        wait::expect(found == expected, || format!("{findings:?}"))
    })
    .await
}

fn show(finding: &RecoveryFinding) -> String {
    let action = finding.action().as_str_name().trim_start_matches("RECOVERY_ACTION_").to_lowercase();
    format!("{action} {}{}", finding.instance_name, if finding.needs_discard { " !" } else { "" })
}

async fn finish(cluster: &InProcessCluster) -> Result<Vec<RecoveryFinding>, Status> {
    let request = FinishRecoveryRequest::default();
    Ok(backups(cluster).finish_recovery(request).await?.into_inner().findings)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn containers_that_are_newer_than_the_backup_are_adopted() -> Result<()> {
    let mut cluster = InProcessCluster::start(1, 2).await?;
    cluster.client.apply(service("web").port(80).replicas(1)).await?;
    cluster.ready("web", 1).await?;
    let backup = save(&cluster).await?;
    cluster.client.scale("web", 3).await?;
    cluster.ready("web", 3).await?;
    let new = || service("new").port(80).replicas(1).variable("WHO", "{{.Task.Name}}");
    cluster.client.apply(new()).await?;
    cluster.ready("new", 1).await?;
    let before = cluster.all_containers().await?;

    cluster.restore_master(0, &backup).await?;
    wait_for_findings(&cluster, &["adopt web.2", "adopt web.3", "remove new.1 !"]).await?;
    ensure!(cluster.client.status(0).await?.recovery_open);
    let refused = finish(&cluster).await.err().context("new.1 would be lost")?;
    ensure!(refused.code() == Code::FailedPrecondition, "{refused}");
    ensure!(refused.message().contains("the service new is newer than the backup"), "{refused}");

    let readiness = cluster.client.apply(new()).await?.status.and_then(|status| status.readiness);
    ensure!(readiness.is_some_and(|readiness| readiness.reason == "RecoveryOpen"), "it waits");
    wait_for_findings(&cluster, &["adopt new.1", "adopt web.2", "adopt web.3"]).await?;
    ensure!(cluster.all_containers().await? == before, "a container was touched during the recovery");
    ensure!(finish(&cluster).await?.len() == 3);
    ensure!(finish(&cluster).await?.is_empty(), "a repeat changes nothing");
    ensure!(!cluster.client.status(0).await?.recovery_open);

    // Once the masters have started another instance, they have reconciled all services.
    cluster.client.scale("web", 4).await?;
    cluster.ready("web", 4).await?;
    cluster.ready("new", 1).await?;
    let after = cluster.all_containers().await?;
    ensure!(after.len() == before.len() + 1, "{after:?}");
    ensure!(before.iter().all(|container| after.contains(container)), "{before:?}, then {after:?}");
    cluster.stop().await
}
