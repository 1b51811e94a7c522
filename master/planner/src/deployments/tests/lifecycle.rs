//! Stops, starts and removals of a stack.

use skein_common::{
    ServiceId,
    instance::{InstanceCause, Slot, assignment::AssignmentContent},
    node::Liveness,
    service::{PortPublishing, ProjectMembership, RestartCondition, Schedule},
};
use skein_master_state::{
    assignment_sync::SentAssignments,
    drain::ConnectionDrains,
    workloads::lifecycle::{
        RemovalPhase, RemovalVerdict, RemoveOptions, StackAction, StackCommand, StartOptions,
    },
};

use super::*;

pub(super) fn start(rerun: bool) -> StackAction {
    StackAction::Start(StartOptions { rerun, ..StartOptions::default() })
}

fn remove() -> StackAction {
    StackAction::Remove(RemoveOptions::default())
}

fn with_mode(name: &str, mode: ServiceMode) -> ServiceSpec {
    let mut spec = ServiceSpec { mode, ..service(name, "v1") };
    if mode.is_job() {
        spec.restart.condition = RestartCondition::OnFailure;
    }
    spec
}

fn sized(name: &str, replicas: u32) -> ServiceSpec {
    with_mode(name, ServiceMode::Replicated { replicas })
}

fn cron() -> ServiceSpec {
    let job = with_mode("cron", ServiceMode::Job { completions: 1, parallelism: 0 });
    ServiceSpec { schedule: Some(Schedule::new("* * * * *")), ..job }
}

fn release(image: &str) -> DeployStack {
    stack([with_migration(service("web", image), &format!("step-{image}"))])
}

pub(super) fn unstarted(deploy: DeployStack) -> DeployStack {
    DeployStack { stopped: deploy.services.iter().map(|spec| spec.name.clone()).collect(), ..deploy }
}

/// `web` depends on `db` only through a job that has completed.
fn chain() -> DeployStack {
    let job = with_mode("migrate", ServiceMode::Job { completions: 1, parallelism: 0 });
    stack([service("db", "v1"), after("db", job), after("migrate", service("web", "v1"))])
}

impl Test {
    pub(super) fn control(&mut self, action: StackAction) {
        self.send(StackCommand::new(STACK, action));
    }

    fn send(&mut self, command: StackCommand) {
        self.cluster.accept(CommandKind::ControlStack(Arc::new(command)));
        self.cluster.plan_out();
    }
}

#[test]
fn a_dependency_serves_until_its_dependents_have_stopped() {
    for action in [StackAction::Stop, remove()] {
        let mut test = Test::deployed(chain());
        test.control(action.clone());
        assert_eq!(test.running(), ["db=v1"]);
        assert!(test.cluster.state.endpoints_of(test.service("db").id).is_some());
        test.run(1);
        assert!(test.running().is_empty());
        test.control(action);
    }
}

#[test]
fn a_start_and_a_restart_wait_for_dependencies() {
    let mut test = Test::deployed(stack([service("db", "v1"), after("db", service("web", "v1"))]));
    test.control(StackAction::Stop);
    test.run(1);
    test.send(StackCommand { services: ["web".to_owned()].into(), ..StackCommand::new(STACK, start(false)) });
    test.cluster.run_agents();
    assert_eq!(test.running(), ["db=v1"]);
    test.run(1);
    let web = test.cluster.live(test.service("web").id).remove(0);
    test.control(StackAction::Restart(StartOptions::default()));
    assert_eq!(test.running(), ["web=v1"]);
    test.run(30);
    assert_eq!(test.running(), ["db=v1", "web=v1"]);
    assert_ne!(test.cluster.live(web.service)[0].id, web.id);
}

#[test]
fn a_restart_does_not_wait_for_a_dependency_that_it_leaves_alone() {
    let mut test = Test::deployed(chain());
    let (id, restart) = (test.service("web").id, StackAction::Restart(StartOptions::default()));
    let command = StackCommand { services: ["web".to_owned()].into(), ..StackCommand::new(STACK, restart) };
    test.cluster.accept(CommandKind::ControlStack(Arc::new(command)));
    assert!(!test.cluster.state.service(id).unwrap().is_waiting());
}

#[test]
fn a_stop_keeps_the_specs_and_skips_scheduled_runs() {
    let mut test =
        Test::deployed(stack([service("web", "v1"), with_mode("all", ServiceMode::Global), cron()]));
    test.cluster.scale(test.service("web").id, 3);
    test.run(1);
    let before = (test.running(), test.runs.len());
    test.control(StackAction::Stop);
    test.run(120);
    assert!(test.running().is_empty());
    test.control(start(true));
    test.run(1);
    assert_eq!((test.running(), test.runs.len()), before);
    test.run(60);
    assert_eq!(test.runs.len(), before.1 + 1);
}

#[test]
fn a_service_that_was_scaled_to_zero_starts_with_its_deployed_replicas() {
    let mut test = Test::deployed(stack([sized("web", 2), sized("tool", 0)]));
    test.cluster.scale(test.service("web").id, 0);
    test.finish(DeployStack { prune: false, ..stack([sized("tool", 0)]) });
    test.control(start(true));
    test.run(1);
    assert_eq!(test.running(), ["web=v1"; 2]);
}

#[test]
fn a_service_that_was_deployed_without_replicas_never_starts() {
    let mut test = Test::deployed(stack([sized("web", 1), sized("tool", 0)]));
    test.finish(stack([sized("web", 1)]));
    test.finish(rollback::command(&test.cluster.state, STACK, None, 0).unwrap());
    // First it has a new ID, and then its deployments leave the history.
    for _ in 0..2 {
        test.control(start(true));
        assert_eq!(test.service("tool").spec.replicas(), Some(0));
        for _ in 0..2 * KEPT_DEPLOYMENTS {
            let image = format!("v{}", test.latest().number);
            test.finish(DeployStack { prune: false, ..stack([service("web", &image)]) });
        }
    }
}

#[test]
fn the_stopped_version_does_not_return_during_the_next_migration() {
    for is_created in [false, true] {
        let mut test = Test::deployed(release("v1"));
        if is_created {
            test.finish(unstarted(release("v2")));
            test.control(start(true));
        } else {
            test.control(StackAction::Stop);
            test.run(1);
            test.deploy(release("v2")).unwrap();
        }
        test.cluster.settle();
        assert!(matches!(&test.running()[..], [only] if only.ends_with("=step-v2")), "{:?}", test.running());
        test.run(30);
        assert_eq!(test.running(), ["web=v2"]);
    }
}

#[test]
fn a_plan_from_before_a_stop_launches_no_step() {
    let mut test = Test::new();
    test.deploy(release("v1")).unwrap();
    let late = test.cluster.plan().plan;
    assert_eq!(late.steps.len(), 1);
    test.control(StackAction::Stop);
    test.cluster.apply_plan(late);
    test.run(5);
    assert!(test.runs.is_empty());
}

#[test]
fn another_stop_ends_a_run_that_a_user_has_started_since() {
    let mut test = Test::deployed(stack([cron()]));
    test.control(StackAction::Stop);
    let (id, run) = (test.service("cron").id, ServiceId::from_random(7));
    test.cluster.accept(CommandKind::RunJob { id, expected: None, run });
    test.cluster.settle();
    assert_eq!(test.running().len(), 1);
    test.control(StackAction::Stop);
    assert!(test.running().is_empty());
}

#[test]
fn a_version_that_was_only_created_is_no_target_for_a_rollback() {
    let mut test = Test::deployed(stack([service("web", "v1")]));
    let mut next = stack([service("web", BROKEN)]);
    assert_eq!(test.finish(unstarted(next.clone())), Succeeded);
    next.info.rollback_on_failure = true;
    test.deploy(next).unwrap();
    test.run(300);
    assert_eq!(test.outcomes(), [Succeeded, Superseded, Failed, Succeeded]);
    assert_eq!(test.running(), ["web=v1"]);
}

#[test]
fn a_rollback_starts_nothing_in_a_stopped_stack() {
    let mut test = Test::deployed(stack([service("web", "v1"), service("worker", "v1")]));
    test.finish(stack([service("web", "v2")]));
    test.control(StackAction::Stop);
    assert_eq!(test.finish(rollback::command(&test.cluster.state, STACK, None, 0).unwrap()), Succeeded);
    assert!(test.running().is_empty());
    test.control(start(false));
    test.run(1);
    assert_eq!(test.running(), ["web=v1", "worker=v1"]);
}

#[test]
fn the_old_owner_of_a_port_neither_outlasts_a_stop_nor_is_mistaken_for_a_rival() {
    let front =
        |name, image| publishing(service(name, image), 80, PortPublishing::Ingress { port: Some(8080) });
    let mut test = Test::deployed(stack([front("blue", "v1")]));
    test.finish(stack([front("green", BROKEN)]));
    test.control(StackAction::Stop);
    test.run(1);
    assert!(test.cluster.state.service_by_name("blue").is_none());

    let mut test = Test::deployed(stack([front("blue", "v1")]));
    test.control(remove());
    let rejection = test.deploy(stack([front("green", "v2")])).unwrap_err().to_string();
    assert!(rejection.contains("stack shop is being removed"), "{rejection}");
    test.run(1);
    assert_eq!(test.finish(stack([front("green", "v2")])), Succeeded);
}

#[test]
fn a_stopped_service_does_not_hold_the_old_owner_of_its_port() {
    let front = |name| publishing(service(name, "v1"), 80, PortPublishing::Ingress { port: Some(8080) });
    let mut test = Test::deployed(stack([front("blue")]));
    let created = DeployStack { stopped: ["green".to_owned()].into(), ..stack([front("green")]) };
    assert_eq!(test.finish(created), Succeeded);
    assert!(test.cluster.state.service_by_name("blue").is_none());
}

#[test]
fn a_service_that_a_stop_has_not_reached_does_not_wait_again() {
    let mut test = Test::deployed(stack([
        service("db", "v1"),
        after("db", service("api", "v1")),
        after("api", service("web", "v1")),
    ]));
    test.control(StackAction::Stop);
    test.cluster.accept(CommandKind::ControlStack(Arc::new(StackCommand::new(STACK, start(false)))));
    assert_eq!(["api", "web"].map(|name| test.service(name).is_waiting()), [false, true]);
}

#[test]
fn a_deployment_starts_the_services_that_it_does_not_list_as_stopped() {
    let release = || stack([service("db", "v1"), with_migration(service("web", "v1"), "step")]);
    let mut test = Test::deployed(DeployStack { stopped: ["web".to_owned()].into(), ..release() });
    assert_eq!((test.running(), test.runs.len()), (vec!["db=v1".to_owned()], 0));
    assert_eq!(test.finish(release()), Succeeded);
    assert_eq!((test.running().len(), test.runs.len()), (2, 1));

    test.deploy(stack([service("web", BROKEN)])).unwrap();
    test.control(StackAction::Stop);
    test.run(10);
    assert_eq!(test.latest().result.outcome, Superseded);
}

#[test]
fn a_timeout_applies_only_to_the_containers_that_the_command_stops() {
    let mut test = Test::deployed(stack([service("web", "v1")]));
    let mut grace_of = |command| {
        let old = test.cluster.live(test.service("web").id).remove(0);
        test.send(command);
        let update = SentAssignments::new(old.node.unwrap(), 1)
            .full_update(&test.cluster.state, &ConnectionDrains::default());
        let AssignmentContent::Full(all) = update.content else { panic!("all assignments") };
        test.run(30);
        all.iter().find(|one| one.instance == old.id).unwrap().container.stop_grace.as_secs()
    };
    let restart = StackCommand::new(STACK, StackAction::Restart(StartOptions::default()));
    assert_eq!(grace_of(StackCommand { timeout: Some(Duration::from_secs(77)), ..restart }), 77);
    assert_eq!(grace_of(StackCommand::new(STACK, StackAction::Stop)), 10);
}

#[test]
fn a_lost_node_does_not_block_a_stop() {
    let mut test = Test::deployed(chain());
    let node = test.cluster.live(test.service("web").id)[0].node.unwrap();
    test.control(StackAction::Stop);
    test.cluster.judge(node, Liveness::Down);
    test.run(1);
    assert!(test.cluster.state.services().all(|service| !service.is_stopping()));
    test.cluster.judge(node, Liveness::Ready);
    test.run(1);
    assert!(test.cluster.state.instances().all(|one| one.occupies().is_none()));
}

#[test]
fn a_removal_of_stopped_services_spares_the_running_ones() {
    let mut test = Test::deployed(chain());
    test.control(StackAction::Remove(RemoveOptions { only_stopped: true, ..RemoveOptions::default() }));
    test.run(1);
    assert_eq!(test.cluster.state.services().count(), 2);
    test.control(StackAction::Stop);
    test.run(1);
    test.control(start(true));
    test.run(1);
    assert_eq!(test.running(), ["db=v1", "web=v1"]);
}

#[test]
fn a_stack_cannot_return_while_its_volumes_are_due_to_be_deleted() {
    let release =
        || DeployStack { configs: vec![config("own")], ..stack([mounting("own", service("db", "v1"))]) };
    let mut test = Test::deployed(release());
    test.cluster.accept(CommandKind::CreateConfig {
        id: skein_common::ConfigId::from_random(7),
        spec: config("manual"),
    });
    test.control(StackAction::Remove(RemoveOptions {
        volumes: ["data".to_owned()].into(),
        ..RemoveOptions::default()
    }));
    test.run(1);
    let removal = test.cluster.state.removal(STACK).unwrap().clone();
    assert_eq!(
        (removal.phase, removal.removed),
        (RemovalPhase::Volumes, vec!["config own removed".to_owned()])
    );

    let mut restored = test.cluster.clone();
    restored.finish_restore();
    assert_eq!(restored.state.removal(STACK), None);

    for (revision, is_accepted) in [(Revision(1), false), (removal.revision, true)] {
        let verdict = RemovalVerdict { stack: STACK.to_owned(), revision, ..RemovalVerdict::default() };
        test.cluster.accept(CommandKind::ConcludeRemoval(verdict));
        assert_eq!(test.deploy(release()).is_ok(), is_accepted);
    }
}

#[test]
fn a_removed_project_keeps_its_digests_until_its_images_are_removed() {
    let image = format!("db:latest@sha256:{}", "1".repeat(64));
    let mut db = service("db", &image);
    db.container.change_options(|options| options.project = Some(Default::default()));
    let mut test = Test::deployed(stack([db]));
    test.control(remove());
    test.run(1);
    assert_eq!(test.cluster.state.removed_digest(STACK, "db"), Some(image.as_str()));
    assert_eq!(test.cluster.state.removed_digest("other", "db"), None);
    test.control(StackAction::Remove(RemoveOptions {
        images: ["db".to_owned()].into(),
        ..RemoveOptions::default()
    }));
    assert_eq!(test.cluster.state.removed_digest(STACK, "db"), None);
}

#[test]
fn an_exited_container_that_cannot_be_removed_does_not_block_a_deployment() {
    let mut test = Test::deployed(stack([sized("web", 1), sized("api", 1)]));
    let old = test.cluster.live(test.service("web").id)[0].id;
    test.deploy(stack([sized("api", 1)])).unwrap();
    test.cluster.plan_out();
    test.cluster.report(old, InstancePhase::Stopped);
    let outcomes = [590, 20].map(|seconds| {
        test.cluster.pass(Duration::from_secs(seconds));
        test.judge
            .pass(&test.cluster.state, test.cluster.now, 0)
            .pop()
            .map(|draft| draft.verdict.result.outcome)
    });
    assert_eq!(outcomes, [None, Some(Succeeded)]);
}

#[test]
fn a_deployment_fails_if_a_surplus_or_pruned_container_does_not_stop() {
    for next in [stack([sized("web", 1), sized("api", 1)]), stack([sized("api", 1)])] {
        let mut test = Test::deployed(stack([sized("web", 2), sized("api", 1)]));
        test.deploy(next).unwrap();
        test.cluster.plan_out();
        let unwanted: Vec<_> =
            test.cluster.state.instances().filter(|one| !one.is_live()).map(|one| one.id).collect();
        unwanted.into_iter().for_each(|id| test.cluster.report(id, InstancePhase::Stopping));
        let mut verdict_after = |seconds| {
            test.cluster.pass(Duration::from_secs(seconds));
            test.judge.pass(&test.cluster.state, test.cluster.now, 0).pop().map(|draft| draft.verdict.result)
        };
        assert_eq!(verdict_after(605), None);
        let result = verdict_after(10).unwrap();
        assert!(
            result.outcome == Failed && result.reason.contains("has not stopped for 610 s"),
            "{result:?}"
        );
    }
}

#[test]
fn the_only_replica_waits_for_a_predecessor_with_another_number() {
    let mut test = Test::deployed(stack([sized("web", 2)]));
    let web = test.service("web").id;
    let first = test.cluster.live(web)[0].id;
    test.cluster.report_crash(first, "exit code 1", Duration::ZERO);
    test.cluster.scale(web, 1);
    test.cluster.settle();
    assert_eq!(test.cluster.live(web)[0].slot, Slot::Number(2));
    for replicas in [0, 1] {
        test.cluster.scale(web, replicas);
        test.cluster.plan_out();
    }
    assert_eq!(test.cluster.describe_instances(web), ["web.1@nowhere Pending"]);
    test.cluster.settle();
    assert!(test.cluster.live(web)[0].is_ready());
}

#[test]
fn a_pruned_service_can_be_listed_again_while_its_exited_container_remains() {
    for mode in [ServiceMode::Replicated { replicas: 1 }, ServiceMode::Global] {
        let mut test = Test::deployed(stack([sized("web", 1), sized("api", 1)]));
        let old = test.cluster.live(test.service("web").id)[0].id;
        test.deploy(stack([sized("api", 1)])).unwrap();
        test.cluster.plan_out();
        let again = |mode| stack([ServiceSpec { mode, ..sized("web", 1) }, sized("api", 1)]);
        assert!(test.deploy(again(ServiceMode::Global)).unwrap_err().to_string().contains("still stopping"));
        test.cluster.report(old, InstancePhase::Stopped);
        assert_eq!(test.finish(again(mode)), Succeeded);
    }
}

#[test]
fn docker_start_resumes_only_its_service_and_only_from_the_current_container() {
    let mut web = after("db", service("web", "v1"));
    web.container.change_options(|options| options.project = Some(ProjectMembership::default()));
    let mut test = Test::deployed(stack([service("db", "v1"), web]));
    let first = test.cluster.live(test.service("web").id)[0].id;
    for expected in [&["web=v1"][..], &[]] {
        test.control(StackAction::Stop);
        test.run(2);
        for cause in [Some(InstanceCause::StartedInDocker), None] {
            test.cluster.report_change(first, |observed| observed.reported_cause = cause);
        }
        test.run(2);
        assert_eq!(test.running(), expected);
    }
}

#[test]
fn a_published_port_is_closed_while_its_service_is_stopped() {
    let port = PortPublishing::Ingress { port: Some(8080) };
    let mut test = Test::deployed(stack([publishing(service("web", "v1"), 80, port)]));
    for (action, expected) in
        [(StackAction::Stop, (None, Some(Duration::ZERO))), (start(false), (Some(8080), None))]
    {
        test.control(action);
        test.run(1);
        let sent = test.cluster.state.endpoints_of(test.service("web").id).unwrap();
        assert_eq!((sent.ports[0].published, sent.policy.timeouts.hold), expected);
    }
}

#[test]
fn an_outdated_plan_does_not_remove_a_pruned_service_that_is_listed_again() {
    let (mut test, both) =
        (Test::at(FeatureLevel::NEWEST), || stack([service("web", "v1"), service("worker", "v1")]));
    test.finish(both());
    let worker = test.cluster.state.service_by_name("worker").unwrap().id;
    test.deploy(stack([service("web", "v1")])).unwrap();
    let outdated = test.cluster.plan().plan;
    assert_eq!(outdated.desire.len(), 1);
    test.deploy(both()).unwrap();
    test.cluster.accept(CommandKind::Plan(outdated));
    assert!(!test.cluster.live(worker).is_empty());
}
