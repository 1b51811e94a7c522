//! Controls wireguard-go, the fallback for kernels without WireGuard (<https://www.wireguard.com/xplatform/>).
//!
//! It runs in its own systemd unit, or as a daemon without the package, so it outlives the agent.

use std::{
    io::{self, BufRead as _, BufReader, Write as _},
    os::unix::net::UnixStream,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use skein_common::routed::{TUNNEL_PORT, TunnelKey};

use super::DeviceChange;
use crate::{
    command,
    keys::{hex, key_from_hex},
    links::{self, Link, TUNNEL},
};

const UNIT: &str = "skein-tunnel.service";
const SOCKET: &str = "/run/wireguard/skein0.sock";
const TIMEOUT: Duration = Duration::from_secs(5);
const POLL_EVERY: Duration = Duration::from_millis(20);

pub(super) fn start() -> io::Result<Link> {
    if !command::is_installed("wireguard-go") {
        return Err(io::Error::other(
            "the kernel does not support WireGuard; install the package wireguard-go",
        ));
    }
    if has_unit()? {
        command::run("systemctl", &["restart", "--no-block", UNIT], "")?;
    } else {
        // With a log level, the daemon would hold the pipes open. With our session, it would exit on the agent's Ctrl-C.
        command::run("env", &["-u", "LOG_LEVEL", "setsid", "wireguard-go", TUNNEL], "")?;
    }
    let started = Instant::now();
    while started.elapsed() < TIMEOUT {
        if let Some(link) = links::find(TUNNEL)?.filter(|_| UnixStream::connect(SOCKET).is_ok()) {
            return Ok(link);
        }
        thread::sleep(POLL_EVERY);
    }
    Err(io::Error::other(format!("wireguard-go did not start; see journalctl -u {UNIT}")))
}

/// Without the unit, wireguard-go exits when its device is deleted.
pub(super) fn stop() -> io::Result<()> {
    if has_unit()? { command::run("systemctl", &["stop", UNIT], "").map(drop) } else { Ok(()) }
}

fn has_unit() -> io::Result<bool> {
    Ok(Path::new("/run/systemd/system").exists()
        && command::run("systemctl", &["show", "--value", "--property=LoadState", UNIT], "")?.trim()
            != "not-found")
}

pub(super) fn peers() -> io::Result<Vec<TunnelKey>> {
    let lines = exchange("get=1")?;
    Ok(lines
        .iter()
        .filter_map(|line| key_from_hex(line.strip_prefix("public_key=")?))
        .map(TunnelKey)
        .collect())
}

pub(super) fn configure(change: &DeviceChange<'_>) -> io::Result<()> {
    let mut lines = vec!["set=1".to_owned()];
    if let Some(key) = change.key {
        lines.push(format!("private_key={}", hex(&key.secret)));
        // Setting the port reopens the socket, which loses packets.
        let port = format!("listen_port={TUNNEL_PORT}");
        if !exchange("get=1")?.contains(&port) {
            lines.push(port);
        }
    }
    lines.extend(change.removed.iter().map(|key| format!("public_key={}\nremove=true", hex(&key.0))));
    for (key, peer) in &change.peers {
        lines.push(format!("public_key={}", hex(&key.0)));
        lines.extend(peer.endpoint.map(|endpoint| format!("endpoint={endpoint}")));
        lines.push(format!(
            "persistent_keepalive_interval={}\nreplace_allowed_ips=true",
            peer.keepalive_seconds
        ));
        lines.extend(
            change.allowed_ranges(peer).iter().map(|(base, prefix)| format!("allowed_ip={base}/{prefix}")),
        );
    }
    exchange(&lines.join("\n")).map(drop)
}

fn exchange(request: &str) -> io::Result<Vec<String>> {
    let mut stream = UnixStream::connect(SOCKET)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    stream.write_all(format!("{request}\n\n").as_bytes())?;
    let mut lines = Vec::new();
    for line in BufReader::new(stream).lines() {
        let line = line?;
        match line.strip_prefix("errno=").and_then(|code| code.parse::<i32>().ok()) {
            Some(0) => return Ok(lines),
            Some(code) => return Err(io::Error::from_raw_os_error(code.saturating_abs())),
            None => lines.push(line),
        }
    }
    Err(io::ErrorKind::UnexpectedEof.into())
}
