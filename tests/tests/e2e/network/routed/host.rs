//! Skein shares a machine with its networks, its settings and its other containers.

use anyhow::{Result, ensure};
use skein_tests::machines::MachineSet;

use super::succeeds;

pub const HARDENED: &str = include_str!("hardened.conf");
const DEPLOY: &str = "SKEIN_WAIT_MONITOR=0s skein stack deploy -c - app <<'END'
services: { web: { image: 'skein-sample:v1', stop_grace_period: 1s } }
END";

pub async fn init_join_and_removal_leave_the_machine_working() -> Result<()> {
    let machines = MachineSet::new()?;
    let (node, other) = &tokio::try_join!(machines.add("n1", 1), machines.add("n2", 2))?;
    node.load_images("sample").await?;
    node.write("hardened.conf", HARDENED)?;
    // A LAN and a VPN are in the default ranges. A third network, behind a wide route, is in the range that is chosen.
    node.run(
        "sysctl --load hardened.conf; ip address add 10.254.7.1/24 dev eth0; ip route add 10.0.0.0/8 via 10.0.0.2
        ip route add 10.248.0.0/24 via 10.0.0.2 table 52; ip rule add priority 5270 lookup 52",
    )
    .await?;
    other
        .run("for own in 10.254.7.2/24 10.248.0.9 10.246.0.9; do ip address add $own dev eth0; done")
        .await?;
    node.run("skein init --service-addresses 10.254.0.0/16 2>&1 | grep 'overlaps .* 10.254.7.1'").await?;
    node.run(&format!("skein init 2>&1 | grep 'using 10.244.0.0/14 for instances'; skein init; {DEPLOY}"))
        .await?;
    node.run("skein cluster config --set networking.service_addresses=10.0.0.0/16 2>&1 | grep 'node n1'")
        .await?;
    let join = node.run("skein cluster join-token node").await?;
    other
        .run(&format!("{} 2>&1 | grep 'overlaps .* 10.246.0.9'; test ! -e /var/lib/skein/agent", join.trim()))
        .await?;

    node.run(
        "docker network create --subnet 172.30.0.0/24 --opt com.docker.network.bridge.name=legacy legacy
        docker run --detach --network legacy --ip 172.30.0.10 skein-sample:v1
        docker run --detach --network legacy --publish 80:8080 skein-sample:v1",
    )
    .await?;
    for (from, to) in [("10.254.7.2", "10.254.7.1"), ("10.248.0.9", "10.0.0.1"), ("10.246.0.9", "10.0.0.1")] {
        succeeds(other, &format!("curl -sfm 2 --interface {from} http://{to}/")).await?;
    }
    let curl = "nsenter -n -t $(docker inspect -f '{{.State.Pid}}' $(docker ps -qf label=io.skein.node)) curl -sfm 2";
    succeeds(node, &format!("curl -sfm 2 http://172.30.0.10:8080/; {curl} http://10.0.0.1/")).await?;
    succeeds(node, &format!("! {curl} http://172.30.0.10:8080/")).await?;

    let by_name = "skein exec app_web -- /skein-sample get http://web:8080/";
    succeeds(node, by_name).await?;
    // The earlier container takes the interface of its successor.
    let running = "docker ps -qf label=io.skein.node";
    let earlier = node.run(&format!("docker stop $({running})")).await?;
    succeeds(node, &format!("{running} | grep .")).await?;
    // The agent is paused, so that it cannot take the interface back before that start has finished.
    let agent = "$(systemctl show --property MainPID --value skein-agent)";
    node.run(&format!("kill -STOP {agent} && docker start {} && kill -CONT {agent}", earlier.trim())).await?;
    succeeds(node, "skein service ps app_web | grep 'lost its network'").await?;
    succeeds(node, by_name).await?;
    node.run("sysctl net.ipv4.ip_forward=0").await?;
    succeeds(node, by_name).await?;
    succeeds(node, "skein node ls | grep 'degraded .* IP forwarding is off'").await?;

    node.run("sh /opt/packaging/debian/prerm remove; docker rm $(docker ps -aqf label=io.skein.node)")
        .await?;
    let left = node.run("docker network ls; ip rule; test $(docker ps -q | wc -l) = 2").await?;
    ensure!(!left.contains("skein") && !left.contains("10.244."), "{left}");
    machines.passed();
    Ok(())
}
