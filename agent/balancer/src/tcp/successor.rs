//! Finds the service that has taken over a listening address, for connections that were accepted before it did.
//!
//! Invariant: a connection moves only to where a new connection of the same client would go.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use skein_common::service::BalanceMode;

use crate::{connection_permit::ConnectionPermit, service_port::ServicePort, shared_port::PortOwner};

thread_local! {
    /// Every thread listens on every published port.
    static OWNERS: RefCell<BTreeMap<SocketAddr, Arc<ServicePort>>> = RefCell::default();
}

/// Makes a port the owner of a listening address, until it is dropped or another port claims the address.
pub(crate) struct AddressClaim(SocketAddr, Arc<ServicePort>);

impl AddressClaim {
    pub(crate) fn new(listener: SocketAddr, owner: &PortOwner) -> Option<Self> {
        let PortOwner::Service(port) = owner else { return None };
        OWNERS.with_borrow_mut(|owners| owners.insert(listener, Arc::clone(port)));
        Some(Self(listener, Arc::clone(port)))
    }
}

impl Drop for AddressClaim {
    fn drop(&mut self) {
        OWNERS.with_borrow_mut(|owners| {
            if owners.get(&self.0).is_some_and(|owner| Arc::ptr_eq(owner, &self.1)) {
                owners.remove(&self.0);
            }
        });
    }
}

/// Replaces a closed port with the one that now owns its address. Returns whether it did.
pub(super) fn follow(port: &mut Arc<ServicePort>, permit: &ConnectionPermit, client: IpAddr) -> bool {
    let Some(listener) = permit.listener.filter(|_| permit.is_closing()) else { return false };
    let owner = OWNERS.with_borrow(|owners| owners.get(&listener).cloned());
    let successor = owner.filter(|owner| {
        !Arc::ptr_eq(owner, port)
            && owner.state().policy.mode == BalanceMode::Tcp
            && owner.state().policy.proxy_from == port.state().policy.proxy_from
            && owner.is_open_to(client, listener.ip())
    });
    successor.map(|successor| *port = successor).is_some()
}
