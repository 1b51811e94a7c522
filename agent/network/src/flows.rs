//! Decides what a new plan means for tracked connections, which keep the translation of their first packet.
//!
//! Invariant: pure. An established TCP connection is closed only if one of its instances has ended or is lost.

use std::{
    collections::BTreeSet,
    net::{Ipv4Addr, SocketAddrV4},
};

use skein_common::{InstanceId, service::Protocol};

use crate::{
    guests,
    plan::{NodePlan, difference},
};

/// A conntrack entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Flow {
    pub(crate) state: FlowState,
    pub(crate) client: SocketAddrV4,
    /// What the client connected to.
    pub(crate) dialed: SocketAddrV4,
    pub(crate) server: SocketAddrV4,
    /// The client is not waiting for a response, and nothing has been sent for a while.
    pub(crate) is_idle: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FlowState {
    Udp,
    Connecting,
    Established,
    /// A closing TCP connection, or another protocol.
    Other,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FlowAction {
    /// Delete the entry, so that the next packet is translated again.
    Forget,
    /// Also reset the local instance's socket.
    Reset { local: SocketAddrV4, remote: SocketAddrV4 },
    /// Keep the entry, and delay the instance's stop.
    Drain(InstanceId),
}

/// The changes that tracked connections have not been checked against yet.
#[derive(Debug, Default)]
pub(crate) struct FlowSweep {
    /// Addresses whose instance has ended or is lost.
    released: BTreeSet<Ipv4Addr>,
    new_host_ports: BTreeSet<(Protocol, u16)>,
    pub(crate) is_due: bool,
}

impl FlowSweep {
    pub(crate) fn note(&mut self, old: &NodePlan, new: &NodePlan) {
        self.released.extend(difference(&old.owners, &new.owners).map(|(address, _)| *address));
        let opened = new.host_ports.iter().filter(|(port, to)| old.host_ports.get(port) != Some(to));
        self.new_host_ports.extend(opened.map(|(port, _)| *port));
        let is_kept = |(service, before): (_, &Vec<_>)| {
            new.backends.get(service).is_some_and(|now| now.starts_with(before))
        };
        self.is_due |= !self.released.is_empty()
            || !self.new_host_ports.is_empty()
            || old.stopping != new.stopping
            || !new.stopping.is_empty() && old.skipping_idle != new.skipping_idle
            || old.proxied != new.proxied
            || !old.backends.iter().all(is_kept);
    }

    pub(crate) fn action(&self, plan: &NodePlan, flow: Flow) -> Option<FlowAction> {
        let Flow { state, client, dialed, server, is_idle } = flow;
        let is_local =
            |end: SocketAddrV4| plan.local.contains_key(end.ip()) || guests::range().contains(*end.ip());
        if self.released.contains(client.ip()) || self.released.contains(server.ip()) {
            let survives = |end: SocketAddrV4| is_local(end) && !self.released.contains(end.ip());
            return Some(match state {
                FlowState::Established if survives(client) => {
                    FlowAction::Reset { local: client, remote: dialed }
                }
                FlowState::Established if survives(server) => {
                    FlowAction::Reset { local: server, remote: client }
                }
                _ => FlowAction::Forget,
            });
        }
        if !plan.settings.service_addresses.contains(*dialed.ip()) || !is_local(client) {
            let is_stale =
                state == FlowState::Udp && self.new_host_ports.contains(&(Protocol::Udp, dialed.port()));
            return is_stale.then_some(FlowAction::Forget);
        }
        let protocol = match state {
            FlowState::Established if is_idle && plan.skipping_idle.contains(dialed.ip()) => return None,
            FlowState::Established => return plan.stopping.get(server.ip()).copied().map(FlowAction::Drain),
            FlowState::Other => return None,
            FlowState::Udp => Protocol::Udp,
            FlowState::Connecting => Protocol::Tcp,
        };
        let is_current = if plan.proxied.contains(&(*dialed.ip(), protocol, dialed.port())) {
            server.ip() == dialed.ip()
        } else {
            plan.backends.get(dialed.ip()).is_some_and(|backends| backends.contains(server.ip()))
        };
        (!is_current).then_some(FlowAction::Forget)
    }
}

#[cfg(test)]
mod tests {
    use skein_common::routed::MemberState::{Lost, Serving, Stopping, Unready};

    use super::{FlowAction::*, FlowState::*, *};
    use crate::fixtures::{add_member, address, plan, service_address, view};

    #[test]
    fn an_idle_connection_delays_a_stop_only_if_that_causes_no_outage_or_is_configured() {
        for (other, skips_idle, is_idle, drains) in [
            (Unready, true, true, false),
            (Unready, true, false, true),
            (Unready, false, true, true),
            (Serving, true, true, true),
        ] {
            let mut view = view();
            add_member(&mut view, (1, 2), 1, "front");
            add_member(&mut view, (2, 2), 2, "front").state = Stopping;
            add_member(&mut view, (2, 3), 2, "front").state = other;
            view.services.clone().keys().for_each(|id| view.services[id].skips_idle_connections = skips_idle);
            let [client, dialed, server] =
                [address(1, 2), service_address(2), address(2, 2)].map(|at| SocketAddrV4::new(at, 80));
            let flow = Flow { state: Established, client, dialed, server, is_idle };
            assert_eq!(FlowSweep::default().action(&plan(&view), flow).is_some(), drains);
        }
    }

    #[test]
    fn flows_follow_the_state_and_the_owner_of_their_backend() {
        let mut view = view();
        add_member(&mut view, (1, 2), 1, "front");
        let same = add_member(&mut view, (2, 2), 2, "front").instance;
        let old = plan(&view);
        let [client, dialed, server] =
            [address(1, 2), service_address(2), address(2, 2)].map(|at| SocketAddrV4::new(at, 80));
        let reset = Some(Reset { local: client, remote: dialed });
        for (state, instance, expected) in [
            (Serving, same, [None; 4]),
            (Unready, same, [Some(Forget), Some(Forget), None, None]),
            (Stopping, same, [Some(Forget), Some(Forget), Some(Drain(same)), None]),
            (Lost, same, [Some(Forget), Some(Forget), reset, Some(Forget)]),
            (Serving, InstanceId::from_random(7), [Some(Forget), Some(Forget), reset, Some(Forget)]),
        ] {
            let member = view.members.get_mut(server.ip()).unwrap();
            (member.state, member.instance) = (state, instance);
            let (new, mut sweep) = (plan(&view), FlowSweep::default());
            sweep.note(&old, &new);
            let actions = [Udp, Connecting, Established, Other]
                .map(|state| sweep.action(&new, Flow { state, client, dialed, server, is_idle: false }));
            assert_eq!((actions, sweep.is_due), (expected, expected != [None; 4]), "{state:?}");
        }
    }
}
