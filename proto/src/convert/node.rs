//! Conversions of nodes: descriptions by agents and settings by users.

use skein_common::node::{Availability, Liveness, NodeDescription, Platform};

use super::{InvalidMessage, non_empty};
use crate::v1;

/// Longest node name; it is part of log prefixes and instance names.
const MAX_NAME: usize = 63;

mirror_enum!(Availability <=> v1::Availability { Active, Paused, Drained });
mirror_enum!(Liveness <=> v1::Liveness { Ready, Unknown, Down });

mirror_checked! {
    NodeDescription <=> v1::NodeDescription {
        labels, capacity, reserved, agent_version, runtime_version, generic, balances, pids,
    }
    to_wire(description) {
        name: description.name.clone(),
        address: description.address.clone(),
        os: description.platform.os.clone(),
        arch: description.platform.arch.clone(),
    }
    from_wire(wire) {
        name: valid_name(wire.name)?,
        address: non_empty("description.address", wire.address)?,
        platform: Platform { os: wire.os, arch: wire.arch },
    }
}

fn valid_name(name: String) -> Result<String, InvalidMessage> {
    if (1..=MAX_NAME).contains(&name.len())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
    {
        return Ok(name);
    }
    let reason =
        format!("{name:?} is not a valid name: use 1 to {MAX_NAME} characters from a-z A-Z 0-9 _ . -");
    Err(InvalidMessage::Invalid { field: "description.name", reason })
}
