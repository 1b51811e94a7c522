//! Explains a connection between services, from the entries that the nodes receive.

use std::{collections::BTreeSet, sync::Arc};

use skein_common::{
    InstanceId, NodeId, cluster::NetworkMode, instance::Instance, routed::SHARED_NETWORK, service::Protocol,
};
use skein_master_state::{ClusterState, state::Service};

/// A check and its finding.
pub type ConnectionStep = (&'static str, String);

#[derive(Debug, Default)]
pub struct ConnectionExplanation {
    pub passed: Vec<ConnectionStep>,
    pub failed: Option<ConnectionStep>,
    /// The nodes that the connection can pass.
    pub nodes: BTreeSet<NodeId>,
    /// One of the instances that can receive it.
    pub receiver: Option<InstanceId>,
}

/// One end of a connection.
#[derive(Clone, Copy)]
struct Party<'a> {
    service: &'a Service,
    /// `None` = any instance.
    instance: Option<&'a Instance>,
    /// The name resolves to instances, not to the virtual address.
    is_direct: bool,
}

/// Returns `None` if `source` is neither a service nor an instance.
#[must_use]
pub fn explain(
    state: &ClusterState,
    source: &str,
    target: &str,
    port: (Protocol, u16),
) -> Option<ConnectionExplanation> {
    let from = by_reference(state, source)?;
    let mut explanation = ConnectionExplanation::default();
    explanation.failed = explanation.follow(state, from, target, port).err();
    Some(explanation)
}

impl ConnectionExplanation {
    fn check(&mut self, check: &'static str, finding: Result<String, String>) -> Result<(), ConnectionStep> {
        self.passed.push((check, finding.map_err(|cause| (check, cause))?));
        Ok(())
    }

    fn follow(
        &mut self,
        state: &ClusterState,
        from: Party<'_>,
        target: &str,
        port: (Protocol, u16),
    ) -> Result<(), ConnectionStep> {
        let unknown = || ("target", unknown_target(state, from, target));
        // What the client resolves takes precedence over the name of an unrelated container.
        let named = by_reference(state, target);
        let to = named
            .filter(|party| party.name(state) == target)
            .or_else(|| by_network_name(state, from, target))
            .or(named)
            .ok_or_else(unknown)?;
        let kind = if to.instance.is_some() { "instance" } else { "service" };
        self.check("target", Ok(format!("{kind} {}", to.name(state))))?;
        self.check("network", shared_network(state, from, to))?;
        self.check("path", path(state, from, to, port))?;
        let receivers: Vec<_> =
            to.running(state).filter(|one| to.instance.is_some() || state.is_serving(one)).collect();
        let finding = match receivers.len() {
            0 => Err(format!("no instance is ready: see skein service ps {}", to.service.spec.name)),
            count => Ok(format!("{count} can receive the connection")),
        };
        self.check("instances", finding)?;
        self.receiver = receivers.first().map(|instance| instance.id);
        let sources: BTreeSet<_> = from.running(state).filter_map(|instance| instance.node).collect();
        let targets: BTreeSet<_> = receivers.iter().filter_map(|instance| instance.node).collect();
        self.nodes = &sources | &targets;
        let finding = match sources.first() {
            None => {
                Err(format!("the client is not running: see skein service ps {}", from.service.spec.name))
            }
            Some(only) if self.nodes.len() == 1 => Ok(format!("both ends are on {}", state.node_name(*only))),
            Some(_) if !to.service.spec.networking.routed => {
                Ok("unencrypted, to a port of the instance's node".to_owned())
            }
            Some(_) => self.tunnel(state, [&sources, &targets]),
        };
        self.check("nodes", finding)
    }

    fn tunnel(&mut self, state: &ClusterState, ends: [&BTreeSet<NodeId>; 2]) -> Result<String, String> {
        let settings = state.network_settings().ok_or("the tunnel is off")?;
        let tunnel = if settings.encrypted { "encrypted with WireGuard" } else { "unencrypted, in VXLAN" };
        let status = |id: NodeId| state.node(id)?.network.status.as_ref();
        let is_behind_nat = |id: &&NodeId| status(**id).is_some_and(|status| status.behind_nat);
        let [sources, targets] = ends.map(|nodes| nodes.iter().filter(is_behind_nat).collect::<Vec<_>>());
        if sources.iter().all(|source| targets.iter().all(|target| source == target)) {
            return Ok(format!("{tunnel}, directly between the nodes"));
        }
        let relay =
            settings.relay.ok_or("both nodes are behind NAT: add a node that they can reach, as a relay")?;
        self.nodes.insert(relay);
        Ok(format!("{tunnel}; {} relays between nodes behind NAT", state.node_name(relay)))
    }
}

impl<'a> Party<'a> {
    fn name(self, state: &ClusterState) -> String {
        self.instance.map_or_else(|| self.service.spec.name.clone(), |instance| state.instance_name(instance))
    }

    fn networks(self, state: &ClusterState) -> BTreeSet<String> {
        let own = self
            .instance
            .and_then(|instance| state.network_member(instance))
            .map(|member| member.networks.iter().cloned().collect());
        own.or_else(|| Some(state.network_service(self.service)?.networks.into_keys().collect()))
            .unwrap_or_default()
    }

    fn running(self, state: &'a ClusterState) -> impl Iterator<Item = &'a Arc<Instance>> {
        let chosen = state
            .instances_of(self.service.id)
            .filter(move |one| self.instance.is_none_or(|it| it.id == one.id));
        chosen.filter(|one| one.observed.progress.phase.is_running() && !state.is_out_of_reach(one))
    }
}

/// A service by its full name, or a live instance.
fn by_reference<'a>(state: &'a ClusterState, name: &str) -> Option<Party<'a>> {
    if let Some(service) = state.service_by_name(name) {
        return Some(Party { service, instance: None, is_direct: false });
    }
    let instance = state.resolve_instances(name).into_iter().find(|one| one.is_live())?;
    Some(Party { service: state.service(instance.service)?, instance: Some(instance), is_direct: true })
}

/// Also finds what the client cannot resolve, so that the next check can give the reason.
fn by_network_name<'a>(state: &'a ClusterState, from: Party<'_>, target: &str) -> Option<Party<'a>> {
    let name = target.strip_prefix("tasks.").unwrap_or(target);
    let (own, address) = (from.networks(state), name.parse().ok());
    let mut found = Vec::new();
    for service in state.services() {
        let (spec, stack) = (&service.spec, service.spec.stack());
        let short = spec.name.strip_prefix(&format!("{stack}_")).unwrap_or(&spec.name);
        let is = |known: &str| {
            name.eq_ignore_ascii_case(known) || name.eq_ignore_ascii_case(&format!("{known}.{stack}"))
        };
        let networks = spec.networks();
        let is_apart = !networks.keys().any(|network| own.contains(network));
        let rank = (is_apart, stack != from.service.spec.stack());
        let mut aliases = networks
            .iter()
            .filter(|(network, _)| is_apart || own.contains(*network))
            .flat_map(|(_, aliases)| aliases);
        if is(short)
            || is(&spec.name)
            || aliases.any(|alias| is(alias))
            || (address.is_some() && service.address == address)
        {
            found.push((rank, Party { service, instance: None, is_direct: name != target }));
        }
        for instance in state.instances_of(service.id).filter(|instance| instance.is_live()) {
            let Some(member) = state.network_member(instance) else { continue };
            let is_slot = [short, &spec.name].iter().any(|prefix| is(&format!("{prefix}-{}", member.slot)));
            if is_slot || is(&member.hostname) || address == Some(member.address) {
                found.push((rank, Party { service, instance: Some(instance), is_direct: true }));
            }
        }
    }
    // Without isolation no later check fails, but a short name still resolves only in its own stack or network.
    let resolves = |rank| {
        rank != (true, true) || name.contains(['.', '_']) || state.network_mode() == NetworkMode::Routed
    };
    found
        .into_iter()
        .filter(|(rank, _)| resolves(*rank))
        .min_by_key(|(rank, _)| *rank)
        .map(|(_, party)| party)
}

fn unknown_target(state: &ClusterState, from: Party<'_>, target: &str) -> String {
    let is_internal =
        state.network_mode() == NetworkMode::Routed && from.service.spec.networking.is_internal();
    let outside = if is_internal {
        "the client's networks are all internal, so it reaches neither nodes nor the outside"
    } else {
        "connections to nodes and to the outside are allowed, but cannot be checked here"
    };
    format!("no service or instance has the name or address {target}; {outside}")
}

fn shared_network(state: &ClusterState, from: Party<'_>, to: Party<'_>) -> Result<String, String> {
    let (client, server) = (from.name(state), to.name(state));
    if to.service.spec.networking.uses_host() {
        return Err(format!(
            "{server} is in the host network and has no name: connect to the address of its node"
        ));
    }
    if from.service.spec.networking.uses_host() {
        return Ok(format!("{client} is in the host network, which reaches every instance"));
    }
    if state.network_mode() == NetworkMode::HostPorts {
        return Ok("the network mode is host-ports, in which all services reach each other".to_owned());
    }
    let (own, other) = (from.networks(state), to.networks(state));
    let list = |networks: BTreeSet<String>| Vec::from_iter(networks).join(", ");
    let mut shared = &own & &other;
    match (shared.remove(SHARED_NETWORK), shared.is_empty()) {
        (_, false) => Ok(format!("both are in {}", list(shared))),
        (true, true) => {
            Ok("none is shared: the connection will fail once the network mode is routed".to_owned())
        }
        (false, true) => Err(format!(
            "{client} is in {}, but {server} is in {}: add both to one network",
            list(own),
            list(other)
        )),
    }
}

fn path(
    state: &ClusterState,
    from: Party<'_>,
    to: Party<'_>,
    port: (Protocol, u16),
) -> Result<String, String> {
    let name = &to.service.spec.name;
    let entry = state.network_service(to.service).ok_or_else(|| format!("{name} is being deleted"))?;
    let is_routed = from.service.spec.networking.routed && to.service.spec.networking.routed;
    match entry.address.filter(|_| !to.is_direct) {
        Some(address) if entry.proxied.contains(&port) => {
            Ok(format!("proxy: the agent on the client's node balances {address}"))
        }
        Some(address) if is_routed => {
            Ok(format!("kernel: the client's node balances {address} without its agent"))
        }
        None if is_routed => Ok("direct: the client connects to an instance's own address".to_owned()),
        Some(_) => Err(format!("{name} does not declare port {}/{}: add it to expose", port.1, port.0)),
        None => Err("instances have no addresses of their own: see skein network switch".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use skein_common::service::{PortPublishing, ServicePath};

    use super::*;
    use crate::testing::{Cluster, Planning as _, in_networks, publishing, replicated, spec};

    #[test]
    fn an_internal_network_is_given_as_the_cause() {
        let (mut cluster, mut db) = (Cluster::routed(0), in_networks(spec("db"), &["back"]));
        db.networking.networks[0].internal = true;
        cluster.create(db);
        let found = explain(&cluster.state, "db", "192.0.2.1", (Protocol::Tcp, 80)).unwrap();
        assert!(found.failed.unwrap().1.contains("all internal"));
    }

    #[test]
    fn explanations_give_the_path_or_the_failed_check() {
        let mut cluster = Cluster::routed(2);
        let mut api = publishing(replicated("api", 2), 80, PortPublishing::Ingress { port: None });
        api.networking.path = ServicePath::Proxy;
        cluster.create(in_networks(api, &["front", "back"]));
        cluster.create(in_networks(spec("web"), &["front"]));
        cluster.create(in_networks(replicated("db", 0), &["back"]));
        cluster.settle();
        for (from, to, port, expected) in [
            ("web", "api", 80, "proxy"),
            ("web.1", "api", 81, "kernel"),
            ("web", "api-2", 80, "direct"),
            ("web", "tasks.api", 80, "direct"),
            ("web", "db", 80, "network"),
            ("api", "db", 80, "instances"),
            ("db", "api", 80, "nodes"),
            ("web", "api-3", 80, "target"),
        ] {
            let found = explain(&cluster.state, from, to, (Protocol::Tcp, port)).unwrap();
            let verdict =
                found.failed.as_ref().map_or_else(|| found.passed[2].1.as_str(), |(check, _)| check);
            assert!(verdict.starts_with(expected), "{from} to {to}:{port}: {found:?}");
        }
    }
}
