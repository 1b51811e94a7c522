//! Compares who may reach the routes and published ports of two versions of some services.
//!
//! Invariant: after [`Exposure::restrict`], a route or port that both versions serve admits no client that the current
//! version rejects. Restricting a version with itself changes nothing.

use std::{collections::BTreeSet, fmt};

use crate::{
    endpoint::ServiceEndpoints,
    network::cidr::Cidr,
    service::{
        BalancePolicy, PortAddress, PortPublishing, Protocol, Route, RouteAuth, RouteKey, ServiceSpec,
    },
};

/// An allow list with only this range denies every client. An empty list would admit all.
pub const RANGE_WITHOUT_CLIENTS: &str = "0.0.0.0/32";

/// Routes and published ports, each with the name of its service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Exposure {
    routes: Vec<(String, Route)>,
    ports: Vec<(String, PortAddress)>,
}

/// A restriction of the current version that another one lacks or relaxes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeptRule {
    /// The service that has the route or port in the other version.
    pub service: String,
    /// The other version has no such rule at all.
    pub is_missing: bool,
    description: String,
}

impl fmt::Display for KeptRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.description)
    }
}

impl ServiceSpec {
    /// Adds the restrictions of `current` that this spec lacks, and returns them.
    pub fn keep_access_rules(&mut self, current: &Self) -> Vec<KeptRule> {
        let mut exposure = Exposure::of_specs([&*self]);
        let kept = exposure.restrict(&Exposure::of_specs([current]));
        exposure.write_to(self);
        kept
    }
}

impl Exposure {
    #[must_use]
    pub fn of_specs<'a>(specs: impl IntoIterator<Item = &'a ServiceSpec>) -> Self {
        let mut all = Self::default();
        for spec in specs {
            let ports = spec.ports.iter().filter_map(|one| match one.publish {
                PortPublishing::Ingress { port } => Some((one.protocol, port?)),
                PortPublishing::Host { port } => Some((one.protocol, port)),
            });
            all.add(&spec.name, &spec.routes, &spec.balance, ports);
        }
        all
    }

    #[must_use]
    pub fn of_endpoints<'a>(services: impl IntoIterator<Item = &'a ServiceEndpoints>) -> Self {
        let mut all = Self::default();
        for service in services {
            let ports = service.ports.iter().filter_map(|one| Some((one.protocol, one.published?)));
            all.add(&service.name, &service.routes, &service.policy, ports);
        }
        all
    }

    fn add(
        &mut self,
        service: &str,
        routes: &[Route],
        policy: &BalancePolicy,
        ports: impl Iterator<Item = (Protocol, u16)>,
    ) {
        self.routes.extend(routes.iter().map(|route| (service.to_owned(), route.clone())));
        self.ports.extend(ports.map(|(protocol, port)| {
            (service.to_owned(), PortAddress { protocol, port, address: policy.address_of(protocol, port) })
        }));
    }

    /// Each route with the name of its service.
    #[must_use]
    pub fn routes(&self) -> &[(String, Route)] {
        &self.routes
    }

    /// Gives the spec its service's routes and port addresses.
    pub fn write_to(&self, spec: &mut ServiceSpec) {
        let routes = self.routes.iter().filter(|(service, _)| *service == spec.name);
        spec.routes = routes.map(|(_, route)| route.clone()).collect();
        let ports = self.ports.iter().filter(|(service, _)| *service == spec.name);
        let ports: Vec<_> = ports.map(|(_, port)| *port).collect();
        if ports.iter().any(|one| one.address != spec.balance.address_of(one.protocol, one.port)) {
            spec.balance.set_addresses(ports);
        }
    }

    /// The routes and ports that `current` does not serve at all, each with the name of its service.
    #[must_use]
    pub fn additions(&self, current: &Self) -> Vec<(String, String)> {
        let known: BTreeSet<_> = current.routes.iter().map(|(_, one)| (&one.host, &one.path)).collect();
        let routes = self.routes.iter().filter(|(_, one)| !known.contains(&(&one.host, &one.path)));
        let ports = self.ports.iter().filter(|(_, one)| current.port(*one).is_none());
        let routes = routes.map(|(service, one)| (service.clone(), format!("route {}", one.key())));
        routes
            .chain(
                ports.map(|(service, one)| (service.clone(), format!("port {}/{}", one.port, one.protocol))),
            )
            .collect()
    }

    /// Adds the restrictions of `current` that this version lacks, and returns them.
    pub fn restrict(&mut self, current: &Self) -> Vec<KeptRule> {
        let mut kept = Vec::new();
        for (_, old) in current.routes.iter().filter(|(_, route)| route.rules.restricts_access()) {
            self.split_off(old, current);
        }
        let keys: BTreeSet<_> = self.routes.iter().map(|(_, route)| route.key()).collect();
        for (service, route) in &mut self.routes {
            let below = current.routes.iter().filter(|(_, one)| {
                route.rules.tls_passthrough
                    && (one.listen, &one.host) == (route.listen, &route.host)
                    && one.path != "/"
            });
            let olds: Vec<_> = serving(&current.routes, route).into_iter().chain(below).collect();
            for (_, old) in olds {
                let had_auth = route.rules.auth.is_some();
                kept.extend(restrict_route(route, old).into_iter().map(|(rule, is_missing)| KeptRule {
                    service: service.clone(),
                    is_missing,
                    description: format!("the {rule} rule of route {}", old.key()),
                }));
                // A password must not be sent unencrypted once its owner has asked for TLS.
                let is_redirected = old.host == route.host
                    && old.tls.as_ref().is_some_and(|tls| tls.redirect_from == Some(route.listen))
                    && !keys.contains(&RouteKey { listen: old.listen, ..route.key() });
                if is_redirected && !had_auth && route.rules.auth.is_some() {
                    (route.listen, route.tls) = (old.listen, old.tls.clone());
                }
            }
        }
        for (service, port) in &mut self.ports {
            let Some(address) = current.port(*port).and_then(|old| old.address) else { continue };
            if port.address.is_none_or(|own| own != address && !own.is_loopback()) {
                let description = format!("the address {address} of port {}/{}", port.port, port.protocol);
                kept.push(KeptRule {
                    service: service.clone(),
                    is_missing: port.address.is_none(),
                    description,
                });
                port.address = Some(address);
            }
        }
        kept
    }

    fn port(&self, like: PortAddress) -> Option<PortAddress> {
        let mut ports = self.ports.iter().map(|(_, port)| *port);
        ports.find(|one| (one.protocol, one.port) == (like.protocol, like.port))
    }

    /// Adds a route for the requests of `old`, if a broader route would admit more of them.
    fn split_off(&mut self, old: &Route, current: &Self) {
        let Some((service, broader)) = serving(&self.routes, old) else { return };
        let is_other_port = !shares_port(broader, old);
        if is_other_port && current.routes.iter().any(|(_, one)| one.key() == broader.key()) {
            return;
        }
        let mut route = Route { host: old.host.clone(), ..broader.clone() };
        // A passthrough route has no paths, so it is restricted as a whole.
        if !route.rules.tls_passthrough && route.path != old.path {
            // The path to strip is the route's own, so that of the broader route must not be used.
            (route.path, route.rules.strip_path) = (old.path.clone(), old.rules.strip_path);
        }
        if route.key() != broader.key() && !restrict_route(&mut route.clone(), old).is_empty() {
            self.routes.push((service.clone(), route));
        }
    }
}

fn shares_port(one: &Route, other: &Route) -> bool {
    one.claimed_keys().any(|(own, _)| other.claimed_keys().any(|(key, _)| key.listen == own.listen))
}

/// The route that receives the requests of `route`, preferably on the same port.
fn serving<'a>(routes: &'a [(String, Route)], route: &Route) -> Option<&'a (String, Route)> {
    let covers = |one: &Route| {
        let rest = route.path.strip_prefix(one.path.trim_end_matches('/'));
        one.covers_host_of(route) && rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    routes.iter().filter(|(_, one)| covers(one)).max_by_key(|(_, one)| {
        let host = (one.host == route.host, one.host.len());
        (shares_port(one, route), host, one.path.len(), one.listen == route.listen)
    })
}

/// Returns the rules that have changed, each with whether the route lacked it.
fn restrict_route(route: &mut Route, current: &Route) -> Vec<(&'static str, bool)> {
    let (rules, old, mut kept) = (&mut route.rules, &current.rules, Vec::new());
    let is_within = |range: &Cidr, list: &[Cidr]| list.iter().any(|other| other.includes(range));
    let is_wider =
        rules.allow_from.is_empty() || rules.allow_from.iter().any(|one| !is_within(one, &old.allow_from));
    if !old.allow_from.is_empty() && is_wider {
        kept.push(("allow_from", rules.allow_from.is_empty()));
        let own = std::mem::take(&mut rules.allow_from);
        let inner = old.allow_from.iter().filter(|one| is_within(one, &own) && !own.contains(one));
        rules.allow_from =
            own.iter().filter(|one| is_within(one, &old.allow_from)).chain(inner).copied().collect();
        // Lists without a common address would otherwise lock everyone out.
        if rules.allow_from.is_empty() {
            rules.allow_from.clone_from(&old.allow_from);
        }
    }
    // A redirect reaches no instance.
    let Some(auth) = old.auth.as_ref().filter(|_| rules.redirect_to.is_none()) else { return kept };
    let is_same = match (&rules.auth, auth) {
        (Some(RouteAuth::Basic(own)), RouteAuth::Basic(users)) => own.config == users.config,
        (own, _) => own.as_ref() == Some(auth),
    };
    kept.extend((!is_same).then_some(("auth", rules.auth.is_none())));
    if rules.tls_passthrough {
        // The balancer cannot authenticate what it does not decrypt.
        rules.allow_from = RANGE_WITHOUT_CLIENTS.parse().into_iter().collect();
    } else {
        // Even another version of the same list may contain revoked passwords.
        rules.auth = Some(auth.clone());
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{config::ConfigRef, service::RouteTls};

    /// Parses routes such as `/admin auth=users 10.0.0.0/8 tls`, separated by commas.
    fn routes(text: &str) -> Exposure {
        let route = |text: &str| {
            let mut words = text.split_whitespace();
            let mut route = Route::new("shop.example", words.next().unwrap(), 80);
            for word in words {
                match (word, word.strip_prefix("auth=")) {
                    (_, Some(users)) => route.rules.auth = Some(RouteAuth::Basic(ConfigRef::named(users))),
                    ("tls", _) => (route.listen, route.tls) = (443, Some(RouteTls::automatic(Some(80)))),
                    ("passthrough", _) => (route.listen, route.rules.tls_passthrough) = (443, true),
                    _ => route.rules.allow_from.push(word.parse().unwrap()),
                }
            }
            ("web".to_owned(), route)
        };
        Exposure { routes: text.split(',').map(route).collect(), ports: Vec::new() }
    }

    #[test]
    fn a_route_gets_the_stricter_rules_of_both_versions() {
        for (earlier, current, expected) in [
            ("/", "/ auth=a", "/ auth=a"),
            ("/ auth=a", "/", "/ auth=a"),
            ("/ auth=a", "/ auth=b 10.0.0.0/8", "/ auth=b 10.0.0.0/8"),
            ("/", "/, /admin auth=a", "/, /admin auth=a"),
            ("/, /api", "/ auth=a", "/ auth=a, /api auth=a"),
            ("/apix", "/api auth=a", "/apix"),
            ("/ 10.0.0.0/8 192.0.2.1", "/ 10.1.0.0/16 192.0.2.0/24", "/ 192.0.2.1 10.1.0.0/16"),
            ("/ 192.0.2.1", "/ 192.0.2.2", "/ 192.0.2.2"),
            ("/", "/ tls, /admin tls auth=a", "/, /admin tls auth=a"),
            ("/ passthrough", "/ tls auth=a", "/ passthrough 0.0.0.0/32"),
            ("/ passthrough", "/ tls, /admin tls auth=a", "/ passthrough 0.0.0.0/32"),
        ] {
            let mut restricted = routes(earlier);
            let kept = restricted.restrict(&routes(current));
            assert_eq!(restricted, routes(expected), "{earlier} after {current}");
            assert_eq!(kept.is_empty(), earlier == expected, "{earlier} after {current}: {kept:?}");
            assert_eq!(routes(current).restrict(&routes(current)), [], "{current}");
        }
    }

    #[test]
    fn a_port_gets_the_stricter_address_of_both_versions() {
        let port = |address: &str| {
            let port = PortAddress { protocol: Protocol::Tcp, port: 5432, address: address.parse().ok() };
            Exposure { routes: Vec::new(), ports: vec![("db".to_owned(), port)] }
        };
        for (earlier, current, expected) in [
            ("all", "10.0.0.1", "10.0.0.1"),
            ("10.0.0.1", "all", "10.0.0.1"),
            ("10.0.0.1", "127.0.0.1", "127.0.0.1"),
            ("127.0.0.1", "10.0.0.1", "127.0.0.1"),
        ] {
            let mut restricted = port(earlier);
            restricted.restrict(&port(current));
            assert_eq!(restricted, port(expected), "{earlier} after {current}");
        }
    }
}
