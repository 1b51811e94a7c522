//! Piggybacks the commit index on the next entries instead of sending it to a follower in a separate message.
//!
//! openraft sends a request without entries after each commit. Under load the next batch follows immediately and
//! carries the same information, so half of all messages would be redundant.
//!
//! Invariant: a request is dropped only in favor of a later one, and a lone writer is never delayed.

use std::time::Duration;

use futures_util::{Stream, StreamExt as _, stream};
use tokio::time::timeout;

/// How long a request without entries waits for the next one.
const NEXT_WITHIN: Duration = Duration::from_millis(2);
/// After a batch from several writers, this many requests without entries may be delayed.
const WAITS_AFTER_BATCH: u8 = 4;

/// Forwards `requests`, dropping any request without entries that is closely followed by another.
pub fn merged<R>(requests: impl Stream<Item = R> + Unpin, entries: fn(&R) -> usize) -> impl Stream<Item = R> {
    stream::unfold((requests.fuse(), 0), move |(mut requests, mut waits)| async move {
        let mut request = requests.next().await?;
        if entries(&request) == 0 && waits > 0 {
            match timeout(NEXT_WITHIN, requests.next()).await {
                Ok(Some(next)) => (request, waits) = (next, waits - 1),
                Ok(None) | Err(_) => waits = 0,
            }
        }
        if entries(&request) > 1 {
            waits = WAITS_AFTER_BATCH;
        }
        Some((request, (requests, waits)))
    })
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep_until};

    use super::*;

    /// Requests are pairs of a time in milliseconds and a number of entries.
    async fn sent(requests: &[(u64, usize)]) -> Vec<(u128, usize)> {
        let start = Instant::now();
        let requests = stream::iter(requests).then(async |(at, entries)| {
            sleep_until(start + Duration::from_millis(*at)).await;
            *entries
        });
        let sent = merged(Box::pin(requests), |entries| *entries);
        sent.map(|entries| (start.elapsed().as_millis(), entries)).collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn commit_notices_are_coalesced_under_load() {
        let requests = [(0, 8), (1, 0), (2, 1), (3, 0), (3, 7), (4, 0), (50, 1), (51, 0), (99, 1)];
        assert_eq!(sent(&requests).await, [(0, 8), (2, 1), (3, 7), (6, 0), (50, 1), (51, 0), (99, 1)]);
        assert_eq!(sent(&[(0, 8), (1, 0)]).await, [(0, 8), (1, 0)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_single_writer_is_not_delayed() {
        assert_eq!(sent(&[(0, 1), (1, 0), (2, 1), (3, 0)]).await, [(0, 1), (1, 0), (2, 1), (3, 0)]);
    }
}
