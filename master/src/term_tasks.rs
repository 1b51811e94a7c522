//! The tasks that run only while this master is the leader, and their common end.
//!
//! Invariant: when [`TermTasks::end`] returns, every task that was started here has ended.
//! Deliberately not here: which tasks there are, and when a term begins and ends (`leadership`).

use futures_util::FutureExt as _;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// `EX_SOFTWARE`: an internal error.
const EXIT_INTERNAL: i32 = 70;

/// The tasks of one term. All clones refer to the same tasks.
#[derive(Debug, Clone, Default)]
pub struct TermTasks {
    tracker: TaskTracker,
    stop: CancellationToken,
}

impl TermTasks {
    /// Starts a task. It must end soon after [`TermTasks::stopped`] resolves.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tracker.spawn(task.boxed());
    }

    /// Starts a task that is dropped when this master's leadership ends.
    pub fn spawn_until_end(&self, task: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        self.spawn(async move {
            let _stopped = stop.run_until_cancelled(task).await;
        });
    }

    /// Starts a task that a leader cannot do without. If it panics, the process ends and another master takes over.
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

    /// Resolves when this master's leadership ends.
    pub async fn stopped(&self) {
        self.stop.cancelled().await;
    }

    /// Stops all tasks, and waits for their end.
    pub async fn end(&self) {
        self.stop.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }
}
