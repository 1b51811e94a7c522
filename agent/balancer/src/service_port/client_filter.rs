//! Checks that the client of a service address shares a network with the service.
//!
//! The node's packet filter makes the same check first. But service addresses are local addresses, so without this
//! check they would be open to every container after `nft flush ruleset`.

use std::{net::IpAddr, sync::Arc};

use skein_common::{ServiceId, routed::NetworkView};
use tokio::sync::watch;

#[derive(Debug)]
pub(crate) struct ClientFilter {
    pub(crate) service: ServiceId,
    pub(crate) network: watch::Receiver<Arc<NetworkView>>,
}

impl ClientFilter {
    /// Published ports are open to all clients, and service addresses also to the node's own processes.
    pub(crate) fn admits(&self, client: IpAddr, local: IpAddr) -> bool {
        let (IpAddr::V4(client), IpAddr::V4(local)) = (client, local) else { return true };
        let view = self.network.borrow();
        let is_isolated = view
            .settings
            .as_ref()
            .is_some_and(|settings| settings.isolated && settings.service_addresses.contains(local));
        // The kernel gives a local connection its destination as the source address.
        !is_isolated || client == local || view.reaches_service(client, self.service)
    }
}
