//! Tests that the CLI and the masters prepare the same deployment from the same files, whatever an earlier release
//! has made of them.

use std::{fs, time::Duration};

use anyhow::{Context as _, Result};
use skein_common::{
    placement::{Affinity, AffinityKind, TopologyKey},
    service::{OPEN_PORTS_LABEL, Protocol, REPLICA_PORTS_LABEL, ServiceSpec},
};
use skein_proto::v1::{
    ApplyServiceRequest, DeployStackRequest, ReadComposeRequest,
    service_service_client::ServiceServiceClient, stack_service_client::StackServiceClient,
};
use skein_tests::wait;

use super::Shop;

const APP: &str = "shop_app";
const PLAN: &str = "plan -f compose.yaml --name shop";

impl Shop {
    async fn spec(&self, service: &str) -> Result<ServiceSpec> {
        Ok(self.cluster.client.service(service).await?.spec.context("no spec")?.try_into()?)
    }

    /// Gives `app` the spec that an earlier release read from the same files, and waits until it runs.
    async fn rewrite_app(&self, change: impl FnOnce(&mut ServiceSpec)) -> Result<()> {
        let mut spec = self.spec(APP).await?;
        change(&mut spec);
        let etag = self.cluster.client.service(APP).await?.etag;
        let request = ApplyServiceRequest { spec: Some((&spec).into()), etag, ..Default::default() };
        ServiceServiceClient::new(self.cluster.client.master(0)).apply_service(request).await?;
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

    /// `change` turns the spec of `app` into the one that an earlier release has stored. Every plan must then name the
    /// `fields`, and both paths must restore the spec. Returns what `up` has printed to standard error.
    async fn assert_read_as_written(
        &self,
        names: &[&str],
        change: impl FnOnce(&mut ServiceSpec),
        fields: &[&str],
    ) -> Result<String> {
        let written = self.spec(APP).await?;
        self.rewrite_app(change).await?;
        let request = DeployStackRequest {
            compose: Some(self.upload(names)?),
            validate_only: true,
            include_services: true,
            ..Default::default()
        };
        let mut stacks = StackServiceClient::new(self.cluster.client.master(0));
        let planned = stacks.deploy_stack(request).await?.into_inner().services;
        let uploaded = planned.into_iter().filter_map(|one| one.spec).find(|spec| spec.name == APP);
        assert_eq!(ServiceSpec::try_from(uploaded.context("no spec")?)?, written, "the upload");

        let mut errors = String::new();
        for (line, code) in [(PLAN, 1), ("compose --dry-run up -d", 0), ("compose up -d", 0)] {
            assert_ne!(self.spec(APP).await?, written, "before {line}");
            let output = self.output(line).await?;
            errors = String::from_utf8(output.stderr)?;
            let all = String::from_utf8(output.stdout)? + &errors;
            assert_eq!(output.status.code(), Some(code), "{line}: {all}");
            assert!(fields.iter().all(|field| all.contains(field)), "{line}: {all}");
        }
        assert_eq!(self.spec(APP).await?, written, "the CLI");
        let again = String::from_utf8(self.output("compose up -d").await?.stderr)?;
        assert!(!again.contains("shop_app: this"), "{again}");
        Ok(errors)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_up_applies_the_keys_that_an_earlier_release_ignored() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }").await?;
    let file = "configs: { entry: { file: run.sh } }
services:
  db: { image: 'a:1' }
  app: { image: 'a:1', configs: [entry], pid: 'service:db', tmpfs: '/run:exec', command: 'notify #hunter2' }";
    fs::write(shop.directory.path().join("compose.yaml"), file)?;
    fs::write(shop.directory.path().join("run.sh"), "#!/bin/sh\n")?;
    shop.succeeds("compose up -d").await?;
    let earlier = |spec: &mut ServiceSpec| {
        spec.container.configs[0].mode = None;
        spec.container.command.truncate(1);
        spec.container.mounts[0].options.tmpfs_flags.clear();
        spec.container.change_options(|options| options.processes_of.clear());
        spec.placement.affinities.clear();
    };
    let fields = ["].mode", "container.command", "tmpfs_flags", "processes_of"];
    let printed = shop.assert_read_as_written(&["compose.yaml", "run.sh"], earlier, &fields).await?;
    assert!(
        printed.contains("shop_app: this replaces its instances") && !printed.contains("hunter2"),
        "{printed}"
    );
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_up_closes_the_ports_that_an_earlier_release_left_open() -> Result<()> {
    let ports = "'127.0.0.1:28471:1', '10.9.8.7:28472:2', '28473-28474:3'";
    let shop = Shop::up("db: { image: 'a:1' }").await?;
    shop.write(&format!("db: {{ image: 'a:1' }}, app: {{ image: 'a:1', ports: [{ports}] }}"))?;
    shop.succeeds("compose up -d").await?;
    assert_eq!(shop.spec(APP).await?.balance.address_of(Protocol::Tcp, 28472), Some([10, 9, 8, 7].into()));
    let earlier = |spec: &mut ServiceSpec| {
        spec.balance.set_addresses(Vec::new());
        spec.labels.remove(REPLICA_PORTS_LABEL);
        spec.labels.insert(OPEN_PORTS_LABEL.to_owned(), "28471".to_owned());
    };
    let fields = ["loopback_ports", "port_addresses", REPLICA_PORTS_LABEL];
    let printed = shop.assert_read_as_written(&["compose.yaml"], earlier, &fields).await?;
    for text in [
        "this keeps its instances",
        "limits port 28471/tcp to 127.0.0.1",
        "limits port 28472/tcp to 10.9.8.7",
    ] {
        assert!(printed.contains(text), "{printed}");
    }
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_up_drops_the_affinity_of_volumes_from_and_keeps_the_volume() -> Result<()> {
    let shop = Shop::up("data: { image: 'a:1' }").await?;
    shop.write("data: { image: 'a:1', volumes: [/v] }, app: { image: 'a:1', volumes_from: [data] }")?;
    shop.succeeds("compose up -d").await?;

    let affinity = Affinity {
        service: "shop_data".to_owned(),
        key: TopologyKey::Node,
        direction: AffinityKind::Near,
        weight: None,
    };
    let earlier = |spec: &mut ServiceSpec| spec.placement.affinities.push(affinity);
    shop.assert_read_as_written(&["compose.yaml"], earlier, &["placement"]).await?;
    let (app, data) =
        (shop.spec(APP).await?.container.mounts, shop.spec("shop_data").await?.container.mounts);
    assert!(!app[0].source.is_empty() && app[0].source == data[0].source, "{app:?} {data:?}");
    shop.cluster.stop().await
}
