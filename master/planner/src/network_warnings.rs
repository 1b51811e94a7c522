//! Warns about the parts of a spec that work only with routed networks, or that cut off the clients of a service.
//!
//! A cluster with host ports rejects internal networks and the host network. They cause a warning during the switch.

use std::collections::BTreeSet;

use skein_common::{
    cluster::NetworkMode,
    service::{Route, ServicePath, ServiceSpec},
};
use skein_master_state::{ClusterState, state::Service};

use crate::port_conflicts::host_mode_ports;

const TASKS: &str = "tasks.";

/// An occurrence of `tasks.NAME` or `tasks.NAME:PORT` in a string.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct TaskName<'a> {
    name: &'a str,
    port: Option<u16>,
}

/// Returns one sentence per warning, prefixed with the field.
#[must_use]
pub fn network_warnings(state: &ClusterState, spec: &ServiceSpec) -> Vec<String> {
    let (mode, networking, container) = (state.network_mode(), &spec.networking, &spec.container);
    let mut warnings = Vec::new();
    let mut warn = |applies: bool, field: &str, effect: &str| {
        if applies {
            warnings.push(format!(
                "spec.{field}: {effect} (the network mode is {mode}; see skein network switch)"
            ));
        }
    };
    if mode < NetworkMode::Routed {
        let open = if networking.is_internal() {
            "not isolated from other services or from the outside"
        } else {
            "not isolated from other services"
        };
        warn(!networking.networks.is_empty(), "networking.networks", open);
        warn(networking.dnsrr, "networking.dnsrr", "ignored: the name resolves to one virtual address");
        warn(networking.path == ServicePath::Kernel, "networking.path", "connections pass through the agent");
    }
    if mode < NetworkMode::Shared {
        let effect = "the host network is ignored: only published ports are open on the node";
        warn(networking.host, "networking.host", effect);
        warn(networking.ipv6, "networking.ipv6", "ignored: containers have only IPv4 addresses");
        let effect =
            "other instances cannot resolve this host name, so replicas cannot form a cluster with it";
        warn(container.hostname.contains(".Slot"), "container.hostname", effect);
        for (field, texts) in [
            ("container.entrypoint", container.entrypoint.iter().collect::<Vec<_>>()),
            ("container.command", container.command.iter().collect()),
            ("container.environment", container.environment.values().collect()),
        ] {
            let asks_for_address =
                |text: &&String| ["hostname -i", "hostname -I"].iter().any(|it| text.contains(it));
            warn(
                texts.iter().any(asks_for_address),
                field,
                "other nodes cannot reach the container's own address",
            );
            for task in texts.into_iter().flat_map(|text| find_task_names(text)) {
                let effect = format!(
                    "tasks.{} resolves to nodes, where only ports with mode: host are open",
                    task.name
                );
                warn(!is_reachable(state, spec, task), field, &effect);
            }
        }
    }
    warnings.dedup();
    warnings.extend(other_proxies(state, spec));
    warnings.extend(stranded_clients(state, spec).filter(|_| mode == NetworkMode::Routed));
    warnings
}

fn other_proxies(state: &ClusterState, spec: &ServiceSpec) -> Option<String> {
    let ports: BTreeSet<_> =
        spec.routes.iter().flat_map(Route::claimed_keys).map(|(key, _)| key.listen).collect();
    let mut sharing = ports
        .into_iter()
        .flat_map(|port| state.sharing_with_other_proxies(port, spec).map(move |one| (port, &one.spec)));
    sharing.find_map(|(port, other)| {
        (other.name != spec.name).then(|| {
            format!(
                "spec.balance.proxy_from: service {} has another value, and port {port} expects a PROXY header from \
                 the addresses of both: give all services on the port the same value",
                other.name
            )
        })
    })
}

/// Warns if the service moves to other networks together with a client, whose running instances stay behind.
fn stranded_clients(state: &ClusterState, spec: &ServiceSpec) -> Option<String> {
    let networks = |spec: &ServiceSpec| spec.networks().into_keys().collect::<BTreeSet<_>>();
    let earlier = |service: &Service| -> BTreeSet<String> {
        let live = state.instances_of(service.id).filter(|one| one.is_live());
        let old = live.filter(|one| one.generation != service.generation);
        old.filter_map(|one| state.spec_of(one)).flat_map(|spec| networks(spec)).collect()
    };
    let service = state.service_by_name(&spec.name)?;
    let (before, after) = (earlier(service), networks(&service.spec));
    let left = before.difference(&after).next()?;
    let client = state.services_of_stack(spec.stack()).find(|other| {
        let running = earlier(other);
        other.id != service.id
            && !running.is_disjoint(&before)
            && running.is_disjoint(&after)
            && !networks(&other.spec).is_disjoint(&after)
    })?;
    Some(format!(
        "spec.networking.networks: {} cannot reach this service until its instances are replaced, even if its update \
         fails: to avoid that, add the new network first, and leave {left} in a later deployment",
        client.spec.name
    ))
}

/// Whether the port is open on the nodes. A match without a port counts as a task name only if the service exists.
fn is_reachable(state: &ClusterState, client: &ServiceSpec, task: TaskName<'_>) -> bool {
    let in_stack = state.service_by_name(&format!("{}_{}", client.stack(), task.name));
    let Some(service) = in_stack.or_else(|| state.service_by_name(task.name)) else {
        return task.port.is_none();
    };
    host_mode_ports(&service.spec).any(|(_, port)| task.port.is_none_or(|asked| asked == port))
}

fn find_task_names(text: &str) -> impl Iterator<Item = TaskName<'_>> {
    let is_of_name = |c: char| c.is_ascii_alphanumeric() || "_-".contains(c);
    text.match_indices(TASKS).filter_map(move |(start, _)| {
        if text[..start].ends_with(|c: char| is_of_name(c) || c == '.') {
            return None;
        }
        let rest = &text[start + TASKS.len()..];
        let (name, rest) = rest.split_at(rest.find(|c| !is_of_name(c)).unwrap_or(rest.len()));
        let digits = rest.strip_prefix(':').unwrap_or_default();
        let digits = &digits[..digits.find(|c: char| !c.is_ascii_digit()).unwrap_or(digits.len())];
        (!name.is_empty()).then(|| TaskName { name, port: digits.parse().ok() })
    })
}

#[cfg(test)]
mod tests {
    use skein_common::service::PortPublishing;

    use super::*;
    use crate::testing::{Cluster, Planning, in_networks, publishing, spec};

    #[test]
    fn only_clusters_with_host_ports_warn() {
        let mut flat = Cluster::new(0);
        flat.create(publishing(spec("agent"), 9001, PortPublishing::Host { port: 9001 }));
        flat.create(spec("db"));
        let running = |command: &str| {
            let mut spec = spec("web");
            spec.container.command = vec![command.to_owned()];
            spec
        };
        let mut clustered = spec("etcd");
        clustered.container.hostname = "etcd-{{.Task.Slot}}".to_owned();
        (clustered.networking.dnsrr, clustered.networking.host) = (true, true);
        for (spec, count) in [
            (running("tasks.agent:9001 tasks.agent tasks.py"), 0),
            (running("tasks.agent:9002"), 1),
            (running("tasks.db tasks.other:1"), 2),
            (running("--announce $(hostname -i)"), 1),
            (clustered, 3),
        ] {
            assert_eq!(network_warnings(&flat.state, &spec).len(), count, "{:?}", spec.container.command);
            assert!(network_warnings(&Cluster::routed(0).state, &spec).is_empty());
        }
    }

    #[test]
    fn moving_a_service_and_its_client_to_another_network_warns() {
        for (networks, count) in [(&["b"][..], 1), (&["a", "b"], 0)] {
            let mut cluster = Cluster::routed(1);
            let services = ["web", "api"].map(|name| (cluster.create(in_networks(spec(name), &["a"])), name));
            cluster.settle();
            for (id, name) in services {
                cluster.update(id, in_networks(spec(name), networks));
            }
            assert_eq!(network_warnings(&cluster.state, &in_networks(spec("api"), networks)).len(), count);
        }
    }

    #[test]
    fn finds_task_names_in_strings() {
        for (text, expected) in [
            ("tcp://tasks.agent:9001", vec![("agent", Some(9001))]),
            ("tasks.agent", vec![("agent", None)]),
            ("tasks.a:1,tasks.shop_b-2:2/x", vec![("a", Some(1)), ("shop_b-2", Some(2))]),
            ("tasks.agent:port", vec![("agent", None)]),
            ("celery -A shop.tasks.app", vec![]),
            ("my-tasks.agent:1", vec![]),
            ("tasks.", vec![]),
            ("tasks", vec![]),
        ] {
            let found: Vec<_> = find_task_names(text).map(|asked| (asked.name, asked.port)).collect();
            assert_eq!(found, expected, "{text}");
        }
    }
}
