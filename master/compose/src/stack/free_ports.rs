//! Chooses the published number of a project's port that has none, as in `ports: ["80"]`.
//!
//! Invariant: such a port is open only at 127.0.0.1, because the file does not ask for a public one. A deployed port keeps
//! its number, because a change would replace the containers.

use std::collections::BTreeSet;

use skein_common::{
    random::mix,
    service::{FREE_PORTS, FREE_PORTS_LABEL, PortPublishing, PortSpec, Route, ServiceSpec},
};

use super::{Stack, image_pins::DeployedSpecs};
use crate::{StackService, service::ports::published};

/// The port numbers that these services need on nodes.
pub fn used_by<'a>(specs: impl Iterator<Item = &'a ServiceSpec>) -> BTreeSet<u16> {
    let mut used = BTreeSet::new();
    for spec in specs {
        used.extend(spec.ports.iter().filter_map(published));
        used.extend(spec.routes.iter().flat_map(Route::claimed_keys).map(|(key, _)| key.listen));
    }
    used
}

impl Stack {
    pub(crate) fn choose_ports(&mut self, deployed: &DeployedSpecs, used: &BTreeSet<u16>) {
        let mut used = used | &used_by(self.services.iter().map(|one| &one.spec));
        for service in self.services.iter_mut().filter(|one| !one.spec.mode.is_job()) {
            service.choose_ports(deployed.get(&service.spec.name), &mut used);
        }
    }
}

impl StackService {
    /// A port stays unpublished if no number is free.
    pub fn choose_ports(&mut self, before: Option<&ServiceSpec>, used: &mut BTreeSet<u16>) {
        let spec = &mut self.spec;
        if spec.networking.host || spec.networking.is_internal() {
            return;
        }
        // Projects start at different numbers, because `used` lacks concurrent deployments and hidden stacks.
        let hash = spec.name.bytes().fold(0, |hash, byte| mix(hash ^ u64::from(byte)));
        let offset = usize::try_from(hash % FREE_PORTS.len() as u64).unwrap_or_default();
        let mut candidates = FREE_PORTS.skip(offset).chain(FREE_PORTS);
        let target = |port: &PortSpec| (port.protocol, port.container_port);
        for port in spec.ports.iter_mut().filter(|port| self.unnumbered_ports.contains(&target(port))) {
            // A published port would bypass the route's rules.
            if spec
                .routes
                .iter()
                .any(|route| route.port == port.container_port && route.rules.restricts_access())
            {
                continue;
            }
            let earlier = before.iter().flat_map(|old| &old.ports).filter(|old| target(old) == target(port));
            let kept = earlier.filter_map(published).find(|number| FREE_PORTS.contains(number));
            let number = kept.or_else(|| candidates.find(|number| used.insert(*number)));
            let loopback = &mut spec.balance.loopback_ports;
            loopback.retain(|old| Some(*old) != published(port));
            loopback.extend(number);
            loopback.sort_unstable();
            spec.labels.extend(number.map(|_| (FREE_PORTS_LABEL.to_owned(), "true".to_owned())));
            port.publish = PortPublishing::Ingress { port: number };
        }
    }
}
