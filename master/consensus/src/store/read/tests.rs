//! A real leader with scripted followers, so that the test decides the order of their responses.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use futures_util::FutureExt as _;
use prost::bytes::Bytes;
use skein_master_state::{Command, CommandKind, command::Actor};
use skein_proto::v1::raft_service_server::{RaftService, RaftServiceServer};
use tokio::{net::TcpListener, sync::mpsc};
use tokio_stream::wrappers::{TcpListenerStream, UnboundedReceiverStream};
use tonic::{Response, Status, Streaming, transport::Server};

use super::*;
use crate::{
    raft::codec::{
        self, AppendMessage, AppendReply, FrameKind, LogPosition, StoredPayload, StoredVote, VoteMessage,
        VoteReply,
    },
    raft::member_id,
    store::{MasterVersion, MemberNode, RaftTiming, StoreOptions},
};

const TEST_TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn delayed_acknowledgements_do_not_let_a_deposed_leader_serve_a_read() {
    // The master with the lowest ID bootstraps the cluster.
    let mut names = ["m1", "m2", "m3"];
    names.sort_by_key(|name| member_id(name));
    let ((second, mut at_second), (third, mut at_third)) =
        (follower(names[1]).await, follower(names[2]).await);
    let (directory, (me, _port)) = (tempfile::tempdir().unwrap(), member(names[0]).await);
    let mut options = StoreOptions::new(directory.path(), me.clone(), vec![me, second, third]);
    // No lease expires during the test.
    options.timing = RaftTiming { election_min_ms: 600_000, election_max_ms: 1_200_000, ..options.timing };
    let store = Store::open(options).await.unwrap();
    let wait = store.0.raft.wait(Some(TEST_TIMEOUT));
    let all_match = |seen: &openraft::RaftMetrics<_>| {
        let matched = seen.replication.iter().flatten();
        matched.filter(|(_, last)| last.is_some() && **last == seen.last_applied).count() == 3
    };
    wait.metrics(all_match, "the followers catch up").await.unwrap();
    assert!(store.0.read_index_here().await.is_some());

    // Both followers store a command, but a partition delays their responses. They elect another leader.
    let writer = store.clone();
    let command =
        Command::by(Actor::User, CommandKind::RaiseLevel { level: skein_master_state::FeatureLevel::FLOOR });
    tokio::spawn(async move { writer.propose(command).await });
    let early = next(&mut at_second, PendingAppend::has_command).await;
    let late = next(&mut at_third, PendingAppend::has_command).await;
    let successor =
        StoredVote { term: late.message.vote.term + 1, member: member_id(names[1]), committed: true };

    let mut read = store.0.read_index_here();
    assert_eq!((&mut read).now_or_never(), None);
    // Raft handles calls in order, so the read has begun when this one returns.
    store.0.raft.with_raft_state(|_| ()).await.unwrap();

    // The first response commits the command. The second looks like a response to the commit notification, which was
    // sent after the read began.
    early.acknowledge();
    let notification = next(&mut at_third, |append| append.stream.same_channel(&late.stream)).await;
    late.acknowledge();
    wait.metrics(all_match, "the leader handles both responses").await.unwrap();
    notification.respond(&AppendReply::HigherVote(successor));

    wait.metrics(|seen| seen.current_term == successor.term, "the leader steps down").await.unwrap();
    assert_eq!(read.now_or_never().flatten(), None, "the deposed leader confirmed a read");
    store.shutdown().await;
}

async fn member(name: &str) -> (MemberNode, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let cluster_address = listener.local_addr().unwrap().to_string();
    (MemberNode { name: name.to_owned(), cluster_address, ..MemberNode::default() }, listener)
}

async fn follower(name: &str) -> (MemberNode, mpsc::UnboundedReceiver<PendingAppend>) {
    let ((node, listener), (delayed, received)) = (member(name).await, mpsc::unbounded_channel());
    let service = RaftServiceServer::new(ScriptedFollower { delayed, is_partitioned: Arc::default() });
    tokio::spawn(Server::builder().serve_with_incoming(service, TcpListenerStream::new(listener)));
    (node, received)
}

async fn next(
    delayed: &mut mpsc::UnboundedReceiver<PendingAppend>,
    is_wanted: impl Fn(&PendingAppend) -> bool,
) -> PendingAppend {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let append = tokio::time::timeout_at(deadline, delayed.recv()).await.unwrap().unwrap();
        if is_wanted(&append) {
            return append;
        }
    }
}

struct PendingAppend {
    message: AppendMessage,
    stream: mpsc::UnboundedSender<Result<v1::AppendEntriesResponse, Status>>,
}

impl PendingAppend {
    fn has_command(&self) -> bool {
        self.message.entries.iter().any(|entry| matches!(entry.payload, StoredPayload::Command(_)))
    }

    fn acknowledge(&self) {
        let last = self.message.entries.last().map(|last| LogPosition { term: last.term, index: last.index });
        self.respond(&AppendReply::Matching(last.or(self.message.previous)));
    }

    fn respond(&self, reply: &AppendReply) {
        let payload = codec::encode(FrameKind::Appended, reply).unwrap().into();
        let _ = self.stream.send(Ok(v1::AppendEntriesResponse { payload }));
    }
}

/// Accepts everything until the first command. From then on, it leaves entries and heartbeats to the test.
#[derive(Clone)]
struct ScriptedFollower {
    delayed: mpsc::UnboundedSender<PendingAppend>,
    is_partitioned: Arc<AtomicBool>,
}

fn grant(request: &[u8]) -> Bytes {
    let request: VoteMessage = codec::decode(FrameKind::Vote, request).unwrap();
    let (vote, granted, version) = (request.vote, !request.is_status_probe(), MasterVersion::of_this_build());
    let reply = VoteReply { vote, granted, last: None, takes_part: None, version, last_entry: None };
    codec::encode(FrameKind::Voted, &reply).unwrap().into()
}

type Reply<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl RaftService for ScriptedFollower {
    type AppendEntriesStream = UnboundedReceiverStream<Result<v1::AppendEntriesResponse, Status>>;

    async fn append_entries(
        &self,
        mut requests: Request<Streaming<v1::AppendEntriesRequest>>,
    ) -> Reply<Self::AppendEntriesStream> {
        let (follower, (stream, responses)) = (self.clone(), mpsc::unbounded_channel());
        tokio::spawn(async move {
            while let Ok(Some(request)) = requests.get_mut().message().await {
                let message = codec::decode(FrameKind::Append, &request.payload).unwrap();
                let append = PendingAppend { message, stream: stream.clone() };
                follower.is_partitioned.fetch_or(append.has_command(), Ordering::SeqCst);
                if follower.is_partitioned.load(Ordering::SeqCst) {
                    let _ = follower.delayed.send(append);
                } else {
                    append.acknowledge();
                }
            }
        });
        Ok(Response::new(responses.into()))
    }

    async fn vote(&self, request: Request<v1::VoteRequest>) -> Reply<v1::VoteResponse> {
        Ok(Response::new(v1::VoteResponse { payload: grant(&request.get_ref().payload) }))
    }

    async fn pre_vote(&self, request: Request<v1::PreVoteRequest>) -> Reply<v1::PreVoteResponse> {
        Ok(Response::new(v1::PreVoteResponse { payload: grant(&request.get_ref().payload) }))
    }

    async fn install_snapshot(
        &self,
        _: Request<Streaming<v1::InstallSnapshotRequest>>,
    ) -> Reply<v1::InstallSnapshotResponse> {
        Err(Status::unimplemented("not scripted"))
    }

    async fn get_state_digest(
        &self,
        _: Request<v1::GetStateDigestRequest>,
    ) -> Reply<v1::GetStateDigestResponse> {
        Err(Status::unimplemented("not scripted"))
    }

    async fn transfer_leader(
        &self,
        _: Request<v1::TransferLeaderRequest>,
    ) -> Reply<v1::TransferLeaderResponse> {
        Err(Status::unimplemented("not scripted"))
    }

    async fn propose(&self, _: Request<v1::ProposeRequest>) -> Reply<v1::ProposeResponse> {
        Err(Status::unimplemented("not scripted"))
    }

    async fn read_index(&self, _: Request<v1::ReadIndexRequest>) -> Reply<v1::ReadIndexResponse> {
        Err(Status::unimplemented("not scripted"))
    }

    async fn change_members(&self, _: Request<v1::ChangeMembersRequest>) -> Reply<v1::ChangeMembersResponse> {
        Err(Status::unimplemented("not scripted"))
    }
}
