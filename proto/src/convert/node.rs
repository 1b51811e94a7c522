//! Conversions of nodes: descriptions by agents and settings by users.

use skein_common::{
    node::{Availability, Liveness, NodeDescription, Platform},
    placement::GenericResource,
};

use super::InvalidMessage;
use crate::v1;

/// Longest node name; it is part of log prefixes and instance names.
const MAX_NAME: usize = 63;

mirror_enum!(Availability <=> v1::Availability { Active, Paused, Drained });
mirror_enum!(Liveness <=> v1::Liveness { Ready, Unknown, Down });

outgoing! {
    NodeDescription => v1::NodeDescription {
        name, address, labels, capacity, reserved, agent_version, runtime_version, balances, pids,
    }
    to_wire(description) {
        os: description.platform.os.clone(),
        arch: description.platform.arch.clone(),
        generic: description.generic.iter().map(v1::GenericResource::from).collect(),
    }
}

impl TryFrom<v1::NodeDescription> for NodeDescription {
    type Error = InvalidMessage;

    fn try_from(wire: v1::NodeDescription) -> Result<Self, InvalidMessage> {
        let named = !wire.name.is_empty()
            && wire.name.len() <= MAX_NAME
            && wire.name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c));
        if !named {
            let reason = format!(
                "{:?} is not a valid name: use 1 to {MAX_NAME} characters from a-z A-Z 0-9 _ . -",
                wire.name
            );
            return Err(InvalidMessage::Invalid { field: "description.name", reason });
        }
        if wire.address.is_empty() {
            return Err(InvalidMessage::Missing { field: "description.address" });
        }
        Ok(Self {
            name: wire.name,
            address: wire.address,
            labels: wire.labels.into_iter().collect(),
            capacity: wire.capacity.unwrap_or_default().into(),
            reserved: wire.reserved.unwrap_or_default().into(),
            platform: Platform { os: wire.os, arch: wire.arch },
            agent_version: wire.agent_version,
            runtime_version: wire.runtime_version,
            generic: wire.generic.into_iter().map(GenericResource::try_from).collect::<Result<_, _>>()?,
            balances: wire.balances,
            pids: wire.pids,
        })
    }
}
