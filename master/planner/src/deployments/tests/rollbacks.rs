//! Tests rollbacks of stacks, and of single services after a failed deployment.

use skein_common::{
    ConfigId,
    access::Digest,
    network::cidr::Cidr,
    service::{RESTARTED_LABEL, RestartCondition, Schedule, rollout::RolloutControl},
};
use skein_master_state::access::AccessCommand;

use super::*;

impl Test {
    pub(super) fn roll_back(&mut self) -> DeploymentOutcome {
        self.finish(rollback::command(&self.cluster.state, STACK, None, 0).unwrap())
    }

    pub(super) fn roll_back_service(&mut self, name: &str) {
        let id = self.service(name).id;
        let control =
            crate::service_rollback::control(&self.cluster.state, id, RolloutControl::Undo { to: None });
        self.cluster.accept(CommandKind::ControlRollout { id, expected: None, control });
        self.run(60);
    }
}

pub(super) fn with_rollback(mut deploy: DeployStack) -> DeployStack {
    deploy.info.rollback_on_failure = true;
    deploy
}

fn migrating(version: &str, migration: &str) -> DeployStack {
    stack([with_migration(service("api", version), migration), after("api", service("web", version))])
}

#[test]
fn a_rollback_restores_pruned_services_and_removes_added_ones() {
    let mut test = Test::deployed(stack([service("web", "v1"), service("old", "v1")]));
    test.finish(stack([service("web", "v2"), service("new", "v2")]));
    test.finish(stack([service("web", BROKEN)]));
    test.roll_back();
    assert_eq!(test.running(), ["new=v2", "web=v2"]);
    test.cluster.scale(test.service("web").id, 2);
    assert_eq!(test.roll_back(), Succeeded);
    assert_eq!(test.running(), ["old=v1", "web=v1", "web=v1"], "a second rollback goes further back");
    assert!(rollback::command(&test.cluster.state, STACK, None, 0).is_err());
    assert!(rollback::command(&test.cluster.state, STACK, Some(3), 0).is_err(), "3 has failed");
}

#[test]
fn a_number_of_replicas_that_was_set_by_hand_survives_every_rollback() {
    let mut test = Test::deployed(stack([service("web", "v1")]));
    test.finish(stack([service("web", "v2")]));
    test.finish(stack([service("web", "v3")]));
    test.cluster.scale(test.service("web").id, 2);
    assert_eq!([test.roll_back(), test.roll_back()], [Succeeded; 2]);
    assert_eq!(test.running(), ["web=v1", "web=v1"]);
}

#[test]
fn services_from_before_the_first_deployment_can_be_restored() {
    let mut test = Test::new();
    test.cluster.create(service("web", "v1"));
    test.run(10);
    assert_eq!(test.finish(with_rollback(stack([service("web", BROKEN)]))), Failed);
    assert_eq!(test.outcomes(), [Succeeded, Failed, Succeeded]);
    assert_eq!(test.running(), ["web=v1"]);
}

#[test]
fn the_masters_do_not_undo_the_change_of_another_user() {
    let mut test = Test::deployed(stack([service("web", "v1")]));
    test.deploy(with_rollback(stack([service("web", BROKEN)]))).unwrap();
    test.cluster.create(service("other", "v1"));
    test.run(60);
    assert!(test.latest().result.reason.contains("a user has changed other"), "{:?}", test.latest().result);
}

#[test]
fn a_rollback_repeats_no_job_and_says_what_it_cannot_undo() {
    let version = |version: &str, allowed: Option<&str>| {
        let mut route = Route::new("shop.example", "/", 80);
        route.rules.allow_from.extend(allowed.map(|range| range.parse::<Cidr>().unwrap()));
        let web = publishing(service("web", version), 80, PortPublishing::Ingress { port: None });
        let mut seed = service("seed", &format!("seed-{version}"));
        seed.mode = ServiceMode::Job { completions: 1, parallelism: 1 };
        seed.restart.condition = RestartCondition::None;
        stack([
            ServiceSpec { routes: vec![route], ..with_migration(web, &format!("migrate-{version}")) },
            seed,
        ])
    };
    let mut test = Test::deployed(version("v1", None));
    test.finish(version("v2", Some("10.0.0.0/8")));
    test.runs.clear();
    assert_eq!(test.roll_back(), Succeeded);
    assert_eq!((test.running(), &test.runs), (vec!["web=v1".to_owned()], &Vec::new()));
    let warnings = test.latest().info.warnings.join("\n");
    for expected in ["pre_start steps of web", "runs of seed", "keeps the allow_from rule"] {
        assert!(warnings.contains(expected), "{warnings}");
    }
}

#[test]
fn a_rollback_restores_a_secret_unless_a_user_has_replaced_it() {
    let set = |number: u8| AccessCommand::SetSecret {
        id: ConfigId::from_random(u64::from(number) << 32),
        name: "key".to_owned(),
        labels: service("web", "").labels,
        sealed: vec![number].into(),
        fingerprint: Digest([number; 32]),
        create_only: false,
        defer_rollout: false,
        keeps_results: false,
        cluster_key: None,
    };
    let version = |number| {
        let mut web = mounting("key", service("web", &format!("v{number}")));
        web.container.configs[0].secret = true;
        DeployStack { secrets: vec![set(number)], ..stack([web]) }
    };
    for (rotation, expected) in [(None, 1), (Some(3), 3)] {
        let mut test = Test::deployed(version(1));
        test.finish(version(2));
        rotation.into_iter().for_each(|number| drop(test.cluster.accept(CommandKind::Access(set(number)))));
        assert_eq!(test.roll_back(), Succeeded);
        assert!(test.service("web").spec.uses_config(ConfigId::from_random(expected << 32)), "{rotation:?}");
    }
}

#[test]
fn rolling_back_a_failed_migration_does_not_release_its_dependents() {
    let mut test = Test::deployed(migrating("v1", "works"));
    assert_eq!(test.finish(migrating("v2", BROKEN)), Failed);
    test.roll_back_service("api");
    assert_eq!(test.running(), ["api=v1", "web=v1"]);
    assert_eq!(test.finish(migrating("v2", "works")), Succeeded);
    assert_eq!(test.running(), ["api=v2", "web=v2"]);
}

#[test]
fn a_service_rollback_skips_generations_that_failed() {
    let mut test = Test::deployed(stack([service("web", "v1")]));
    test.finish(stack([service("web", BROKEN)]));
    test.finish(stack([service("web", "v3")]));
    test.roll_back_service("web");
    assert_eq!(test.running(), ["web=v1"]);
}

fn job_of(image: &str) -> ServiceSpec {
    let mut spec = service("job", image);
    (spec.mode, spec.restart.condition) =
        (ServiceMode::Job { completions: 1, parallelism: 1 }, RestartCondition::None);
    spec
}

pub(super) fn yearly(suspend: bool) -> ServiceSpec {
    ServiceSpec { schedule: Some(Schedule { suspend, ..Schedule::new("0 3 1 6 *") }), ..job_of("v1") }
}

#[test]
fn neither_a_service_rollback_nor_the_loss_of_a_schedule_runs_a_job() {
    for (second, is_stack) in [(job_of("v2"), false), (yearly(false), false), (yearly(false), true)] {
        let mut test = Test::deployed(stack([job_of("v0")]));
        test.finish(stack([job_of("v1")]));
        test.finish(stack([second]));
        test.runs.clear();
        if is_stack {
            assert_eq!(test.roll_back(), Succeeded);
        } else {
            test.roll_back_service("job");
        }
        assert!(
            test.runs.is_empty() && test.cluster.state.has_completed(test.service("job")),
            "{:?}",
            test.runs
        );
    }
}

#[test]
fn a_rollback_restores_a_schedule_whose_runs_expire() {
    let mut nightly = yearly(false);
    nightly.job.ttl_after_finished = Some(Duration::from_hours(24));
    let mut test = Test::deployed(stack([service("web", "v1"), nightly]));
    test.finish(stack([service("web", "v1")]));
    assert_eq!(test.roll_back(), Succeeded);
    assert!(test.service("job").schedule.is_some());
}

#[test]
fn a_rollback_resumes_only_a_schedule_that_a_deployment_has_suspended() {
    for by_hand in [true, false] {
        let mut test = Test::deployed(stack([service("web", "v1"), yearly(false)]));
        test.finish(stack([service("web", "v2"), yearly(!by_hand)]));
        test.cluster.accept(CommandKind::ControlSchedule {
            id: test.service("job").id,
            expected: None,
            suspend: true,
        });
        assert_eq!(test.roll_back(), Succeeded);
        assert_eq!(test.service("job").spec.schedule.as_ref().unwrap().suspend, by_hand);
        assert!(!test.latest().info.warnings.concat().contains("other commands"));
    }
}

#[test]
fn a_one_shot_that_became_a_job_does_not_block_a_rollback() {
    let one_shot = ServiceSpec { mode: ServiceMode::Replicated { replicas: 1 }, ..job_of("v1") };
    let mut test = Test::deployed(stack([service("web", "v1"), one_shot]));
    test.cluster.accept(CommandKind::DeleteService { id: test.service("job").id, expected: None });
    test.run(10);
    assert_eq!(test.finish(with_rollback(stack([service("web", BROKEN), job_of("v2")]))), Failed);
    assert_eq!((test.running(), test.latest().result.outcome), (vec!["web=v1".to_owned()], Succeeded));
    assert!(test.latest().info.warnings.concat().contains("job keeps its current version"));
}

#[test]
fn a_service_rollback_skips_restarts() {
    let mut test = Test::deployed(stack([service("web", "v1")]));
    test.finish(stack([service("web", "v2")]));
    let mut restarted = service("web", "v2");
    restarted.container.labels.insert(RESTARTED_LABEL.to_owned(), "1".to_owned());
    test.cluster.update(test.service("web").id, restarted);
    test.run(60);
    test.roll_back_service("web");
    assert_eq!(test.running(), ["web=v1"]);

    test.finish(stack([service("web", BROKEN)]));
    for _ in 0..2 {
        test.roll_back_service("web");
        assert_eq!(test.running(), ["web=v1"]);
    }
}

#[test]
fn a_rollback_waits_for_a_dependency_only_while_that_is_rolling_back() {
    for is_paused in [false, true] {
        let version = |image| stack([service("db", image), after("db", service("web", image))]);
        let mut test = Test::deployed(version("v1"));
        test.finish(version("v2"));
        test.deploy(rollback::command(&test.cluster.state, STACK, None, 0).unwrap()).unwrap();
        if is_paused {
            let (id, control) = (test.service("db").id, RolloutControl::Pause);
            test.cluster.accept(CommandKind::ControlRollout { id, expected: None, control });
        }
        test.cluster.plan_out();
        assert_eq!(test.service("web").is_waiting(), !is_paused);
        test.run(60);
        assert_eq!(test.running(), [if is_paused { "db=v2" } else { "db=v1" }, "web=v1"]);
    }
}

#[test]
fn a_service_that_became_global_is_rolled_back_in_that_mode() {
    let mut test = Test::deployed(stack([service("db", "v1"), service("web", "v1")]));
    test.cluster.accept(CommandKind::DeleteService { id: test.service("web").id, expected: None });
    test.run(10);
    test.finish(stack([
        service("db", "v1"),
        ServiceSpec { mode: ServiceMode::Global, ..service("web", "v2") },
    ]));
    assert_eq!(test.roll_back(), Succeeded);
    assert_eq!(test.running(), ["db=v1", "web=v1", "web=v1"]);
    assert!(test.latest().info.warnings.concat().contains("web keeps its current mode"));
}

#[test]
fn a_service_rollback_does_not_silently_skip_a_change_in_place() {
    let mut test = Test::deployed(stack([service("web", "v1")]));
    let mut web = service("web", "v2");
    test.finish(stack([web.clone()]));
    let id = test.service("web").id;
    let undo = |to| CommandKind::ControlRollout { id, expected: None, control: RolloutControl::Undo { to } };
    web.mode = ServiceMode::Replicated { replicas: 2 };
    test.finish(stack([web.clone()]));
    assert!(test.cluster.clone().apply(undo(None)).outcome.is_ok(), "scaling is not rolled back");
    web.labels.insert("tier".to_owned(), "front".to_owned());
    test.finish(stack([web]));
    assert!(test.cluster.apply(undo(None)).outcome.unwrap_err().to_string().contains("add --to 1"));
    test.cluster.accept(undo(test.service("web").kept.first().copied()));
}
