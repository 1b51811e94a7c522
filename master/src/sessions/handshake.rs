//! The start of a session: checks the agent's Hello and registers its node.

use std::{net::IpAddr, sync::Arc, time::Duration};

use skein_common::{NodeId, Revision, node::Liveness};
use skein_master_consensus::store::ProposeError;
use skein_master_leader::routing_log::RoutingPosition;
use skein_master_planner::liveness::rejection::AgentRejection;
use skein_master_state::{Command, CommandKind, command::Actor};
use skein_proto::{ProtocolRange, convert::Hello, v1::session_request};
use tokio::time::timeout;

use super::{
    SessionCloseReason, SessionContext, SessionRequestStream, outdated_masters, protocol, routing_codec,
    succession,
};
use crate::{
    measurements::node_conditions::AgentProcess,
    status::{AccessError, CallError, SessionError, end_of_stream},
};

/// Timeout for the agent's Hello.
const HELLO_WITHIN: Duration = Duration::from_secs(5);

/// Returns the Hello and its position in the routing log once its node is registered. `node` is the node that the agent
/// authenticated as.
pub(super) async fn accept(
    context: &SessionContext,
    inbound: &mut SessionRequestStream,
    node: Option<NodeId>,
    source: Option<IpAddr>,
) -> Result<(Hello, Option<RoutingPosition>), SessionCloseReason> {
    let (hello, position, revision) = receive_hello(context, inbound).await?;
    if let Some(node) = node.filter(|node| *node != hello.node_id) {
        return Err(CallError::from(AccessError::OtherNode { node: node.to_string() }).into());
    }
    outdated_masters::check(context, &hello, revision).await?;
    let process = AgentProcess { incarnation: hello.incarnation, source };
    let heartbeat = context.liveness.heartbeat(context.store.snapshot().node_count());
    let conditions = &context.receivers.measurements.conditions;
    if conditions.detect_duplicate(hello.node_id, process, heartbeat).await {
        return Err(SessionError::DuplicateNode.into());
    }
    register(context, &hello, revision).await?;
    Ok((hello, position))
}

/// Waits for the Hello, and checks that the agent may connect.
async fn receive_hello(
    context: &SessionContext,
    inbound: &mut SessionRequestStream,
) -> Result<(Hello, Option<RoutingPosition>, Revision), SessionCloseReason> {
    let late = |_| SessionError::NoHello { within: HELLO_WITHIN };
    let first = timeout(HELLO_WITHIN, inbound.message()).await.map_err(late)?;
    let first = first.map_err(|status| {
        end_of_stream(status).map_or(SessionCloseReason::Gone, SessionCloseReason::Failed)
    })?;
    let Some(session_request::Message::Hello(wire)) = first.ok_or(SessionCloseReason::Gone)?.message else {
        return Err(SessionError::NoHello { within: HELLO_WITHIN }.into());
    };
    let (digest, is_scoped) = (wire.routing_digest.as_deref().map(<[u8]>::to_vec), wire.scoped_routing);
    let (revision, sums) = (Revision(wire.revision), routing_codec::shard_sums(&wire.routing_shard_sums));
    let mut hello = Hello::try_from(wire)?;
    let position = digest.map(|digest| RoutingPosition::new(hello.node_id, digest, sums, is_scoped));
    let masters = context.store.api_addresses();
    hello.description.mark_manager(masters.iter().map(String::as_str));
    protocol::agree(ProtocolRange::OURS, hello.protocols, &hello.description.agent_version)?;
    if let Some(theirs) = hello.cluster_id.filter(|theirs| *theirs != context.cluster_id) {
        let (ours, theirs) = (context.cluster_id.to_string(), theirs.to_string());
        return Err(SessionError::OtherCluster { ours, theirs }.into());
    }
    Ok((hello, position, revision))
}

/// Registers the agent's description of its machine, unless the state already has it. After a change of leader all
/// agents reconnect, mostly with nothing new.
async fn register(context: &SessionContext, hello: &Hello, seen: Revision) -> Result<(), CallError> {
    let state = context.store.snapshot();
    let name = &hello.description.name;
    if let Some(key) = state.access().node_keys.get(&hello.node_id).filter(|key| !key.allows_name(name)) {
        return Err(AccessError::OtherName {
            allowed: key.name.clone().unwrap_or_default(),
            name: name.clone(),
        }
        .into());
    }
    let known = state.node(hello.node_id).is_some_and(|node| {
        node.incarnation == hello.incarnation
            && node.liveness == Liveness::Ready
            && node.description == hello.description
    });
    if known && !state.is_rolled_back(hello.node_id, seen) {
        return Ok(());
    }
    let replaces = succession::predecessor(&state, context.cluster_id, hello);
    let contacts = &context.receivers.heard;
    if let Some(owner) = state.node_by_name(name).filter(|owner| {
        state.node(hello.node_id).is_none() && !hello.neighbours.contains(&(context.cluster_id, owner.id))
    }) {
        contacts.reject(owner.id, AgentRejection::NameTaken);
    }
    let connected = |node| context.dispatch.registry.of(node).is_some();
    let preparation = succession::preparation(&state, hello, seen, replaces, connected);
    drop(state);
    if let Some(kind) = preparation {
        let proposed = context.store.propose(Command::by(Actor::Agent(hello.node_id), kind)).await;
        if matches!(proposed, Err(ProposeError::NeedsUpgrade { .. })) {
            contacts.reject(hello.node_id, AgentRejection::OutdatedAgent);
        }
        proposed?.outcome?;
    }
    let kind = CommandKind::RegisterNode {
        id: hello.node_id,
        description: Arc::new(hello.description.clone()),
        incarnation: hello.incarnation,
        replaces,
    };
    let command = Command::by(Actor::Agent(hello.node_id), kind);
    context.store.propose(command).await?.outcome?;
    Ok(())
}
