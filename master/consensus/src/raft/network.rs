//! The client side of Raft: sends openraft's messages to the other masters as gRPC calls.
//!
//! Invariant: an unreachable peer costs one connection attempt per backoff interval, never a busy loop: every transport
//! error is reported as `Unreachable`, which triggers the backoff. All peer responses are validated, and none can cause
//! a panic.
//!
//! See `store/raft_server.rs` for the server side and `peers.rs` for connections.

use std::{
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::{Stream, StreamExt as _, stream};
use openraft::{
    OptionalSend, RaftNetworkFactory,
    base::{BoxFuture, BoxStream},
    errors::{RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::{Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption},
    raft::{
        AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
        VoteRequest, VoteResponse,
    },
};
use prost::bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use skein_os::clock;
use skein_proto::v1;
use tokio::{sync::mpsc, time::Instant};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status, Streaming};

use self::peers::{CLOCK_KEY, InvalidAddress, Peer, Peers, StatusDisplay, TrafficClass};
use super::{
    MemberNode, TypeConfig, Vote,
    codec::{
        self, AppendMessage, AppendReply, FrameKind, SnapshotBegin, SnapshotDone, TransferMessage,
        TransferReply, VoteMessage, VoteReply,
    },
    snapshot::SnapshotFile,
};

mod commit_notices;
pub(crate) mod health;
pub mod peers;
mod round_trip;

/// Timeout for a peer that does not respond to a request, even if its connection is still open.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Allows one request of some megabytes over a slow link. Dead peers are detected by their connection.
const APPEND_TIMEOUT: Duration = Duration::from_secs(30);
/// A snapshot transfer is aborted if the peer accepts no data for this long.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout from the last chunk to the confirmation that the snapshot is installed.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(120);
const CHUNK_BYTES: usize = 256 << 10;

type Snapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotFile>;

/// The factory for openraft's network clients.
#[derive(Debug, Clone)]
pub struct Network {
    peers: Peers,
}

impl Network {
    #[must_use]
    pub const fn new(peers: Peers) -> Self {
        Self { peers }
    }

    fn connection(&self, target: u64, node: &MemberNode, lane: TrafficClass) -> PeerConnection {
        let peer = self.peers.get(target, node);
        if let (Ok(peer), TrafficClass::Log) = (&peer, lane) {
            // openraft keeps a connection for the whole term of a leader, even if its streams break.
            peer.reset_progress();
        }
        PeerConnection { peer, lane, peers: self.peers.clone() }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = PeerConnection;

    async fn new_client(&mut self, target: u64, node: &MemberNode) -> PeerConnection {
        self.connection(target, node, TrafficClass::Log)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &MemberNode) -> PeerConnection {
        self.connection(target, node, TrafficClass::Control)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &MemberNode) -> PeerConnection {
        self.connection(target, node, TrafficClass::Snapshot)
    }
}

/// openraft's client for one peer.
#[derive(Debug)]
pub struct PeerConnection {
    peer: Result<Peer, InvalidAddress>,
    lane: TrafficClass,
    peers: Peers,
}

fn unreachable(reason: impl ToString) -> Unreachable<TypeConfig> {
    Unreachable::from_string(reason)
}

fn encode<T: Serialize>(kind: FrameKind, value: &T) -> Result<Bytes, Unreachable<TypeConfig>> {
    codec::encode(kind, value).map(Into::into).map_err(unreachable)
}

fn decode<T: DeserializeOwned>(kind: FrameKind, bytes: &[u8]) -> Result<T, Unreachable<TypeConfig>> {
    codec::decode(kind, bytes).map_err(unreachable)
}

impl PeerConnection {
    fn peer(&self) -> Result<&Peer, Unreachable<TypeConfig>> {
        self.peer.as_ref().map_err(unreachable)
    }

    fn ask(&self, request: VoteRequest<TypeConfig>) -> Result<VoteMessage, Unreachable<TypeConfig>> {
        let may_be_empty = Some(self.peers.may_be_empty(self.peer()?.id));
        Ok(VoteMessage { may_be_empty, ..request.into() })
    }

    /// Makes one call with a timeout.
    async fn call<R>(
        &self,
        deadline: Duration,
        call: impl Future<Output = Result<tonic::Response<R>, Status>>,
    ) -> Result<R, Unreachable<TypeConfig>> {
        let began = Instant::now();
        let answer = match tokio::time::timeout(deadline, call).await {
            Ok(answer) => answer,
            Err(_) => Err(Status::deadline_exceeded("timed out waiting for a response")),
        };
        let peer = self.peer()?;
        peer.observe(answer.as_ref().map(|_| ()));
        if let Ok(answer) = &answer {
            peer.round_trip.record(began.elapsed());
            self.peers.read_clock(peer.id, answer.metadata());
        }
        answer.map(tonic::Response::into_inner).map_err(|status| unreachable(StatusDisplay(&status)))
    }
}

type Answers<'s> = BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>;

impl NetStreamAppend<TypeConfig> for PeerConnection {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<Answers<'s>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            let peer = self.peer()?.clone();
            let sent = Arc::new(AtomicU64::new(0));
            let counter = sent.clone();
            let (lane, receiver, peers) = (self.lane, peer.clone(), self.peers.clone());
            let input = commit_notices::merged(input, |request| request.entries.len());
            let requests = input.filter_map(move |request| {
                counter.fetch_add(1, Ordering::Relaxed);
                let mut append = AppendMessage::from(&request);
                append.may_be_empty = Some(peers.may_be_empty(receiver.id));
                append.acknowledged = match lane {
                    // openraft sets this to the last entry that the peer has acknowledged.
                    TrafficClass::Control => append.previous.map_or(0, |previous| previous.index + 1),
                    TrafficClass::Log | TrafficClass::Snapshot => receiver.acknowledged(),
                };
                let message = codec::encode_append(&append);
                std::future::ready(
                    message.ok().map(|payload| v1::AppendEntriesRequest { payload: payload.into() }),
                )
            });
            let mut client = peer.client(self.lane);
            // The peer responds to this call immediately, so the timeout covers only the connection.
            let mut request = Request::new(requests);
            request.metadata_mut().insert(CLOCK_KEY, clock::now().unix_ms().into());
            self.peers.write_round_trip(request.metadata_mut());
            self.peers.write_health(request.metadata_mut());
            let answers =
                self.call(option.hard_ttl().max(ANSWER_TIMEOUT), client.append_entries(request)).await?;
            let state = Some(AppendResponseStream { answers, sent, received: 0, lane, peer });
            Ok(Box::pin(stream::unfold(state, |state| async move {
                let mut state = state?;
                match state.next().await.transpose()? {
                    Ok(answer) => Some((Ok(answer), Some(state))),
                    Err(error) => Some((Err(error.into()), None)),
                }
            })) as Answers<'s>)
        })
    }
}

struct AppendResponseStream {
    answers: Streaming<v1::AppendEntriesResponse>,
    /// Number of requests that were passed to the transport.
    sent: Arc<AtomicU64>,
    received: u64,
    lane: TrafficClass,
    peer: Peer,
}

impl AppendResponseStream {
    async fn next(&mut self) -> Result<Option<AppendResult<TypeConfig>>, Unreachable<TypeConfig>> {
        // A heartbeat is the only request of its stream, and openraft sends the next one only after it has finished.
        let (max_wait, mut overdue) = match self.lane {
            TrafficClass::Control => (ANSWER_TIMEOUT, true),
            TrafficClass::Log | TrafficClass::Snapshot => (APPEND_TIMEOUT, false),
        };
        let message = loop {
            match tokio::time::timeout(max_wait, self.answers.message()).await {
                Ok(message) => break message,
                // The latest request may have been sent late in this wait, so wait once more.
                Err(_) if overdue => {
                    break Err(Status::deadline_exceeded("the peer is not responding to requests"));
                }
                Err(_) => overdue = self.sent.load(Ordering::Relaxed) > self.received,
            }
        };
        self.peer.observe(message.as_ref().map(|_| ()));
        let Some(message) = message.map_err(|status| unreachable(StatusDisplay(&status)))? else {
            return Ok(None);
        };
        self.received += 1;
        let appended = decode::<AppendReply>(FrameKind::Appended, &message.payload)?;
        if let (AppendReply::Matching(Some(matching)), TrafficClass::Log) = (&appended, self.lane) {
            self.peer.acknowledge(matching.index + 1);
        }
        Ok(Some(appended.into()))
    }
}

impl NetVote<TypeConfig> for PeerConnection {
    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let payload = encode(FrameKind::Vote, &self.ask(request)?)?;
        let mut client = self.peer()?.client(TrafficClass::Control);
        let answer = self.call(option.soft_ttl(), client.vote(v1::VoteRequest { payload })).await?;
        Ok(decode::<VoteReply>(FrameKind::Voted, &answer.payload)?.into())
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let payload = encode(FrameKind::Vote, &self.ask(request)?)?;
        let mut client = self.peer()?.client(TrafficClass::Control);
        let answer = self.call(option.soft_ttl(), client.pre_vote(v1::PreVoteRequest { payload })).await?;
        Ok(decode::<VoteReply>(FrameKind::Voted, &answer.payload)?.into())
    }
}

impl NetTransferLeader<TypeConfig> for PeerConnection {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let payload = encode(FrameKind::Transfer, &TransferMessage::from(&request))?;
        let mut client = self.peer()?.client(TrafficClass::Control);
        let call = client.transfer_leader(v1::TransferLeaderRequest { payload });
        let answer = self.call(option.soft_ttl(), call).await?;
        Ok(decode::<TransferReply>(FrameKind::Transferred, &answer.payload)?.into())
    }
}

impl NetBackoff<TypeConfig> for PeerConnection {
    fn backoff(&self) -> Option<Backoff> {
        // Use `Config::backoff`, which applies to all of openraft's sleeps.
        None
    }
}

impl NetSnapshot<TypeConfig> for PeerConnection {
    type SnapshotData = SnapshotFile;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            closed = cancel => Err(closed.into()),
            done = send_snapshot(self.peer()?, vote, &snapshot, false) => Ok(done?.into()),
        }
    }
}

/// Sends a snapshot, and returns when the peer has installed it. Set `replaces_state` if the peer has the log but its
/// state has diverged.
pub async fn send_snapshot(
    peer: &Peer,
    vote: Vote,
    snapshot: &Snapshot,
    replaces_state: bool,
) -> Result<SnapshotDone, Unreachable<TypeConfig>> {
    let file = tokio::fs::File::open(&snapshot.snapshot.path).await.map_err(unreachable)?;
    let length = file.metadata().await.map_err(unreachable)?.len();
    let begin =
        SnapshotBegin { vote: vote.into(), coverage: (&snapshot.meta).into(), length, replaces_state };
    let begin = encode(FrameKind::SnapshotBegin, &begin)?;
    tracing::info!(master = peer.node.name, bytes = length, "sending a snapshot");
    let (chunks, outgoing) = mpsc::channel(4);
    let mut client = peer.client(TrafficClass::Snapshot);
    let send = async {
        send_file(chunks, begin, file).await?;
        tokio::time::sleep(INSTALL_TIMEOUT).await;
        Err::<std::convert::Infallible, _>(Status::deadline_exceeded(
            "timed out waiting for the snapshot to be installed",
        ))
    };
    let answer = tokio::select! {
        answer = client.install_snapshot(Request::new(ReceiverStream::new(outgoing))) => answer,
        failed = send => failed.map(|never| match never {}),
    };
    peer.observe(answer.as_ref().map(|_| ()));
    let answer = answer.map_err(|status| unreachable(StatusDisplay(&status)))?;
    peer.acknowledge(snapshot.meta.last_log_id.map_or(0, |last| last.index + 1));
    decode(FrameKind::SnapshotDone, &answer.get_ref().payload)
}

async fn send_file(
    chunks: mpsc::Sender<v1::InstallSnapshotRequest>,
    begin: Bytes,
    mut file: tokio::fs::File,
) -> Result<(), Status> {
    use tokio::io::AsyncReadExt as _;
    use v1::install_snapshot_request::Part;
    let mut part = Part::Begin(begin);
    loop {
        let request = v1::InstallSnapshotRequest { part: Some(part) };
        match tokio::time::timeout(CHUNK_TIMEOUT, chunks.send(request)).await {
            Ok(Ok(())) => {}
            // The call has finished, and its result contains the reason.
            Ok(Err(_)) => return std::future::pending().await,
            Err(_) => return Err(Status::deadline_exceeded("the peer stopped accepting the snapshot")),
        }
        let mut chunk = vec![0; CHUNK_BYTES];
        let read = file.read(&mut chunk).await.map_err(|error| Status::internal(error.to_string()))?;
        if read == 0 {
            return Ok(());
        }
        chunk.truncate(read);
        part = Part::Chunk(chunk.into());
    }
}
