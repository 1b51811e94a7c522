//! Runs the tasks that hyper spawns for a connection on that connection's thread.

use hyper::rt::Executor;
use tokio::task;

#[derive(Debug, Clone, Copy)]
pub(crate) struct LocalExecutor;

impl<F: Future + 'static> Executor<F> for LocalExecutor {
    fn execute(&self, work: F) {
        drop(task::spawn_local(work));
    }
}
