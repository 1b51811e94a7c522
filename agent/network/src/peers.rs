//! What a node finds out about its peers on its own: their addresses, and whether they respond.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::Ipv4Addr,
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt as _, stream};
use skein_common::{NodeId, routed::NetworkView};
use tokio::{
    net::{TcpStream, lookup_host},
    sync::watch,
    time::{sleep, timeout},
};

use crate::{
    plan::{LocalFacts, NodePlan, literal},
    probe::ContainerProbe,
    tunnel::DISCARD_PORT,
};

const RESOLVE_EVERY: Duration = Duration::from_secs(30);
const PROBE_EVERY: Duration = Duration::from_secs(2);
/// Allows for two lost SYNs.
const PROBE_TIMEOUT: Duration = Duration::from_millis(3500);
const PROBES_AT_ONCE: usize = 64;

/// Keeps `facts.hosts` current. A name that stops resolving keeps its last address.
pub(crate) async fn resolve_hosts(
    mut view: watch::Receiver<Arc<NetworkView>>,
    facts: &watch::Sender<LocalFacts>,
) {
    let names_in = |view: &NetworkView| -> BTreeSet<String> {
        let hosts = view.peers.values().filter_map(|peer| peer.host.as_ref());
        hosts.filter(|host| literal(host).is_none()).cloned().collect()
    };
    loop {
        let names = names_in(&view.borrow());
        let mut hosts = BTreeMap::new();
        for name in &names {
            // IPv4 addresses sort first.
            let found = lookup_host((name.as_str(), 0)).await.into_iter().flatten().map(|at| at.ip()).min();
            hosts.extend(
                found.or_else(|| facts.borrow().hosts.get(name).copied()).map(|at| (name.clone(), at)),
            );
        }
        facts.send_if_modified(|facts| replace(&mut facts.hosts, hosts));
        drop(timeout(RESOLVE_EVERY, view.wait_for(|view| names_in(view) != names)).await);
    }
}

/// Keeps `facts.unreachable` current. Without it, a dead node would keep its share of new connections.
pub(crate) async fn probe_backends(
    node: NodeId,
    mut view: watch::Receiver<Arc<NetworkView>>,
    has_leader: impl Fn() -> bool,
    probe: &ContainerProbe,
    facts: &watch::Sender<LocalFacts>,
) {
    while view.wait_for(|view| view.settings.is_some()).await.is_ok() {
        sleep(PROBE_EVERY).await;
        let view = Arc::clone(&view.borrow());
        // With a leader, only suspects are probed: it needs time for a verdict, and has none for one broken pair.
        let suspects = &facts.borrow().unreachable | &probe.take_suspects();
        let nodes = if has_leader() { suspects } else { backend_nodes(&view, node) };
        let peers = nodes.iter().filter_map(|other| view.peers.get(other)).filter(|peer| !peer.is_down);
        let probes: Vec<_> = peers.map(|peer| failure(peer.node, peer.address)).collect();
        let failures: Vec<_> = stream::iter(probes).buffer_unordered(PROBES_AT_ONCE).collect().await;
        facts.send_if_modified(|facts| {
            replace(&mut facts.unreachable, failures.into_iter().flatten().collect())
        });
    }
}

/// Whether the tunnel reaches one of the nodes that are up, or there is none.
pub(crate) async fn reaches_any(node: NodeId, view: &NetworkView) -> bool {
    let peers = view.peers.values().filter(|peer| peer.node != node && !peer.is_down);
    let probes: Vec<_> = peers.take(PROBES_AT_ONCE).map(|peer| failure(peer.node, peer.address)).collect();
    probes.is_empty()
        || stream::iter(probes)
            .buffer_unordered(PROBES_AT_ONCE)
            .any(|failed| std::future::ready(failed.is_none()))
            .await
}

fn backend_nodes(view: &NetworkView, node: NodeId) -> BTreeSet<NodeId> {
    let plan = NodePlan::new(view, node, &LocalFacts::default());
    let backends = plan.iter().flat_map(|plan| plan.backends.values().flatten());
    backends
        .filter_map(|address| Some(view.members.get(address)?.node))
        .filter(|other| *other != node)
        .collect()
}

/// A refused connection is a success: the peer's kernel has responded, which does not depend on its agent.
async fn failure(node: NodeId, address: Ipv4Addr) -> Option<NodeId> {
    match timeout(PROBE_TIMEOUT, TcpStream::connect((address, DISCARD_PORT))).await {
        Ok(Ok(_)) => None,
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => None,
        Ok(Err(_)) | Err(_) => Some(node),
    }
}

/// Returns whether the value has changed.
pub(crate) fn replace<T: PartialEq>(known: &mut T, value: T) -> bool {
    std::mem::replace(known, value) != *known
}
