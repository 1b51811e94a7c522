//! Agent sessions. Each session receives an agent's reports and sends it its assignments.
//!
//! Invariant: sessions exist only while this master is the leader. When it loses leadership, every session is
//! redirected and closed before the role changes.
//!
//! See `agent` for how assignments are executed and `liveness` for failure detection.

pub mod admission;
pub mod dispatcher;
mod handshake;
pub mod held_instances;
mod machine;
mod network;
mod outdated_masters;
mod protocol;
pub mod registry;
mod routing;
mod routing_codec;
pub mod saved_revision;
mod session;
mod succession;
mod transfer_turns;

use std::{net::IpAddr, sync::Arc, time::Duration};

use skein_common::{ClusterId, NodeId, Revision, monitoring::SamplingSettings};
use skein_master_consensus::store::Store;
use skein_master_leader::dispatch::DispatchBooks;
use skein_master_leader::epoch::LeaderEpoch;
use skein_master_planner::{liveness::LivenessConfig, monitored::MonitoredInstance};
use skein_master_state::{Command, CommandKind, command::Actor};
use skein_proto::v1::{self, session_response::Message};
use tokio::sync::{Notify, watch};
use tonic::Streaming;

use crate::{
    controllers::{autoscaler::LeaderAutoscaling, liveness::NodeContacts, observer::Observer},
    measurements::Measurements,
    outbox::Outbox,
    security::Security,
    status::CallError,
    term_task_group::TermTaskGroup,
};
use admission::SessionAdmission;
use held_instances::HeldInstances;
use registry::SessionRegistry;
use routing_codec::WireRouting;

/// Messages buffered for an agent. A full set of assignments is one message.
pub const SESSION_QUEUE: usize = 16;

/// What the dispatcher and the sessions share: which agents are connected, and what is sent to them.
#[derive(Debug, Default)]
pub struct DispatchState {
    turns: transfer_turns::TransferTurns,
    pub registry: Arc<SessionRegistry>,
    books: DispatchBooks<WireRouting>,
    /// These wake the dispatcher.
    balancer_reported: Notify,
    source_changed: Notify,
    /// The agents' sampling intervals. Sessions forward changes to the agents.
    monitoring: watch::Sender<Arc<SamplingSettings>>,
    /// The instances that agents have while a recovery is open.
    pub holdings: HeldInstances,
}

/// The destinations to which sessions forward agent reports.
#[derive(Debug, Clone)]
pub struct ReportSinks {
    pub heard: Arc<NodeContacts>,
    pub observer: Arc<Observer>,
    pub measurements: Measurements,
    pub autoscaler: Arc<LeaderAutoscaling>,
}

/// The dependencies shared by all sessions.
#[derive(Debug)]
pub struct SessionContext {
    pub cluster_id: ClusterId,
    pub epoch: LeaderEpoch,
    /// No leader of an earlier term has had a later revision.
    pub first_revision: Revision,
    pub store: Store,
    pub security: Security,
    pub liveness: LivenessConfig,
    pub admission: SessionAdmission,
    pub dispatch: DispatchState,
    pub receivers: ReportSinks,
    pub tasks: TermTaskGroup,
}

impl SessionContext {
    /// Returns whether the nodes have confirmed these instances, and prompts those that have not.
    #[must_use]
    pub fn confirm(&self, instances: &[MonitoredInstance]) -> bool {
        let nodes = self.receivers.observer.unconfirmed(instances);
        nodes.iter().for_each(|node| self.dispatch.registry.request_response(*node));
        nodes.is_empty()
    }

    /// Commits a command on behalf of a node's agent.
    async fn propose(&self, node: NodeId, kind: CommandKind) -> Result<(), CallError> {
        self.store.propose(Command::by(Actor::Agent(node), kind)).await?.outcome?;
        Ok(())
    }
}

/// Serves one agent's stream until it closes, as a leader task. `node` is the node that the agent authenticated as.
pub fn start(
    context: Arc<SessionContext>,
    inbound: Streaming<v1::SessionRequest>,
    outbox: Outbox<v1::SessionResponse>,
    node: Option<NodeId>,
    source: Option<IpAddr>,
) {
    let tasks = context.tasks.clone();
    tasks.spawn(async move {
        let session = async {
            if !context.admission.wait().await {
                return None;
            }
            Some(session::serve(context.clone(), &outbox, inbound, node, source).await)
        };
        let end = tokio::select! {
            biased;
            () = context.tasks.stopped() => None,
            end = session => end,
        };
        let Some(end) = end else {
            let message = Some(Message::Redirect(redirect(&context.store)));
            let _ = outbox.send(v1::SessionResponse { message }, Duration::ZERO).await;
            return;
        };
        if let Err(SessionCloseReason::Failed(error)) = end {
            tracing::info!(error = &error as &dyn std::error::Error, "agent session ended");
            outbox.finish(error);
        }
    });
}

/// Redirects an agent to the leader, if this master knows it.
#[must_use]
pub fn redirect(store: &Store) -> v1::Redirect {
    let leader = store.leadership().borrow().leader.clone();
    let leader = leader.map(|leader| leader.api_address).unwrap_or_default();
    v1::Redirect { leader, masters: store.api_addresses() }
}

/// Why a session is closed.
#[derive(Debug)]
pub enum SessionCloseReason {
    /// The agent is gone, so no error can be sent.
    Gone,
    Failed(CallError),
}

impl<E: Into<CallError>> From<E> for SessionCloseReason {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

type SessionResult<T = ()> = Result<T, SessionCloseReason>;
type SessionRequestStream = Streaming<v1::SessionRequest>;
