//! The deployment loop: commits the outcome of each deployment, with the last log lines of what has failed.
//!
//! Invariant: a log that cannot be read delays a verdict by at most [`LOG_WITHIN`].
//!
//! See `deployments` in `skein-master-planner` for the decisions.

use std::{error::Error, mem, sync::Arc, time::Duration};

use futures_util::future::join_all;
use skein_common::{InstanceId, instance::Instance};
use skein_master_consensus::store::Store;
use skein_master_planner::deployments::{DeploymentJudge, DraftVerdict};
use skein_master_state::{Command, CommandKind, command::Actor};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::{agent_streams::logs::LogStreams, blocking, sessions::SessionContext};

/// Minimum time between two passes. It is longer if a pass takes more than a tenth of the time.
const MIN_PAUSE: Duration = Duration::from_millis(20);
/// Maximum time between two passes while a deployment is in progress, because monitoring periods end without a change.
const MAX_PAUSE: Duration = Duration::from_millis(100);
/// How often failed deployments are checked for recovery.
const FAILED_EVERY: Duration = Duration::from_secs(2);
const LOG_WITHIN: Duration = Duration::from_secs(3);
/// How much of a failed instance's log a deployment stores.
const LOG_LINES: u32 = 100;
const LOG_BYTES: usize = 16 * 1024;

/// Runs until `stop`.
pub async fn run(sessions: Arc<SessionContext>, logs: Arc<LogStreams>, stop: CancellationToken) {
    stop.run_until_cancelled(Box::pin(follow(&sessions, &logs))).await;
}

async fn follow(sessions: &SessionContext, logs: &Arc<LogStreams>) {
    let store = &sessions.store;
    let (mut judge, mut changed, mut last_pass) =
        (DeploymentJudge::default(), store.changed(), Instant::now());
    loop {
        changed.mark_unchanged();
        let (state, now) = (store.snapshot(), store.now());
        let is_busy = state.open_deployments().any(|deployment| deployment.is_in_progress());
        let is_due = last_pass.elapsed() >= FAILED_EVERY && state.open_deployments().next().is_some();
        let mut pause = MIN_PAUSE;
        if is_busy || is_due {
            last_pass = Instant::now();
            let mut moved = mem::take(&mut judge);
            let verdicts;
            (verdicts, judge) = blocking::run(move || (moved.pass(&state, now, rand::random()), moved)).await;
            pause = pause.max(last_pass.elapsed() * 10);
            let confirmed = verdicts.into_iter().filter(|draft| sessions.confirm(&draft.monitored));
            join_all(confirmed.map(|draft| commit(store, logs, draft))).await;
        } else {
            drop(state);
        }
        sleep(pause).await;
        if let Ok(Err(_)) = timeout(if is_busy { MAX_PAUSE } else { FAILED_EVERY }, changed.changed()).await {
            return;
        }
    }
}

async fn commit(
    store: &Store,
    logs: &Arc<LogStreams>,
    DraftVerdict { mut verdict, failed_instances, .. }: DraftVerdict,
) {
    let read = async |id: Option<InstanceId>| {
        let instance = store.snapshot().instance(id?)?.clone();
        timeout(LOG_WITHIN, failure_log(logs, &instance)).await.ok()?
    };
    let tails = join_all(failed_instances.into_iter().map(read)).await;
    for (failure, lines) in verdict.result.failures.iter_mut().zip(tails) {
        failure.log = last_bytes(lines.unwrap_or_default());
    }
    let kind = CommandKind::ConcludeDeployment(Arc::new(verdict));
    if let Err(error) = store.propose(Command::by(Actor::Controller("masters".to_owned()), kind)).await {
        tracing::warn!(error = &error as &dyn Error, "outcome of a deployment not committed; retrying");
    }
}

/// The output of the container that has exited, or else of the current one.
async fn failure_log(logs: &Arc<LogStreams>, instance: &Instance) -> Option<Vec<String>> {
    let was_restarted = instance.observed.failed_attempts() > 0 && !instance.has_failed();
    if was_restarted && let Some(lines) = logs.tail(instance, LOG_LINES, true).await {
        return Some(lines);
    }
    logs.tail(instance, LOG_LINES, false).await
}

/// The last lines that fit into [`LOG_BYTES`]. A long line is cut, so that it does not displace all others.
fn last_bytes(mut lines: Vec<String>) -> Vec<String> {
    lines.iter_mut().for_each(|line| line.truncate(line.floor_char_boundary(LOG_BYTES / 8)));
    let mut total = 0;
    let fitting = lines.iter().rev().take_while(|line| {
        total += line.len();
        total <= LOG_BYTES
    });
    let first = lines.len() - fitting.count();
    lines.split_off(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_long_log_is_kept() {
        let lines = last_bytes((0..100).map(|number| format!("{number} {}", "é".repeat(5_000))).collect());
        assert!(lines.iter().map(String::len).sum::<usize>() <= LOG_BYTES);
        assert_eq!((lines.len(), &lines[7][..3]), (8, "99 "));
    }
}
