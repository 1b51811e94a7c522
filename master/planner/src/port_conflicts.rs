//! Rejects a change with which one service would take the port or the host of another, although both specs are valid.
//!
//! Invariant: only a new conflict is rejected, so what is deployed can be deployed again and rolled back.
//!
//! See `apply/workloads/service/routes.rs` in `master/state` for the conflicts that the state never contains.

use std::collections::BTreeSet;

use skein_common::service::{PortPublishing, Protocol, Route, ServiceSpec};
use skein_master_state::{
    ClusterState, CommandKind, Rejection, command::Precondition, owners::published_ports,
};

/// # Errors
/// The command adds a conflict.
pub fn check(state: &ClusterState, kind: &CommandKind) -> Result<(), Rejection> {
    let (specs, pruned): (Vec<&ServiceSpec>, _) = match kind {
        CommandKind::CreateService { spec, .. } | CommandKind::UpdateService { spec, .. } => {
            (vec![spec.as_ref()], Vec::new())
        }
        CommandKind::DeployStack(deploy) if !deploy.is_rollback() => {
            (deploy.services.iter().map(AsRef::as_ref).collect(), state.pruned_by(deploy))
        }
        _ => return Ok(()),
    };
    let keeps_ports = |spec: &ServiceSpec| {
        let known = state.service_by_name(&spec.name);
        known.is_some_and(|known| known.spec.ports == spec.ports && known.spec.routes == spec.routes)
    };
    if specs.iter().all(|spec| node_ports(spec).next().is_none() || keeps_ports(spec)) {
        return Ok(());
    }
    let replaced = specs.iter().copied().chain(pruned.iter().map(|one| &*one.spec));
    let replaced: BTreeSet<_> = replaced.map(|spec| &spec.name).collect();
    let others = state.services().filter(|one| {
        !(one.deleting || one.is_stopped() || one.owner.is_some() || replaced.contains(&one.spec.name))
    });
    let all = others.map(|one| &*one.spec).chain(specs.iter().copied());
    let all: Vec<_> = all.filter(|spec| node_ports(spec).next().is_some()).collect();
    // A node without a balancer can have the port for itself.
    let all_balance = state.nodes().all(|node| node.description.balances);
    let added = |one: &ServiceSpec, other: &ServiceSpec| {
        let mut found = conflicts(one, other, all_balance && one.replicas() != Some(0));
        if !found.is_empty()
            && let Some((one, other)) =
                state.service_by_name(&one.name).zip(state.service_by_name(&other.name))
        {
            let known = conflicts(&one.spec, &other.spec, true);
            found.retain(|conflict| !known.contains(conflict));
        }
        found.into_iter().next()
    };
    let conflict = specs
        .iter()
        .find_map(|spec| all.iter().find_map(|other| added(spec, other).or_else(|| added(other, spec))));
    conflict.map_or(Ok(()), |message| {
        Err(Rejection::FailedPrecondition { message, precondition: Precondition::PortTaken })
    })
}

/// The ports that a service opens on nodes, in any mode or for its routes.
pub(crate) fn node_ports(spec: &ServiceSpec) -> impl Iterator<Item = (Protocol, u16)> {
    let routed = spec.routes.iter().flat_map(Route::claimed_keys).map(|(key, _)| (Protocol::Tcp, key.listen));
    published_ports(spec).chain(routed)
}

pub(crate) fn host_mode_ports(spec: &ServiceSpec) -> impl Iterator<Item = (Protocol, u16)> {
    spec.ports.iter().filter_map(|one| match one.publish {
        PortPublishing::Host { port } => Some((one.protocol, port)),
        PortPublishing::Ingress { .. } => None,
    })
}

/// Describes what `one` needs for itself, and `other` uses through the balancers.
fn conflicts(one: &ServiceSpec, other: &ServiceSpec, needs_ports: bool) -> Vec<String> {
    let (name, other_name) = (&one.name, &other.name);
    let is_balanced = |wanted: &(Protocol, u16)| {
        node_ports(other).filter(|port| port == wanted).count()
            > host_mode_ports(other).filter(|port| port == wanted).count()
    };
    let ports = host_mode_ports(one).filter(|port| needs_ports && is_balanced(port)).map(|(protocol, port)| {
        format!(
            "service {name} needs {port}/{protocol} in host mode, and service {other_name} needs it on every node: \
             change one of the ports"
        )
    });
    let is_terminated = |passed: &&Route| {
        let mut terminated = other.routes.iter().filter(|route| route.tls.is_some());
        terminated.any(|route| (route.listen, &route.host) == (passed.listen, &passed.host))
    };
    let passed = one.routes.iter().filter(|route| route.rules.tls_passthrough);
    let hosts = passed.filter(is_terminated).map(|route| {
        format!(
            "service {name} has TLS passthrough for {}, so service {other_name} cannot terminate TLS for that host: \
             use another host",
            route.key()
        )
    });
    ports.chain(hosts).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skein_common::{ServiceId, service::RouteTls};
    use skein_master_state::workloads::deployments::DeployStack;

    use super::*;
    use crate::testing::{Cluster, publishing, spec};

    fn routed(name: &str, route: Route) -> ServiceSpec {
        ServiceSpec {
            routes: vec![route],
            ..publishing(spec(name), 80, PortPublishing::Ingress { port: None })
        }
    }

    fn is_rejected(cluster: &Cluster, spec: &ServiceSpec) -> bool {
        let (id, spec) = (ServiceId::from_random(1), Arc::new(spec.clone()));
        check(&cluster.state, &CommandKind::CreateService { id, spec }).is_err()
    }

    #[test]
    fn only_new_conflicts_are_rejected_in_either_order() {
        let proxy = publishing(spec("proxy"), 80, PortPublishing::Host { port: 80 });
        let mut passed = Route { listen: 443, ..Route::new("a.example", "/", 80) };
        let terminated =
            Route { path: "/api".to_owned(), tls: Some(RouteTls::automatic(None)), ..passed.clone() };
        passed.rules.tls_passthrough = true;
        for (one, other, conflicts) in [
            (proxy.clone(), routed("web", Route::new("a.example", "/", 80)), true),
            (proxy.clone(), publishing(spec("web"), 80, PortPublishing::Ingress { port: Some(80) }), true),
            (proxy, publishing(spec("web"), 80, PortPublishing::Host { port: 80 }), false),
            (routed("tls", passed), routed("web", terminated), true),
        ] {
            let mut cluster = Cluster::new(0);
            cluster.create(one.clone());
            assert_eq!(is_rejected(&cluster, &other), conflicts);
            let services = [spec(&one.name), other.clone()].map(Arc::new).to_vec();
            let moved =
                CommandKind::DeployStack(Arc::new(DeployStack { services, ..DeployStack::default() }));
            assert_eq!(check(&cluster.state, &moved), Ok(()));
            if other.acme_hosts().next().is_none() {
                let mut reversed = Cluster::new(0);
                reversed.create(other.clone());
                assert_eq!(is_rejected(&reversed, &one), conflicts);
                cluster.create(other.clone());
                assert!(!is_rejected(&cluster, &one) && !is_rejected(&cluster, &other));
            }
        }
    }
}
