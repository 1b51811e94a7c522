//! Resolves service names, given a query and the stack that it comes from.
//!
//! Invariant: the answer depends only on what the masters sent, and is immediate, even if the name does not exist.
//! Services in the querying container's own stack take precedence. A name that cannot be a service name is left to
//! upstream name servers.
//!
//! See `routed` for instances with their own addresses, and the `agent` crate for packets, sockets and forwarding.

mod routed;

use std::{
    collections::BTreeSet,
    net::{Ipv4Addr, Ipv6Addr},
    slice,
    sync::Arc,
    time::Duration,
};

use imbl::{OrdMap, OrdSet};
use skein_common::{
    InstanceId, ServiceId,
    endpoint::{BalancedPort, Endpoint, ServiceEndpoints},
    service::Protocol,
};

pub use self::routed::{RoutedZone, default_hostname};

/// The prefix of a service's name that selects its individual instances.
const TASKS: &str = "tasks";
/// The domain of reverse lookups (RFC 1035, 3.5).
const REVERSE: &str = ".in-addr.arpa";
/// Names of a removed service are not forwarded upstream for at least this long. A container that still queries
/// `db.shop` must not get the address of an external host.
const GONE_FOR: Duration = Duration::from_secs(3_600);
const GONE_MAX: usize = 16_384;

/// The type of a DNS query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ZoneQueryType {
    /// An IPv4 address.
    A,
    /// An IPv6 address.
    Aaaa,
    /// The ports of a service.
    Srv,
    /// The name for an address.
    Ptr,
    /// Everything that is known.
    Any,
    /// A type that services never have, such as MX. This zone may still be authoritative for the name.
    Nothing,
    /// Like [`Self::Nothing`], except that an alias or hostname with a dot does not hide the public records.
    Txt,
    /// A type that describes the DNS hierarchy, which this zone does not serve: NS, SOA, keys.
    Other,
}

/// One record in an answer.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum DnsRecord {
    Address(Ipv4Addr),
    Ipv6Address(Ipv6Addr),
    /// The name that an address belongs to.
    Name(String),
    /// `target` serves the port at its address.
    Port {
        port: u16,
        target: String,
        address: Ipv4Addr,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DnsAnswer {
    /// This zone is authoritative for the name. An empty list means that it has no record of the requested type.
    Facts(Vec<DnsRecord>),
    /// This zone is authoritative for the name, but no service has it.
    NoSuchName,
    /// The query is left to upstream name servers.
    NotOurs,
}

/// Names of all services. Names are compared in lower case.
#[derive(Debug, Clone, Default)]
pub struct ServiceZone {
    services: OrdMap<ServiceId, Arc<ServiceEndpoints>>,
    /// By full name, `shop_web`.
    whole: OrdMap<String, ServiceId>,
    /// By stack and the name within it.
    short: OrdMap<(String, String), ServiceId>,
    /// Like `short`, for aliases, which services may share.
    aliases: OrdMap<(String, String), Vec<ServiceId>>,
    /// The names and aliases of all services with their stack, as `web.shop`.
    qualified: OrdSet<String>,
    by_address: OrdMap<Ipv4Addr, ServiceId>,
    /// Qualified names that were removed, and when.
    gone: OrdMap<String, Duration>,
}

/// A parsed name.
struct ParsedName<'a> {
    /// Only ports of this protocol.
    protocol: Option<Protocol>,
    /// Only this port.
    port: Option<u16>,
    /// The query is for the instances instead of the service; `instance` limits it to one.
    tasks: bool,
    instance: Option<InstanceId>,
    /// `web` or `web.shop`.
    rest: &'a str,
}

impl ServiceZone {
    pub fn new<'a>(services: impl IntoIterator<Item = &'a Arc<ServiceEndpoints>>) -> Self {
        let mut zone = Self::default();
        for service in services {
            zone.by_address.extend(service.address.map(|address| (address, service.service)));
            let (name, stack) = (service.name.to_ascii_lowercase(), service.stack.to_ascii_lowercase());
            zone.services.insert(service.service, Arc::clone(service));
            if !stack.is_empty() {
                let aliases = service.aliases.iter().map(String::as_str);
                let names = aliases.chain(short_name(&name, &stack)).filter(|name| !name.contains('.'));
                zone.qualified.extend(names.map(|name| format!("{}.{stack}", name.to_ascii_lowercase())));
            }
            if service.address.is_none() {
                continue;
            }
            if let Some(short) = short_name(&name, &stack) {
                zone.short.insert((stack.clone(), short.to_owned()), service.service);
            }
            zone.whole.insert(name, service.service);
            for alias in &service.aliases {
                let shared = zone.aliases.entry((stack.clone(), alias.to_ascii_lowercase())).or_default();
                shared.push(service.service);
            }
        }
        zone
    }

    /// Returns the successor of this zone. It stays authoritative for the names of removed services for a while.
    #[must_use]
    pub fn succeed<'a>(
        &self,
        services: impl IntoIterator<Item = &'a Arc<ServiceEndpoints>>,
        now: Duration,
    ) -> Self {
        let mut zone = Self::new(services);
        let known = self.gone.iter().map(|(name, at)| (name, *at));
        let lost = known.chain(self.qualified.iter().map(|name| (name, now)));
        let is_remembered = |(name, at): &(&String, Duration)| {
            !zone.qualified.contains(*name) && now.saturating_sub(*at) < GONE_FOR
        };
        zone.gone = lost.filter(is_remembered).map(|(name, at)| (name.clone(), at)).take(GONE_MAX).collect();
        zone
    }

    /// Returns this zone with other instances of services whose names and addresses are unchanged.
    #[must_use]
    pub fn with_instances(&self, services: &[Arc<ServiceEndpoints>]) -> Self {
        let mut zone = self.clone();
        zone.services.extend(services.iter().map(|one| (one.service, Arc::clone(one))));
        zone
    }

    /// The virtual addresses of all services.
    pub fn addresses(&self) -> impl Iterator<Item = Ipv4Addr> {
        self.by_address.keys().copied()
    }

    /// The stack that a service belongs to.
    #[must_use]
    pub fn stack_of(&self, service: ServiceId) -> Option<&str> {
        let stack = self.services.get(&service).map(|service| service.stack.as_str());
        stack.filter(|stack| !stack.is_empty())
    }

    /// Answers a query from a container of `stack`. `name` has no trailing dot.
    #[must_use]
    pub fn answer(&self, stack: Option<&str>, name: &str, kind: ZoneQueryType) -> DnsAnswer {
        if kind == ZoneQueryType::Other {
            return DnsAnswer::NotOurs;
        }
        let name = name.to_ascii_lowercase();
        if let Some(reversed) = name.strip_suffix(REVERSE) {
            return self.reverse(reversed, kind);
        }
        let stack = stack.unwrap_or_default().to_ascii_lowercase();
        let asked = ParsedName::read(&name);
        match self.find(&stack, asked.rest) {
            [] if self.is_authoritative_for(asked.rest) => DnsAnswer::NoSuchName,
            [] => DnsAnswer::NotOurs,
            found => facts(found.iter().filter_map(|id| self.services.get(id)), &asked, kind),
        }
    }

    /// Returns the service with this virtual address, as `web.shop`. Other addresses are left to upstream name servers.
    fn reverse(&self, reversed: &str, kind: ZoneQueryType) -> DnsAnswer {
        let service =
            reversed_address(reversed).and_then(|address| self.services.get(self.by_address.get(&address)?));
        service.map_or(DnsAnswer::NotOurs, |service| {
            pointer(qualified_name(&service.name, &service.stack), kind)
        })
    }

    /// Returns one service, or those that share an alias. A service's own name takes precedence over aliases.
    fn find(&self, stack: &str, name: &str) -> &[ServiceId] {
        let within = |stack: &str, name: &str| {
            let key = (stack.to_owned(), name.to_owned());
            self.short.get(&key).map(slice::from_ref).or_else(|| self.aliases.get(&key).map(Vec::as_slice))
        };
        let of_stack = || {
            let (name, domain) = name.rsplit_once('.')?;
            if name.contains('.') && domain != stack {
                // Otherwise the alias `api.partner` in a stack `dev` would shadow an external host for all stacks.
                return self.short.get(&(domain.to_owned(), name.to_owned())).map(slice::from_ref);
            }
            within(domain, name)
        };
        let whole = || self.whole.get(name).map(slice::from_ref);
        let elsewhere = || of_stack().or_else(whole).or_else(|| within("", name));
        within(stack, name)
            .or_else(|| elsewhere().filter(|_| !self.declares(stack, name)))
            .unwrap_or_default()
    }

    /// Whether the stack has a service or alias with this name, even one without an address.
    fn declares(&self, stack: &str, name: &str) -> bool {
        self.qualified.contains(&format!("{name}.{}", stack.to_ascii_lowercase()))
    }

    /// Whether this name must not be forwarded upstream. This applies to a single label, and to `web.shop` if there is
    /// or recently was such a service. Other names in `shop` are forwarded, because it is also a top-level domain.
    fn is_authoritative_for(&self, name: &str) -> bool {
        let is_single_label = !name.is_empty() && !name.contains('.');
        is_single_label || self.qualified.contains(name) || self.gone.contains_key(name)
    }
}

impl<'a> ParsedName<'a> {
    /// `[[_PORT.]_tcp.][[INSTANCE.]tasks.]web[.shop]`.
    fn read(name: &'a str) -> Self {
        let mut asked = Self { protocol: None, port: None, tasks: false, instance: None, rest: name };
        if let Some((port, rest)) = split(name).and_then(|(first, rest)| {
            let port = first.strip_prefix('_')?.parse().ok()?;
            Some((port, rest)).filter(|(_, rest)| rest.starts_with("_tcp.") || rest.starts_with("_udp."))
        }) {
            (asked.port, asked.rest) = (Some(port), rest);
        }
        for (word, protocol) in [("_tcp", Protocol::Tcp), ("_udp", Protocol::Udp)] {
            if let Some((_, rest)) = split(asked.rest).filter(|(first, _)| *first == word) {
                (asked.protocol, asked.rest) = (Some(protocol), rest);
            }
        }
        if let Some((first, rest)) = split(asked.rest) {
            if first == TASKS {
                (asked.tasks, asked.rest) = (true, rest);
            } else if let (Ok(instance), Some((TASKS, rest))) = (first.parse(), split(rest)) {
                (asked.tasks, asked.instance, asked.rest) = (true, Some(instance), rest);
            }
        }
        asked
    }

    fn wants(&self, port: &BalancedPort) -> bool {
        self.protocol.is_none_or(|protocol| protocol == port.protocol)
            && self.port.is_none_or(|number| number == port.container_port)
    }
}

/// Returns `web` for `shop_web`.
fn short_name<'a>(name: &'a str, stack: &str) -> Option<&'a str> {
    name.strip_prefix(stack)?.strip_prefix('_')
}

/// Returns `web.shop` for `shop_web`.
fn qualified_name(name: &str, stack: &str) -> String {
    short_name(name, stack).map_or_else(|| name.to_owned(), |short| format!("{short}.{stack}"))
}

/// Parses the part of a reverse lookup before [`REVERSE`].
fn reversed_address(reversed: &str) -> Option<Ipv4Addr> {
    reversed.parse().ok().map(|address: Ipv4Addr| Ipv4Addr::from_bits(address.to_bits().swap_bytes()))
}

fn pointer(name: String, kind: ZoneQueryType) -> DnsAnswer {
    let is_asked = matches!(kind, ZoneQueryType::Ptr | ZoneQueryType::Any);
    DnsAnswer::Facts(is_asked.then_some(DnsRecord::Name(name)).into_iter().collect())
}

fn split(name: &str) -> Option<(&str, &str)> {
    name.split_once('.').filter(|(_, rest)| !rest.is_empty())
}

fn facts<'a>(
    services: impl Iterator<Item = &'a Arc<ServiceEndpoints>>,
    asked: &ParsedName<'_>,
    kind: ZoneQueryType,
) -> DnsAnswer {
    let of = |service: &Arc<ServiceEndpoints>| {
        if asked.tasks { tasks(service, asked) } else { virtual_address(service, asked) }
    };
    select_records(services.flat_map(of).collect(), asked, kind)
}

/// Keeps the records of the requested type, each once.
fn select_records(all: Vec<DnsRecord>, asked: &ParsedName<'_>, kind: ZoneQueryType) -> DnsAnswer {
    if asked.instance.is_some() && all.is_empty() {
        return DnsAnswer::NoSuchName;
    }
    let is_srv_only = asked.protocol.is_some();
    let wanted = all.into_iter().filter(|fact| match fact {
        DnsRecord::Address(_) => matches!(kind, ZoneQueryType::A | ZoneQueryType::Any) && !is_srv_only,
        DnsRecord::Ipv6Address(_) => kind == ZoneQueryType::Aaaa && !is_srv_only,
        DnsRecord::Port { .. } => matches!(kind, ZoneQueryType::Srv | ZoneQueryType::Any),
        DnsRecord::Name(_) => matches!(kind, ZoneQueryType::Ptr),
    });
    let (mut facts, mut known) = (Vec::new(), BTreeSet::new());
    for mut fact in wanted {
        if let DnsRecord::Port { target, .. } = &mut fact {
            // Use the queried name as the suffix, so that the same container can resolve the target.
            let base = asked.rest;
            *target = if target.is_empty() { base.to_owned() } else { format!("{target}.{TASKS}.{base}") };
        }
        // A service may have very many instances, so they are not compared pairwise.
        if known.insert(fact.clone()) {
            facts.push(fact);
        }
    }
    DnsAnswer::Facts(facts)
}

fn virtual_address(service: &ServiceEndpoints, asked: &ParsedName<'_>) -> Vec<DnsRecord> {
    let Some(address) = service.address else { return Vec::new() };
    let mut ports: Vec<u16> =
        service.ports.iter().filter(|port| asked.wants(port)).map(|port| port.container_port).collect();
    ports.sort_unstable();
    ports.dedup();
    let ports = ports.into_iter().map(|port| DnsRecord::Port { port, target: String::new(), address });
    std::iter::once(DnsRecord::Address(address)).chain(ports).collect()
}

/// Returns the node addresses of ready instances; SRV records provide their ports. Nodes that are known by host name
/// are omitted.
fn tasks(service: &ServiceEndpoints, asked: &ParsedName<'_>) -> Vec<DnsRecord> {
    let is_asked = |endpoint: &&Endpoint| asked.instance.is_none_or(|instance| instance == endpoint.instance);
    let endpoints = service.ports.iter().filter(|port| asked.wants(port)).flat_map(|port| &port.endpoints);
    let mut facts = Vec::new();
    for endpoint in endpoints.filter(is_asked) {
        let Ok(address) = endpoint.host.parse() else { continue };
        facts.push(DnsRecord::Address(address));
        facts.push(DnsRecord::Port { port: endpoint.port, target: endpoint.instance.to_string(), address });
    }
    facts
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use skein_common::service::BalancePolicy;

    use super::*;

    pub(super) fn service(id: u64, stack: &str, name: &str, ports: &[u16]) -> Arc<ServiceEndpoints> {
        let endpoint = |instance, port| Endpoint {
            instance: InstanceId::from_random(instance),
            host: "192.0.2.7".to_owned(),
            port,
            weight: 100,
            place: None,
        };
        let ports = ports.iter().map(|port| BalancedPort {
            container_port: *port,
            protocol: if *port == 53 { Protocol::Udp } else { Protocol::Tcp },
            published: None,
            endpoints: vec![endpoint(id * 10, 20_000 + *port), endpoint(id * 10 + 1, 21_000 + *port)],
        });
        Arc::new(ServiceEndpoints {
            service: ServiceId::from_random(id),
            name: name.to_owned(),
            stack: stack.to_owned(),
            aliases: Vec::new(),
            address: (!name.ends_with("job")).then(|| address(id)),
            policy: BalancePolicy::default(),
            ports: ports.collect(),
            routes: Vec::new(),
            route_keys_on_disk: false,
            port_claim: 0,
        })
    }

    fn address(id: u64) -> Ipv4Addr {
        Ipv4Addr::new(10, 254, 0, u8::try_from(id).unwrap())
    }

    fn zone() -> ServiceZone {
        ServiceZone::new(&[
            service(1, "", "web", &[80]),
            service(2, "shop", "shop_web", &[80, 8080, 53]),
            service(3, "shop", "shop_db", &[]),
            service(4, "blog", "blog_Web", &[80]),
            service(5, "shop", "shop_job", &[]),
        ])
    }

    fn found(id: u64) -> DnsAnswer {
        DnsAnswer::Facts(vec![DnsRecord::Address(address(id))])
    }

    #[test]
    fn names_in_the_own_stack_take_precedence() {
        let zone = zone();
        for (stack, name, answer) in [
            (None, "web", found(1)),
            (Some("shop"), "web", found(2)),
            (Some("blog"), "WEB", found(4)),
            (Some("cron"), "web", found(1)),
            (Some("blog"), "web.shop", found(2)),
            (None, "web.shop", found(2)),
            (None, "shop_web", found(2)),
            (Some("blog"), "db", DnsAnswer::NoSuchName),
            (Some("shop"), "db", found(3)),
            (Some("shop"), "nobody", DnsAnswer::NoSuchName),
            (Some("shop"), "job", DnsAnswer::NoSuchName),
            (None, "job.shop", DnsAnswer::NoSuchName),
            // `shop` is also a top-level domain.
            (None, "vendor.shop", DnsAnswer::NotOurs),
            (Some("shop"), "vendor.shop", DnsAnswer::NotOurs),
            (None, "web.gone", DnsAnswer::NotOurs),
            (None, "example.org", DnsAnswer::NotOurs),
            (Some("shop"), "www.example.org", DnsAnswer::NotOurs),
            (Some("shop"), "www.example.shop", DnsAnswer::NotOurs),
            (None, "", DnsAnswer::NotOurs),
        ] {
            assert_eq!(zone.answer(stack, name, ZoneQueryType::A), answer, "{name} of {stack:?}");
        }
        assert_eq!(
            zone.answer(None, "web", ZoneQueryType::Nothing),
            DnsAnswer::Facts(Vec::new()),
            "no IPv6 address"
        );
        assert_eq!(zone.answer(None, "web", ZoneQueryType::Other), DnsAnswer::NotOurs);
        assert_eq!(zone.stack_of(ServiceId::from_random(5)), Some("shop"), "a job asks too");
        assert_eq!(zone.stack_of(ServiceId::from_random(1)), None);
    }

    #[test]
    fn aliases_resolve_within_their_stack() {
        let named = |id, stack, name, aliases: &[&str]| {
            let aliases = aliases.iter().map(|alias| (*alias).to_owned()).collect();
            Arc::new(ServiceEndpoints { aliases, ..(*service(id, stack, name, &[80])).clone() })
        };
        let zone = ServiceZone::new(&[
            named(1, "", "proxy", &["gate", "web"]),
            named(2, "shop", "shop_web", &["WWW", "www.shop.example", "db"]),
            named(3, "shop", "shop_db", &["store"]),
            named(4, "shop", "shop_copy", &["store"]),
        ]);
        let both = DnsAnswer::Facts(vec![DnsRecord::Address(address(3)), DnsRecord::Address(address(4))]);
        for (stack, name, answer) in [
            (Some("shop"), "www", found(2)),
            (Some("shop"), "www.shop.example", found(2)),
            (Some("shop"), "db", found(3)),
            (Some("shop"), "store", both.clone()),
            (Some("blog"), "store.shop", both),
            (Some("blog"), "store", DnsAnswer::NoSuchName),
            (Some("blog"), "www.shop.example", DnsAnswer::NotOurs),
            (Some("blog"), "gate", found(1)),
            (Some("shop"), "web", found(2)),
            (Some("blog"), "web", found(1)),
        ] {
            assert_eq!(zone.answer(stack, name, ZoneQueryType::A), answer, "{name} of {stack:?}");
        }
    }

    #[test]
    fn a_stack_cannot_shadow_other_stacks_or_external_hosts() {
        let aliases = ["api.partner", "db.bank", "bank_db"].map(str::to_owned).into();
        let zone = ServiceZone::new(&[
            service(1, "bank", "bank_db", &[80]),
            Arc::new(ServiceEndpoints { aliases, ..(*service(2, "dev", "db.bank", &[80])).clone() }),
        ]);
        for (name, answer) in
            [("db.bank", found(1)), ("bank_db", found(1)), ("api.partner.dev", DnsAnswer::NotOurs)]
        {
            assert_eq!(zone.answer(Some("bank"), name, ZoneQueryType::A), answer, "{name}");
        }
        assert_eq!(zone.answer(Some("dev"), "api.partner.dev", ZoneQueryType::A), found(2));
    }

    #[test]
    fn tasks_name_resolves_to_individual_instances() {
        let zone = zone();
        let node = Ipv4Addr::new(192, 0, 2, 7);
        assert_eq!(
            zone.answer(Some("blog"), "tasks.web", ZoneQueryType::A),
            DnsAnswer::Facts(vec![DnsRecord::Address(node)]),
            "one node, once"
        );
        let DnsAnswer::Facts(facts) = zone.answer(None, "tasks.web.blog", ZoneQueryType::Srv) else {
            panic!("found")
        };
        let ports = facts.iter().filter_map(|fact| match fact {
            DnsRecord::Port { port, target, .. } => Some((*port, target.clone())),
            DnsRecord::Address(_) | DnsRecord::Name(_) | DnsRecord::Ipv6Address(_) => None,
        });
        let ports: Vec<_> = ports.collect();
        assert_eq!(ports.iter().map(|(port, _)| *port).collect::<Vec<_>>(), [20_080, 21_080]);
        for (port, target) in ports {
            let told = zone.answer(None, &target, ZoneQueryType::A);
            assert_eq!(told, DnsAnswer::Facts(vec![DnsRecord::Address(node)]), "{target} has {port}");
        }
        let stranger = format!("{}.tasks.web", InstanceId::from_random(999));
        assert_eq!(zone.answer(None, &stranger, ZoneQueryType::A), DnsAnswer::NoSuchName);
        assert_eq!(zone.answer(Some("shop"), "tasks.db", ZoneQueryType::A), DnsAnswer::Facts(Vec::new()));
    }

    #[test]
    fn srv_queries_return_ports() {
        let zone = zone();
        for (name, expected) in [
            ("web.shop", &[53, 80, 8080][..]),
            ("_tcp.web.shop", &[80, 8080]),
            ("_udp.web.shop", &[53]),
            ("_8080._tcp.web.shop", &[8080]),
            ("_8080._udp.web.shop", &[]),
        ] {
            let DnsAnswer::Facts(facts) = zone.answer(None, name, ZoneQueryType::Srv) else {
                panic!("{name}")
            };
            let ports = facts.iter().filter_map(|fact| match fact {
                DnsRecord::Port { port, target, .. } if target == "web.shop" => Some(*port),
                _ => None,
            });
            assert_eq!(ports.collect::<Vec<u16>>(), expected, "{name}");
        }
    }

    #[test]
    fn reverse_lookup_returns_the_service_name() {
        let zone = zone();
        let named = |name: &str| DnsAnswer::Facts(vec![DnsRecord::Name(name.to_owned())]);
        for (asked, kind, answer) in [
            ("2.0.254.10.in-addr.arpa", ZoneQueryType::Ptr, named("web.shop")),
            ("1.0.254.10.IN-ADDR.arpa", ZoneQueryType::Any, named("web")),
            ("4.0.254.10.in-addr.arpa", ZoneQueryType::Ptr, named("Web.blog")),
            ("2.0.254.10.in-addr.arpa", ZoneQueryType::A, DnsAnswer::Facts(Vec::new())),
            ("9.0.254.10.in-addr.arpa", ZoneQueryType::Ptr, DnsAnswer::NotOurs),
            ("0.254.10.in-addr.arpa", ZoneQueryType::Ptr, DnsAnswer::NotOurs),
            ("7.2.0.254.10.in-addr.arpa", ZoneQueryType::Ptr, DnsAnswer::NotOurs),
            ("x.in-addr.arpa", ZoneQueryType::Ptr, DnsAnswer::NotOurs),
        ] {
            assert_eq!(zone.answer(None, asked, kind), answer, "{asked}");
        }
        assert_eq!(zone.answer(None, "web.shop", ZoneQueryType::Ptr), DnsAnswer::Facts(Vec::new()));
    }

    #[test]
    fn names_of_a_removed_stack_are_not_forwarded_for_a_while() {
        let minutes = |count: u64| Duration::from_secs(60 * count);
        let gone = zone().succeed(&[service(1, "", "web", &[80])], minutes(0));
        assert_eq!(gone.answer(None, "db.shop", ZoneQueryType::A), DnsAnswer::NoSuchName);
        let later = gone.succeed(&[], minutes(59));
        assert_eq!(later.answer(None, "db.shop", ZoneQueryType::A), DnsAnswer::NoSuchName);
        assert_eq!(later.answer(None, "db.other", ZoneQueryType::A), DnsAnswer::NotOurs);
        let back = later.succeed(&[service(3, "shop", "shop_db", &[])], minutes(59));
        assert_eq!(back.answer(None, "db.shop", ZoneQueryType::A), found(3));
        assert_eq!(
            later.succeed(&[], minutes(61)).answer(None, "db.shop", ZoneQueryType::A),
            DnsAnswer::NotOurs
        );
    }

    #[test]
    fn fuzzed_queries_do_not_panic() {
        let corpus: &[&[u8]] = &[
            b"_8080._tcp.tasks.web.shop",
            b"_0._udp._tcp.web",
            b"0000000000001.tasks.web",
            b"tasks.tasks.tasks",
            b"2.0.254.10.in-addr.arpa",
            b"256.-1.1e3.999.in-addr.arpa",
            b"....in-addr.arpa",
            b".in-addr.arpa",
            "\u{130}.shop".as_bytes(),
            b"web.shop.",
            b"a.b.c.d.e.f.g.h",
            b".",
            b"",
        ];
        let zone = zone();
        crate::fuzz::run(corpus, 100_000, |bytes| {
            let name = String::from_utf8_lossy(bytes);
            for kind in [ZoneQueryType::A, ZoneQueryType::Srv, ZoneQueryType::Ptr, ZoneQueryType::Any] {
                let _ = zone.answer(Some("shop"), &name, kind);
            }
        });
    }

    proptest! {
        #[test]
        fn arbitrary_names_do_not_panic(name in "[a-z_.0-9]{0,40}|\\PC{0,20}", stack in proptest::option::of("[a-z]{0,5}")) {
            for kind in [ZoneQueryType::A, ZoneQueryType::Srv, ZoneQueryType::Ptr, ZoneQueryType::Any, ZoneQueryType::Nothing, ZoneQueryType::Other] {
                let _ = zone().answer(stack.as_deref(), &name, kind);
            }
        }
    }
}
