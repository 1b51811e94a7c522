//! Tests with real Docker that services find each other by name. Containers use the name server and the virtual
//! addresses of their nodes, which also work without masters and after agents restart without them.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context as _, Result, ensure};
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    http,
    process::warnings,
    wait,
};

const LIMIT: Duration = Duration::from_secs(40);
/// Time until an address is removed after its name. Too short to check with `docker exec`.
const SOON: Duration = Duration::from_secs(2);
/// No service declares a port, except the one whose port a container in host mode also uses.
const UNDECLARED: &str = "services:
  asker: { image: 'skein-sample:v1' }
  db: { image: 'skein-sample:v1' }
  busy: { image: 'skein-sample:v1', environment: { PORT: '8096' }, expose: ['8096'] }
";
const HOST_MODE: &str = "services:
  bound:
    image: skein-sample:v1
    ports: [{ target: 8080, published: 8096, mode: host }]
";

/// Runs the sample as a client in a container of this service. Returns whether it succeeded, and its output.
async fn run(cluster: &Deployment, service: &str, words: &[&str]) -> Result<(bool, String)> {
    let all = cluster.containers().await?;
    let container = all.iter().find(|one| one.label("io.skein.service-name") == service);
    let container = container.with_context(|| format!("a container of {service}"))?;
    let command = format!("docker exec {} /skein-sample {}", container.id, words.join(" "));
    let output = cluster.node(&container.machine)?.output(&command).await?;
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    Ok((output.status.success(), printed + &String::from_utf8_lossy(&output.stderr)))
}

async fn resolve(cluster: &Deployment, name: &str) -> Result<String> {
    Ok(run(cluster, "names_asker", &["resolve", name]).await?.1.trim().to_owned())
}

/// Sends `count` requests, which must all succeed, and returns the host names that responded.
async fn answered(cluster: &Deployment, url: &str, count: usize) -> Result<BTreeSet<String>> {
    let mut seen = BTreeSet::new();
    for _ in 0..count {
        let (is_well, printed) = run(cluster, "names_asker", &["get", url]).await?;
        ensure!(is_well, "{url}: {printed}");
        let who: serde_json::Value = serde_json::from_str(&printed).context(printed)?;
        seen.insert(who["hostname"].to_string());
    }
    Ok(seen)
}

pub async fn service_discovery_survives_instance_churn_and_master_outage(
    setup: DeploymentSetup,
) -> Result<()> {
    let cluster = Deployment::start(3, 2, &setup).await?;
    let file = cluster.example("names.yaml", "v1")?;
    cluster.skein(&["stack", "deploy", "-c", &file, "names"]).await?;
    cluster.ready("names_asker", 2, LIMIT).await?;
    cluster.ready("names_web", 2, LIMIT).await?;
    let address = cluster.client.service("names_web").await?.virtual_address;
    ensure!(address.starts_with("10.254."), "{address:?}");
    let shown = cluster.skein(&["service", "inspect", "names_web"]).await?;
    ensure!(shown.contains(&address), "{shown}");
    for name in ["web", "WEB", "web.names", "names_web", "www", "www.names"] {
        let told = resolve(&cluster, name).await?;
        ensure!(told.contains(&address), "{name}: {told}, not {address}");
    }
    wait::until("both instances answer by name", LIMIT, async || {
        let seen = answered(&cluster, "http://web:8080/", 6).await.map_err(|error| format!("{error:#}"))?;
        wait::expect(seen.len() == 2, || format!("{seen:?}"))
    })
    .await?;
    let (is_well, ports) = run(&cluster, "names_asker", &["resolve", "web", "srv"]).await?;
    ensure!(is_well && ports.contains("8080"), "{ports}");
    let (is_well, tasks) = run(&cluster, "names_asker", &["resolve", "tasks.web", "srv"]).await?;
    ensure!(is_well && tasks.matches("tasks.web").count() >= 2, "{tasks}");

    cluster.skein(&["service", "scale", "names_web=3"]).await?;
    cluster.ready("names_web", 3, LIMIT).await?;
    wait::until("the third answers too", LIMIT, async || {
        let seen = answered(&cluster, "http://web:8080/", 6).await.map_err(|error| format!("{error:#}"))?;
        wait::expect(seen.len() == 3, || format!("{seen:?}"))
    })
    .await?;
    ensure!(resolve(&cluster, "web").await?.contains(&address), "the address stays");

    for master in &cluster.masters {
        master.kill().await?;
    }
    answered(&cluster, "http://web:8080/", 6).await?;
    ensure!(resolve(&cluster, "nobody").await?.contains("NXDOMAIN"), "also without masters");
    // Restarted agents receive nothing from the masters.
    for agent in &cluster.agents {
        agent.stop().await?;
        agent.start().await?;
    }
    wait::until("names are there again without masters", LIMIT, async || {
        let seen = answered(&cluster, "http://web:8080/", 1).await.map_err(|error| format!("{error:#}"))?;
        wait::expect(seen.len() == 1, || format!("{seen:?}"))
    })
    .await?;
    answered(&cluster, "http://web:8080/", 6).await?;
    for master in &cluster.masters {
        master.start().await?;
    }
    cluster.all_nodes_ready().await?;

    cluster.skein(&["service", "rm", "names_web"]).await?;
    wait::until("the name is gone", LIMIT, async || {
        let told = resolve(&cluster, "web").await.map_err(|error| format!("{error:#}"))?;
        wait::expect(told.contains("NXDOMAIN"), || told.clone())
    })
    .await?;
    for agent in &cluster.agents {
        wait::until("the address is gone from the node", SOON, async || {
            let addresses = agent.machine.run("ip address").await.map_err(|error| format!("{error:#}"))?;
            wait::expect(!addresses.contains(&format!("inet {address}/")), || addresses)
        })
        .await?;
    }
    cluster.skein(&["stack", "rm", "names"]).await?;
    cluster.no_containers(LIMIT).await?;
    cluster.finish(&[warnings::STOPPED_MASTERS]).await
}

async fn answers(cluster: &Deployment, what: &str) -> Result<()> {
    wait::until(what, LIMIT, async || {
        answered(cluster, "http://db:8080/", 1).await.map_err(|error| format!("{error:#}"))
    })
    .await?;
    Ok(())
}

pub async fn exposed_ports_stay_reachable_by_name_after_restart_without_masters(
    setup: DeploymentSetup,
) -> Result<()> {
    let cluster = Deployment::start(1, 1, &setup).await?;
    cluster.deploy("names", UNDECLARED).await?;
    for service in ["names_asker", "names_db", "names_busy"] {
        cluster.ready(service, 1, LIMIT).await?;
    }
    answers(&cluster, "a port that nobody declared answers").await?;
    let shown = cluster.skein(&["balance", "names_db"]).await?;
    ensure!(shown.contains("8080"), "{shown}");
    // The node's port leads to the service in host mode, and the name `busy` to the other service.
    cluster.deploy("edge", HOST_MODE).await?;
    cluster.ready("edge_bound", 1, LIMIT).await?;
    wait::until("the node's port answers", LIMIT, async || {
        http::get(&format!("{}:8096", cluster.ingresses()[0]), "/")
            .await
            .map_err(|error| format!("{error:#}"))
    })
    .await?;
    let who = answered(&cluster, "http://busy:8096/", 1).await?;
    ensure!(who.iter().all(|who| who.contains("busy")), "{who:?}");

    for master in &cluster.masters {
        master.kill().await?;
    }
    let all = cluster.containers().await?;
    let db =
        all.iter().find(|one| one.label("io.skein.service-name") == "names_db").context("a container")?;
    cluster.kill_container(db).await?;
    answers(&cluster, "the next attempt answers without masters").await?;
    for master in &cluster.masters {
        master.start().await?;
    }
    cluster.all_nodes_ready().await?;
    for stack in ["edge", "names"] {
        cluster.skein(&["stack", "rm", stack]).await?;
    }
    cluster.no_containers(LIMIT).await?;
    cluster.finish(&[warnings::STOPPED_MASTERS]).await
}
