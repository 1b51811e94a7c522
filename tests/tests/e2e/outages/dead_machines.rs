//! Tests that other nodes tell a dead machine from one that is only in trouble.
//!
//! The tests check the reason for each verdict instead of its time, which depends on the load of the host.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use skein_tests::{
    client::{RetryingClient, spec::service, status::show_instances, watch::is_ready},
    deployment::{Deployment, DeploymentSetup},
    machines::Machine,
    wait,
};

const LIMIT: Duration = Duration::from_secs(60);
/// Several times as long as witnesses need for a report.
const TROUBLE: Duration = Duration::from_secs(15);
const PROBES: &str = "INPUT -p tcp --dport 65500";

pub async fn only_a_dead_machine_is_marked_as_down_early() -> Result<()> {
    let cluster = Deployment::start(1, 3, &DeploymentSetup::default()).await?;
    let (leader, node) = (cluster.node("n1")?, cluster.node("n3")?);
    watched(&cluster, node).await?;
    for machine in [node, leader] {
        machine
            .run("systemd-run --unit busy sh -c 'for n in 1 2 3 4 5 6 7 8; do yes >/dev/null & done; wait'")
            .await?;
        machine.starve().await?;
        wait::let_pass(TROUBLE).await;
        machine.stop_starving().await?;
        machine.run("systemctl stop busy").await?;
        cluster.all_nodes_ready().await?;
    }

    // Without its agent, only the responses that get through keep the node from an early verdict.
    let loss = "-m statistic --mode random --probability 0.3 -j DROP";
    node.run(&format!("iptables -I INPUT -i eth0 {loss}; iptables -I OUTPUT -o eth0 {loss}")).await?;
    wait::let_pass(TROUBLE).await;
    stop_agent_until_down(&cluster).await?;
    node.run("iptables -F INPUT; iptables -F OUTPUT").await?;
    cluster.agents[2].start().await?;
    cluster.all_nodes_ready().await?;

    watched(&cluster, node).await?;
    node.run(&format!("iptables -I {PROBES} -j DROP")).await?;
    wait::let_pass(TROUBLE).await;
    stop_agent_until_down(&cluster).await?;
    node.run("iptables -F INPUT").await?;
    cluster.agents[2].start().await?;
    cluster.all_nodes_ready().await?;

    let early = early_verdicts(&cluster.client).await?;
    ensure!(early.is_empty(), "{early:?}");
    lose_power(&cluster, 2, 0).await
}

pub async fn a_new_leader_learns_that_the_old_leaders_machine_is_dead() -> Result<()> {
    let cluster = Deployment::start(3, 3, &DeploymentSetup::default()).await?;
    let leader = cluster.leader().await?;
    lose_power(&cluster, leader, (leader + 1) % 3).await
}

async fn stop_agent_until_down(cluster: &Deployment) -> Result<()> {
    cluster.agents[2].stop().await?;
    cluster.node_down("n3").await
}

async fn lose_power(cluster: &Deployment, victim: usize, surviving_master: usize) -> Result<()> {
    let (agent, client) =
        (&cluster.agents[victim], RetryingClient::new([cluster.masters[surviving_master].socket()]));
    client.apply(service("web").replicas(3)).await?;
    let before = cluster.ready("web", 3, LIMIT).await?;
    ensure!(before.iter().any(|instance| instance.node_name == agent.name()), "{}", show_instances(&before));
    watched(cluster, &agent.machine).await?;
    let lost = Instant::now();
    agent.machine.power_off().await?;
    let early = wait::until("witnesses confirm the failure", LIMIT, async || {
        let early = early_verdicts(&client).await.map_err(|error| error.to_string())?;
        wait::expect(!early.is_empty(), || "no such event".to_owned()).map(|()| early)
    })
    .await?;
    let down = lost.elapsed();
    ensure!(matches!(&early[..], [only] if only.contains(agent.name())), "{early:?}");
    wait::until("the instance runs elsewhere", LIMIT, async || {
        let all = client.instances("web").await.map_err(|status| status.to_string())?;
        let elsewhere =
            all.iter().filter(|instance| is_ready(instance) && instance.node_name != agent.name());
        wait::expect(elsewhere.count() == 3, || show_instances(&all))
    })
    .await?;
    println!(
        "the node is down after {down:.1?}, and its instance runs elsewhere after {:.1?}",
        lost.elapsed()
    );
    cluster.machines.passed();
    Ok(())
}

/// Waits until the machine has received probes from all other nodes.
async fn watched(cluster: &Deployment, machine: &Machine) -> Result<()> {
    for witness in cluster.agents.iter().filter(|agent| agent.machine.name() != machine.name()) {
        let rule = format!("{PROBES} -s {}", witness.machine.address());
        let has_matched = "iptables -nvxL INPUT 1 | awk '{ exit $1 < 2 }'";
        machine
            .run(&format!("iptables -I {rule}; until {has_matched}; do sleep 0.2; done; iptables -D {rule}"))
            .await?;
    }
    Ok(())
}

async fn early_verdicts(client: &RetryingClient) -> Result<Vec<String>> {
    let messages = client.events().await?.into_iter().map(|event| event.message);
    Ok(messages
        .filter(|message| message.starts_with("node ") && message.ends_with("respond to other nodes"))
        .collect())
}
