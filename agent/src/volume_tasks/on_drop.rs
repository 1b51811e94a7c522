//! Cleanup that must run even if the surrounding task is cancelled.
//!
//! Invariant: the cleanup is registered with the agent's task tracker, so the agent does not exit before it finishes.

use futures_util::{FutureExt, future::BoxFuture};
use tokio::runtime::Handle;
use tokio_util::task::TaskTracker;

/// A guard that spawns its cleanup when it is dropped, unless it was disarmed.
pub(super) struct OnDrop {
    tracker: TaskTracker,
    work: Option<BoxFuture<'static, ()>>,
}

impl OnDrop {
    pub(super) fn new(tracker: &TaskTracker, work: impl Future<Output = ()> + Send + 'static) -> Self {
        Self { tracker: tracker.clone(), work: Some(Box::pin(work)) }
    }

    /// Keeps `value` alive until the cleanup has finished or is disarmed.
    pub(super) fn holding(mut self, value: impl Send + 'static) -> Self {
        self.work = self.work.take().map(|work| work.map(move |()| drop(value)).boxed());
        self
    }

    /// Runs the work now. It continues if the caller is cancelled.
    pub(super) async fn run(mut self) {
        if let Some(work) = self.work.take() {
            // The task is canceled only if the runtime shuts down.
            let _ = self.tracker.spawn(work).await;
        }
    }

    pub(super) fn disarm(mut self) {
        self.work = None;
    }
}

impl Drop for OnDrop {
    fn drop(&mut self) {
        // Without a runtime, the process is already exiting.
        if let (Some(work), Ok(runtime)) = (self.work.take(), Handle::try_current()) {
            self.tracker.spawn_on(work, &runtime);
        }
    }
}
