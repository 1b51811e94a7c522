//! Finds the routes and published ports that a restored state opens more widely than the nodes do.

use std::collections::BTreeSet;

use skein_common::exposure::Exposure;

use crate::state::{ClusterState, Service};

/// Pairs of a service's name and what finishing the recovery would open. `served` has what the nodes' balancers serve.
#[must_use]
pub fn reopened<'a>(
    state: &ClusterState,
    served: impl IntoIterator<Item = &'a Exposure>,
) -> BTreeSet<(String, String)> {
    let mut found = BTreeSet::new();
    let Some(open) = state.recovery() else { return found };
    let endpoints: Vec<_> = state.services().filter_map(|service| state.endpoints_of(service.id)).collect();
    let restored = Exposure::of_endpoints(&endpoints);
    for current in served {
        let added = restored.additions(current).into_iter();
        found.extend(added.map(|(service, what)| (service, format!("the nodes no longer serve {what}"))));
        let rules = restored.clone().restrict(current).into_iter();
        found.extend(rules.map(|rule| (rule.service.clone(), format!("the backup lacks {rule}"))));
        for (service, route) in current.routes() {
            let Some(users) = route.rules.users() else { continue };
            // A version that was set again during the recovery has another ID.
            let is_newer = state.access().secrets.get(&users.config).is_some_and(|secret| {
                secret
                    .versions
                    .iter()
                    .all(|one| Some(one.id) != users.id && one.set_at <= open.backup_created_at)
            });
            if is_newer {
                let reason = format!("the backup has older passwords in the secret {}", users.config);
                found.insert((service.clone(), reason));
            }
        }
    }
    // What a user has deployed since the restore is intended.
    let was_deployed = |service: &Service| {
        let mut later =
            state.deployments(service.spec.stack()).iter().filter(|one| one.revision > open.since);
        service.created_revision > open.since
            || later.any(|one| one.info.restores.is_none() && one.declared().any(|one| one.id == service.id))
    };
    found.retain(|(name, _)| {
        state.service_by_name(name).is_some_and(|one| !one.deleting && !was_deployed(one))
    });
    found
}

#[cfg(test)]
mod tests {
    use skein_common::service::{PortPublishing, PortSpec, Protocol, Route, ServiceSpec};

    use super::*;
    use crate::{
        CommandKind,
        command::RecoveryCommand,
        testing::{Cluster, EPOCH, spec},
    };

    #[test]
    fn only_what_the_nodes_have_closed_since_the_backup_is_listed() {
        let publish = PortPublishing::Ingress { port: Some(8080) };
        let saved = ServiceSpec {
            ports: vec![PortSpec { container_port: 80, protocol: Protocol::Tcp, publish }],
            routes: vec![Route::new("shop.example", "/", 80)],
            ..spec("web")
        };
        let mut cluster = Cluster::new(1);
        cluster.create(saved.clone());
        cluster.accept(CommandKind::Recovery(RecoveryCommand::Open { backup_created_at: EPOCH }));
        let found = |change: fn(&mut ServiceSpec)| {
            let mut now = saved.clone();
            change(&mut now);
            let found = reopened(&cluster.state, [&Exposure::of_specs([&now])]);
            found.into_iter().map(|(_, reason)| reason).collect::<String>()
        };
        assert_eq!(found(|_| {}), "");
        assert_eq!(found(|now| now.routes.push(Route::new("new.example", "/", 80))), "");
        assert_eq!(found(|now| now.ports.clear()), "the nodes no longer serve port 8080/tcp");
        assert_eq!(
            found(|now| now.routes.clear()),
            "the nodes no longer serve route shop.example/ on port 80"
        );
        assert_eq!(
            found(|now| now.balance.loopback_ports.push(8080)),
            "the backup lacks the address 127.0.0.1 of port 8080/tcp"
        );
        assert_eq!(
            found(|now| now.routes[0].rules.allow_from.push("192.0.2.1".parse().unwrap())),
            "the backup lacks the allow_from rule of route shop.example/ on port 80"
        );
    }
}
