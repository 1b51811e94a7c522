//! Maps IP addresses to containers.
//!
//! Invariant: the map follows the worker's observations. An unknown address may belong to a container that has just
//! started, so the name server briefly waits for it to appear.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc, time::Duration};

use skein_common::ServiceId;
use tokio::{sync::watch, time};

/// A container may send a query before the engine has reported its address.
const PATIENCE: Duration = Duration::from_millis(500);

pub(crate) type ServiceByAddress = Arc<BTreeMap<IpAddr, ServiceId>>;

#[derive(Debug, Clone)]
pub(crate) struct ContainerAddresses {
    addresses: watch::Receiver<ServiceByAddress>,
}

impl ContainerAddresses {
    pub(crate) const fn new(addresses: watch::Receiver<ServiceByAddress>) -> Self {
        Self { addresses }
    }

    pub(crate) fn known(&self, address: IpAddr) -> Option<ServiceId> {
        self.addresses.borrow().get(&address.to_canonical()).copied()
    }

    pub(crate) async fn find(&self, address: IpAddr) -> Option<ServiceId> {
        let mut addresses = self.addresses.clone();
        let address = address.to_canonical();
        let there = addresses.wait_for(|known| known.contains_key(&address));
        let known = time::timeout(PATIENCE, there).await.ok()?.ok()?;
        known.get(&address).copied()
    }
}
