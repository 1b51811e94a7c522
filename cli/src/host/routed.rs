//! Checks what a node needs for a routed network. The agent reports all other problems as a node condition.

use std::{net::UdpSocket, path::Path};

use skein_common::routed::{BROKEN_DOCKER_VERSIONS, TUNNEL_PORT};
use skein_output::check::{
    CheckResult,
    CheckStatus::{self, Failed, Warning},
};

use super::{address, unit::execute};

/// The label of the addresses that the agent adds in a routed cluster.
const ADDRESS_LABEL: &str = "lo:skein-routed";

pub fn is_active() -> bool {
    address::interfaces().iter().any(|(name, _)| name == ADDRESS_LABEL)
}

/// Problems are warnings until the node is known to be in, or about to join, a routed cluster.
pub fn check(docker_version: &str, will_route: bool) -> CheckResult {
    let severity = if will_route || is_active() { Failed } else { Warning };
    if execute("nft", &["--version"]).is_err() {
        return severity.of("network", "routed networks need nft", "install the package nftables");
    }
    if BROKEN_DOCKER_VERSIONS.contains(&docker_version) {
        let message = format!("Docker {docker_version} crashes on routed networks");
        return severity.of("network", message, "upgrade Docker");
    }
    if !is_active() && UdpSocket::bind(("0.0.0.0", TUNNEL_PORT)).is_err() {
        let message = format!("UDP port {TUNNEL_PORT}, which the tunnel needs, is in use");
        return severity.of("network", message, "find the process with ss -lunp");
    }
    if Path::new("/sys/module/wireguard").exists() || execute("modinfo", &["wireguard"]).is_ok() {
        CheckStatus::Ok.of("network", "the kernel supports WireGuard", "")
    } else if execute("wireguard-go", &["--version"]).is_ok() {
        CheckStatus::Ok.of(
            "network",
            "the kernel lacks WireGuard, so encryption uses the slower wireguard-go",
            "",
        )
    } else {
        let message = "the kernel lacks WireGuard, which encrypts the traffic between nodes";
        Warning.of("network", message, "install the package wireguard-go")
    }
}
