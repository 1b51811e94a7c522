//! The restore of a whole node. Each decision uses a new planner, as after a leader change.

use skein_common::{
    OperationId,
    access::{Role, User},
    service::{Dependency, DependencyCondition},
};
use skein_master_state::{access::AccessCommand, command::RecoveryCommand, storage::operations::Operation};

use super::*;
use crate::volume_tasks::node_restore::NodeRestoreRequest;

fn backup(service: &str, volumes: &[&str], seconds: u64) -> Snapshot {
    let volumes = volumes.iter().map(|name| (*name).to_owned()).collect();
    Snapshot {
        service: service.to_owned(),
        volumes,
        created_at: EPOCH + Duration::from_secs(seconds),
        ..snapshot()
    }
}

impl Leader {
    fn with_data_on_n1<const N: usize>(specs: [ServiceSpec; N]) -> (Self, [ServiceId; N]) {
        let mut leader = Self::new();
        let others = ["n2", "n3"].map(|name| leader.0.node(name));
        others.into_iter().for_each(|node| leader.0.set_availability(node, Availability::Paused));
        let services = specs.map(|spec| leader.deploy(spec));
        others.into_iter().for_each(|node| leader.0.set_availability(node, Availability::Active));
        (leader, services)
    }

    fn set_n1(&mut self, liveness: Liveness) {
        self.0.judge(self.0.node("n1"), liveness);
        self.0.settle();
    }

    fn plan_n1(&mut self, backups: &[Snapshot]) -> Result<Operation, String> {
        self.0.pass(Duration::from_secs(1));
        let (id, node) = (OperationId::from_random(self.0.bits()), self.0.node("n1"));
        let request = NodeRestoreRequest {
            id,
            fingerprint: 0,
            node,
            to: None,
            at: None,
            from_cluster: "",
            deployer: None,
        };
        self.planner().plan_node_restore(&request, backups)
    }

    fn restore_n1(&mut self, backups: &[Snapshot]) -> OperationId {
        let operation = self.plan_n1(backups).unwrap();
        let id = operation.id;
        self.0.accept(CommandKind::VolumeTask(self.planner().start_operation(operation).update));
        self.settle();
        id
    }

    fn progress(&self, id: OperationId) -> String {
        let operation = self.0.state.volume_tasks().operation(id).unwrap();
        let steps = operation.steps.iter().map(|step| format!("{} {:?}", step.target, step.state));
        format!("{:?}: {}", operation.state(), Vec::from_iter(steps).join(", "))
    }
}

/// `app` waits while `db` is being written.
fn restoring_app_and_db() -> (Leader, [ServiceId; 2], OperationId) {
    let mut app = with_volumes("app", &["data"]);
    app.depends_on.push(Dependency { service: "db".to_owned(), condition: DependencyCondition::Started });
    let (mut leader, services) = Leader::with_data_on_n1([with_volumes("db", &["rows"]), app]);
    leader.set_n1(Liveness::Down);
    let id = leader.restore_n1(&[backup("app", &["data"], 1), backup("db", &["rows"], 0)]);
    assert_eq!(leader.progress(id), "Running: db.1 Running, app.1 Waiting");
    (leader, services, id)
}

#[test]
fn independent_replicas_are_restored_concurrently_despite_a_failure() {
    let large = |name: &str| reserving(with_volumes(name, &[name]), 1_000, 0);
    let (mut leader, _) = Leader::with_data_on_n1([large("db"), large("mail"), large("cache")]);
    leader.set_n1(Liveness::Down);
    let id = leader.restore_n1(&[backup("db", &["db"], 0), backup("mail", &["mail"], 0)]);
    assert_eq!(leader.settle(), ["restore writing"; 2]);
    leader.complete(TaskStep::Writing);
    leader.complete(TaskStep::Writing);
    assert_eq!(leader.progress(id), "Failed: db.1 Succeeded, mail.1 Succeeded, cache.1 Failed");
}

#[test]
fn a_replica_that_a_user_has_restored_in_the_meantime_is_skipped() {
    let (mut leader, [_, app], id) = restoring_app_and_db();
    leader.restore(app, leader.0.node("n2")).unwrap();
    leader.complete(TaskStep::Writing);
    assert!(leader.complete(TaskStep::Writing).is_empty());
    assert_eq!(leader.progress(id), "Succeeded: db.1 Succeeded, app.1 Skipped");
}

#[test]
fn even_a_brief_return_of_the_node_keeps_its_remaining_data() {
    let (mut leader, [db, app], id) = restoring_app_and_db();
    leader.complete(TaskStep::Writing);
    leader.set_n1(Liveness::Ready);
    leader.set_n1(Liveness::Down);
    leader.complete(TaskStep::Writing);
    assert_eq!(leader.progress(id), "Canceled: db.1 Succeeded, app.1 Canceled");
    leader.set_n1(Liveness::Ready);
    assert_eq!(
        [db, app].map(|service| leader.runs_on(service).unwrap() == leader.0.node("n1")),
        [false, true]
    );
}

#[test]
fn a_user_or_a_recovery_cancels_running_and_waiting_steps() {
    for is_recovery in [false, true] {
        let (mut leader, _, id) = restoring_app_and_db();
        let command = match is_recovery {
            true => CommandKind::Recovery(RecoveryCommand::Open { backup_created_at: EPOCH }),
            false => CommandKind::VolumeTask(leader.planner().cancel_operation(id, "no").unwrap().update),
        };
        leader.0.accept(command);
        assert!(leader.settle().is_empty());
        assert_eq!(leader.progress(id), "Canceled: db.1 Canceled, app.1 Canceled");
    }
}

#[test]
fn a_shared_volume_is_written_once() {
    let specs = [
        with_volumes("api", &["data", "logs"]),
        with_volumes("web", &["data"]),
        with_volumes("worker", &["data"]),
    ];
    let (mut leader, services) = Leader::with_data_on_n1(specs);
    leader.set_n1(Liveness::Down);
    let id = leader.restore_n1(&[backup("api", &["data", "logs"], 0), backup("worker", &["data"], 1)]);
    for expected in ["data", "logs"] {
        let task = leader.0.state.volume_tasks().active().next().unwrap();
        assert_eq!(task.work.source().unwrap().volumes, [expected]);
        leader.complete(TaskStep::Writing);
    }
    assert_eq!(leader.progress(id), "Succeeded: worker.1 Succeeded, api.1 Succeeded, web.1 Skipped");
    assert_eq!(BTreeSet::from(services.map(|service| leader.runs_on(service).unwrap())).len(), 1);
}

#[test]
fn a_node_that_is_up_receives_only_the_backups_of_its_predecessor_and_only_once() {
    let (mut leader, _) = Leader::with_data_on_n1([with_volumes("db", &["data"])]);
    let taken_at = |created_at| [Snapshot { node: "n1".to_owned(), created_at, ..snapshot() }];
    assert!(leader.plan_n1(&taken_at(leader.0.now)).unwrap_err().starts_with("n1 is up"));
    let earlier = taken_at(Timestamp::from_unix_ms(1));
    let id = leader.restore_n1(&earlier);
    leader.complete(TaskStep::Writing);
    assert_eq!(leader.progress(id), "Succeeded: db.1 Succeeded");
    assert!(leader.plan_n1(&earlier).is_err());
}

#[test]
fn only_finished_operations_leave_the_history() {
    let (mut leader, _, active) = restoring_app_and_db();
    for _ in 0..25 {
        let finished = Operation { steps: Vec::new(), ..leader.plan_n1(&[]).unwrap() };
        leader.0.accept(CommandKind::VolumeTask(leader.planner().start_operation(finished).update));
    }
    let tasks = leader.0.state.volume_tasks();
    assert_eq!((tasks.operations().count(), tasks.operation(active).is_some()), (21, true));
}

#[test]
fn a_queued_step_outlasts_missed_heartbeats_of_its_only_destination() {
    let (mut leader, _) = Leader::with_data_on_n1(["db", "mail"].map(|name| with_volumes(name, &[name])));
    leader.0.set_availability(leader.0.node("n3"), Availability::Paused);
    leader.set_n1(Liveness::Down);
    let id = leader.restore_n1(&[backup("db", &["db"], 0), backup("mail", &["mail"], 0)]);
    leader.0.judge(leader.0.node("n2"), Liveness::Unknown);
    leader.complete(TaskStep::Writing);
    leader.0.judge(leader.0.node("n2"), Liveness::Ready);
    leader.settle();
    assert_eq!(leader.progress(id), "Running: db.1 Succeeded, mail.1 Running");
}

#[test]
fn a_shared_volume_that_a_user_has_restored_is_kept() {
    let specs = [with_volumes("api", &["data", "logs"]), with_volumes("worker", &["data"])];
    let (mut leader, [_, worker]) = Leader::with_data_on_n1(specs);
    leader.set_n1(Liveness::Down);
    leader.restore(worker, leader.0.node("n2")).unwrap();
    leader.complete(TaskStep::Writing);
    leader.restore_n1(&[backup("api", &["data", "logs"], 0)]);
    let task = leader.0.state.volume_tasks().active().next().unwrap();
    assert_eq!(task.work.source().unwrap().volumes, ["logs"]);
}

#[test]
fn a_replica_that_has_started_empty_is_not_reported_as_restored() {
    let (mut leader, _, id) = restoring_app_and_db();
    leader.0.accept(CommandKind::DeleteNode { id: leader.0.node("n1"), expected: None, force: true });
    leader.complete(TaskStep::Writing);
    assert_eq!(leader.progress(id), "Failed: db.1 Succeeded, app.1 Failed");
}

#[test]
fn a_request_that_selects_the_same_backups_follows_the_active_restore() {
    let (mut leader, _) = Leader::with_data_on_n1([with_volumes("db", &["rows"])]);
    leader.set_n1(Liveness::Down);
    let backups = [10, 20]
        .map(|seconds| Snapshot { id: format!("backup-{seconds}"), ..backup("db", &["rows"], seconds) });
    let active = leader.restore_n1(&backups[..1]);
    let (id, node) = (OperationId::from_random(leader.0.bits()), leader.0.node("n1"));
    let (other, planner) = (leader.0.node("n2"), leader.planner());
    let repeat = |seconds, to| {
        let at = Some(EPOCH + Duration::from_secs(seconds));
        let request =
            NodeRestoreRequest { id, fingerprint: 1, node, to, at, from_cluster: "", deployer: None };
        planner.repeated_restore(&request, &backups).map(|known| known.unwrap().id)
    };
    assert_eq!(repeat(15, None), Ok(active));
    for (seconds, to) in [(5, None), (25, None), (15, Some(other))] {
        assert!(repeat(seconds, to).unwrap_err().contains("other options"), "{seconds}");
    }
}

#[test]
fn each_step_of_a_deployer_needs_the_current_permissions() {
    let in_stack = |stack: &str, name: &str| {
        let name = format!("{stack}_{name}");
        ServiceSpec {
            labels: [(STACK_LABEL.to_owned(), stack.to_owned())].into(),
            ..with_volumes(&name, &[&name])
        }
    };
    let mut app = in_stack("shop", "app");
    app.depends_on
        .push(Dependency { service: "shop_db".to_owned(), condition: DependencyCondition::Started });
    let ann = |role, stack: &str| {
        let (name, stacks) = ("ann".to_owned(), [stack.to_owned()].into());
        Arc::new(User { name, role, stacks, privileges: BTreeSet::new(), restricted: role == Role::Viewer })
    };
    for (later, expected) in [
        (ann(Role::Deployer, "shop"), "Running: shop_db.1 Succeeded, shop_app.1 Running"),
        (ann(Role::Deployer, "blog"), "Failed: shop_db.1 Succeeded, shop_app.1 Failed"),
        (ann(Role::Viewer, "shop"), "Failed: shop_db.1 Succeeded, shop_app.1 Failed"),
    ] {
        let (mut leader, _) =
            Leader::with_data_on_n1([in_stack("shop", "db"), app.clone(), in_stack("bank", "db")]);
        let user = ann(Role::Deployer, "shop");
        leader.0.accept(CommandKind::Access(AccessCommand::SetUser { user: user.clone() }));
        leader.set_n1(Liveness::Down);
        let backups = ["shop_db", "shop_app", "bank_db"].map(|name| backup(name, &[name], 0));
        let (id, node, deployer) = (OperationId::from_random(1), leader.0.node("n1"), Some(&user));
        let request =
            NodeRestoreRequest { id, fingerprint: 0, node, to: None, at: None, from_cluster: "", deployer };
        leader.commit(
            leader.planner().start_operation(leader.planner().plan_node_restore(&request, &backups).unwrap()),
        );
        leader.settle();
        let of_operator = NodeRestoreRequest { id: OperationId::from_random(2), deployer: None, ..request };
        assert_eq!(leader.planner().existing_restore(&of_operator), None);
        leader.0.accept(CommandKind::Access(AccessCommand::SetUser { user: later }));
        leader.complete(TaskStep::Writing);
        assert_eq!(leader.progress(id), expected);
    }
}
