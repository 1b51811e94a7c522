//! A mock master that the test scripts message by message, over real gRPC.
//!
//! Invariant: every wait is bounded. It either returns the expected message or panics and shows the message that
//! arrived instead.

use std::{
    collections::BTreeMap,
    future::Future,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use prost::Message as _;
use skein_agent::{
    agent::{Agent, AgentConfig, AgentHandle},
    runtime::{ContainerRuntime, fake::FakeRuntime},
};
use skein_agent_core::HeldInstances;
use skein_common::{
    ClusterId, InstanceId, Resources, ServiceId,
    instance::{
        DesiredState, InstancePhase, InstanceReport, ReportedStatus,
        assignment::{Assignment, AssignmentContent, AssignmentUpdate, ReportedFacts},
    },
    node::Platform,
    service::{ContainerSpec, Generation, ResourceRequirements, RestartPolicy},
};
use skein_proto::{
    ProtocolRange,
    convert::{Hello, duration_to_wire},
    routing::PackedChanges,
    v1::{
        self,
        agent_service_server::{AgentService, AgentServiceServer},
        join_service_server::JoinServiceServer,
        session_request, session_response,
    },
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpListener,
    sync::mpsc,
    task::JoinHandle,
    time,
};
use tokio_stream::{
    Stream,
    wrappers::{ReceiverStream, TcpListenerStream},
};
use tonic::{
    Request, Response, Status, Streaming,
    transport::{Server, server::Connected},
};

use super::{keys::MockKeyRegistry, ports::ReservedPort};

/// Far longer than any message takes.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The heartbeat interval for tests that are not about heartbeats.
pub const CALM: Duration = Duration::from_secs(20);

/// The content of every config and secret.
pub const CONTENT: &[u8] = b"fourteen bytes";

pub async fn within<T>(what: &str, future: impl Future<Output = T>) -> T {
    match time::timeout(TEST_TIMEOUT, future).await {
        Ok(value) => value,
        Err(_) => panic!("waited in vain for {what}"),
    }
}

pub struct MockMasterHandle {
    pub address: String,
    sessions: mpsc::Receiver<ScriptedSession>,
    pushes: mpsc::Receiver<Streaming<v1::PushLogsRequest>>,
    readers: mpsc::Receiver<LogReaderStream>,
    tasks: mpsc::Receiver<VolumeTaskStream>,
    server: JoinHandle<()>,
    is_before_0_7: Arc<AtomicBool>,
}

/// The stream of a volume task. Dropping it makes the agent cancel the task.
pub struct VolumeTaskStream {
    pub said: Streaming<v1::ServeVolumeTaskRequest>,
    pub orders: mpsc::Sender<Result<v1::ServeVolumeTaskResponse, Status>>,
}

pub struct LogReaderStream {
    pub batches: Streaming<v1::ServeLogsRequest>,
    pub reads: mpsc::Sender<Result<v1::ServeLogsResponse, Status>>,
}

struct ScriptedMaster {
    keys: MockKeyRegistry,
    is_before_0_7: Arc<AtomicBool>,
    sessions: mpsc::Sender<ScriptedSession>,
    pushes: mpsc::Sender<Streaming<v1::PushLogsRequest>>,
    readers: mpsc::Sender<LogReaderStream>,
    tasks: mpsc::Sender<VolumeTaskStream>,
}

#[tonic::async_trait]
impl AgentService for ScriptedMaster {
    type SessionStream = ReceiverStream<Result<v1::SessionResponse, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<v1::SessionRequest>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        self.keys.check(&request)?;
        let (outbound, messages) = mpsc::channel(16);
        let session = ScriptedSession { inbound: request.into_inner(), outbound, term: 0, generation: 0 };
        self.sessions.send(session).await.map_err(|_| Status::unavailable("the test is over"))?;
        Ok(Response::new(ReceiverStream::new(messages)))
    }

    async fn arbitrate_mirror(
        &self,
        _: Request<v1::ArbitrateMirrorRequest>,
    ) -> Result<Response<v1::ArbitrateMirrorResponse>, Status> {
        if self.is_before_0_7.load(Relaxed) {
            return Err(Status::unimplemented(""));
        }
        Err(Status::invalid_argument("the request is malformed"))
    }

    type ServeImageTasksStream = Streaming<v1::ServeImageTasksResponse>;

    async fn serve_image_tasks(
        &self,
        _: Request<Streaming<v1::ServeImageTasksRequest>>,
    ) -> Result<Response<Self::ServeImageTasksStream>, Status> {
        Err(Status::unimplemented("not here"))
    }

    type ServeLogsStream = ReceiverStream<Result<v1::ServeLogsResponse, Status>>;

    async fn serve_logs(
        &self,
        request: Request<Streaming<v1::ServeLogsRequest>>,
    ) -> Result<Response<Self::ServeLogsStream>, Status> {
        let (reads, sent) = mpsc::channel(1);
        let _ = self.readers.send(LogReaderStream { batches: request.into_inner(), reads }).await;
        Ok(Response::new(ReceiverStream::new(sent)))
    }

    type ServeLogImportStream = Streaming<v1::ServeLogImportResponse>;

    async fn serve_log_import(
        &self,
        _: Request<Streaming<v1::ServeLogImportRequest>>,
    ) -> Result<Response<Self::ServeLogImportStream>, Status> {
        Err(Status::unimplemented("not here"))
    }

    async fn fetch_image(
        &self,
        _: Request<v1::FetchImageRequest>,
    ) -> Result<Response<v1::FetchImageResponse>, Status> {
        Err(Status::unimplemented("not here"))
    }

    async fn fetch_config(
        &self,
        _: Request<v1::FetchConfigRequest>,
    ) -> Result<Response<v1::FetchConfigResponse>, Status> {
        Ok(Response::new(v1::FetchConfigResponse { content: CONTENT.into() }))
    }

    type ServeExecStream = ReceiverStream<Result<v1::ServeExecResponse, Status>>;

    async fn serve_exec(
        &self,
        _: Request<Streaming<v1::ServeExecRequest>>,
    ) -> Result<Response<Self::ServeExecStream>, Status> {
        Err(Status::unimplemented("no test asks for it"))
    }

    type ServeVolumeTaskStream = ReceiverStream<Result<v1::ServeVolumeTaskResponse, Status>>;

    async fn serve_volume_task(
        &self,
        request: Request<Streaming<v1::ServeVolumeTaskRequest>>,
    ) -> Result<Response<Self::ServeVolumeTaskStream>, Status> {
        let (orders, sent) = mpsc::channel(1);
        let _ = self.tasks.send(VolumeTaskStream { said: request.into_inner(), orders }).await;
        Ok(Response::new(ReceiverStream::new(sent)))
    }

    async fn push_logs(
        &self,
        request: Request<Streaming<v1::PushLogsRequest>>,
    ) -> Result<Response<v1::PushLogsResponse>, Status> {
        let _ = self.pushes.send(request.into_inner()).await;
        // The call stays open until the test drops the master.
        std::future::pending().await
    }
}

impl MockMasterHandle {
    pub async fn start() -> Self {
        // Agents keep calling a killed master, so no other test may get its port.
        let address = format!("127.0.0.1:{}", ReservedPort::reserve().unwrap().keep());
        let listener = TcpListener::bind(&address).await.unwrap();
        Self::serve(address, TcpListenerStream::new(listener), MockKeyRegistry::default())
    }

    pub fn serve<C>(
        address: String,
        connections: impl Stream<Item = io::Result<C>> + Send + 'static,
        keys: MockKeyRegistry,
    ) -> Self
    where
        C: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
    {
        let (sessions, accepted) = mpsc::channel(16);
        let (pushes, pushed) = mpsc::channel(16);
        let (readers, reading) = mpsc::channel(16);
        let (tasks, opened) = mpsc::channel(16);
        let is_before_0_7 = Arc::<AtomicBool>::default();
        let master = ScriptedMaster {
            keys: keys.clone(),
            is_before_0_7: is_before_0_7.clone(),
            sessions,
            pushes,
            readers,
            tasks,
        };
        let serve = Server::builder()
            .add_service(JoinServiceServer::new(keys))
            .add_service(AgentServiceServer::new(master))
            .serve_with_incoming(connections);
        let server = tokio::spawn(async move { serve.await.unwrap() });
        Self {
            address,
            sessions: accepted,
            pushes: pushed,
            readers: reading,
            tasks: opened,
            server,
            is_before_0_7,
        }
    }

    /// Whether the master lacks the calls that version 0.7 added.
    pub fn set_before_0_7(&self, is_before: bool) {
        self.is_before_0_7.store(is_before, Relaxed);
    }

    /// Accepts the next session, and returns it with its Hello.
    pub async fn accept_hello(&mut self) -> (ScriptedSession, Hello) {
        let mut session = within("a session", self.sessions.recv()).await.unwrap();
        match session.next().await {
            Some(session_request::Message::Hello(hello)) => (session, hello.try_into().unwrap()),
            other => panic!("a Hello comes first, not {other:?}"),
        }
    }

    /// Accepts the next session, and welcomes the agent as the leader of `term`.
    pub async fn accept_and_welcome(&mut self, term: u64) -> ScriptedSession {
        let (mut session, _) = self.accept_hello().await;
        session.welcome(term, CALM).await;
        session
    }

    pub async fn accept_log_stream(&mut self) -> Streaming<v1::PushLogsRequest> {
        within("pushed logs", self.pushes.recv()).await.unwrap()
    }

    pub async fn accept_log_reader(&mut self) -> LogReaderStream {
        within("a stream for a reader", self.readers.recv()).await.unwrap()
    }

    /// Accepts the next volume task stream.
    pub async fn accept_volume_task(&mut self) -> VolumeTaskStream {
        within("a stream for a task", self.tasks.recv()).await.unwrap()
    }

    /// Simulates a crash of the master.
    pub fn kill(self) {
        self.server.abort();
    }
}

/// The Welcome of a leader of this version.
pub fn welcome(term: u64, interval: Duration) -> v1::Welcome {
    v1::Welcome {
        cluster_id: cluster().to_string(),
        session_id: "0000000000001".to_owned(),
        term,
        heartbeat_interval: Some(duration_to_wire(interval)),
        protocol: ProtocolRange::OURS.newest,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        ..v1::Welcome::default()
    }
}

pub struct ScriptedSession {
    inbound: Streaming<v1::SessionRequest>,
    outbound: mpsc::Sender<Result<v1::SessionResponse, Status>>,
    term: u64,
    generation: u64,
}

impl ScriptedSession {
    /// Returns `None` if the agent closed the session.
    pub async fn next(&mut self) -> Option<session_request::Message> {
        let message = within("a message of the agent", self.inbound.message()).await.ok()??;
        Some(message.message.expect("content"))
    }

    pub async fn send(&self, message: impl Into<Option<session_response::Message>>) {
        let message = v1::SessionResponse { message: message.into() };
        self.outbound.send(Ok(message)).await.expect("an agent that listens");
    }

    pub async fn welcome(&mut self, term: u64, interval: Duration) {
        self.welcome_from(term, interval, false).await;
    }

    /// `wants_assignments`: the master was restored from a backup.
    pub async fn welcome_from(&mut self, term: u64, interval: Duration, wants_assignments: bool) {
        self.welcome_with(v1::Welcome { wants_assignments, ..welcome(term, interval) }).await;
    }

    pub async fn welcome_with(&mut self, welcome: v1::Welcome) {
        self.term = welcome.term;
        self.send(session_response::Message::Welcome(welcome)).await;
    }

    pub async fn send_endpoints(&self, mut update: v1::EndpointsUpdate) {
        let changes =
            v1::RoutingChanges { services: std::mem::take(&mut update.services), ..Default::default() };
        for part in PackedChanges::new(changes.encode_to_vec()).into_parts(update, Vec::new().into()) {
            self.send(session_response::Message::Routing(part)).await;
        }
    }

    pub async fn set(&mut self, assignments: Vec<Assignment>) {
        self.generation += 10;
        self.update(self.generation, AssignmentContent::Full(assignments)).await;
    }

    pub async fn delta(&mut self, from: u64, upsert: Assignment) {
        self.generation += 10;
        let content = AssignmentContent::Delta { from, upserts: vec![upsert], removals: Vec::new() };
        self.update(self.generation, content).await;
    }

    async fn update(&self, generation: u64, content: AssignmentContent) {
        let update = AssignmentUpdate { term: self.term, generation, content };
        self.send(session_response::Message::from(&update)).await;
    }

    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Reads reports until one shows this state of an instance.
    pub async fn wait_reported(&mut self, instance: InstanceId, attempt: u32, phase: InstancePhase) {
        let mut seen = Vec::new();
        while let Some(message) = self.next().await {
            let session_request::Message::Report(report) = message else { continue };
            for report in report.instances {
                let report = InstanceReport::try_from(report).unwrap();
                if progress(&report.news) == Some((attempt, phase)) && report.instance == instance {
                    return;
                }
                seen.push(report);
            }
        }
        panic!("the session ended before {instance} was told as {attempt} {phase}: {seen:?}");
    }

    /// Reads reports until the instance is reported as gone.
    pub async fn wait_gone(&mut self, instance: InstanceId) {
        while let Some(message) = self.next().await {
            let session_request::Message::Report(report) = message else { continue };
            let mut reports = report.instances.into_iter().map(|one| InstanceReport::try_from(one).unwrap());
            if reports.any(|report| report.instance == instance && report.news == ReportedStatus::Gone) {
                return;
            }
        }
        panic!("the session ended before {instance} was gone");
    }

    /// Reads until the agent closes the session.
    pub async fn wait_ended(&mut self) {
        while self.next().await.is_some() {}
    }
}

pub fn progress(news: &ReportedStatus) -> Option<(u32, InstancePhase)> {
    match news {
        ReportedStatus::Observed(observed) => Some((observed.progress.attempt, observed.progress.phase)),
        ReportedStatus::Gone => None,
    }
}

pub fn cluster() -> ClusterId {
    ClusterId::from_random(77)
}

pub fn id(number: u64) -> InstanceId {
    InstanceId::from_random(number)
}

pub fn assignment(number: u64, desired: DesiredState) -> Assignment {
    Assignment {
        instance: id(number),
        service: ServiceId::from_random(9),
        depends_on: Vec::new(),
        service_name: "web".to_owned(),
        stack: String::new(),
        slot: u32::try_from(number).unwrap(),
        generation: Generation(1),
        desired,
        container: ContainerSpec { stop_grace: Duration::from_secs(1), ..ContainerSpec::new("web:1") },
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

pub async fn agent(masters: &[&MockMasterHandle], folder: &Path, engine: &FakeRuntime) -> AgentHandle {
    agent_on(masters, folder, engine.clone()).await
}

pub async fn agent_on<R: ContainerRuntime>(
    masters: &[&MockMasterHandle],
    folder: &Path,
    engine: R,
) -> AgentHandle {
    Agent::start(config(masters, folder), engine).await.unwrap()
}

/// `make test` builds it before the tests.
fn volumes_program() -> PathBuf {
    let test = std::env::current_exe().unwrap();
    test.parent().unwrap().with_file_name("skein-volumes")
}

pub fn config(masters: &[&MockMasterHandle], folder: &Path) -> AgentConfig {
    AgentConfig {
        name: "n1".to_owned(),
        masters: masters.iter().map(|master| master.address.clone()).collect(),
        join: None,
        data_dir: Some(folder.to_owned()),
        secrets_dir: folder.join("secrets"),
        address: "127.0.0.1".to_owned(),
        labels: BTreeMap::new(),
        capacity: Resources { cpu_millis: 1000, memory_bytes: 1 << 30 },
        reserved: Resources::ZERO,
        platform: Platform::default(),
        generic: Vec::new(),
        firewall: None,
        proxy: None,
        names: None,
        network: None,
        peer_probes: false,
        machine: None,
        metrics: None,
        access_log: None,
        image_disk_limit: None,
        volumes_program: volumes_program(),
    }
}

/// Waits until the agent's own state shows the instance in this attempt and phase.
pub async fn wait_held(agent: &AgentHandle, number: u64, attempt: u32, phase: InstancePhase) {
    let is_so =
        |held: &HeldInstances| held.news.get(&id(number)).and_then(progress) == Some((attempt, phase));
    let mut holdings = agent.holdings();
    within(&format!("instance {number} at {attempt} {phase}"), holdings.wait_for(is_so)).await.unwrap();
}
