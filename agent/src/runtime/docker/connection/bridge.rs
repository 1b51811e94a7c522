//! Checks whether the engine's default bridge has a stable MAC address.
//!
//! With Docker 20.10 on a recent kernel, the bridge takes the lowest MAC address among its ports. When the container on
//! that port is removed, the bridge's address changes. The other containers keep sending to the old address until their
//! ARP entry expires (within seconds), and their connections stall. The agent only logs a warning, because the bridge
//! belongs to the engine.

use std::{fs, path::Path};

/// The bridge of the network that containers are connected to.
const BRIDGE: &str = "/sys/class/net/docker0";
/// `NET_ADDR_SET`: the address was set explicitly, so it is stable (Linux, Documentation/ABI/testing/sysfs-class-net).
const SET: &str = "3";

/// Logs a warning if the bridge's MAC address can change when containers are added or removed.
pub(super) fn check() {
    if has_unstable_mac(Path::new(BRIDGE)) {
        tracing::warn!(
            "docker0 has no fixed MAC address: connections may stall for seconds whenever a container \
             is removed; run: ip link set dev docker0 address 02:42:ac:11:00:01"
        );
    }
}

fn has_unstable_mac(bridge: &Path) -> bool {
    fs::read_to_string(bridge.join("addr_assign_type")).is_ok_and(|kind| kind.trim() != SET)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_explicitly_set_mac_address_is_stable() {
        let folder = tempfile::tempdir().expect("a folder");
        assert!(!has_unstable_mac(folder.path()), "no such bridge");
        for (kind, loose) in [("0\n", true), ("1\n", true), ("2\n", true), ("3\n", false)] {
            fs::write(folder.path().join("addr_assign_type"), kind).expect("written");
            assert_eq!(has_unstable_mac(folder.path()), loose, "{kind}");
        }
    }
}
