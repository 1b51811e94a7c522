//! Tests what the CLI shows about real containers that do not serve.

use std::{fs, time::Duration};

use anyhow::{Result, ensure};
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    wait,
};

const LIMIT: Duration = Duration::from_secs(90);

const SERVERS: &str = "
services:
  seed: { image: 'skein-sample:v1', command: exit 0 }
  site: { image: 'skein-sample:v1', ports: ['8080:8080'] }
  web: { image: 'skein-sample:v1', command: --port 3000, x-skein: { routes: [{ port: 81 }] } }
";
const CRASHING_DATABASE: &str = "
services:
  db: { image: 'skein-sample:v1', command: exit 1, restart: on-failure, healthcheck: { test: [CMD, /skein-sample, --healthcheck] } }
  app: { image: 'skein-sample:v1', depends_on: { db: { condition: service_healthy } } }
";

pub async fn dead_servers_and_crashing_dependencies_are_reported() -> Result<()> {
    let cluster = Deployment::start(1, 1, &DeploymentSetup::default()).await?;
    let up = async |project: &str, text: &str| {
        fs::write(cluster.directory().join("compose.yaml"), text)?;
        cluster.skein(&["compose", "-p", project, "up", "-d"]).await
    };
    up("shop", SERVERS).await?;
    let site = cluster.ready("shop_site", 1, LIMIT).await?;
    cluster.published(8080).await?;
    cluster.get_from(&site[0], "/exit?code=0").await?;
    shows(&cluster, &["shop_seed", " completed"]).await?;
    shows(&cluster, &["shop_site", " exited ", "exit code 0"]).await?;
    shows(&cluster, &["shop_web", " failing ", "port 81", "listens on port 3000"]).await?;
    up("shop", &SERVERS.replace("81", "3000")).await?;
    shows(&cluster, &["shop_site", " ready"]).await?;
    shows(&cluster, &["shop_web", " ready"]).await?;

    let error =
        up("wiki", CRASHING_DATABASE).await.err().map(|error| format!("{error:#}")).unwrap_or_default();
    ensure!(error.contains("wiki_db.1 keeps exiting") && error.contains("exit code 1"), "{error}");
    shows(&cluster, &["wiki_db", " failing "]).await?;
    shows(&cluster, &["wiki_app", " pending "]).await?;
    cluster.machines.passed();
    Ok(())
}

/// Waits until both the service's and its instance's row contain all these strings.
async fn shows(cluster: &Deployment, parts: &[&str]) -> Result<()> {
    for command in [&["service", "ls"][..], &["service", "ps", parts[0]]] {
        wait::until(&format!("{command:?} shows {parts:?}"), LIMIT, async || {
            let table = cluster.skein(command).await.map_err(|error| format!("{error:#}"))?;
            wait::expect(table.lines().any(|row| parts.iter().all(|part| row.contains(part))), || {
                table.clone()
            })
        })
        .await?;
    }
    Ok(())
}
