//! Collects the inputs for this node's conditions, and probes the nodes that the leader selects.
//!
//! Invariant: the probe port reads nothing and holds no connection. It sends the node ID, so an address that leads to
//! the wrong machine fails the probe. The kernel picks it from the range in which Docker binds instance ports.
//!
//! See `node_conditions` in the `master` crate for the schedule and the verdicts.

use std::{
    collections::BTreeMap,
    io, mem,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use parking_lot::Mutex;
use skein_agent_network::NetworkHandle;
use skein_common::{NodeId, ServiceId, routed::HostFault};
use skein_os::clock::now;
use skein_proto::{
    convert::timestamp_to_wire,
    v1::{self, PeerProbe},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::machine_watch::MachineWatch;

/// Allows for one lost SYN.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1800);
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// How long after the leader's last heartbeat its verdict on this node applies.
const VERDICT_VALID_FOR: Duration = Duration::from_secs(30);
const MAX_PROBES: usize = 16;
const MAX_RESPONSE_BYTES: u64 = 64;
/// How long a use of the shared network is reported, and how many are.
const USES_FOR: Duration = Duration::from_hours(24);
const MAX_USES: usize = 256;

/// All clones share the same data.
#[derive(Debug, Clone, Default)]
pub(crate) struct NodeChecks {
    pub(crate) machines: Arc<MachineWatch>,
    network: Option<NetworkHandle>,
    pub(crate) disk_fault: Arc<Mutex<Option<HostFault>>>,
    pub(crate) engine: Arc<Mutex<EngineFaults>>,
    leader_heard: Arc<Mutex<Option<Instant>>>,
    unsent: Arc<Mutex<v1::NodeChecks>>,
    requested: watch::Sender<Vec<PeerProbe>>,
    /// When one service last looked up another that it reaches only through the shared network.
    shared_network_uses: Arc<Mutex<BTreeMap<(ServiceId, ServiceId), Instant>>>,
}

/// See `engine_health`.
#[derive(Debug, Default)]
pub(crate) struct EngineFaults {
    pub(crate) is_missing: bool,
    pub(crate) serves_without_it: bool,
    pub(crate) starts_hang: bool,
}

impl EngineFaults {
    fn worst(&self) -> Option<HostFault> {
        Some(match self {
            Self { is_missing: true, .. } => HostFault::new(
                "Docker has not responded since the agent started",
                "install and start Docker on the node; the agent's log has the error",
            ),
            Self { serves_without_it: true, .. } => HostFault::new(
                "the container engine is not responding, but its containers still run",
                "check journalctl -u docker on the node, then run systemctl restart docker",
            ),
            Self { starts_hang: true, .. } => HostFault::new(
                "the container engine does not start containers",
                "check journalctl -u containerd -u docker on the node, then restart both",
            ),
            _ => return None,
        })
    }
}

impl NodeChecks {
    pub(crate) fn new(network: Option<NetworkHandle>) -> Self {
        Self { network, ..Self::default() }
    }

    /// Why containers have no working network here. Other nodes and the masters do not affect it.
    fn network_fault(&self) -> Option<HostFault> {
        self.network.as_ref()?.probe().fault()
    }

    /// Why external load balancers should avoid this node. The leader decides if there is one, because only it knows
    /// whether all nodes have the same fault.
    pub(crate) fn reason_to_avoid(&self, node: NodeId) -> Option<String> {
        let cause = self.network_fault().map(|fault| fault.cause);
        if self.leader_heard.lock().is_none_or(|at| at.elapsed() > VERDICT_VALID_FOR) {
            return cause;
        }
        let view = self.network.as_ref()?.view();
        let is_withdrawn = view.borrow().nodes.get(&node).is_some_and(|own| own.is_withdrawn);
        is_withdrawn.then(|| cause.unwrap_or_else(|| "the node is withdrawn; see skein node ls".to_owned()))
    }

    /// Returns the content of the next heartbeat. Each probe result is returned once.
    pub(crate) fn report(&self) -> v1::NodeChecks {
        let mut unsent = self.unsent.lock();
        let probes = mem::take(&mut unsent.probes);
        let mut uses = self.shared_network_uses.lock();
        uses.retain(|_, at| at.elapsed() < USES_FOR);
        let pairs = uses.keys().map(|(from, to)| v1::ServicePair {
            from_service_id: from.to_string(),
            to_service_id: to.to_string(),
        });
        let engine_fault = self.engine.lock().worst();
        let is_engine = engine_fault.is_some();
        let faults = [(false, self.network_fault()), (true, engine_fault.or(self.disk_fault.lock().clone()))];
        let faults = faults.into_iter().filter_map(|(is_disk, fault)| {
            let is_engine = is_disk && is_engine;
            fault.map(|HostFault { cause, remedy }| v1::HostFault { is_disk, cause, remedy, is_engine })
        });
        let container = self.network.as_ref().and_then(|network| network.probe().address());
        let tunnel = self.network.as_ref().and_then(NetworkHandle::tunnel_implementation);
        let client_error = self.network.as_ref().and_then(NetworkHandle::client_address_error);
        v1::NodeChecks {
            probes,
            tunnel: tunnel.unwrap_or_default().to_owned(),
            faults: faults.collect(),
            client_address_error: client_error.unwrap_or_default(),
            container_address: container.map(|address| address.to_string()).unwrap_or_default(),
            silent_node_ids: self.machines.silent(),
            shared_network_uses: pairs.collect(),
            sent_at: Some(timestamp_to_wire(now())),
            ..unsent.clone()
        }
    }

    pub(crate) fn record_shared_network_use(&self, from: ServiceId, to: ServiceId) {
        let mut uses = self.shared_network_uses.lock();
        if uses.len() < MAX_USES || uses.contains_key(&(from, to)) {
            uses.insert((from, to), Instant::now());
        }
    }

    pub(crate) fn probe_port(&self) -> Option<u16> {
        u16::try_from(self.unsent.lock().probe_port).ok().filter(|port| *port != 0)
    }

    pub(crate) fn set_takes_backups(&self, takes_backups: bool) {
        self.unsent.lock().takes_backups = takes_backups;
    }

    pub(crate) fn set_unprivileged(&self) {
        self.unsent.lock().unprivileged = true;
    }

    pub(crate) fn set_name_server_error(&self, error: &str) {
        error.clone_into(&mut self.unsent.lock().name_server_error);
    }

    /// Replaces the probes that have not started yet.
    pub(crate) fn request_probes(&self, mut probes: Vec<PeerProbe>) {
        *self.leader_heard.lock() = Some(Instant::now());
        probes.truncate(MAX_PROBES);
        self.requested.send_replace(probes);
    }

    /// Sends probes and responds to them until it is canceled.
    pub(crate) async fn run_probes(self, node: NodeId, address: String) {
        let mut requested = self.requested.subscribe();
        let (listener, port) = match listen(&address).await {
            Ok(bound) => bound,
            Err(error) => {
                return tracing::warn!(%error, "failed to open the probe port; peer probes are disabled");
            }
        };
        self.unsent.lock().probe_port = port.into();
        let probing = async {
            while requested.changed().await.is_ok() {
                let peers = requested.borrow_and_update().clone();
                let results = join_all(peers.into_iter().map(|peer| self.probe_both_paths(peer))).await;
                self.unsent.lock().probes = results;
            }
        };
        tokio::join!(probing, respond(listener, node));
    }

    /// Balancers connect from the node itself, and instances from a container's position.
    async fn probe_both_paths(&self, peer: PeerProbe) -> PeerProbe {
        let from_container = async {
            let (node, address) = (peer.node_id.parse().ok()?, peer.container_address.parse().ok()?);
            self.network.as_ref()?.probe().reach(node, address).await
        };
        let (mut result, reached) = tokio::join!(probe(peer.clone()), from_container);
        result.container_reached = reached.map(|reached| reached.is_ok());
        if let Some(Err(error)) = reached {
            error.clone_into(&mut result.error);
        }
        result
    }
}

/// Listens on all addresses, because probes come to the advertised address or through the tunnel. `port_filter` keeps
/// other machines away. A node that advertises a loopback address has peers only on its own machine.
async fn listen(address: &str) -> io::Result<(TcpListener, u16)> {
    let at: IpAddr = match address.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) if address.is_loopback() => address,
        Ok(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        _ => Ipv4Addr::UNSPECIFIED.into(),
    };
    let listener = TcpListener::bind((at, 0)).await?;
    let port = listener.local_addr()?.port();
    Ok((listener, port))
}

async fn respond(listener: TcpListener, node: NodeId) {
    let id = node.to_string();
    loop {
        match listener.accept().await {
            // The ID fits into the socket's buffer, so a client cannot block this write.
            Ok((mut stream, _)) => drop(stream.write_all(id.as_bytes()).await),
            Err(_) => sleep(RETRY_AFTER).await,
        }
    }
}

async fn probe(peer: PeerProbe) -> PeerProbe {
    let exchange = async {
        let port = u16::try_from(peer.port).map_err(io::Error::other)?;
        let stream = TcpStream::connect((peer.address.trim_matches(['[', ']']), port)).await?;
        let mut response = Vec::new();
        stream.take(MAX_RESPONSE_BYTES).read_to_end(&mut response).await.map(|_| response)
    };
    let error = match timeout(PROBE_TIMEOUT, exchange).await {
        Ok(Ok(response)) if response == peer.node_id.as_bytes() => String::new(),
        Ok(Ok(_)) => "another machine responds".to_owned(),
        Ok(Err(error)) if error.raw_os_error().is_some() => error.kind().to_string(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "timed out".to_owned(),
    };
    PeerProbe { error, ..peer }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_probe_succeeds_only_if_the_expected_node_responds() {
        let (listener, port) = listen("127.0.0.1").await.unwrap();
        tokio::spawn(respond(listener, NodeId::from_random(1)));
        for (node, error) in [(1, ""), (2, "another machine responds")] {
            let (node_id, address) = (NodeId::from_random(node).to_string(), "127.0.0.1".to_owned());
            let peer = PeerProbe { node_id, address, port: port.into(), ..PeerProbe::default() };
            assert_eq!(probe(peer).await.error, error);
        }
    }
}
