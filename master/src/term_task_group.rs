//! The tasks that run only while this master is the leader, and their joint shutdown.
//!
//! Invariant: when [`TermTaskGroup::end`] returns, every task that was started here has finished.
//!
//! See `leadership` for the list of tasks and for when an epoch starts and ends.

use futures_util::FutureExt as _;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// `EX_SOFTWARE`: an internal error.
const EXIT_INTERNAL: i32 = 70;

/// The tasks of one epoch of the leader. All clones refer to the same tasks.
#[derive(Debug, Clone, Default)]
pub struct TermTaskGroup {
    tracker: TaskTracker,
    stop: CancellationToken,
}

impl TermTaskGroup {
    /// Starts a task. It must finish soon after [`TermTaskGroup::stopped`] resolves.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tracker.spawn(task.boxed());
    }

    /// Starts a task that is dropped when this master loses leadership.
    pub fn spawn_until_end(&self, task: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        self.spawn(async move {
            let _stopped = stop.run_until_cancelled(task).await;
        });
    }

    /// Starts a task that is essential to the leader. If it panics, the process exits and another master takes over.
    pub fn spawn_vital<F>(&self, name: &'static str, run: impl FnOnce(CancellationToken) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let running = tokio::spawn(run(self.stop.clone()).boxed());
        self.spawn(async move {
            if let Err(error) = running.await
                && error.is_panic()
            {
                tracing::error!(task = name, exit_code = EXIT_INTERNAL, "a leader task panicked");
                std::process::exit(EXIT_INTERNAL);
            }
        });
    }

    /// Like [`Self::spawn_vital`], for a task that is dropped when this master loses leadership.
    pub fn spawn_vital_until_end(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_vital(name, |stop| stop.run_until_cancelled_owned(task.boxed()).map(drop));
    }

    /// Resolves when this master loses leadership.
    pub async fn stopped(&self) {
        self.stop.cancelled().await;
    }

    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.stop.is_cancelled()
    }

    /// Stops all tasks and waits for them to finish.
    pub async fn end(&self) {
        self.stop.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }
}
