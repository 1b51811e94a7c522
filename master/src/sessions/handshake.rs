//! The start of a session: checks the agent's Hello and registers its node.

use std::{net::IpAddr, sync::Arc, time::Duration};

use skein_common::{NodeId, Revision, node::Liveness};
use skein_master_leader::routing_log::RoutingPosition;
use skein_master_planner::liveness::rejection::AgentRejection;
use skein_master_state::CommandKind;
use skein_proto::{
    ProtocolRange,
    convert::Hello,
    v1::{self, session_request},
};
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

/// Returns the Hello, and its balancer's position in the routing log, once its node is registered. `node` is the node
/// that the agent authenticated as.
pub(super) async fn accept(
    context: &SessionContext,
    inbound: &mut SessionRequestStream,
    node: Option<NodeId>,
    source: Option<IpAddr>,
) -> Result<(Hello, Option<RoutingPosition>), SessionCloseReason> {
    let wire = receive_hello(inbound).await?;
    let (digest, is_scoped) = (wire.routing_digest().to_vec(), wire.scoped_routing);
    let (revision, sums) = (Revision(wire.revision), routing_codec::shard_sums(&wire.routing_shard_sums));
    let hello = check_hello(context, wire, node)?;
    let position =
        hello.description.balances.then(|| RoutingPosition::new(hello.node_id, digest, sums, is_scoped));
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

async fn receive_hello(inbound: &mut SessionRequestStream) -> Result<v1::Hello, SessionCloseReason> {
    let late = |_| SessionError::NoHello { within: HELLO_WITHIN };
    let first = timeout(HELLO_WITHIN, inbound.message()).await.map_err(late)?;
    let first = first.map_err(|status| {
        end_of_stream(status).map_or(SessionCloseReason::Gone, SessionCloseReason::Failed)
    })?;
    match first.ok_or(SessionCloseReason::Gone)?.message {
        Some(session_request::Message::Hello(wire)) => Ok(wire),
        _ => Err(SessionError::NoHello { within: HELLO_WITHIN }.into()),
    }
}

/// Checks that the agent may connect.
fn check_hello(context: &SessionContext, wire: v1::Hello, node: Option<NodeId>) -> Result<Hello, CallError> {
    // All releases speak protocol 1. Every agent sets this flag since version 0.7, whatever its node can do.
    let is_supported = wire.moves_volumes;
    let mut hello = Hello::try_from(wire)?;
    let masters = context.store.api_addresses();
    hello.description.mark_manager(masters.iter().map(String::as_str));
    if let Some(theirs) = hello.cluster_id.filter(|theirs| *theirs != context.cluster_id) {
        let (ours, theirs) = (context.cluster_id.to_string(), theirs.to_string());
        return Err(SessionError::OtherCluster { ours, theirs }.into());
    }
    if let Some(node) = node.filter(|node| *node != hello.node_id) {
        return Err(AccessError::OtherNode { node: node.to_string() }.into());
    }
    if !is_supported {
        if context.store.snapshot().node(hello.node_id).is_some() {
            context.receivers.heard.reject(hello.node_id, AgentRejection::OldVersion);
        }
        return Err(SessionError::OldAgent { agent: hello.description.agent_version }.into());
    }
    protocol::agree(ProtocolRange::OURS, hello.protocols, &hello.description.agent_version)?;
    Ok(hello)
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
        context.propose(hello.node_id, kind).await?;
    }
    let kind = CommandKind::RegisterNode {
        id: hello.node_id,
        description: Arc::new(hello.description.clone()),
        incarnation: hello.incarnation,
        replaces,
    };
    context.propose(hello.node_id, kind).await
}
