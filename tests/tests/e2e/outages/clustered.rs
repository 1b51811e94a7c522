//! Runs Debian's builds of clustered servers from files that are written for Swarm, on three nodes.
//!
//! Each must form a cluster, keep its data in a rollout, and accept writes while the node `n3` has no power.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    wait,
};

const LIMIT: Duration = Duration::from_mins(3);

/// The stack `app`. Commands run in one of its services.
struct ClusteredStack {
    cluster: Deployment,
    service: &'static str,
}

impl ClusteredStack {
    async fn deploy(file: &str, service: &'static str) -> Result<Self> {
        let cluster = Deployment::start(1, 3, &DeploymentSetup::default()).await?;
        try_join_all(cluster.agents.iter().map(|agent| agent.machine.load_images("servers"))).await?;
        cluster.deploy("app", file).await?;
        Ok(Self { cluster, service })
    }

    /// Runs a script in a container on `n1`, until it succeeds and prints these words.
    async fn prints(&self, script: &str, expected: &str) -> Result<()> {
        let node = self.cluster.node("n1")?;
        node.write("script", script)?;
        let container =
            format!("docker ps --quiet --filter label=io.skein.service-name={} | head -n 1", self.service);
        let command = format!("docker exec $({container}) timeout 60 bash -ec \"$(cat script)\"");
        let result = wait::until(script, LIMIT, async || {
            let output = node.run(&command).await.map_err(|error| format!("{error:#}"))?;
            wait::expect(output.split_whitespace().eq(expected.split_whitespace()), || output.clone())
        })
        .await;
        if result.is_err() {
            self.print_server_logs().await;
        }
        result
    }

    async fn print_server_logs(&self) {
        let logs = ["logs", "--tail", "60", self.service];
        for command in [&["stack", "ps", "app"][..], &["node", "ls"], &logs] {
            eprintln!("{}", self.cluster.skein(command).await.unwrap_or_else(|error| format!("{error:#}")));
        }
    }

    async fn roll_out(&self, service: &str, count: usize) -> Result<()> {
        let before = self.cluster.ready(service, count, LIMIT).await?;
        self.cluster.skein(&["service", "update", "--force", service]).await?;
        let after = self.cluster.ready(service, count, LIMIT).await?;
        ensure!(after.iter().all(|new| before.iter().all(|old| old.id != new.id)), "not all were replaced");
        Ok(())
    }

    async fn lose_node(&self) -> Result<()> {
        self.cluster.node("n3")?.power_off().await?;
        self.cluster.node_down("n3").await
    }

    /// Cuts off and freezes nodes. No member may restart, and `script` must print `expected` after each outage.
    async fn survives_outages(self, script: &str, expected: &str) -> Result<()> {
        self.prints(script, expected).await?;
        self.cluster.ready(self.service, 3, LIMIT).await?;
        let (before, nodes) =
            (self.cluster.containers().await?, [self.cluster.node("n3")?, self.cluster.node("n2")?]);
        let cuts = [(1, 1), (4, 1), (5, 2), (12, 1), (30, 1)].map(|(seconds, count)| (seconds, count, false));
        for (seconds, count, freezes) in cuts.into_iter().chain([1, 12, 30].map(|seconds| (seconds, 1, true)))
        {
            eprintln!("outage of {count} nodes for {seconds} s, frozen: {freezes}");
            for node in &nodes[..count] {
                if freezes { node.freeze().await } else { node.unplug() }?;
            }
            wait::let_pass(Duration::from_secs(seconds)).await;
            for node in &nodes[..count] {
                if freezes { node.thaw().await } else { node.plug() }?;
            }
            self.cluster.all_nodes_ready().await?;
            self.prints(script, expected).await?;
            self.cluster.ready(self.service, 3, LIMIT).await?;
            self.cluster.check_untouched(&before).await?;
        }
        self.cluster.machines.passed();
        Ok(())
    }

    async fn restore_node(&self) -> Result<()> {
        self.cluster.node("n3")?.boot().await?;
        self.cluster.all_nodes_ready().await
    }
}

pub async fn redis_cluster_survives_a_lost_node_and_a_rollout() -> Result<()> {
    let file = include_str!("../../../../examples/redis-cluster.yaml").replace("redis:7", "skein-servers:v1");
    let stack = ClusteredStack::deploy(&file, "app_redis").await?;
    stack.prints("getent hosts tasks.redis | wc -l; getent hosts redis | wc -l", "6 6").await?;
    // The first three become primaries, one on each node. Each gets a replica on another node.
    let mut instances = stack.cluster.ready("app_redis", 6, LIMIT).await?;
    instances.sort_by(|one, other| one.node_name.cmp(&other.node_name));
    let hosts = [0, 2, 4, 3, 5, 1].map(|index| format!("redis-{}", instances[index].slot));
    let addresses = format!("$(getent hosts {} | sed 's/ .*/:6379/')", hosts.join(" "));
    stack
        .prints(&format!("redis-cli --cluster create {addresses} --cluster-replicas 1 --cluster-yes >&2"), "")
        .await?;
    // These keys belong to different primaries.
    let write = |value: u8| format!("for key in a b c; do timeout 5 redis-cli -c set $key {value}; done");
    let read = "for key in a b c; do timeout 5 redis-cli -c get $key; done";
    for (primary, replica) in hosts.iter().zip(&hosts[3..]) {
        stack
            .prints(
                &format!("redis-cli -h {replica} cluster replicate $(redis-cli -h {primary} cluster myid)"),
                "OK",
            )
            .await?;
    }
    let in_sync =
        "for n in {1..6}; do redis-cli -h redis-$n info; done | grep -c -e link_status:up -e keys=1,";
    stack.prints(&write(1), "OK OK OK").await?;
    stack.prints(in_sync, "9").await?;
    // CLUSTER REPLICATE does not sync nodes.conf, so a new replica could return from the power loss as a primary.
    let save = "for n in {1..6}; do redis-cli -h redis-$n cluster saveconfig; done | grep -c OK";
    stack.prints(save, "6").await?;

    stack.lose_node().await?;
    stack.prints(read, "1 1 1").await?;
    stack.prints(&write(2), "OK OK OK").await?;
    stack.restore_node().await?;
    stack.prints(in_sync, "9").await?;

    stack.roll_out("app_redis", 6).await?;
    stack.prints(in_sync, "9").await?;
    stack.prints(read, "2 2 2").await?;
    stack.cluster.machines.passed();
    Ok(())
}

pub async fn redis_sentinel_fails_over_after_a_rollout() -> Result<()> {
    let stack = ClusteredStack::deploy(include_str!("clustered/sentinel.yaml"), "app_sentinel").await?;
    let primary = "timeout 5 redis-cli -h $(redis-cli -h sentinel -p 26379 sentinel get-master-addr-by-name main | head -n 1)";
    // Each sentinel sees two healthy replicas and the two other sentinels.
    let peers = "for n in 1 2 3; do for kind in replicas sentinels; do
        redis-cli -h sentinel-$n -p 26379 sentinel $kind main | grep -xA1 flags | grep -cx -e slave -e sentinel; done; done";
    stack.prints(peers, "2 2 2 2 2 2").await?;
    stack.prints(&format!("{primary} set key 1"), "OK").await?;

    tokio::try_join!(stack.roll_out("app_replica", 2), stack.roll_out("app_sentinel", 3))?;
    stack.prints("for n in 1 2; do redis-cli -h replica-$n get key; done", "1 1").await?;
    stack.prints(peers, "2 2 2 2 2 2").await?;

    stack.lose_node().await?;
    stack.prints(&format!("{primary} get key; {primary} set other 2"), "1 OK").await?;
    stack.prints("for n in 1 2; do redis-cli -h replica-$n get other; done", "2 2").await?;
    stack.cluster.machines.passed();
    Ok(())
}

pub async fn etcd_survives_a_rollout_and_a_lost_node() -> Result<()> {
    let stack = ClusteredStack::deploy(include_str!("clustered/etcd.yaml"), "app_etcd").await?;
    let read = "for n in 1 2 3; do etcdctl --endpoints etcd-$n:2379 get --print-value-only key; done";
    stack.prints("etcdctl --endpoints etcd:2379 put key 1", "OK").await?;
    stack.roll_out("app_etcd", 3).await?;
    stack.prints(read, "1 1 1").await?;

    stack.lose_node().await?;
    stack.prints("etcdctl --endpoints etcd:2379 put key 2", "OK").await?;
    stack.restore_node().await?;
    stack.prints(read, "2 2 2").await?;
    stack.cluster.machines.passed();
    Ok(())
}

pub async fn etcd_keeps_its_members_through_short_outages() -> Result<()> {
    let stack = ClusteredStack::deploy(include_str!("clustered/etcd.yaml"), "app_etcd").await?;
    stack
        .survives_outages("for n in 1 2 3; do etcdctl --endpoints etcd-$n:2379 put key $n; done", "OK OK OK")
        .await
}

pub async fn galera_keeps_its_members_through_short_outages() -> Result<()> {
    let stack = ClusteredStack::deploy(include_str!("clustered/galera.yaml"), "app_db").await?;
    let script = "mariadb -e 'create user if not exists probe; create or replace database shop'
        for n in 1 2 3; do mariadb -h db-$n -u probe -Nse \"show status like 'wsrep_local_state_comment'\" | cut -f 2; done";
    stack.survives_outages(script, "Synced Synced Synced").await
}

pub async fn rabbitmq_survives_a_rollout_and_a_lost_node() -> Result<()> {
    let stack = ClusteredStack::deploy(include_str!("clustered/rabbitmq.yaml"), "app_rabbit").await?;
    let hosts_on_running_members = "rabbitmqctl eval \
        '[length(rpc:call(Node, rabbit_vhost, list_names, [])) || Node <- rabbit_nodes:all_running()].'";
    stack.prints("rabbitmqctl --quiet add_vhost first", "").await?;
    stack.prints(hosts_on_running_members, "[2,2,2]").await?;
    stack.roll_out("app_rabbit", 3).await?;
    stack.prints(hosts_on_running_members, "[2,2,2]").await?;

    stack.lose_node().await?;
    stack.prints("rabbitmqctl --quiet add_vhost second", "").await?;
    stack.prints(hosts_on_running_members, "[3,3]").await?;
    stack.cluster.machines.passed();
    Ok(())
}
