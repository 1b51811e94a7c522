//! The types that openraft is instantiated with. Nothing here makes decisions.
//!
//! Invariant: Skein defines its own disk and wire formats (`raft/codec.rs`) and does not use openraft's.

use std::{fmt, sync::Arc, time::Duration};

use parking_lot::Mutex;
use prost::bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use skein_common::{Timestamp, omit_defaults::without_defaults};
use skein_master_state::{Command, CommandKind, CommandOutcome, Rejection};

pub mod codec;
pub mod committed_conflict;
pub mod digest;
pub mod directory_stamp;
pub mod election_rules;
pub mod fatal;
pub mod feed;
#[cfg(test)]
mod golden;
pub mod identity;
pub mod log_store;
pub mod network;
pub mod new_formation;
pub mod recover;
pub mod snapshot;
pub mod state_machine;
mod timing;
pub mod version;
pub mod voting_without_data;

pub use timing::RaftTiming;

openraft::declare_raft_types!(
    /// `leader_id_std`, not openraft's default: standard Raft with at most one leader in a term.
    /// Agents fence by the term alone, so two leaders must never share one.
    pub TypeConfig:
        D = Proposal,
        R = ApplyResponse,
        NodeId = u64,
        Node = MemberNode,
        Term = u64,
        LeaderId = openraft::impls::leader_id_std::LeaderId<Self::Term, Self::NodeId>,
        AsyncRuntime = openraft::impls::TokioRuntime,
);

pub type LogId = openraft::alias::LogIdOf<TypeConfig>;
pub type Vote = openraft::Vote<openraft::impls::leader_id_std::LeaderId<u64, u64>>;
pub type Entry = openraft::alias::EntryOf<TypeConfig>;
pub type Payload = openraft::alias::PayloadOf<TypeConfig>;
pub type Membership = openraft::Membership<u64, MemberNode>;
pub type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
pub type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;
pub type Raft = openraft::Raft<TypeConfig, state_machine::StateMachine>;

/// Builds a log id of standard Raft: the term of the leader that wrote the entry, and the entry's index.
#[must_use]
pub fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(openraft::vote::leader_id_std::CommittedLeaderId::new(term), index)
}

/// The term of a log id.
#[must_use]
pub fn term_of(id: &LogId) -> u64 {
    id.committed_leader_id().term
}

/// A master's entry in the Raft membership.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct MemberNode {
    pub name: String,
    pub api_address: String,
    pub cluster_address: String,
}

/// The Raft ID of the master with this name: the FNV-1a hash of the name, never zero.
///
/// Deriving the ID from the name lets every master compute the same initial membership without communication. Hash
/// collisions are rejected wherever members are compared (`store/membership.rs`).
#[must_use]
pub fn member_id(name: &str) -> u64 {
    fnv1a(name.as_bytes()).max(1)
}

pub fn fnv1a(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

/// Maximum skew between the synchronized clocks of two machines.
const MAX_AHEAD: Duration = Duration::from_secs(1);

/// Why a command from a peer is rejected.
#[derive(Debug, thiserror::Error)]
pub enum FromPeerError {
    #[error(transparent)]
    Unreadable(#[from] skein_msgpack::DecodeError),
    #[error(transparent)]
    Encoding(#[from] skein_msgpack::EncodeError),
}

/// A command as stored in the log. The proposing master encodes it once; after that, only the bytes are copied.
#[derive(Clone)]
pub struct Proposal {
    bytes: Bytes,
    /// The decoded command, kept on the leader until it is applied, so that the leader need not decode the bytes.
    command: Option<Arc<Mutex<Option<Command>>>>,
}

impl Proposal {
    /// Encodes a command as MessagePack with named fields, without default values.
    pub fn encode(command: Command) -> Result<Self, skein_msgpack::EncodeError> {
        let bytes = without_defaults(|| command.to_bytes())?;
        Ok(Self { bytes: bytes.into(), command: Some(Arc::new(Mutex::new(Some(command)))) })
    }

    /// Accepts bytes from a peer only if they are a valid command. A timestamp more than `MAX_AHEAD` ahead of `now` is
    /// replaced with `now`, because it would advance the time of the whole cluster.
    pub fn from_peer(bytes: Bytes, now: Timestamp) -> Result<Self, FromPeerError> {
        let command = Command::from_bytes(&bytes)?;
        if command.at > now + MAX_AHEAD {
            return Ok(Self::encode(Command { at: now, ..command })?);
        }
        Ok(Self { bytes, command: Some(Arc::new(Mutex::new(Some(command)))) })
    }

    /// Validates the command of a new proposal, which is still decoded.
    pub fn check(
        &self,
        validate: impl FnOnce(&CommandKind) -> Result<(), Rejection>,
    ) -> Result<(), Rejection> {
        let kept = self.command.as_deref().map(|kept| kept.lock());
        kept.as_deref().and_then(Option::as_ref).map_or(Ok(()), |command| validate(&command.kind))
    }

    const fn from_log(bytes: Bytes) -> Self {
        Self { bytes, command: None }
    }

    /// Returns the command, and drops the decoded copy.
    pub fn decode(&self) -> Result<Command, skein_msgpack::DecodeError> {
        let kept = self.command.as_deref().map(|kept| kept.lock());
        match kept.and_then(|mut kept| kept.take()) {
            Some(command) => Ok(command),
            None => Command::from_bytes(&self.bytes),
        }
    }

    #[must_use]
    pub const fn bytes(&self) -> &Bytes {
        &self.bytes
    }
}

impl PartialEq for Proposal {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for Proposal {}

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Proposal({} bytes)", self.bytes.len())
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl Serialize for Proposal {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.bytes)
    }
}

impl<'de> Deserialize<'de> for Proposal {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl de::Visitor<'_> for Visitor {
            type Value = Proposal;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("the bytes of a command")
            }
            fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Proposal, E> {
                Ok(Proposal::from_log(Bytes::copy_from_slice(bytes)))
            }
            fn visit_byte_buf<E: de::Error>(self, bytes: Vec<u8>) -> Result<Proposal, E> {
                Ok(Proposal::from_log(bytes.into()))
            }
        }
        deserializer.deserialize_byte_buf(Visitor)
    }
}

/// The result of applying an entry; `None` for Raft's own entries.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ApplyResponse(pub Option<Result<CommandOutcome, Rejection>>);

#[cfg(test)]
mod tests {
    use skein_common::service::{ContainerSpec, ServiceSpec};

    use super::*;

    #[test]
    fn member_ids_are_stable() {
        // These IDs are stored in logs on disk. FNV-1a of "" is its offset basis.
        for (name, id) in [("", 0xcbf2_9ce4_8422_2325), ("a", 0xaf63_dc4c_8601_ec8c)] {
            assert_eq!(member_id(name), id);
        }
    }

    #[test]
    fn cached_and_decoded_commands_are_equal() {
        let command = Command {
            request: None,
            at: skein_common::Timestamp::default(),
            actor: skein_master_state::command::Actor::User,
            kind: skein_master_state::CommandKind::Observe { reports: Vec::new() },
        };
        let proposal = Proposal::encode(command.clone()).unwrap();
        // The second call finds no decoded copy.
        for _ in 0..2 {
            assert_eq!(proposal.decode().unwrap(), command);
        }
    }

    #[test]
    fn entries_omit_defaults_and_round_trip() {
        let plain = ServiceSpec::new("web", ContainerSpec::new("nginx"));
        let mut special = plain.clone();
        special.container.init = true;
        special.placement.max_replicas_per_node = Some(2);
        special.balance.retries = 0;
        special.container.command = vec!["serve".to_owned()];
        special.restart.max_attempts = Some(3);
        for (spec, sizes) in [(plain, 0..200), (special, 0..1_000)] {
            let id = skein_common::ServiceId::from_random(1);
            let kind = skein_master_state::CommandKind::CreateService { id, spec: Arc::new(spec) };
            let command = Command::by(skein_master_state::command::Actor::User, kind);
            let all_fields = command.to_bytes().unwrap();
            let proposal = Proposal::encode(command.clone()).unwrap();
            assert!(sizes.contains(&proposal.bytes().len()), "{proposal:?}");
            assert_eq!(Proposal::from_log(proposal.bytes().clone()).decode().unwrap(), command);
            // The fingerprints of retried requests stay the same.
            assert_eq!(command.to_bytes().unwrap(), all_fields);
            assert!(all_fields.len() > 1_300, "{}", all_fields.len());
        }
    }

    #[test]
    fn spec_default_values_are_stable() {
        // Entries on disk omit default values, so changing a default would change the meaning of old entries.
        let spec = ServiceSpec::new("web", ContainerSpec::new("nginx"));
        let entry = without_defaults(|| skein_msgpack::to_vec(&spec)).unwrap();
        let read: ServiceSpec = skein_msgpack::from_slice(&entry).unwrap();
        assert_eq!(fnv1a(&skein_msgpack::to_vec(&read).unwrap()), 4_515_547_947_948_216_287);
    }

    #[test]
    fn future_timestamp_from_a_peer_is_clamped() {
        let now = Timestamp::from_unix_ms(1_000_000);
        let command = |at| Command {
            request: None,
            at,
            actor: skein_master_state::command::Actor::User,
            kind: skein_master_state::CommandKind::Observe { reports: Vec::new() },
        };
        for (at, taken) in [
            (now - Duration::from_secs(60), now - Duration::from_secs(60)),
            (now + MAX_AHEAD, now + MAX_AHEAD),
            (now + Duration::from_hours(24), now),
        ] {
            let sent = command(at).to_bytes().unwrap();
            let proposal = Proposal::from_peer(sent.into(), now).unwrap();
            let copied = Proposal::from_log(proposal.bytes().clone());
            assert_eq!(
                (proposal.decode().unwrap(), copied.decode().unwrap()),
                (command(taken), command(taken))
            );
        }
    }

    #[test]
    fn a_forwarded_command_is_validated() {
        let id = skein_common::ServiceId::from_random(1);
        for (replicas, is_valid) in [(1, true), (u32::MAX, false)] {
            let kind =
                skein_master_state::CommandKind::ScaleService { id, expected: None, replicas, stops: false };
            let sent = Proposal::encode(Command::by(skein_master_state::command::Actor::User, kind)).unwrap();
            let proposal = Proposal::from_peer(sent.bytes().clone(), Timestamp::default()).unwrap();
            assert_eq!(proposal.check(CommandKind::check).is_ok(), is_valid);
        }
    }
}
