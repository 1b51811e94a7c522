//! Tests of node keys and of joining a cluster that has a cluster key, over TLS, against a master that checks tokens
//! and keys.

use std::{
    fs, io,
    path::Path,
    pin::Pin,
    task::{Context, Poll},
    time::SystemTime,
};

use skein_agent::{
    agent::{Agent, AgentConfig, AgentHandle},
    credentials::JoinTarget,
    runtime::fake::FakeRuntime,
};
use skein_common::access::Digest;
use skein_security::{ClusterKey, TokenPurpose, TokenText, issue_certificates::key_digest, tls::ApiServer};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpStream},
    sync::mpsc,
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Connected;

use crate::{
    keys::{MockKeyRegistry, Peer},
    scripted::{CALM, MockMasterHandle, config, within},
};

/// A TLS connection that knows the key of its client.
struct TlsPeerStream(TlsStream<TcpStream>);

impl Connected for TlsPeerStream {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        let chain = self.0.get_ref().1.peer_certificates();
        Peer(chain.and_then(|chain| key_digest(&chain[0])))
    }
}

impl AsyncRead for TlsPeerStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for TlsPeerStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

/// A master of a secured cluster, with a token for one node.
async fn secured() -> (MockMasterHandle, MockKeyRegistry, JoinTarget) {
    let cluster = ClusterKey::generate();
    secured_by(&cluster, cluster.pin()).await
}

/// `pin` is the cluster pin to put in the token.
async fn secured_by(cluster: &ClusterKey, pin: Digest) -> (MockMasterHandle, MockKeyRegistry, JoinTarget) {
    let acceptor = TlsAcceptor::from(ApiServer::new(cluster, &[], SystemTime::now()).unwrap().nodes);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (accepted, connections) = mpsc::channel(16);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if let Ok(stream) = acceptor.accept(stream).await
                && accepted.send(Ok(TlsPeerStream(stream))).await.is_err()
            {
                return;
            }
        }
    });
    let token = TokenText::generate(TokenPurpose::Join, pin);
    let keys = MockKeyRegistry::default();
    keys.with(|known| (known.token, known.uses) = (Some(token.clone()), 1));
    let target = JoinTarget { token, masters: vec![address.clone()] };
    (MockMasterHandle::serve(address, ReceiverStream::new(connections), keys.clone()), keys, target)
}

async fn start(folder: &Path, join: Option<JoinTarget>) -> AgentHandle {
    Agent::start(AgentConfig { join, ..config(&[], folder) }, FakeRuntime::new()).await.unwrap()
}

/// Starts an agent, waits until it has joined, and stops it.
async fn joined(master: &mut MockMasterHandle, keys: &MockKeyRegistry, target: &JoinTarget, folder: &Path) {
    let agent = start(folder, Some(target.clone())).await;
    let _session = master.accept_and_welcome(1).await;
    assert_eq!(keys.calls(), ["JoinNode", "Session"]);
    let mut connection = agent.connection();
    within("the session", connection.wait_for(|connection| connection.leader.is_some())).await.unwrap();
    agent.stop().await;
}

#[tokio::test]
async fn a_node_joins_once_and_then_needs_neither_token_nor_addresses() {
    let ((mut master, keys, target), folder) = (secured().await, tempfile::tempdir().unwrap());
    joined(&mut master, &keys, &target, folder.path()).await;
    for join in [None, Some(target)] {
        let agent = start(folder.path(), join).await;
        let _session = master.accept_and_welcome(1).await;
        assert_eq!(keys.calls(), ["Session"]);
        agent.stop().await;
    }
}

#[tokio::test]
async fn node_follows_a_cluster_key_rotation() {
    let (first, folder) = (ClusterKey::generate(), tempfile::tempdir().unwrap());
    let second = first.successor();
    let (mut master, keys, target) = secured_by(&second, first.pin()).await;
    joined(&mut master, &keys, &target, folder.path()).await;
    let saved = fs::read_to_string(folder.path().join("membership")).unwrap();
    let lines: Vec<_> = saved.lines().take(2).map(str::to_owned).collect();
    assert_eq!(lines, [format!("pin {}", second.pin()), format!("former {}", first.pin())]);
    // The settings still have the token with the first pin.
    let agent = start(folder.path(), Some(target)).await;
    let _session = master.accept_and_welcome(1).await;
    assert_eq!(keys.calls(), ["Session"]);
    agent.stop().await;
}

#[tokio::test]
async fn rejected_join_token_stops_the_agent() {
    let ((_master, keys, target), folder) = (secured().await, tempfile::tempdir().unwrap());
    keys.with(|known| known.uses = 0);
    let agent = start(folder.path(), Some(target)).await;
    let failure = within("the end", agent.failed()).await;
    assert_eq!(failure.exit_code(), 64);
    let text = failure.to_string();
    assert!(text.contains("used up") && text.contains("skein cluster join-token node"), "{text}");
    agent.stop().await;
}

#[tokio::test]
async fn token_is_not_sent_to_a_master_of_another_cluster() {
    let ((_master, keys, target), folder) = (secured().await, tempfile::tempdir().unwrap());
    let (mut right, right_keys, right_target) = secured().await;
    let masters = [target.masters, right_target.masters.clone()].concat();
    let agent = start(folder.path(), Some(JoinTarget { masters, ..right_target })).await;
    let _session = right.accept_and_welcome(1).await;
    assert_eq!(right_keys.calls(), ["JoinNode", "Session"]);
    assert!(keys.calls().is_empty());
    agent.stop().await;
}

#[tokio::test]
async fn a_key_is_renewed_while_the_old_one_works() {
    let ((mut master, keys, target), folder) = (secured().await, tempfile::tempdir().unwrap());
    joined(&mut master, &keys, &target, folder.path()).await;
    let (file, next) = (folder.path().join("node.key"), folder.path().join("node.key.next"));
    let text = fs::read_to_string(&file).unwrap();
    let (_, key) = text.split_once('\n').unwrap();
    fs::write(&file, format!("renew-at 1\n{key}")).unwrap();
    let first = keys.with(|known| known.key);

    let agent = start(folder.path(), None).await;
    let mut session = master.accept_and_welcome(1).await;
    session.wait_ended().await;
    let (mut session, _) = master.accept_hello().await;
    assert_eq!(keys.calls(), ["Session", "RenewNodeKey", "Session"]);
    assert_ne!(keys.with(|known| known.key), first);
    assert!(file.exists() && next.exists(), "the old key stays until the new one is welcome");
    session.welcome(1, CALM).await;
    let mut connection = agent.connection();
    within("the session", connection.wait_for(|now| now.leader.is_some() && now.sessions == 2))
        .await
        .unwrap();
    assert!(!next.exists() && !fs::read_to_string(&file).unwrap().contains(key));
    agent.stop().await;
}

#[tokio::test]
async fn expired_key_is_renewed_immediately() {
    let ((mut master, keys, target), folder) = (secured().await, tempfile::tempdir().unwrap());
    joined(&mut master, &keys, &target, folder.path()).await;
    keys.with(|known| known.has_expired = true);
    let agent = start(folder.path(), None).await;
    let _session = master.accept_and_welcome(1).await;
    assert_eq!(keys.calls(), ["Session", "RenewNodeKey", "Session"]);
    agent.stop().await;
}

#[tokio::test]
async fn node_falls_back_to_the_old_key_if_masters_lost_the_new_one() {
    let ((mut master, keys, target), folder) = (secured().await, tempfile::tempdir().unwrap());
    joined(&mut master, &keys, &target, folder.path()).await;
    // A new key that the masters accepted once, and forgot when they were restored from a backup.
    let other = tempfile::tempdir().unwrap();
    let (mut elsewhere, their_keys, their_target) = secured().await;
    joined(&mut elsewhere, &their_keys, &their_target, other.path()).await;
    fs::copy(other.path().join("node.key"), folder.path().join("node.key.next")).unwrap();

    let agent = start(folder.path(), None).await;
    let mut session = master.accept_and_welcome(1).await;
    session.wait_ended().await;
    let _session = master.accept_and_welcome(1).await;
    assert_eq!(keys.calls(), ["Session", "Session", "RenewNodeKey", "Session"]);
    agent.stop().await;
}

#[tokio::test]
async fn a_node_that_was_removed_joins_again_with_a_new_token() {
    let ((mut master, keys, target), folder) = (secured().await, tempfile::tempdir().unwrap());
    joined(&mut master, &keys, &target, folder.path()).await;
    keys.with(|known| (known.key, known.uses) = (None, 1));
    let agent = start(folder.path(), Some(target)).await;
    let _session = master.accept_and_welcome(1).await;
    assert_eq!(keys.calls(), ["Session", "JoinNode", "Session"]);
    agent.stop().await;
}
