//! Which names an instance sees, and what they resolve to.

use skein_common::{
    InstanceId,
    routed::{NetworkPeer, NetworkSettings, TunnelKey},
    service::Protocol,
};

use super::{
    super::tests::service as endpoints,
    MemberState::{Lost, Serving, Stopping, Unready},
    *,
};

const WEB: u8 = 10;
const DB: u8 = 20;
const PROXY: u8 = 30;

fn at(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 248, 0, number)
}

/// Service `n` has the address 10.254.0.n, and its members have 10.248.0.n0 and the following ones.
fn view() -> NetworkView {
    let settings = NetworkSettings {
        encrypted: true,
        isolated: true,
        instance_addresses: vec!["10.248.0.0/14".parse().unwrap()],
        service_addresses: "10.254.0.0/16".parse().unwrap(),
        gateway: at(1),
        mtu: 1420,
        relay: None,
    };
    let mut view = NetworkView { settings: Some(settings), ..NetworkView::default() };
    let (one, db) =
        (&[(1, Serving)][..], [(1, Serving), (2, Stopping), (2, Unready), (3, Lost), (4, Serving)]);
    for (number, name, networks, members) in [
        (1, "shop_web", &[("public", "www"), ("back", "app")][..], one),
        (2, "shop_db", &[("back", "store")], &db),
        (3, "edge_proxy", &[("public", "")], one),
        (4, "blog_db", &[("public", "shop_web web.shop")], one),
        (5, "shop_ring", &[("back", "")], &[(1, Serving), (2, Serving), (3, Unready)]),
    ] {
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect();
        let service = NetworkService {
            service: ServiceId::from_random(u64::from(number)),
            name: name.to_owned(),
            stack: name[..4].to_owned(),
            address: (name != "shop_ring").then_some(Ipv4Addr::new(10, 254, 0, number)),
            networks: networks.iter().map(|(name, aliases)| ((*name).to_owned(), words(aliases))).collect(),
            hostname: String::new(),
            in_project: false,
            skips_idle_connections: true,
            reserved_names: Vec::new(),
            proxied: BTreeSet::new(),
        };
        for (last, &(slot, state)) in (number * 10..).zip(members) {
            let member = NetworkMember {
                address: at(last),
                instance: InstanceId::from_random(last.into()),
                service: service.service,
                node: NodeId::from_random(1),
                slot,
                hostname: if name == "shop_ring" { format!("Member{slot}") } else { String::new() },
                networks: service.networks.keys().cloned().collect(),
                internal: !service.networks.contains_key("public"),
                state,
                ipv6: false,
            };
            view.members.insert(member.address, member);
        }
        view.services.insert(service.service, service);
    }
    view
}

fn answer(zone: &RoutedZone, client: u8, name: &str, kind: ZoneQueryType) -> DnsAnswer {
    let flat = ServiceZone::new(&[endpoints(2, "shop", "shop_db", &[5432])]);
    zone.answer(&flat, &zone.view.members[&at(client)], name, kind)
}

fn check(zone: &RoutedZone, kind: ZoneQueryType, cases: &[(u8, &str, &str)]) {
    let show = |record: &DnsRecord| match record {
        DnsRecord::Address(address) => address.octets()[3].to_string(),
        DnsRecord::Ipv6Address(address) => address.to_string(),
        DnsRecord::Name(name) => name.clone(),
        DnsRecord::Port { port, address, .. } => format!("{}:{port}", address.octets()[3]),
    };
    for &(client, name, expected) in cases {
        let shown = match answer(zone, client, name, kind) {
            DnsAnswer::Facts(records) => records.iter().map(show).collect::<Vec<_>>().join(" "),
            DnsAnswer::NoSuchName => "unknown".to_owned(),
            DnsAnswer::NotOurs => "forwarded".to_owned(),
        };
        assert_eq!(shown, expected, "{name} for {client}");
    }
}

fn zone() -> RoutedZone {
    RoutedZone::new(&Arc::new(view()))
}

#[test]
fn names_are_visible_only_in_common_networks() {
    let zone = zone();
    for (name, address) in [
        ("shop_db", "2"),
        ("db.shop", "2"),
        ("store", "2"),
        ("app", "1"),
        ("db-1.shop", "20"),
        ("member1", "50"),
    ] {
        check(&zone, ZoneQueryType::A, &[(WEB, name, address), (PROXY, name, "unknown")]);
    }
    check(&zone, ZoneQueryType::A, &[(PROXY, "WEB", "1"), (PROXY, "www", "1"), (DB, "www", "unknown")]);
}

#[test]
fn a_network_can_be_the_domain_of_a_name() {
    let cases = [
        (WEB, "db.back", "2"),
        (WEB, "db.public", "4"),
        (WEB, "tasks.db.back", "20 24"),
        (WEB, "www.back", "forwarded"),
        (PROXY, "web.back", "forwarded"),
    ];
    check(&zone(), ZoneQueryType::A, &cases);
}

#[test]
fn other_stacks_shadow_neither_own_nor_qualified_names() {
    let cases = [
        (WEB, "db", "2"),
        (WEB, "db-1", "20"),
        (PROXY, "db", "4"),
        (PROXY, "shop_web", "1"),
        (PROXY, "web.shop", "1"),
    ];
    check(&zone(), ZoneQueryType::A, &cases);
}

#[test]
fn a_declared_hostname_stays_in_its_stack_without_an_instance() {
    for (own, foreign, name, expected) in [
        ("Postgres", "postgres", "postgres", "unknown"),
        ("pg-*", "pg-1", "pg-1", "unknown"),
        ("pg-*", "pg-*", "pg-node7", "unknown"),
        ("pg-*", "pg-admin", "pg-admin", "40"),
        ("*", "postgres", "postgres", "40"),
        ("", "postgres", "postgres", "40"),
    ] {
        let mut view = view();
        view.members =
            view.members.into_iter().filter(|(_, one)| one.service != ServiceId::from_random(2)).collect();
        for (service, hostname) in [(2, own), (4, foreign)] {
            view.services.get_mut(&ServiceId::from_random(service)).unwrap().hostname = hostname.to_owned();
        }
        view.members.get_mut(&at(40)).unwrap().hostname = name.to_owned();
        check(
            &RoutedZone::new(&Arc::new(view)),
            ZoneQueryType::A,
            &[(WEB, name, expected), (PROXY, name, "40")],
        );
    }
}

#[test]
fn a_service_that_the_client_cannot_reach_keeps_its_name() {
    let (mut in_other_network, mut in_host_network) = (view(), view());
    let networks = &mut in_other_network.members[&at(WEB)].networks;
    *networks = networks.iter().filter(|name| *name != "back").cloned().collect();
    check(
        &RoutedZone::new(&Arc::new(in_other_network.clone())),
        ZoneQueryType::A,
        &[(WEB, "db-1", "unknown")],
    );
    in_host_network.services.remove(&ServiceId::from_random(2));
    for view in [in_other_network, in_host_network] {
        let cases = [(WEB, "db", "unknown"), (WEB, "tasks.db", "unknown"), (WEB, "db.blog", "4")];
        check(&RoutedZone::new(&Arc::new(view)), ZoneQueryType::A, &cases);
    }
}

#[test]
fn lists_contain_serving_instances_and_slots_resolve_before_they_are_ready() {
    let cases = [
        (WEB, "tasks.db", "20 24"),
        (WEB, "ring", "50 51"),
        (WEB, "ring-3", "52"),
        (WEB, "member3", "52"),
        (WEB, "db-2", "22"),
        (WEB, "shop_db.2", "22"),
        (WEB, "shop-db-2", "22"),
        (WEB, "db-3", ""),
        (WEB, "shop-db-3", "unknown"),
    ];
    check(&zone(), ZoneQueryType::A, &cases);
}

#[test]
fn external_names_are_forwarded_unless_the_client_is_internal() {
    for kind in [ZoneQueryType::A, ZoneQueryType::Other] {
        for name in ["example.org", "vendor.shop", "1.2.0.192.in-addr.arpa"] {
            check(&zone(), kind, &[(WEB, name, "forwarded"), (DB, name, "unknown")]);
        }
    }
}

#[test]
fn ports_and_reverse_lookups() {
    let zone = zone();
    check(&zone, ZoneQueryType::Srv, &[(WEB, "_tcp.db", "2:5432"), (WEB, "tasks.db", "20:5432 24:5432")]);
    check(&zone, ZoneQueryType::A, &[(WEB, &format!("{}.tasks.db", InstanceId::from_random(24)), "24")]);
    for (name, expected) in
        [("20.0.248.10.in-addr.arpa", "shop-db-1"), ("2.0.254.10.in-addr.arpa", "db.shop")]
    {
        check(&zone, ZoneQueryType::Ptr, &[(WEB, name, expected), (PROXY, name, "unknown")]);
    }
}

#[test]
fn the_shared_network_keeps_qualified_names_and_its_uses_are_reported() {
    let mut view = view();
    for id in view.services.clone().keys() {
        view.services[id].networks.insert(SHARED_NETWORK.to_owned(), vec![]);
    }
    for address in view.members.clone().keys() {
        let networks = &mut view.members[address].networks;
        *networks = networks.iter().cloned().chain([SHARED_NETWORK.to_owned()]).collect();
    }
    let zone = RoutedZone::new(&Arc::new(view));
    check(&zone, ZoneQueryType::A, &[(PROXY, "db.shop", "2"), (PROXY, "ring", "unknown")]);
    for (name, used) in [("db.shop", Some(2)), ("tasks.shop_ring", Some(5)), ("web", None)] {
        let answer = answer(&zone, PROXY, name, ZoneQueryType::A);
        let uses = zone.shared_network_uses(&zone.view.members[&at(PROXY)], &answer);
        assert_eq!(uses, used.map(ServiceId::from_random).into_iter().collect(), "{name}");
    }
}

#[test]
fn no_fuzzed_query_reveals_an_address_in_another_network() {
    let zone = zone();
    let corpus: &[&[u8]] =
        &[b"tasks.db.shop", b"ring-1.shop", b"shop-db-1", b"_tcp.web", b"db-4294967296", b"-.-"];
    crate::fuzz::run(corpus, 20_000, |bytes| {
        let name = String::from_utf8_lossy(bytes);
        let DnsAnswer::Facts(records) = answer(&zone, PROXY, &name, ZoneQueryType::A) else { return };
        for record in records {
            let DnsRecord::Address(address) = record else { continue };
            assert!(zone.service_at(address).unwrap().networks.contains_key("public"), "{name}");
        }
    });
}

#[test]
fn a_container_of_a_project_finds_itself_and_services_that_are_not_ready() {
    let mut view = view();
    view.services.clone().keys().for_each(|id| view.services[id].in_project = true);
    view.members.get_mut(&at(50)).unwrap().state = MemberState::Fallback;
    let cases = [
        (22, "db", "22 20 24"),
        (24, "store", "24 20 21"),
        (52, "ring", "52 50 51"),
        (51, "ring", "51 50"),
        (WEB, "db", "2"),
        (WEB, "ring", "50 51"),
    ];
    // The predecessor of 22.
    view.members.get_mut(&at(21)).unwrap().state = Serving;
    let zone = RoutedZone::new(&Arc::new(view.clone()));
    for (name, expected) in [("db", true), ("tasks.db", false), ("web", false)] {
        assert_eq!(
            zone.starts_with_client(at(20), name, &answer(&zone, 20, name, ZoneQueryType::A)),
            expected
        );
    }
    check(&RoutedZone::new(&Arc::new(view.clone())), ZoneQueryType::A, &cases);
    view.members.remove(&at(51));
    check(&RoutedZone::new(&Arc::new(view)), ZoneQueryType::A, &[(WEB, "ring", "50")]);
}

#[test]
fn the_lists_of_a_project_contain_every_running_replica() {
    let mut view = view();
    view.members[&at(51)].state = MemberState::Fallback;
    view.members[&at(52)].state = MemberState::Running;
    let of_stack = [(WEB, "ring", "50"), (WEB, "tasks.ring", "50")];
    check(&RoutedZone::new(&Arc::new(view.clone())), ZoneQueryType::A, &of_stack);
    view.services.clone().keys().for_each(|id| view.services[id].in_project = true);
    let of_project = [
        (WEB, "ring", "50 51 52"),
        (WEB, "tasks.ring", "50 51 52"),
        (52, "ring", "52 50 51"),
        (50, "ring", "50 51 52"),
        (WEB, "tasks.db", "20 24"),
    ];
    check(&RoutedZone::new(&Arc::new(view)), ZoneQueryType::A, &of_project);
}

#[test]
fn the_first_container_name_of_a_scaled_service_is_its_first_replica() {
    let mut view = view();
    for (number, alias) in [(1, "shop-web-1"), (2, "shop-db-1")] {
        let service = &mut view.services[&ServiceId::from_random(number)];
        service.in_project = true;
        service.networks.insert("back".to_owned(), vec![alias.to_owned()]);
    }
    let cases = [(WEB, "shop-db-1", "20"), (24, "shop-db-1", "20"), (DB, "shop-web-1", "1")];
    check(&RoutedZone::new(&Arc::new(view)), ZoneQueryType::A, &cases);
}

#[test]
fn a_name_with_a_number_is_not_mistaken_for_the_only_replica_of_another_service() {
    let mut view = view();
    let aliases = ["web-1", "web-16", "db-1", "web-1.shop"].map(str::to_owned).to_vec();
    view.services[&ServiceId::from_random(3)].networks.insert("public".to_owned(), aliases);
    let cases = [
        (WEB, "web-1", "3"),
        (WEB, "web-16", "3"),
        (WEB, "web-1.shop", "10"),
        (DB, "web-1", "10"),
        (WEB, "db-1", "20"),
    ];
    check(&RoutedZone::new(&Arc::new(view)), ZoneQueryType::A, &cases);
}

#[test]
fn a_reserved_name_does_not_mean_a_replica() {
    let mut view = view();
    view.services[&ServiceId::from_random(2)].reserved_names = vec!["db-1".to_owned()];
    view.services.remove(&ServiceId::from_random(4));
    let cases = [(WEB, "db-1", "unknown"), (WEB, "shop_db.1", "20"), (WEB, "db-4", "24"), (WEB, "db", "2")];
    check(&RoutedZone::new(&Arc::new(view)), ZoneQueryType::A, &cases);
}

#[test]
fn a_dotted_hostname_does_not_hide_its_txt_records() {
    let mut view = view();
    view.members.get_mut(&at(WEB)).unwrap().hostname = "mail.example".to_owned();
    let zone = RoutedZone::new(&Arc::new(view));
    let cases =
        [(WEB, "mail.example", "forwarded"), (DB, "mail.example", ""), (WEB, "db.shop", ""), (WEB, "db", "")];
    check(&zone, ZoneQueryType::Txt, &cases);
    check(&zone, ZoneQueryType::Nothing, &[(WEB, "mail.example", "")]);
}

#[test]
fn a_name_has_an_ipv6_address_only_if_the_client_can_use_it() {
    let (mut view, node) = (view(), NodeId::from_random(1));
    let peer = NetworkPeer {
        node,
        key: TunnelKey([1; 32]),
        host: None,
        port: 1,
        address: at(2),
        blocks: Vec::new(),
        is_down: false,
        replace_key: false,
        ipv6: true,
    };
    view.peers.insert(node, peer);
    for member in [WEB, DB] {
        view.members[&at(member)].ipv6 = true;
    }
    view.services[&ServiceId::from_random(1)].proxied.insert((Protocol::Tcp, 80));
    let cases = [
        (WEB, "db", "fec0:736b:6569::afe:2"),
        (WEB, "tasks.db", "fd73:6b65:696e::af8:14"),
        (WEB, "edge_proxy", ""),
        (PROXY, "tasks.shop_web", ""),
        (DB, "web", ""),
        (DB, "tasks.web", "fd73:6b65:696e::af8:a"),
    ];
    check(&RoutedZone::new(&Arc::new(view)), ZoneQueryType::Aaaa, &cases);
}
