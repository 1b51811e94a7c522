//! Service discovery for containers: a name server on this node, and virtual addresses on its loopback interface.
//!
//! Invariant: a name resolves only once its address exists and has a listener. An agent without permission to add
//! addresses provides neither and logs this once, and the engine resolves names instead (`stack_bridges`).
//!
//! See `names` in `agent/core` for name resolution, and `agent/balancer` for the traffic.

mod address_claim;
mod directory;
mod forward;
mod server;
mod wire;

use std::{
    io,
    net::{Ipv4Addr, UdpSocket},
    sync::Arc,
    time::Duration,
};

use skein_agent_balancer::{FirewallTable, ListeningPart, SocketStore};
use skein_agent_network::LoopbackInterface;
use tokio::{task::JoinHandle, time};
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

pub(crate) use self::directory::NameDirectory;
use self::server::DnsListener;
use crate::runtime::{ContainerResolver, ContainerRuntime};

/// The bridge of the containers' network. Containers reach the node at its address.
const BRIDGE: &str = "docker0";
/// How often to check the address, which may be in use, not exist yet, or have changed.
const TRY_AGAIN: Duration = Duration::from_secs(1);

/// The name server settings of this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct NamesConfig {
    /// The name server's address; `None` = the address of the engine's bridge. It is added to the loopback interface if
    /// no interface has it.
    pub address: Option<Ipv4Addr>,
}

/// The name server of this node; spawn [`NameServer::run`].
pub(crate) struct NameServer {
    pub(crate) config: NamesConfig,
    pub(crate) loopback: LoopbackInterface,
    pub(crate) directory: Arc<NameDirectory>,
    pub(crate) runtime: Arc<dyn ContainerRuntime>,
    /// These sockets queue the queries that arrive while the agent restarts.
    pub(crate) sockets: SocketStore,
}

struct RunningListener {
    address: Ipv4Addr,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl RunningListener {
    async fn stop(self) {
        self.stop.cancel();
        let _ = self.task.await;
    }
}

impl NameServer {
    /// Runs until `stop` is cancelled. Serves the engine's bridge, the gateway of routed containers, or both while the
    /// cluster is being switched.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let (mut bridge, mut gateway, mut trouble) = (None, None, String::new());
        let mut network = self.directory.network.clone();
        while !stop.is_cancelled() {
            let settings = network.borrow_and_update().settings.clone();
            let mut result =
                self.listen(&mut gateway, settings.as_ref().map(|settings| settings.gateway)).await;
            if settings.is_some_and(|settings| settings.isolated) {
                // When the cluster returns to host ports, an assignment can arrive before the new settings. Its
                // container must wait for the bridge's listener, because it cannot reach the gateway.
                self.runtime.resolve_with(ContainerResolver::Expected);
                result = result.and(self.listen(&mut bridge, None).await);
            } else {
                result = result.and(self.serve_bridge(&mut bridge, &stop).await);
            }
            let text = result.as_ref().err().map(ToString::to_string).unwrap_or_default();
            match result {
                // Including inherited sockets, in case the server previously used a different address.
                Ok(()) => self.sockets.close_unused(ListeningPart::NameServer),
                Err(error) if text != trouble => {
                    tracing::warn!(%error, "failed to start the name server; retrying");
                }
                Err(_) => {}
            }
            self.directory.checks.set_name_server_error(&text);
            trouble = text;
            tokio::select! {
                () = stop.cancelled() => {}
                Ok(()) = network.changed() => {}
                () = time::sleep(TRY_AGAIN) => {}
            }
        }
        for listener in bridge.into_iter().chain(gateway) {
            listener.stop().await;
        }
    }

    /// Containers on the bridge are configured to use the server only once it listens.
    async fn serve_bridge(
        &self,
        listener: &mut Option<RunningListener>,
        stop: &CancellationToken,
    ) -> io::Result<()> {
        let current = listener.as_ref().map(|listener| listener.address);
        let engine_responds = async { self.runtime.version().await.is_ok() };
        let found = stop.run_until_cancelled(find_bridge(|| self.bridge_address(current), engine_responds));
        let listening = match found.await.flatten() {
            Some(Ok(address)) => self.listen(listener, Some(address)).await.map(|()| address),
            Some(Err(error)) => Err(error),
            None => {
                self.runtime.resolve_with(ContainerResolver::Expected);
                return Ok(());
            }
        };
        self.runtime.resolve_with(match &listening {
            Ok(address) => ContainerResolver::Agent(*address),
            Err(error) if error.kind() == io::ErrorKind::NotFound => ContainerResolver::NoBridge,
            Err(_) => ContainerResolver::Engine,
        });
        listening.map(drop)
    }

    fn bridge_address(&self, current: Option<Ipv4Addr>) -> io::Result<Ipv4Addr> {
        // Binding is cheaper than listing the machine's addresses, which include those of all services.
        let is_gone = |address| {
            UdpSocket::bind((address, 0)).is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
        };
        match (current.filter(|address| !is_gone(*address)), self.config.address) {
            (Some(address), _) => Ok(address),
            (None, Some(address)) => self.loopback.add_address(address).map(|()| address),
            (None, None) => {
                self.loopback.address_of(BRIDGE)?.or(current).ok_or_else(|| {
                    io::Error::new(io::ErrorKind::NotFound, format!("{BRIDGE} has no address"))
                })
            }
        }
    }

    /// Starts, moves or stops a listener, so that it has this address.
    async fn listen(
        &self,
        listener: &mut Option<RunningListener>,
        address: Option<Ipv4Addr>,
    ) -> io::Result<()> {
        if let Some(old) = listener.take_if(|listener| Some(listener.address) != address) {
            old.stop().await;
        }
        if let (None, Some(address)) = (&listener, address) {
            let server = DnsListener::bind_at(
                (address, forward::PORT).into(),
                Arc::clone(&self.directory),
                &self.sockets,
            )?;
            tracing::info!(%address, "name server started");
            let stop = CancellationToken::new();
            let task = tokio::spawn(server.run(stop.clone()).in_current_span());
            *listener = Some(RunningListener { address, stop, task });
        }
        Ok(())
    }
}

/// Looks up the bridge's address; `None` = the engine is not running. The engine configures its bridge before it serves
/// requests, so a missing address is a fault only after a response.
async fn find_bridge(
    look_up: impl Fn() -> io::Result<Ipv4Addr>,
    engine_responds: impl Future<Output = bool>,
) -> Option<io::Result<Ipv4Addr>> {
    match look_up() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => engine_responds.await.then(look_up),
        found => Some(found),
    }
}

/// Removes the firewall tables and all addresses that this node has added. Returns the number of addresses.
///
/// # Errors
/// This process is not permitted to change addresses.
pub fn uninstall(node: skein_common::NodeId) -> io::Result<usize> {
    let loopback = LoopbackInterface::open(node)?;
    let held = loopback.own_addresses()?;
    held.iter().try_for_each(|address| loopback.remove_address(*address))?;
    FirewallTable::SERVICES.remove()?;
    FirewallTable::PORTS.remove()?;
    skein_agent_network::DockerUserJump::remove()?;
    Ok(held.len())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn a_missing_bridge_is_a_fault_only_once_the_engine_responds() {
        let bridge = Cell::new(None);
        let look_up = || bridge.get().ok_or_else(|| io::ErrorKind::NotFound.into());
        assert!(find_bridge(look_up, async { false }).await.is_none());
        assert!(find_bridge(look_up, async { true }).await.unwrap().is_err());

        let address = Ipv4Addr::new(172, 17, 0, 1);
        let engine_starts = async { bridge.replace(Some(address)).is_none() };
        assert_eq!(find_bridge(look_up, engine_starts).await.unwrap().unwrap(), address);
    }
}
