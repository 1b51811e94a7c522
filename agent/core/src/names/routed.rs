//! Resolves names for instances that have their own address.
//!
//! Invariant: an answer contains only addresses that share a network with the client. A name that the client's stack
//! declares never resolves to another stack, even while nothing serves it, and no other stack can shadow the full name
//! of a service. No query of an internal instance is forwarded.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

use skein_common::{
    NodeId, ServiceId,
    routed::{Ipv6Prefix, MemberState, NetworkMember, NetworkService, NetworkView, SHARED_NETWORK},
};

use super::{
    DnsAnswer, DnsRecord, ParsedName, REVERSE, ServiceZone, ZoneQueryType, pointer, qualified_name,
    reversed_address, select_records, short_name,
};

/// Linux limits a hostname to 64 bytes.
const LONGEST_HOSTNAME: usize = 63;

/// An index of the names in a view, in lower case.
#[derive(Debug, Default)]
pub struct RoutedZone {
    view: Arc<NetworkView>,
    names: BTreeMap<String, Vec<NameClaim>>,
    /// The services whose hostname differs between instances.
    templated: Vec<ServiceId>,
    /// The services that have more than one slot.
    scaled: BTreeSet<ServiceId>,
    members: BTreeMap<ServiceId, Vec<Ipv4Addr>>,
    by_address: BTreeMap<Ipv4Addr, ServiceId>,
}

/// One meaning of a name.
#[derive(Debug, Clone)]
struct NameClaim {
    service: ServiceId,
    kind: NameKind,
    /// The name contains the stack, so it means the same to every client.
    is_qualified: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum NameKind {
    Service,
    Alias {
        network: String,
    },
    Hostname(Ipv4Addr),
    /// The hostname in a spec. It has no address, and only keeps the name within the stack.
    Declared,
    Slot(u32),
}

/// Returns `web-3`, or `web-<node>` for a global service. Characters that are invalid in a hostname become `-`.
#[must_use]
pub fn default_hostname(service: &str, slot: u32, node: NodeId) -> String {
    let place = if slot == 0 { node.to_string() } else { slot.to_string() };
    let service: String = service.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
    let room = LONGEST_HOSTNAME.saturating_sub(place.len() + 1);
    let service = service.get(..room).unwrap_or(&service).trim_matches('-');
    format!("{service}-{place}")
}

impl RoutedZone {
    #[must_use]
    pub fn new(view: &Arc<NetworkView>) -> Self {
        let scaled = view.members.values().filter(|one| one.slot > 1).map(|one| one.service).collect();
        let mut zone = Self { view: Arc::clone(view), scaled, ..Self::default() };
        for service in view.services.values() {
            zone.by_address.extend(service.address.map(|address| (address, service.service)));
            let short = short_name(&service.name, &service.stack);
            zone.add(&service.name, service, NameKind::Service, short.is_some() || service.stack.is_empty());
            if let Some(short) = short {
                zone.add_within_stack(short, service, NameKind::Service);
            }
            if service.hostname.contains('*') {
                zone.templated.push(service.service);
            } else if !service.hostname.is_empty() {
                zone.add(&service.hostname, service, NameKind::Declared, false);
            }
            // A project gives each service the name of its first container as an alias.
            let first = short.filter(|_| service.in_project && zone.scaled.contains(&service.service));
            let first = first.map(|short| format!("{}-{short}-1", service.stack));
            for (network, aliases) in &service.networks {
                for alias in aliases {
                    let kind = if first.as_ref() == Some(alias) {
                        NameKind::Slot(1)
                    } else {
                        NameKind::Alias { network: network.clone() }
                    };
                    zone.add_within_stack(alias, service, kind);
                }
            }
        }
        for member in view.members.values().filter(|member| member.state != MemberState::Lost) {
            let Some(service) = view.services.get(&member.service) else { continue };
            zone.members.entry(member.service).or_default().push(member.address);
            zone.add(&hostname(member, service), service, NameKind::Hostname(member.address), false);
        }
        zone
    }

    fn add(&mut self, name: &str, service: &NetworkService, kind: NameKind, is_qualified: bool) {
        let claim = NameClaim { service: service.service, kind, is_qualified };
        // Most names have one claim, and a large view has many.
        self.names.entry(name.to_ascii_lowercase()).or_insert_with(|| Vec::with_capacity(1)).push(claim);
    }

    fn add_within_stack(&mut self, name: &str, service: &NetworkService, kind: NameKind) {
        if !service.stack.is_empty() {
            self.add(&format!("{name}.{}", service.stack), service, kind.clone(), !name.contains('.'));
        }
        self.add(name, service, kind, false);
    }

    #[must_use]
    pub const fn view(&self) -> &Arc<NetworkView> {
        &self.view
    }

    /// Answers a query of `client`. `flat` provides the ports of services, and the names of the host-ports mode while
    /// the cluster is being switched.
    #[must_use]
    pub fn answer(
        &self,
        flat: &ServiceZone,
        client: &NetworkMember,
        name: &str,
        kind: ZoneQueryType,
    ) -> DnsAnswer {
        let name = name.to_ascii_lowercase();
        let mut answer = match name.strip_suffix(REVERSE) {
            _ if kind == ZoneQueryType::Other => DnsAnswer::NotOurs,
            None if kind == ZoneQueryType::Txt && !client.internal && self.is_public(&name) => {
                DnsAnswer::NotOurs
            }
            Some(reversed) => self.reverse(client, reversed, kind),
            None => self.look_up(flat, client, &ParsedName::read(&name), kind),
        };
        let is_found = matches!(&answer, DnsAnswer::Facts(records) if !records.is_empty());
        if !is_found
            && client.networks.contains(SHARED_NETWORK)
            && let found @ DnsAnswer::Facts(_) = flat.answer(self.stack_of(client), &name, kind)
        {
            answer = found;
        }
        if client.internal && answer == DnsAnswer::NotOurs { DnsAnswer::NoSuchName } else { answer }
    }

    /// Whether the answer is for the client's own service, and must keep its order. Health checks and servers that bind
    /// to the name use the first address.
    #[must_use]
    pub fn starts_with_client(&self, client: Ipv4Addr, name: &str, answer: &DnsAnswer) -> bool {
        let own = [DnsRecord::Address(client), DnsRecord::Ipv6Address(Ipv6Prefix::INSTANCES.embed(client))];
        matches!(answer, DnsAnswer::Facts(records) if records.first().is_some_and(|first| own.contains(first)))
            && self.service_at(client).is_some_and(|service| service.in_project)
            && !ParsedName::read(&name.to_ascii_lowercase()).tasks
    }

    /// Returns the services in an answer that the client reaches only through [`SHARED_NETWORK`].
    #[must_use]
    pub fn shared_network_uses(&self, client: &NetworkMember, answer: &DnsAnswer) -> BTreeSet<ServiceId> {
        let (DnsAnswer::Facts(records), true) = (answer, client.networks.contains(SHARED_NETWORK)) else {
            return BTreeSet::new();
        };
        let services = records.iter().filter_map(|record| match record {
            DnsRecord::Address(address) | DnsRecord::Port { address, .. } => self.service_at(*address),
            DnsRecord::Ipv6Address(_) | DnsRecord::Name(_) => None,
        });
        services
            .filter(|service| !shares_declared_network(client, service))
            .map(|service| service.service)
            .collect()
    }

    fn look_up(
        &self,
        flat: &ServiceZone,
        client: &NetworkMember,
        asked: &ParsedName<'_>,
        kind: ZoneQueryType,
    ) -> DnsAnswer {
        let mut claims = self.claims(asked.rest);
        if claims.is_empty() {
            claims = self.claims_in_network(client, asked.rest).unwrap_or_default();
        }
        self.prefer_literal_names(client, &mut claims);
        if let Some(stack) = self.stack_of(client).filter(|stack| !stack.is_empty()) {
            let is_own = |claim: &NameClaim| self.view.services[&claim.service].stack == stack;
            // The view lacks the services that use their node's network.
            if claims.iter().any(is_own) || flat.declares(stack, asked.rest) {
                claims.retain(is_own);
            }
        }
        let Some(best) = claims.iter().filter_map(|claim| self.rank(client, claim)).min() else {
            let is_ours =
                flat.is_authoritative_for(asked.rest) || claims.iter().any(|claim| claim.is_qualified);
            return if is_ours { DnsAnswer::NoSuchName } else { DnsAnswer::NotOurs };
        };
        claims.sort_by_key(|claim| claim.service != client.service);
        let (mut records, mut members) = (Vec::new(), Vec::new());
        let mut add = |service: ServiceId, address: Ipv4Addr, target: String| {
            records.push(DnsRecord::Address(address));
            records.extend(self.ipv6_record(client, address));
            let ports = flat.services.get(&service).into_iter().flat_map(|service| &service.ports);
            for port in ports.filter(|port| asked.wants(port)) {
                records.push(DnsRecord::Port { port: port.container_port, target: target.clone(), address });
            }
        };
        for claim in claims.iter().filter(|claim| self.rank(client, claim) == Some(best)) {
            let service = &self.view.services[&claim.service];
            // A health check or a server may use the service's name for its own container, which is not ready yet.
            let means_client = service.in_project && client.service == claim.service && !asked.tasks;
            let all = self.members_of(claim.service, client);
            match (&claim.kind, service.address.filter(|_| !asked.tasks)) {
                (NameKind::Hostname(address), _) => members.extend(self.view.members.get(address)),
                (NameKind::Slot(slot), _) => members.extend(all.filter(|member| member.slot == *slot)),
                _ if means_client => {
                    // The client's predecessor is no peer, and could pass a health check that tries each address.
                    let is_peer = |other: &&NetworkMember| {
                        other.state <= MemberState::Running
                            && (other.slot != client.slot || client.slot == 0 && other.node != client.node)
                    };
                    for member in std::iter::once(client).chain(all.filter(is_peer)) {
                        add(claim.service, member.address, member.instance.to_string());
                    }
                }
                (_, Some(address)) => add(claim.service, address, String::new()),
                (_, None) => {
                    let listed = self.listed_members(service, client, asked.tasks).into_iter();
                    for member in
                        listed.filter(|member| asked.instance.is_none_or(|id| id == member.instance))
                    {
                        add(claim.service, member.address, member.instance.to_string());
                    }
                }
            }
        }
        // During a rollout, two instances have the same slot and hostname.
        let state = members.iter().map(|member| member.state).min();
        for member in members {
            if Some(member.state) == state
                && asked.instance.is_none_or(|instance| instance == member.instance)
            {
                add(member.service, member.address, member.instance.to_string());
            }
        }
        select_records(records, asked, kind)
    }

    /// The instances in `tasks.NAME`, or in the name of a service without a virtual address. As in Docker Compose, a
    /// project lists all that run, because clustered software becomes healthy only after it has found its peers.
    fn listed_members(
        &self,
        service: &NetworkService,
        client: &NetworkMember,
        is_tasks: bool,
    ) -> Vec<&NetworkMember> {
        let all: Vec<_> = self.members_of(service.service, client).collect();
        let has_serving = all.iter().any(|member| member.state == MemberState::Serving);
        let worst = match (service.in_project, has_serving) {
            (true, _) => MemberState::Running,
            (false, true) => MemberState::Serving,
            (false, false) => MemberState::Fallback,
        };
        // Clustered software needs all of its members in `tasks.`.
        let (avoided, others): (Vec<_>, Vec<_>) = all
            .into_iter()
            .filter(|member| member.state <= worst)
            .partition(|member| !is_tasks && self.view.avoids(client.node, member.node));
        if others.is_empty() { avoided } else { others }
    }

    /// The counterpart of an instance's or a service's address. The balancer serves only the IPv4 one, so a service
    /// that uses it has none.
    fn ipv6_record(&self, client: &NetworkMember, address: Ipv4Addr) -> Option<DnsRecord> {
        let reaches = |member: &NetworkMember| self.view.reaches_over_ipv6(client.node, member);
        let prefix = match self.view.members.get(&address) {
            _ if !reaches(client) => None,
            Some(member) => reaches(member).then_some(Ipv6Prefix::INSTANCES),
            None => {
                let service = self.service_at(address).filter(|service| service.proxied.is_empty())?;
                self.members_of(service.service, client).any(reaches).then_some(Ipv6Prefix::SERVICES)
            }
        };
        Some(DnsRecord::Ipv6Address(prefix?.embed(address)))
    }

    /// `db-1` means the service with that name, and not the only replica of `db`. The replicas of a scaled service keep
    /// their names, because they need them to find each other.
    fn prefer_literal_names(&self, client: &NetworkMember, claims: &mut Vec<NameClaim>) {
        let is_literal = |claim: &NameClaim| {
            let is_own = self.stack_of(client) == Some(&self.view.services[&claim.service].stack);
            matches!(claim.kind, NameKind::Service | NameKind::Alias { .. })
                && (is_own || self.rank(client, claim).is_some())
        };
        if claims.iter().any(is_literal) {
            claims.retain(|claim| {
                !matches!(claim.kind, NameKind::Slot(_))
                    || claim.is_qualified
                    || self.scaled.contains(&claim.service)
            });
        }
    }

    /// Whether the name is only an alias or hostname that looks like a public one.
    fn is_public(&self, name: &str) -> bool {
        let is_chosen = |claim: &NameClaim| !claim.is_qualified && claim.kind != NameKind::Service;
        name.contains('.') && self.names.get(name).is_some_and(|claims| claims.iter().all(is_chosen))
    }

    /// Returns all meanings of a name, including those that the client cannot see.
    fn claims(&self, name: &str) -> Vec<NameClaim> {
        let mut claims = self.names.get(name).cloned().unwrap_or_default();
        if let Some((service, slot)) = split_slot(name) {
            let is_reserved = |claim: &NameClaim| {
                let reserved = &self.view.services[&claim.service].reserved_names;
                reserved.iter().any(|one| one.eq_ignore_ascii_case(name))
            };
            let services = self
                .names
                .get(&service)
                .into_iter()
                .flatten()
                .filter(|claim| claim.kind == NameKind::Service && !is_reserved(claim));
            claims.extend(services.map(|claim| NameClaim { kind: NameKind::Slot(slot), ..*claim }));
        }
        if !claims.is_empty() {
            claims.extend(self.template_claims(name, &claims));
        }
        claims
    }

    /// The hostname templates that can yield this name. A `*` cannot match everything, or `{{.Node.Hostname}}` would hide
    /// all other stacks. It matches a slot number, and whatever the same template has yielded in another service.
    fn template_claims(&self, name: &str, known: &[NameClaim]) -> Vec<NameClaim> {
        let template = |service: &ServiceId| self.view.services[service].hostname.as_str();
        let hostnames = || known.iter().filter(|claim| matches!(claim.kind, NameKind::Hostname(_)));
        let matching = self.templated.iter().filter(|service| {
            has_slot_number(name, template(service))
                || hostnames().any(|claim| template(&claim.service) == template(service))
        });
        matching
            .map(|&service| NameClaim { service, kind: NameKind::Declared, is_qualified: false })
            .collect()
    }

    /// Resolves Docker's form `NAME.NETWORK`, for a network of the client.
    fn claims_in_network(&self, client: &NetworkMember, name: &str) -> Option<Vec<NameClaim>> {
        let (name, domain) = name.rsplit_once('.')?;
        let asked = client.networks.iter().find(|network| network.eq_ignore_ascii_case(domain))?;
        let mut claims = self.claims(name);
        claims.retain(|claim| match &claim.kind {
            NameKind::Alias { network } => network == asked,
            _ => self
                .view
                .services
                .get(&claim.service)
                .is_some_and(|service| service.networks.contains_key(asked)),
        });
        Some(claims)
    }

    /// The claims with the lowest rank win; `None` = the client cannot see this one.
    fn rank(&self, client: &NetworkMember, claim: &NameClaim) -> Option<(bool, bool, u8)> {
        let service = self.view.services.get(&claim.service)?;
        let is_own = self.stack_of(client) == Some(&service.stack);
        let reaches_service = self.view.reaches_service(client.address, claim.service);
        let (is_visible, order) = match &claim.kind {
            NameKind::Service => (reaches_service, 0),
            NameKind::Alias { network } => (client.networks.contains(network), 1),
            NameKind::Hostname(address) => (self.view.connects(client.address, *address), 2),
            NameKind::Slot(_) => (reaches_service, 3),
            NameKind::Declared => return None,
        };
        // The shared network must not make the short names of all stacks visible to each other.
        let is_in_scope = is_own || claim.is_qualified || shares_declared_network(client, service);
        (is_visible && is_in_scope).then_some((!is_own, !claim.is_qualified, order))
    }

    fn reverse(&self, client: &NetworkMember, reversed: &str, kind: ZoneQueryType) -> DnsAnswer {
        let Some(address) = reversed_address(reversed) else { return DnsAnswer::NotOurs };
        let service = self.service_at(address).filter(|_| self.reaches(client.address, address));
        match (service, self.view.members.get(&address)) {
            (Some(service), Some(member)) => pointer(hostname(member, service), kind),
            (Some(service), None) => pointer(qualified_name(&service.name, &service.stack), kind),
            // Servers look up their clients, such as a balancer. They must not wait for an upstream resolver.
            _ if self.is_cluster_address(address) => DnsAnswer::NoSuchName,
            _ => DnsAnswer::NotOurs,
        }
    }

    /// Whether an instance shares a network with the instance or service at `to`.
    #[must_use]
    pub fn reaches(&self, from: Ipv4Addr, to: Ipv4Addr) -> bool {
        self.view.connects(from, to)
            || self.by_address.get(&to).is_some_and(|service| self.view.reaches_service(from, *service))
    }

    /// Whether the address is in the range of instances or services.
    #[must_use]
    pub fn is_cluster_address(&self, address: Ipv4Addr) -> bool {
        self.view.settings.as_ref().is_some_and(|settings| {
            let mut ranges = settings.instance_addresses.iter().chain([&settings.service_addresses]);
            ranges.any(|range| range.contains(address))
        })
    }

    fn members_of(&self, service: ServiceId, client: &NetworkMember) -> impl Iterator<Item = &NetworkMember> {
        let addresses = self.members.get(&service).into_iter().flatten();
        let members = addresses.filter_map(|address| self.view.members.get(address));
        members.filter(|member| !member.networks.is_disjoint(&client.networks))
    }

    fn service_at(&self, address: Ipv4Addr) -> Option<&NetworkService> {
        let of_member = || self.view.members.get(&address).map(|member| &member.service);
        self.view.services.get(self.by_address.get(&address).or_else(of_member)?)
    }

    fn stack_of(&self, client: &NetworkMember) -> Option<&str> {
        self.view.services.get(&client.service).map(|service| service.stack.as_str())
    }
}

fn hostname(member: &NetworkMember, service: &NetworkService) -> String {
    match member.hostname.as_str() {
        "" => default_hostname(&service.name, member.slot, member.node),
        hostname => hostname.to_owned(),
    }
}

/// Whether the name is the template with a number in place of its `*`.
fn has_slot_number(name: &str, template: &str) -> bool {
    let template = template.to_ascii_lowercase();
    let slot = template.split_once('*').and_then(|(start, end)| name.strip_prefix(start)?.strip_suffix(end));
    slot.is_some_and(|slot| slot.parse::<u32>().is_ok())
}

fn shares_declared_network(client: &NetworkMember, service: &NetworkService) -> bool {
    client.networks.iter().any(|name| name != SHARED_NETWORK && service.networks.contains_key(name))
}

/// Splits `db-2.shop` into `db.shop` and 2, and the instance name `shop_db.2` into `shop_db` and 2.
fn split_slot(name: &str) -> Option<(String, u32)> {
    if let Some((service, slot)) = name.rsplit_once('.')
        && let Ok(slot) = slot.parse()
    {
        return Some((service.to_owned(), slot));
    }
    let (label, domain) = name.split_at(name.find('.').unwrap_or(name.len()));
    let (service, slot) = label.rsplit_once('-').filter(|(_, slot)| !slot.starts_with(['0', '+']))?;
    Some((format!("{service}{domain}"), slot.parse().ok()?))
}

#[cfg(test)]
mod tests;
