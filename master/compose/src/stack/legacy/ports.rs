//! Keeps published ports reachable in the way that an earlier release has deployed them.

use std::{collections::BTreeSet, net::IpAddr};

use serde_json::Value as Json;
use skein_common::service::{OPEN_PORTS_LABEL, REPLICA_PORTS_LABEL};
use skein_master_state::Capability;

use crate::{
    StackService,
    diagnostic::{Diagnostic, Severity},
    service::ports,
    stack::{Stack, image_pins::DeployedSpecs},
};

impl Stack {
    /// Keeps balancing the port ranges that are deployed that way, because clients may use only one of the ports.
    pub(crate) fn keep_balanced_ranges(&mut self, deployed: &DeployedSpecs, level: u32) {
        for StackService { spec, .. } in &mut self.services {
            let before = deployed.get(&spec.name);
            let ranges = spec.ports.iter().filter_map(|port| {
                let range =
                    spec.replica_range(port).filter(|_| Capability::ReplicaPorts.is_enabled_at(level))?;
                let was_balanced =
                    before.is_some_and(|old| old.ports.contains(port) && old.replica_range(port).is_none());
                (!was_balanced).then(|| format!("{}-{}/{}", range.start(), range.end(), port.protocol))
            });
            let list = Vec::from_iter(ranges.collect::<BTreeSet<_>>()).join(",");
            spec.labels.remove(REPLICA_PORTS_LABEL);
            spec.labels.extend((!list.is_empty()).then(|| (REPLICA_PORTS_LABEL.to_owned(), list)));
        }
    }

    /// Leaves open the loopback ports that a release before 0.4 has opened to other machines, because clients may rely on
    /// them, and returns a warning for each service. Such a release recorded no deployments.
    pub(crate) fn keep_open_ports(&mut self, deployed: &DeployedSpecs, has_history: bool) -> Vec<Diagnostic> {
        let mut kept = Vec::new();
        for (position, service) in self.services.iter_mut().enumerate() {
            let (Some(before), spec) = (deployed.get(&service.spec.name), &mut service.spec) else {
                continue;
            };
            let unchanged = spec.ports.iter().filter(|port| before.ports.contains(port));
            let open: BTreeSet<_> = (unchanged.filter_map(ports::published))
                .filter(|port| !before.balance.loopback_ports.contains(port))
                .filter(|port| !has_history || before.known_labels().open_ports().any(|open| open == *port))
                .filter(|port| spec.balance.loopback_ports.contains(port))
                .collect();
            spec.balance.loopback_ports.retain(|port| !open.contains(port));
            spec.balance.port_addresses.retain(|one| !open.contains(&one.port));
            let list = open.iter().map(u16::to_string).collect::<Vec<_>>().join(",");
            if !list.is_empty() {
                spec.labels.insert(OPEN_PORTS_LABEL.to_owned(), list.clone());
                kept.push((position, list));
            }
        }
        let warning = |(position, list): (usize, String)| {
            let message = format!(
                "port {list} stays open to other machines, as it was deployed: to close it, change the port, or \
                 deploy once without it"
            );
            let error = self.diagnostic_for_field(self.services.get(position)?, "spec.ports", message);
            Some(Diagnostic { severity: Severity::Warning, ..error })
        };
        kept.into_iter().filter_map(warning).collect()
    }
}

/// Whether a service of a stored file is known not to publish this port at this address.
pub fn lacks_port(service: &Json, address: IpAddr, number: u16) -> bool {
    // An IPv6 address has several spellings.
    let has_address = |item: &str| {
        let mut words = item.split(|one: char| !(one.is_ascii_hexdigit() || matches!(one, '.' | ':')));
        item.contains(&address.to_string())
            || words.any(|word| {
                let without_ports = word.rsplitn(3, ':').last().unwrap_or_default();
                [word, without_ports].iter().any(|text| text.parse() == Ok(address))
            })
    };
    let number = number.to_string();
    // A range may include the number.
    let may_list = |item: String| has_address(&item) && (item.contains(&number) || item.contains('-'));
    service["ports"].as_array().is_some_and(|ports| !ports.iter().map(Json::to_string).any(may_list))
}
