//! Merges logs into one stream, in timestamp order. Agents merge instances, and the leader merges nodes.
//!
//! Invariant: the entries of one source keep their order. A line is emitted once every other source has produced a
//! later line, has closed, or has been idle for a while.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use skein_common::Timestamp;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};

/// Entries buffered for each source. A line has up to 64 KiB.
const SOURCE_QUEUE: usize = 16;
/// Merged entries buffered for the reader.
const MERGED_QUEUE: usize = 128;

/// How long a line waits for sources without output.
#[derive(Debug, Clone, Copy)]
pub struct MergeDelay {
    /// The wait for a source's first line, which has to be fetched.
    pub first: Duration,
    pub next: Duration,
}

/// Adds sources to a merged stream, which closes once this and all sources have been dropped.
#[derive(Debug)]
pub struct LogMerge<T>(mpsc::UnboundedSender<Vec<mpsc::Receiver<T>>>);

impl<T: Send + 'static> LogMerge<T> {
    /// Also returns the merged stream; dropping it closes all sources. An entry without a time waits for no other source.
    #[must_use]
    pub fn start(delay: MergeDelay, time_of: fn(&T) -> Option<Timestamp>) -> (Self, mpsc::Receiver<T>) {
        let (sources, added) = mpsc::unbounded_channel();
        let (reader, merged) = mpsc::channel(MERGED_QUEUE);
        tokio::spawn(run(added, reader, delay, time_of));
        (Self(sources), merged)
    }

    /// Adds sources together, so that the lines of each wait for all others.
    #[must_use]
    pub fn add(&self, count: usize) -> Vec<mpsc::Sender<T>> {
        let (senders, sources) = (0..count).map(|_| mpsc::channel(SOURCE_QUEUE)).unzip();
        let _reader_is_gone = self.0.send(sources);
        senders
    }
}

struct Source<T> {
    /// Orders lines with the same time.
    number: u64,
    entries: mpsc::Receiver<T>,
    /// Until this deadline, lines from other sources wait for this source's next line.
    awaited_until: Instant,
}

impl<T> Source<T> {
    fn listen(
        mut self,
        awaited: &mut BTreeSet<(Instant, u64)>,
    ) -> impl Future<Output = (Option<T>, Self)> + use<T> {
        awaited.insert((self.awaited_until, self.number));
        async move { (self.entries.recv().await, self) }
    }
}

/// A timer would round a time that has passed up to the next millisecond, which allows only 1,000 lines per second.
async fn reach(due: Option<Instant>) {
    if let Some(due) = due.filter(|due| *due > Instant::now()) {
        sleep_until(due).await;
    }
}

/// `None` = the reader is gone.
async fn run<T>(
    mut added: mpsc::UnboundedReceiver<Vec<mpsc::Receiver<T>>>,
    reader: mpsc::Sender<T>,
    delay: MergeDelay,
    time_of: fn(&T) -> Option<Timestamp>,
) -> Option<()> {
    // Each source either has its next line in `heads`, or is idle and has its deadline in `awaited`.
    let mut heads = BTreeMap::<_, (T, Source<T>)>::new();
    let (mut idle, mut awaited) = (FuturesUnordered::new(), BTreeSet::<(Instant, u64)>::new());
    let (mut number, mut is_open) = (0, true);
    while is_open || !idle.is_empty() || !heads.is_empty() {
        let due = awaited.last().map(|(until, _)| *until);
        tokio::select! {
            biased;
            () = reader.closed() => return None,
            sources = added.recv(), if is_open => {
                is_open = sources.is_some();
                for entries in sources.into_iter().flatten() {
                    number += 1;
                    let source = Source { number, entries, awaited_until: Instant::now() + delay.first };
                    idle.push(source.listen(&mut awaited));
                }
            }
            Some(next) = idle.next() => {
                let (entry, source): (Option<T>, Source<T>) = next;
                awaited.remove(&(source.awaited_until, source.number));
                let Some(entry) = entry else { continue };
                if let Some(at) = time_of(&entry) {
                    // Counted from the line's arrival, so that the waits for many quiet sources overlap.
                    let source = Source { awaited_until: Instant::now() + delay.next, ..source };
                    heads.insert((at, source.number), (entry, source));
                } else {
                    reader.send(entry).await.ok()?;
                    idle.push(source.listen(&mut awaited));
                }
            }
            () = reach(due), if !heads.is_empty() => {
                let (_, (line, source)) = heads.pop_first()?;
                reader.send(line).await.ok()?;
                idle.push(source.listen(&mut awaited));
            }
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const DELAY: MergeDelay = MergeDelay { first: Duration::from_secs(5), next: Duration::from_secs(1) };

    type Entry = (char, Option<u64>);

    fn start() -> (Vec<mpsc::Sender<Entry>>, mpsc::Receiver<Entry>) {
        let (merge, merged) = LogMerge::start(DELAY, |(_, at): &Entry| at.map(Timestamp::from_unix_ms));
        (merge.add(2), merged)
    }

    #[tokio::test(start_paused = true)]
    async fn lines_are_merged_in_timestamp_order_and_marks_follow_their_lines() {
        let (sources, mut merged) = start();
        for (source, text, at) in [(0, 'a', 1), (0, 'c', 3), (0, 'e', 5), (1, 'b', 2), (1, 'd', 5)] {
            sources[source].send((text, Some(at))).await.unwrap();
        }
        sources[0].send(('.', None)).await.unwrap();
        drop(sources);
        let mut seen = String::new();
        while let Some((text, _)) = merged.recv().await {
            seen.push(text);
        }
        assert_eq!(seen, "abce.d");
    }

    #[tokio::test(start_paused = true)]
    async fn the_waits_for_quiet_sources_do_not_add_up() {
        let (merge, mut merged) = LogMerge::start(DELAY, |at: &u64| Some(Timestamp::from_unix_ms(*at)));
        let (sources, began) = (merge.add(100), Instant::now());
        for (at, source) in (0..).zip(&sources) {
            source.send(at).await.unwrap();
        }
        for at in 0..100 {
            assert_eq!(merged.recv().await, Some(at));
        }
        assert_eq!(began.elapsed().as_secs(), DELAY.next.as_secs());
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_source_delays_the_others_only_once() {
        let (sources, mut merged) = start();
        let began = Instant::now();
        sources[1].send(('.', None)).await.unwrap();
        for at in 0..8 {
            sources[0].send(('x', Some(at))).await.unwrap();
        }
        for expected in ".xxxxxxxx".chars() {
            assert_eq!(merged.recv().await.unwrap().0, expected);
        }
        assert_eq!(began.elapsed().as_secs(), DELAY.first.as_secs());
    }
}
