//! Detects idle client connections, to release their buffers and eventually close them.
//!
//! Once all requests on an HTTP/1.1 connection have been answered and it has been idle for a second, `http` frees its
//! buffers and keeps only the socket. A connection that stays idle for the service's idle timeout is closed. Every byte
//! in either direction counts as activity.

use std::{
    cell::Cell,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::time;

/// Counts the bytes transferred on a connection in either direction. It is read and written on the same thread, but
/// hyper requires it to be `Send`.
#[derive(Debug, Clone, Default)]
pub(crate) struct ConnectionActivity(Arc<ActivityCounters>);

#[derive(Debug, Default)]
struct ActivityCounters {
    bytes: AtomicU64,
    /// A write is pending because the client is not reading.
    is_blocked: AtomicBool,
}

impl ConnectionActivity {
    pub(crate) fn count(&self, bytes: usize) {
        // There is only one writer, so a load and a store are enough.
        self.0.bytes.store(self.bytes().wrapping_add(bytes as u64), Relaxed);
    }

    pub(crate) fn set_blocked(&self, is_blocked: bool) {
        if is_blocked != self.is_blocked() {
            self.0.is_blocked.store(is_blocked, Relaxed);
        }
    }

    pub(crate) fn is_blocked(&self) -> bool {
        self.0.is_blocked.load(Relaxed)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.0.bytes.load(Relaxed)
    }
}

/// Counts the requests of one connection.
#[derive(Debug, Clone, Default)]
pub(crate) struct OpenRequests(Rc<OpenRequestCounts>);

#[derive(Debug, Default)]
struct OpenRequestCounts {
    open: Cell<u32>,
    begun: Cell<u64>,
}

impl OpenRequests {
    /// Counts one more request as open until the returned guard is dropped.
    pub(crate) fn begin(&self) -> OpenRequest {
        self.0.open.set(self.0.open.get() + 1);
        self.0.begun.set(self.0.begun.get() + 1);
        OpenRequest(Rc::clone(&self.0))
    }
}

#[derive(Debug)]
pub(crate) struct OpenRequest(Rc<OpenRequestCounts>);

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.0.open.set(self.0.open.get() - 1);
    }
}

/// How idle a connection is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IdleState {
    /// The client has received the response to every request: the buffers can be freed.
    BetweenRequests,
    /// The idle timeout has expired: the connection can be closed.
    TimedOut,
}

/// Returns when the connection has been inactive for `quiet` with at least one request completed and none outstanding,
/// or when it has been inactive for `timeout`.
pub(crate) fn until_idle(
    activity: &ConnectionActivity,
    requests: &OpenRequests,
    quiet: Duration,
    timeout: Duration,
) -> impl Future<Output = IdleState> {
    // Read before the first poll, by which time a request may have started.
    let (mut seen, mut silent, before) = (activity.bytes(), Duration::ZERO, requests.0.begun.get());
    async move {
        loop {
            let step = quiet.min(timeout.saturating_sub(silent));
            time::sleep(step).await;
            silent = if std::mem::replace(&mut seen, activity.bytes()) == activity.bytes() {
                silent + step
            } else {
                Duration::ZERO
            };
            let is_answered = requests.0.begun.get() > before && requests.0.open.get() == 0;
            if silent >= quiet && is_answered && !activity.is_blocked() {
                return IdleState::BetweenRequests;
            }
            if silent >= timeout {
                return IdleState::TimedOut;
            }
        }
    }
}

/// Returns when the connection has been inactive for `timeout`.
pub(crate) async fn until_timeout(activity: &ConnectionActivity, timeout: Duration) {
    let mut seen = activity.bytes();
    loop {
        time::sleep(timeout).await;
        if std::mem::replace(&mut seen, activity.bytes()) == activity.bytes() {
            return;
        }
    }
}

/// Like [`until_timeout`], but open `calls` keep the connection in use as long as its client reads. TCP keep-alive
/// detects a client that has vanished.
pub(crate) async fn until_unused(activity: &ConnectionActivity, calls: &OpenRequests, timeout: Duration) {
    loop {
        until_timeout(activity, timeout).await;
        if calls.0.open.get() == 0 || activity.is_blocked() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUIET: Duration = Duration::from_secs(1);
    const TIMEOUT: Duration = Duration::from_millis(3_500);

    async fn after(activity: &ConnectionActivity, requests: &OpenRequests) -> (IdleState, Duration) {
        let began = time::Instant::now();
        (until_idle(activity, requests, QUIET, TIMEOUT).await, began.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn a_quiet_call_keeps_its_connection_unless_the_client_stops_reading() {
        let (activity, calls) = (ConnectionActivity::default(), OpenRequests::default());
        let closes =
            async || time::timeout(TIMEOUT * 10, until_unused(&activity, &calls, TIMEOUT)).await.is_ok();
        assert!(closes().await);
        let _call = calls.begin();
        assert!(!closes().await);
        activity.set_blocked(true);
        assert!(closes().await);
    }

    #[tokio::test(start_paused = true)]
    async fn buffers_are_freed_only_when_every_response_was_received() {
        let (activity, requests) = (ConnectionActivity::default(), OpenRequests::default());
        assert_eq!(
            after(&activity, &requests).await,
            (IdleState::TimedOut, TIMEOUT),
            "without a request, half of a head may be here"
        );
        let watched = async { after(&activity, &requests).await };
        let asked = async {
            let open = requests.begin();
            time::sleep(QUIET * 2).await;
            activity.count(10);
            drop(open);
        };
        let ((idle, at), ()) = tokio::join!(watched, asked);
        assert_eq!(idle, IdleState::BetweenRequests);
        assert!(at > QUIET * 2 && at <= QUIET * 4, "{at:?}");
        let blocked = async {
            drop(requests.begin());
            activity.set_blocked(true);
        };
        let ((idle, at), ()) = tokio::join!(async { after(&activity, &requests).await }, blocked);
        assert_eq!((idle, at), (IdleState::TimedOut, TIMEOUT), "the client has not received its response");
    }
}
