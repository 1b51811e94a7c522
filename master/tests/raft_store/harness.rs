//! An in-process cluster of stores.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::{StreamExt as _, stream};
use skein_common::{ClusterId, NodeId, Resources, Revision, Timestamp, node::NodeDescription};
use skein_master::server::serve_raft;
use skein_master_consensus::{
    raft::{directory_stamp, identity::FormationId},
    store::{FatalHandler, MemberNode, RaftTiming, Role, Store, StoreOptions},
};
use skein_master_state::{
    ClusterState, Command, CommandKind, FeatureLevel,
    command::{Actor, RequestKey},
};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::gate::{FaultProxy, LinkState, Received};
use crate::ports::ReservedPort;

/// Timeout for every wait; long enough for a busy machine.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Long timeouts, so that a busy machine does not trigger an election.
fn calm() -> RaftTiming {
    RaftTiming { heartbeat_ms: 300, election_min_ms: 2000, election_max_ms: 2400, ..RaftTiming::default() }
}

/// Timeouts that never expire during a test. Only the first election, which needs no timeout, takes place.
pub fn without_elections(options: &mut StoreOptions) {
    (options.timing.election_min_ms, options.timing.election_max_ms) = (600_000, 1_200_000);
}

pub struct StoreTestCluster {
    nodes: Vec<TestMember>,
    initial: Vec<MemberNode>,
    configure: fn(&mut StoreOptions),
}

struct TestMember {
    folder: TempDir,
    member: MemberNode,
    /// The store's own listen address, behind its gate.
    inside: SocketAddr,
    gate: FaultProxy,
    /// The fatal errors for which the store would have terminated its process.
    fatal: Arc<Mutex<Vec<String>>>,
    running: Option<Running>,
}

struct Running {
    store: Store,
    stop: CancellationToken,
    served: tokio::task::JoinHandle<()>,
}

/// Registers a separate node for every number.
pub fn register(number: u64) -> Command {
    register_as(number, &format!("n{number}"))
}

pub fn register_as(number: u64, name: &str) -> Command {
    let description = NodeDescription {
        name: name.to_owned(),
        address: "127.0.0.1".to_owned(),
        labels: BTreeMap::new(),
        capacity: Resources::default(),
        reserved: Resources::default(),
        platform: skein_common::node::Platform::default(),
        agent_version: "0".to_owned(),
        runtime_version: "none".to_owned(),
        generic: Vec::new(),
        balances: false,
        pids: 0,
    };
    Command {
        request: None,
        at: Timestamp::from_unix_ms(1_800_000_000_000),
        actor: Actor::User,
        kind: CommandKind::RegisterNode {
            id: NodeId::from_random(number + 1),
            description: Arc::new(description),
            incarnation: 1,
            replaces: None,
        },
    }
}

/// The same command with a request id, so that it can be retried.
pub fn register_once(number: u64) -> Command {
    Command {
        request: Some(RequestKey { id: format!("r{number}"), fingerprint: number }),
        ..register(number)
    }
}

impl StoreTestCluster {
    pub async fn start(count: usize) -> Self {
        Self::start_with(count, |_| {}).await
    }

    /// Starts `count` initial masters and waits until they have a leader.
    pub async fn start_with(count: usize, configure: fn(&mut StoreOptions)) -> Self {
        let cluster = Self::start_unformed(count, configure).await;
        cluster.form(FeatureLevel::NEWEST).await;
        cluster
    }

    /// Commits the first command of a cluster.
    pub async fn form(&self, level: FeatureLevel) {
        let kind = CommandKind::FormCluster { id: ClusterId::from_random(1), level, routed: false };
        let form = async || {
            self.store(self.leader().await).propose(Command::by(Actor::User, kind.clone())).await.ok()
        };
        retry_until_some("the formation", form).await;
        for node in 0..self.nodes.len() {
            self.until(node, |state| state.cluster_id().is_some()).await;
        }
    }

    pub async fn start_unformed(count: usize, configure: fn(&mut StoreOptions)) -> Self {
        let _ = tracing_subscriber::fmt()
            .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
            .with_test_writer()
            .try_init();
        let mut cluster = Self { nodes: Vec::new(), initial: Vec::new(), configure };
        let mut listeners = Vec::new();
        for _ in 0..count {
            listeners.push(cluster.place().await);
        }
        cluster.initial = cluster.nodes.iter().map(|node| node.member.clone()).collect();
        for (node, listener) in listeners.into_iter().enumerate() {
            cluster.open(node, listener, cluster.initial.clone()).await;
        }
        cluster.leader().await;
        cluster
    }

    /// Allocates the ports and the data directory for another master.
    async fn place(&mut self) -> TcpListener {
        let inside = listen().await;
        let outside = listen().await;
        let number = self.nodes.len() + 1;
        let member = MemberNode {
            name: format!("m{number}"),
            api_address: format!("127.0.0.1:{number}"),
            cluster_address: outside.local_addr().unwrap().to_string(),
        };
        let address = inside.local_addr().unwrap();
        let gate = FaultProxy::new(outside, address);
        let folder = crate::data_directory::create().unwrap();
        self.nodes.push(TestMember {
            folder,
            member,
            inside: address,
            gate,
            fatal: Arc::default(),
            running: None,
        });
        inside
    }

    pub fn options(&self, node: usize, initial: Vec<MemberNode>) -> StoreOptions {
        let place = &self.nodes[node];
        let mut options = StoreOptions::new(place.folder.path(), place.member.clone(), initial);
        let fatal = place.fatal.clone();
        options.fatal = FatalHandler::new(move |reason| fatal.lock().unwrap().push(reason.to_owned()));
        options.timing = calm();
        (self.configure)(&mut options);
        options
    }

    async fn open(&mut self, node: usize, listener: TcpListener, initial: Vec<MemberNode>) {
        let store = Store::open(self.options(node, initial)).await.unwrap();
        let stop = CancellationToken::new();
        let served = serve_raft(store.clone(), listener, stop.clone());
        self.nodes[node].running = Some(Running { store, stop, served });
    }

    /// Adds a master that waits to be added.
    pub async fn add_waiting(&mut self) -> usize {
        let listener = self.place().await;
        let node = self.nodes.len() - 1;
        self.open(node, listener, Vec::new()).await;
        node
    }

    /// Stops a master. The others notice immediately.
    pub async fn kill(&mut self, node: usize) {
        let running = self.nodes[node].running.take().unwrap();
        self.set_link_state(node, LinkState::Shut).await;
        running.served.abort();
        running.stop.cancel();
        running.store.shutdown().await;
        let _ = running.served.await;
    }

    pub async fn restart(&mut self, node: usize) {
        self.restart_with(node, self.initial.clone()).await;
    }

    /// Restarts a master with the short default timeouts, so that it requests votes soon after it loses its leader.
    pub async fn restart_with_default_timing(&mut self, node: usize) {
        let others = std::mem::replace(&mut self.configure, |options| options.timing = RaftTiming::default());
        self.restart(node).await;
        self.configure = others;
    }

    /// Restarts a master with this list of initial masters.
    pub async fn restart_with(&mut self, node: usize, initial: Vec<MemberNode>) {
        let address = self.nodes[node].inside;
        let listener =
            retry_until_some("the port is free", async || TcpListener::bind(address).await.ok()).await;
        self.set_link_state(node, LinkState::Open).await;
        self.open(node, listener, initial).await;
    }

    /// Gives a stopped master another address, which all masters are given at their next start.
    pub async fn relocate(&mut self, node: usize) {
        let outside = listen().await;
        let place = &mut self.nodes[node];
        place.member.cluster_address = outside.local_addr().unwrap().to_string();
        place.gate = FaultProxy::new(outside, place.inside);
        self.initial[node] = place.member.clone();
    }

    /// Deletes the data of a stopped master.
    pub fn wipe(&mut self, node: usize) {
        self.nodes[node].folder = crate::data_directory::create().unwrap();
    }

    /// Copies the data directory of a stopped master.
    pub fn copy(&self, node: usize) -> TempDir {
        let copy = crate::data_directory::create().unwrap();
        copy_folder(self.nodes[node].folder.path(), copy.path());
        copy
    }

    /// A copy that the master cannot tell from the original, like a snapshot of its disk.
    pub fn disk_snapshot(&self, node: usize) -> TempDir {
        let copy = self.copy(node);
        directory_stamp::renew(copy.path()).unwrap();
        copy
    }

    /// The data directory of a master.
    pub fn data(&self, node: usize) -> &Path {
        self.nodes[node].folder.path()
    }

    /// Replaces the data directory of a stopped master.
    pub fn put_back(&mut self, node: usize, copy: TempDir) {
        self.nodes[node].folder = copy;
    }

    /// Waits until all members are voters according to one of them.
    pub async fn all_vote(&self, seen_by: usize) {
        let vote = async || {
            let members = self.store(seen_by).status().members;
            let is_so =
                members.len() == self.nodes.len() && members.iter().all(|one| one.role == Role::Voter);
            is_so.then_some(())
        };
        retry_until_some("all members vote", vote).await;
    }

    /// Waits until a master reports a fatal error. Returns the reason and clears it.
    pub async fn fatal(&self, node: usize) -> String {
        retry_until_some("a fatal error", async || self.nodes[node].fatal.lock().unwrap().pop()).await
    }

    pub fn store(&self, node: usize) -> &Store {
        &self.nodes[node].running.as_ref().unwrap().store
    }

    /// Sets the state of the proxy in front of the master.
    pub async fn set_link_state(&mut self, node: usize, link_state: LinkState) {
        self.nodes[node].gate.set(link_state).await;
    }

    /// The formation that calls between the members carry.
    pub fn received(&self, node: usize) -> Received {
        *self.nodes[node].gate.received.lock()
    }

    pub fn formation(&self) -> String {
        FormationId::of(&self.initial).text()
    }

    pub fn name(&self, node: usize) -> String {
        self.nodes[node].member.name.clone()
    }

    pub fn member(&self, node: usize) -> MemberNode {
        self.nodes[node].member.clone()
    }

    pub fn two_others(&self, than: usize) -> (usize, usize) {
        let mut others =
            (0..self.nodes.len()).filter(|node| *node != than && self.nodes[*node].running.is_some());
        (others.next().unwrap(), others.next().unwrap())
    }

    /// The current leader.
    pub async fn leader(&self) -> usize {
        self.leader_without(usize::MAX).await
    }

    /// The current leader, ignoring `gone`.
    pub async fn leader_without(&self, gone: usize) -> usize {
        retry_until_some("a leader", async || {
            (0..self.nodes.len()).find(|node| {
                let running = self.nodes[*node].running.as_ref();
                *node != gone && running.is_some_and(|running| running.store.leadership().borrow().is_self)
            })
        })
        .await
    }

    /// Writes these numbers through the current leader, and retries if a busy machine loses its leader.
    pub async fn write(&self, numbers: std::ops::Range<u64>) {
        let one = async |number| {
            let write = async || {
                let leader = self.leader().await;
                self.store(leader).propose(register(number)).await.ok()?.outcome.ok()
            };
            retry_until_some("a write", write).await;
        };
        stream::iter(numbers).for_each_concurrent(32, one).await;
    }

    /// Makes a linearizable read, and retries if a busy machine does not confirm it in time.
    pub async fn linearize(&self, node: usize) -> Revision {
        retry_until_some("a read", async || self.store(node).linearize().await.ok()).await
    }

    /// Waits until a master's state meets the condition.
    pub async fn until(&self, node: usize, predicate: impl Fn(&ClusterState) -> bool) {
        let store = self.store(node).clone();
        let mut changed = store.changed();
        let wait = changed.wait_for(|_| predicate(&store.snapshot()));
        tokio::time::timeout(TEST_TIMEOUT, wait).await.expect("the state comes").unwrap();
    }

    /// Waits until every master has this entry for the member.
    pub async fn until_member(&self, node: usize, as_is: &MemberNode) {
        let id = self.store(node).status().id;
        let knows = |running: &Running| {
            let members = running.store.status().members;
            members.iter().any(|member| member.id == id && member.cluster_address == as_is.cluster_address)
        };
        let running = || self.nodes.iter().filter_map(|node| node.running.as_ref());
        retry_until_some("all know the member", async || running().all(&knows).then_some(())).await;
    }

    /// Waits until the leader knows that the member has everything that is committed. A quorum alone does not include
    /// the slowest member.
    pub async fn acknowledged(&self, leader: usize, member: usize) {
        let (store, name) = (self.store(leader).clone(), self.name(member));
        let told = async || {
            let status = store.status();
            let matched = status.members.iter().find(|one| one.name == name)?.matched;
            (matched >= Some(status.committed)).then_some(())
        };
        retry_until_some("an acknowledgement", told).await;
    }

    pub async fn stop(mut self) {
        for node in 0..self.nodes.len() {
            if self.nodes[node].running.is_some() {
                self.kill(node).await;
            }
            assert_eq!(*self.nodes[node].fatal.lock().unwrap(), Vec::<String>::new());
        }
    }
}

/// The port stays reserved, so no other test takes it while its master is stopped.
async fn listen() -> TcpListener {
    TcpListener::bind(("127.0.0.1", ReservedPort::reserve().unwrap().keep())).await.unwrap()
}

fn copy_folder(from: &Path, to: &Path) {
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            std::fs::create_dir(&target).unwrap();
            copy_folder(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// Retries `ask` until it returns a value.
pub async fn retry_until_some<T>(what: &str, ask: impl AsyncFn() -> Option<T>) -> T {
    let asking = async {
        loop {
            if let Some(answer) = ask().await {
                return answer;
            }
            tokio::time::sleep(Duration::from_millis(5)).await; // polls: a predicate over other tasks
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, asking).await.unwrap_or_else(|_| panic!("waited too long for {what}"))
}
