//! Tests rollbacks of stacks whose services are deployed separately.

use super::{rollbacks::with_rollback, *};

fn only(spec: ServiceSpec) -> DeployStack {
    DeployStack { prune: false, ..stack([spec]) }
}

fn slow(image: &str) -> ServiceSpec {
    let mut spec = service("web", image);
    spec.update.set_monitor(Duration::from_secs(90));
    spec
}

#[test]
fn an_automatic_rollback_keeps_what_users_did_to_other_services() {
    let mut test =
        Test::deployed(stack([service("api", "v1"), service("web", "v1"), service("mailer", "v1")]));
    test.cluster.update(test.service("web").id, service("web", "hotfix"));
    test.cluster.accept(CommandKind::DeleteService { id: test.service("mailer").id, expected: None });
    test.run(60);
    for failing in ["api", "new"] {
        test.deploy(with_rollback(only(service(failing, BROKEN)))).unwrap();
        test.run(200);
        assert_eq!(test.running(), ["api=v1", "web=hotfix"]);
        assert_eq!((test.latest().result.outcome, &test.latest().info.warnings), (Succeeded, &Vec::new()));
    }
}

#[test]
fn a_deployment_that_overlaps_with_others_stays_the_target_for_its_service() {
    for other in ["v2", BROKEN] {
        let mut test = Test::deployed(stack([service("api", "v1"), service("web", "v1")]));
        test.deploy(only(slow("v2"))).unwrap();
        test.finish(with_rollback(only(service("api", other))));
        test.run(60);
        assert!(test.cluster.state.deployment(STACK, 2).unwrap().is_good(), "{other}");
        assert_eq!(test.finish(with_rollback(only(service("web", BROKEN)))), Failed);
        assert_eq!(test.service("web").spec.container.image, "v2", "{other}");
    }
}

#[test]
fn a_deployment_that_leaves_a_failure_alone_is_no_release() {
    let version = |image| stack([service("db", "v1"), service("web", image)]);
    let mut test = Test::deployed(version("v1"));
    test.finish(version("v2"));
    test.finish(version(BROKEN));
    assert_eq!(test.finish(only(service("db", "v1"))), Succeeded);
    for expected in ["web=v2", "web=v1"] {
        assert_eq!(test.roll_back(), Succeeded);
        assert_eq!(test.running(), ["db=v1", expected]);
    }
}

#[test]
fn the_idle_service_of_a_run_is_no_release() {
    let mut tool = ServiceSpec { mode: ServiceMode::Replicated { replicas: 0 }, ..service("tool", "v1") };
    tool.container.change_options(|options| options.project = Some(Default::default()));
    let mut test = Test::deployed(stack([service("web", "v1")]));
    test.finish(stack([service("web", "v2")]));
    assert_eq!([test.finish(only(tool)), test.roll_back()], [Succeeded; 2]);
    assert_eq!(test.running(), ["web=v1"]);
}
