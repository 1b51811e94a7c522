//! Tests deployments of a whole stack with real Docker, under traffic.
//!
//! Invariant tested throughout: no request fails.

use std::{fs, time::Duration};

use anyhow::{Result, ensure};
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    traffic::{Traffic, TrafficShape},
    wait,
};

/// A stack whose only service publishes port 8080.
fn stack(service: &str, port: u16, command: &str) -> String {
    format!(
        "services:
  {service}:
    image: skein-sample:v1
    command: [{command}]
    environment: {{ PORT: {port} }}
    ports: ['8080:{port}']
    healthcheck: {{ test: [CMD, /skein-sample, --healthcheck], interval: 1s }}
    deploy: {{ update_config: {{ order: start-first, monitor: 1s }} }}"
    )
}

const SERVICES: u16 = 20;

/// Every release after the first exits before it listens, at another moment and with its own exit code.
fn release(round: u16) -> String {
    let service = |number: u16| {
        let delay = (number * 37 + round * 11) % 500;
        let crash = format!(
            "SAMPLE_START_AFTER_MS: 600000, SAMPLE_EXIT_AFTER_MS: {delay}, SAMPLE_EXIT_CODE: {}",
            10 + round
        );
        format!(
            "  web{number}:
    image: skein-sample:v1
    environment: {{ {} }}
    ports: ['{}:8080']
    healthcheck: {{ disable: true }}
    deploy: {{ restart_policy: {{ delay: 5m }}, update_config: {{ failure_action: pause }} }}
",
            if round == 0 { "" } else { &crash },
            8100 + number
        )
    };
    format!(
        "x-skein: {{ availability: high }}\nservices:\n{}",
        (0..SERVICES).map(service).collect::<String>()
    )
}

/// The concurrent starts keep the machine busy, so that Docker notices each exit late.
pub async fn two_hundred_crashing_releases_never_stop_the_old_version() -> Result<()> {
    let cluster = Deployment::start(1, 1, &DeploymentSetup::default()).await?;
    cluster.deploy("shop", &release(0)).await?;
    let old = cluster.containers().await?;
    ensure!(old.len() == usize::from(SERVICES));
    for round in 1..=200 / SERVICES {
        fs::write(cluster.directory().join("shop.yaml"), release(round))?;
        cluster.skein(&["stack", "deploy", "-c", "shop.yaml", "shop", "--detach"]).await?;
        let cause = format!("exit code {}", 10 + round);
        for service in (0..SERVICES).map(|number| format!("shop_web{number}")) {
            wait::until(&format!("{service} shows {cause}"), Duration::from_mins(2), async || {
                let table = cluster.skein(&["service", "ps", "--all", &service]).await;
                let table = table.map_err(|error| format!("{error:#}"))?;
                wait::expect(table.contains(&cause), || table.clone())
            })
            .await?;
        }
    }
    // The stop of a replaced container follows its drain.
    wait::throughout("the old containers run", Duration::from_secs(10), async || {
        let running = cluster.containers().await.map_err(|error| format!("{error:#}"))?;
        let stopped = old.iter().find(|old| running.iter().all(|one| one.id != old.id));
        stopped.map_or(Ok(()), |old| Err(format!("{} has stopped", old.name)))
    })
    .await?;
    cluster.machines.passed();
    Ok(())
}

pub async fn traffic_follows_deployments_and_their_rollbacks() -> Result<()> {
    let cluster = Deployment::start(1, 2, &DeploymentSetup::default()).await?;
    let deploy = async |text: String| {
        fs::write(cluster.directory().join("shop.yaml"), text)?;
        let line = "stack deploy -c shop.yaml shop --prune --rollback-on-failure --wait-monitor 1s";
        cluster.skein(&Vec::from_iter(line.split(' '))).await
    };
    deploy(stack("blue", 80, "")).await?;
    let shape = TrafficShape { kept: 0, per_second: 0, fresh_per_second: 100 };
    let traffic = Traffic::start(&cluster.published(8080).await?, shape);
    deploy(stack("blue", 81, "")).await?;
    deploy(stack("green", 82, "")).await?;
    let failed = deploy(stack("red", 82, "--no-such-flag")).await.err().map(|error| format!("{error:#}"));
    let failed = failed.unwrap_or_default();
    ensure!(failed.contains("exit status: 2") && failed.contains("--no-such-flag"), "{failed}");
    let services = async || cluster.skein(&["service", "ls", "-o", "name"]).await;
    ensure!(services().await? == "shop_green\n");
    cluster.skein(&["stack", "rollback", "shop"]).await?;
    ensure!(services().await? == "shop_blue\n");
    let requests = traffic.stop().await;
    ensure!(requests.failed == 0, "of {} requests: {:#?}", requests.answered, requests.reasons);

    let history = cluster.skein(&["stack", "history", "shop"]).await?;
    ensure!(history.lines().count() == 7 && history.contains("rolled back"), "{history}");
    let unchanged = deploy(cluster.skein(&["stack", "export", "shop"]).await?).await?;
    ensure!(unchanged == "shop_blue unchanged\n", "{unchanged}");
    cluster.skein(&["stack", "diff", "shop"]).await?;
    cluster.skein(&["stack", "logs", "shop"]).await?;

    // Without an order or a check, only the key protects the requests.
    let highly_available = |command: &str, version: u32| {
        format!(
            "x-skein: {{ availability: high }}
services:
  blue:
    image: skein-sample:v1
    command: [{command}]
    environment: {{ PORT: 81, RELEASE: {version} }}
    ports: ['8080:81']
    healthcheck: {{ disable: true }}"
        )
    };
    let shape = TrafficShape { kept: 0, per_second: 0, fresh_per_second: 100 };
    let traffic = Traffic::start(&cluster.published(8080).await?, shape);
    deploy(highly_available("", 1)).await?;
    ensure!(deploy(highly_available("--no-such-flag", 2)).await.is_err());
    let requests = traffic.stop().await;
    ensure!(requests.failed == 0, "of {} requests: {:#?}", requests.answered, requests.reasons);
    let exported = cluster.skein(&["stack", "export", "shop"]).await?;
    ensure!(exported.contains("availability"), "{exported}");
    cluster.skein(&["stack", "rm", "shop"]).await?;
    cluster.finish(&[]).await
}
