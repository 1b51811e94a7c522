//! One hollow agent and its session with the leader.
//!
//! Invariant: the session follows the protocol in `agent.proto`: Hello, Welcome, full sets and deltas,
//! heartbeats, and a report for every change.

use std::{
    collections::HashMap,
    mem,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context as _, Result, bail, ensure};
use skein_common::{
    ClusterId, NodeId, Timestamp,
    metric::load::LoadReport,
    node::NodeDescription,
    routed::{NetworkStatus, TUNNEL_PORT, TunnelKey},
};
use skein_proto::{
    AGENT_PROTOCOL, MAX_MESSAGE_BYTES, ProtocolRange,
    convert::duration_from_wire,
    routing::RoutingJoiner,
    v1::{
        self, SessionRequest, SessionResponse, agent_service_client::AgentServiceClient,
        join_service_client::JoinServiceClient, session_request, session_response::Message,
    },
};
use skein_security::{ConnectionTrust, key_pair};
use tokio::{
    sync::{Semaphore, mpsc},
    time::{self, Instant},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Streaming,
    transport::{Channel, Endpoint},
};

use crate::{
    fleet::HollowFleet,
    instances::HollowInstances,
    samples::{self, SAMPLE_EVERY},
};

const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of messages that wait to be sent.
const QUEUE: usize = 16;
/// Number of heartbeats that may remain unanswered.
const MISSED: u32 = 3;
/// Only reported. Probes succeed without being sent.
const PROBE_PORT: u32 = 40_000;

#[derive(Debug)]
pub(super) struct HollowAgent {
    id: NodeId,
    description: NodeDescription,
    incarnation: u64,
    cluster: Option<ClusterId>,
    term: u64,
    instances: HollowInstances,
    number: usize,
    fleet: Arc<HollowFleet>,
    key: Vec<u8>,
    has_joined: bool,
    network: Option<NetworkStatus>,
    routing_digest: Vec<u8>,
    shard_sums: HashMap<u32, u64>,
    /// The last term in which the usage history was sent.
    history_term: u64,
}

struct HollowSessionStream {
    requests: mpsc::Sender<SessionRequest>,
    responses: Streaming<SessionResponse>,
    routing: RoutingJoiner,
    /// The generation of the last routing update.
    generation: u64,
    probes: Vec<v1::PeerProbe>,
    next_sample: Instant,
}

impl HollowAgent {
    pub(super) fn new(
        id: NodeId,
        description: NodeDescription,
        number: usize,
        fleet: Arc<HollowFleet>,
    ) -> Self {
        let incarnation = now().unix_ms();
        Self {
            id,
            description,
            incarnation,
            cluster: None,
            term: 0,
            instances: HollowInstances::default(),
            number,
            key: key_pair::new_key(),
            has_joined: false,
            network: fleet.census.is_some().then(|| NetworkStatus {
                key: TunnelKey(rand::random()),
                port: TUNNEL_PORT,
                behind_nat: false,
                mtu: 1_500,
                error: String::new(),
                ipv6: false,
            }),
            routing_digest: Vec::new(),
            shard_sums: HashMap::new(),
            history_term: 0,
            fleet,
        }
    }

    fn is_scoped(&self) -> bool {
        self.number != self.fleet.first
    }

    /// Runs until the session ends. Returns the leader's address if this master is not the leader.
    pub(super) async fn run_one_session(
        &mut self,
        master: &str,
        dials: &Semaphore,
    ) -> Result<Option<String>> {
        let mut stream = {
            let _turn = dials.acquire().await?;
            self.dial(master).await?
        };
        let welcome = match self.receive_message(&mut stream, DIAL_TIMEOUT).await? {
            Message::Welcome(welcome) => welcome,
            Message::Redirect(redirect) => {
                return Ok(Some(redirect.leader).filter(|leader| !leader.is_empty()));
            }
            _ => bail!("the first word was no Welcome"),
        };
        self.cluster = Some(welcome.cluster_id.parse()?);
        if welcome.term < self.term {
            bail!("term {} is over", welcome.term);
        }
        self.term = welcome.term;
        let interval = welcome.heartbeat_interval.context("heartbeat_interval")?;
        let interval = duration_from_wire("heartbeat_interval", interval)?;
        self.follow(&mut stream, interval, welcome.history_moments.unwrap_or(u32::MAX)).await
    }

    async fn connect(&mut self, master: &str) -> Result<Channel> {
        let endpoint = Endpoint::from_shared(format!("http://{master}"))?.connect_timeout(DIAL_TIMEOUT);
        let Some(token) = &self.fleet.token else { return Ok(endpoint.connect().await?) };
        let trust = ConnectionTrust::node(token.pin.context("the token has no pin")?, &self.key)?;
        let channel = trust.connect(&endpoint).await?;
        if !self.has_joined {
            let (node_id, node_name) = (self.id.to_string(), self.description.name.clone());
            let request = v1::JoinNodeRequest { token: token.to_string(), node_id, node_name };
            JoinServiceClient::new(channel.clone()).join_node(request).await?;
            self.has_joined = true;
        }
        Ok(channel)
    }

    async fn dial(&mut self, master: &str) -> Result<HollowSessionStream> {
        let channel = self.connect(master).await?;
        let (requests, outbound) = mpsc::channel(QUEUE);
        let hello = v1::Hello {
            protocol: AGENT_PROTOCOL,
            oldest_protocol: ProtocolRange::OURS.oldest,
            newest_protocol: ProtocolRange::OURS.newest,
            cluster_id: self.cluster.map(|id| id.to_string()).unwrap_or_default(),
            node_id: self.id.to_string(),
            incarnation: self.incarnation,
            term: self.term,
            description: Some((&self.description).into()),
            instances: self.instances.reports().iter().map(Into::into).collect(),
            joins_parts: true,
            moves_volumes: true,
            network: self.network.as_ref().map(Into::into),
            routing_digest: self.network.is_some().then(|| self.routing_digest.clone().into()),
            routing_shard_sums: self.shard_sums.clone(),
            scoped_routing: self.is_scoped(),
            ..v1::Hello::default()
        };
        send(&requests, session_request::Message::Hello(hello)).await?;
        let mut client = AgentServiceClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let answer = client.session(ReceiverStream::new(outbound));
        let responses = time::timeout(DIAL_TIMEOUT, answer).await??.into_inner();
        Ok(HollowSessionStream {
            requests,
            responses,
            routing: RoutingJoiner::default(),
            generation: 0,
            probes: Vec::new(),
            next_sample: Instant::now(),
        })
    }

    async fn receive_message(&self, stream: &mut HollowSessionStream, limit: Duration) -> Result<Message> {
        let response = time::timeout(limit, stream.responses.message()).await.context("silence")??;
        response.context("the stream ended")?.message.context("an empty message")
    }

    async fn follow(
        &mut self,
        stream: &mut HollowSessionStream,
        interval: Duration,
        moments: u32,
    ) -> Result<Option<String>> {
        // Starts at a random point of the interval, because real agents start at different times.
        let phase = interval.mul_f64(rand::random::<f64>());
        let mut beat = time::interval_at(Instant::now() + phase, interval);
        beat.set_missed_tick_behavior(time::MissedTickBehavior::Delay);
        let (mut heard, history_at) = (Instant::now(), Instant::now() + phase * 5);
        loop {
            tokio::select! {
                response = stream.responses.message() => {
                    heard = Instant::now();
                    let message = response?.context("the stream ended")?.message.context("an empty message")?;
                    if let Message::Redirect(redirect) = message {
                        return Ok(Some(redirect.leader).filter(|leader| !leader.is_empty()));
                    }
                    self.handle_master_message(stream, message).await?;
                }
                _ = beat.tick() => {
                    if heard.elapsed() > interval * MISSED {
                        bail!("the leader is silent");
                    }
                    let heartbeat = self.heartbeat(stream, interval);
                    send(&stream.requests, session_request::Message::Heartbeat(heartbeat)).await?;
                    if self.network.is_some() && self.history_term < self.term && history_at <= Instant::now() {
                        self.history_term = self.term;
                        let history = samples::history(&self.description, &self.instances, moments, now());
                        send(&stream.requests, session_request::Message::History(history)).await?;
                    }
                }
            }
        }
    }

    fn heartbeat(&self, stream: &mut HollowSessionStream, interval: Duration) -> v1::Heartbeat {
        let Some(network) = &self.network else { return v1::Heartbeat::default() };
        let mut usage = v1::UsageMoment::default();
        if stream.next_sample <= Instant::now() {
            stream.next_sample += SAMPLE_EVERY;
            usage = samples::moment(&self.description, &self.instances, now());
        }
        let probes = mem::take(&mut stream.probes);
        v1::Heartbeat {
            host: usage.host,
            instances: usage.instances,
            load: Some((&LoadReport { at: now(), interval, ..LoadReport::default() }).into()),
            network: Some(network.into()),
            checks: Some(v1::NodeChecks { probe_port: PROBE_PORT, probes, ..v1::NodeChecks::default() }),
            ..v1::Heartbeat::default()
        }
    }

    async fn handle_master_message(
        &mut self,
        stream: &mut HollowSessionStream,
        message: Message,
    ) -> Result<()> {
        let assignments = match message {
            Message::Set(set) => set.assignments,
            Message::Delta(delta) => delta.upserts,
            Message::Routing(part) => return self.route(stream, part).await,
            Message::Heartbeat(answer) => {
                stream.probes = answer.probes;
                return Ok(());
            }
            _ => return Ok(()),
        };
        let instances = self.instances.assign(&assignments, now())?.iter().map(Into::into).collect();
        send(&stream.requests, session_request::Message::Report(v1::Report { instances })).await
    }

    /// Applies the endpoints immediately, with no requests in flight.
    async fn route(&mut self, stream: &mut HollowSessionStream, update: v1::RoutingUpdate) -> Result<()> {
        let Some(census) = &self.fleet.census else { return Ok(()) };
        if !self.is_scoped()
            && let Some(whole) = stream.routing.take(update.clone())
        {
            census.decode(&whole)?;
        }
        census.record(self.number, self.is_scoped(), &update);
        let Some(header) = &update.header else { return Ok(()) };
        ensure!(header.from_generation.is_none_or(|from| from == stream.generation), "an update is missing");
        (stream.generation, self.routing_digest) = (header.generation, update.digest.to_vec());
        update.update_shard_sums(&mut self.shard_sums);
        let told = v1::EndpointsApplied { generation: header.generation, busy_instance_ids: Vec::new() };
        send(&stream.requests, session_request::Message::EndpointsApplied(told)).await
    }
}

async fn send(requests: &mpsc::Sender<SessionRequest>, message: session_request::Message) -> Result<()> {
    requests.send(SessionRequest { message: Some(message) }).await.ok().context("the stream ended")
}

fn now() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp::from_unix_ms(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}
