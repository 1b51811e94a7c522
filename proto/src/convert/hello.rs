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
    /// `None` = the agent does not support network updates.
    pub network: Option<NetworkStatus>,
    /// The owners of the other containers on the same engine.
    pub neighbours: Vec<(ClusterId, NodeId)>,
    /// The agent has no key of its own, and can join with the token of a Welcome.
    pub takes_token: bool,
    /// The agent knows that each cluster key has its own backup repository.
    pub supports_rotated_backups: bool,
}

mirror_checked! {
    Hello <=> v1::Hello {
        node_id, incarnation, term, instances, network, takes_token, supports_rotated_backups,
    }
    to_wire(hello) {
        protocol: AGENT_PROTOCOL,
        oldest_protocol: hello.protocols.oldest,
        newest_protocol: hello.protocols.newest,
        cluster_id: hello.cluster_id.map(|id| id.to_string()).unwrap_or_default(),
        description: Some((&hello.description).into()),
        neighbours: hello.neighbours.iter().map(owner_to_wire).collect(),
        revision: 0,
        routing_digest: Some(Vec::new().into()),
        routing_shard_sums: [].into(),
        // A leader of version 0.7 uses only the features that an agent announces.
        scoped_routing: true,
        joins_parts: true,
        runs_image_tasks: true,
        runs_volume_tasks: true,
        extended_volume_tasks: true,
        surveys_storage: true,
        serves_logs: true,
        moves_volumes: true,
        replicates_volumes: true,
        restores_missing_paths: true,
    }
    from_wire(wire) {
        protocols: ProtocolRange { oldest: wire.oldest_protocol, newest: wire.newest_protocol },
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
