//! Networks with `enable_ipv6` on two nodes, one of which has an IPv6 router and a neighbor.
//!
//! Invariant: every closed path leads to a server that an open path has reached.

use std::time::Duration;

use anyhow::{Result, ensure};
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    machines::Machine,
    wait,
};

const LIMIT: Duration = Duration::from_secs(60);
const SHOP: &str = "
x-n1: &n1 { image: 'skein-sample:v1', deploy: { placement: { constraints: [node.hostname == n1] } } }
x-n2: &n2 { image: 'skein-sample:v1', deploy: { placement: { constraints: [node.hostname == n2] } } }
services:
  web: { <<: *n1, networks: [front, back] }
  db: { <<: *n1, networks: [back] }
  api: { <<: *n2, networks: [front] }
  plain: { <<: *n2 }
networks: { front: { enable_ipv6: true }, back: { enable_ipv6: true, internal: true } }
";
const ROUTER: &str = "[2001:db8:1::2]";
const FROM_NEIGHBOR: &str = "ip netns exec lan curl -fsSm 2";

async fn run(node: &Machine, script: &str) -> Result<String> {
    Ok(node.run(&format!(". /srv/tools.sh; {script}")).await?.trim().to_owned())
}

async fn works(node: &Machine, script: &str) -> Result<String> {
    wait::until(script, LIMIT, async || run(node, script).await.map_err(|error| format!("{error:#}"))).await
}

async fn fails(node: &Machine, script: &str) -> Result<()> {
    ensure!(run(node, script).await.is_err(), "{script} works on {}", node.name());
    Ok(())
}

pub async fn members_reach_their_networks_and_the_outside_over_ipv6() -> Result<()> {
    let cluster = Deployment::start(1, 2, &DeploymentSetup::default()).await?;
    let (n1, n2) = (cluster.node("n1")?, cluster.node("n2")?);
    for node in [n1, n2] {
        node.write("/srv/tools.sh", include_str!("ipv6/tools.sh"))?;
        works(node, "nft list table ip6 skein; settings >/tmp/before").await?;
    }
    run(n1, "neighbor router 1 2001:db8::/32; neighbor lan 2 ::/0; serve /run/netns/router").await?;
    works(n1, "advertise; has_advertised_route").await?;
    cluster.deploy("shop", SHOP).await?;
    for (node, service) in [(n1, "web"), (n1, "db"), (n2, "api")] {
        cluster.ready(&format!("shop_{service}"), 1, LIMIT).await?;
        run(node, &format!("address {service}; serve /proc/$(pid {service})/ns/net")).await?;
    }
    works(n2, "inside plain hostname -I | grep -v :").await?;
    let open = format!("for to in web db api tasks.api {ROUTER}; do get web $to; done; get db web");
    works(n1, &open).await?;
    run(n1, "inside web getent ahosts api | sed -n 1p | grep ^10").await?;
    run(n1, "has_advertised_route; ip -6 route del default").await?;
    works(n1, "advertise; has_advertised_route").await?;
    run(n1, "ip -6 route add default via 2001:db8:1::2 dev router table 5").await?;
    check_closed_paths(n1, n2).await?;
    works(n1, &open).await?;

    cluster.skein(&["cluster", "config", "--set", "networking.encryption=off"]).await?;
    works(n2, "ip -d link show skein0 | grep vxlan; get api web").await?;
    run(n1, "nft flush table ip6 skein").await?;
    works(n1, &open).await?;
    // An operator takes forwarding over, and hands it back.
    works(n1, &format!("sysctl net.ipv6.conf.all.forwarding=1; {FROM_NEIGHBOR} {ROUTER}:81")).await?;
    run(n1, "sysctl net.ipv6.conf.all.forwarding=0").await?;

    cluster.deploy("shop", &SHOP.replace("enable_ipv6: true", "enable_ipv6: false")).await?;
    for node in [n1, n2] {
        works(node, "settings | diff /tmp/before -").await?;
    }
    cluster.machines.passed();
    Ok(())
}

async fn check_closed_paths(n1: &Machine, n2: &Machine) -> Result<()> {
    let (db, api) = (run(n1, "address db").await?, run(n2, "address api").await?);
    fails(n1, &format!("get db {ROUTER}")).await?;
    fails(n1, &format!("get db [{api}]")).await?;
    fails(n2, &format!("get api [{db}]")).await?;

    // No response would reach a forged address, so a counter shows which of the two packets arrives.
    let counter =
        "table ip6 seen { chain input { type filter hook input priority 0; tcp dport 82 counter; }; }";
    run(n2, &format!("inside api nft '{counter}'")).await?;
    let forge = format!(
        "web=$(address web); inside db ip address add $web dev eth0 nodad
         for from in db web; do inside $from curl -sm 2 --interface $web [{api}]:82 || true; done
         inside db ip address del $web/128 dev eth0"
    );
    run(n1, &forge).await?;
    run(n2, "inside api nft list table ip6 seen | grep 'packets 1 '").await?;

    run(n1, "systemctl kill -s STOP skein-agent; nft flush ruleset").await?;
    fails(n1, &format!("get web [{db}]")).await?;
    fails(n1, &format!("{FROM_NEIGHBOR} {ROUTER}:81")).await?;
    run(n1, "systemctl kill -s CONT skein-agent").await.map(drop)
}
