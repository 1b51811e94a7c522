//! Encodes and decodes everything that this master writes to disk or sends to its peers.
//!
//! Invariant: every value is MessagePack with named fields, preceded by a header with a magic number, version, kind and
//! CRC32C. An unknown version, kind or field value is an error and is never skipped. The types are Skein's own, so
//! upgrading openraft changes neither the disk format nor the wire format.
//!
//! See `log_store/segment.rs` for the layout of records and segments.

use std::collections::{BTreeMap, BTreeSet};

use openraft::{
    EntryPayload,
    entry::RaftEntry as _,
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError,
        TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
    },
    vote::{RaftLeaderId as _, RaftVote as _},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use skein_master_state::FeatureLevel;

use super::{
    Entry, LogId, MemberNode, Membership, Payload, Proposal, SnapshotMeta, StoredMembership, TypeConfig,
    Vote, log_id, term_of, version::MasterVersion,
};

const MAGIC: [u8; 2] = *b"SK";
const VERSION: u8 = 1;
/// magic 2, version 1, kind 1, CRC32C 4.
const HEADER: usize = 8;
/// Upper bound on the size of an entry, excluding its command.
const ENTRY_FIELDS: usize = 64;

/// The type of a framed message or file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum FrameKind {
    Append = 1,
    Appended = 2,
    Vote = 3,
    Voted = 4,
    Transfer = 5,
    Transferred = 6,
    SnapshotBegin = 7,
    SnapshotDone = 8,
    Outcome = 9,
    Identity = 10,
    SnapshotFile = 11,
    /// Like `SnapshotFile`, for a state above the first level.
    SnapshotFileOfLevel = 12,
}

/// Why bytes could not be decoded.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    #[error("the data is too short for a header: {length} bytes")]
    Short { length: usize },
    #[error("the data is not in Skein's format: it starts with {found:02x?}")]
    Magic { found: [u8; 2] },
    #[error("format version {found} is unknown; this build supports {VERSION}")]
    Version { found: u8 },
    #[error("expected kind {expected:?}, found number {found}")]
    Kind { expected: FrameKind, found: u8 },
    #[error("the checksum does not match: the data is corrupt")]
    Checksum,
    #[error("failed to decode the payload")]
    Content(#[from] skein_msgpack::DecodeError),
    #[error("{0}")]
    Invalid(&'static str),
}

/// Encodes `value`, preceded by the header.
pub fn encode<T: Serialize>(kind: FrameKind, value: &T) -> Result<Vec<u8>, skein_msgpack::EncodeError> {
    encode_into(Vec::new(), kind, value)
}

/// Like [`encode`], but preallocates the buffer to avoid reallocation.
pub fn encode_append(append: &AppendMessage) -> Result<Vec<u8>, skein_msgpack::EncodeError> {
    let commands = append.entries.iter().map(|entry| match &entry.payload {
        StoredPayload::Command(proposal) => proposal.bytes().len(),
        StoredPayload::Blank | StoredPayload::Members(_) => 0,
    });
    let bytes = commands.sum::<usize>() + (append.entries.len() + 4) * ENTRY_FIELDS;
    encode_into(Vec::with_capacity(bytes), FrameKind::Append, append)
}

fn encode_into<T: Serialize>(
    mut bytes: Vec<u8>,
    kind: FrameKind,
    value: &T,
) -> Result<Vec<u8>, skein_msgpack::EncodeError> {
    bytes.extend([MAGIC[0], MAGIC[1], VERSION, kind as u8, 0, 0, 0, 0]);
    skein_msgpack::append(&mut bytes, value)?;
    let crc = checksum(&bytes);
    bytes[4..HEADER].copy_from_slice(&crc.to_le_bytes());
    Ok(bytes)
}

/// Validates the header and decodes the value that follows it.
pub fn decode<T: DeserializeOwned>(kind: FrameKind, bytes: &[u8]) -> Result<T, DecodeError> {
    let Some((header, body)) = bytes.split_at_checked(HEADER) else {
        return Err(DecodeError::Short { length: bytes.len() });
    };
    if header[..2] != MAGIC {
        return Err(DecodeError::Magic { found: [header[0], header[1]] });
    }
    if header[2] != VERSION {
        return Err(DecodeError::Version { found: header[2] });
    }
    if header[3] != kind as u8 {
        return Err(DecodeError::Kind { expected: kind, found: header[3] });
    }
    if header[4..HEADER] != checksum(bytes).to_le_bytes() {
        return Err(DecodeError::Checksum);
    }
    Ok(skein_msgpack::from_slice(body)?)
}

fn checksum(framed: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&framed[..4]), &framed[HEADER..])
}

/// A log id. Of two logs, the one that ends at the greater position is more recent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogPosition {
    pub term: u64,
    pub index: u64,
}

impl From<LogId> for LogPosition {
    fn from(id: LogId) -> Self {
        Self { term: term_of(&id), index: id.index }
    }
}

impl From<LogPosition> for LogId {
    fn from(position: LogPosition) -> Self {
        log_id(position.term, position.index)
    }
}

/// A vote for `member` in `term`. It is committed once a quorum has voted the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredVote {
    pub term: u64,
    pub member: u64,
    pub committed: bool,
}

impl From<Vote> for StoredVote {
    fn from(vote: Vote) -> Self {
        let leader = vote.leader_id();
        Self { term: leader.term, member: leader.voted_for, committed: vote.is_committed() }
    }
}

impl From<StoredVote> for Vote {
    fn from(ballot: StoredVote) -> Self {
        Vote::from_leader_id(
            openraft::impls::leader_id_std::LeaderId::new(ballot.term, ballot.member),
            ballot.committed,
        )
    }
}

/// The membership. It has two sets of voters during a change (joint consensus).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncodedMembership {
    pub voters: Vec<BTreeSet<u64>>,
    pub nodes: BTreeMap<u64, MemberNode>,
}

impl From<&Membership> for EncodedMembership {
    fn from(membership: &Membership) -> Self {
        Self {
            voters: membership.get_joint_config().clone(),
            nodes: membership.nodes().map(|(id, node)| (*id, node.clone())).collect(),
        }
    }
}

impl TryFrom<EncodedMembership> for Membership {
    type Error = DecodeError;
    fn try_from(members: EncodedMembership) -> Result<Self, DecodeError> {
        if members.voters.is_empty() && members.nodes.is_empty() {
            return Ok(Self::default());
        }
        Self::new(members.voters, members.nodes)
            .map_err(|_| DecodeError::Invalid("the membership is inconsistent"))
    }
}

/// An entry of the log, on disk and on the wire.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StoredEntry {
    pub term: u64,
    pub index: u64,
    pub payload: StoredPayload,
}

/// The kinds of entries. A kind that this build does not know cannot be decoded, which stops the member.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum StoredPayload {
    /// A new leader's first entry.
    Blank,
    Command(Proposal),
    Members(EncodedMembership),
}

impl From<&Entry> for StoredEntry {
    fn from(entry: &Entry) -> Self {
        let payload = match &entry.payload {
            EntryPayload::Blank => StoredPayload::Blank,
            EntryPayload::Normal(proposal) => StoredPayload::Command(proposal.clone()),
            EntryPayload::Membership(membership) => StoredPayload::Members(membership.into()),
        };
        Self { term: term_of(&entry.log_id), index: entry.log_id.index, payload }
    }
}

impl StoredEntry {
    /// Converts to openraft's entry type.
    pub fn restore(self) -> Result<Entry, DecodeError> {
        let payload: Payload = match self.payload {
            StoredPayload::Blank => EntryPayload::Blank,
            StoredPayload::Command(proposal) => EntryPayload::Normal(proposal),
            StoredPayload::Members(members) => EntryPayload::Membership(members.try_into()?),
        };
        Ok(Entry::new(log_id(self.term, self.index), payload))
    }
}

/// The part of the log that a snapshot covers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotCoverage {
    pub last: Option<LogPosition>,
    pub members_at: Option<LogPosition>,
    pub members: EncodedMembership,
}

impl From<&SnapshotMeta> for SnapshotCoverage {
    fn from(meta: &SnapshotMeta) -> Self {
        Self {
            last: meta.last_log_id.map(Into::into),
            members_at: meta.last_membership.log_id().map(Into::into),
            members: meta.last_membership.membership().into(),
        }
    }
}

impl TryFrom<SnapshotCoverage> for SnapshotMeta {
    type Error = DecodeError;
    fn try_from(coverage: SnapshotCoverage) -> Result<Self, DecodeError> {
        Ok(Self {
            last_log_id: coverage.last.map(Into::into),
            last_membership: StoredMembership::new(
                coverage.members_at.map(Into::into),
                coverage.members.try_into()?,
            ),
        })
    }
}

/// The header of a snapshot whose state is above the first level. Version 0.1 does not support this kind of header, so
/// it rejects the file instead of losing parts of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoverageOfLevel {
    pub coverage: SnapshotCoverage,
    pub level: FeatureLevel,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct AppendMessage {
    pub vote: StoredVote,
    pub previous: Option<LogPosition>,
    pub committed: Option<LogPosition>,
    pub entries: Vec<StoredEntry>,
    /// One past the last entry that the member has acknowledged to this leader, as far as the leader remembers; 0 means
    /// none.
    #[serde(default)]
    pub acknowledged: u64,
    /// The receiver may acknowledge entries although it has no data (`voting_without_data.rs`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub may_be_empty: Option<bool>,
}

impl From<&AppendEntriesRequest<TypeConfig>> for AppendMessage {
    fn from(request: &AppendEntriesRequest<TypeConfig>) -> Self {
        Self {
            vote: request.vote.into(),
            previous: request.prev_log_id.map(Into::into),
            committed: request.leader_commit.map(Into::into),
            entries: request.entries.iter().map(Into::into).collect(),
            acknowledged: 0,
            may_be_empty: None,
        }
    }
}

impl TryFrom<AppendMessage> for AppendEntriesRequest<TypeConfig> {
    type Error = DecodeError;
    /// Validates openraft's preconditions, so that an invalid message from a peer cannot trigger its assertions.
    fn try_from(append: AppendMessage) -> Result<Self, DecodeError> {
        if !append.vote.committed {
            return Err(DecodeError::Invalid("entries from a candidate: the vote is not committed"));
        }
        let mut before = append.previous;
        for entry in &append.entries {
            let expected = before.map_or(0, |position| position.index + 1);
            let term = before.map_or(0, |position| position.term);
            if entry.index != expected || entry.term < term || entry.term > append.vote.term {
                return Err(DecodeError::Invalid("the entries are not consecutive"));
            }
            before = Some(LogPosition { term: entry.term, index: entry.index });
        }
        Ok(Self {
            vote: append.vote.into(),
            prev_log_id: append.previous.map(Into::into),
            leader_commit: append.committed.map(Into::into),
            entries: append.entries.into_iter().map(StoredEntry::restore).collect::<Result<_, _>>()?,
        })
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub enum AppendReply {
    Matching(Option<LogPosition>),
    Conflict(LogPosition),
    HigherVote(StoredVote),
}

impl From<AppendResult<TypeConfig>> for AppendReply {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(matching) => Self::Matching(matching.map(Into::into)),
            Err(AppendError::Conflict { log_id, .. }) => Self::Conflict(log_id.into()),
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote.into()),
        }
    }
}

impl From<AppendReply> for AppendResult<TypeConfig> {
    fn from(appended: AppendReply) -> Self {
        match appended {
            AppendReply::Matching(matching) => Ok(matching.map(Into::into)),
            AppendReply::Conflict(at) => Err(AppendError::Conflict { log_id: at.into(), hint: None }),
            AppendReply::HigherVote(vote) => Err(AppendError::HigherVote(vote.into())),
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct VoteMessage {
    pub vote: StoredVote,
    pub last: Option<LogPosition>,
    pub leadership_transfer: bool,
    /// The receiver may vote although it has no data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub may_be_empty: Option<bool>,
}

impl VoteMessage {
    /// Queries the receiver's log position without requesting a vote: no candidate has term 0.
    pub const fn status_probe(member: u64) -> Self {
        Self {
            vote: StoredVote { term: 0, member, committed: false },
            last: None,
            leadership_transfer: false,
            may_be_empty: None,
        }
    }

    pub const fn is_status_probe(&self) -> bool {
        self.vote.term == 0
    }
}

impl From<VoteRequest<TypeConfig>> for VoteMessage {
    fn from(request: VoteRequest<TypeConfig>) -> Self {
        Self {
            vote: request.vote.into(),
            last: request.last_log_id.map(Into::into),
            leadership_transfer: request.leadership_transfer_from.is_some(),
            may_be_empty: None,
        }
    }
}

impl From<VoteMessage> for VoteRequest<TypeConfig> {
    fn from(ask: VoteMessage) -> Self {
        // `screen_candidate` has already released the lease for a leadership transfer.
        Self::new(ask.vote.into(), ask.last.map(Into::into))
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct VoteReply {
    pub vote: StoredVote,
    pub granted: bool,
    pub last: Option<LogPosition>,
    /// The sender is ready for the first election.  Set only in responses to a status probe.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub takes_part: Option<bool>,
    /// Set only in responses to [`VoteMessage::status_probe`].
    #[serde(default, skip_serializing_if = "MasterVersion::is_unreported")]
    pub version: MasterVersion,
    /// Set only in responses to a status probe, whose `last` has the term of the vote instead of the entry's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_entry: Option<LogPosition>,
}

impl From<VoteResponse<TypeConfig>> for VoteReply {
    fn from(response: VoteResponse<TypeConfig>) -> Self {
        Self {
            vote: response.vote.into(),
            granted: response.vote_granted,
            last: response.last_log_id.map(Into::into),
            takes_part: None,
            last_entry: None,
            version: MasterVersion::default(),
        }
    }
}

impl From<VoteReply> for VoteResponse<TypeConfig> {
    fn from(voted: VoteReply) -> Self {
        Self { vote: voted.vote.into(), vote_granted: voted.granted, last_log_id: voted.last.map(Into::into) }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct TransferMessage {
    pub from: StoredVote,
    pub to: u64,
    pub last: Option<LogPosition>,
}

impl From<&TransferLeaderRequest<TypeConfig>> for TransferMessage {
    fn from(request: &TransferLeaderRequest<TypeConfig>) -> Self {
        Self {
            from: (*request.from_leader()).into(),
            to: *request.to_node_id(),
            last: request.last_log_id().map(|id| (*id).into()),
        }
    }
}

impl From<TransferMessage> for TransferLeaderRequest<TypeConfig> {
    fn from(transfer: TransferMessage) -> Self {
        Self::new(transfer.from.into(), transfer.to, transfer.last.map(Into::into))
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub enum TransferReply {
    Done,
    VoteChanged { expected: StoredVote, actual: StoredVote },
    NotFlushed { expected: Option<LogPosition>, actual: Option<LogPosition> },
}

impl From<TransferLeaderResponse<TypeConfig>> for TransferReply {
    fn from(response: TransferLeaderResponse<TypeConfig>) -> Self {
        match response {
            Ok(()) => Self::Done,
            Err(TransferLeaderError::VoteChanged { expected, actual }) => {
                Self::VoteChanged { expected: expected.into(), actual: actual.into() }
            }
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
                Self::NotFlushed { expected: expected.map(Into::into), actual: actual.map(Into::into) }
            }
        }
    }
}

impl From<TransferReply> for TransferLeaderResponse<TypeConfig> {
    fn from(transferred: TransferReply) -> Self {
        match transferred {
            TransferReply::Done => Ok(()),
            TransferReply::VoteChanged { expected, actual } => {
                Err(TransferLeaderError::VoteChanged { expected: expected.into(), actual: actual.into() })
            }
            TransferReply::NotFlushed { expected, actual } => Err(TransferLeaderError::LogNotFlushed {
                expected: expected.map(Into::into),
                actual: actual.map(Into::into),
            }),
        }
    }
}

/// The first message of a snapshot transfer. The file's contents follow.
#[derive(Debug, Serialize, Deserialize)]
pub struct SnapshotBegin {
    pub vote: StoredVote,
    pub coverage: SnapshotCoverage,
    pub length: u64,
    /// The receiver has the log, but its state has diverged from the majority's. It replaces its state with the
    /// snapshot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replaces_state: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct SnapshotDone {
    pub vote: StoredVote,
}

impl From<SnapshotDone> for SnapshotResponse<TypeConfig> {
    fn from(done: SnapshotDone) -> Self {
        Self::new(done.vote.into())
    }
}
