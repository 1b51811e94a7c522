//! A user who creates services one at a time, and reads each of them, while the cluster changes.
//!
//! Invariant: a write that was acknowledged must still exist unchanged at the end.

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, Result};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::{RetryingClient, spec::service};
use crate::wait;

/// Time between two writes.
const PAUSE: Duration = Duration::from_millis(100);
/// Number of writes after the last cluster change, which show that the cluster still works.
pub const LAST_WRITES: usize = 10;

/// A service without instances.
#[derive(Debug)]
struct RecordedWrite {
    name: String,
    /// The revision at which it was acknowledged.
    outcome: Result<u64, Status>,
}

/// The running write loop.
#[derive(Debug)]
pub struct BackgroundWriter {
    client: Arc<RetryingClient>,
    stop: CancellationToken,
    task: JoinHandle<Vec<RecordedWrite>>,
}

impl BackgroundWriter {
    /// Creates services whose names begin with `prefix`.
    #[must_use]
    pub fn start(client: Arc<RetryingClient>, prefix: &'static str) -> Self {
        let stop = CancellationToken::new();
        let (stopped, user) = (stop.clone(), client.clone());
        let task = tokio::spawn(async move {
            let (mut writes, mut left) = (Vec::new(), LAST_WRITES);
            while left > 0 {
                if stopped.run_until_cancelled(wait::let_pass(PAUSE)).await.is_none() {
                    left -= 1;
                }
                let name = format!("{prefix}-{}", writes.len());
                let outcome = create(&user, &name).await;
                writes.push(RecordedWrite { name, outcome });
            }
            writes
        });
        Self { client, stop, task }
    }

    /// Stops after [`LAST_WRITES`] more writes. Returns the number of acknowledged writes, and the failures.
    ///
    /// # Errors
    /// When the task has panicked.
    pub async fn stop(self) -> Result<(usize, Vec<String>)> {
        self.stop.cancel();
        let writes = self.task.await.context("the writer")?;
        let mut breaches = Vec::new();
        for write in &writes {
            breaches.extend(check(&self.client, write).await);
        }
        Ok((writes.iter().filter(|write| write.outcome.is_ok()).count(), breaches))
    }
}

async fn create(client: &RetryingClient, name: &str) -> Result<u64, Status> {
    let created = client.apply(service(name).replicas(0)).await?;
    client.service(name).await?;
    Ok(created.created_revision)
}

/// Describes the problem with a write, or returns `None` if it is intact.
async fn check(client: &RetryingClient, RecordedWrite { name, outcome }: &RecordedWrite) -> Option<String> {
    match (outcome, client.service(name).await) {
        (Ok(revision), Ok(found)) if found.created_revision == *revision => None,
        (Ok(revision), Ok(found)) => {
            Some(format!("{name}: acknowledged at {revision}, but created at {}", found.created_revision))
        }
        (Ok(revision), Err(status)) => {
            Some(format!("{name} was acknowledged at {revision} and is lost: {status}"))
        }
        (Err(status), _) => Some(format!("{name} was not written and read: {status}")),
    }
}
