//! Clients that send requests continuously, over persistent and new connections. They alternate between reads and
//! writes; a balancer must not retry the writes.
//!
//! Invariant: everything except a complete response with status 200 is a failure, as is a request that stalls or times
//! out. Reasons are kept. The number of requests is counted too, so that a run without failures shows what it covers.
//! See `bench` for performance.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
    task::JoinSet,
    time,
};
use tokio_util::sync::CancellationToken;

use crate::wait;

/// A request has stalled after this much [`wait::responsive_time`]. That allows for two lost packets, but not for
/// waiting out the default stop grace period of 10 s.
const STALL_LIMIT: Duration = Duration::from_secs(7);
/// A request without a complete response after this long counts as hanging, however busy the host is.
const HANG_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout of clients whose node may vanish. Two lost packets at the start of a connection alone cost 3 s.
pub const OUTAGE_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of failures whose reasons are kept.
const KEPT: usize = 20;

/// The request load.
#[derive(Debug, Clone, Copy)]
pub struct TrafficShape {
    /// Number of persistent connections.
    pub kept: u32,
    /// Total request rate over the persistent connections. Ignored if there are none.
    pub per_second: u32,
    /// Rate of connections that are used for a single request.
    pub fresh_per_second: u32,
}

/// The results of the requests.
#[derive(Debug, Clone, Default)]
pub struct TrafficCounts {
    pub answered: usize,
    pub failed: usize,
    /// Failed POST requests, which are part of `failed`. A killed instance loses the requests that it was processing.
    pub failed_posts: usize,
    /// The longest time that a client waited for a response, or for a failure.
    pub slowest: Duration,
    /// Reasons of the first failures: time since the start, address, and error.
    pub reasons: Vec<String>,
    /// When each request that is in flight was sent.
    open: Vec<Instant>,
}

/// Running clients, which stop when this value is dropped.
#[derive(Debug)]
pub struct Traffic {
    stop: CancellationToken,
    counts: Arc<Mutex<TrafficCounts>>,
    clients: JoinSet<()>,
}

impl Traffic {
    /// Starts clients that request `/`, distributed evenly over these addresses.
    #[must_use]
    pub fn start(addresses: &[String], shape: TrafficShape) -> Self {
        Self::start_with_timeout(addresses, shape, HANG_TIMEOUT)
    }

    /// For tests that expect failures, and must know in which step each one occurred.
    #[must_use]
    pub fn start_with_timeout(addresses: &[String], shape: TrafficShape, timeout: Duration) -> Self {
        let (stop, counts, mut clients) =
            (CancellationToken::new(), Arc::<Mutex<TrafficCounts>>::default(), JoinSet::new());
        let began = Instant::now();
        let asker = |address: &String| TrafficClient {
            address: address.clone(),
            began,
            timeout,
            stop: stop.clone(),
            counts: Arc::clone(&counts),
        };
        for address in addresses.iter().cycle().take(shape.kept as usize) {
            clients.spawn(asker(address).run_persistent_client(pace(shape.per_second) * shape.kept));
        }
        if shape.fresh_per_second > 0 {
            clients.spawn(request_on_new_connection(
                addresses.iter().map(asker).collect(),
                pace(shape.fresh_per_second),
            ));
        }
        Self { stop, counts, clients }
    }

    /// Returns the results so far.
    #[must_use]
    pub fn counts(&self) -> TrafficCounts {
        self.counts.lock().clone()
    }

    /// Waits until the requests that are in flight have finished. Before the end of an outage, this shows that none of
    /// them is waiting for that end.
    pub async fn wait_for_open_requests(&self) -> Result<()> {
        let now = Instant::now();
        wait::until("the open requests have finished", HANG_TIMEOUT * 2, async || {
            let open = self.counts.lock().open.iter().filter(|sent| **sent <= now).count();
            wait::expect(open == 0, || format!("{open} are in flight"))
        })
        .await
    }

    /// Stops the clients after each has received its last response.
    pub async fn stop(mut self) -> TrafficCounts {
        self.stop.cancel();
        while self.clients.join_next().await.is_some() {}
        self.counts()
    }
}

fn pace(per_second: u32) -> Duration {
    Duration::from_secs(1) / per_second.max(1)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TrafficMethod {
    Get,
    Post,
}

impl TrafficMethod {
    fn in_turn() -> impl Iterator<Item = Self> + Send {
        [Self::Get, Self::Post].into_iter().cycle()
    }
}

/// A client that sends requests to one address.
#[derive(Debug, Clone)]
struct TrafficClient {
    address: String,
    began: Instant,
    timeout: Duration,
    stop: CancellationToken,
    counts: Arc<Mutex<TrafficCounts>>,
}

impl TrafficClient {
    async fn run_persistent_client(self, every: Duration) {
        let mut pace = time::interval(every);
        let (mut connection, mut kinds) = (None, TrafficMethod::in_turn());
        while self.stop.run_until_cancelled(pace.tick()).await.is_some() {
            let Some(kind) = kinds.next() else { return };
            let asked = ask(&self.address, kind, connection.take());
            connection = self.note(kind, asked).await.flatten();
        }
    }

    async fn ask_once(self, kind: TrafficMethod) {
        let _ = self.note(kind, ask(&self.address, kind, None)).await;
    }

    /// Waits for the response and counts it.
    async fn note<T>(&self, kind: TrafficMethod, asked: impl Future<Output = Result<T>>) -> Option<T> {
        let asked_at = Instant::now();
        self.counts.lock().open.push(asked_at);
        let answer = tokio::select! {
            biased;
            answer = time::timeout(self.timeout, asked) => answer.context("no whole answer").flatten(),
            () = wait::responsive_time(STALL_LIMIT) => Err(anyhow!("stalled while the host was responsive")),
        };
        let mut counts = self.counts.lock();
        counts.open.retain(|sent| *sent != asked_at);
        counts.slowest = counts.slowest.max(asked_at.elapsed());
        match answer {
            Ok(answer) => {
                counts.answered += 1;
                Some(answer)
            }
            Err(error) => {
                counts.failed += 1;
                counts.failed_posts += usize::from(kind == TrafficMethod::Post);
                if counts.reasons.len() < KEPT {
                    let at = self.began.elapsed();
                    counts.reasons.push(format!("after {at:.2?}, {kind:?} {}: {error:#}", self.address));
                }
                None
            }
        }
    }
}

async fn request_on_new_connection(askers: Vec<TrafficClient>, every: Duration) {
    let (mut pace, mut asked) = (time::interval(every), JoinSet::new());
    for (asker, kind) in askers.iter().cycle().zip(TrafficMethod::in_turn()) {
        if asker.stop.run_until_cancelled(pace.tick()).await.is_none() {
            break;
        }
        while asked.try_join_next().is_some() {}
        asked.spawn(asker.clone().ask_once(kind));
    }
    while asked.join_next().await.is_some() {}
}

/// Sends one request. Returns the connection if it can be reused.
async fn ask(
    address: &str,
    kind: TrafficMethod,
    connection: Option<BufReader<TcpStream>>,
) -> Result<Option<BufReader<TcpStream>>> {
    let mut stream = match connection {
        Some(stream) => stream,
        None => BufReader::new(TcpStream::connect(address).await.context("connect")?),
    };
    let (method, rest) = match kind {
        TrafficMethod::Get => ("GET", "\r\n"),
        TrafficMethod::Post => ("POST", "Content-Length: 5\r\n\r\nhello"),
    };
    let request = format!("{method} / HTTP/1.1\r\nHost: {address}\r\n{rest}");
    stream.write_all(request.as_bytes()).await.context("ask")?;
    let (mut length, mut is_kept, mut line) = (None, true, String::new());
    for number in 0.. {
        line.clear();
        ensure!(stream.read_line(&mut line).await.context("read the head")? > 0, "the connection was closed");
        match line.trim_end().split_once([' ', ':']) {
            Some((_, status)) if number == 0 => ensure!(status.starts_with("200"), "{status}"),
            Some((name, value)) if name.eq_ignore_ascii_case("content-length") => {
                length = Some(value.trim().parse()?);
            }
            Some((name, value)) if name.eq_ignore_ascii_case("connection") => {
                is_kept = !value.trim().eq_ignore_ascii_case("close");
            }
            Some(_) => {}
            None if line.trim_end().is_empty() => break,
            None => bail!("{line:?} is no head"),
        }
    }
    let mut body = vec![0; length.context("an answer without a length")?];
    stream.read_exact(&mut body).await.context("read the body")?;
    Ok(is_kept.then_some(stream))
}
