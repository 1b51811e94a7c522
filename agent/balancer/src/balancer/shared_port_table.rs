//! Builds the shared ports from the routes of all services.
//!
//! Invariant: only this module changes shared ports. The balancer calls it whenever endpoints or certificates have
//! changed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use skein_agent_core::routes::matcher::RouteMatcher;
use skein_common::{
    ServiceId,
    endpoint::ServiceEndpoints,
    service::{BalancePolicy, HTTP_PORT, Route},
};
use skein_proto::v1;
use skein_security::crypto::digest;

use super::certificates::{CertificateCache, CertificateRouteKey};
use crate::{
    rules::RulesCache,
    service_port::ServicePort,
    shared_port::{
        RouteTarget, SharedPort, SharedPortState, SharedPortTls,
        challenges::{self, Challenges},
        effective_idle_timeout,
    },
    tls,
};

/// All shared ports, and the certificates of their routes.
#[derive(Debug)]
pub(crate) struct SharedPortTable {
    shared_ports: BTreeMap<u16, BuiltPort>,
    rules: RulesCache,
    pub(crate) certificates: CertificateCache,
}

/// A port, and a description of what it was built from. Endpoints change often, routes and certificates rarely, so
/// most updates change nothing here.
#[derive(Debug)]
struct BuiltPort {
    made_from: Vec<String>,
    shared_port: Arc<SharedPort>,
    /// The certificate that the port presents for each host.
    fingerprints: BTreeMap<String, String>,
}

/// A port while it is being built.
#[derive(Default)]
struct SharedPortDraft {
    made_from: Vec<String>,
    routes: Vec<(Route, RouteTarget)>,
    state: SharedPortState,
    redirects_to: BTreeSet<u16>,
    has_tls: bool,
    /// Some route waits for its first automatic certificate.
    awaits_issuance: bool,
    /// The certificate for clients that request no known host is being loaded.
    is_first_loading: bool,
    certificates: Vec<(String, Arc<rustls::sign::CertifiedKey>)>,
}

impl SharedPortTable {
    pub(crate) fn new(certificates: CertificateCache) -> Self {
        Self { shared_ports: BTreeMap::new(), rules: RulesCache::default(), certificates }
    }

    /// Makes the ports match the routes of these services. `service_port` returns the port that serves a container
    /// port of a service.
    pub(crate) fn update(
        &mut self,
        services: &[Arc<ServiceEndpoints>],
        service_port: impl Fn(ServiceId, u16) -> Option<Arc<ServicePort>>,
    ) {
        let (mut drafts, mut shares) = (BTreeMap::<u16, SharedPortDraft>::new(), BTreeSet::new());
        for service in services {
            for route in &service.routes {
                let Some(port) = service_port(service.service, route.port) else { continue };
                let authenticator = route.rules.forward_auth().and_then(|forward| {
                    service_port(
                        services.iter().find(|one| one.name == forward.service)?.service,
                        forward.port,
                    )
                });
                let target = match self
                    .rules
                    .for_route(route, authenticator, |id| self.certificates.content(id))
                {
                    Some(rules) if route.rules.tls_passthrough => RouteTarget::Passthrough { port, rules },
                    rules => RouteTarget::Service { port, limit: route.request_timeout, rules },
                };
                let share = (service.service, route.listen, route.host.clone());
                self.draft(&mut drafts, &share, route, &service.policy.for_port(route.port), target);
                shares.insert(share);
            }
        }
        let routes = services.iter().flat_map(|service| &service.routes);
        let configs = routes.flat_map(Route::configs).filter_map(|config| config.id).collect();
        self.certificates.keep_only(&shares, &configs);
        self.rules.forget_unused();
        let (thumbprints, needs_port) = challenges::thumbprints(services);
        if needs_port {
            drafts.entry(HTTP_PORT).or_insert_with(SharedPortDraft::without_routes);
        }
        self.shared_ports.retain(|port, _| drafts.contains_key(port));
        for (port, mut draft) in drafts {
            draft.made_from.push(format!("{thumbprints:?}"));
            for to in &draft.redirects_to {
                draft.state.tls_ports.insert(*to, Arc::downgrade(&self.built_port(*to).shared_port));
            }
            let known = self.built_port(port);
            if known.made_from != draft.made_from {
                known.made_from.clone_from(&draft.made_from);
                tls::prefer_covering(&mut draft.certificates);
                known.fingerprints = draft.fingerprints();
                draft.state.challenges = Challenges::new(&thumbprints);
                known.shared_port.update(finished(port, draft));
            }
        }
    }

    fn built_port(&mut self, port: u16) -> &mut BuiltPort {
        self.shared_ports.entry(port).or_insert_with(|| BuiltPort {
            made_from: Vec::new(),
            fingerprints: BTreeMap::new(),
            shared_port: Arc::new(SharedPort::new(port)),
        })
    }

    /// What clients get from the ports now. `listen_error` returns why a port is not open.
    pub(crate) fn served(
        &self,
        services: &[Arc<ServiceEndpoints>],
        listen_error: impl Fn(u16) -> Option<String>,
    ) -> v1::ServedCertificates {
        let routes =
            services.iter().flat_map(|service| service.routes.iter().map(|route| (service.service, route)));
        let hosts = routes.filter_map(|(service, Route { host, listen, tls, .. })| {
            let source = tls.as_ref()?.certificate.config.clone();
            let closed =
                listen_error(*listen).map(|error| format!("cannot listen on port {listen}: {error}"));
            let fingerprint =
                self.shared_ports.get(listen)?.fingerprints.get(host).filter(|_| closed.is_none());
            let error =
                closed.or_else(|| self.certificates.problem(&(service, *listen, host.clone())).cloned());
            Some(v1::ServedCertificate {
                host: host.clone(),
                source,
                fingerprint: fingerprint.cloned().unwrap_or_default(),
                error: error.unwrap_or_default(),
            })
        });
        let challenge_hosts = challenges::thumbprints(services).0.into_keys().map(str::to_owned).collect();
        v1::ServedCertificates { hosts: hosts.collect(), challenge_hosts }
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (u16, &Arc<SharedPort>)> {
        self.shared_ports.iter().map(|(port, known)| (*port, &known.shared_port))
    }

    fn draft(
        &mut self,
        drafts: &mut BTreeMap<u16, SharedPortDraft>,
        share: &CertificateRouteKey,
        route: &Route,
        policy: &BalancePolicy,
        target: RouteTarget,
    ) {
        let draft = drafts.entry(route.listen).or_default();
        draft.add(route, policy, target);
        let Some(tls) = &route.tls else { return };
        draft.has_tls = true;
        if let Some(certificate) = self.certificates.for_route(share, tls) {
            draft.made_from.push(format!("{} shows {:p}", route.host, Arc::as_ptr(&certificate)));
            draft.certificates.push((route.host.clone(), certificate));
            draft.state.loading.insert(&route.host, "/", false);
        } else if tls.certificate.id.is_some() && self.certificates.problem(share).is_none() {
            draft.made_from.push(format!("{} is loading", route.host));
            draft.state.loading.insert(&route.host, "/", true);
            draft.is_first_loading |= draft.certificates.is_empty();
        } else if tls.acme.is_some() {
            draft.made_from.push(format!("{} is pending", route.host));
            draft.awaits_issuance = true;
        }
        if let Some(port) = tls.redirect_from {
            let draft = drafts.entry(port).or_default();
            draft.add(route, policy, RouteTarget::Redirect(route.listen));
            draft.redirects_to.insert(route.listen);
        }
    }
}

impl SharedPortDraft {
    /// A port that only responds to challenges.
    fn without_routes() -> Self {
        let policy = BalancePolicy::default();
        let (idle, connections) = (policy.timeouts.idle, policy.limits.connections);
        Self {
            state: SharedPortState { idle, rest: idle, connections, ..SharedPortState::default() },
            ..Self::default()
        }
    }

    /// If a host has several certificates, the first one is presented.
    fn fingerprints(&self) -> BTreeMap<String, String> {
        let certificates = self.certificates.iter().rev();
        certificates
            .filter_map(|(host, key)| Some((host.clone(), digest(key.cert.first()?).to_string())))
            .collect()
    }

    fn add(&mut self, route: &Route, policy: &BalancePolicy, target: RouteTarget) {
        let (host, path, from) = (&route.host, &route.path, &policy.proxy_from);
        let to = match &target {
            RouteTarget::Service { port, limit, rules } => {
                format!("{:p} {limit:?} {:?}", Arc::as_ptr(port), rules.as_ref().map(Arc::as_ptr))
            }
            RouteTarget::Passthrough { port, rules } => {
                format!("{:p} {:p}", Arc::as_ptr(port), Arc::as_ptr(rules))
            }
            RouteTarget::Redirect(port) => format!("{port} {:?}", route.rules),
        };
        let rest = policy.timeouts.idle;
        let silence = effective_idle_timeout(policy, route.request_timeout);
        let connections = policy.limits.connections;
        let (has_tls, is_h2c) = (route.tls.is_some(), policy.upstream.is_http2());
        self.made_from.push(format!(
            "{host}{path} {to} {rest:?} {silence:?} {connections} {from:?} {has_tls} {is_h2c}"
        ));
        if is_h2c {
            self.state.h2c_hosts.insert(host, "/", ());
        }
        self.routes.push((route.clone(), target));
        self.state.has_passthrough |= route.rules.tls_passthrough;
        self.state.idle = self.state.idle.max(silence).max(Duration::from_secs(1));
        self.state.rest = self.state.rest.max(rest);
        self.state.connections = self.state.connections.max(connections);
        for range in &policy.proxy_from {
            if !self.state.proxy_from.contains(range) {
                self.state.proxy_from.push(*range);
            }
        }
    }
}

fn finished(port: u16, mut draft: SharedPortDraft) -> SharedPortState {
    draft.state.loading.insert("", "/", draft.is_first_loading);
    if draft.awaits_issuance && draft.certificates.is_empty() {
        draft.certificates.extend(tls::placeholder().map(|certificate| (String::new(), certificate)));
    }
    let tls = match tls::config(&draft.certificates) {
        _ if !draft.has_tls => SharedPortTls::Off,
        Ok(Some(config)) => SharedPortTls::On(config),
        Ok(None) => SharedPortTls::Waiting,
        Err(error) => {
            tracing::error!(
                port,
                error = &error as &dyn std::error::Error,
                "TLS configuration failed; clients cannot connect to this port"
            );
            SharedPortTls::Waiting
        }
    };
    SharedPortState { routes: RouteMatcher::new(draft.routes), tls, ..draft.state }
}
