//! Kernel WireGuard: an agent in a qemu guest with Debian's kernel joins a cluster of test machines.

use std::{fs::File, process::Stdio};

use anyhow::{Context as _, Result};
use skein_tests::{machines::join_token, process::binary, tools};
use tokio::{
    net::{TcpListener, UnixStream},
    process::Command,
};

use super::{deploy, start, succeeds};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/network/routed/guest.sh");

pub async fn kernel_wireguard_carries_traffic_and_rotates_its_key() -> Result<()> {
    let cluster = start(1).await?;
    let [instance, ..] = &deploy(&cluster, "n1", "n1").await?;
    let node = &instance.machine;
    // The guest runs no containers, but an agent joins only if it reaches a Docker daemon.
    let (listener, docker) = (TcpListener::bind("10.0.0.254:2375").await?, node.path("/run/docker.sock"));
    tokio::spawn(async move {
        while let (Ok((mut from, _)), Ok(mut to)) =
            (listener.accept().await, UnixStream::connect(&docker).await)
        {
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut from, &mut to).await });
        }
    });
    let token = join_token(&cluster.skein(&["cluster", "join-token", "node"]).await?)?;
    let log = File::create(cluster.directory().join("logs/guest"))?;
    let mut guest = Command::new(SCRIPT);
    guest
        .args([tools::unpacked("guest", "guest")?, binary("skein-agent")?])
        .args([token, instance.address.to_string()]);
    guest.current_dir(cluster.directory()).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    let _guest = guest.kill_on_drop(true).spawn().context(SCRIPT)?;

    // Emulation is slow, so each stage of the boot has its own time limit.
    for stage in ["booting", "booted", "connected to the leader", "routed network started"] {
        succeeds(node, &format!("grep '{stage}' /mnt/logs/guest")).await?;
    }
    // Through the tunnel, the guest responds with its peers and with what it has fetched from the instance.
    let check = r#"block=$(wg show skein0 allowed-ips | cut -f2); block=${block%/*}
        curl -sfm 20 "http://${block%.*}.$((${block##*.} + 1))/cgi-bin/report" >report
        grep hostname report
        test "$(grep '=$' report)" = "$(wg show skein0 public-key)""#;
    succeeds(node, check).await?;
    let keys = "(wg show skein0 public-key; wg show skein0 peers)";
    node.run(&format!("{keys} >old-keys")).await?;
    cluster.skein(&["cluster", "rotate-key"]).await?;
    succeeds(node, &format!("test $({keys} | grep -cvFf old-keys) = 2")).await?;
    succeeds(node, check).await?;
    cluster.machines.passed();
    Ok(())
}
