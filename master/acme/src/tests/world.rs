//! A cluster and an ACME server in memory. The server holds one order, and does not check signatures.

use std::{sync::Arc, time::Duration};

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use bytes::Bytes;
use hyper::{Request, Response};
use parking_lot::{Mutex, MutexGuard};
use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use serde_json::{Value, json};
use skein_common::{Revision, Timestamp, cluster::ClusterConfig};
use skein_master_state::{
    ClusterState, CommandKind,
    certificates::{CertificateCommand, HostRecord, SealedKey},
    testing::Cluster,
};
use skein_security::{ClusterKey, sealing};

use crate::{DnsAction, Environment, Issuer, schedule};

pub const HOST: &str = "shop.example";

pub struct World(Mutex<Model>);

pub struct Model {
    pub cluster: Cluster,
    /// The leader hangs after this many requests and commits, before it learns the result of the last one.
    pub effects_left: usize,
    pub passes_validation: bool,
    pub is_reachable: bool,
    pub is_rate_limited: bool,
    /// The next requests for this path, up to this number, receive status 404.
    pub not_found: (&'static str, usize),
    pub has_txt_record: bool,
    pub window: Option<[Timestamp; 2]>,
    pub replaces: Value,
    pub orders: usize,
    pub issued: usize,
    key: Arc<ClusterKey>,
    status: &'static str,
    chain: String,
}

impl World {
    pub fn new() -> Arc<Self> {
        let world = Self(Mutex::new(Model {
            cluster: Cluster::new(0),
            effects_left: usize::MAX,
            passes_validation: true,
            is_reachable: false,
            is_rate_limited: false,
            not_found: ("", 0),
            has_txt_record: false,
            window: None,
            replaces: Value::Null,
            orders: 0,
            issued: 0,
            key: Arc::new(ClusterKey::generate()),
            status: "pending",
            chain: String::new(),
        }));
        world.configure(|config| {
            (config.acme.agree, config.acme.directory) = (Some(true), Some("https://ca.test/dir".to_owned()));
            (config.console.host, config.console.certificate) =
                (Some(HOST.to_owned()), Some("auto".to_owned()));
        });
        Arc::new(world)
    }

    pub fn model(&self) -> MutexGuard<'_, Model> {
        self.0.lock()
    }

    pub fn record(&self) -> HostRecord {
        HostRecord::clone(&self.state().acme().hosts[HOST])
    }

    pub fn configure(&self, change: impl FnOnce(&mut ClusterConfig)) {
        let mut config = self.state().settings().config.clone();
        change(Arc::make_mut(&mut config));
        self.model().cluster.accept(CommandKind::ConfigureCluster { expected: None, config });
    }

    /// Lets time pass, and has a new leader perform what is due.
    pub async fn run_after(self: &Arc<Self>, time: Duration) {
        self.model().cluster.pass(time);
        let state = self.state();
        for task in schedule::due(&state, self.now()) {
            Issuer::new(self.clone()).perform(&state, &task).await;
        }
    }

    async fn effect<T>(&self, effect: impl FnOnce(&mut Model) -> T) -> T {
        let result = effect(&mut self.model());
        self.model().effects_left -= 1;
        if self.model().effects_left == 0 {
            std::future::pending::<()>().await;
        }
        result
    }
}

impl Model {
    fn respond(&mut self, request: &Request<Bytes>) -> String {
        let path = request.uri().path();
        match path {
            "/new-order" => {
                let signed: Value = serde_json::from_slice(request.body()).unwrap();
                let payload = BASE64_URL_SAFE_NO_PAD.decode(signed["payload"].as_str().unwrap()).unwrap();
                self.replaces = serde_json::from_slice::<Value>(&payload).unwrap()["replaces"].clone();
                (self.orders, self.status) = (self.orders + 1, "pending");
            }
            "/http-01" => self.status = if self.passes_validation { "ready" } else { "invalid" },
            "/dns-01" => self.status = if self.has_txt_record { "ready" } else { "invalid" },
            "/finalize" => self.issue(),
            "/order" if self.status == "processing" => self.status = "valid",
            _ => {}
        }
        let error = (self.status == "invalid").then(|| json!({"type": "urn:dns", "detail": "no such\nhost"}));
        let challenge = |kind: &str| json!({"type": kind, "url": format!("/{kind}"), "status": "pending", "error": error});
        match (path, self.window) {
            ("/chain", _) => return self.chain.clone(),
            ("/dir", window) => json!({
                "newNonce": "/nonce", "newAccount": "/account", "newOrder": "/new-order",
                "renewalInfo": window.map(|_| "/ari"),
            }),
            ("/authorization", _) => json!({
                "identifier": {"type": "dns", "value": HOST}, "status": "pending",
                "challenges": [challenge("http-01"), challenge("dns-01")],
            }),
            ("/http-01" | "/dns-01", _) => challenge(&path[1..]),
            (_, Some([start, end])) if path.starts_with("/ari/") => {
                json!({"suggestedWindow": {"start": start.to_string(), "end": end.to_string()}})
            }
            _ => json!({
                "status": self.status, "authorizations": ["/authorization"], "finalize": "/finalize",
                "certificate": "/chain", "replaces": self.replaces,
            }),
        }
        .to_string()
    }

    /// Takes the key from the cluster's state, where it must be by now.
    fn issue(&mut self) {
        assert_eq!(self.status, "ready");
        let key = &self.cluster.state.acme().hosts[HOST].order.as_ref().unwrap().key;
        let pem = sealing::open(&self.key, &SealedKey::name(key.id), &key.sealed).unwrap();
        let key = KeyPair::from_pem(std::str::from_utf8(&pem).unwrap()).unwrap();
        let mut params = CertificateParams::new([HOST.to_owned()]).unwrap();
        params.not_before = date_time_ymd(1970, 1, 1) + self.cluster.now.since(Timestamp::default());
        params.not_after = params.not_before + Duration::from_hours(90 * 24);
        params.use_authority_key_identifier_extension = true;
        self.chain = params.self_signed(&key).unwrap().pem();
        (self.issued, self.status) = (self.issued + 1, "processing");
    }
}

#[async_trait::async_trait]
impl Environment for World {
    fn state(&self) -> Arc<ClusterState> {
        Arc::new(self.model().cluster.state.clone())
    }

    fn now(&self) -> Timestamp {
        self.model().cluster.now
    }

    fn cluster_key(&self, _: &ClusterState) -> Option<Arc<ClusterKey>> {
        Some(self.model().key.clone())
    }

    async fn commit(&self, command: CertificateCommand) -> Option<Revision> {
        let applied = self.effect(|model| model.cluster.apply(CommandKind::Certificate(command))).await;
        applied.outcome.ok().map(|_| self.state().revision())
    }

    async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, String> {
        let head = Response::builder()
            .header("replay-nonce", "n")
            .header("location", "/order")
            .header("retry-after", "7200");
        if self.model().is_rate_limited {
            return Ok(head.status(429).body(Bytes::new()).unwrap());
        }
        if let (path, left @ 1..) = &mut self.model().not_found
            && *path == request.uri().path()
        {
            *left -= 1;
            let problem = json!({"type": "urn:ietf:params:acme:error:malformed", "detail": "not found"});
            return Ok(head.status(404).body(problem.to_string().into()).unwrap());
        }
        Ok(head.body(self.effect(|model| model.respond(&request)).await.into()).unwrap())
    }

    async fn wait_for_nodes(&self, _: &str) {}

    async fn is_reachable(&self, _: &str) -> bool {
        self.model().is_reachable
    }

    async fn change_dns(&self, action: DnsAction, name: &str, _: &str) -> Result<(), String> {
        assert_eq!(name, "_acme-challenge.shop.example.");
        self.effect(|model| model.has_txt_record = action == DnsAction::Present).await;
        Ok(())
    }
}
