//! Tests that routes and published ports keep a target while a deployment moves them.

use skein_common::{
    cause::recorded::PORT_IN_USE,
    config::ConfigRef,
    node::{Availability, maintenance::RebootOptions},
    service::{Mount, MountKind, MountOptions, RouteAuth, RouteTls},
};

use super::*;
use crate::{
    orchestrator::readiness::{readiness, summary},
    reboots::RebootPlanner,
};

/// Gives the service the route and the published port.
fn front(name: &str, image: &str, port: u16) -> ServiceSpec {
    let spec = publishing(service(name, image), port, PortPublishing::Ingress { port: Some(8080) });
    ServiceSpec { routes: vec![Route::new("shop.example", "/", port)], ..spec }
}

impl Test {
    /// The instances behind the route, which must also be behind the published port.
    fn targets(&self) -> String {
        let state = &self.cluster.state;
        let (mut routed, mut published) = (Vec::new(), Vec::new());
        for service in state.services().filter_map(|service| state.endpoints_of(service.id)) {
            for port in &service.ports {
                let specs =
                    port.endpoints.iter().filter_map(|one| state.spec_of(state.instance(one.instance)?));
                let names: Vec<_> =
                    specs.map(|spec| format!("{}={}", spec.name, spec.container.image)).collect();
                if service.routes.iter().any(|route| route.port == port.container_port) {
                    routed.extend(names.clone());
                }
                published.extend(names.into_iter().filter(|_| port.published == Some(8080)));
            }
        }
        routed.dedup();
        assert_eq!(routed, published);
        routed.join(" ")
    }

    /// The successive targets during a deployment.
    fn follow(&mut self, deploy: DeployStack) -> Vec<String> {
        self.deploy(deploy).unwrap();
        let mut seen = Vec::new();
        for _ in 0..60 {
            seen.push(self.targets());
            self.cluster.plan_out();
            seen.push(self.targets());
            self.run(1);
        }
        seen.dedup();
        seen
    }
}

#[test]
fn the_old_target_serves_until_the_new_one_is_ready() {
    let stopped = ServiceSpec { mode: ServiceMode::Replicated { replicas: 0 }, ..service("blue", "v1") };
    for (deploy, running) in [
        (stack([front("green", "v2", 81)]), &["green=v2"][..]),
        (stack([front("green", "v2", 80), stopped]), &["green=v2"]),
        (stack([front("green", "v2", 80), service("blue", "v2")]), &["blue=v2", "green=v2"]),
    ] {
        let mut test = Test::deployed(stack([front("blue", "v1", 80)]));
        assert_eq!(test.follow(deploy), ["blue=v1", "green=v2"]);
        assert_eq!(test.running(), running);
        assert_eq!(test.outcomes(), [Succeeded, Succeeded]);
    }
}

#[test]
fn a_new_target_that_fails_never_receives_traffic() {
    let mut test = Test::deployed(stack([front("blue", "v1", 80)]));
    let instances = test.cluster.live(test.service("blue").id);
    assert_eq!(test.follow(stack([front("green", BROKEN, 80)])), ["blue=v1"]);
    test.run(200);
    assert_eq!(test.outcomes(), [Succeeded, Failed]);
    assert_eq!(test.follow(rollback::command(&test.cluster.state, STACK, None, 0).unwrap()), ["blue=v1"]);
    assert_eq!(test.cluster.live(test.service("blue").id)[0].id, instances[0].id);
    assert!(test.cluster.state.service_by_name("green").is_none());
}

#[test]
fn a_reboot_counts_the_replicas_that_a_handover_keeps() {
    let scaled = ServiceSpec { mode: ServiceMode::Replicated { replicas: 0 }, ..service("blue", "v1") };
    let deploys = [stack([front("green", BROKEN, 80), scaled]), stack([front("green", BROKEN, 80)])];
    let interruptions = deploys.map(|deploy| {
        let mut test = Test::deployed(stack([front("blue", "v1", 80)]));
        assert_eq!(test.follow(deploy), ["blue=v1"]);
        let host = test.cluster.live(test.service("blue").id)[0].node.unwrap();
        let other = test.cluster.state.nodes_after(host).next().unwrap().id;
        test.cluster.set_availability(other, Availability::Paused);
        let state = &test.cluster.state;
        let planner = RebootPlanner { state, masters: &[], now: test.cluster.now };
        planner.assess(state.node(host).unwrap(), RebootOptions::default()).interruptions.concat()
    });
    assert_eq!(interruptions, ["blue would be unavailable"; 2]);
}

#[test]
fn the_summary_counts_the_replicas_that_a_handover_keeps() {
    let scaled = ServiceSpec { mode: ServiceMode::Replicated { replicas: 0 }, ..service("blue", "v1") };
    let mut test = Test::deployed(stack([front("blue", "v1", 80)]));
    assert_eq!(test.follow(stack([front("green", BROKEN, 80), scaled])), ["blue=v1"]);
    let (state, blue) = (&test.cluster.state, test.service("blue"));
    let text = summary::summary(state, blue, &readiness(state, blue));
    assert!(text.contains(" of 1 updated") && !text.contains("stopping"), "{text}");
}

#[test]
fn the_old_target_is_replaced_after_a_failed_move() {
    let stopped = ServiceSpec { mode: ServiceMode::Replicated { replicas: 0 }, ..service("blue", "v2") };
    for deploy in [stack([front("green", BROKEN, 80)]), stack([front("green", BROKEN, 80), stopped])] {
        let mut test = Test::deployed(stack([front("blue", "v1", 80)]));
        test.follow(deploy);
        let before = test.cluster.live(test.service("blue").id);
        test.cluster.drain(before[0].node.unwrap(), Duration::from_mins(5));
        test.run(60);
        assert_eq!(test.targets(), "blue=v1");
        assert_ne!(test.cluster.live(test.service("blue").id)[0].node, before[0].node);
        let remove = CommandKind::DeleteService { id: test.service("green").id, expected: None };
        let refused = test.cluster.apply(remove).outcome.unwrap_err().to_string();
        assert!(refused.contains("blue still serves"), "{refused}");
    }
}

#[test]
fn a_renamed_service_never_shares_its_data_with_the_old_one() {
    for (kind, source) in [(MountKind::Volume, "data"), (MountKind::Bind, "/srv/data")] {
        let with_data = |mut spec: ServiceSpec| {
            let (source, target, options) = (source.to_owned(), "/data".to_owned(), MountOptions::default());
            spec.container.mounts.push(Mount { kind, source, target, read_only: false, options });
            spec
        };
        // The port does not hold the old service, for which the port's new owner waits indirectly.
        let split = stack([with_data(service("new", "v1")), after("new", front("proxy", "v1", 80))]);
        for renamed in [stack([with_data(front("new", "v1", 80))]), split] {
            let mut test = Test::deployed(stack([with_data(front("old", "v1", 80))]));
            test.deploy(renamed).unwrap();
            test.cluster.plan_out();
            assert!(test.cluster.live(test.service("new").id).iter().all(|one| one.node.is_none()));
            test.run(60);
            assert_eq!(test.outcomes(), [Succeeded, Succeeded]);
            assert!(test.cluster.state.service_by_name("old").is_none());
        }
    }
}

/// Like [`front`], with a password and `allow_from` for this path, and the published port on loopback.
fn protected(name: &str, path: &str) -> DeployStack {
    let mut spec = front(name, "v1", 80);
    spec.balance.loopback_ports = vec![8080];
    let mut route = Route::new("shop.example", path, 80);
    route.rules.allow_from = vec!["192.0.2.0/24".parse().unwrap()];
    route.rules.auth = Some(RouteAuth::Basic(ConfigRef::named("users")));
    spec.routes.retain(|open| open.path != path);
    spec.routes.push(route);
    DeployStack { configs: vec![config("users")], ..stack([spec]) }
}

impl Test {
    /// Whether the published port is on loopback, and the paths that have both access rules.
    fn restrictions(&self) -> (bool, String) {
        let state = &self.cluster.state;
        let all: Vec<_> = state.services().filter_map(|service| state.endpoints_of(service.id)).collect();
        let mut publishers = all.iter().filter(|one| one.ports.iter().any(|port| port.published.is_some()));
        let routes = all.iter().flat_map(|one| &one.routes).filter(|route| {
            !route.rules.allow_from.is_empty() && route.rules.users().is_some_and(|list| list.id.is_some())
        });
        let is_local = publishers.all(|one| one.policy.loopback_ports == [8080]);
        (is_local, routes.map(|route| route.path.as_str()).collect())
    }
}

#[test]
fn the_old_target_keeps_its_restrictions_until_the_new_one_serves() {
    let in_place = |image| {
        let blue = ServiceSpec { routes: Vec::new(), ..front("blue", "v1", 80) };
        let green = publishing(service("green", image), 80, PortPublishing::Ingress { port: None });
        let balance = protected("blue", "/").services[0].balance.clone();
        let routes = vec![Route::new("shop.example", "/", 80)];
        stack([ServiceSpec { balance, ..blue }, ServiceSpec { routes, ..green }])
    };
    let updated = |image| stack([front("green", image, 80), service("blue", "v1")]);
    for (broken, working, is_local) in
        [(updated(BROKEN), updated("v2"), false), (in_place(BROKEN), in_place("v2"), true)]
    {
        let mut test = Test::deployed(protected("blue", "/"));
        test.finish(broken);
        assert_eq!(test.restrictions(), (true, "/".to_owned()));
        assert_eq!(test.finish(working), Succeeded);
        assert_eq!(test.restrictions(), (is_local, String::new()));
    }
}

#[test]
fn an_update_removes_restrictions_only_with_the_instances_that_had_them() {
    for path in ["/", "/admin"] {
        let mut test = Test::deployed(protected("web", path));
        test.deploy(stack([front("web", "v2", 80)])).unwrap();
        assert_eq!(test.restrictions(), (true, path.to_owned()));
        test.run(60);
        assert_eq!(test.restrictions(), (false, String::new()));

        let mut test = Test::deployed(protected("web", path));
        test.deploy(stack([front("web", "v1", 80)])).unwrap();
        assert_eq!(test.restrictions(), (false, String::new()), "the same version was opened");
    }
}

#[test]
fn a_port_cannot_listen_at_an_address_of_the_cluster() {
    use skein_common::service::{PortAddress, Protocol::Tcp};
    for (wanted, used) in [([192_u8, 168, 0, 1], [192_u8, 168, 0, 1]), ([10, 254, 0, 9], [127, 0, 0, 1])] {
        let mut spec = front("web", "v1", 80);
        spec.balance.set_addresses(vec![PortAddress {
            protocol: Tcp,
            port: 8080,
            address: Some(wanted.into()),
        }]);
        let test = Test::deployed(stack([spec]));
        let endpoints = test.cluster.state.endpoints_of(test.service("web").id).unwrap();
        assert_eq!(endpoints.policy.address_of(Tcp, 8080), Some(used.into()));
    }
}

#[test]
fn a_new_port_that_another_process_holds_fails_the_deployment() {
    let without_route = ServiceSpec { routes: Vec::new(), ..front("web", "v1", 80) };
    for (before, held_for, outcome) in [
        (service("web", "v1"), 60, Failed),
        (service("web", "v1"), 6, Succeeded),
        (without_route, 60, Succeeded),
    ] {
        let mut test = Test::deployed(stack([before]));
        test.deploy(stack([front("web", "v2", 80)])).unwrap();
        for second in 0..60 {
            for instance in test.cluster.live(test.service("web").id).iter().filter(|one| one.is_ready()) {
                test.cluster.report_change(instance.id, |observed| {
                    (observed.warns, observed.message) =
                        (second < held_for, format!("{PORT_IN_USE} 8080; find it"));
                });
            }
            test.run(1);
            assert!(outcome == Failed || test.latest().result.outcome != Failed);
        }
        assert_eq!(test.latest().result.outcome, outcome);
    }
}

#[test]
fn a_path_that_is_split_off_stays_with_the_old_service_until_the_new_one_serves() {
    let split = |image| {
        let api = publishing(service("api", image), 80, PortPublishing::Ingress { port: None });
        stack([
            front("web", "v1", 80),
            ServiceSpec { routes: vec![Route::new("shop.example", "/api", 80)], ..api },
        ])
    };
    let paths = |test: &Test, name| {
        let routes = test.cluster.state.endpoints_of(test.service(name).id).unwrap().routes;
        routes.into_iter().map(|route| route.path).collect::<Vec<_>>().join(" ")
    };
    let mut test = Test::deployed(stack([front("web", "v1", 80)]));
    test.finish(split(BROKEN));
    assert_eq!([paths(&test, "web"), paths(&test, "api")], ["/ /api", ""]);
    assert_eq!(test.finish(split("v2")), Succeeded);
    assert_eq!([paths(&test, "web"), paths(&test, "api")], ["/", "/api"]);
}

#[test]
fn a_plain_site_is_not_redirected_before_its_first_certificate() {
    let secured = |has_password: bool| {
        let mut spec = front("web", "v1", 80);
        let route = &mut spec.routes[0];
        (route.listen, route.tls) = (443, Some(RouteTls::automatic(Some(80))));
        route.rules.auth = has_password.then(|| RouteAuth::Basic(ConfigRef::named("users")));
        DeployStack { configs: vec![config("users")], ..stack([spec]) }
    };
    let ports = |test: &Test| -> Vec<_> {
        let routes = test.cluster.state.endpoints_of(test.service("web").id).unwrap().routes;
        routes.iter().map(|one| (one.listen, one.tls.as_ref().and_then(|tls| tls.redirect_from))).collect()
    };
    assert_eq!(ports(&Test::deployed(secured(false))), [(443, Some(80))], "a new site");
    let mut test = Test::deployed(stack([front("web", "v1", 80)]));
    for _ in 0..2 {
        test.finish(secured(false));
        assert_eq!(ports(&test), [(443, None), (80, None)]);
    }
    test.finish(secured(true));
    assert_eq!(ports(&test), [(443, Some(80))], "a new password");
    let mut plain = front("web", "v1", 80);
    plain.routes[0].rules.auth = Some(RouteAuth::Basic(ConfigRef::named("users")));
    let mut test = Test::deployed(DeployStack { configs: vec![config("users")], ..stack([plain]) });
    test.finish(secured(true));
    assert_eq!(ports(&test), [(443, Some(80))], "an existing password");
}

#[test]
fn an_automatic_rollback_of_a_service_keeps_the_current_certificate() {
    let secured = |image, certificate| {
        let mut spec = front("web", image, 80);
        spec.update.failure_action = skein_common::service::FailureAction::Rollback;
        (spec.routes[0].listen, spec.routes[0].tls) = (443, Some(RouteTls::named(certificate, None)));
        let content = b"-----BEGIN CERTIFICATE-----\n-----BEGIN PRIVATE KEY-----\n".to_vec().into();
        let pem = Arc::new(ConfigSpec { content, ..ConfigSpec::clone(&config(certificate)) });
        DeployStack { configs: vec![pem], ..stack([spec]) }
    };
    let mut test = Test::deployed(secured("v1", "expiring"));
    test.finish(secured(BROKEN, "renewed"));
    test.run(200);
    let spec = &test.service("web").spec;
    assert_eq!(spec.container.image, "v1");
    assert_eq!(spec.routes[0].tls.as_ref().unwrap().certificate.config, "renewed");
}

#[test]
fn every_rollback_keeps_the_access_rules_of_the_release_that_it_undoes() {
    let release = |image: &str, rolls_back: bool| {
        let mut deploy = protected("web", "/admin");
        let spec = Arc::make_mut(&mut deploy.services[0]);
        image.clone_into(&mut spec.container.image);
        if rolls_back {
            spec.update.failure_action = skein_common::service::FailureAction::Rollback;
        }
        deploy
    };
    for how in ["stack", "service", "failure action", "rollback on failure"] {
        let mut test = Test::deployed(stack([front("web", "v1", 80)]));
        test.finish(match how {
            "failure action" => release(BROKEN, true),
            "rollback on failure" => super::rollbacks::with_rollback(release(BROKEN, false)),
            _ => release("v2", false),
        });
        match how {
            "stack" => assert_eq!(test.roll_back(), Succeeded),
            "service" => test.roll_back_service("web"),
            _ => {}
        }
        test.run(200);
        assert_eq!(test.service("web").spec.container.image, "v1", "{how}");
        assert_eq!(test.restrictions(), (true, "/admin".to_owned()), "{how}");
    }
}

#[test]
fn a_rollback_spares_the_service_that_a_kept_rule_asks() {
    let mut guarded = front("web", "v2", 80);
    let (name, path) = (service("login", "v1").name, "/".to_owned());
    let forward = skein_common::service::ForwardAuth { service: name, port: 80, path, copy: Vec::new() };
    guarded.routes[0].rules.auth = Some(RouteAuth::Forward(forward));
    let mut test = Test::deployed(stack([front("web", "v1", 80)]));
    test.finish(stack([guarded, service("login", "v1"), service("other", "v1")]));
    assert_eq!(test.roll_back(), Succeeded);
    assert_eq!(test.running(), ["login=v1", "web=v1"]);
}
