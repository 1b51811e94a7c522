//! Tests that the masters change modes, rerun services and restart dependents as a part of one deployment.

use std::time::Duration;

use anyhow::{Context as _, Result};
use skein_proto::v1::{
    DeployStackRequest, DeployedChange, RenewalOptions, SaveBackupRequest,
    backup_service_client::BackupServiceClient, stack_service_client::StackServiceClient,
};

use super::{Shop, wait_for};

impl Shop {
    /// The sorted names of the services that an upload of the file updates.
    async fn updated_by_upload(&self, request: DeployStackRequest) -> Result<Vec<String>> {
        let request = DeployStackRequest { compose: Some(self.upload(&["compose.yaml"])?), ..request };
        let mut stacks = StackServiceClient::new(self.cluster.client.master(0));
        let deployment =
            stacks.deploy_stack(request).await?.into_inner().deployment.context("no deployment")?;
        let updated = deployment.services.into_iter().filter(|one| one.change() == DeployedChange::Updated);
        let mut names: Vec<_> = updated.map(|one| one.name).collect();
        names.sort();
        Ok(names)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejected_deployment_does_not_remove_a_service_whose_mode_changes() -> Result<()> {
    const GLOBAL: &str = "{ image: 'a:1', deploy: { mode: global } }";
    let shop = Shop::up("db: { image: 'a:1' }, web: { image: 'a:1' }").await?;
    shop.succeeds("compose stop web").await?;
    let before = shop.cluster.client.service("shop_web").await?.id;
    shop.write(&format!("db: {GLOBAL}, web: {GLOBAL}"))?;
    shop.fails("compose up -d", "shop_db: spec.mode cannot be changed").await?;
    assert_eq!(shop.succeeds("compose --dry-run up -d web").await?, "shop_web would be recreated\n");
    assert_eq!(shop.cluster.client.service("shop_web").await?.id, before);

    assert_eq!(shop.succeeds("compose up -d web").await?, "shop_web being removed\nshop_web created\n");
    shop.cluster.containers_running(2).await?;
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upload_reruns_services_and_restarts_dependents_only_on_request() -> Result<()> {
    const DEPENDENTS: &str = "web: { image: 'a:1', depends_on: { db: { restart: true } } }, \
        edge: { image: 'a:1', depends_on: { web: { restart: true } } }, worker: { image: 'a:1', depends_on: [db] }";
    let shop = Shop::up(&format!("db: {{ image: 'a:1' }}, {DEPENDENTS}")).await?;
    shop.write(&format!("db: {{ image: 'a:1', command: new }}, seed: {{ image: 'a:1' }}, {DEPENDENTS}"))?;
    shop.cluster.engine("n1")?.set_faults(|faults| faults.exit_after = Some((Duration::from_secs(1), 0)));
    shop.succeeds("compose up seed").await?;

    let plain = DeployStackRequest { validate_only: true, ..Default::default() };
    assert_eq!(shop.updated_by_upload(plain).await?, ["shop_db"]);
    let renewal = Some(RenewalOptions { rerun_exited: true, restart_dependents: true, ..Default::default() });
    let request = DeployStackRequest { renewal, request_id: "release".to_owned(), ..Default::default() };
    for attempt in ["first attempt", "retry"] {
        let updated = shop.updated_by_upload(request.clone()).await?;
        assert_eq!(updated, ["shop_db", "shop_edge", "shop_seed", "shop_web"], "{attempt}");
    }
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mode_change_stops_a_container_that_never_starts_only_for_a_valid_deployment() -> Result<()> {
    const WEB: &str = "web: { image: 'a:1', depends_on: { db: { restart: true } } }";
    let shop = Shop::up(&format!("db: {{ image: 'a:1' }}, {WEB}")).await?;
    let (engine, others) = (shop.cluster.engine("n1")?, format!("seed: {{ image: 'a:1' }}, {WEB}"));
    shop.write(&format!("db: {{ image: 'a:1' }}, probe: {{ image: 'missing:1' }}, {others}"))?;
    engine.set_faults(|faults| faults.exit_after = Some((Duration::from_secs(1), 0)));
    shop.succeeds("compose up seed").await?;
    engine.remove_image("missing:1");
    engine.set_faults(|faults| (faults.exit_after, faults.pull) = (None, Some("no such host".to_owned())));
    shop.succeeds("apply -f compose.yaml --name shop --detach --resolve-image never").await?;
    wait_for(&shop, "{{.Service}}={{.State}}", "probe=created").await?;

    let probe = "probe: { image: 'a:1', deploy: { mode: global } }";
    shop.write(&format!("db: {{ image: 'a:1', deploy: {{ mode: global }} }}, {probe}, {others}"))?;
    shop.fails("compose up -d", "shop_db: spec.mode cannot be changed").await?;
    shop.write(&format!("db: {{ image: 'a:1', command: new }}, {probe}, {others}"))?;
    assert!(shop.succeeds("compose --dry-run up -d").await?.contains("shop_probe would be recreated"));
    let untouched = shop.cluster.client.service("shop_probe").await?;
    assert!(!untouched.stopped && !untouched.deleting);

    let printed = shop.succeeds("compose up -d").await?;
    for change in ["probe being removed", "probe created", "seed updated", "web updated"] {
        assert!(printed.contains(change), "{printed}");
    }
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mode_change_during_a_recovery_is_rejected_without_touching_the_service() -> Result<()> {
    let mut shop = Shop::up("db: { image: 'a:1' }, probe: { image: 'a:1', scale: 0 }").await?;
    let mut backups = BackupServiceClient::new(shop.cluster.client.master(0));
    let (mut parts, mut backup) =
        (backups.save_backup(SaveBackupRequest::default()).await?.into_inner(), Vec::new());
    while let Some(part) = parts.message().await? {
        backup.extend_from_slice(&part.content);
    }
    shop.cluster.restore_master(0, &backup).await?;
    shop.cluster.leader().await?;
    shop.write("db: { image: 'a:1' }, probe: { image: 'a:1', deploy: { mode: global } }")?;
    shop.fails("compose up -d", "run skein recovery finish first").await?;
    let untouched = shop.cluster.client.service("shop_probe").await?;
    assert!(!untouched.stopped && !untouched.deleting);
    shop.cluster.stop().await
}
