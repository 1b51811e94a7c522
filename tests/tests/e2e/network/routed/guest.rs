//! The package and the tarball on Debian 13 with hardened sysctls, kernel WireGuard, cgroup v2, AppArmor and networkd.
//!
//! They share one test, because the emulated guest boots slowly.

use std::process::Command;

use anyhow::{Result, ensure};
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    http,
    machines::guest::Guest,
};

use super::{LIMIT, eventually, host::HARDENED, succeeds};
use crate::install::release::{SCRIPTS, share_packages};

const STACK: &str = "services:
  near: { image: 'skein-sample:v1', ports: ['81:8080'], deploy: { placement: { constraints: [node.hostname == n1] } } }
  far: { image: 'skein-sample:v1', ports: ['82:8080'], deploy: { placement: { constraints: [node.hostname == guest] } } }";

async fn join_guest(cluster: &Deployment) -> Result<Guest> {
    share_packages(&cluster.machines, "deb").await?;
    share_packages(&cluster.machines, "dist").await?;
    let copied =
        Command::new("cp").args(["-r", SCRIPTS]).arg(cluster.directory().join("scripts")).status()?;
    ensure!(copied.success(), "cannot copy {SCRIPTS}");
    let node = cluster.node("n1")?;
    // Docker enables forwarding when it starts.
    let more = "net.ipv4.ip_forward = 0\nuser.max_user_namespaces = 0\nkernel.yama.ptrace_scope = 3\n";
    node.write("/mnt/hardened.conf", [HARDENED, more].concat())?;
    let files = "skein_*_amd64.deb skein-[0-9]*-x86_64.tar.gz scripts hardened.conf";
    node.run(&format!("cd /mnt; tar -cf guest.tar {files} -C /opt/images sample.tar")).await?;
    let guest = Guest::start(&cluster.machines, "guest", 9, &cluster.directory().join("guest.tar")).await?;
    guest
        .run("cp hardened.conf /etc/sysctl.d/; systemctl restart systemd-sysctl; systemctl restart docker")
        .await?;
    guest.run("docker load --input sample.tar; apt-get install --yes ./skein_*.deb").await?;
    let join = cluster.skein(&["cluster", "join-token", "node"]).await?;
    guest.run(&format!("{} --timeout 5m", join.trim())).await?;
    Ok(guest)
}

pub async fn the_package_and_the_tarball_run_stacks_on_debian_13() -> Result<()> {
    let setup = DeploymentSetup { master: "node-down-after = '2m'", ..DeploymentSetup::default() };
    let cluster = Deployment::start(1, 1, &setup).await?;
    let (node, guest) = (cluster.node("n1")?, join_guest(&cluster).await?);
    node.write("stack.yaml", STACK)?;
    node.run("skein stack deploy --detach -c stack.yaml app").await?;
    cluster.ready("app_far", 1, LIMIT * 4).await?;
    let check_traffic = async || {
        for (from, to, published) in [("near", "far", "10.0.0.1:82"), ("far", "near", "10.0.0.9:81")] {
            succeeds(node, &format!("skein exec app_{from} -- /skein-sample get http://{to}:8080/")).await?;
            eventually(published, async || http::get(published, "/").await).await?;
        }
        succeeds(node, "skein doctor | grep 'reaches every other'").await
    };
    check_traffic().await?;
    // A newer nft has stricter types, and the agent omits the rules for client addresses if it rejects them.
    guest.run("nft list chain ip skein client_source").await?;
    guest.run("ip -details link show skein0 | grep wireguard; ip link | grep 'alias probe'").await?;

    let keys = "(wg show skein0 public-key; wg show skein0 peers)";
    node.run(&format!("{keys} >old-keys; skein cluster rotate-key")).await?;
    succeeds(node, &format!("test $({keys} | grep -cvFf old-keys) = 2")).await?;
    check_traffic().await?;
    ensure!(!cluster.skein(&["events"]).await?.contains("NodeWithdrawn"), "a slow node was withdrawn");

    guest.run("systemctl restart systemd-sysctl").await?;
    succeeds(node, "skein node ls | grep '^guest .* IP forwarding is off'").await?;
    guest.run("sysctl net.ipv4.ip_forward=1; test $(sysctl -n net.ipv4.conf.all.arp_ignore) = 2").await?;
    check_traffic().await?;

    guest.run("apt-get purge --yes skein; docker rm $(docker ps --all --quiet)").await?;
    let left = guest.run("docker network ls; ip address; ip rule; nft list tables").await?;
    ensure!(!left.contains("skein") && !left.contains("10.248."), "{left}");

    // The tarball must create the user itself.
    guest.run("if id skein; then userdel skein; fi; scripts/tarball.sh").await?;
    node.run("curl --fail --max-time 30 http://10.0.0.9/").await?;
    cluster.machines.passed();
    Ok(())
}
