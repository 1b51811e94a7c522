//! Tests of the worker with the in-memory engine and a clock that the test advances.

use std::{path::Path, time::Duration};

use skein_agent_core::HeldInstances;
use skein_common::{
    InstanceId, NodeId, ServiceId,
    instance::{
        DesiredState, InstancePhase, ReportedStatus,
        assignment::{Assignment, AssignmentContent, AssignmentUpdate, ReportedFacts},
    },
    service::{ContainerSpec, Generation, ResourceRequirements, RestartPolicy},
};
use tokio::task::JoinHandle;

use super::{
    checkpoint::{self, LoadedCheckpoint},
    *,
};
use crate::{
    connection::LeaderSessionStatus,
    runtime::fake::{FakeRuntime, Faults},
};

const SOON: Duration = Duration::from_secs(3600);

fn cluster() -> ClusterId {
    ClusterId::from_random(1)
}

fn id(number: u64) -> InstanceId {
    InstanceId::from_random(number)
}

fn assignment(number: u64, desired: DesiredState) -> Assignment {
    Assignment {
        instance: id(number),
        service: ServiceId::from_random(9),
        depends_on: Vec::new(),
        service_name: "web".to_owned(),
        stack: String::new(),
        slot: 1,
        generation: Generation(1),
        desired,
        container: ContainerSpec { stop_grace: Duration::from_secs(2), ..ContainerSpec::new("web:1") },
        resources: ResourceRequirements::default(),
        restart: RestartPolicy::default(),
        ports: Vec::new(),
        network: Default::default(),
        awaited_ports: None,
        must_listen: false,
        route_ports: Vec::new(),
        anonymous_volumes: [].into(),
        declared_ports: Vec::new(),
        priority: None,
        is_named: false,
        resizable: false,
        may_sleep: false,
        lineage: None,
        never_starts: false,
        awaits_creation: false,
        container_name: None,
        fenced: false,
        replaceable: false,
        expected_volumes: Vec::new(),
        exclusive_sources: Vec::new(),
        devices: Vec::new(),
        attempt: 1,
        known: ReportedFacts::default(),
    }
}

struct WorkerFixture {
    handle: WorkerHandle,
    stop: CancellationToken,
    task: JoinHandle<()>,
    generation: u64,
    connection: watch::Sender<LeaderSessionStatus>,
}

fn with_leader() -> LeaderSessionStatus {
    LeaderSessionStatus {
        leader: Some("m1:7070".to_owned()),
        term: 5,
        sessions: 1,
        ..LeaderSessionStatus::default()
    }
}

impl WorkerFixture {
    fn start(
        engine: &FakeRuntime,
        identity: PersistentIdentity,
        checkpoint: Option<AgentCheckpoint>,
    ) -> Self {
        let files =
            MountedFiles::new(None, None, identity.node, watch::channel(LeaderSessionStatus::default()).1);
        let connection = watch::Sender::new(with_leader());
        let puller =
            ImagePuller::new(Default::default(), None, NodeId::from_random(1), connection.subscribe());
        let warnings = watch::Sender::default().subscribe();
        let archive = crate::log_archive::LogArchive::open(None, "n1", Default::default());
        let around = WorkerInputs { files, puller, archive, connection: connection.subscribe(), warnings };
        let (worker, handle) = Worker::new(Arc::new(engine.clone()), identity, checkpoint, around);
        let stop = CancellationToken::new();
        let task = tokio::spawn(worker.run(stop.clone()));
        Self { handle, stop, task, generation: 0, connection }
    }

    async fn joined(engine: &FakeRuntime) -> Self {
        let running = Self::start(engine, PersistentIdentity::in_memory(NodeId::from_random(3)), None);
        running.handle.join(cluster(), 5).await.unwrap();
        running
    }

    async fn set(&mut self, assignments: Vec<Assignment>) {
        self.generation += 1;
        let content = AssignmentContent::Full(assignments);
        let update = AssignmentUpdate { term: 5, generation: self.generation, content };
        assert_eq!(self.handle.assign(update).await, Some(UpdateOutcome::Accepted));
    }

    async fn wait(&self, what: impl Fn(&HeldInstances) -> bool) -> HeldInstances {
        let mut holdings = self.handle.holdings();
        let found = time::timeout(SOON, holdings.wait_for(|holdings| what(holdings))).await;
        match found {
            Ok(found) => found.unwrap().clone(),
            Err(_) => panic!("never came; held: {:?}", self.handle.holdings().borrow().news),
        }
    }

    async fn wait_progress(&self, number: u64, attempt: u32, phase: InstancePhase) {
        self.wait(|holdings| progress(holdings, number) == Some((attempt, phase))).await;
    }

    async fn end(self) {
        self.stop.cancel();
        self.task.await.unwrap();
    }
}

fn progress(holdings: &HeldInstances, number: u64) -> Option<(u32, InstancePhase)> {
    match holdings.news.get(&id(number))? {
        ReportedStatus::Observed(observed) => Some((observed.progress.attempt, observed.progress.phase)),
        ReportedStatus::Gone => None,
    }
}

fn is_gone(holdings: &HeldInstances, number: u64) -> bool {
    holdings.news.get(&id(number)) == Some(&ReportedStatus::Gone)
}

#[tokio::test(start_paused = true)]
async fn rejected_instance_is_retried_only_without_a_leader() {
    for is_alone in [true, false] {
        let engine = FakeRuntime::new();
        let taken = || Some("port is already allocated".to_owned());
        engine.set_faults(|faults| faults.reject_create = taken());
        let mut running = WorkerFixture::joined(&engine).await;
        if is_alone {
            running.connection.send_replace(LeaderSessionStatus::default());
        }
        running.set(vec![assignment(1, DesiredState::Run)]).await;
        let says = |holdings: &HeldInstances| match holdings.news.get(&id(1)) {
            Some(ReportedStatus::Observed(observed)) => Some(observed.message.clone()),
            Some(ReportedStatus::Gone) | None => None,
        };
        running.wait(|holdings| says(holdings) == taken()).await;
        engine.set_faults(|faults| faults.reject_create = None);
        let then = if is_alone { InstancePhase::Ready } else { InstancePhase::Rejected };
        running.wait_progress(1, 1, then).await;
        running.end().await;
    }
}

#[tokio::test(start_paused = true)]
async fn assigned_instances_start_without_delay() {
    let engine = FakeRuntime::new();
    let mut running = WorkerFixture::joined(&engine).await;
    let began = Instant::now();
    running.set((1..=50).map(|number| assignment(number, DesiredState::Run)).collect()).await;
    running.wait(|holdings| (1..=50).all(|n| progress(holdings, n) == Some((1, InstancePhase::Ready)))).await;
    assert_eq!(began.elapsed(), Duration::ZERO, "no timer is in the way");
    let calls = engine.calls();
    assert_eq!((calls.create, calls.start, calls.pull), (50, 50, 0));
    running.set(Vec::new()).await;
    running.wait(|holdings| holdings.news.is_empty()).await;
    assert_eq!(engine.containers(), []);
    running.end().await;
}

#[tokio::test(start_paused = true)]
async fn only_a_grace_period_of_zero_ends_a_stop_that_is_in_progress() {
    let engine = FakeRuntime::new();
    engine.set_faults(|faults| faults.latency.stop = SOON);
    let mut running = WorkerFixture::joined(&engine).await;
    let stopping = |number, seconds| {
        let mut one = assignment(number, DesiredState::Stop);
        one.container.stop_grace = Duration::from_secs(seconds);
        one
    };
    running.set(vec![assignment(1, DesiredState::Run), assignment(2, DesiredState::Run)]).await;
    running.wait(|holdings| (1..=2).all(|n| progress(holdings, n) == Some((1, InstancePhase::Ready)))).await;
    let began = Instant::now();
    running.set(vec![stopping(1, 600), stopping(2, 600)]).await;
    time::sleep(Duration::from_secs(60)).await;
    running.set(vec![stopping(1, 0), stopping(2, 1)]).await;
    running.wait_progress(1, 1, InstancePhase::Stopped).await;
    assert_eq!(began.elapsed(), Duration::from_secs(60));
    running.wait_progress(2, 1, InstancePhase::Stopped).await;
    assert_eq!(began.elapsed(), Duration::from_secs(600));
    running.end().await;
}

#[tokio::test(start_paused = true)]
async fn exited_container_restarts_immediately_then_backs_off() {
    let engine = FakeRuntime::new();
    let mut running = WorkerFixture::joined(&engine).await;
    running.set(vec![assignment(1, DesiredState::Run)]).await;
    running.wait_progress(1, 1, InstancePhase::Ready).await;
    let began = Instant::now();
    assert!(engine.exit(id(1), 137));
    running.wait_progress(1, 2, InstancePhase::Ready).await;
    assert_eq!(began.elapsed(), Duration::ZERO);
    assert!(engine.exit(id(1), 137));
    running.wait_progress(1, 3, InstancePhase::Ready).await;
    assert!(began.elapsed() >= Duration::from_millis(750), "and then backs off");
    engine.remove_externally(id(1));
    running.wait_progress(1, 4, InstancePhase::Ready).await;
    running.end().await;
}

#[tokio::test(start_paused = true)]
async fn worker_recovers_from_a_hung_or_unavailable_engine() {
    for away in [
        |faults: &mut Faults| faults.hang = true,
        |faults: &mut Faults| faults.unavailable = Some("connection refused".to_owned()),
    ] {
        let engine = FakeRuntime::new();
        let mut running = WorkerFixture::joined(&engine).await;
        running.set(vec![assignment(1, DesiredState::Run)]).await;
        running.wait_progress(1, 1, InstancePhase::Ready).await;
        engine.set_faults(away);
        running.set(vec![assignment(1, DesiredState::Run), assignment(2, DesiredState::Run)]).await;
        running.wait(|holdings| progress(holdings, 2).is_some()).await;
        time::advance(Duration::from_secs(300)).await;
        engine.set_faults(|faults| *faults = Faults::default());
        running.wait_progress(2, 1, InstancePhase::Ready).await;
        running.wait_progress(1, 1, InstancePhase::Ready).await;
        running.end().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_latest_image_that_was_built_on_the_node_is_replaced_only_on_request() {
    use skein_common::service::PullPolicy;

    for (pull, is_published, pulls) in
        [(PullPolicy::ByTag, false, 0), (PullPolicy::ByTag, true, 1), (PullPolicy::Always, false, 1)]
    {
        let engine = FakeRuntime::new();
        engine.set_faults(|faults| faults.registry_digest = is_published.then(|| "sha256:1".to_owned()));
        let mut running = WorkerFixture::joined(&engine).await;
        let mut own = assignment(1, DesiredState::Run);
        (own.container.image, own.container.pull) = ("web".to_owned(), pull);
        running.set(vec![own]).await;
        running.wait_progress(1, 1, InstancePhase::Ready).await;
        assert_eq!(engine.calls().pull, pulls);
        running.end().await;
    }
}

#[tokio::test(start_paused = true)]
async fn failed_pull_is_reported_and_retried() {
    let engine = FakeRuntime::new();
    engine.remove_image("web:1");
    engine.set_faults(|faults| faults.pull = Some("no such host".to_owned()));
    let mut running = WorkerFixture::joined(&engine).await;
    running.set(vec![assignment(1, DesiredState::Run)]).await;
    running
        .wait(|holdings| match holdings.news.get(&id(1)) {
            Some(ReportedStatus::Observed(observed)) => {
                observed.progress.phase == InstancePhase::Pulling && observed.message.contains("no such host")
            }
            _ => false,
        })
        .await;
    engine.set_faults(|faults| faults.pull = None);
    running.wait_progress(1, 1, InstancePhase::Ready).await;
    running.end().await;
}

#[tokio::test(start_paused = true)]
async fn removal_is_reported_after_containers_are_deleted() {
    let engine = FakeRuntime::new();
    let mut running = WorkerFixture::joined(&engine).await;
    running.set(vec![assignment(1, DesiredState::Run)]).await;
    running.wait_progress(1, 1, InstancePhase::Ready).await;
    running.set(vec![assignment(1, DesiredState::Stop)]).await;
    running.wait_progress(1, 1, InstancePhase::Stopped).await;
    assert_eq!(engine.containers().len(), 1);
    running.set(vec![assignment(1, DesiredState::Remove)]).await;
    running.wait(|holdings| is_gone(holdings, 1)).await;
    assert_eq!(engine.containers(), []);
    running.end().await;
}

#[tokio::test(start_paused = true)]
async fn lower_terms_and_other_clusters_are_rejected() {
    let engine = FakeRuntime::new();
    let running = WorkerFixture::joined(&engine).await;
    let lower = running.handle.join(cluster(), 4).await;
    assert!(matches!(lower, Err(JoinError::LowerTerm { obeyed: 5, offered: 4 })));
    let other = running.handle.join(ClusterId::from_random(2), 9).await;
    assert!(matches!(other, Err(JoinError::OtherCluster { .. })));
    assert_eq!(running.handle.term(), 5);
    running.end().await;
}

fn checkpoint_of(folder: &Path) -> AgentCheckpoint {
    match checkpoint::load(folder).unwrap() {
        LoadedCheckpoint::Found(checkpoint) => *checkpoint,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_restarted_agent_adopts_and_restarts_without_masters() {
    let folder = tempfile::tempdir().unwrap();
    let engine = FakeRuntime::new();
    let mut first = WorkerFixture::start(&engine, PersistentIdentity::open(folder.path(), 3).unwrap(), None);
    first.handle.join(cluster(), 5).await.unwrap();
    assert_eq!(checkpoint_of(folder.path()).assignments.term(), 5, "on disk before it is obeyed");
    first.set(vec![assignment(1, DesiredState::Run), assignment(2, DesiredState::Stop)]).await;
    first.wait_progress(1, 1, InstancePhase::Ready).await;
    first.wait_progress(2, 1, InstancePhase::Stopped).await;
    let known = checkpoint_of(folder.path());
    assert!(known.records[&id(2)].phase().is_terminal(), "an end is on disk before it is told");
    first.end().await;
    assert_eq!(engine.running(), 1, "the agent's end is not the containers' end");

    let calls = engine.calls();
    let checkpoint = checkpoint_of(folder.path());
    let second =
        WorkerFixture::start(&engine, PersistentIdentity::open(folder.path(), 4).unwrap(), Some(checkpoint));
    second.wait_progress(1, 1, InstancePhase::Ready).await;
    assert!(second.handle.holdings().borrow().complete);
    engine.exit(id(1), 1);
    second.wait_progress(1, 2, InstancePhase::Ready).await;
    assert_eq!(engine.calls().create, calls.create + 1);
    assert_eq!(second.handle.term(), 5);
    second.end().await;
}

#[tokio::test]
async fn reports_wait_for_the_container_list_without_a_checkpoint() {
    let folder = tempfile::tempdir().unwrap();
    let engine = FakeRuntime::new();
    let mut first = WorkerFixture::start(&engine, PersistentIdentity::open(folder.path(), 3).unwrap(), None);
    first.handle.join(cluster(), 5).await.unwrap();
    first.set(vec![assignment(1, DesiredState::Run)]).await;
    first.wait_progress(1, 1, InstancePhase::Ready).await;
    first.end().await;

    engine.set_faults(|faults| faults.unavailable = Some("starting".to_owned()));
    let second = WorkerFixture::start(&engine, PersistentIdentity::open(folder.path(), 3).unwrap(), None);
    assert!(!second.handle.holdings().borrow().complete);
    engine.set_faults(|faults| faults.unavailable = None);
    let held = second.wait(|holdings| holdings.complete).await;
    assert_eq!(progress(&held, 1), Some((1, InstancePhase::Running)), "adopted; it may have probes");
    assert_eq!(engine.running(), 1);
    second.end().await;
}

#[tokio::test]
async fn checkpoint_write_failures_do_not_block_the_worker() {
    let folder = tempfile::tempdir().unwrap();
    let engine = FakeRuntime::new();
    let mut running =
        WorkerFixture::start(&engine, PersistentIdentity::open(folder.path(), 3).unwrap(), None);
    running.handle.join(cluster(), 5).await.unwrap();
    running.set(vec![assignment(1, DesiredState::Run), assignment(2, DesiredState::Run)]).await;
    running.wait_progress(1, 1, InstancePhase::Ready).await;
    std::fs::remove_dir_all(folder.path()).unwrap();
    running.set(vec![assignment(1, DesiredState::Stop), assignment(2, DesiredState::Run)]).await;
    running.wait_progress(1, 1, InstancePhase::Stopped).await;
    running.set(vec![assignment(1, DesiredState::Stop), assignment(2, DesiredState::Stop)]).await;
    running.wait_progress(2, 1, InstancePhase::Stopped).await;
    running.handle.join(cluster(), 6).await.unwrap();
    running.end().await;
}

/// Otherwise an agent that lost the new attempt would run the earlier one, which the masters consider terminated.
#[test]
fn new_attempt_is_reported_only_after_it_is_persisted() {
    use skein_agent_core::{ContainerList, FinishedAction, ObservationSequence, RuntimeError};
    let (clock, mut state) = (Clock::start(), NodeState::default());
    let content = AssignmentContent::Full(vec![assignment(1, DesiredState::Run)]);
    state.begin_session(5).unwrap();
    state.assign(AssignmentUpdate { term: 5, generation: 1, content });
    state.observe_containers(ContainerList {
        at: ObservationSequence(1),
        only: None,
        containers: Vec::new(),
    });
    let mut publisher = InstancePublisher::default();
    let plan = state.reconcile(clock.now());
    assert!(!publisher.hold_back(&state, &plan.changed, 1), "the first attempt waits for no disk");
    publisher.publish(&state, &plan.changed, 0);
    let told = |publisher: &InstancePublisher| progress(&publisher.holdings.borrow(), 1);
    assert_eq!(told(&publisher), Some((1, InstancePhase::Assigned)));

    let action = plan.actions[0].clone();
    let outcome = Err(RuntimeError::Failed("no space left".to_owned()));
    state.finish(FinishedAction { action, at: ObservationSequence(2), outcome, look: None }, clock.now());
    let plan = state.reconcile(clock.now());
    assert!(publisher.hold_back(&state, &plan.changed, 2));
    publisher.publish(&state, &plan.changed, 1);
    assert_eq!(told(&publisher).unwrap().0, 1);
    publisher.publish(&state, &[], 2);
    assert_eq!(told(&publisher).unwrap().0, 2);
}

#[tokio::test(start_paused = true)]
async fn queued_start_is_dropped_when_its_instance_is_withdrawn() {
    let engine = FakeRuntime::new();
    engine.set_faults(|faults| faults.latency.start = Duration::from_secs(2));
    let mut running = WorkerFixture::joined(&engine).await;
    engine.set_faults(|faults| faults.latency.create = Duration::from_millis(1));
    running.set((1..=12).map(|number| assignment(number, DesiredState::Run)).collect()).await;
    running
        .wait(|held| (1..=12).all(|number| progress(held, number) == Some((1, InstancePhase::Starting))))
        .await;
    time::sleep(Duration::from_secs(1)).await;
    running.set(Vec::new()).await;
    running.wait(|held| held.news.is_empty()).await;
    assert_eq!(engine.calls().start, 8, "only those that the engine had already received");
    running.end().await;
}
