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

#[derive(Serialize, Deserialize)]
struct Stored<Keys, View> {
    keys: Keys,
    view: View,
    hosts: BTreeMap<String, IpAddr>,
    /// Versions 0.5 to 0.7 saved the members in [`MemberState::Fallback`] here, and as unready in `view`.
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

impl SavedNetwork {
    /// Returns `None` if the file is missing or corrupt. The leader then sends the view and accepts a new key.
    pub(crate) fn load(directory: &Path) -> io::Result<Option<Self>> {
        let bytes = match fs::read(directory.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            bytes => bytes?,
        };
        let saved: Option<Stored<TunnelKeys, NetworkView>> =
            FORMAT.decode(&bytes).ok().and_then(|content| skein_msgpack::from_slice(content).ok());
        if saved.is_none() {
            tracing::warn!(
                "the network checkpoint is corrupt; keeping the kernel's state until a master responds"
            );
        }
        Ok(saved.map(|Stored { keys, mut view, hosts, fallbacks, id }| {
            for address in &fallbacks {
                if let Some(member) = view.members.get_mut(address) {
                    member.state = MemberState::Fallback;
                }
            }
            journal::replay(directory, id, &mut view);
            Self { keys, view, hosts }
        }))
    }

    /// Returns the journal for the changes from now on.
    pub(crate) fn save(&self, directory: &Path) -> io::Result<Journal> {
        let (keys, view, hosts) = (&self.keys, &self.view, self.hosts.clone());
        let stored = Stored { keys, view, hosts, fallbacks: Vec::new(), id: rand::random() };
        FORMAT.stream_private(directory, FILE, |file| skein_msgpack::write(file, &stored))?;
        Journal::begin(directory, stored.id)
    }
}

#[cfg(test)]
mod tests {
    use skein_common::{InstanceId, NodeId, ServiceId, routed::NetworkMember};

    use super::*;

    #[test]
    fn a_fallback_survives_in_the_form_of_version_0_7_and_in_the_current_one() {
        let member = NetworkMember {
            address: Ipv4Addr::new(10, 248, 0, 2),
            instance: InstanceId::from_random(1),
            service: ServiceId::from_random(2),
            node: NodeId::from_random(3),
            slot: 1,
            hostname: String::new(),
            networks: [].into(),
            internal: false,
            state: MemberState::Unready,
            ipv6: false,
        };
        let mut view = NetworkView::default();
        view.members.insert(member.address, member.clone());
        let (keys, fallbacks) = (TunnelKeys::generate().unwrap(), vec![member.address]);
        let old = Stored { keys, view, hosts: [].into(), fallbacks, id: 1 };
        let directory = tempfile::tempdir().unwrap();
        FORMAT.stream_private(directory.path(), FILE, |file| skein_msgpack::write(file, &old)).unwrap();
        for _ in 0..2 {
            let loaded = SavedNetwork::load(directory.path()).unwrap().unwrap();
            assert_eq!(loaded.view.members[&member.address].state, MemberState::Fallback);
            loaded.save(directory.path()).unwrap();
        }
    }
}
