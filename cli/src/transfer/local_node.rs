//! Recognizes the node that the CLI runs on, without access to the agent's files.

use std::{
    fs,
    net::{IpAddr, UdpSocket},
};

use skein_proto::v1::Node;

/// The node that has this computer's hostname or one of its addresses.
pub fn find(nodes: &[Node]) -> Option<&Node> {
    let hostname = fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    let is_own = |address: IpAddr| !address.is_loopback() && UdpSocket::bind((address, 0)).is_ok();
    let named =
        nodes.iter().find(|node| node.description.as_ref().is_some_and(|one| one.name == hostname.trim()));
    named.or_else(|| {
        nodes
            .iter()
            .find(|node| node.description.as_ref().is_some_and(|one| one.address.parse().is_ok_and(is_own)))
    })
}
