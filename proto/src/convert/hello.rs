//! Conversions of the first message of an agent.

use skein_common::{
    ClusterId, NodeId, instance::InstanceReport, node::NodeDescription, routed::NetworkStatus,
};

use super::{InvalidMessage, parse, required};
use crate::{AGENT_PROTOCOL, ProtocolRange, v1};

/// Identifies the agent and lists everything it holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hello {
    pub protocols: ProtocolRange,
    /// `None` when no master has accepted the agent yet.
    pub cluster_id: Option<ClusterId>,
    pub node_id: NodeId,
    /// Grows with every start of the agent.
    pub incarnation: u64,
    /// The highest term that the agent has accepted.
    pub term: u64,
    pub description: NodeDescription,
    pub instances: Vec<InstanceReport>,
    /// The agent can reassemble messages that are sent in parts.
    pub joins_parts: bool,
    /// `None` = the agent does not support network updates.
    pub network: Option<NetworkStatus>,
    /// The owners of the other containers on the same engine.
    pub neighbours: Vec<(ClusterId, NodeId)>,
    /// The agent has no key of its own, and can join with the token of a Welcome.
    pub takes_token: bool,
    /// The agent can pull images in advance, resolve tags and store pushed images.
    pub runs_image_tasks: bool,
    /// The agent can back up and restore volumes.
    pub runs_volume_tasks: bool,
    /// The agent supports the volume tasks and fields of version 0.3.
    pub extended_volume_tasks: bool,
    pub surveys_storage: bool,
    pub serves_logs: bool,
    pub moves_volumes: bool,
    pub replicates_volumes: bool,
    pub restores_missing_paths: bool,
}

mirror_checked! {
    Hello <=> v1::Hello {
        node_id, incarnation, term, instances, joins_parts, network, takes_token, runs_image_tasks,
        runs_volume_tasks, extended_volume_tasks, surveys_storage, serves_logs, moves_volumes, replicates_volumes,
        restores_missing_paths,
    }
    to_wire(hello) {
        protocol: AGENT_PROTOCOL,
        oldest_protocol: hello.protocols.oldest,
        newest_protocol: hello.protocols.newest,
        cluster_id: hello.cluster_id.map(|id| id.to_string()).unwrap_or_default(),
        description: Some((&hello.description).into()),
        neighbours: hello.neighbours.iter().map(owner_to_wire).collect(),
        revision: 0,
        routing_digest: None,
        routing_shard_sums: [].into(),
        scoped_routing: false,
    }
    from_wire(wire) {
        protocols: match (wire.oldest_protocol, wire.newest_protocol) {
            (_, 0) => ProtocolRange { oldest: wire.protocol, newest: wire.protocol },
            (oldest, newest) => ProtocolRange { oldest, newest },
        },
        cluster_id: match wire.cluster_id.as_str() {
            "" => None,
            text => Some(parse("cluster_id", text)?),
        },
        description: required("description", wire.description)?.try_into()?,
        neighbours: wire.neighbours.iter().map(owner_from_wire).collect::<Result<_, _>>()?,
    }
}

fn owner_to_wire((cluster, node): &(ClusterId, NodeId)) -> v1::ContainerOwner {
    v1::ContainerOwner { cluster_id: cluster.to_string(), node_id: node.to_string() }
}

fn owner_from_wire(wire: &v1::ContainerOwner) -> Result<(ClusterId, NodeId), InvalidMessage> {
    Ok((parse("neighbours.cluster_id", &wire.cluster_id)?, parse("neighbours.node_id", &wire.node_id)?))
}
