//! Tests real masters, agents and containers through the command line, from the first deployment through every kind of
//! failure to the removal.
//!
//! Invariant tested throughout: a failure in the control plane affects no container, and no container with our label is
//! left at the end.

use std::{collections::BTreeSet, fs, time::Duration};

use anyhow::{Context as _, Result, ensure};
use skein_proto::v1::Instance;
use skein_tests::{
    client::{spec::SAMPLE_IMAGE, status::show_instances, watch::is_ready},
    deployment::{Deployment, DeploymentSetup},
    machines::docker::{InspectedContainer, MachineDocker},
    process::warnings,
    wait,
};

const LIMIT: Duration = Duration::from_secs(40);
const SERVICE: &str = "shop_web";
const COMPOSE: &str = r#"
services:
  web:
    image: skein-sample:v1
    environment:
      NAME: web
    ports:
      - target: 8080
    stop_grace_period: 2s
    deploy:
      replicas: 3
"#;

pub async fn a_cluster_survives_container_agent_master_and_node_failures() -> Result<()> {
    let options = DeploymentSetup { master: "node-down-after = '8s'", ..DeploymentSetup::default() };
    let cluster = Deployment::start(3, 3, &options).await?;
    let docker = cluster.node("n1")?.docker().await?;
    let foreign = foreign_containers(docker).await?;
    deploy_and_scale(&cluster).await?;
    kill_a_container(&cluster).await?;
    kill_an_agent(&cluster).await?;
    kill_the_leader(&cluster).await?;
    kill_all_masters(&cluster).await?;
    drain(&cluster).await?;
    lose_a_node(&cluster).await?;
    delete(&cluster).await?;
    for before in &foreign {
        let now = docker.inspect(&before.id).await?.context("a foreign container is gone")?;
        ensure!(before.is_untouched(&now), "a foreign container was touched: {now:?}");
    }
    cluster.finish(&[warnings::STOPPED_MASTERS]).await
}

/// Starts a container without our labels, one of another cluster, and one with only some of our labels.
async fn foreign_containers(docker: &MachineDocker) -> Result<Vec<InspectedContainer>> {
    let mut started = Vec::new();
    for (name, labels) in [
        ("plain", vec![]),
        ("other-cluster", vec![("io.skein.cluster", "0000000000001"), ("io.skein.node", "0000000000001")]),
        ("almost-ours", vec![("io.skein.service-name", SERVICE), ("io.skein.slot", "1")]),
    ] {
        let id = docker.run_foreign(name, SAMPLE_IMAGE, "bridge", &labels).await?;
        started.push(docker.inspect(&id).await?.context("just started")?);
    }
    Ok(started)
}

async fn deploy_and_scale(cluster: &Deployment) -> Result<()> {
    let file = cluster.directory().join("compose.yaml");
    fs::write(&file, COMPOSE)?;
    let file = file.to_str().context("a path in UTF-8")?;
    cluster.skein(&["stack", "deploy", "-c", file, "shop"]).await?;
    let instances = cluster.ready(SERVICE, 3, LIMIT).await?;
    let nodes: BTreeSet<_> = instances.iter().map(|instance| &instance.node_name).collect();
    ensure!(nodes.len() == 3, "spread over the nodes: {nodes:?}");
    everybody_answers(cluster, &instances).await?;

    let before = cluster.containers().await?;
    cluster.skein(&["service", "scale", &format!("{SERVICE}=5")]).await?;
    everybody_answers(cluster, &cluster.ready(SERVICE, 5, LIMIT).await?).await?;
    cluster.check_untouched(&before).await?;
    let listed: serde_json::Value =
        serde_json::from_str(&cluster.skein(&["service", "ps", SERVICE, "-o", "json"]).await?)?;
    ensure!(listed.as_array().is_some_and(|all| all.len() == 5), "{listed}");
    let shown = cluster.skein(&["service", "ls"]).await?;
    ensure!(shown.contains(SERVICE), "{shown}");
    read_logs(cluster, instances.first().context("an instance")?).await
}

/// The output of a container can be read through any master.
async fn read_logs(cluster: &Deployment, instance: &Instance) -> Result<()> {
    cluster.get_from(instance, "/log?line=a-goose-was-here").await?;
    wait::until("the line is in the logs", LIMIT, async || {
        let lines = cluster.skein(&["logs", SERVICE]).await.map_err(|error| format!("{error:#}"))?;
        wait::expect(lines.contains("a-goose-was-here"), || lines)
    })
    .await
}

/// Each instance responds on its own endpoint, from its own container.
async fn everybody_answers(cluster: &Deployment, instances: &[Instance]) -> Result<()> {
    let mut hosts = BTreeSet::new();
    for instance in instances {
        let answer = wait::until(&format!("{} answers", instance.name), LIMIT, async || {
            cluster.get_from(instance, "/").await.map_err(|error| format!("{error:#}"))
        })
        .await?;
        let answer: serde_json::Value = serde_json::from_str(&answer)?;
        ensure!(answer["name"] == "web", "{answer}");
        hosts.insert(answer["hostname"].to_string());
    }
    ensure!(hosts.len() == instances.len(), "{} endpoints, {hosts:?}", instances.len());
    Ok(())
}

/// Waits until the instance was restarted in place and is ready again.
async fn restarted(cluster: &Deployment, before: &Instance) -> Result<()> {
    let attempt = before.observed.as_ref().map_or(0, |observed| observed.attempt);
    wait::until(&format!("{} is restarted", before.name), LIMIT, async || {
        let instances = cluster.client.instances(SERVICE).await.map_err(|status| status.to_string())?;
        let now = instances.iter().find(|instance| instance.id == before.id).ok_or("replaced")?;
        let later = now.observed.as_ref().is_some_and(|observed| observed.attempt > attempt);
        wait::expect(later && is_ready(now), || show_instances(&instances))
    })
    .await
}

async fn kill_a_container(cluster: &Deployment) -> Result<()> {
    let instances = cluster.ready(SERVICE, 5, LIMIT).await?;
    let victim = instances.first().context("an instance")?;
    let container = cluster.container_of(victim).await?;
    let mut others = cluster.containers().await?;
    others.retain(|other| other.id != container.id);
    cluster.kill_container(&container).await?;
    restarted(cluster, victim).await?;
    everybody_answers(cluster, &cluster.ready(SERVICE, 5, LIMIT).await?).await?;
    cluster.check_untouched(&others).await
}

async fn kill_an_agent(cluster: &Deployment) -> Result<()> {
    let before = cluster.containers().await?;
    let ids = |instances: &[Instance]| -> BTreeSet<String> {
        instances
            .iter()
            .filter_map(|instance| Some(instance.observed.as_ref()?.container_id.clone()))
            .collect()
    };
    let instances = cluster.ready(SERVICE, 5, LIMIT).await?;
    cluster.agents[0].kill().await?;
    cluster.check_untouched(&before).await?;
    cluster.agents[0].start().await?;
    cluster.all_nodes_ready().await?;
    // Only an agent that has adopted its containers restarts them.
    let victim = instances.iter().find(|instance| instance.node_name == "n1").context("one on n1")?;
    let container = cluster.container_of(victim).await?;
    let kept: Vec<_> = before.into_iter().filter(|other| other.id != container.id).collect();
    let adopted = cluster.ready(SERVICE, 5, LIMIT).await?;
    ensure!(ids(&adopted) == ids(&instances), "adopted under the same container ids");
    cluster.kill_container(&container).await?;
    restarted(cluster, victim).await?;
    cluster.check_untouched(&kept).await
}

async fn kill_the_leader(cluster: &Deployment) -> Result<()> {
    let before = cluster.containers().await?;
    let leader = cluster.leader().await?;
    cluster.masters[leader].kill().await?;
    cluster.skein(&["service", "scale", &format!("{SERVICE}=6")]).await?;
    cluster.ready(SERVICE, 6, LIMIT).await?;
    cluster.check_untouched(&before).await?;
    cluster.masters[leader].start().await?;
    caught_up(cluster, leader).await
}

async fn caught_up(cluster: &Deployment, master: usize) -> Result<()> {
    let leader = cluster.leader().await?;
    let wanted = cluster.client.status(leader).await?.applied_index;
    wait::until("the master has caught up", LIMIT, async || {
        let status = cluster.client.status(master).await.map_err(|status| status.to_string())?;
        wait::expect(status.applied_index >= wanted, || format!("{} of {wanted}", status.applied_index))
    })
    .await
}

async fn kill_all_masters(cluster: &Deployment) -> Result<()> {
    let instances = cluster.ready(SERVICE, 6, LIMIT).await?;
    let before = cluster.containers().await?;
    let spec = cluster.client.service(SERVICE).await?;
    for master in &cluster.masters {
        master.kill().await?;
    }
    cluster.check_untouched(&before).await?;
    // Agents restart a failed container even without masters.
    let victim = instances.first().context("an instance")?;
    let container = cluster.container_of(victim).await?;
    cluster.kill_container(&container).await?;
    wait::until("the agent restarts it alone", LIMIT, async || {
        let now = cluster.containers().await.map_err(|error| error.to_string())?;
        let again = now.iter().any(|other| {
            other.label("io.skein.instance") == victim.id && other.id != container.id
                || other.id == container.id && other.started_at != container.started_at
        });
        wait::expect(again && now.len() == 6, || format!("{now:?}"))
    })
    .await?;
    let kept: Vec<_> = before.into_iter().filter(|other| other.id != container.id).collect();
    for master in cluster.masters.iter().rev() {
        master.start().await?;
    }
    cluster.leader().await?;
    cluster.all_nodes_ready().await?;
    let again = cluster.client.service(SERVICE).await?;
    ensure!((&again.id, &again.etag) == (&spec.id, &spec.etag), "{again:?} was {spec:?}");
    restarted(cluster, victim).await?;
    cluster.ready(SERVICE, 6, LIMIT).await?;
    cluster.check_untouched(&kept).await
}

async fn drain(cluster: &Deployment) -> Result<()> {
    cluster.skein(&["node", "drain", "n2"]).await?;
    let elsewhere = async || {
        let instances = cluster.client.instances(SERVICE).await.map_err(|status| status.to_string())?;
        let ready: Vec<_> = instances.iter().filter(|instance| is_ready(instance)).collect();
        let there = ready.iter().filter(|instance| instance.node_name == "n2").count();
        wait::expect(there == 0 && ready.len() == 6, || show_instances(&instances))
    };
    wait::until("n2 has given everything away", LIMIT, elsewhere).await?;
    wait::until("n2's containers are stopped", LIMIT, async || {
        let now = cluster.containers().await.map_err(|error| error.to_string())?;
        wait::expect(now.len() == 6, || format!("{} containers run", now.len()))
    })
    .await?;
    cluster.skein(&["node", "activate", "n2"]).await?;
    Ok(())
}

async fn lose_a_node(cluster: &Deployment) -> Result<()> {
    let instances = cluster.ready(SERVICE, 6, LIMIT).await?;
    let lost: BTreeSet<String> = instances
        .iter()
        .filter(|instance| instance.node_name == "n3")
        .map(|instance| instance.id.clone())
        .collect();
    ensure!(!lost.is_empty(), "n3 holds something");
    let before = cluster.containers().await?;
    let (theirs, others): (Vec<_>, Vec<_>) =
        before.into_iter().partition(|container| container.machine == "n3");
    // The machine also has a master, which the test's client must not need.
    cluster.masters[2].stop().await?;
    cluster.node("n3")?.unplug()?;
    cluster.node_down("n3").await?;
    wait::until("its instances run elsewhere", LIMIT, async || {
        let instances = cluster.client.instances(SERVICE).await.map_err(|status| status.to_string())?;
        let elsewhere =
            instances.iter().filter(|instance| is_ready(instance) && !lost.contains(&instance.id)).count();
        wait::expect(elsewhere == 6, || show_instances(&instances))
    })
    .await?;
    // A node that is cut off keeps its containers running.
    cluster.check_untouched(&theirs).await?;
    cluster.node("n3")?.plug()?;
    cluster.all_nodes_ready().await?;
    wait::until("the superseded containers are removed", LIMIT, async || {
        let now = cluster.all_containers().await.map_err(|error| error.to_string())?;
        let left = theirs.iter().filter(|container| now.iter().any(|other| other.id == container.id)).count();
        wait::expect(left == 0, || format!("{left} are left"))
    })
    .await?;
    cluster.ready(SERVICE, 6, LIMIT).await?;
    cluster.check_untouched(&others).await
}

async fn delete(cluster: &Deployment) -> Result<()> {
    cluster.skein(&["service", "rm", SERVICE]).await?;
    cluster.no_containers(LIMIT).await?;
    wait::until("the service is forgotten", LIMIT, async || match cluster.client.service(SERVICE).await {
        Err(status) if status.code() == tonic::Code::NotFound => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await
}
