//! Examples of scheduling, deadlines and the identity of volumes. See `simulation` for faults.

mod cluster_policy;
mod holders;
mod lost_nodes;
mod moves;
mod origins;
mod restore_points;
mod retirement;
mod stacks;
mod stopping;
mod uncovered_data;

use skein_common::{
    ClusterId, Revision,
    cluster::ClusterConfig,
    instance::{InstanceCause, InstancePhase},
    node::Availability,
    service::{BackupMethod, Mount, MountKind, MountOptions, STACK_LABEL, ServiceSpec},
};
use skein_master_state::{
    Command, CommandKind, FeatureLevel,
    command::Actor,
    storage::volume_tasks::RestoreWork,
    testing::reserving,
    workloads::lifecycle::{StackAction, StackCommand},
};

use super::{
    catalog::{choose, unrestored},
    restore_request::{RestoreError, RestoreRequest},
    *,
};
use crate::testing::{Cluster, EPOCH, Planning as _, replicated};

pub const SLOT: Slot = Slot::Number(1);

pub fn with_volumes(name: &str, volumes: &[&str]) -> ServiceSpec {
    let mount = |name: &&str| Mount {
        kind: MountKind::Volume,
        source: (*name).to_owned(),
        target: format!("/{name}"),
        read_only: false,
        options: MountOptions::default(),
    };
    let mut spec = replicated(name, 1);
    spec.container.mounts = volumes.iter().map(mount).collect();
    spec
}

pub fn set_location(cluster: &mut Cluster) {
    let mut config = ClusterConfig::default();
    config.volume_backups.location = Some("/backup".to_owned());
    cluster.accept(CommandKind::ConfigureCluster { expected: None, config: config.into() });
}

fn snapshot() -> Snapshot {
    let (id, service, volumes) = ("b".to_owned(), "db".to_owned(), vec!["data".to_owned()]);
    Snapshot { id, created_at: EPOCH, service, slot: 1, volumes, ..Snapshot::default() }
}

/// A leader whose agents respond only when the test says so.
struct Leader(Cluster);

impl Leader {
    fn new() -> Self {
        let mut cluster = Cluster::new(3);
        cluster.accept(CommandKind::FormCluster {
            id: ClusterId::from_random(1),
            level: FeatureLevel::NEWEST,
            routed: false,
        });
        set_location(&mut cluster);
        Self(cluster)
    }

    fn planner(&self) -> VolumePlanner {
        let (state, tasks) = (Arc::new(self.0.state.clone()), self.0.state.volume_tasks().clone());
        let (agents, calls) =
            (state.nodes().map(|node| node.id).collect(), tasks.all().map(|task| task.id).collect());
        VolumePlanner { state, tasks, agents, calls, starts: Arc::default(), now: self.0.now }
    }

    /// Returns the tasks that are active once everything waits for an agent.
    fn settle(&mut self) -> Vec<String> {
        loop {
            self.0.settle();
            let (id, planner) = (VolumeTaskId::from_random(self.0.bits()), self.planner());
            let Some(next) = planner.next(id).or_else(|| planner.next_due(id)) else {
                let describe = |task: &Arc<VolumeTask>| format!("{} {}", task.work.name(), task.step.name());
                let mut active: Vec<_> = planner.tasks.active().map(describe).collect();
                active.sort();
                return active;
            };
            self.commit(next);
        }
    }

    /// Unlike `Cluster::accept`, this does not count as a user's change.
    fn commit(&mut self, next: Transition) {
        let command =
            Command::by(Actor::Controller("volumes".to_owned()), CommandKind::VolumeTask(next.update));
        let revision = Revision(self.0.state.revision().0 + 1);
        self.0.state.apply(revision, &Command { at: self.0.now, ..command }).outcome.unwrap();
    }

    /// Advances the active tasks while no container starts or exits, and returns their steps.
    fn steps_without_agents(&mut self) -> Vec<TaskStep> {
        loop {
            self.0.plan_out();
            let planner = self.planner();
            let Some(next) = planner.next(VolumeTaskId::from_random(self.0.bits())) else {
                return planner.tasks.active().map(|task| task.step).collect();
            };
            self.0.accept(CommandKind::VolumeTask(next.update));
        }
    }

    fn respond(&mut self, step: TaskStep) {
        self.respond_with(step, Vec::new());
    }

    fn respond_with(&mut self, step: TaskStep, snapshots: Vec<Snapshot>) {
        let planner = self.planner();
        let task = planner.tasks.active().find(|task| task.step == step).unwrap();
        let done = StepResult::Done { snapshots, warnings: Vec::new(), moved_aside: Vec::new() };
        self.0.accept(CommandKind::VolumeTask(planner.report(task.id, task.version, done).unwrap().update));
    }

    fn complete(&mut self, step: TaskStep) -> Vec<String> {
        self.respond(step);
        self.settle()
    }

    fn deploy(&mut self, spec: ServiceSpec) -> ServiceId {
        let id = self.0.create(spec);
        self.settle();
        id
    }

    fn queue(&mut self, work: VolumeWork, node: NodeId) -> Result<(), String> {
        let next = self.planner().submit(VolumeTaskId::from_random(self.0.bits()), work, node)?;
        self.0.accept(CommandKind::VolumeTask(next.update));
        Ok(())
    }

    fn submit(&mut self, work: VolumeWork, node: NodeId) -> Result<Vec<String>, String> {
        self.queue(work, node).map(|()| self.settle())
    }

    fn restore(&mut self, service: ServiceId, node: NodeId) -> Result<Vec<String>, String> {
        self.queue_restore(service, node).map(|()| self.settle())
    }

    fn queue_restore(&mut self, service: ServiceId, node: NodeId) -> Result<(), String> {
        let (backup, volumes, path) = (Some(snapshot().source()), snapshot().volumes, String::new());
        self.queue(
            VolumeWork::Restore(RestoreWork {
                service,
                slot: SLOT,
                backup,
                volumes,
                path,
                lost: None,
                saves_first: false,
            }),
            node,
        )
    }

    fn runs_on(&self, service: ServiceId) -> Option<NodeId> {
        self.0.live(service)[0].node
    }
}

fn nightly(name: &str, volume: &str) -> ServiceSpec {
    let (cron, timeout) = ("@daily".to_owned(), Some(Duration::from_mins(1)));
    let policy = BackupPolicy { cron, timeout, method: BackupMethod::Stop, ..BackupPolicy::default() };
    ServiceSpec { backup: Some(Box::new(policy)), ..with_volumes(name, &[volume]) }
}

#[test]
fn a_replica_is_stopped_only_between_opening_and_the_deadline() {
    let mut leader = Leader::new();
    let db = leader.deploy(nightly("db", "data"));
    assert!(leader.runs_on(db).is_some());
    assert_eq!(leader.complete(TaskStep::Opening), ["backup saving"]);
    assert!(leader.runs_on(db).is_none());
    leader.0.pass(Duration::from_mins(1));
    assert!(leader.settle().is_empty() && leader.runs_on(db).is_some());
    assert_eq!(
        leader.0.state.volumes().backups_of(db, SLOT).failure.unwrap().reason,
        "timed out after 60s while saving"
    );
}

#[test]
fn the_restore_of_a_path_stops_the_replica_only_if_the_path_exists() {
    for (restored, next) in [(vec![snapshot()], &[][..]), (Vec::new(), &["restore writing"])] {
        let mut leader = Leader::new();
        let service = leader.deploy(with_volumes("db", &["data"]));
        let (before, node) = (leader.0.live(service), leader.runs_on(service).unwrap());
        let (backup, volumes, path) = (Some(snapshot().source()), snapshot().volumes, "photo".to_owned());
        let work = RestoreWork { service, slot: SLOT, backup, volumes, path, lost: None, saves_first: false };
        assert_eq!(leader.submit(VolumeWork::Restore(work), node).unwrap(), ["restore copying"]);
        leader.respond_with(TaskStep::Copying, restored);
        assert_eq!(leader.settle(), next);
        assert_eq!(leader.0.live(service) == before, next.is_empty());
    }
}

#[test]
fn a_backup_does_not_stop_a_paused_container() {
    let mut leader = Leader::new();
    let db = leader.deploy(nightly("db", "data"));
    let id = leader.0.live(db)[0].id;
    leader.0.report_change(id, |own| {
        (own.readiness, own.reported_cause) = (own.readiness.with(false), Some(InstanceCause::Paused));
    });
    assert!(leader.complete(TaskStep::Opening).is_empty());
    assert_eq!(leader.0.live(db)[0].id, id);
}

#[test]
fn a_backup_does_not_stop_a_replica_on_a_paused_node() {
    let mut leader = Leader::new();
    let db = leader.deploy(nightly("db", "data"));
    let origin = leader.runs_on(db).unwrap();
    leader.0.set_availability(origin, Availability::Paused);
    assert!(leader.complete(TaskStep::Opening).is_empty());
    assert_eq!(leader.runs_on(db), Some(origin));
}

#[test]
fn a_replica_keeps_its_capacity_during_its_backup() {
    let mut leader = Leader::new();
    let db = leader.deploy(reserving(nightly("db", "data"), 3_000, 0));
    let origin = leader.runs_on(db);
    leader.deploy(reserving(replicated("worker", 3), 3_000, 0));
    assert_eq!(leader.complete(TaskStep::Opening), ["backup saving"]);
    leader.complete(TaskStep::Saving);
    assert_eq!(leader.runs_on(db), origin);
}

#[test]
fn one_task_creates_the_repository_and_none_delays_a_restore() {
    let mut leader = Leader::new();
    let db = leader.deploy(nightly("db", "data"));
    let origin = leader.runs_on(db).unwrap();
    leader.deploy(nightly("slow", "logs"));
    assert_eq!(leader.settle(), ["backup opening", "backup queued"]);
    leader.complete(TaskStep::Opening);
    leader.complete(TaskStep::Saving);
    leader.complete(TaskStep::Opening);
    leader
        .submit(
            VolumeWork::Backup { service: db, slot: SLOT, fresh_start: false, omits_host_paths: false },
            origin,
        )
        .unwrap();
    assert_eq!(leader.restore(db, origin).unwrap(), ["backup saving", "prune deleting", "restore writing"]);
    assert!(leader.restore(db, origin).unwrap_err().contains("skein volume cancel"));
}

#[test]
fn a_restore_moves_the_volume_for_current_and_future_services() {
    let mut leader = Leader::new();
    let (old, new) = (leader.0.node("n1"), leader.0.node("n2"));
    let (backup, volumes, service) = (snapshot().source(), snapshot().volumes, "db".to_owned());
    leader
        .submit(VolumeWork::Extract { backup, volumes, service, slot: 1, path: String::new() }, old)
        .unwrap();
    leader.complete(TaskStep::Writing);
    let specs = [
        with_volumes("db", &["data"]),
        with_volumes("web", &["data"]),
        with_volumes("both", &["data", "logs"]),
    ];
    let ids = specs.clone().map(|spec| leader.deploy(spec));
    assert_eq!(ids.map(|id| leader.runs_on(id)), [Some(old); 3], "restored before the first start");
    leader.restore(ids[0], new).unwrap();
    leader.complete(TaskStep::Writing);
    assert_eq!(ids.map(|id| leader.runs_on(id)), [Some(new), Some(new), None]);
    ids.into_iter().for_each(|id| drop(leader.0.accept(CommandKind::DeleteService { id, expected: None })));
    leader.settle();
    let ids = specs.map(|spec| leader.deploy(spec));
    assert_eq!(ids.map(|id| leader.runs_on(id)), [Some(new), Some(new), None]);
    assert_eq!(unrestored(&leader.0.state, (ids[0], SLOT), &[snapshot()]), None);
}

#[test]
fn a_restore_never_overwrites_another_replica() {
    let mut leader = Leader::new();
    let db = leader.deploy(ServiceSpec { mode: replicated("db", 2).mode, ..with_volumes("db", &["data"]) });
    let refused =
        leader.restore(db, leader.0.state.volumes().pinned_node(db, Slot::Number(2)).unwrap()).unwrap_err();
    assert!(refused.starts_with("db.2 keeps its data"), "{refused}");
}

#[test]
fn a_restore_in_place_waits_for_a_reboot_and_keeps_the_link_to_its_backups() {
    let mut leader = Leader::new();
    let db = leader.deploy(with_volumes("db", &["data"]));
    let origin = leader.runs_on(db).unwrap();
    leader.restore(db, origin).unwrap();
    leader.complete(TaskStep::Writing);
    leader.restore(db, origin).unwrap();
    leader.0.judge(origin, Liveness::Down);
    assert_eq!(leader.settle(), ["restore writing"]);
    leader.0.pass(REBOOT);
    assert!(leader.settle().is_empty() && leader.0.state.volumes().lacks_data(db, SLOT));
    let accepted = leader.planner().accept_data((db, SLOT)).unwrap();
    leader.0.accept(CommandKind::VolumeTask(accepted.update));
    assert_eq!(leader.0.state.volumes().backups_of(db, SLOT).last, Some(EPOCH));
}

#[test]
fn a_restore_respects_placement_constraints() {
    let mut leader = Leader::new();
    let mut spec = with_volumes("db", &["data"]);
    spec.placement.constraints.push("node.hostname != n1".parse().unwrap());
    let db = leader.deploy(spec);
    let refused = leader.restore(db, leader.0.node("n1")).unwrap_err();
    assert!(refused.starts_with("the placement constraints of db.1 exclude n1"), "{refused}");
}

fn dumping() -> ServiceSpec {
    let method = BackupMethod::Dump { dump: vec!["dump".to_owned()], load: vec!["load".to_owned()] };
    let policy = BackupPolicy { method, ..BackupPolicy::default() };
    ServiceSpec { backup: Some(Box::new(policy)), ..with_volumes("db", &["data"]) }
}

fn dump_restore(service: ServiceId) -> VolumeWork {
    let backup = Some(Snapshot { volumes: Vec::new(), ..snapshot() }.source());
    let (volumes, path) = (snapshot().volumes, String::new());
    VolumeWork::Restore(RestoreWork {
        service,
        slot: SLOT,
        backup,
        volumes,
        path,
        lost: None,
        saves_first: false,
    })
}

#[test]
fn a_dump_is_not_left_waiting_for_a_stopped_service() {
    let (mut leader, mut spec) = (Leader::new(), dumping());
    spec.labels.insert(STACK_LABEL.to_owned(), "shop".to_owned());
    let service = leader.deploy(spec);
    let node = leader.runs_on(service).unwrap();
    leader.0.accept(CommandKind::ControlStack(Arc::new(StackCommand::new("shop", StackAction::Stop))));
    let refused = leader.submit(dump_restore(service), node).unwrap_err();
    assert!(refused.ends_with("start its service first"), "{refused}");
}

#[test]
fn backups_are_verified_daily() {
    let mut leader = Leader::new();
    let db = leader.deploy(with_volumes("db", &["data"]));
    leader.restore(db, leader.runs_on(db).unwrap()).unwrap();
    leader.complete(TaskStep::Writing);
    for _ in 0..3 {
        leader.0.pass(Duration::from_hours(1));
        assert_eq!(leader.settle(), ["verify verifying"]);
        leader.complete(TaskStep::Verifying);
        leader.0.pass(Duration::from_hours(23));
        assert!(leader.settle().is_empty());
    }
    assert_eq!(leader.planner().tasks.all().count(), 2, "only the latest verification is kept");
}

#[test]
fn a_backup_belongs_to_its_cluster_and_stack() {
    let mut leader = Leader::new();
    let db = leader.deploy(with_volumes("db", &["data"]));
    let (state, foreign) = (&leader.0.state, Snapshot { cluster: "other".to_owned(), ..snapshot() });
    assert!(snapshot().is_local(state) && !foreign.is_local(state));
    assert!(!Snapshot { stack: "bank".to_owned(), ..foreign.clone() }.is_of_replica(state, (db, SLOT)));
    assert!(unrestored(state, (db, SLOT), &[foreign]).unwrap().contains("db.1 --from-cluster other"));
    let untagged = Snapshot { service: "bank_db".to_owned(), ..snapshot() };
    assert_eq!(["bank", "ban", "shop"].map(|stack| untagged.is_of_stack(state, stack)), [true, false, false]);
}

#[test]
fn a_backup_is_chosen_by_time_or_id() {
    let backup =
        |id: &str, ms| Snapshot { id: id.to_owned(), created_at: Timestamp::from_unix_ms(ms), ..snapshot() };
    let backups = [backup("abc", 30), backup("abd", 20), backup("x", 10)];
    let chosen =
        |id, at: Option<u64>| choose(backups.iter(), id, at.map(Timestamp::from_unix_ms)).map(|one| &*one.id);
    assert_eq!(chosen("", None), Some("abc"));
    assert_eq!(chosen("", Some(29)), Some("abd"));
    assert_eq!(chosen("", Some(9)), None);
    assert_eq!(chosen("x", None), Some("x"));
    assert_eq!(chosen("ab", None), None, "the prefix is ambiguous");
}

fn from_the_future() -> Snapshot {
    Snapshot { id: "future".to_owned(), created_at: EPOCH + Duration::from_hours(720), ..snapshot() }
}

#[test]
fn a_backup_from_the_future_is_restored_only_on_request() {
    let (leader, backups) = (Leader::new(), [from_the_future(), snapshot()]);
    let select = |request: RestoreRequest<'_>, backups| {
        request.select(&leader.0.state, "db.1".to_owned(), backups, true).map(|backup| backup.id)
    };
    let implied = select(RestoreRequest::default(), &backups);
    assert!(matches!(&implied, Err(RestoreError::Rejected(why)) if why.contains("--at 0s")), "{implied:?}");
    assert_eq!(
        select(RestoreRequest { at: Some(leader.0.now), ..Default::default() }, &backups).unwrap(),
        "b"
    );
    assert_eq!(select(RestoreRequest { backup_id: "fu", ..Default::default() }, &backups).unwrap(), "future");
    assert_eq!(select(RestoreRequest::default(), &backups[..1]).unwrap(), "future", "there is no other");
}

#[test]
fn a_failover_ignores_a_backup_from_the_future() {
    let (mut leader, mut spec) = (Leader::new(), with_volumes("db", &["data"]));
    let rule = skein_common::service::NodeLossRestore {
        after: Duration::from_mins(10),
        max_age: Some(Duration::from_hours(1)),
    };
    spec.backup = Some(Box::new(BackupPolicy {
        cron: "@hourly".to_owned(),
        on_node_loss: Some(rule),
        ..BackupPolicy::default()
    }));
    let service = leader.deploy(spec);
    leader.complete(TaskStep::Opening);
    leader.complete(TaskStep::Saving);
    let (volumes, path) = (Vec::new(), String::new());
    let work =
        RestoreWork { service, slot: SLOT, backup: None, volumes, path, lost: None, saves_first: false };
    leader.submit(VolumeWork::Restore(work), leader.runs_on(service).unwrap()).unwrap();
    let planner = leader.planner();
    let task = planner.tasks.active().find(|task| task.step == TaskStep::Opening).unwrap();
    let done = StepResult::Done {
        snapshots: vec![from_the_future(), snapshot()],
        warnings: Vec::new(),
        moved_aside: Vec::new(),
    };
    let next = planner.report(task.id, task.version, done).unwrap().update.task.unwrap();
    assert!(
        matches!(&next.work, VolumeWork::Restore(work) if work.backup == Some(snapshot().source())),
        "{next:?}"
    );
}

#[test]
fn an_older_instance_proves_nothing_after_a_wrong_clock_or_a_rollback() {
    let mut leader = Leader::new();
    let db = leader.deploy(with_volumes("db", &["data"]));
    let node = leader.runs_on(db).unwrap();
    let name = leader.0.state.node_name(node);
    let is_suspended = |leader: &Leader, created_at| {
        unrestored(&leader.0.state, (db, SLOT), &[Snapshot { node: name.clone(), created_at, ..snapshot() }])
            .is_some()
    };
    let taken_at = leader.0.now + Duration::from_mins(1);
    assert!(!is_suspended(&leader, taken_at) && is_suspended(&leader, from_the_future().created_at));
    leader.0.pass(Duration::from_mins(2));
    let drawn_from = leader.0.state.node(node).unwrap().modified_revision;
    let reset = skein_master_state::command::RecoveryCommand::ResetIncarnation { node, drawn_from };
    leader.0.accept(CommandKind::Recovery(reset));
    assert!(is_suspended(&leader, taken_at));
}

#[test]
fn volumes_are_saved_or_replaced_only_after_every_writer_has_exited() {
    for (is_restore, next_step) in [(false, TaskStep::Saving), (true, TaskStep::Writing)] {
        let mut leader = Leader::new();
        let services =
            [nightly("db", "data"), with_volumes("web", &["data"])].map(|spec| leader.deploy(spec));
        let writers = services.map(|service| leader.0.live(service)[0].id);
        if is_restore {
            leader.queue_restore(services[0], leader.runs_on(services[0]).unwrap()).unwrap();
        } else {
            leader.respond(TaskStep::Opening);
        }
        for writer in writers {
            assert_eq!(leader.steps_without_agents(), [TaskStep::Stopping], "{next_step:?}");
            leader.0.report(writer, InstancePhase::Stopped);
        }
        assert_eq!(leader.steps_without_agents(), [next_step]);
    }
}

#[test]
fn a_late_response_does_not_complete_the_next_step() {
    let mut leader = Leader::new();
    leader.deploy(nightly("db", "data"));
    let opening = leader.planner().tasks.active().next().unwrap().clone();
    assert_eq!(leader.complete(TaskStep::Opening), ["backup saving"]);
    let done = StepResult::Done { snapshots: Vec::new(), warnings: Vec::new(), moved_aside: Vec::new() };
    assert_eq!(leader.planner().report(opening.id, opening.version, done), None);
}

#[test]
fn canceling_a_queued_backup_does_not_release_a_replica_that_is_being_restored() {
    let mut leader = Leader::new();
    let service = leader.deploy(with_volumes("db", &["data"]));
    let origin = leader.runs_on(service).unwrap();
    leader.restore(service, origin).unwrap();
    leader
        .queue(
            VolumeWork::Backup { service, slot: SLOT, fresh_start: false, omits_host_paths: false },
            origin,
        )
        .unwrap();
    let planner = leader.planner();
    let backup = planner.tasks.active().find(|task| task.step == TaskStep::Queued).unwrap();
    leader.0.accept(CommandKind::VolumeTask(planner.cancel(backup.id, "by a user").unwrap().update));
    assert_eq!((leader.settle(), leader.runs_on(service)), (vec!["restore writing".to_owned()], None));
}

#[test]
fn only_a_complete_restore_stops_a_replica_that_has_not_used_the_volume_yet() {
    let mut leader = Leader::new();
    let service = leader.deploy(with_volumes("db", &["data"]));
    let origin = leader.runs_on(service).unwrap();
    leader.0.set_availability(origin, Availability::Paused);
    let pending = leader.deploy(with_volumes("web", &["data"]));
    for (path, expected) in [("", vec![(pending, SLOT)]), ("data/file", vec![])] {
        let (volumes, path) = (snapshot().volumes, path.to_owned());
        let work =
            RestoreWork { service, slot: SLOT, backup: None, volumes, path, lost: None, saves_first: false };
        assert_eq!(sharers(&leader.0.state, &work, origin), expected, "{work:?}");
    }
}

#[test]
fn a_replica_stops_for_a_dump_only_if_it_moves() {
    for (target, step) in [("n1", TaskStep::Loading), ("n2", TaskStep::Stopping)] {
        let mut leader = Leader::new();
        let others = ["n2", "n3"].map(|name| leader.0.node(name));
        others.into_iter().for_each(|node| leader.0.set_availability(node, Availability::Paused));
        let service = leader.deploy(dumping());
        others.into_iter().for_each(|node| leader.0.set_availability(node, Availability::Active));
        leader.queue(dump_restore(service), leader.0.node(target)).unwrap();
        assert!(leader.steps_without_agents().contains(&step), "{target}");
    }
}
