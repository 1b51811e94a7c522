//! Proposes commands, either locally or through the leader.
//!
//! Invariant: every command is validated here before it enters any log, because masters do not validate it when they
//! apply it. `NoLeader`, `Invalid`, `NeedsUpgrade` and `TooLarge` guarantee that the command is not in any log.
//! `OutcomeUnknown` means that it may be committed, now or later. After an unknown outcome, a command with a request id
//! is retried automatically, because the state machine deduplicates it (see `skein-master-state`). Other commands are
//! not retried.

use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::errors::{ClientWriteError, RaftError};
use prost::bytes::Bytes;
use skein_common::{Revision, time::backoff::Backoff};
use skein_master_state::{Command, CommandKind, CommandOutcome, Rejection, command::Precondition};
use skein_proto::v1::{self, propose_response::Result as Answer};
use tokio::{sync::watch, time::Instant};
use tonic::Request;

use super::{CommittedCommand, Leadership, MAX_COMMAND_BYTES, Store, StoreInner};
use crate::{
    raft::{
        Proposal,
        codec::{self, FrameKind},
        network::peers::{StatusDisplay, TrafficClass, never_sent},
    },
    store::MasterVersion,
};

/// How long to wait for a leader, which is usually the length of an election.
pub const LEADER_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long an accepted command may take before its outcome counts as unknown.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(10);
/// Initial retry delay, unless something else triggers a retry first. It backs off exponentially, because thousands of
/// callers may be waiting.
pub(super) const TRY_AGAIN: Duration = Duration::from_millis(25);
const TRY_AGAIN_MAX: Duration = Duration::from_millis(200);
/// How long a follower that forwarded a command waits until it has applied the command itself.
const APPLIED_TIMEOUT: Duration = Duration::from_millis(500);

/// Why a command was not committed, or may not have been.
#[derive(Debug, thiserror::Error)]
pub enum ProposeError {
    /// The command was definitely not proposed.
    #[error("no leader could be reached; nothing was changed")]
    NoLeader {
        /// The name of the last known leader.
        leader: Option<String>,
    },
    /// The command may be committed, now or later.
    #[error("it is unknown whether the command took effect: {reason}")]
    OutcomeUnknown { reason: String },
    /// The command is invalid regardless of the state.
    #[error(transparent)]
    Invalid(#[from] Rejection),
    /// At least one master does not support the command.
    #[error("this requires all masters to run {version} or newer; {obstacle}")]
    NeedsUpgrade { version: &'static str, obstacle: UpgradeBlocker },
    #[error("the command is {bytes} bytes, which exceeds the limit of {MAX_COMMAND_BYTES}")]
    TooLarge { bytes: usize },
    #[error("failed to encode the command")]
    Encoding(#[from] skein_msgpack::EncodeError),
}

/// The result of one attempt.
pub(crate) enum ProposeAttempt {
    Committed(CommittedCommand),
    /// The command is definitely not in any log. Contains the leader, if known.
    NotProposed {
        leader: Option<u64>,
    },
    Unknown {
        reason: String,
    },
}

impl Store {
    /// Commits a command with the cluster's time. A follower forwards it to the leader, at most once.
    ///
    /// Boxed for the same reason as [`crate::shared`]: many functions await it.
    pub fn propose(&self, command: Command) -> BoxFuture<'_, Result<CommittedCommand, ProposeError>> {
        Box::pin(self.commit(command))
    }

    async fn commit(&self, command: Command) -> Result<CommittedCommand, ProposeError> {
        command.kind.check()?;
        if self.0.leadership.borrow().is_self {
            self.0.check_space(&command.kind)?;
        }
        self.check_level(&command).await?;
        let repeatable = command.request.is_some();
        // The semaphore is never closed. Waiting is bounded, because every command in flight has a timeout.
        let _permit = self.0.proposals.acquire().await;
        let inner = &*self.0;
        let mut deadline = Instant::now() + LEADER_TIMEOUT;
        inner.wait_for_leader(deadline).await;
        let proposal = Proposal::encode(Command { at: self.now(), ..command })?;
        if proposal.bytes().len() > MAX_COMMAND_BYTES {
            return Err(ProposeError::TooLarge { bytes: proposal.bytes().len() });
        }
        let mut unknown = None;
        let mut hint = None;
        let mut delay = TRY_AGAIN;
        loop {
            match inner.attempt(&proposal, hint.take()).await {
                ProposeAttempt::Committed(committed) => return Ok(committed),
                ProposeAttempt::NotProposed { leader } => hint = leader,
                ProposeAttempt::Unknown { reason } if repeatable => {
                    if unknown.is_none() {
                        // Wait as long as for a new command, because there may be an election now.
                        deadline = Instant::now() + LEADER_TIMEOUT;
                    }
                    unknown = Some(reason);
                }
                ProposeAttempt::Unknown { reason } => return Err(ProposeError::OutcomeUnknown { reason }),
            }
            if Instant::now() >= deadline {
                let leader = inner.leadership.borrow().leader.as_ref().map(|leader| leader.name.clone());
                return Err(match unknown {
                    Some(reason) => ProposeError::OutcomeUnknown { reason },
                    None => ProposeError::NoLeader { leader },
                });
            }
            inner.wait_before_retry(&mut delay, deadline).await;
        }
    }
}

impl Store {
    /// Resolves when this master has not seen `leader` as the leader for a whole lease.
    pub fn lost(&self, leader: u64) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.0.lost(leader).await;
        })
    }
}

impl StoreInner {
    async fn attempt(&self, proposal: &Proposal, hint: Option<u64>) -> ProposeAttempt {
        let leader = hint.or_else(|| self.leadership.borrow().leader_id);
        match leader {
            Some(leader) if leader == self.identity.id() => self.propose_here(proposal.clone()).await,
            // Boxed, because it would make the future of every command several times as large.
            Some(leader) => Box::pin(self.forward(leader, proposal.bytes().clone())).await,
            // A newly elected leader may not be published yet, and trying openraft directly is cheap.
            None => self.propose_here(proposal.clone()).await,
        }
    }

    /// Proposes a command that another master forwarded. It is validated again, because that master's version may have
    /// different rules.
    pub(crate) fn propose_forwarded(&self, proposal: Proposal) -> BoxFuture<'_, ProposeAttempt> {
        Box::pin(async move {
            match proposal.check(|kind| kind.check().and_then(|()| self.check_space(kind))) {
                Ok(()) => self.propose_here(proposal).await,
                // The command is not in any log, so there is no revision to wait for.
                Err(refused) => ProposeAttempt::Committed(CommittedCommand {
                    revision: Revision::default(),
                    outcome: Err(refused),
                }),
            }
        })
    }

    /// Rejects new work while this master's disk is full.
    fn check_space(&self, kind: &CommandKind) -> Result<(), Rejection> {
        if !(kind.brings_new_work() && self.disk.is_full()) {
            return Ok(());
        }
        let message = format!(
            "the disk on the leader {} is full. Only deletions are accepted until space is freed; if \
             another master has space, run skein cluster transfer-leadership",
            self.identity.name()
        );
        Err(Rejection::FailedPrecondition { message, precondition: Precondition::LimitReached })
    }

    /// Proposes to this master's own Raft instance, which rejects the proposal if it is not the leader.
    pub(crate) async fn propose_here(&self, proposal: Proposal) -> ProposeAttempt {
        let written = tokio::select! {
            biased;
            written = self.batches.write(proposal) => written,
            () = self.lost(self.identity.id()) => {
                return ProposeAttempt::Unknown { reason: "the leader lost its quorum".to_owned() };
            }
            () = tokio::time::sleep(OUTCOME_TIMEOUT) => {
                return ProposeAttempt::Unknown { reason: "timed out waiting for a quorum".to_owned() };
            }
        };
        match written {
            None => {
                ProposeAttempt::Unknown { reason: "the leader lost its quorum, or is stopping".to_owned() }
            }
            Some(Ok(response)) => match response.response.0 {
                Some(outcome) => ProposeAttempt::Committed(CommittedCommand {
                    revision: Revision(response.log_id.index),
                    outcome,
                }),
                None => ProposeAttempt::Unknown { reason: "the command was not applied".to_owned() },
            },
            Some(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward)))) => {
                let other = forward.leader_id.filter(|leader| *leader != self.identity.id());
                ProposeAttempt::NotProposed { leader: other }
            }
            Some(Err(RaftError::APIError(error))) => ProposeAttempt::Unknown { reason: error.to_string() },
            Some(Err(RaftError::Fatal(fatal))) => {
                self.check(&fatal);
                ProposeAttempt::Unknown { reason: fatal.to_string() }
            }
        }
    }

    async fn forward(&self, leader: u64, command: Bytes) -> ProposeAttempt {
        let Some(peer) = self.peer(leader) else { return ProposeAttempt::NotProposed { leader: None } };
        let mut client = peer.client(TrafficClass::Log);
        let mut request = Request::new(v1::ProposeRequest { command });
        request.set_timeout(OUTCOME_TIMEOUT);
        let answer = tokio::select! {
            answer = client.propose(request) => answer,
            () = self.lost(leader) => {
                return ProposeAttempt::Unknown { reason: "the leader was lost during the request".to_owned() };
            }
        };
        let answer = match answer {
            Ok(answer) => answer.into_inner().result,
            Err(status) if never_sent(&status) || was_rejected_unread(&status) => {
                return ProposeAttempt::NotProposed { leader: None };
            }
            Err(status) => return ProposeAttempt::Unknown { reason: StatusDisplay(&status).to_string() },
        };
        match answer {
            Some(Answer::Committed(committed)) => self.forwarded(committed).await,
            Some(Answer::NotProposed(other)) => ProposeAttempt::NotProposed {
                leader: Some(other.leader).filter(|other| *other != 0 && *other != leader),
            },
            Some(Answer::Unknown(unknown)) => ProposeAttempt::Unknown { reason: unknown.reason },
            None => ProposeAttempt::Unknown { reason: "the leader's response is empty".to_owned() },
        }
    }

    async fn forwarded(&self, committed: v1::propose_response::Committed) -> ProposeAttempt {
        let outcome = match codec::decode::<Result<CommandOutcome, Rejection>>(
            FrameKind::Outcome,
            &committed.outcome,
        ) {
            Ok(outcome) => outcome,
            Err(error) => {
                return ProposeAttempt::Unknown {
                    reason: format!("failed to decode the leader's response: {error}"),
                };
            }
        };
        let revision = Revision(committed.revision);
        // The caller reads on this master next, and should see its own write.
        let _ = tokio::time::timeout(APPLIED_TIMEOUT, self.applied(revision)).await;
        ProposeAttempt::Committed(CommittedCommand { revision, outcome })
    }

    /// Resolves when this master has not seen `leader` as the leader for a whole lease.
    pub(super) async fn lost(&self, leader: u64) {
        lost(self.leadership.clone(), leader, self.lease()).await;
    }

    /// Waits until a leader is known. Until then this master may have only its own clock, which may be wrong, and a
    /// command would carry that time into the log.
    async fn wait_for_leader(&self, until: Instant) {
        if self.leadership.borrow().leader_id.is_none() {
            let mut leadership = self.leadership.clone();
            let known = leadership.wait_for(|seen| seen.leader_id.is_some());
            let _ = tokio::time::timeout_at(until, known).await;
        }
    }

    /// Waits for a leadership change or for `delay`, which backs off exponentially.
    pub(super) async fn wait_before_retry(&self, delay: &mut Duration, until: Instant) {
        let mut leadership = self.leadership.clone();
        leadership.mark_unchanged();
        let moment = (Instant::now() + *delay).min(until);
        *delay = Backoff { initial: TRY_AGAIN, max: TRY_AGAIN_MAX }.next(*delay);
        let _ = tokio::time::timeout_at(moment, leadership.changed()).await;
    }
}

/// Resolves when this master has not seen `leader` as the leader for a whole lease.
pub(super) async fn lost(mut leadership: watch::Receiver<Leadership>, leader: u64, lease: Duration) {
    loop {
        if leadership.wait_for(|seen| seen.leader_id != Some(leader)).await.is_err() {
            return;
        }
        let back = leadership.wait_for(|seen| seen.leader_id == Some(leader));
        if tokio::time::timeout(lease, back).await.is_err() {
            return;
        }
    }
}

/// Whether the peer rejected the call before reading the command.
fn was_rejected_unread(status: &tonic::Status) -> bool {
    matches!(status.code(), tonic::Code::FailedPrecondition | tonic::Code::Unimplemented)
}

/// Why the cluster is not at a higher level yet.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UpgradeBlocker {
    #[error("{master} runs {version}: upgrade it")]
    Earlier { master: String, version: MasterVersion },
    #[error("{master} is unreachable: start it, or remove it with skein cluster remove-master {master}")]
    Silent { master: String },
    #[error(
        "the masters were upgraded less than {} ago and can still be downgraded to the previous version",
        humantime::format_duration(*.delay)
    )]
    Recent { delay: Duration },
}
