//! Adds to endpoints what balancers need for automatic certificates: the certificate's id and the account's thumbprint.

use skein_common::{
    ServiceId,
    endpoint::ServiceEndpoints,
    service::{BalancePolicy, HTTPS_PORT, Route, RouteAcme, RouteTls, ServiceSpec},
};

use crate::state::ClusterState;

/// The entry that makes balancers respond to challenges for the console's host. It has no ports and no certificate.
pub(super) fn console_entry() -> ServiceId {
    ServiceId::from_random(u64::from_be_bytes(*b"\0console"))
}

impl ClusterState {
    pub(super) fn with_certificates(&self, mut routes: Vec<Route>) -> Vec<Route> {
        for route in &mut routes {
            let Some(tls) = route.tls.as_mut().filter(|tls| tls.acme.is_some()) else { continue };
            tls.certificate.id = self.acme.certificate(&route.host).map(|issued| issued.bundle.id);
            tls.acme = Some(self.challenge_of(&route.host));
        }
        routes
    }

    /// Keeps serving HTTP for a site that gets `tls: auto`, until its first certificate is issued. Its redirect would
    /// lead to a TLS error.
    pub(super) fn with_plain_routes(&self, spec: &ServiceSpec, mut routes: Vec<Route>) -> Vec<Route> {
        // Without a redirect, nothing would keep the requests for a protected path from a plain route above it.
        let is_unguarded = |route: &Route| {
            route.rules.restricts_access()
                && route.tls.as_ref().is_some_and(|tls| tls.redirect_from.is_none())
        };
        if routes.iter().any(is_unguarded) {
            return routes;
        }
        let mut plain = Vec::new();
        for route in &mut routes {
            let Some(listen) = self.earlier_plain_port(spec, route) else { continue };
            plain.push(Route { listen, tls: None, ..route.clone() });
            route.tls = Some(RouteTls::automatic(None));
        }
        routes.extend(plain);
        routes
    }

    /// The port on which a route that awaits its first certificate was served without TLS, and would now redirect.
    fn earlier_plain_port(&self, spec: &ServiceSpec, route: &Route) -> Option<u16> {
        let listen = route.tls.as_ref().filter(|tls| tls.acme.is_some())?.redirect_from?;
        // A password may be new, and must not be sent unencrypted once its owner has asked for TLS.
        if route.rules.auth.is_some() || self.acme.certificate(&route.host).is_some() {
            return None;
        }
        let deployments = self.deployments(spec.stack()).iter().rev();
        let mut earlier =
            deployments.filter_map(|one| one.services.iter().find(|one| one.spec.name == spec.name));
        let before = earlier.find(|one| one.spec.acme_hosts().all(|host| host != route.host))?;
        let was_plain = |old: &Route| {
            (old.listen, &old.host, &old.path) == (listen, &route.host, &route.path)
                && old.tls.is_none()
                && !old.rules.tls_passthrough
        };
        before.spec.routes.iter().any(was_plain).then_some(listen)
    }

    pub(super) fn console_endpoints(&self) -> Option<ServiceEndpoints> {
        let host = self.settings.config.console.acme_host()?;
        let route = Route {
            listen: HTTPS_PORT,
            tls: Some(RouteTls { acme: Some(self.challenge_of(host)), ..RouteTls::automatic(None) }),
            ..Route::new(host.to_owned(), "/", HTTPS_PORT)
        };
        Some(ServiceEndpoints {
            service: console_entry(),
            name: "web console".to_owned(),
            stack: String::new(),
            aliases: Vec::new(),
            address: None,
            policy: BalancePolicy::default(),
            ports: Vec::new(),
            routes: vec![route],
            route_keys_on_disk: false,
            port_claim: 0,
        })
    }

    /// The entries that depend on the ACME state or settings.
    pub(super) fn acme_entries(&self) -> impl Iterator<Item = ServiceId> {
        let services = self.services().filter(|service| service.spec.acme_hosts().next().is_some());
        services.map(|service| service.id).chain([console_entry()])
    }

    fn challenge_of(&self, host: &str) -> RouteAcme {
        let account = self.acme.account.as_ref().filter(|_| !self.settings.config.acme.uses_dns(host));
        RouteAcme { thumbprint: account.map(|account| account.thumbprint.clone()).unwrap_or_default() }
    }
}
