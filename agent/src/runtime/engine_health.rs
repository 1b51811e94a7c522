//! Detects an unresponsive container engine.
//!
//! Invariant: an engine that responds again within [`SILENT_AFTER`] is never reported as unavailable, so that a Docker
//! upgrade does not move instances. The masters decide how to react, as they do for a lost node.
//!
//! See `worker/engine_watch.rs` for how containers are observed.

use std::{mem, sync::Arc, time::Duration};

use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::ContainerRuntime;

/// If the engine is unresponsive for this long, the node is considered unable to start and stop containers.
const SILENT_AFTER: Duration = Duration::from_secs(20);
/// The timeout of a check: enough for an engine with hundreds of containers on a busy machine.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
const ASK_EVERY: Duration = Duration::from_secs(5);
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// Polls the engine forever, and publishes in `answers` whether it is responsive.
pub(crate) async fn monitor_engine(runtime: Arc<dyn ContainerRuntime>, answers: watch::Sender<bool>) {
    let mut last = Instant::now();
    loop {
        let left = Some(SILENT_AFTER.saturating_sub(last.elapsed())).filter(|left| !left.is_zero());
        let limit = left.map_or(ANSWER_WITHIN, |left| left.min(ANSWER_WITHIN));
        // The check lists containers, because a hung engine often still responds to version requests.
        let is_answered = matches!(timeout(limit, runtime.owners()).await, Ok(Ok(_)));
        if is_answered {
            last = Instant::now();
        }
        let is_there = last.elapsed() < SILENT_AFTER;
        let has_changed = answers.send_if_modified(|known| mem::replace(known, is_there) != is_there);
        if has_changed && !is_there {
            let seconds = SILENT_AFTER.as_secs();
            tracing::error!(
                seconds,
                "the container engine is not responding; the masters will replace this node's instances"
            );
        }
        sleep(if is_answered { ASK_EVERY } else { ASK_AGAIN }).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::fake::FakeRuntime;

    #[tokio::test(start_paused = true)]
    async fn hung_engine_is_detected_and_a_short_restart_is_tolerated() {
        let engine = FakeRuntime::new();
        let (sender, mut answers) = watch::channel(true);
        let following = tokio::spawn(monitor_engine(Arc::new(engine.clone()), sender));
        let restart = |is_away: bool| {
            engine.set_faults(|faults| faults.unavailable = is_away.then(|| "it restarts".to_owned()));
        };
        restart(true);
        assert!(timeout(SILENT_AFTER / 2, answers.changed()).await.is_err());
        restart(false);
        assert!(timeout(SILENT_AFTER * 3, answers.changed()).await.is_err());

        let hung = Instant::now();
        engine.set_faults(|faults| faults.hang = true);
        assert!(!*answers.wait_for(|answers| !answers).await.unwrap());
        assert!(hung.elapsed() <= SILENT_AFTER, "{:?}", hung.elapsed());
        engine.set_faults(|faults| faults.hang = false);
        assert!(*answers.wait_for(|answers| *answers).await.unwrap());
        following.abort();
    }
}
