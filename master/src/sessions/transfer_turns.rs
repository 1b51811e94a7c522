//! Paces the sending of large routing updates.

use std::sync::Arc;

use tokio::{
    sync::Semaphore,
    task::{JoinHandle, yield_now},
};

const TURNS_PER_ROUND: usize = 4;

/// Lets a few sessions send large parts in each round of the runtime's tasks. If thousands did, a round would take
/// seconds, and heartbeats would time out.
#[derive(Debug, Clone)]
pub struct TransferTurns(Arc<Semaphore>);

impl Default for TransferTurns {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(TURNS_PER_ROUND)))
    }
}

impl TransferTurns {
    /// Waits in its own task, so that a session that is busy otherwise keeps its place and delays no other.
    pub(super) fn request(&self) -> JoinHandle<()> {
        let turns = self.0.clone();
        tokio::spawn(async move {
            let _turn = turns.acquire().await;
            yield_now().await;
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn other_tasks_overtake_transfers_and_abandoned_turns_delay_no_one() {
        let turns = TransferTurns::default();
        let requested: Vec<_> = (0..1_000).map(|_| turns.request()).collect();
        let ahead = tokio::spawn(async move { requested.iter().filter(|turn| turn.is_finished()).count() });
        assert!(ahead.await.unwrap() <= TURNS_PER_ROUND);
        turns.request().await.unwrap();
    }
}
