//! Tests which instances are endpoints, and when they stop being endpoints.

use std::{collections::BTreeMap, time::Duration};

use skein_common::{
    ServiceId,
    endpoint::ServiceEndpoints,
    instance::{AttemptProgress, Instance, InstancePhase, ObservedState, PortBinding, ReportedStatus, Slot},
    node::Liveness,
    service::{BalanceMode, NodeWeight, PortPublishing, Protocol, UpdatePolicy, rollout::RolloutControl},
};

use crate::{
    CommandKind,
    command::AgentInstanceReport,
    endpoints::touched,
    storage::volume_backups::{StopCause, VolumeChange, VolumeCommand},
    testing::{Cluster, global, publishing, replicated},
};

fn cluster(replicas: u32) -> (Cluster, ServiceId) {
    let mut cluster = Cluster::new(2);
    let web = publishing(replicated("web", replicas), 80, PortPublishing::Ingress { port: Some(8080) });
    let web = cluster.create(publishing(web, 81, PortPublishing::Host { port: 9090 }));
    cluster.plan_out();
    (cluster, web)
}

fn told(cluster: &Cluster, service: ServiceId) -> ServiceEndpoints {
    cluster.state.endpoints_of(service).unwrap()
}

/// `host:port` of each endpoint of the first port, in order.
fn first(cluster: &Cluster, service: ServiceId) -> Vec<String> {
    let told = told(cluster, service);
    told.ports[0].endpoints.iter().map(|endpoint| format!("{}:{}", endpoint.host, endpoint.port)).collect()
}

#[test]
fn containers_match_only_a_range_that_names_them() {
    let (lan, container) = (["10.0.0.1", "10.247.255.255", "10.252.0.0"], "10.251.0.7");
    for (is_routed, range, matches_lan, matches_container) in [
        (true, "10.0.0.0/8", true, false),
        (true, "10.248.0.0/14", false, true),
        (true, "10.251.0.0/24", false, true),
        (true, "0.0.0.0/0", true, true),
        (false, "10.0.0.0/8", true, true),
    ] {
        let mut cluster = if is_routed { Cluster::routed(1) } else { Cluster::new(1) };
        let mut spec = publishing(replicated("web", 1), 80, PortPublishing::Ingress { port: None });
        let mut route = skein_common::service::Route::new("a.example", "/", 80);
        route.rules.allow_from = vec![range.parse().unwrap()];
        spec.balance.proxy_from.clone_from(&route.rules.allow_from);
        spec.balance.forwarded_from.clone_from(&route.rules.allow_from);
        spec.routes.push(route);
        let web = cluster.create(spec);
        let ServiceEndpoints { policy, routes, .. } = told(&cluster, web);
        for ranges in [&policy.proxy_from, &policy.forwarded_from, &routes[0].rules.allow_from] {
            let matches = |address: &str| ranges.iter().any(|range| range.contains(address.parse().unwrap()));
            assert_eq!(
                (lan.map(matches), matches(container)),
                ([matches_lan; 3], matches_container),
                "{range}"
            );
        }
    }
}

#[test]
fn only_ready_instances_are_endpoints() {
    let (mut cluster, web) = cluster(2);
    assert_eq!(first(&cluster, web), Vec::<String>::new());
    let [one, two] = [0, 1].map(|index| cluster.live(web)[index].clone());
    for phase in [InstancePhase::Starting, InstancePhase::Running] {
        cluster.report(one.id, phase);
        assert_eq!(first(&cluster, web), Vec::<String>::new(), "{phase}");
    }
    cluster.report(one.id, InstancePhase::Ready);
    cluster.report(two.id, InstancePhase::Ready);
    let expected: Vec<String> = cluster
        .live(web)
        .iter()
        .map(|instance| {
            let host = &cluster.state.node(instance.node.unwrap()).unwrap().description.address;
            format!(
                "{host}:{}",
                instance.ports.iter().find(|port| port.container_port == 80).unwrap().host_port
            )
        })
        .collect();
    assert_eq!(first(&cluster, web), expected);
    let ports = told(&cluster, web).ports;
    assert_eq!(ports.iter().map(|port| port.published).collect::<Vec<_>>(), [Some(8080), None]);
    assert_eq!(ports[1].endpoints.len(), 2);
    assert_eq!(ports[1].endpoints[0].port, 9090);
}

#[test]
fn each_port_of_a_range_leads_to_one_replica_if_all_get_one() {
    for (replicas, expected) in [(2, [1, 1, 2, 2]), (3, [1, 1, 1, 3]), (4, [4, 4, 4, 4])] {
        let (mut cluster, mut spec) = (Cluster::new(2), replicated("web", replicas));
        for port in 8000..=8002 {
            spec = publishing(spec, 80, PortPublishing::Ingress { port: Some(port) });
        }
        spec.labels.insert("skein.replica-ports".to_owned(), "8000-8002/tcp".to_owned());
        let web = cluster.create(spec);
        cluster.plan_out();
        for one in cluster.live(web) {
            cluster.report(one.id, InstancePhase::Ready);
        }
        let counts: Vec<_> = told(&cluster, web).ports.iter().map(|port| port.endpoints.len()).collect();
        assert_eq!(counts, expected);
    }
}

#[test]
fn stopping_and_lost_instances_are_not_endpoints() {
    let (mut cluster, web) = cluster(2);
    cluster.settle();
    assert_eq!(first(&cluster, web).len(), 2);
    cluster.scale(web, 1);
    cluster.plan_out();
    assert_eq!(first(&cluster, web).len(), 1, "it leaves the balancers before it has stopped");
    let left = cluster.live(web)[0].clone();
    cluster.judge(left.node.unwrap(), Liveness::Unknown);
    assert_eq!(first(&cluster, web).len(), 1, "late is not dead");
    cluster.judge(left.node.unwrap(), Liveness::Down);
    cluster.plan_out();
    assert_eq!(first(&cluster, web).len(), 0);
}

/// The instance keeps its slot, because it continues when its node is back.
#[test]
fn a_global_service_has_no_endpoint_on_a_node_that_is_down() {
    let mut cluster = Cluster::new(3);
    let log = cluster.create(publishing(global("log"), 80, PortPublishing::Ingress { port: Some(8080) }));
    cluster.settle();
    assert_eq!(first(&cluster, log).len(), 3);
    let n3 = cluster.node("n3");
    for (liveness, endpoints) in [(Liveness::Unknown, 3), (Liveness::Down, 2), (Liveness::Ready, 3)] {
        cluster.judge(n3, liveness);
        cluster.settle();
        assert_eq!((first(&cluster, log).len(), cluster.live(log).len()), (endpoints, 3), "{liveness:?}");
    }
}

#[test]
fn balance_policy_changes_without_replacing_instances() {
    let (mut cluster, web) = cluster(1);
    cluster.settle();
    let before = first(&cluster, web);
    let mut spec = (*cluster.state.service(web).unwrap().spec).clone();
    spec.balance.mode = BalanceMode::Http;
    cluster.update(web, spec);
    cluster.settle();
    assert_eq!(told(&cluster, web).policy.mode, BalanceMode::Http);
    assert_eq!(first(&cluster, web), before);
}

#[test]
fn weights_follow_node_labels_and_change_without_a_restart() {
    let (mut cluster, web) = cluster(2);
    cluster.settle();
    let weights = |cluster: &Cluster| -> Vec<u32> {
        told(cluster, web).ports[0].endpoints.iter().map(|endpoint| endpoint.weight).collect()
    };
    assert_eq!(weights(&cluster), [100, 100]);
    let before: Vec<_> = cluster.live(web).iter().map(|instance| instance.id).collect();
    let node = cluster.live(web)[0].node.unwrap();
    cluster.accept(CommandKind::UpdateNode {
        id: node,
        expected: None,
        availability: None,
        labels: Some(BTreeMap::from([("zone".to_owned(), "a".to_owned())])),
        drain_within: None,
    });
    let mut spec = (*cluster.state.service(web).unwrap().spec).clone();
    let rule = |weight| NodeWeight { label: "zone".to_owned(), value: "a".to_owned(), weight };
    for (weight, then) in [(300, [300, 100]), (0, [0, 100])] {
        spec.balance.weights = vec![rule(weight), rule(7)];
        cluster.update(web, spec.clone());
        cluster.settle();
        assert_eq!(weights(&cluster), then, "the first that matches");
    }
    assert_eq!(cluster.live(web).iter().map(|instance| instance.id).collect::<Vec<_>>(), before);
}

/// Alternates between planner and agents while time advances.
fn roll(cluster: &mut Cluster) {
    for _ in 0..200 {
        cluster.settle();
        cluster.pass(Duration::from_secs(1));
    }
}

#[test]
fn canaries_get_their_share_until_they_are_promoted() {
    let mut cluster = Cluster::new(2);
    let web =
        cluster.create(publishing(replicated("web", 4), 80, PortPublishing::Ingress { port: Some(8080) }));
    cluster.settle();
    let mut spec = (*cluster.state.service(web).unwrap().spec).clone();
    spec.update = UpdatePolicy { canary: 1, unmonitored: true, ..UpdatePolicy::default() };
    spec.balance.canary_permille = Some(50);
    spec.container.image = "web:2".to_owned();
    cluster.update(web, spec.clone());
    roll(&mut cluster);
    let shares = |cluster: &Cluster| -> Vec<u64> {
        let endpoints = told(cluster, web).ports[0].endpoints.clone();
        let sum: u64 = endpoints.iter().map(|endpoint| u64::from(endpoint.weight)).sum();
        let mut shares: Vec<u64> = endpoints.iter().map(|at| u64::from(at.weight) * 1_000 / sum).collect();
        shares.sort_unstable();
        shares
    };
    assert_eq!(shares(&cluster), [50, 316, 316, 316]);
    spec.balance.canary_permille = Some(400);
    cluster.update(web, spec);
    assert_eq!(shares(&cluster), [200, 200, 200, 400], "live, and the canary stays");
    cluster.accept(CommandKind::ControlRollout { id: web, expected: None, control: RolloutControl::Promote });
    roll(&mut cluster);
    assert_eq!(shares(&cluster), [250; 4]);
}

/// The agent reports the phase of the instance, and the node ports of its last container for the ports that the image
/// exposes.
fn expose(cluster: &mut Cluster, instance: &Instance, at: (u32, InstancePhase), ports: &[(u16, u16)]) {
    let progress = AttemptProgress { attempt: at.0, phase: at.1 };
    let binding = |(container_port, host_port)| PortBinding {
        container_port,
        host_port,
        protocol: Protocol::Tcp,
        public: false,
    };
    let exposed = ports.iter().copied().map(binding).collect();
    let observed = ObservedState { exposed, ..ObservedState::of(progress, cluster.now) };
    let (node, instance) = (instance.node.unwrap(), instance.id);
    let report = AgentInstanceReport { node, instance, news: ReportedStatus::Observed(observed) };
    cluster.accept(CommandKind::Observe { reports: vec![report] });
}

/// `container port: host ports` for each port.
fn ports(cluster: &Cluster, service: ServiceId) -> Vec<(u16, Vec<u16>)> {
    let ports = told(cluster, service).ports.into_iter();
    ports.map(|port| (port.container_port, port.endpoints.iter().map(|at| at.port).collect())).collect()
}

#[test]
fn ports_exposed_by_the_image_need_no_declaration() {
    let mut cluster = Cluster::new(1);
    let db = cluster.create(replicated("db", 2));
    cluster.plan_out();
    let [one, two] = [0, 1].map(|index| cluster.live(db)[index].clone());
    expose(&mut cluster, &one, (1, InstancePhase::Ready), &[(5432, 40_000)]);
    assert_eq!(ports(&cluster, db), [(5432, vec![40_000])]);
    assert_eq!(told(&cluster, db).ports[0].published, None);
    // Another version of the image exposes another port.
    expose(&mut cluster, &two, (1, InstancePhase::Ready), &[(5433, 40_001)]);
    assert_eq!(ports(&cluster, db), [(5432, vec![40_000]), (5433, vec![40_001])]);
    // The next attempt was given another port of the node.
    expose(&mut cluster, &one, (2, InstancePhase::Ready), &[(5432, 40_002)]);
    assert_eq!(ports(&cluster, db), [(5432, vec![40_002]), (5433, vec![40_001])]);
    expose(&mut cluster, &one, (3, InstancePhase::Starting), &[(5432, 40_002)]);
    assert_eq!(ports(&cluster, db), [(5432, vec![]), (5433, vec![40_001])], "who asks now is waited with");
}

#[test]
fn declared_and_exposed_port_is_listed_once() {
    let mut cluster = Cluster::new(1);
    let web = cluster.create(replicated("web", 1));
    cluster.plan_out();
    let old = cluster.live(web)[0].clone();
    expose(&mut cluster, &old, (1, InstancePhase::Ready), &[(80, 40_000), (81, 40_001)]);
    let spec = (*cluster.state.service(web).unwrap().spec).clone();
    cluster.update(web, publishing(spec, 80, PortPublishing::Ingress { port: Some(8080) }));
    assert_eq!(ports(&cluster, web), [(80, vec![40_000]), (81, vec![40_001])], "the old version goes on");
    assert_eq!(told(&cluster, web).ports[0].published, Some(8080));
}

#[test]
fn each_version_receives_traffic_on_its_own_container_port() {
    let on = |port| publishing(replicated("web", 1), port, PortPublishing::Ingress { port: Some(8080) });
    let mut cluster = Cluster::new(1);
    let web = cluster.create(on(80));
    cluster.settle();
    let before = first(&cluster, web);
    cluster.update(web, on(81));
    assert_eq!((first(&cluster, web), told(&cluster, web).ports[0].published), (before, Some(8080)));
    let listed = |cluster: &Cluster| Vec::from_iter(ports(cluster, web).into_iter().map(|(port, _)| port));
    assert_eq!(listed(&cluster), [81, 80], "other services still reach the old port");
    roll(&mut cluster);
    assert_eq!(listed(&cluster), [81]);
}

#[test]
fn ports_stay_open_while_a_single_instance_is_replaced() {
    let mut cluster = Cluster::new(1);
    let db = cluster.create(replicated("db", 1));
    cluster.plan_out();
    let old = cluster.live(db)[0].clone();
    expose(&mut cluster, &old, (1, InstancePhase::Ready), &[(5432, 40_000)]);
    let mut spec = (*cluster.state.service(db).unwrap().spec).clone();
    spec.container.image = "db:2".to_owned();
    cluster.update(db, spec);
    cluster.plan_out();
    assert_eq!(ports(&cluster, db), [(5432, vec![])]);
    expose(&mut cluster, &old, (1, InstancePhase::Stopped), &[(5432, 40_000)]);
    cluster.plan_out();
    let new = cluster.live(db)[0].clone();
    assert_eq!((new.id == old.id, ports(&cluster, db)), (false, vec![(5432, vec![])]));
    expose(&mut cluster, &new, (1, InstancePhase::Ready), &[(5433, 40_000)]);
    assert_eq!(ports(&cluster, db), [(5433, vec![40_000])]);
}

#[test]
fn service_without_ports_still_has_a_name_and_address() {
    let mut cluster = Cluster::new(1);
    let plain = cluster.create(replicated("plain", 1));
    cluster.settle();
    let told = told(&cluster, plain);
    assert_eq!((told.name.as_str(), told.ports.len(), told.address.is_some()), ("plain", 0, true));
    cluster.accept(CommandKind::DeleteService { id: plain, expected: None });
    assert_eq!(cluster.state.endpoints_of(plain), None, "the name goes at once");
    assert_eq!(cluster.state.endpoints_of(ServiceId::from_random(99)), None);
}

#[test]
fn replica_is_not_an_endpoint_until_its_backup_is_loaded() {
    let (mut cluster, db) = cluster(1);
    cluster.settle();
    assert_eq!(first(&cluster, db).len(), 1);
    let node = cluster.live(db)[0].node.unwrap();
    let change = |cluster: &mut Cluster, change: VolumeChange| {
        let applied = cluster.accept(CommandKind::Volumes(VolumeCommand {
            service: db,
            slot: Slot::Number(1),
            change,
        }));
        let is_told = touched(&cluster.state, applied.changes.iter()).contains(&db);
        cluster.settle();
        (first(cluster, db).len(), is_told)
    };
    let (backup, volumes, problem) = ("b".to_owned(), Vec::new(), String::new());
    let cause = StopCause::Restore { backup, volumes, node, lost: None, problem };
    assert_eq!(change(&mut cluster, VolumeChange::Stop { cause }), (0, true));
    assert_eq!(change(&mut cluster, VolumeChange::Release { home: Some(node) }), (0, true));
    assert_eq!(cluster.describe_instances(db).len(), 1, "it runs");
    assert_eq!(change(&mut cluster, VolumeChange::Loaded { problem: "exit code 1".to_owned() }), (0, false));
    assert_eq!(change(&mut cluster, VolumeChange::Loaded { problem: String::new() }), (1, true));
}

#[test]
fn only_a_new_service_or_its_setting_reveals_client_addresses() {
    let published =
        |name, port| publishing(replicated(name, 1), 80, PortPublishing::Ingress { port: Some(port) });
    let mut cluster = Cluster::routed(1);
    cluster.state.level = crate::FeatureLevel::FIFTH;
    let old = cluster.create(published("old", 80));
    cluster.accept(CommandKind::RaiseLevel { level: crate::FeatureLevel::SIXTH });
    let new = cluster.create(published("new", 81));
    for (id, setting, keeps, warns) in [
        (old, None, false, true),
        (old, Some(true), true, false),
        (old, Some(false), false, false),
        (new, Some(false), false, false),
        (new, None, true, false),
    ] {
        let mut spec = (*cluster.state.service(id).unwrap().spec).clone();
        spec.balance.keep_client_address = setting;
        cluster.accept(CommandKind::UpdateService { id, expected: None, spec: spec.into() });
        let service = cluster.state.service(id).unwrap();
        assert_eq!(told(&cluster, id).policy.keep_client_address, keeps.then_some(true), "{setting:?}");
        assert_eq!(service.client_address_warning().is_some(), warns, "{setting:?}");
        assert!(service.generation.0 == 1 && !service.spec.is_proxied(), "nothing else changes");
    }
}

#[test]
fn only_a_new_cluster_stores_route_keys_on_disk() {
    use crate::FeatureLevel;
    for (level, expected) in [(FeatureLevel::FIFTH, false), (FeatureLevel::SIXTH, true)] {
        let (mut cluster, id) = (Cluster::unformed(0), skein_common::ClusterId::from_random(1));
        cluster.accept(CommandKind::FormCluster { id, level, routed: false });
        cluster.accept(CommandKind::RaiseLevel { level: FeatureLevel::SIXTH });
        // As from a client that does not know the setting.
        cluster.accept(CommandKind::ConfigureCluster { expected: None, config: Default::default() });
        let mut spec = publishing(replicated("web", 1), 80, PortPublishing::Ingress { port: None });
        spec.routes.push(skein_common::service::Route::new("a.example", "/", 80));
        let web = cluster.create(spec);
        assert_eq!(told(&cluster, web).route_keys_on_disk, expected);
    }
}
