//! Checks that the routes of different services on a shared port do not conflict.
//!
//! Invariant: no two services have the same route. A port is either shared by routes or published by one service. All
//! routes on a port agree on whether it uses TLS. A service that joins a port trusts the same proxies as the others,
//! because the PROXY protocol header precedes the data that selects the route.

use skein_common::{
    FieldViolation, ServiceId,
    service::{Protocol, Route, ServiceSpec},
};

use crate::{
    command::{Precondition, Rejection},
    state::ClusterState,
};

/// Checks the routes against all other services, including those that are being deleted. On the ports of `exempt`,
/// `proxy_from` may differ.
pub(super) fn check(
    state: &ClusterState,
    id: ServiceId,
    spec: &ServiceSpec,
    exempt: &[Route],
) -> Result<(), Rejection> {
    let name = |id: ServiceId| {
        state.services.get(&id).map_or_else(|| id.to_string(), |service| service.spec.name.clone())
    };
    let others = |owner: &ServiceId| *owner != id;
    check_certificates(state, spec)?;
    for (position, route) in spec.routes.iter().enumerate() {
        let refuse = |why: String| Precondition::PortTaken.reject(format!("spec.routes[{position}]: {why}"));
        for (key, has_tls) in route.claimed_keys() {
            let listen = key.listen;
            if let Some(owner) = state.route_owner(&key).filter(others) {
                return refuse(format!("{key} is routed to service {}", name(owner)));
            }
            if let Some(owner) = state.ingress_owner(Protocol::Tcp, listen).filter(others) {
                return refuse(format!(
                    "{listen}/tcp is published by service {}: replace that port with a route, or set another listen port",
                    name(owner)
                ));
            }
            if let Some(owner) = state.sharing_with_tls(listen, !has_tls).find(others) {
                let (is, other) = if has_tls { ("with", "without") } else { ("without", "with") };
                return refuse(format!("port {listen} {is} TLS: service {} shares it {other}", name(owner)));
            }
            if exempt.iter().flat_map(Route::claimed_keys).all(|(own, _)| own.listen != listen)
                && let Some(owner) =
                    state.sharing_with_other_proxies(listen, spec).map(|one| one.id).find(others)
            {
                return refuse(format!(
                    "port {listen} is shared with service {}: both must have the same balance.proxy_from",
                    name(owner)
                ));
            }
        }
    }
    Ok(())
}

/// Rejects a config that contains no certificate at all. The API checks whether a certificate is usable.
fn check_certificates(state: &ClusterState, spec: &ServiceSpec) -> Result<(), Rejection> {
    let mut violations = Vec::new();
    for (position, route) in spec.routes.iter().enumerate() {
        let Some(tls) = &route.tls else { continue };
        let key = tls.key.as_ref().unwrap_or(&tls.certificate);
        for (what, config, mark) in [
            ("certificate", &tls.certificate, "-----BEGIN CERTIFICATE-----"),
            ("private key", key, "PRIVATE KEY-----"),
        ] {
            let config = config.id.and_then(|id| state.config(id));
            let holds = |content: &[u8]| content.windows(mark.len()).any(|part| part == mark.as_bytes());
            if let Some(config) = config.filter(|config| !holds(&config.spec.content)) {
                let description = format!("config {} holds no {what} in PEM", config.spec.name);
                violations
                    .push(FieldViolation { field: format!("spec.routes[{position}].tls"), description });
            }
        }
    }
    if violations.is_empty() { Ok(()) } else { Err(Rejection::Invalid { violations }) }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, sync::Arc};

    use skein_common::{
        ConfigId, Revision,
        config::{ConfigRef, ConfigSpec},
        service::{PortPublishing, PortSpec, Route, RouteTls},
    };

    use super::*;
    use crate::{
        Command, CommandKind, FeatureLevel,
        command::{Actor, CommandOutcome},
        testing::{Cluster, spec},
    };

    fn routed(name: &str, published: Option<u16>, routes: &[(&str, u16, bool)]) -> ServiceSpec {
        let tls = || RouteTls {
            certificate: ConfigRef::named("cert"),
            key: None,
            redirect_from: Some(80),
            acme: None,
        };
        let route = |(host, listen, has_tls): &(&str, u16, bool)| Route {
            listen: *listen,
            tls: has_tls.then(tls),
            ..Route::new(*host, "/", 8080)
        };
        let publish = PortPublishing::Ingress { port: published };
        ServiceSpec {
            ports: vec![PortSpec { container_port: 8080, protocol: Protocol::Tcp, publish }],
            routes: routes.iter().map(route).collect(),
            ..spec(name)
        }
    }

    fn create(cluster: &mut Cluster, number: u64, spec: ServiceSpec) -> String {
        let id = ServiceId::from_random(number);
        let applied = cluster.apply(CommandKind::CreateService { id, spec: Arc::new(spec) });
        applied.outcome.err().map(|refused| refused.to_string()).unwrap_or_default()
    }

    #[test]
    fn route_on_a_shared_port_belongs_to_one_service() {
        let mut cluster = Cluster::new(1);
        let missing = create(&mut cluster, 1, routed("shop", None, &[("shop.example", 443, true)]));
        assert!(
            missing.contains("spec.routes[0].tls.certificate: config or secret \"cert\" does not exist"),
            "{missing}"
        );
        let empty =
            ConfigSpec { name: "x".to_owned(), labels: BTreeMap::new(), content: b"x".to_vec().into() };
        let id = ConfigId::from_random(8);
        assert!(cluster.apply(CommandKind::CreateConfig { id, spec: Arc::new(empty) }).outcome.is_ok());
        let mut wrong = routed("shop", None, &[("shop.example", 443, true)]);
        wrong.routes[0].tls.as_mut().unwrap().certificate = ConfigRef::named("x");
        let said = create(&mut cluster, 1, wrong);
        assert!(said.contains("spec.routes[0].tls: config x holds no certificate in PEM"), "{said}");
        assert!(said.contains("config x holds no private key in PEM"), "{said}");
        let pem = "-----BEGIN CERTIFICATE-----\n-----BEGIN PRIVATE KEY-----\n";
        let content = pem.as_bytes().to_vec().into();
        let config = Arc::new(ConfigSpec { name: "cert".to_owned(), labels: BTreeMap::new(), content });
        let made = cluster.apply(CommandKind::CreateConfig { id: ConfigId::from_random(9), spec: config });
        assert_eq!(made.outcome, Ok(CommandOutcome::Config(ConfigId::from_random(9))));

        assert_eq!(create(&mut cluster, 1, routed("shop", None, &[("shop.example", 443, true)])), "");
        assert_eq!(create(&mut cluster, 2, routed("blog", Some(9000), &[("blog.example", 80, false)])), "");
        for (spec, expected) in [
            (
                routed("x", None, &[("shop.example", 443, true)]),
                "shop.example/ on port 443 is routed to service shop",
            ),
            (
                routed("x", None, &[("shop.example", 80, false)]),
                "shop.example/ on port 80 is routed to service shop",
            ),
            (
                routed("x", None, &[("a", 80, false), ("blog.example", 80, false)]),
                "spec.routes[1]: blog.example/ on port 80",
            ),
            (routed("x", None, &[("a", 443, false)]), "port 443 without TLS: service shop shares it with"),
            (routed("x", None, &[("a", 80, true)]), "80 is routed twice"),
            (routed("x", None, &[("a", 9000, false)]), "9000/tcp is published by service blog"),
            (routed("x", Some(443), &[]), "443/tcp is shared by routes, of service shop"),
            (routed("x", Some(80), &[]), "80/tcp is shared by routes, of service"),
        ] {
            let said = create(&mut cluster, 3, spec);
            assert!(said.contains(expected), "{said} for {expected}");
        }
        let mut trusting = routed("x", None, &[("a", 80, false)]);
        trusting.balance.proxy_from = vec!["10.0.0.0/8".parse().unwrap()];
        let said = create(&mut cluster, 3, trusting);
        assert!(said.contains("port 80 is shared with service"), "{said}");
        assert!(said.contains("both must have the same balance.proxy_from"), "{said}");
        assert_eq!(create(&mut cluster, 3, routed("other", Some(81), &[("a", 80, false)])), "");
        let held = cluster.state.service(ServiceId::from_random(1)).unwrap().spec.clone();
        assert_eq!(held.routes[0].tls.as_ref().unwrap().certificate.id, Some(ConfigId::from_random(9)));
        let told = cluster.state.endpoints_of(ServiceId::from_random(1)).unwrap();
        assert_eq!(told.routes, held.routes);

        // The config cannot be deleted while a route uses it.
        let delete = CommandKind::DeleteConfig { id: ConfigId::from_random(9) };
        let refused = cluster.apply(delete.clone()).outcome.unwrap_err().to_string();
        assert_eq!(refused, "config cert is used by service shop");
        let id = ServiceId::from_random(1);
        // A service does not conflict with its own routes, and routes that it releases are free immediately.
        let moved = routed("shop", Some(443), &[("shop.example", 81, false)]);
        let updated = cluster.apply(CommandKind::UpdateService { id, expected: None, spec: Arc::new(moved) });
        assert!(updated.outcome.unwrap_err().to_string().contains("81/tcp is published by service other"));
        let moved = routed("shop", None, &[("shop.example", 80, false)]);
        let updated = cluster.apply(CommandKind::UpdateService { id, expected: None, spec: Arc::new(moved) });
        assert_eq!(updated.outcome, Ok(CommandOutcome::Service(id)));
        assert_eq!(cluster.state.service(id).unwrap().generation.0, 1, "no instance is replaced for it");
        assert_eq!(create(&mut cluster, 4, routed("tls", None, &[("other.example", 443, true)])), "");
        assert_eq!(crate::invariant::check(&cluster.state), []);
        assert_eq!(cluster.state.reloaded(), cluster.state);
    }

    #[test]
    fn only_an_operator_changes_the_proxies_of_a_shared_port() {
        let deployer = Actor::Deployer { name: "bob".to_owned(), authorized_at: Revision(u64::MAX) };
        for (level, actor, is_accepted) in [
            (FeatureLevel::FIFTH, Actor::User, true),
            (FeatureLevel::FIFTH, deployer, false),
            (FeatureLevel::FOURTH, Actor::User, false),
        ] {
            let mut cluster = Cluster::unformed(1);
            cluster.state.level = level;
            let mut spec = routed("a", None, &[("a", 80, false)]);
            let id = cluster.create(spec.clone());
            cluster.create(routed("b", None, &[("b", 80, false)]));
            spec.balance.proxy_from = vec!["10.0.0.0/8".parse().unwrap()];
            let kind = CommandKind::UpdateService { id, expected: None, spec: Arc::new(spec) };
            let revision = Revision(cluster.state.revision().0 + 1);
            let refused = cluster.state.apply(revision, &Command::by(actor, kind)).outcome.err();
            assert_eq!(refused.is_none(), is_accepted);
            assert!(refused.is_none_or(|refused| refused.to_string().contains("proxy_from")));
        }
    }
}
