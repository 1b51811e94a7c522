//! The loop that obtains and renews automatic certificates.
//!
//! Invariant: at most one task runs for each host, and none outlives the leader's epoch.
//!
//! See `skein-master-acme` for the schedule and the protocol.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use hyper::{Request, Response};
use skein_common::{Revision, Timestamp, network::acme::CHALLENGE_PATH};
use skein_master_acme::{
    DnsAction, Environment, Issuer,
    schedule::{self, Task},
};
use skein_master_consensus::store::Store;
use skein_master_state::{
    ClusterState, Command, CommandKind, certificates::CertificateCommand, command::Actor, drain,
};
use skein_os::settings::with_causes;
use skein_security::ClusterKey;
use tokio::time::{Instant, sleep};

use crate::{
    certificates::ServedCertificates,
    http_client::{self, HttpCall, HttpError, HttpLimits},
    provider::{ProviderContext, dns},
    security::Security,
};

const LOOK_EVERY: Duration = Duration::from_secs(1);
const MAX_CONCURRENT: usize = 16;
const ACME_LIMITS: HttpLimits = HttpLimits { within: Duration::from_secs(30), body_bytes: 64 * 1024 };
/// Normally long enough for an unresponsive node to be marked down.
const NODES_WITHIN: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub struct CertificateLoop {
    pub store: Store,
    pub security: Security,
    pub served: Arc<ServedCertificates>,
    pub providers: ProviderContext,
}

impl CertificateLoop {
    pub async fn run(self) {
        let store = self.store.clone();
        let issuer = &Issuer::new(Arc::new(self));
        let (mut running, mut busy) = (FuturesUnordered::new(), BTreeSet::new());
        let mut finished = BTreeMap::<String, (Task, Instant)>::new();
        loop {
            finished.retain(|_, (_, repeat_at)| *repeat_at > Instant::now());
            let state = store.snapshot();
            for task in schedule::due(&state, store.now()) {
                let is_early = finished.get(&task.host).is_some_and(|(last, _)| *last == task);
                if !is_early && busy.len() < MAX_CONCURRENT && busy.insert(task.host.clone()) {
                    let state = state.clone();
                    running.push(async move { (issuer.perform(&state, &task).await, task) });
                }
            }
            drop(state);
            tokio::select! {
                () = sleep(LOOK_EVERY) => {}
                Some((pause, task)) = running.next() => {
                    busy.remove(&task.host);
                    finished.insert(task.host.clone(), (task, Instant::now() + pause));
                }
            }
        }
    }
}

#[tonic::async_trait]
impl Environment for CertificateLoop {
    fn state(&self) -> Arc<ClusterState> {
        self.store.snapshot()
    }

    fn now(&self) -> Timestamp {
        self.store.now()
    }

    fn cluster_key(&self, state: &ClusterState) -> Option<Arc<ClusterKey>> {
        self.security.key_of(state.access())
    }

    async fn commit(&self, command: CertificateCommand) -> Option<Revision> {
        let actor = Actor::Controller("certificates".to_owned());
        let committed =
            self.store.propose(Command::by(actor, CommandKind::Certificate(command))).await.ok()?;
        self.store.changed().wait_for(|applied| *applied >= committed.revision).await.ok()?;
        committed.outcome.is_ok().then_some(committed.revision)
    }

    async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, String> {
        if request.uri().scheme_str() != Some("https") {
            return Err("the ACME server refers to a URL without https".to_owned());
        }
        let (state, mut call) = (self.state(), HttpCall::of_request(request).with_bounds(ACME_LIMITS));
        if let Some(name) = &state.settings().config.acme.ca {
            let trusting = state.config_by_name(name).and_then(|config| call.trusting(&config.spec.content));
            call = trusting
                .ok_or_else(|| format!("acme.ca: config {name} does not contain a CA certificate"))?;
        }
        http_client::send_for_any_status(call).await.map_err(|error| {
            let hint = if matches!(error, HttpError::Tls { .. }) {
                "; for a private server, check acme.ca"
            } else {
                ""
            };
            format!("ACME server: {}{hint}", with_causes(&error))
        })
    }

    async fn wait_for_nodes(&self, host: &str) {
        let deadline = Instant::now() + NODES_WITHIN;
        while !self.served.respond_to_challenges(drain::balancers(&self.state()), host)
            && Instant::now() < deadline
        {
            sleep(LOOK_EVERY / 4).await;
        }
    }

    async fn is_reachable(&self, host: &str) -> bool {
        let Some(account) = self.state().acme().account.clone() else { return false };
        let token = format!("skein-check-{:016x}", rand::random::<u64>());
        // The host is one of this cluster's own, which a proxy may not reach. A failed check never blocks an order.
        let call = |scheme| HttpCall::get(format!("{scheme}://{host}{CHALLENGE_PATH}{token}")).direct();
        let reply = match http_client::send(call("http")).await {
            // A CDN may enforce HTTPS, which authorities follow without verifying the certificate. The redirect's own
            // target is ignored, so that a foreign server cannot direct the leader's requests.
            Err(HttpError::Redirect { .. }) => http_client::send(call("https").unverified()).await,
            reply => reply,
        };
        reply.is_ok_and(|body| body == format!("{token}.{}", account.thumbprint))
    }

    async fn change_dns(&self, action: DnsAction, name: &str, value: &str) -> Result<(), String> {
        let config = self.state().settings().config.clone();
        dns::change_record(&self.providers, &config.acme, action, name, value).await.map_err(|error| {
            let error = with_causes(&error);
            tracing::warn!(name, ?action, error, "the DNS provider failed");
            format!("DNS provider: {error}")
        })
    }
}
