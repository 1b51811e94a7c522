//! Runs all steps of the controller on one thread.
//!
//! glibc gives each thread its own arena, which keeps freed memory. In a large cluster a step allocates megabytes, so
//! steps that moved through the blocking pool would leave that much behind in every arena.

use std::sync::mpsc;

use tokio::{sync::oneshot, task};

type Step = Box<dyn FnOnce() + Send>;

/// Occupies a thread of the blocking pool until it is dropped.
pub(crate) struct StepThread(mpsc::Sender<Step>);

impl StepThread {
    pub(crate) fn start() -> Self {
        let ((sender, steps), span) = (mpsc::channel::<Step>(), tracing::Span::current());
        task::spawn_blocking(move || steps.into_iter().for_each(|step| span.in_scope(step)));
        Self(sender)
    }

    /// `None` = this step or an earlier one has panicked.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        step: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, result) = oneshot::channel();
        self.0.send(Box::new(move || drop(sender.send(step())))).ok()?;
        result.await.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn steps_have_one_thread_to_themselves_until_one_panics() {
        let (steps, id) = (StepThread::start(), || std::thread::current().id());
        let first = steps.run(id).await.unwrap();
        for _ in 0..20 {
            assert_ne!(task::spawn_blocking(id).await.unwrap(), first);
            assert_eq!(steps.run(id).await, Some(first));
        }
        assert_eq!(steps.run::<()>(|| panic!("in a step")).await, None);
        assert_eq!(steps.run(id).await, None);
    }
}
