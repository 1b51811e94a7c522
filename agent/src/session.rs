//! The agent's side of the session with the leader: one stream at a time, reconnecting indefinitely.
//!
//! Invariant: there is a single code path: connect, send a Hello with the node's full state, serve the stream, and
//! start over when it closes for any reason. Only the dialer keeps state between streams, so a report can never be
//! partially delivered. Without masters, the agent keeps working on its own.
//!
//! See `worker` for how assignments are handled, and `usage` for samples.

mod applied_endpoints;
mod dialer;
pub(crate) mod exec;
mod log_reader;
pub(crate) mod log_tasks;
pub(crate) mod logs;
mod machine;
mod orphans;
pub(crate) mod seen_revision;
mod sent_reports;
mod stream;

use std::{
    collections::BTreeSet,
    error::Error,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures_util::FutureExt as _;
use skein_agent_network::NetworkHandle;
use skein_common::{ClusterId, NodeId, endpoint::EndpointsUpdate, node::NodeDescription};
use skein_os::systemd;
use skein_proto::{ProtocolRange, convert::Hello};
use skein_security::HandshakeFault;
use tokio::{sync::watch, time};
use tokio_util::sync::CancellationToken;
use tonic_types::StatusExt as _;

pub(crate) use self::stream::SessionComponents;
use self::{
    dialer::{Dial, Dialer},
    stream::{DisconnectReason, Welcome},
};
use crate::{
    connection::{LeaderSessionStatus, MasterTarget, connect},
    credentials::{Credentials, CredentialsError, random_fraction},
    runtime::ContainerRuntime,
};

/// The timeout for querying the engine's version, which happens before each Hello until the version is known.
const VERSION_LIMIT: Duration = Duration::from_secs(1);
/// Longer, because the masters conclude from an empty list that this machine has none of its predecessor's data.
const NEIGHBOURS_LIMIT: Duration = Duration::from_secs(4);

/// After this many rejections as a copy of a running node, the agent exits. It would otherwise take over the node as
/// soon as the original reconnects. A single rejection can result from late messages of this agent's previous run.
const DUPLICATE_REJECTIONS: u32 = 3;

/// The pause between Hellos to a leader that is too old. That leader counts each as a heartbeat, so it does not replace
/// the node's instances, which keep running.
const OLD_MASTER_RETRY: Duration = Duration::from_secs(2);

/// A rejection after which the agent exits.
#[derive(Debug)]
pub(crate) enum FinalRejection {
    Token(String),
    Duplicate,
}

/// The node's identity and settings, as a session needs them.
pub(crate) struct SessionConfig {
    /// The addresses that the user configured.
    pub(crate) masters: Vec<String>,
    pub(crate) node: NodeId,
    pub(crate) incarnation: u64,
    /// Without the engine's version, which is not known yet.
    pub(crate) description: NodeDescription,
}

pub(crate) struct Session {
    config: SessionConfig,
    runtime: Arc<dyn ContainerRuntime>,
    parts: SessionComponents,
    dialer: Dialer,
    credentials: Credentials,
    connection: watch::Sender<LeaderSessionStatus>,
    /// Why the cluster rejected the agent, once it has. The session then stops.
    pub(crate) refusal: Arc<OnceLock<FinalRejection>>,
    /// Why there is no session, kept so that it is logged only once.
    condition: String,
}

impl Session {
    pub(crate) fn new(
        config: SessionConfig,
        runtime: Arc<dyn ContainerRuntime>,
        parts: SessionComponents,
        credentials: Credentials,
        connection: watch::Sender<LeaderSessionStatus>,
    ) -> Self {
        let mut dialer = Dialer::new(credentials.masters(&config.masters), random_fraction());
        dialer.learn(credentials.learned_masters());
        let (refusal, condition) = (Arc::default(), String::new());
        Self { config, runtime, parts, dialer, credentials, connection, refusal, condition }
    }

    /// Runs until `stop` is cancelled.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            () = self.sessions() => {}
        }
    }

    /// Runs sessions one at a time, until the agent stops or its token is rejected.
    async fn sessions(&mut self) {
        // If a Hello omitted running instances, the masters would replace them.
        let mut holdings = self.parts.worker.holdings();
        let (mut duplicates, mut is_removed) = (0, false);
        while holdings.wait_for(|holdings| holdings.complete).await.is_ok() {
            // The masters take a Hello to mean that the node can run instances, so wait for the engine. An existing
            // session stays open and reports an unresponsive engine.
            if self.parts.engine.wait_for(|answers| *answers).await.is_err() {
                return;
            }
            let Dial { address, wait } = self.dialer.next(random_fraction());
            if !wait.is_zero() {
                time::sleep(wait).await;
            }
            let end = self.session(&address).await;
            let was_connected =
                self.connection.send_if_modified(|connection| connection.leader.take().is_some());
            if was_connected {
                (duplicates, is_removed) = (0, false);
            }
            if reports_removal(&end) && !std::mem::replace(&mut is_removed, true) {
                self.stop_serving().await;
            }
            if !matches!(&end, DisconnectReason::Redirected { leader, .. } if !leader.is_empty()) {
                let state = if self.credentials.is_key_unknown() {
                    systemd::NOT_AUTHENTICATED
                } else {
                    "not connected"
                };
                systemd::status(&format!("{state}: {address}: {}", format_error_chain(&end)));
            } else if was_connected {
                systemd::status("not connected: the leader has changed");
            }
            match &end {
                DisconnectReason::Redirected { leader, masters } => {
                    self.dialer.redirected(leader, masters.clone());
                }
                // Reconnect to the same leader immediately.
                DisconnectReason::NewKey => self.dialer.redirected(&address, Vec::new()),
                DisconnectReason::Credentials(error @ CredentialsError::Token(_)) => {
                    let _is_first = self.refusal.set(FinalRejection::Token(error.to_string()));
                    return;
                }
                DisconnectReason::Refused(status) if is_duplicate(status) => {
                    duplicates += 1;
                    if duplicates == DUPLICATE_REJECTIONS {
                        let _is_first = self.refusal.set(FinalRejection::Duplicate);
                        return;
                    }
                    self.dialer.redirected(&address, Vec::new());
                    continue;
                }
                DisconnectReason::OldMaster => {
                    self.log_disconnect_reason(&address, &end);
                    self.dialer.redirected(&address, Vec::new());
                    time::sleep(OLD_MASTER_RETRY).await;
                    continue;
                }
                DisconnectReason::Ending => return,
                DisconnectReason::Silent(_) | DisconnectReason::MachineDead => self.dialer.try_last(&address),
                _ => self.dialer.failed(),
            }
            self.log_disconnect_reason(&address, &end);
        }
    }

    async fn session(&mut self, address: &str) -> DisconnectReason {
        let (node, name) = (self.config.node, &self.config.description.name);
        let trust = match self.credentials.prepare(address, node, name).await {
            Ok(trust) => trust,
            Err(error) => return error.into(),
        };
        let master = MasterTarget { address: address.to_owned(), trust };
        let channel = match connect(&master).await {
            Ok(channel) => channel,
            Err(error) => return DisconnectReason::Unreachable(error),
        };
        self.learn_runtime_version().await;
        let hello = Hello { neighbours: self.neighbours().await, ..self.hello() };
        let stream = match stream::open(channel, &master, hello, &mut self.parts).await {
            Ok(stream) => stream,
            Err(end) => {
                if let DisconnectReason::Refused(status) = &end {
                    self.credentials.record_rejection(status);
                }
                return end;
            }
        };
        let Welcome { wire: welcome, cluster, removed, .. } = &stream.welcome;
        tracing::info!(leader = address, term = welcome.term, "connected to the leader");
        systemd::status(&format!("{} at {address}", systemd::CONNECTED));
        self.condition.clear();
        self.dialer.welcomed(welcome.masters.clone());
        self.credentials.record_accepted_session(&welcome.masters, master.trust.successor());
        if !welcome.join_token.is_empty()
            && self.credentials.accept_offered_token(&welcome.join_token, &welcome.masters)
        {
            return DisconnectReason::NewKey;
        }
        let term = welcome.term;
        self.connection.send_modify(|connection| {
            let sessions = connection.sessions + 1;
            let (leader, trust) = (Some(address.to_owned()), master.trust.clone());
            *connection = LeaderSessionStatus { leader, term, sessions, trust };
        });
        let removing = orphans::remove(Arc::clone(&self.runtime), *cluster, removed.clone());
        let end = tokio::select! {
            end = stream.serve(random_fraction(), removing.boxed()) => end,
            () = self.credentials.renew_when_due(&master) => DisconnectReason::NewKey,
        };
        tracing::info!(leader = address, reason = %end, "the session ended");
        end
    }

    /// A removed node reaches no other node, and its replicas may run elsewhere. Its clients try another address if they
    /// are refused, but not after an error.
    async fn stop_serving(&self) {
        self.parts.machine.iter().for_each(|machine| machine.note_removal());
        // In a plaintext cluster, the message is not authenticated, and the node registers again.
        if !self.credentials.is_secure() {
            return;
        }
        self.parts.worker.note_removal().await;
        let Some(balancer) = &self.parts.balancer else { return };
        // A later session must send all endpoints again.
        self.parts.network.iter().for_each(|network| network.set_routing_digest(&[]));
        balancer
            .apply(EndpointsUpdate {
                term: 0,
                generation: u64::MAX,
                from: None,
                services: Vec::new(),
                refused: Vec::new(),
                removals: Vec::new(),
                labels: None,
            })
            .await;
    }

    fn hello(&self) -> Hello {
        Hello {
            protocols: ProtocolRange::OURS,
            cluster_id: self.parts.worker.cluster(),
            node_id: self.config.node,
            incarnation: self.config.incarnation,
            term: self.parts.worker.term(),
            description: self.config.description.clone(),
            instances: Vec::new(),
            network: self.parts.network.as_ref().map(NetworkHandle::status),
            neighbours: Vec::new(),
            takes_token: !self.credentials.is_secure(),
            supports_rotated_backups: true,
        }
    }

    /// Returns the other nodes that have containers or volumes on this engine. If the engine is unresponsive, the next
    /// Hello lists them.
    async fn neighbours(&self) -> Vec<(ClusterId, NodeId)> {
        let owners = time::timeout(NEIGHBOURS_LIMIT, self.runtime.owners()).await;
        let mut owners = owners.ok().and_then(Result::ok).unwrap_or_default();
        // Only a new node looks for a predecessor, whose services may all have been stopped.
        if self.parts.worker.cluster().is_none()
            && let Ok(Ok(more)) = time::timeout(NEIGHBOURS_LIMIT, self.runtime.volume_owners()).await
        {
            owners.extend(more);
        }
        let others = owners.into_iter().filter(|owner| owner.node != self.config.node);
        others.map(|owner| (owner.cluster, owner.node)).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// If the engine is unresponsive, the session starts without its version.
    async fn learn_runtime_version(&mut self) {
        let known = &mut self.config.description.runtime_version;
        if known.is_empty()
            && let Ok(Ok(version)) = time::timeout(VERSION_LIMIT, self.runtime.version()).await
        {
            *known = version;
        }
    }

    /// Logs why there is no session, if the reason has changed.
    fn log_disconnect_reason(&mut self, address: &str, end: &DisconnectReason) {
        let error = end as &dyn Error;
        let condition = match end {
            DisconnectReason::Redirected { leader, .. } if !leader.is_empty() => return,
            // This may be an election, a restart or a lost leader. The next connection attempt will show which.
            DisconnectReason::Redirected { .. }
            | DisconnectReason::Closed
            | DisconnectReason::Silent(_)
            | DisconnectReason::MachineDead
            | DisconnectReason::Broken(_)
            | DisconnectReason::NewKey
            | DisconnectReason::Ending => {
                tracing::debug!(master = address, error, "no session");
                return;
            }
            // Retrying does not help, and the message changes with the time.
            _ if matches!(HandshakeFault::of(end), Some(HandshakeFault::ClockSkew { .. })) => {
                "clock".to_owned()
            }
            DisconnectReason::Unreachable(_) | DisconnectReason::NoWelcome => "unreachable".to_owned(),
            DisconnectReason::Credentials(error) if error.is_temporary() => "unreachable".to_owned(),
            // Omit the address, because the agent tries each master in turn and all of them give the same reason.
            DisconnectReason::Credentials(_) | DisconnectReason::Refused(_) | DisconnectReason::OldMaster => {
                format_error_chain(end)
            }
            DisconnectReason::NotObeyed(_)
            | DisconnectReason::OtherTerm { .. }
            | DisconnectReason::Malformed(_) => {
                format!("{address}: {}", format_error_chain(end))
            }
        };
        if self.condition == condition {
            return;
        }
        if condition == "unreachable" {
            tracing::info!(master = address, error, "a master cannot be reached; containers keep running");
        } else {
            tracing::warn!(
                master = address,
                error,
                "the master rejected this node or is incompatible with it"
            );
        }
        self.condition = condition;
    }
}

/// An unknown key is no evidence of a removal, because restored masters lack the newer keys.
fn reports_removal(end: &DisconnectReason) -> bool {
    let (DisconnectReason::Broken(status) | DisconnectReason::Refused(status)) = end else { return false };
    status.get_details_error_info().is_some_and(|info| info.reason == "NODE_REMOVED")
}

fn is_duplicate(status: &tonic::Status) -> bool {
    status.get_details_error_info().is_some_and(|info| info.reason == "DUPLICATE_NODE")
}

/// Formats an error and its causes on one line.
fn format_error_chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    for error in std::iter::successors(error.source(), |error| (*error).source()) {
        // Some wrappers repeat the message of their source.
        if !text.ends_with(&error.to_string()) {
            text = format!("{text}: {error}");
        }
    }
    text
}
