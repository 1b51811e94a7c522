//! Tests that routes and published ports keep a target while a deployment moves them.

use skein_common::service::{Mount, MountKind, MountOptions};

use super::*;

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
fn a_renamed_service_never_shares_its_volume_with_the_old_one() {
    let database = |name| {
        let (mut spec, options) = (front(name, "v1", 80), MountOptions::default());
        let (kind, source, target) = (MountKind::Volume, "data".to_owned(), "/data".to_owned());
        spec.container.mounts.push(Mount { kind, source, target, read_only: false, options });
        spec
    };
    let mut test = Test::deployed(stack([database("old")]));
    test.deploy(stack([database("new")])).unwrap();
    test.cluster.plan_out();
    assert!(test.cluster.live(test.service("new").id).iter().all(|one| one.node.is_none()));
    test.run(60);
    assert_eq!((test.running(), test.outcomes()), (vec!["new=v1".to_owned()], vec![Succeeded, Succeeded]));
}
