//! Writes continuously during the faults, and records the responses.
//!
//! Invariant: there is one write at a time. The next one starts when the outcome of the previous one is known, or was
//! recorded as unknown.
//! See `verdict` for the checks of the history.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use skein_proto::v1::Service;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::workload::BUSY;
use crate::{
    client::{RetryingClient, spec::service},
    wait,
};

const MAX_REPLICAS: u32 = 4;
const PAUSE: Duration = Duration::from_secs(1);
/// After this many writes, a permanent service is created. Its existence shows later that the write was not lost.
const MARK_EVERY: u64 = 5;

/// A write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SoakOperation {
    Scale(u32),
    /// Creates a service without instances, with this name.
    Mark(String),
}

/// The outcome of a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SoakWriteOutcome {
    /// Acknowledged, with the revision in the response.
    Acknowledged(u64),
    Unknown(String),
}

#[derive(Debug, Clone)]
pub struct SoakWrite {
    pub change: SoakOperation,
    pub outcome: SoakWriteOutcome,
    pub took: Duration,
}

/// The running write loop.
#[derive(Debug)]
pub struct SoakWriter {
    stop: CancellationToken,
    task: JoinHandle<Vec<SoakWrite>>,
}

impl SoakWriter {
    /// Stops the loop after the current write.
    pub async fn stop(self) -> Result<Vec<SoakWrite>> {
        self.stop.cancel();
        self.task.await.context("the writer")
    }
}

pub fn start(client: Arc<RetryingClient>, seed: u64) -> SoakWriter {
    let stop = CancellationToken::new();
    let (stopped, mut random) = (stop.clone(), StdRng::seed_from_u64(seed.wrapping_add(1)));
    let task = tokio::spawn(async move {
        let (mut history, mut replicas) = (Vec::new(), 3);
        for number in 1_u64.. {
            let change = if number % MARK_EVERY == 0 {
                SoakOperation::Mark(format!("mark-{number}"))
            } else {
                replicas = another(&mut random, replicas);
                SoakOperation::Scale(replicas)
            };
            let start = Instant::now();
            let outcome = write(&client, &change).await;
            history.push(SoakWrite { change, outcome, took: start.elapsed() });
            tokio::select! {
                () = stopped.cancelled() => break,
                () = wait::let_pass(PAUSE) => {}
            }
        }
        history
    });
    SoakWriter { stop, task }
}

/// Returns a different number of replicas, because an equal spec would not be written.
fn another(random: &mut StdRng, replicas: u32) -> u32 {
    let drawn = random.random_range(1..MAX_REPLICAS);
    if drawn >= replicas { drawn + 1 } else { drawn }
}

async fn write(client: &RetryingClient, change: &SoakOperation) -> SoakWriteOutcome {
    let answer: Result<Service, _> = match change {
        SoakOperation::Scale(replicas) => client.scale(BUSY, *replicas).await,
        SoakOperation::Mark(name) => client.apply(service(name).replicas(0)).await,
    };
    match answer {
        Ok(service) => SoakWriteOutcome::Acknowledged(service.modified_revision),
        Err(status) => SoakWriteOutcome::Unknown(format!("{:?} {}", status.code(), status.message())),
    }
}
