//! Upgrades a cluster, and switches it to routed networks and back, with requests from outside and between services.
//!
//! Invariant: every failed request is a breach. As the manual advises, a node is taken out of the rotation of external
//! clients while its agent is upgraded. The clients inside the cluster start after that.

use std::{fs, path::Path, time::Instant};

use anyhow::{Result, ensure};

use super::{LIMIT, PORT, SHAPE, UPGRADE_DELAY, UpgradeReport, UpgradeStep, restart};
use crate::{
    deployment::{Deployment, DeploymentSetup},
    machines::{BINARIES, SHARED},
    traffic::{OUTAGE_TIMEOUT, Traffic},
    wait,
};

/// Both stacks join this network before the last step.
const COMMON_NETWORK: &str = "networks: { default: { name: common } }";
/// The file in which the clients inside the cluster record each result.
const RESULTS: &str = "results";

/// Only its image declares the port of `plain`.
fn server(networks: &str) -> String {
    format!(
        "services:
  web:
    image: skein-sample:v1
    ports: ['{PORT}:8080']
    deploy: {{ replicas: 3, update_config: {{ order: start-first, monitor: 1s }} }}
    x-skein: {{ balance: {{ mode: http }} }}
  plain:
    image: skein-sample:v1
    deploy: {{ replicas: 2, update_config: {{ order: start-first, monitor: 1s }} }}
{networks}"
    )
}

/// The sample image has no shell, so the client mounts that of its node.
fn client(networks: &str) -> String {
    format!(
        "services:
  client:
    image: skein-sample:v1
    init: true
    user: '0'
    healthcheck: {{ disable: true }}
    entrypoint: [/usr/bin/sh, -c]
    command:
      - while sleep 0.1; do for to in web plain; do
        reply=$$(/skein-sample get http://$$to.shop:8080 2>&1) && echo ok || echo $$(date +%T) $$to $$reply;
        done; done >>/out/{RESULTS}
    volumes: ['{SHARED}:/out', '/usr:/usr:ro', '/lib:/lib:ro', '/lib64:/lib64:ro']
    deploy: {{ replicas: 2, update_config: {{ order: start-first, monitor: 1s, delay: 10s }} }}
{networks}"
    )
}

struct SwitchRun<'a> {
    cluster: &'a Deployment,
    report: UpgradeReport,
    /// The lines of [`RESULTS`] that are in the report.
    counted: usize,
}

/// Runs the test. `earlier` is the directory with the binaries of the earlier version.
///
/// # Errors
/// When a step does not complete. Failed requests are in the report.
pub async fn run(earlier: &Path) -> Result<UpgradeReport> {
    let setup =
        DeploymentSetup { earlier: Some(earlier.to_owned()), ..DeploymentSetup::plaintext_with_host_ports() };
    let cluster = &Deployment::start(1, 3, &setup).await?;
    cluster.deploy("shop", &server("")).await?;
    let mut run = SwitchRun { cluster, report: UpgradeReport::default(), counted: 0 };
    let edges = run.upgrade().await?;

    // The third node is off during the switch, and follows when it returns.
    let (absent, present) = (&cluster.agents[2].machine, &edges[..2]);
    absent.run("sync").await?;
    absent.power_off().await?;
    cluster.node_down("n3").await?;
    cluster.deploy("probe", &client("")).await?;
    let switch =
        async |mode| cluster.skein(&["network", "switch", mode, "--wait-timeout", "4m"]).await.map(drop);
    for mode in ["prepared", "shared"] {
        run.step(mode, present, switch(mode)).await?;
    }
    let join = async {
        wait::until("the dependency between the stacks is reported", LIMIT, async || {
            let report = cluster.skein(&["doctor"]).await.unwrap_or_else(|error| error.to_string());
            wait::expect(report.contains("probe_client uses shop_"), || report.clone())
        })
        .await?;
        ensure!(switch("routed").await.is_err(), "isolation would break the clients");
        cluster.deploy("shop", &server(COMMON_NETWORK)).await?;
        cluster.deploy("probe", &client(COMMON_NETWORK)).await
    };
    run.step("common network", present, join).await?;
    run.step("routed", present, switch("routed")).await?;
    let rejoin = async {
        absent.boot().await?;
        cluster.all_nodes_ready().await?;
        cluster.published(PORT).await.map(drop)
    };
    run.step("n3 returns", present, rejoin).await?;
    run.check_addresses(true).await?;
    run.step("back to host-ports", &edges, switch("host-ports")).await?;
    run.check_addresses(false).await?;
    ensure!(run.counted > 0, "the clients inside the cluster have not run");
    if run.report.is_clean() {
        cluster.machines.passed();
    }
    Ok(run.report)
}

impl SwitchRun<'_> {
    /// Returns the published port of each node.
    async fn upgrade(&mut self) -> Result<Vec<String>> {
        let cluster = self.cluster;
        let (edges, containers) = (cluster.published(PORT).await?, cluster.containers().await?);
        cluster.masters[0].set("upgrade-delay", UPGRADE_DELAY)?;
        self.step("up: m1", &edges, restart(&cluster.masters[0], "up", BINARIES)).await?;
        for (index, agent) in cluster.agents.iter().enumerate() {
            let others = [&edges[..index], &edges[index + 1..]].concat();
            self.step(&format!("up: {}", agent.name()), &others, restart(agent, "up", BINARIES)).await?;
            cluster.published(PORT).await?;
        }
        cluster.check_untouched(&containers).await?;
        Ok(edges)
    }

    async fn step<T>(
        &mut self,
        name: &str,
        edges: &[String],
        action: impl Future<Output = Result<T>>,
    ) -> Result<()> {
        let (began, traffic) = (Instant::now(), Traffic::start_with_timeout(edges, SHAPE, OUTAGE_TIMEOUT));
        action.await?;
        // Nodes apply the last change after the command has returned.
        let enough = traffic.counts().answered + 4 * super::STEADY;
        wait::until("requests are served", LIMIT, async || {
            wait::expect(traffic.counts().answered >= enough, || format!("{:?}", traffic.counts().reasons))
        })
        .await?;
        let outside = traffic.stop().await;
        let results = fs::read_to_string(self.cluster.directory().join(RESULTS)).unwrap_or_default();
        let (ok, errors): (Vec<_>, Vec<_>) =
            results.lines().skip(self.counted).partition(|line| *line == "ok");
        self.counted += ok.len() + errors.len();
        let (answered, failed) = (outside.answered + ok.len(), outside.failed + errors.len());
        if failed > 0 {
            self.report.breaches.push(format!(
                "{name}: {:?} {:?}",
                outside.reasons,
                &errors[..errors.len().min(10)]
            ));
        }
        println!("{:>8.1?} {name}: {failed} failed", began.elapsed());
        self.report.steps.push(UpgradeStep {
            program: name.to_owned(),
            took: began.elapsed(),
            answered,
            failed,
            refused: 0,
        });
        Ok(())
    }

    async fn check_addresses(&self, expected: bool) -> Result<()> {
        for instance in self.cluster.ready("shop_web", 3, LIMIT).await? {
            ensure!(
                instance.address.is_empty() != expected,
                "{} has the address {:?}",
                instance.name,
                instance.address
            );
        }
        Ok(())
    }
}
