//! Keeps the restrictions of earlier versions in place while their instances may receive traffic.
//!
//! Invariant: an access rule or a loopback address that a change removes applies until the instances that were deployed
//! with it are gone. A rule that is only changed takes effect immediately, so that access can be revoked.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
};

use skein_common::{
    ServiceId,
    cluster::NetworkMode,
    endpoint::BalancedPort,
    exposure::RANGE_WITHOUT_CLIENTS,
    network::cidr::Cidr,
    service::{BalancePolicy, PortAddress, Route, RouteAuth, RouteRules, ServiceSpec},
};

use crate::{
    state::{ClusterState, Service},
    workloads::handovers::{Frontend, Handover},
};

impl ClusterState {
    /// The specs of the earlier generations that still run, latest first.
    pub(super) fn earlier_specs(&self, service: &Service) -> Vec<&ServiceSpec> {
        let earlier = self.instances_of(service.id).filter(|one| one.generation != service.generation);
        let running = earlier.filter(|one| one.is_live() && !self.is_out_of_reach(one));
        let generations: BTreeSet<_> = running
            .map(|one| one.generation)
            .chain(service.handover_version().map(|held| held.generation))
            .collect();
        generations
            .into_iter()
            .rev()
            .filter_map(|one| self.spec(service.id, one))
            .map(AsRef::as_ref)
            .collect()
    }

    /// The service's policy, with the addresses to which an `earlier` version or the next owner limits a port.
    pub(super) fn policy_of(
        &self,
        service: &Service,
        earlier: &[&ServiceSpec],
        ports: &[BalancedPort],
    ) -> BalancePolicy {
        let limited = |port: &BalancedPort| {
            let (protocol, port) = (port.protocol, port.published?);
            let handover = self.handovers.get(&Frontend::Port(protocol, port));
            let next = handover.and_then(|handover| self.service(handover.to)).map(|next| &*next.spec);
            let specs = std::iter::once(&*service.spec).chain(earlier.iter().copied()).chain(next);
            let addresses = specs.filter_map(|spec| spec.balance.address_of(protocol, port));
            let address = addresses.map(|one| self.allowed_address(one)).min_by_key(|one| !one.is_loopback());
            Some(PortAddress { protocol, port, address })
        };
        let ports: Vec<_> = ports.iter().filter_map(limited).collect();
        let mut policy = service.spec.balance.clone();
        policy.keep_client_address = service.keeps_client_address().then_some(true);
        if ports.iter().any(|one| one.address != policy.address_of(one.protocol, one.port)) {
            policy.set_addresses(ports);
        }
        self.exclude_containers(&mut policy.proxy_from);
        self.exclude_containers(&mut policy.forwarded_from);
        policy
    }

    /// Subtracts the cluster's address ranges from wider ones. A user who lists `10.0.0.0/8` means their own network,
    /// and not the containers of all stacks.
    pub(super) fn exclude_containers(&self, ranges: &mut Vec<Cidr>) {
        if ranges.is_empty() || self.network_mode() == NetworkMode::HostPorts {
            return;
        }
        let config = &self.settings.config.networking;
        let own = [config.instance_addresses(), &[config.service_addresses()]].concat();
        *ranges = ranges.iter().flat_map(|range| range.without(&own)).collect();
        if ranges.is_empty() {
            ranges.extend(RANGE_WITHOUT_CLIENTS.parse::<Cidr>());
        }
    }

    /// Replaces an address at which a port would receive the traffic of other services or of the node's own daemons.
    fn allowed_address(&self, address: IpAddr) -> IpAddr {
        let config = &self.settings.config.networking;
        let is_reserved = match address.to_canonical() {
            IpAddr::V4(address) => {
                address.is_loopback()
                    || config.service_addresses().contains(address)
                    || config.instance_addresses().iter().any(|range| range.contains(address))
            }
            IpAddr::V6(_) => false,
        };
        if is_reserved || address.is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { address }
    }

    /// The new owner's route as the old service serves it: with its own rules, and the restrictions of both.
    pub(super) fn handed_over(&self, route: &Route, handover: &Handover) -> Route {
        let rules = handover.rules.as_deref().map_or_else(
            || route.rules.clone(),
            |old| {
                let rules = self.restricted(&route.rules, old);
                if old.tls_passthrough || rules.tls_passthrough {
                    return rules;
                }
                let RouteRules { allow_from, rate_limit, auth, .. } = rules;
                RouteRules { allow_from, auth, rate_limit: rate_limit.or(old.rate_limit), ..old.clone() }
            },
        );
        Route { port: handover.port, rules, ..route.clone() }
    }

    /// Applies the access rules of an `earlier` version to the routes that now receive its requests.
    pub(super) fn keep_access_rules(&self, earlier: &ServiceSpec, routes: &mut Vec<Route>) {
        for old in earlier.routes.iter().filter(|route| route.rules.restricts_access()) {
            let covers = |new: &Route| {
                new.covers_host_of(old)
                    && old.path.starts_with(&new.path)
                    && (new.listen == old.listen || earlier.routes.iter().all(|own| own.key() != new.key()))
            };
            let covering = routes.iter_mut().filter(|new| covers(new));
            let Some(new) =
                covering.max_by_key(|new| (new.listen == old.listen, new.host.len(), new.path.len()))
            else {
                continue;
            };
            let rules = self.restricted(&new.rules, &old.rules);
            if (&new.host, &new.path) == (&old.host, &old.path) {
                new.rules = rules;
            } else if rules != new.rules {
                // The path to strip is the route's own, so that of the covering route must not be used.
                let strip_path = old.rules.strip_path && !rules.tls_passthrough;
                let (host, path) = (old.host.clone(), old.path.clone());
                let kept = Route { host, path, rules: RouteRules { strip_path, ..rules }, ..new.clone() };
                if self.route_owner(&kept.key()).is_none() {
                    routes.push(kept);
                }
            }
        }
    }

    /// The rules `new`, with the access rules of `old` that they lack.
    fn restricted(&self, new: &RouteRules, old: &RouteRules) -> RouteRules {
        let mut rules = new.clone();
        if rules.allow_from.is_empty() {
            rules.allow_from.clone_from(&old.allow_from);
        }
        match &old.auth {
            // The balancer cannot authenticate what it does not decrypt.
            Some(_) if rules.tls_passthrough => {
                rules.allow_from = RANGE_WITHOUT_CLIENTS.parse().into_iter().collect();
            }
            Some(auth) if rules.auth.is_none() => rules.auth = Some(self.with_current_users(auth.clone())),
            _ => {}
        }
        rules
    }

    /// An earlier spec refers to a list that may contain revoked passwords.
    fn with_current_users(&self, mut auth: RouteAuth) -> RouteAuth {
        if let RouteAuth::Basic(users) = &mut auth {
            let secret = self.access.secrets.get(&users.config).and_then(|secret| Some(secret.newest()?.id));
            users.id = secret.or_else(|| Some(self.config_by_name(&users.config)?.id));
        }
        auth
    }

    /// The services whose endpoints may depend on the latest version of a list of users. This reads all specs.
    pub(super) fn with_user_lists(&self) -> impl Iterator<Item = ServiceId> {
        let has_list = |spec: &ServiceSpec| spec.routes.iter().any(|route| route.rules.users().is_some());
        self.specs.iter().filter(move |(_, spec)| has_list(spec)).map(|((service, _), _)| *service)
    }
}
