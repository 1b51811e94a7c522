//! A scripted agent that sends only the messages that the test specifies, but completes image tasks.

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
    client: AgentServiceClient<Channel>,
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
        network: None,
        neighbours: Vec::new(),
        takes_token: false,
        supports_rotated_backups: true,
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

/// Completes every image task with an empty result, so that a rollout does not wait for a pull.
async fn serve_images(mut client: AgentServiceClient<Channel>, start: v1::StartImageTasks) -> Option<()> {
    let (results, queue) = mpsc::channel(1);
    results.try_send(v1::ServeImageTasksRequest { stream_id: start.stream_id, ..Default::default() }).ok()?;
    let mut tasks = client.serve_image_tasks(ReceiverStream::new(queue)).await.ok()?.into_inner();
    loop {
        tasks.message().await.ok()??;
        results.send(v1::ServeImageTasksRequest::default()).await.ok()?;
    }
}

/// Serves a reader of logs: each requested log has one line, which is the ID of its instance.
pub async fn serve_logs(mut client: AgentServiceClient<Channel>, stream_id: String) -> Option<()> {
    let (batches, queue) = mpsc::channel(1);
    batches.try_send(v1::ServeLogsRequest { stream_id, ..Default::default() }).ok()?;
    let mut requests = client.serve_logs(ReceiverStream::new(queue)).await.ok()?.into_inner();
    loop {
        for v1::LogRead { instance_id, .. } in requests.message().await.ok()??.reads {
            let end = v1::StreamLogsResponse::marked(&instance_id, v1::LogMark::End, String::new());
            let line = v1::StreamLogsResponse {
                line: instance_id.clone().into(),
                instance_id,
                ..Default::default()
            };
            batches
                .send(v1::ServeLogsRequest { entries: vec![line, end], ..Default::default() })
                .await
                .ok()?;
        }
    }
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
        Self { hello, client, out, inbound, sets: Joiner::default() }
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
        loop {
            let response = within_timeout("a message of the master", self.inbound.message()).await?;
            match response.ok_or(Status::ok("the end"))?.message.expect("a message with content") {
                Message::StartImageTasks(start) => {
                    drop(tokio::spawn(serve_images(self.client.clone(), start)));
                }
                message => return Ok(message),
            }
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
