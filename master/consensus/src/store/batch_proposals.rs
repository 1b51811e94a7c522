//! Batches the commands of concurrent callers.
//!
//! Invariant: commands are proposed in arrival order, one batch at a time. A lone caller never waits for others.
//! Concurrent callers share one append, one message to each follower and one fdatasync on each disk. A command is not
//! proposed if its caller has canceled.
//!
//! See `propose.rs` for how the result is interpreted.

use std::time::Duration;

use futures_util::StreamExt as _;
use openraft::{
    errors::{ClientWriteError, Fatal, RaftError},
    raft::WriteResponse,
};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, timeout_at},
};
use tokio_util::sync::CancellationToken;

use super::{Leadership, propose::lost};
use crate::raft::{Proposal, Raft, TypeConfig};

/// Maximum number of commands in a batch.
const BATCH_COMMANDS: usize = 1024;
/// Maximum size of a batch: about one message to a follower.
const BATCH_BYTES: usize = 2 << 20;
/// How long the next batch waits for the previous batch's callers to submit again.
const RETURN_WITHIN: Duration = Duration::from_millis(2);
/// Fewer concurrent callers are not worth waiting for.
const FEWEST_AWAITED: usize = 4;
/// Beyond this size, the fixed cost of a batch is negligible.
const MAX_AWAITED: usize = 32;

pub(super) type RaftWriteResult =
    Result<WriteResponse<TypeConfig>, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>;

/// A caller and its command.
struct QueuedProposal {
    proposal: Proposal,
    answer: oneshot::Sender<RaftWriteResult>,
}

/// The sending side of the queue.
pub(super) struct ProposalQueue(mpsc::UnboundedSender<QueuedProposal>);

impl ProposalQueue {
    /// Returns `None` when the outcome will not be known: the quorum was lost, or the store is stopping.
    pub async fn write(&self, proposal: Proposal) -> Option<RaftWriteResult> {
        let (answer, written) = oneshot::channel();
        self.0.send(QueuedProposal { proposal, answer }).ok()?;
        written.await.ok()
    }
}

/// Takes commands from callers and proposes them in batches.
pub(super) struct Batcher {
    pub raft: Raft,
    pub id: u64,
    pub leadership: watch::Receiver<Leadership>,
    pub lease: Duration,
    // Bounded by `PROPOSALS_IN_FLIGHT` here and on the masters that forward.
    waiting: mpsc::UnboundedReceiver<QueuedProposal>,
}

impl Batcher {
    pub fn new(
        raft: Raft,
        id: u64,
        leadership: watch::Receiver<Leadership>,
        lease: Duration,
    ) -> (Self, ProposalQueue) {
        let (sender, waiting) = mpsc::unbounded_channel();
        (Self { raft, id, leadership, lease, waiting }, ProposalQueue(sender))
    }

    /// Runs until `stop`, when consensus is about to shut down.
    pub async fn run(mut self, stop: CancellationToken) {
        stop.run_until_cancelled(self.serve()).await;
    }

    async fn serve(&mut self) {
        let mut answered = 0;
        while let Some((proposals, callers)) = next_batch(&mut self.waiting, answered).await {
            answered = callers.len();
            if callers.is_empty() {
                continue;
            }
            tokio::select! {
                () = write(&self.raft, proposals, callers) => {}
                // Callers queued behind this batch do not need to wait for its outcome; they are redirected to the
                // current leader.
                () = lost(self.leadership.clone(), self.id, self.lease) => {}
            }
        }
    }
}

/// Collects the next batch, right after one with `answered` callers. Returns `None` when the queue is closed.
///
/// Busy callers send their next command immediately. Without a short wait for them, they would split into two
/// alternating groups, and each command would wait for two commits.
async fn next_batch(
    waiting: &mut mpsc::UnboundedReceiver<QueuedProposal>,
    answered: usize,
) -> Option<(Vec<Proposal>, Vec<oneshot::Sender<RaftWriteResult>>)> {
    let concurrent = answered + waiting.len();
    let awaited = if concurrent < FEWEST_AWAITED { 0 } else { concurrent.min(MAX_AWAITED) };
    let deadline = Instant::now() + RETURN_WITHIN;
    let (mut proposals, mut callers) = (Vec::new(), Vec::new());
    let (mut next, mut bytes) = (Some(waiting.recv().await?), 0);
    while let Some(QueuedProposal { proposal, answer }) = next {
        if !answer.is_closed() {
            bytes += proposal.bytes().len();
            proposals.push(proposal);
            callers.push(answer);
        }
        next = if bytes >= BATCH_BYTES || callers.len() == BATCH_COMMANDS {
            None
        } else if callers.len() < awaited && Instant::now() < deadline {
            timeout_at(deadline, waiting.recv()).await.ok().flatten()
        } else {
            waiting.try_recv().ok()
        };
    }
    Some((proposals, callers))
}

async fn write(raft: &Raft, proposals: Vec<Proposal>, callers: Vec<oneshot::Sender<RaftWriteResult>>) {
    let answers = match raft.client_write_many(proposals, openraft::raft::WriteOption::default()).await {
        Ok(answers) => answers,
        Err(fatal) => return refuse(callers, &fatal),
    };
    // Respond to all callers together, so that each connection is written to only once.
    let answers: Vec<_> = answers.collect().await;
    for (caller, answer) in callers.into_iter().zip(answers) {
        let written = match answer {
            Ok(written) => written.map_err(RaftError::APIError),
            Err(fatal) => Err(RaftError::Fatal(fatal)),
        };
        // The caller may have canceled.
        let _ = caller.send(written);
    }
}

fn refuse(callers: impl IntoIterator<Item = oneshot::Sender<RaftWriteResult>>, fatal: &Fatal<TypeConfig>) {
    for caller in callers {
        let _ = caller.send(Err(RaftError::Fatal(fatal.clone())));
    }
}

#[cfg(test)]
mod tests {
    use skein_master_state::{Command, CommandKind, command::Actor};
    use tokio::time::sleep_until;

    use super::*;

    /// Returns when the next batch is proposed, and its size, given arrival times in milliseconds.
    async fn proposed(answered: usize, arrivals: &[u64]) -> (u128, usize) {
        let (sender, mut waiting) = mpsc::unbounded_channel();
        let start = Instant::now();
        for at in arrivals {
            let (batches, at) = (ProposalQueue(sender.clone()), start + Duration::from_millis(*at));
            let proposal = Proposal::encode(Command::by(Actor::User, CommandKind::StopRebalance)).unwrap();
            tokio::spawn(async move {
                sleep_until(at).await;
                batches.write(proposal).await
            });
        }
        let (proposals, _) = next_batch(&mut waiting, answered).await.unwrap();
        (start.elapsed().as_millis(), proposals.len())
    }

    #[tokio::test(start_paused = true)]
    async fn batching_waits_only_under_concurrent_load() {
        assert_eq!(proposed(1, &[0, 1]).await, (0, 1), "a single caller");
        assert_eq!(proposed(4, &[0, 1, 1, 1, 2]).await, (1, 4), "all are back");
        assert_eq!(proposed(4, &[0, 1, 9]).await, (2, 2), "two stay away");
        assert_eq!(proposed(4, &[50, 51]).await, (50, 1), "the load has ended");
    }
}
