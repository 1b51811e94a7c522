//! A cluster with two stacks that each have every kind of object.

use std::{sync::Arc, time::Duration};

use serde_json::{Value, json};
use skein_common::{
    NodeId,
    image::{BlobDigest, ImageBlob, ImageManifest},
    instance::Slot,
    metric::usage::InstanceUsage,
    node::Liveness,
};
use skein_master_consensus::store::Store;
use skein_master_planner::testing::{node, tunnel};
use skein_master_state::{
    Command, CommandKind,
    command::Actor,
    storage::volume_backups::{VolumeChange, VolumeCommand},
    workloads::images::{ImageCommand, ImageSpec},
};
use skein_proto::{
    convert::Hello,
    v1::{
        self, access_service_client::AccessServiceClient, agent_service_client::AgentServiceClient,
        session_request, session_response::Message, stack_service_client::StackServiceClient,
    },
};
use tokio_stream::StreamExt as _;
use tonic::{Code, transport::Channel};

use super::client::call;
use crate::cluster::{
    agent::{ScriptedAgent, hello},
    harness::until,
    security::{AuthenticatedChannel, NodeTestClient, SecuredCluster},
    volumes::complete_assignments,
};

/// A stack, and the word that all of its objects are named after.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Tenant {
    pub stack: &'static str,
    pub word: &'static str,
    port: u16,
}

pub const OWN: Tenant = Tenant { stack: "shop", word: "catalog", port: 8001 };
pub const FOREIGN: Tenant = Tenant { stack: "treasury", word: "classified", port: 8002 };
/// Not deployed by the fixture.
pub const VAULT: Tenant = Tenant { stack: "vault", word: "safe", port: 8003 };

const COMPOSE: &str = "
services:
  WORD:
    image: WORD-image:1
    environment: { KEY: WORD }
    ports: ['PORT:80']
    volumes: ['WORD:/data']
    networks: [WORD, common]
    x-skein:
      routes: [{ host: WORD.example, port: 80, tls: auto }]
  WORD-scaled:
    image: WORD-image:1
    x-skein: { autoscale: { min: 1, max: 2 }, updates: notify }
  WORD-pending:
    image: WORD-image:1
    deploy: { placement: { constraints: [node.labels.disk == ssd] } }
    volumes: ['WORD-rows:/data']
  WORD-job:
    image: WORD-image:1
    deploy: { mode: replicated-job }
    x-skein: { schedule: { cron: '@yearly' } }
volumes: { WORD: {}, WORD-rows: {} }
networks: { WORD: {}, common: { external: true } }
";

impl Tenant {
    /// The name of a service, a volume, a network, a config and a secret.
    pub fn name(self) -> String {
        format!("{}_{}", self.stack, self.word)
    }

    pub fn image(self) -> String {
        format!("skein.internal/{}/{}:1", self.stack, self.word)
    }
}

pub struct Fixture {
    pub cluster: SecuredCluster,
    pub admin: AuthenticatedChannel,
}

impl Fixture {
    pub async fn start() -> Self {
        let mut cluster = SecuredCluster::start_with(|config| {
            config.forms_routed = true;
            config.liveness.heartbeat = Duration::from_secs(2);
        })
        .await;
        cluster.add().await;
        let admin = cluster.channel(0, &cluster.user("admin", v1::Role::Admin, &[]).await);
        let fixture = Self { cluster, admin };
        fixture.join_node().await;
        let rule = json!({ "name": "Exists", "expr": "skein_service_desired >= 0" });
        let private = json!({ "name": "Private", "expr": "skein_service_ready{stack=\"treasury\"} > 9" });
        let backups = json!({ "volume_backups": { "location": "/backup" } });
        for (name, request) in [
            ("AlertService/SetAlertConfig", json!({ "config": { "rules": [rule, private] } })),
            (
                "NetworkService/CreateNetwork",
                json!({ "network": { "name": "common", "stacks": [OWN.stack, FOREIGN.stack] } }),
            ),
            (
                "ClusterService/UpdateClusterConfig",
                json!({ "config": backups, "update_mask": "volumeBackups" }),
            ),
            ("SecretService/SetSecret", json!({ "name": "volume-backup-password", "content": "YWJj" })),
        ] {
            fixture.write(name, request).await;
        }
        for tenant in [OWN, FOREIGN] {
            fixture.populate(tenant).await;
        }
        fixture
    }

    pub fn store(&self) -> &Store {
        self.cluster.masters[0].store()
    }

    pub async fn write(&self, name: &str, request: Value) {
        let reply = call(&self.admin, name, &request).await;
        assert_eq!(reply.code, Code::Ok, "{name}: {}", reply.text);
    }

    /// Connects a user of [`OWN`] to the follower, so that the default restriction must survive forwarding.
    pub async fn restricted(&self, name: &str, role: v1::Role) -> AuthenticatedChannel {
        let user = json!({ "name": name, "role": role.as_str_name(), "stacks": [OWN.stack] });
        self.write("AccessService/SetUser", json!({ "user": user })).await;
        let token = self.token(v1::TokenKind::Api, name).await;
        self.cluster.masters[1].store().linearize().await.unwrap();
        self.cluster.channel(1, &token)
    }

    async fn token(&self, kind: v1::TokenKind, user: &str) -> String {
        let request =
            v1::CreateTokenRequest { kind: kind.into(), user: user.to_owned(), ..Default::default() };
        AccessServiceClient::new(self.cluster.root()).create_token(request).await.unwrap().into_inner().token
    }

    async fn join_node(&self) {
        let node = NodeTestClient::new(&self.cluster);
        node.join(&self.token(v1::TokenKind::Node, "").await, 1).await.unwrap();
        let (client, hello) =
            (AgentServiceClient::new(node.channel), Hello { network: Some(tunnel(1)), ..hello(1) });
        let wire = (&hello).into();
        let agent = ScriptedAgent::connect_with(client.clone(), hello, wire).await;
        tokio::spawn(run_agent(agent, client, self.store().clone()));
    }

    async fn populate(&self, tenant: Tenant) {
        let (name, stack) = (tenant.name(), tenant.stack.to_owned());
        let text = COMPOSE.replace("WORD", tenant.word).replace("PORT", &tenant.port.to_string());
        let compose = Some(v1::ReadComposeRequest {
            files: [("compose.yaml".to_owned(), text.into())].into(),
            compose_files: vec!["compose.yaml".to_owned()],
            ..Default::default()
        });
        let request = v1::DeployStackRequest { stack: stack.clone(), compose, ..Default::default() };
        StackServiceClient::new(self.cluster.root()).deploy_stack(request).await.unwrap();
        until("a ready replica", async || {
            let state = self.store().snapshot();
            let is_ready = state.instances_of(state.service_by_name(&name)?.id).any(|one| one.is_ready());
            is_ready.then_some(())
        })
        .await;
        let file = json!({ "name": name, "labels": { "skein.stack": stack }, "content": "YWJj" });
        let silence = json!({ "matchers": [format!("stack={stack}")], "comment": tenant.word });
        self.write("ConfigService/CreateConfig", json!({ "spec": file })).await;
        self.write("SecretService/SetSecret", file).await;
        self.write("AlertService/CreateSilence", json!({ "silence": silence, "lasts": "3600s" })).await;
        self.write("VolumeService/CreateVolumeBackup", json!({ "target": name, "fresh_start": true })).await;
        let config = ImageBlob { digest: BlobDigest::from_hash([1; 32]), size: 1 };
        let manifest = ImageManifest { layers: vec![config.clone()], config, platform: String::new() };
        let spec = Arc::new(ImageSpec {
            reference: tenant.image(),
            stack,
            name: "pushed:latest".to_owned(),
            manifest,
        });
        let push = CommandKind::Image(ImageCommand::Register { spec, holders: [hello(1).node_id].into() });
        self.commit(push).await;
    }

    async fn commit(&self, kind: CommandKind) {
        self.store().propose(Command::by(Actor::User, kind)).await.unwrap().outcome.unwrap();
        self.store().linearize().await.unwrap();
    }

    /// Adds a node without an agent.
    pub async fn register(&self, number: u64, name: &str) -> NodeId {
        let (id, description) = (NodeId::from_random(number), Arc::new(node(name)));
        self.commit(CommandKind::RegisterNode { id, description, incarnation: 1, replaces: None }).await;
        id
    }

    /// Loses `n2` with a volume of each tenant, whose deployer then starts a restore. It fails for lack of a backup.
    pub async fn restore_lost_node(&self) {
        let node = self.register(2, "n2").await;
        until("the loss of n2", async || {
            (self.store().snapshot().node(node)?.liveness == Liveness::Down).then_some(())
        })
        .await;
        for tenant in [OWN, FOREIGN] {
            let service =
                self.store().snapshot().service_by_name(&format!("{}-pending", tenant.name())).unwrap().id;
            let change = VolumeChange::Release { home: Some(node) };
            self.commit(CommandKind::Volumes(VolumeCommand { service, slot: Slot::Number(1), change })).await;
            let token = self.cluster.user(tenant.word, v1::Role::Deployer, &[tenant.stack]).await;
            let reply = call(
                &self.cluster.channel(0, &token),
                "OperationService/RestoreNode",
                &json!({ "node": "n2" }),
            )
            .await;
            assert_eq!(reply.code, Code::Ok, "{}", reply.text);
        }
    }
}

async fn run_agent(mut agent: ScriptedAgent, client: AgentServiceClient<Channel>, store: Store) {
    let mut beats = tokio::time::interval(Duration::from_millis(300));
    loop {
        tokio::select! {
            message = agent.next() => match message {
                Ok(Message::StartVolumeTask(start)) => drop(tokio::spawn(serve_volumes(client.clone(), start.stream_id))),
                Ok(Message::StartLogs(start)) => drop(tokio::spawn(answer_logs(client.clone(), start))),
                Ok(message) => complete_assignments(&mut agent, message).await,
                Err(_) => return,
            },
            _ = beats.tick() => agent.send(heartbeat(&store)).await,
        }
    }
}

fn heartbeat(store: &Store) -> session_request::Message {
    let state = store.snapshot();
    let instances = state.instances().map(|one| (&InstanceUsage::idle(one.id, store.now())).into()).collect();
    session_request::Message::Heartbeat(v1::Heartbeat { instances, ..Default::default() })
}

async fn answer_logs(mut client: AgentServiceClient<Channel>, start: v1::StartLogs) -> Option<()> {
    let v1::StartLogs { stream_id, task, .. } = start;
    if matches!(task, Some(v1::start_logs::Task::Serve(_))) {
        return crate::cluster::agent::serve_logs(client, stream_id).await;
    }
    let first = v1::PushLogsRequest { stream_id, lines: vec![v1::LogLine::default()], ..Default::default() };
    let last = v1::PushLogsRequest { done: true, ..Default::default() };
    client.push_logs(tokio_stream::iter([first, last])).await.ok().map(drop)
}

/// Reports the volumes and backups of both stacks, because an agent does not know the caller.
async fn serve_volumes(mut client: AgentServiceClient<Channel>, stream_id: String) -> Option<()> {
    let (sender, queue) = tokio::sync::mpsc::channel(1);
    let first = tokio_stream::once(v1::ServeVolumeTaskRequest { stream_id, ..Default::default() });
    let requests = first.chain(tokio_stream::wrappers::ReceiverStream::new(queue));
    let mut orders = client.serve_volume_task(requests).await.ok()?.into_inner();
    let task = orders.message().await.ok()??.task?.task?;
    let mut result = v1::VolumeTaskResult::default();
    for tenant in [OWN, FOREIGN] {
        result.volumes.push(v1::NodeVolume { name: tenant.name(), ..Default::default() });
        if !matches!(&task, v1::volume_task::Task::BackUp(one) if one.service != tenant.name()) {
            let (service, stack) = (tenant.name(), tenant.stack.to_owned());
            let created_at = Some(std::time::SystemTime::now().into());
            result.backups.push(v1::VolumeBackup {
                id: service.clone(),
                service,
                stack,
                created_at,
                slot: 1,
                ..Default::default()
            });
        }
    }
    sender.send(v1::ServeVolumeTaskRequest { result: Some(result), ..Default::default() }).await.ok()?;
    orders.message().await.ok().map(drop)
}
