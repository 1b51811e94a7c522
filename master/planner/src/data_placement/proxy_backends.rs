//! Places services on the node of the proxy that discovers them through that node's Docker socket.
//!
//! Invariant: data and the user's placement rules take precedence, and no running instance moves for a proxy.

use std::collections::{BTreeMap, BTreeSet};

use skein_common::{NodeId, instance::Slot, service::ServiceSpec};
use skein_master_state::ClusterState;

use super::{PlannedNodes, Replica, conflict, has_project_data};

pub(crate) const TIE_REASON: &str =
    "its proxy discovers containers only on one node; to let it run on others, use x-skein.routes";

/// The node to which a proxy ties the service.
pub(crate) fn tied_node(state: &ClusterState, spec: &ServiceSpec) -> Option<NodeId> {
    let is_free = spec.awaits_discovery()
        && !(spec.mode.is_per_node() || spec.mode.is_job() || spec.placement.selects_nodes())
        && !(has_project_data(spec) || conflict(spec, spec));
    is_free
        .then(|| proxy_node(state, spec))?
        .filter(|id| state.node(*id).is_some_and(|node| node.suits(spec)))
}

/// Warns if a proxy may miss replicas. The spec has been applied to `state`.
pub(crate) fn warning(state: &ClusterState, spec: &ServiceSpec) -> Option<String> {
    let service =
        state.service_by_name(&spec.name).filter(|_| state.node_count() > 1 && !spec.mode.is_job())?;
    if is_proxy(state, spec) {
        return missed_backends(state, spec);
    }
    spec.awaits_discovery().then_some(())?;
    let Some(proxy) = proxy_node(state, spec) else {
        return Some(format!(
            "spec.container.labels: a proxy discovers containers only on its own node, and {} has no proxy that stays \
             on one: constrain both to one node, or use x-skein.routes",
            spec.name
        ));
    };
    let first = Replica { state, service, slot: Slot::Number(1) };
    let pinned = first.pin(service.generation, &PlannedNodes::new(), state.time()).map(|pin| pin.node);
    let preferred = || first.preferred_home().filter(|_| !spec.placement.selects_nodes());
    let mut current = state.instances_of(service.id).filter(|one| one.is_live() && state.is_current(one));
    let remedy = if pinned.or_else(|| fixed_node(state, spec)).or_else(preferred) != Some(proxy) {
        "keep it and its data on that node, or use x-skein.routes"
    } else if current.any(|one| one.node.is_some_and(|node| node != proxy)) {
        "move them with skein compose up -d --force-recreate"
    } else {
        return None;
    };
    let (node, name) = (state.node_name(proxy), &spec.name);
    Some(format!(
        "spec.container.labels: the proxy on {node} misses the replicas of {name} on other nodes: {remedy}"
    ))
}

/// Counts the services of other stacks that run elsewhere. The caller may not be allowed to see their names.
fn missed_backends(state: &ClusterState, proxy: &ServiceSpec) -> Option<String> {
    let node = fixed_node(state, proxy)?;
    let backends = state.services().filter(|one| {
        one.owner.is_none() && one.spec.stack() != proxy.stack() && one.spec.awaits_discovery()
    });
    let missed = backends.filter(|backend| {
        state.instances_of(backend.id).any(|one| one.is_live() && one.node.is_some_and(|own| own != node))
            && proxy_node(state, &backend.spec) == Some(node)
    });
    let (count, node) = (missed.count(), state.node_name(node));
    (count > 0).then(|| format!(
        "spec.container.mounts: the proxy on {node} misses replicas of {count} of its backends on other nodes: run \
         skein compose up -d --force-recreate in their projects"
    ))
}

fn is_proxy(state: &ClusterState, spec: &ServiceSpec) -> bool {
    spec.discovers_backends(state.services_of_stack(spec.stack()).map(|one| &*one.spec))
}

/// The one node on which proxies look for this service. Running proxies take precedence, then those in its networks.
fn proxy_node(state: &ClusterState, backend: &ServiceSpec) -> Option<NodeId> {
    let networks = backend.networks();
    let is_peer = |one: &ServiceSpec| one.networks().keys().any(|name| networks.contains_key(name));
    let mut ranked: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for proxy in
        state.services().filter(|one| one.owner.is_none() && !one.deleting && is_proxy(state, &one.spec))
    {
        let spec = &proxy.spec;
        // The socket's holder may be in a private network of its stack.
        let is_near = state.services_of_stack(spec.stack()).any(|one| is_peer(&one.spec));
        if is_near || spec.networking.host {
            let is_stopped = proxy.stop_phase().is_some() || spec.replicas() == Some(0);
            ranked.entry((is_stopped, !is_near)).or_default().insert(fixed_node(state, spec));
        }
    }
    let (_, mut nodes) = ranked.pop_first()?;
    nodes.pop_first()?.filter(|_| nodes.is_empty())
}

/// The node that the spec determines. It is known before the service runs, so the order of placement does not matter.
fn fixed_node(state: &ClusterState, spec: &ServiceSpec) -> Option<NodeId> {
    if spec.home_tie().is_some() {
        let volumes = state.volumes();
        return volumes.node_with_paths(spec).or_else(|| volumes.node_of(spec.placement.home.as_deref()?));
    }
    let mut suitable = state.nodes().filter(|node| node.suits(spec)).map(|node| node.id);
    suitable.next().filter(|_| suitable.next().is_none())
}

#[cfg(test)]
mod tests {
    use skein_common::{
        ServiceId,
        service::{STACK_LABEL, ServiceMode},
    };
    use skein_master_state::FeatureLevel;

    use super::*;
    use crate::{
        data_placement::tests::{cluster_at, on, project},
        testing::{Cluster, Planning as _, replicated},
    };

    fn proxy(name: &str) -> ServiceSpec {
        on("n2", project(name, &["/var/run/docker.sock"]))
    }

    fn backend(enable: &str) -> ServiceSpec {
        let mut spec = ServiceSpec { mode: replicated("web", 3).mode, ..project("shop_web", &[]) };
        spec.container.labels.insert("traefik.enable".to_owned(), enable.to_owned());
        spec
    }

    fn replicas_at_proxy(cluster: &mut Cluster, service: ServiceId) -> usize {
        cluster.settle();
        cluster.live(service).iter().filter(|one| one.node == Some(cluster.node("n2"))).count()
    }

    #[test]
    fn backends_join_their_proxy_or_get_a_warning() {
        let mut unreachable = proxy("other_traefik");
        unreachable.labels.insert(STACK_LABEL.to_owned(), "other".to_owned());
        let global =
            ServiceSpec { mode: ServiceMode::Global, ..project("shop_traefik", &["/run/docker.sock"]) };
        let cases = [
            (proxy("shop_traefik"), backend("true"), (3, false)),
            (proxy("shop_traefik"), backend("false"), (1, false)),
            (proxy("shop_traefik"), on("n2", backend("true")), (3, false)),
            (proxy("shop_traefik"), on("n1", backend("true")), (0, true)),
            (proxy("shop_watchtower"), backend("true"), (1, true)),
            (unreachable, backend("true"), (1, true)),
            (global, backend("true"), (1, true)),
        ];
        for (case, (proxy, backend, expected)) in cases.into_iter().enumerate() {
            let mut cluster = cluster_at(FeatureLevel::NEWEST);
            let id = cluster.create(backend.clone());
            cluster.create(proxy);
            let warns = warning(&cluster.state, &backend).is_some();
            assert_eq!((replicas_at_proxy(&mut cluster, id), warns), expected, "case {case}");
        }
    }

    #[test]
    fn idle_and_unrelated_proxies_do_not_count() {
        let mut cluster = cluster_at(FeatureLevel::NEWEST);
        let [mut idle, mut unrelated] =
            ["shop_traefik0", "other_traefik"].map(|name| on("n1", project(name, &["/run/docker.sock"])));
        idle.mode = ServiceMode::Replicated { replicas: 0 };
        unrelated.labels.insert(STACK_LABEL.to_owned(), "other".to_owned());
        unrelated.networking.host = true;
        let [.., id] =
            [idle, unrelated, proxy("shop_traefik"), backend("true")].map(|spec| cluster.create(spec));
        assert_eq!(replicas_at_proxy(&mut cluster, id), 3);
    }

    #[test]
    fn running_backends_stay_when_a_proxy_appears() {
        let mut cluster = cluster_at(FeatureLevel::NEWEST);
        let id = cluster.create(backend("true"));
        cluster.settle();
        let mut edge = proxy("edge_traefik");
        edge.labels.insert(STACK_LABEL.to_owned(), "edge".to_owned());
        edge.networking.host = true;
        cluster.create(edge.clone());
        assert!(warning(&cluster.state, &edge).unwrap().contains("1 of its backends"));
        assert_eq!(replicas_at_proxy(&mut cluster, id), 1);
        assert!(warning(&cluster.state, &backend("true")).unwrap().ends_with("--force-recreate"));
    }
}
