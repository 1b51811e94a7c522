//! The file with which a node restores its network without masters. It contains the tunnel's private key.

use std::{
    collections::BTreeMap,
    fs, io,
    net::{IpAddr, Ipv4Addr},
    path::Path,
};

use serde::{Deserialize, Serialize};
use skein_common::{
    network::Ipv4Network,
    routed::{MemberState, NetworkView},
};
use skein_os::durable_file::{self, FileFormat};

use crate::{
    journal::{self, Journal},
    keys::TunnelKeys,
};

const FILE: &str = "network";
const CLAIMED_FILE: &str = "claimed-ranges";
const FORMAT: FileFormat = FileFormat { mark: *b"SKEINNET", version: 1 };

#[derive(Debug)]
pub(crate) struct SavedNetwork {
    pub(crate) keys: TunnelKeys,
    pub(crate) view: NetworkView,
    /// The addresses of nodes that advertise a host name, in case the name server runs in the cluster.
    pub(crate) hosts: BTreeMap<String, IpAddr>,
}

/// Agents of 0.4 must be able to read the file, and do not know [`MemberState::Fallback`].
#[derive(Serialize, Deserialize)]
struct Stored<Keys> {
    keys: Keys,
    view: NetworkView,
    hosts: BTreeMap<String, IpAddr>,
    /// The members that `view` lists as unready instead.
    #[serde(default)]
    fallbacks: Vec<Ipv4Addr>,
    /// Identifies the journal's records that follow this checkpoint.
    #[serde(default)]
    id: u64,
}

/// Returns the instance ranges that the node has routed before.
pub(crate) fn load_claimed(directory: &Path) -> Vec<Ipv4Network> {
    let text = fs::read_to_string(directory.join(CLAIMED_FILE)).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

pub(crate) fn save_claimed(directory: &Path, ranges: &[Ipv4Network]) -> io::Result<()> {
    let lines = Vec::from_iter(ranges.iter().map(ToString::to_string));
    durable_file::replace(directory, CLAIMED_FILE, lines.join("\n").as_bytes())
}

fn with_state(mut view: NetworkView, addresses: &[Ipv4Addr], state: MemberState) -> NetworkView {
    for address in addresses {
        view.members.get_mut(address).into_iter().for_each(|member| member.state = state);
    }
    view
}

impl SavedNetwork {
    /// Returns `None` if the file is missing or corrupt. The leader then sends the view and accepts a new key.
    pub(crate) fn load(directory: &Path) -> io::Result<Option<Self>> {
        let bytes = match fs::read(directory.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            bytes => bytes?,
        };
        let saved: Option<Stored<TunnelKeys>> =
            FORMAT.decode(&bytes).ok().and_then(|content| skein_msgpack::from_slice(content).ok());
        if saved.is_none() {
            tracing::warn!(
                "the network checkpoint is corrupt; keeping the kernel's state until a master responds"
            );
        }
        Ok(saved.map(|Stored { keys, view, hosts, fallbacks, id }| {
            let mut view = with_state(view, &fallbacks, MemberState::Fallback);
            journal::replay(directory, id, &mut view);
            Self { keys, view, hosts }
        }))
    }

    /// Returns the journal for the changes from now on.
    pub(crate) fn save(&self, directory: &Path) -> io::Result<Journal> {
        let fallbacks = self.view.members.values().filter(|member| member.state == MemberState::Fallback);
        let fallbacks: Vec<_> = fallbacks.map(|member| member.address).collect();
        let view = with_state(self.view.clone(), &fallbacks, MemberState::Unready);
        let stored =
            Stored { keys: &self.keys, view, hosts: self.hosts.clone(), fallbacks, id: rand::random() };
        FORMAT.stream_private(directory, FILE, |file| skein_msgpack::write(file, &stored))?;
        Journal::begin(directory, stored.id)
    }
}

#[cfg(test)]
mod tests {
    use skein_common::{InstanceId, NodeId, ServiceId, routed::NetworkMember};

    use super::*;

    #[test]
    fn a_fallback_is_saved_in_a_form_that_earlier_agents_can_read() {
        let member = NetworkMember {
            address: Ipv4Addr::new(10, 248, 0, 2),
            instance: InstanceId::from_random(1),
            service: ServiceId::from_random(2),
            node: NodeId::from_random(3),
            slot: 1,
            hostname: String::new(),
            networks: [].into(),
            internal: false,
            state: MemberState::Fallback,
            ipv6: false,
        };
        let mut view = NetworkView::default();
        view.members.insert(member.address, member);
        let saved = SavedNetwork { keys: TunnelKeys::generate().unwrap(), view, hosts: [].into() };
        let directory = tempfile::tempdir().unwrap();
        saved.save(directory.path()).unwrap();
        let bytes = fs::read(directory.path().join(FILE)).unwrap();
        assert!(!String::from_utf8_lossy(&bytes).contains("Fallback"));
        assert_eq!(SavedNetwork::load(directory.path()).unwrap().unwrap().view, saved.view);
    }
}
