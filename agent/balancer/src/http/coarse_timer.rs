//! HTTP/1.1 timeouts that do not need their own timer.
//!
//! Most requests and responses arrive too quickly for a timer to be worth its cost. Instead,
//! `idle_connections::until_idle` wakes each connection's task at least every [`QUIET`], and the timeouts are checked
//! then.
//!
//! Invariant: a timeout fires at most one such interval late. HTTP/2 requests run in their own tasks and use ordinary
//! timers.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    task::{Context, Poll},
    time::{Duration, Instant as StdInstant},
};

use hyper::rt::{Sleep, Timer};
use tokio::time::{self, Instant};

/// A connection without requests for this long keeps only its socket, no buffers.
pub(super) const QUIET: Duration = Duration::from_millis(if cfg!(test) { 10 } else { 1_000 });

/// The timeout for HTTP/1.1 message heads. It does not wake any task, and is checked whenever the connection's task
/// runs.
#[derive(Debug, Clone, Copy)]
pub(super) struct HeadTimer;

struct HeadTime(StdInstant);

impl Future for HeadTime {
    type Output = ();

    fn poll(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<()> {
        if StdInstant::now() < self.0 { Poll::Pending } else { Poll::Ready(()) }
    }
}

impl Sleep for HeadTime {}

impl Timer for HeadTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: StdInstant) -> Pin<Box<dyn Sleep>> {
        Box::pin(HeadTime(deadline))
    }
}

/// Like [`time::timeout`], for tasks that are woken every [`QUIET`]: it creates a timer only for responses that take
/// longer.
pub(super) async fn answered_within<T>(limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    let (mut work, began) = (pin!(work), Instant::now());
    let soon = poll_fn(|context| match work.as_mut().poll(context) {
        Poll::Ready(done) => Poll::Ready(Some(done)),
        Poll::Pending if began.elapsed() < QUIET / 2 => Poll::Pending,
        Poll::Pending => Poll::Ready(None),
    });
    match soon.await {
        Some(done) => Some(done),
        None => time::timeout_at(began + limit, work).await.ok(),
    }
}

/// Wakes a waiting task every [`QUIET`], unless its connection already does.
pub(super) struct Wakeups {
    is_watched: bool,
    timer: Option<Pin<Box<time::Sleep>>>,
}

impl Wakeups {
    pub(super) const fn new(is_watched: bool) -> Self {
        Self { is_watched, timer: None }
    }

    pub(super) fn ensure(&mut self, context: &mut Context<'_>) {
        if self.is_watched {
            return;
        }
        let timer = self.timer.get_or_insert_with(|| Box::pin(time::sleep(QUIET)));
        while timer.as_mut().poll(context).is_ready() {
            timer.as_mut().reset(Instant::now() + QUIET);
        }
    }
}
