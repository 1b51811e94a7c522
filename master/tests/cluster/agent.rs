//! A scripted agent that sends only the messages that the test specifies.

use std::net::SocketAddr;

use skein_common::{
    InstanceId, NodeId, Timestamp,
    instance::{
        AttemptProgress, DesiredState, InstancePhase, InstanceReport, ObservedState, ReportedStatus,
        assignment::{AssignmentContent, AssignmentUpdate},
    },
};
use skein_master_planner::testing;
use skein_proto::{
    ProtocolRange,
    convert::{Hello, Joiner},
    v1::{self, agent_service_client::AgentServiceClient, session_request, session_response::Message},
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Status, Streaming,
    transport::{Channel, Endpoint},
};

use super::harness::within_timeout;

pub struct ScriptedAgent {
    pub hello: Hello,
    out: mpsc::Sender<v1::SessionRequest>,
    inbound: Streaming<v1::SessionResponse>,
    sets: Joiner<v1::AssignmentSet>,
}

/// The Hello of a new node without instances.
pub fn hello(number: u64) -> Hello {
    Hello {
        protocols: ProtocolRange::OURS,
        cluster_id: None,
        node_id: NodeId::from_random(number),
        incarnation: 1,
        term: 0,
        description: testing::node(&format!("n{number}")),
        instances: Vec::new(),
        joins_parts: true,
        network: None,
        neighbours: Vec::new(),
        takes_token: false,
        runs_image_tasks: false,
        runs_volume_tasks: true,
        extended_volume_tasks: true,
        surveys_storage: false,
        serves_logs: false,
        moves_volumes: false,
        replicates_volumes: false,
        restores_missing_paths: false,
    }
}

pub fn report(instance: InstanceId, attempt: u32, phase: InstancePhase) -> InstanceReport {
    let progress = AttemptProgress { attempt, phase };
    let at = Timestamp::from_unix_ms(1_700_000_000_000);
    InstanceReport { instance, news: ReportedStatus::Observed(ObservedState::of(progress, at)) }
}

pub async fn client(address: SocketAddr) -> AgentServiceClient<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    AgentServiceClient::new(endpoint.connect().await.unwrap())
}

impl ScriptedAgent {
    /// Opens a session and sends Hello.
    pub async fn connect(address: SocketAddr, hello: Hello) -> Self {
        let wire = (&hello).into();
        Self::connect_as(address, hello, wire).await
    }

    /// Opens a session with this Hello, as an agent of another version sends it.
    pub async fn connect_as(address: SocketAddr, hello: Hello, wire: v1::Hello) -> Self {
        Self::connect_with(client(address).await, hello, wire).await
    }

    pub async fn connect_with(
        mut client: AgentServiceClient<Channel>,
        hello: Hello,
        wire: v1::Hello,
    ) -> Self {
        let (out, queue) = mpsc::channel(64);
        let first = session_request::Message::Hello(wire);
        out.send(v1::SessionRequest { message: Some(first) }).await.unwrap();
        let inbound = client.session(ReceiverStream::new(queue)).await.unwrap().into_inner();
        Self { hello, out, inbound, sets: Joiner::default() }
    }

    /// Opens a session, and returns it with its first assignments after the Welcome.
    pub async fn join(address: SocketAddr, hello: Hello) -> (Self, AssignmentUpdate) {
        let mut agent = Self::connect(address, hello).await;
        match agent.next().await {
            Ok(Message::Welcome(_)) => {}
            other => panic!("no Welcome: {other:?}"),
        }
        let set = agent.update().await;
        assert!(matches!(set.content, AssignmentContent::Full(_)), "{set:?}");
        (agent, set)
    }

    pub async fn send(&self, message: session_request::Message) {
        // A closed session drops the message, and the next read reports that.
        let _ = self.out.send(v1::SessionRequest { message: Some(message) }).await;
    }

    pub async fn report(&self, reports: &[InstanceReport]) {
        let instances = reports.iter().map(v1::InstanceReport::from).collect();
        self.send(session_request::Message::Report(v1::Report { instances })).await;
    }

    pub async fn beat(&self) {
        self.send(session_request::Message::Heartbeat(v1::Heartbeat::default())).await;
    }

    /// The next message, or the status that ended the stream.
    pub async fn next(&mut self) -> Result<Message, Status> {
        match within_timeout("a message of the master", self.inbound.message()).await? {
            Some(message) => Ok(message.message.expect("a message with content")),
            None => Err(Status::ok("the end")),
        }
    }

    /// The next assignments.
    pub async fn update(&mut self) -> AssignmentUpdate {
        loop {
            let message = self.next().await.unwrap();
            if let Some(update) = self.take(message) {
                return update;
            }
        }
    }

    /// The assignments in the message, if it completes any.
    pub fn take(&mut self, message: Message) -> Option<AssignmentUpdate> {
        match message {
            Message::Set(part) => Some(self.sets.take(part)?.try_into().unwrap()),
            Message::Delta(delta) => Some(delta.try_into().unwrap()),
            _ => None,
        }
    }

    /// The only instance in the next delta.
    pub async fn assigned(&mut self) -> (InstanceId, DesiredState) {
        match self.update().await.content {
            AssignmentContent::Delta { upserts, .. } if upserts.len() == 1 => {
                (upserts[0].instance, upserts[0].desired)
            }
            other => panic!("not one assignment: {other:?}"),
        }
    }

    /// Waits until the session closes, and returns its status.
    pub async fn end(&mut self) -> Status {
        loop {
            if let Err(status) = self.next().await {
                return status;
            }
        }
    }
}
