//! A secured cluster: authorization, how machines join, and when access is revoked or expires.

use std::{path::PathBuf, time::Duration};

use skein_master::server::{
    Master, MasterConfig, MasterHandle,
    joining::{KeySource, MasterJoinTarget},
};
use skein_master_consensus::store::FatalHandler;
use skein_master_planner::testing::{replicated, with_image};
use skein_proto::v1::{
    self, Access, access_service_client::AccessServiceClient, agent_service_client::AgentServiceClient,
    cluster_service_client::ClusterServiceClient, join_service_client::JoinServiceClient,
    secret_service_client::SecretServiceClient, service_service_client::ServiceServiceClient,
    session_request,
};
use skein_security::{
    ClusterKey, ConnectionTrust, TokenText,
    crypto::digest,
    key_pair::{new_key, public_key},
};
use tempfile::TempDir;
use tokio_stream::StreamExt as _;
use tonic::{
    Code, Request, Status,
    codegen::http::uri::PathAndQuery,
    service::{Interceptor, interceptor::InterceptedService},
    transport::{Channel, Endpoint},
};
use tonic_prost::ProstCodec;
use tonic_types::StatusExt as _;

use super::{
    agent::hello,
    harness::{apply_request, eventually, restartable},
};

/// Adds a bearer token to each call.
#[derive(Clone)]
pub struct Bearer(String);

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if !self.0.is_empty() {
            request.metadata_mut().insert("authorization", format!("Bearer {}", self.0).parse().unwrap());
        }
        Ok(request)
    }
}

pub type AuthenticatedChannel = InterceptedService<Channel, Bearer>;

pub struct SecuredCluster {
    pub masters: Vec<MasterHandle>,
    pub folder: TempDir,
}

impl SecuredCluster {
    /// A new cluster of one master, which has elected itself.
    pub async fn start() -> Self {
        Self::start_with(|_| {}).await
    }

    pub async fn start_with(configure: impl FnOnce(&mut MasterConfig)) -> Self {
        let _ = tracing_subscriber::fmt()
            .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
            .with_test_writer()
            .try_init();
        let folder = crate::data_directory::create().unwrap();
        let mut cluster = Self { masters: Vec::new(), folder };
        let mut config = cluster.config(1);
        config.cluster_key = KeySource { create: true, ..KeySource::default() };
        configure(&mut config);
        let bound = Master::bind(config).await.unwrap();
        let masters = vec![("m1".to_owned(), bound.cluster_address().to_string())];
        cluster.masters.push(bound.with_initial_masters(masters).start().await.unwrap());
        eventually(async || {
            let mut client = ClusterServiceClient::new(cluster.root());
            let status = client.get_status(v1::GetStatusRequest {}).await.ok()?;
            (!status.get_ref().leader.is_empty()).then_some(())
        })
        .await;
        cluster
    }

    pub fn config(&self, number: usize) -> MasterConfig {
        let name = format!("m{number}");
        let mut config = restartable(&name, &self.folder.path().join(&name));
        config.socket = Some(self.socket(number));
        config.provider_dir = Some(self.folder.path().to_owned());
        // Scripted nodes send no heartbeats.
        config.liveness.heartbeat = Duration::from_secs(60);
        config.fatal = FatalHandler::new(|reason| panic!("{reason}"));
        config
    }

    pub fn socket(&self, number: usize) -> PathBuf {
        self.folder.path().join(format!("m{number}.sock"))
    }

    pub fn key(&self) -> ClusterKey {
        ClusterKey::load(&self.folder.path().join("m1/cluster.key")).unwrap()
    }

    /// Adds a master, which joins with a token.
    pub async fn add(&mut self) {
        let request = v1::CreateTokenRequest { kind: v1::TokenKind::Master.into(), ..Default::default() };
        let created = eventually(async || {
            let mut client = AccessServiceClient::new(self.root());
            client.create_token(request.clone()).await.ok().map(tonic::Response::into_inner)
        })
        .await;
        let addresses = vec![self.masters[0].api_address().to_string()];
        // This works even before the membership has the address of a new cluster's first master.
        assert_eq!(created.api_addresses.first(), addresses.first());
        let mut config = self.config(self.masters.len() + 1);
        config.join = Some(MasterJoinTarget { token: created.token.parse().unwrap(), addresses });
        self.masters.push(Master::start(config).await.unwrap());
        let expected = self.masters.len();
        eventually(async || {
            let status =
                ClusterServiceClient::new(self.root()).get_status(v1::GetStatusRequest {}).await.ok()?;
            let is_voter = |member: &&v1::Member| member.role() == v1::MemberRole::Voter;
            (status.get_ref().members.iter().filter(is_voter).count() == expected).then_some(())
        })
        .await;
    }

    /// Connects as root to the first master.
    pub fn root(&self) -> Channel {
        Endpoint::from_shared(format!("unix:{}", self.socket(1).display())).unwrap().connect_lazy()
    }

    pub fn endpoint(&self, master: usize) -> Endpoint {
        Endpoint::from_shared(format!("http://{}", self.masters[master].api_address())).unwrap()
    }

    pub fn channel(&self, master: usize, token: &str) -> AuthenticatedChannel {
        let trust = ConnectionTrust::cluster(self.key().pin()).unwrap();
        InterceptedService::new(trust.connect_lazy(&self.endpoint(master)), Bearer(token.to_owned()))
    }

    /// Creates a user who reads all stacks, and returns an API token after a login.
    pub async fn user(&self, name: &str, role: v1::Role, stacks: &[&str]) -> String {
        let stacks = stacks.iter().map(ToString::to_string).collect();
        let user = Some(v1::User { name: name.to_owned(), role: role.into(), stacks, ..Default::default() });
        let mut root = AccessServiceClient::new(self.root());
        let request = v1::SetUserRequest { user, read_all_stacks: true };
        eventually(async || root.clone().set_user(request.clone()).await.ok()).await;
        let (kind, user) = (v1::TokenKind::Login.into(), name.to_owned());
        let login =
            root.create_token(v1::CreateTokenRequest { kind, user, ..Default::default() }).await.unwrap();
        let token = login.into_inner().token;
        let mut anybody = AccessServiceClient::new(self.channel(0, ""));
        let answer = anybody.login(v1::LoginRequest { token: token.clone() }).await.unwrap().into_inner();
        assert_eq!(answer.user.unwrap().name, name);
        let again = anybody.login(v1::LoginRequest { token }).await.unwrap_err();
        assert_eq!(reason(&again), "INVALID_TOKEN", "a login token works once");
        answer.token
    }

    pub async fn stop(self) {
        for master in self.masters {
            master.halt().await;
        }
    }
}

/// Makes a call with an empty message, and returns the error, if any.
async fn refusal(channel: &AuthenticatedChannel, path: &'static str, wait: Duration) -> Option<Status> {
    let mut client = tonic::client::Grpc::new(channel.clone());
    client.ready().await.unwrap();
    let codec = ProstCodec::<(), ()>::default();
    let call = client.streaming(Request::new(tokio_stream::once(())), PathAndQuery::from_static(path), codec);
    // A call that blocks, such as a watch, counts as accepted.
    tokio::time::timeout(wait, call).await.ok()?.err()
}

pub fn reason(status: &Status) -> String {
    status.get_details_error_info().map(|info| info.reason).unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_rpc_enforces_its_declared_role() {
    let cluster = SecuredCluster::start().await;
    let roles = [
        ("", Access::Public),
        ("viewer", Access::Viewer),
        ("deployer", Access::Deployer),
        ("operator", Access::Operator),
        ("admin", Access::Admin),
    ];
    let mut callers = Vec::new();
    for (name, access) in roles {
        let role = v1::Role::from_str_name(&format!("ROLE_{}", name.to_uppercase()));
        let stacks = if name == "deployer" { &["shop"][..] } else { &[] };
        let token = match role {
            Some(role) => cluster.user(name, role, stacks).await,
            None => String::new(),
        };
        callers.push((name, access, cluster.channel(0, &token)));
    }
    let mut checked = 0;
    for (path, needed) in skein_proto::calls() {
        // Masters serve this service on their own port.
        if needed == Access::Master {
            continue;
        }
        for (name, access, channel) in &callers {
            let may = needed != Access::Node && i32::from(*access) >= i32::from(needed);
            // A slow rejection must not look like a call that blocks.
            let wait = Duration::from_secs(if may { 2 } else { 60 });
            let refusal =
                refusal(channel, path, wait).await.map(|status| reason(&status)).unwrap_or_default();
            let is_refused = ["ROLE_REQUIRED", "NO_TOKEN", "UNKNOWN_NODE"].contains(&refusal.as_str());
            assert_eq!(!is_refused, may, "{name:?} calls {path}, which needs {needed:?}: {refusal}");
            checked += 1;
        }
    }
    assert!(checked > 400, "{checked}");
    cluster.stop().await;
}

/// Each master's audit log entries for the calls in the test below.
const AUDITED: [&str; 3] = [
    "anna ServiceService/ScaleService : NotFound",
    "anna SecretService/SetSecret secret shop_db: Ok",
    "anna SecretService/SetSecret secret bank_db: PermissionDenied",
];

fn audited_call(line: &str) -> String {
    let line: serde_json::Value = serde_json::from_str(line).unwrap();
    let [user, call, object, result] =
        ["user", "call", "object", "result"].map(|field| line[field].as_str().unwrap_or_default());
    format!("{user} {call} {object}: {result}")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joined_masters_authenticate_and_audit_callers() {
    let mut cluster = SecuredCluster::start().await;
    cluster.add().await;
    cluster.add().await;
    let token = cluster.user("anna", v1::Role::Deployer, &["shop"]).await;
    for master in 0..3 {
        let caller = cluster.channel(master, &token);
        let who = AccessServiceClient::new(caller.clone()).get_caller(v1::GetCallerRequest {}).await.unwrap();
        assert_eq!(who.into_inner().user.unwrap().name, "anna");
        // The leader authorizes the call, using the caller's identity that the follower forwards.
        let scale = v1::ScaleServiceRequest {
            service: "nothing".to_owned(),
            replicas: Some(1),
            ..Default::default()
        };
        let missing = ServiceServiceClient::new(caller.clone()).scale_service(scale).await.unwrap_err();
        assert_eq!(missing.code(), Code::NotFound, "{missing}");
        let secret = |name: &str| v1::SetSecretRequest {
            name: name.to_owned(),
            content: format!("content {master}").into_bytes().into(),
            ..Default::default()
        };
        let mut secrets = SecretServiceClient::new(caller);
        assert!(secrets.set_secret(secret("shop_db")).await.unwrap().into_inner().changed);
        let denied = secrets.set_secret(secret("bank_db")).await.unwrap_err();
        assert_eq!(
            (denied.code(), reason(&denied)),
            (Code::PermissionDenied, "PERMISSION_DENIED".to_owned())
        );
    }
    // Every master writes the same audit entries for the same calls.
    let audited = |master: &str| {
        let log = std::fs::read_to_string(cluster.folder.path().join(master).join("audit.jsonl"));
        let lines = log.unwrap_or_default().lines().map(audited_call).collect::<Vec<_>>();
        lines.into_iter().filter(|line| line.starts_with("anna")).collect::<Vec<_>>()
    };
    for master in ["m1", "m2", "m3"] {
        eventually(async || (audited(master) == AUDITED).then_some(())).await;
    }
    // A caller cannot assert its own identity.
    let mut forged = Request::new(v1::ListUsersRequest::default());
    forged.metadata_mut().insert("skein-caller", "\"Root\"".parse().unwrap());
    let refused = AccessServiceClient::new(cluster.channel(1, "")).list_users(forged).await.unwrap_err();
    assert_eq!(reason(&refused), "NO_TOKEN");
    // A master needs only its data directory to restart.
    let restarted = cluster.masters.remove(2);
    let (api_address, cluster_address) = (restarted.api_address(), restarted.cluster_address());
    restarted.halt().await;
    let config = MasterConfig { api_address, cluster_address, ..cluster.config(3) };
    cluster.masters.push(Master::start(config).await.unwrap());
    eventually(async || {
        let mut client = ClusterServiceClient::new(cluster.channel(2, &token));
        let status = client.get_status(v1::GetStatusRequest {}).await.ok()?.into_inner();
        (!status.leader.is_empty()).then_some(())
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unauthenticated_clients_get_specific_errors() {
    let cluster = SecuredCluster::start().await;
    let plain = cluster.endpoint(0).connect_lazy();
    let refused = ClusterServiceClient::new(plain).get_status(v1::GetStatusRequest {}).await.unwrap_err();
    assert_eq!((refused.code(), reason(&refused)), (Code::Unauthenticated, "TLS_REQUIRED".to_owned()));
    let other =
        ConnectionTrust::cluster(ClusterKey::generate().pin()).unwrap().connect_lazy(&cluster.endpoint(0));
    let refused = ClusterServiceClient::new(other).get_status(v1::GetStatusRequest {}).await.unwrap_err();
    assert_eq!(
        refused.code(),
        Code::Unavailable,
        "the client does not trust a master of another cluster: {refused}"
    );
    // Only a leader can tell that a token is unknown.
    cluster.user("anna", v1::Role::Viewer, &[]).await;
    let invented = TokenText::generate(skein_security::TokenPurpose::Api, cluster.key().pin()).to_string();
    let caller = cluster.channel(0, &invented);
    let refused = ClusterServiceClient::new(caller).get_status(v1::GetStatusRequest {}).await.unwrap_err();
    assert_eq!((refused.code(), reason(&refused)), (Code::Unauthenticated, "INVALID_TOKEN".to_owned()));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoking_a_token_closes_its_open_watch() {
    let cluster = SecuredCluster::start().await;
    let token = cluster.user("anna", v1::Role::Viewer, &[]).await;
    let mut services = ServiceServiceClient::new(cluster.channel(0, &token));
    let mut watch = services.watch_services(v1::WatchServicesRequest::default()).await.unwrap().into_inner();
    assert!(watch.next().await.unwrap().is_ok(), "the watch is open");
    let mut root = AccessServiceClient::new(cluster.root());
    root.revoke_token(v1::RevokeTokenRequest { token }).await.unwrap();
    let end = loop {
        match watch.next().await {
            Some(Ok(_)) => {}
            other => break other,
        }
    };
    assert_eq!(reason(&end.unwrap().unwrap_err()), "REVOKED");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changing_a_role_closes_open_watches_with_that_cause() {
    let cluster = SecuredCluster::start().await;
    let token = cluster.user("anna", v1::Role::Admin, &[]).await;
    let mut services = ServiceServiceClient::new(cluster.channel(0, &token));
    let watch = services.watch_services(v1::WatchServicesRequest::default()).await.unwrap().into_inner();
    cluster.user("anna", v1::Role::Viewer, &[]).await;
    let end = watch.filter_map(Result::err).next().await.unwrap();
    assert!(reason(&end) == "REVOKED" && end.message().contains("permissions"), "{end}");
    cluster.stop().await;
}

pub struct NodeTestClient {
    pub key: Vec<u8>,
    pub channel: Channel,
}

impl NodeTestClient {
    pub fn new(cluster: &SecuredCluster) -> Self {
        let key = new_key();
        Self { channel: Self::connect(cluster, &key), key }
    }

    fn connect(cluster: &SecuredCluster, key: &[u8]) -> Channel {
        ConnectionTrust::node(cluster.key().pin(), key).unwrap().connect_lazy(&cluster.endpoint(0))
    }

    pub async fn join(&self, token: &str, number: u64) -> Result<(), Status> {
        let node_id = hello(number).node_id.to_string();
        let request =
            v1::JoinNodeRequest { token: token.to_owned(), node_id, node_name: format!("n{number}") };
        JoinServiceClient::new(self.channel.clone()).join_node(request).await.map(drop)
    }

    /// Opens a session, and returns its first message.
    pub async fn session(&self, number: u64) -> Result<tonic::Streaming<v1::SessionResponse>, Status> {
        let first = session_request::Message::Hello((&hello(number)).into());
        let requests =
            tokio_stream::once(v1::SessionRequest { message: Some(first) }).chain(tokio_stream::pending());
        let session = AgentServiceClient::new(self.channel.clone()).session(requests).await?;
        let mut session = session.into_inner();
        session.message().await?;
        Ok(session)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_key_authenticates_only_its_node_until_removal() {
    let cluster = SecuredCluster::start().await;
    let mut root = AccessServiceClient::new(cluster.root());
    let request = v1::CreateTokenRequest { kind: v1::TokenKind::Node.into(), uses: 2, ..Default::default() };
    let token =
        eventually(async || root.clone().create_token(request.clone()).await.ok()).await.into_inner().token;
    let (one, two) = (NodeTestClient::new(&cluster), NodeTestClient::new(&cluster));
    assert_eq!(reason(&one.session(1).await.unwrap_err()), "UNKNOWN_NODE");
    one.join(&token, 1).await.unwrap();
    one.join(&token, 1).await.unwrap();
    two.join(&token, 2).await.unwrap();
    assert_eq!(reason(&NodeTestClient::new(&cluster).join(&token, 3).await.unwrap_err()), "INVALID_TOKEN");
    assert_eq!(reason(&two.session(1).await.unwrap_err()), "OTHER_NODE");
    let mut session = one.session(1).await.unwrap();
    let fetch = |number: u64| v1::FetchConfigRequest {
        node_id: hello(number).node_id.to_string(),
        config_id: "0000000000001".to_owned(),
        ..Default::default()
    };
    let mut agent = AgentServiceClient::new(two.channel.clone());
    assert_eq!(reason(&agent.fetch_config(fetch(1)).await.unwrap_err()), "OTHER_NODE");

    // A new key replaces the old one when it is used.
    let next = new_key();
    let renewal = v1::RenewNodeKeyRequest { key_digest: digest(&public_key(&next)).0.to_vec().into() };
    JoinServiceClient::new(two.channel.clone()).renew_node_key(renewal).await.unwrap();
    let renewed = NodeTestClient { channel: NodeTestClient::connect(&cluster, &next), key: next };
    renewed.session(2).await.unwrap();
    eventually(async || {
        let old = NodeTestClient { channel: NodeTestClient::connect(&cluster, &two.key), key: Vec::new() };
        (reason(&old.session(2).await.err()?) == "UNKNOWN_NODE").then_some(())
    })
    .await;
    assert!(!renewed.key.is_empty());

    // Removing a node closes its session immediately.
    let remove = v1::DeleteNodeRequest { node: "n1".to_owned(), force: true, ..Default::default() };
    let mut nodes = v1::node_service_client::NodeServiceClient::new(cluster.root());
    nodes.delete_node(remove).await.unwrap();
    while let Ok(Some(_)) = session.message().await {}
    assert_eq!(reason(&one.session(1).await.unwrap_err()), "NODE_REMOVED");
    root.list_tokens(v1::ListTokensRequest::default()).await.unwrap();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secrets_are_never_stored_in_plaintext() {
    let cluster = SecuredCluster::start().await;
    let marked = "correct-horse-battery-staple";
    let set = v1::SetSecretRequest {
        name: "db".to_owned(),
        content: marked.as_bytes().to_vec().into(),
        ..Default::default()
    };
    let mut secrets = SecretServiceClient::new(cluster.root());
    eventually(async || secrets.clone().set_secret(set.clone()).await.ok()).await;
    let listed = secrets.list_secrets(v1::ListSecretsRequest::default()).await.unwrap().into_inner();
    assert_eq!((listed.secrets[0].name.as_str(), listed.secrets[0].version), ("db", 1));
    assert!(!format!("{listed:?}").contains(marked));
    let folder = cluster.folder.path().join("m1");
    cluster.masters.into_iter().next().unwrap().halt().await;
    let mut files = 0;
    let mut folders = vec![folder];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
                continue;
            }
            let content = std::fs::read(&path).unwrap();
            assert!(
                !content.windows(marked.len()).any(|part| part == marked.as_bytes()),
                "{}",
                path.display()
            );
            files += 1;
        }
    }
    assert!(files > 2, "{files}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registry_login_is_served_only_to_nodes_that_need_the_image() {
    let cluster = SecuredCluster::start().await;
    let request = v1::CreateTokenRequest { kind: v1::TokenKind::Node.into(), ..Default::default() };
    let root = AccessServiceClient::new(cluster.root());
    let token = eventually(async || root.clone().create_token(request.clone()).await.ok()).await;
    let node = NodeTestClient::new(&cluster);
    node.join(&token.into_inner().token, 1).await.unwrap();
    let _session = node.session(1).await.unwrap();
    let login = v1::SetSecretRequest {
        name: "registry.a.example_5000".to_owned(),
        content: b"ann:secret".to_vec().into(),
        ..Default::default()
    };
    SecretServiceClient::new(cluster.root()).set_secret(login).await.unwrap();
    let fetch = async |image: &str| {
        let request = v1::FetchConfigRequest {
            node_id: hello(1).node_id.to_string(),
            registry_login_for: image.to_owned(),
            ..Default::default()
        };
        AgentServiceClient::new(node.channel.clone())
            .fetch_config(request)
            .await
            .map(tonic::Response::into_inner)
    };
    let image = "a.example:5000/team/web:1";
    assert_eq!(fetch(image).await.unwrap_err().code(), Code::PermissionDenied, "nothing runs there");
    let spec = with_image(replicated("web", 1), image);
    ServiceServiceClient::new(cluster.root()).apply_service(apply_request(&spec)).await.unwrap();
    let content = eventually(async || fetch(image).await.ok()).await.content;
    assert_eq!(content, &b"ann:secret"[..]);
    let other = fetch("a.example:5000/other:1").await.unwrap_err();
    assert_eq!(other.code(), Code::PermissionDenied);
    cluster.stop().await;
}
