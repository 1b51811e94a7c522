//! Tests that the CLI and the masters prepare the same deployment from the same files.

use std::{fs, time::Duration};

use anyhow::{Context as _, Result};
use skein_common::{
    placement::{Affinity, AffinityKind, TopologyKey},
    service::ServiceSpec,
};
use skein_proto::v1::{
    DeployStackRequest, ReadComposeRequest, console_service_client::ConsoleServiceClient,
    stack_service_client::StackServiceClient,
};
use skein_tests::wait;

use super::Shop;

const APP: &str = "shop_app";
const APPLY: &str = "apply -f compose.yaml --name shop --detach";

impl Shop {
    async fn spec(&self, service: &str) -> Result<ServiceSpec> {
        Ok(self.cluster.client.service(service).await?.spec.context("no spec")?.try_into()?)
    }

    /// Gives `app` the spec that version 0.4 read from the same files, and waits until it runs.
    async fn rewrite_app(&self, change: impl FnOnce(&mut ServiceSpec)) -> Result<()> {
        let mut spec = self.spec(APP).await?;
        change(&mut spec);
        self.cluster.client.apply(&spec).await?;
        wait::until("app runs its new spec", Duration::from_secs(60), async || {
            let service = self.cluster.client.service(APP).await.map_err(|error| error.to_string())?;
            let status = service.status.unwrap_or_default();
            wait::expect(status.updated == 1, || format!("{status:?}"))
        })
        .await
    }

    /// The first of `names` is the Compose file.
    pub(super) fn upload(&self, names: &[&str]) -> Result<ReadComposeRequest> {
        let mut upload = ReadComposeRequest {
            stack: "shop".to_owned(),
            compose_files: vec![names[0].to_owned()],
            ..Default::default()
        };
        for name in names {
            upload.files.insert((*name).to_owned(), fs::read(self.directory.path().join(name))?.into());
        }
        Ok(upload)
    }

    /// The upload is only validated, so that both paths start from the same state.
    async fn assert_both_paths_give_equal_specs(&self, names: &[&str]) -> Result<()> {
        let request = DeployStackRequest {
            compose: Some(self.upload(names)?),
            validate_only: true,
            include_services: true,
            ..Default::default()
        };
        let mut stacks = StackServiceClient::new(self.cluster.client.master(0));
        let planned = stacks.deploy_stack(request).await?.into_inner().services;
        assert!(!planned.is_empty());
        self.succeeds(APPLY).await?;
        for service in planned {
            let uploaded = ServiceSpec::try_from(service.spec.context("no spec")?)?;
            assert_eq!(uploaded, self.spec(&uploaded.name).await?, "the upload (left) differs from the CLI");
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upload_and_the_cli_keep_the_mode_of_a_running_script() -> Result<()> {
    let shop = Shop::up("app: { image: 'a:1' }").await?;
    let file = "configs: { run: { file: run.sh } }\nservices: { app: { image: 'a:1', configs: [run] } }";
    fs::write(shop.directory.path().join("compose.yaml"), file)?;
    fs::write(shop.directory.path().join("run.sh"), "#!/bin/sh\n")?;
    shop.succeeds("compose up -d").await?;
    assert_eq!(shop.spec(APP).await?.container.configs[0].mode, Some(0o555));
    shop.rewrite_app(|spec| spec.container.configs[0].mode = None).await?;

    shop.assert_both_paths_give_equal_specs(&["compose.yaml", "run.sh"]).await?;
    assert_eq!(shop.spec(APP).await?.container.configs[0].mode, None);
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upload_and_the_cli_keep_the_affinity_of_volumes_from() -> Result<()> {
    let (shop, volumes) = (Shop::up("data: { image: 'a:1' }").await?, tempfile::tempdir()?);
    shop.cluster.engine("n1")?.keep_volumes_in(volumes.path());
    shop.write("data: { image: 'a:1', volumes: [/v] }, app: { image: 'a:1', volumes_from: [data] }")?;
    shop.succeeds("compose up -d").await?;
    let affinity = Affinity {
        service: "shop_data".to_owned(),
        key: TopologyKey::Node,
        direction: AffinityKind::Near,
        weight: None,
    };
    shop.rewrite_app(|spec| spec.placement.affinities.push(affinity.clone())).await?;

    shop.assert_both_paths_give_equal_specs(&["compose.yaml"]).await?;
    assert_eq!(shop.spec(APP).await?.placement.affinities, [affinity]);
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upload_and_the_cli_warn_of_a_reinterpreted_command() -> Result<()> {
    const WARNING: &str = "now includes the words from # on";
    let shop = Shop::up("app: { image: 'a:1', command: 'notify #ops' }").await?;
    shop.rewrite_app(|spec| spec.container.command.truncate(1)).await?;

    let mut console = ConsoleServiceClient::new(shop.cluster.client.master(0));
    let findings = console.read_compose(shop.upload(&["compose.yaml"])?).await?.into_inner().findings;
    assert!(findings.iter().any(|one| !one.is_error && one.message.contains(WARNING)), "{findings:?}");
    let printed = String::from_utf8(shop.output(APPLY).await?.stderr)?;
    assert!(printed.contains(WARNING), "{printed}");
    shop.cluster.stop().await
}
