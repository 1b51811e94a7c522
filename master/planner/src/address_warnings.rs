//! Warns where a rule about client addresses admits more clients than it seems to.

use std::net::Ipv4Addr;

use skein_common::{cluster::NetworkMode, network::cidr::Cidr, service::ServiceSpec};
use skein_master_state::ClusterState;

/// Returns one sentence per warning, prefixed with the field.
#[must_use]
pub fn address_warnings(state: &ClusterState, spec: &ServiceSpec) -> Vec<String> {
    let routes = spec.routes.iter().enumerate().map(|(position, route)| {
        (format!("routes[{position}].rules.allow_from"), &route.rules.allow_from, "may use this route")
    });
    let proxies = [
        ("balance.proxy_from".to_owned(), &spec.balance.proxy_from, "must send a PROXY header"),
        ("balance.forwarded_from".to_owned(), &spec.balance.forwarded_from, "can forge client addresses"),
    ];
    let wide = routes.chain(proxies).filter_map(|(field, ranges, effect)| {
        let (range, instances) = range_with_containers(state, ranges)?;
        Some(format!(
            "spec.{field}: {range} includes the containers of all stacks, which therefore {effect}: use a narrower \
             range, or also list {instances} if that is intended"
        ))
    });
    wide.chain(hidden_clients(state, spec)).collect()
}

/// A range that includes all instances without listing them, and their range.
fn range_with_containers(state: &ClusterState, ranges: &[Cidr]) -> Option<(Cidr, String)> {
    let instances = state.settings().config.networking.instance_addresses().first()?;
    let is_wide = |range: &&Cidr| {
        range.contains(instances.base().into())
            && range.contains(instances.last().into())
            && !range.contains(Ipv4Addr::UNSPECIFIED.into())
    };
    let wide = ranges.iter().find(is_wide).filter(|_| state.network_mode() != NetworkMode::HostPorts)?;
    let instances = instances.to_string();
    ranges.iter().all(|range| range.to_string() != instances).then_some((*wide, instances))
}

/// Warns if the spec asks for the addresses of clients in vain. `skein doctor` covers the default.
fn hidden_clients(state: &ClusterState, spec: &ServiceSpec) -> Option<String> {
    let service = state.service_by_name(&spec.name).filter(|_| spec.balance.keep_client_address.is_some())?;
    let cause = service.client_address_warning()?;
    Some(format!("spec.balance.keep_client_address: has no effect, because {cause}"))
}

#[cfg(test)]
mod tests {
    use skein_common::service::{PortPublishing, Route};

    use super::*;
    use crate::testing::{Cluster, publishing, spec};

    #[test]
    fn a_range_that_silently_includes_the_containers_warns() {
        let cluster = Cluster::routed(0);
        for (ranges, count) in
            [("10.0.0.0/8", 2), ("10.1.0.0/16", 0), ("10.0.0.0/8 10.248.0.0/14", 0), ("0.0.0.0/0", 0)]
        {
            let (mut spec, mut route) = (spec("web"), Route::new("a.example", "/", 80));
            route.rules.allow_from = ranges.split(' ').map(|range| range.parse().unwrap()).collect();
            spec.balance.proxy_from.clone_from(&route.rules.allow_from);
            spec.routes.push(route);
            assert_eq!(address_warnings(&cluster.state, &spec).len(), count, "{ranges}");
        }
    }

    #[test]
    fn a_service_or_node_that_cannot_keep_client_addresses_says_so() {
        use crate::node_conditions::{NodeChecks, conditions};
        let mut mail = publishing(spec("mail"), 25, PortPublishing::Ingress { port: Some(25) });
        mail.balance.keep_client_address = Some(true);
        for (mut cluster, is_routed) in [(Cluster::new(1), false), (Cluster::routed(1), true)] {
            cluster.create(mail.clone());
            assert_eq!(address_warnings(&cluster.state, &mail).is_empty(), is_routed);
            let checks = NodeChecks { client_address_error: "no zones".to_owned(), ..NodeChecks::default() };
            let checks = [(cluster.state.nodes().next().unwrap().id, checks)].into();
            let found = conditions(&cluster.state, &Default::default(), &checks);
            assert_eq!(found.iter().any(|one| one.message.ends_with("no zones")), is_routed);
        }
    }
}
