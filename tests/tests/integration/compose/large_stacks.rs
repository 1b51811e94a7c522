//! Tests the stacks that exceed the size of one deployment, against a master with a cluster key and without nodes.

use std::{fs, time::Duration};

use anyhow::{Context as _, Result, ensure};
use skein_master::server::{Master, MasterConfig, MasterHandle, joining::KeySource};
use skein_proto::MAX_DEPLOYMENT_BYTES;
use skein_tests::{process, wait};
use tempfile::TempDir;

const DEPLOY: &str = "stack deploy -c compose.yaml shop --resolve-image never";
const IDLE: &str = "image: 'a:1', deploy: { replicas: 0 }";
const FILE_BYTES: usize = 500_000;
/// One more than fits.
const FILES: usize = MAX_DEPLOYMENT_BYTES / FILE_BYTES + 1;

struct SecuredMaster {
    master: MasterHandle,
    directory: TempDir,
}

impl SecuredMaster {
    async fn start() -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let mut config = MasterConfig::new("m1", directory.path().join("data"));
        config.socket = Some(directory.path().join("m1.sock"));
        config.cluster_key = KeySource { create: true, ..KeySource::default() };
        let bound = Master::bind(config).await?;
        let masters = vec![("m1".to_owned(), bound.cluster_address().to_string())];
        let master = bound.with_initial_masters(masters).start().await?;
        let started = Self { master, directory };
        wait::until("the master serves", Duration::from_secs(30), async || {
            started.exits("secret ls", 0).await.map_err(|error| error.to_string())
        })
        .await?;
        Ok(started)
    }

    /// Returns the output followed by the errors.
    async fn exits(&self, line: &str, code: i32) -> Result<String> {
        let socket = format!("unix:{}", self.directory.path().join("m1.sock").display());
        let words = Vec::from_iter(line.split(' '));
        let output =
            process::run("skein", &words, &[("SKEIN_MASTERS", socket.as_str())], self.directory.path())
                .await?;
        let all = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(output.status.code() == Some(code), "{line}: {}\n{all}", output.status);
        Ok(all)
    }

    fn write(&self, name: &str, content: &str) -> Result<()> {
        Ok(fs::write(self.directory.path().join(name), content)?)
    }

    /// `web` mounts a config and secrets that are too large together. `s0` is the largest secret.
    fn write_large_stack(&self, version: &str, other_services: &str) -> Result<()> {
        self.write("largest", &version.repeat(FILE_BYTES + 1))?;
        self.write("large", &"x".repeat(FILE_BYTES))?;
        let keys = Vec::from_iter((0..FILES).map(|number| format!("s{number}")));
        let others = Vec::from_iter(keys[1..].iter().map(|key| format!("{key}: {{ file: large }}")));
        let (keys, others) = (keys.join(", "), others.join(", "));
        let file = format!(
            "services: {{ web: {{ {IDLE}, configs: [site], secrets: [{keys}] }}, {other_services} }}
configs: {{ site: {{ file: large }}, lost: {{ external: true }} }}
secrets: {{ s0: {{ file: largest }}, {others} }}"
        );
        self.write("compose.yaml", &file)
    }

    /// Services that have `count` times [`FILE_BYTES`] of variables, which the stored file repeats.
    fn write_large_specs(&self, count: usize) -> Result<()> {
        let value = "x".repeat(FILE_BYTES / 5);
        let services = Vec::from_iter((0..count * 5).map(|number| format!("w{number}: *a")));
        let services = services.join(", ");
        self.write(
            "compose.yaml",
            &format!("x-a: &a {{ {IDLE}, environment: {{ A: {value} }} }}\nservices: {{ {services} }}"),
        )
    }

    fn version_of_largest(&self) -> Option<u64> {
        Some(self.master.store().snapshot().access().secrets.get("shop_s0")?.newest()?.number)
    }

    fn uses_latest(&self, service: &str) -> Result<bool> {
        let state = self.master.store().snapshot();
        let latest = state.access().secrets["shop_s0"].newest().context("no version")?.id;
        Ok(state.service_by_name(service).context("no service")?.spec.uses_config(latest))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_stack_sends_ahead_what_does_not_fit_and_is_one_deployment() -> Result<()> {
    let cluster = SecuredMaster::start().await?;
    cluster.write_large_stack("1", &format!("other: {{ {IDLE}, secrets: [s0] }}"))?;
    let planned = cluster.exits("plan -f compose.yaml --name shop", 1).await?;
    assert!(planned.contains("2 to create"), "{planned}");
    let planned = cluster.exits(&format!("{DEPLOY} --dry-run"), 0).await?;
    assert!(planned.contains("secret shop_s0 would be created"), "{planned}");
    let state = cluster.master.store().snapshot();
    assert!(state.access().secrets.is_empty() && state.configs().next().is_none());

    cluster.exits(&format!("{DEPLOY} --rollback-on-failure"), 0).await?;
    let state = cluster.master.store().snapshot();
    assert_eq!(state.deployments("shop").len(), 1);
    let ahead = state.access().secrets.values().filter(|one| !one.is_deployed()).map(|one| one.name.as_str());
    assert_eq!((Vec::from_iter(ahead), state.access().secrets.len()), (vec!["shop_s0"], FILES));
    cluster.exits("plan -f compose.yaml --name shop", 0).await?;

    cluster.write_large_stack("2", &format!("broken: {{ {IDLE}, configs: [lost] }}"))?;
    cluster.exits(DEPLOY, 64).await?;
    assert_eq!(cluster.version_of_largest(), Some(1), "a rejected deployment sends nothing ahead");

    cluster.write_large_stack("2", "")?;
    let printed = cluster.exits(DEPLOY, 0).await?;
    assert!(printed.contains("shop_web updated") && printed.contains("a rollback keeps"), "{printed}");
    assert_eq!(cluster.version_of_largest(), Some(2));
    assert!(cluster.uses_latest("shop_web")? && cluster.uses_latest("shop_other")?);
    cluster.master.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_specs_of_a_stack_must_fit() -> Result<()> {
    let cluster = SecuredMaster::start().await?;
    cluster.write_large_specs(FILES)?;
    let printed = cluster.exits(DEPLOY, 1).await?;
    assert!(printed.contains("the limit of a deployment is 12"), "{printed}");
    assert!(cluster.master.store().snapshot().services().next().is_none());

    cluster.write_large_specs(FILES / 2 + 1)?;
    let printed = cluster.exits(&format!("{DEPLOY} --detach"), 0).await?;
    assert!(printed.contains("no room for the Compose file"), "{printed}");
    assert_eq!(cluster.master.store().snapshot().deployments("shop").len(), 1);
    cluster.master.stop().await;
    Ok(())
}
