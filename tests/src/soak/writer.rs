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

use super::BUSY;
use crate::{client::Client, spec::service, wait};

const MOST_REPLICAS: u32 = 8;
const PAUSE: Duration = Duration::from_millis(250);
/// After this many writes, a permanent service is created. Its existence shows later that the write was not lost.
const MARK_EVERY: u64 = 5;

/// A write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    Scale(u32),
    /// Creates a service without instances, with this name.
    Mark(String),
}

/// The outcome of a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// Acknowledged, with the revision in the response.
    Acknowledged(u64),
    Unknown(String),
}

#[derive(Debug, Clone)]
pub struct Write {
    pub change: Change,
    pub outcome: Outcome,
    pub took: Duration,
}

/// The running write loop.
#[derive(Debug)]
pub struct Writer {
    stop: CancellationToken,
    task: JoinHandle<Vec<Write>>,
}

impl Writer {
    /// Stops the loop after the current write.
    pub async fn stop(self) -> Result<Vec<Write>> {
        self.stop.cancel();
        self.task.await.context("the writer")
    }
}

pub fn start(client: Arc<Client>, seed: u64) -> Writer {
    let stop = CancellationToken::new();
    let (stopped, mut random) = (stop.clone(), StdRng::seed_from_u64(seed.wrapping_add(1)));
    let task = tokio::spawn(async move {
        let (mut history, mut replicas) = (Vec::new(), 3);
        for number in 1_u64.. {
            let change = if number % MARK_EVERY == 0 {
                Change::Mark(format!("mark-{number}"))
            } else {
                replicas = another(&mut random, replicas);
                Change::Scale(replicas)
            };
            let start = Instant::now();
            let outcome = write(&client, &change).await;
            history.push(Write { change, outcome, took: start.elapsed() });
            tokio::select! {
                () = stopped.cancelled() => break,
                () = wait::let_pass(PAUSE) => {}
            }
        }
        history
    });
    Writer { stop, task }
}

/// Returns a different number of replicas, because an equal spec would not be written.
fn another(random: &mut StdRng, replicas: u32) -> u32 {
    let drawn = random.random_range(1..MOST_REPLICAS);
    if drawn >= replicas { drawn + 1 } else { drawn }
}

async fn write(client: &Client, change: &Change) -> Outcome {
    let answer: Result<Service, _> = match change {
        Change::Scale(replicas) => client.scale(BUSY, *replicas).await,
        Change::Mark(name) => client.apply(service(name).replicas(0)).await,
    };
    match answer {
        Ok(service) => Outcome::Acknowledged(service.modified_revision),
        Err(status) => Outcome::Unknown(format!("{:?} {}", status.code(), status.message())),
    }
}
