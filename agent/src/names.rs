//! Service discovery for containers: a name server on this node, and virtual addresses on its loopback interface.
//!
//! Invariant: a name resolves only once its address exists and has a listener. An agent without permission to add
//! addresses provides neither and logs this once, and containers keep using the engine's resolvers.
//!
//! See `names` in `agent/core` for name resolution, and `agent/balancer` for the traffic.

mod container_addresses;
mod forward;
mod server;
mod wire;

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
    time::Duration,
};

use skein_agent_balancer::{ListeningPart, LoopbackInterface, ServiceNames, SocketStore};
use tokio::time;
use tokio_util::sync::CancellationToken;

pub(crate) use self::container_addresses::{ContainerAddresses, ServiceByAddress};
use self::server::DnsListener;
use crate::{
    node_checks::NodeChecks,
    runtime::{ContainerResolver, ContainerRuntime},
};

/// The bridge of the containers' network. Containers reach the node at its address.
const BRIDGE: &str = "docker0";
/// The retry interval if the address is in use or does not exist yet.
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
    config: NamesConfig,
    names: ServiceNames,
    containers: ContainerAddresses,
    runtime: Arc<dyn ContainerRuntime>,
    /// These sockets queue the queries that arrive while the agent restarts.
    sockets: SocketStore,
}

impl NameServer {
    pub(crate) fn new(
        config: NamesConfig,
        names: ServiceNames,
        containers: ContainerAddresses,
        runtime: Arc<dyn ContainerRuntime>,
        sockets: SocketStore,
    ) -> Self {
        Self { config, names, containers, runtime, sockets }
    }

    /// Runs until `stop` is cancelled. Containers are configured to use the server only once it listens.
    pub(crate) async fn run(self, checks: NodeChecks, stop: CancellationToken) {
        let mut trouble = String::new();
        loop {
            match self.listen() {
                Ok((address, server)) => {
                    tracing::info!(%address, "name server started");
                    checks.set_name_server_error("");
                    self.runtime.resolve_with(ContainerResolver::Agent(address));
                    server.run(stop).await;
                    return;
                }
                Err(error) => {
                    // An engine without a network cannot create containers yet either.
                    let is_coming = error.kind() == std::io::ErrorKind::NotFound;
                    self.runtime.resolve_with(if is_coming {
                        ContainerResolver::Expected
                    } else {
                        ContainerResolver::Engine
                    });
                    let text = error.to_string();
                    if text != trouble {
                        let error = &error as &dyn std::error::Error;
                        tracing::warn!(error, "failed to start the name server; retrying");
                        checks.set_name_server_error(&text);
                        trouble = text;
                    }
                }
            }
            tokio::select! {
                () = stop.cancelled() => return,
                () = time::sleep(TRY_AGAIN) => {}
            }
        }
    }

    fn listen(&self) -> std::io::Result<(Ipv4Addr, DnsListener)> {
        let loopback = &self.names.loopback;
        let address = match self.config.address {
            Some(address) => {
                loopback.add_address(address)?;
                address
            }
            None => loopback.address_of(BRIDGE)?.ok_or_else(|| {
                std::io::Error::new(std::io::ErrorKind::NotFound, format!("{BRIDGE} has no address yet"))
            })?,
        };
        let server =
            DnsListener::bind(address, Arc::clone(&self.names.zone), self.containers.clone(), &self.sockets)?;
        // Close inherited sockets, in case the server previously used a different address.
        self.sockets.close_unused(ListeningPart::NameServer);
        Ok((address, server))
    }
}

/// Removes all addresses that this node has added, and returns their number.
///
/// # Errors
/// This process is not permitted to change addresses.
pub fn uninstall(node: skein_common::NodeId) -> std::io::Result<usize> {
    let loopback = LoopbackInterface::open(node)?;
    let held = loopback.own_addresses()?;
    held.iter().try_for_each(|address| loopback.remove_address(*address))?;
    Ok(held.len())
}

/// Whether a query comes from this machine. Forwarding such a query could create a loop.
fn is_own(source: IpAddr, own: Ipv4Addr) -> bool {
    source.is_loopback() || source.to_canonical() == IpAddr::V4(own)
}
