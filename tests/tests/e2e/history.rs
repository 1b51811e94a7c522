//! Tests archived logs against `docker logs` and `grep`, and history under a full disk and a power loss.

use std::{fs, time::Duration};

use anyhow::{Result, ensure};
use skein_proto::v1::Instance;
use skein_tests::{
    client::spec::service,
    deployment::{Deployment, DeploymentSetup},
    machines::Machine,
    wait,
};

const LIMIT: Duration = Duration::from_secs(90);
const SHOP: &str = "services: { web: { image: 'skein-sample:v1', deploy: { replicas: 2 } } }";
const LOGS: &str = "/var/lib/skein/agent/logs";
const METRICS: &str = "/var/lib/skein/master/metrics";

fn container(instance: &Instance) -> &str {
    instance.observed.as_ref().map_or("", |observed| &observed.container_id)
}

/// Makes the output of a script the output of an instance, and waits until Docker has it.
async fn print(cluster: &Deployment, instance: &Instance, script: &str) -> Result<()> {
    let (node, id) = (cluster.node(&instance.node_name)?, container(instance));
    node.run(&format!(
        "{{ {script}; echo END; }} >/proc/$(docker inspect -f '{{{{.State.Pid}}}}' {id})/fd/1"
    ))
    .await?;
    succeeds(node, &format!("docker logs --tail 1 {id} | grep END")).await
}

async fn succeeds(machine: &Machine, script: &str) -> Result<()> {
    wait::until(script, LIMIT, async || {
        machine.run(script).await.map(drop).map_err(|error| format!("{error:#}"))
    })
    .await
}

async fn logs(cluster: &Deployment, command: &str) -> Result<String> {
    cluster.skein(&command.split(' ').chain(["--no-prefix"]).collect::<Vec<_>>()).await
}

pub async fn logs_outlive_their_containers_and_match_docker_and_grep() -> Result<()> {
    let cluster = Deployment::start(1, 2, &DeploymentSetup::default()).await?;
    cluster.deploy("shop", SHOP).await?;
    let instances = cluster.ready("shop_web", 2, LIMIT).await?;
    let (mut complete, mut matching, pattern) = (Vec::new(), String::new(), "[0-9]{2}7$|^b.n");
    for instance in &instances {
        let script = format!(r"seq -f '{} %g' 900; printf 'b\1n\0\377\r\n\n%040000d\n' 1", instance.name);
        print(&cluster, instance, &script).await?;
        let node = cluster.node(&instance.node_name)?;
        complete.push(node.run(&format!("docker logs {} | tee saved", container(instance))).await?);
        node.run(&format!("grep -aE '{pattern}' saved >matching")).await?;
        matching += &node.read("matching")?;
    }
    let search = format!("logs shop_web --grep {pattern}");
    ensure!(logs(&cluster, &search).await? == matching, "running containers");

    cluster.client.scale("shop_web", 1).await?;
    wait::until("a container is removed", LIMIT, async || {
        let all = cluster.all_containers().await.map_err(|error| format!("{error:#}"))?;
        wait::expect(all.len() == 1, || format!("{all:?}"))
    })
    .await?;
    ensure!(logs(&cluster, "logs -p shop_web").await?.matches("END").count() == 1);
    ensure!(logs(&cluster, &search).await? == matching, "a container and an archive");

    cluster.skein(&["stack", "rm", "shop"]).await?;
    cluster.no_containers(LIMIT).await?;
    for (instance, expected) in instances.iter().zip(&complete) {
        let archived = logs(&cluster, &format!("logs --all {}", instance.name)).await?;
        ensure!(archived.starts_with(expected) && archived.ends_with("stopped\n"), "{archived}");
    }
    let last = logs(&cluster, &format!("stack logs shop -n 3 --grep {pattern}")).await?;
    ensure!(last.lines().count() == 3 && matching.ends_with(&last), "{last}");
    ensure!(logs(&cluster, "logs shop_web --until 1h").await.is_err(), "found lines from an hour ago");
    for (user, stack, may_read) in [("ann", "sho*", true), ("bob", "shop_*", false)] {
        cluster.log_in(user, &["--role", "viewer", "--stack", stack]).await?;
        for target in ["shop_web", instances[0].id.as_str()] {
            let read = cluster.skein_as(user, &["logs", "--all", "-n", "1", target]).await;
            ensure!(read.is_ok() == may_read, "{user}: {read:?}");
        }
    }

    cluster.skein(&["cluster", "config", "--set", "logs.keep=0s"]).await?;
    succeeds(cluster.node("n1")?, &format!("! ls {LOGS}/*.gz")).await?;
    cluster.finish(&[]).await
}

pub async fn followed_lines_appear_once_across_restarts_of_all_daemons() -> Result<()> {
    let setup = DeploymentSetup { master: "node-down-after = '5m'", ..DeploymentSetup::default() };
    let cluster = Deployment::start(1, 1, &setup).await?;
    let node = cluster.node("n1")?;
    let quiet = "quiet: { image: 'skein-sample:v1', logging: { driver: none } }";
    cluster.deploy("shop", &format!("services: {{ web: {{ image: 'skein-sample:v1' }}, {quiet} }}")).await?;
    node.run("skein stack logs shop --all && skein stack logs shop 2>errors && grep 'shop_quiet keeps no log' errors").await?;
    node.run("skein stack logs shop -f --no-prefix >followed 2>errors </dev/null &").await?;
    succeeds(node, "grep listening followed").await?;
    let pid = "$(docker inspect -f '{{.State.Pid}}' $(docker ps -qf name=shop_web))";
    for unit in ["skein-agent", "docker", "skein-master", "skein-agent"] {
        succeeds(node, "docker ps | grep shop_web").await?;
        node.run(&format!(
            "pid={pid}; seq -f 'line %g before {unit}' 20000 | tee -a written >/proc/$pid/fd/1"
        ))
        .await?;
        node.run(&format!("systemctl restart {unit}")).await?;
        succeeds(node, "grep ^line followed | cmp - written").await?;
    }
    succeeds(node, "skein logs shop_web --no-prefix --tail 7 >last && tail -n 7 written | cmp - last")
        .await?;
    node.run("grep ^line followed | cmp - written && ! grep shop_web errors").await?;
    cluster.machines.passed();
    Ok(())
}

pub async fn a_full_disk_and_a_power_loss_harm_neither_raft_nor_containers() -> Result<()> {
    let setup = DeploymentSetup { master: "node-down-after = '5m'", ..DeploymentSetup::default() };
    let cluster = Deployment::start(1, 1, &setup).await?;
    cluster.client.apply(service("keeper").replicas(1)).await?;
    Box::pin(lose_power_during_a_copy(&cluster)).await?;
    Box::pin(fill_the_disk(&cluster)).await?;
    cluster.machines.passed();
    Ok(())
}

async fn lose_power_during_a_copy(cluster: &Deployment) -> Result<()> {
    let node = cluster.node("n1")?;
    cluster.client.apply(service("noisy").replicas(1)).await?;
    print(cluster, &cluster.ready("noisy", 1, LIMIT).await?[0], "seq -f %0200g 30000").await?;
    let has_metrics = "skein metrics query 'skein_service_ready{service=\"noisy\"}' --since 2h | grep noisy";
    succeeds(node, has_metrics).await?;
    node.run("sync").await?;
    cluster.client.delete("noisy").await?;
    wait::until("the log is being copied", LIMIT, async || {
        let mut files = fs::read_dir(node.path(LOGS)).map_err(|error| error.to_string())?.flatten();
        wait::expect(files.any(|file| file.file_name().to_string_lossy().ends_with(".staged")), String::new)
    })
    .await?;
    cluster.agents[0].pause()?;
    // Both daemons find an incomplete file after the boot, and the master also a torn block.
    node.run(&format!("cd {METRICS}; echo torn | tee 99.staged $(($(date +%s) / 300 * 300000))-0-1.samples; sync; ls {LOGS}/*.staged")).await?;
    node.power_off().await?;
    node.boot().await?;

    succeeds(node, "docker ps | grep keeper && ! docker ps -a | grep noisy").await?;
    succeeds(node, has_metrics).await?;
    succeeds(node, &format!("! ls {LOGS} {METRICS} | grep -e staged -e -0-1.samples")).await?;
    let found = logs(cluster, "logs noisy --grep ^0+1$|END").await?;
    ensure!(found == format!("{:0200}\nEND\n", 1), "{found}");
    Ok(())
}

async fn fill_the_disk(cluster: &Deployment) -> Result<()> {
    let node = cluster.node("n1")?;
    node.run(
        "systemctl stop skein-master skein-agent; cp -a /var/lib/skein data; \
         mount -t tmpfs -o size=500m,mode=755 small /var/lib/skein; cp -a data/. /var/lib/skein; \
         systemctl start skein-master skein-agent",
    )
    .await?;
    cluster.leader().await?;
    cluster.ready("keeper", 1, LIMIT).await?;
    let daemons = || (cluster.masters[0].pid(), cluster.agents[0].pid());
    let (pids, containers) = (daemons(), cluster.containers().await?);
    let deploy_and_remove = async |name: &str| {
        cluster.client.apply(service(name).replicas(1)).await?;
        cluster.ready(name, 1, LIMIT).await?;
        cluster.client.delete(name).await?;
        succeeds(node, &format!("! docker ps -a | grep skein-{name}")).await
    };

    // History gives up its space while Raft still accepts new work.
    node.run(&format!("ls {LOGS}/*.gz {METRICS}/*.samples && fallocate -l 300M /var/lib/skein/filler"))
        .await?;
    succeeds(node, &format!("! ls {LOGS} {METRICS} | grep -e gz -e samples")).await?;
    deploy_and_remove("scarce").await?;
    // Not a single byte of history can be written.
    node.run(&format!("rm /var/lib/skein/filler; for d in {LOGS} {METRICS}; do mount -t tmpfs -o size=4k full $d; fallocate -l 4k $d/filler; done")).await?;
    deploy_and_remove("full").await?;
    succeeds(node, "skein metrics query skein_service_ready --since 2h | grep keeper").await?;
    ensure!(cluster.agents[0].output().matches("failed to archive").count() >= 2);

    node.run(&format!("umount -l {LOGS} {METRICS}")).await?;
    deploy_and_remove("later").await?;
    succeeds(node, &format!("skein logs --all later && ls {METRICS}/*.samples")).await?;
    ensure!(daemons() == pids, "a daemon has restarted");
    cluster.check_untouched(&containers).await
}
