//! Warns where a rule about client addresses admits more clients than it seems to.

use std::net::Ipv4Addr;

use skein_common::{
    cluster::NetworkMode,
    network::cidr::Cidr,
    service::{PortPublishing, ServiceSpec},
};
use skein_master_state::ClusterState;

/// The container ports of servers that commonly trust private addresses, each with that setting.
const TRUSTING_PORTS: [(u16, &str); 6] = [
    (25, "mynetworks"),
    (53, "a list of allowed clients"),
    (587, "mynetworks"),
    (3128, "localnet"),
    (3306, "the host of an account"),
    (5432, "pg_hba.conf"),
];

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

/// Under Docker Compose, a server sees the addresses of outside clients. This warns until the version has started.
fn hidden_clients(state: &ClusterState, spec: &ServiceSpec) -> Option<String> {
    let (position, port, setting) = spec.ports.iter().enumerate().find_map(|(position, port)| {
        let PortPublishing::Ingress { port: Some(published) } = port.publish else { return None };
        let (_, setting) = TRUSTING_PORTS.iter().find(|(number, _)| *number == port.container_port)?;
        spec.balance.address_of(port.protocol, published).is_none().then_some((position, published, setting))
    })?;
    let has_started = state.service_by_name(&spec.name).is_some_and(|service| {
        let mut current = state.instances_of(service.id).filter(|one| one.generation == service.generation);
        current.any(|one| one.observed.progress.phase.is_running())
    });
    (spec.is_in_project() && !spec.balance.send_proxy && !has_started).then(|| {
        format!(
            "spec.ports[{position}]: all clients of port {port} appear to come from a private address, so {setting} \
             cannot tell outside clients apart: if it trusts private addresses, publish the port with mode: host"
        )
    })
}

#[cfg(test)]
mod tests {
    use skein_common::service::Route;

    use super::*;
    use crate::testing::{Cluster, Planning, publishing, spec};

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
    fn a_new_mail_server_of_a_project_warns_unless_it_sees_its_clients() {
        let mail = |publish| {
            let mut spec = publishing(spec("mail"), 25, publish);
            spec.container.change_options(|options| options.project = Some(Default::default()));
            spec
        };
        let (mut cluster, balanced) = (Cluster::routed(1), mail(PortPublishing::Ingress { port: Some(25) }));
        assert!(address_warnings(&cluster.state, &mail(PortPublishing::Host { port: 25 })).is_empty());
        cluster.create(balanced.clone());
        assert_eq!(address_warnings(&cluster.state, &balanced).len(), 1);
        cluster.settle();
        assert!(address_warnings(&cluster.state, &balanced).is_empty());
    }
}
