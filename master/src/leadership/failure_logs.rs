//! Attaches the last log lines of what has failed to the verdict on a deployment.
//!
//! Invariant: a log that cannot be read delays a verdict by at most [`LOG_WITHIN`].

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use skein_common::{InstanceId, instance::Instance};
use skein_master_consensus::store::Store;
use skein_master_planner::deployments::DraftVerdict;
use skein_master_state::workloads::deployments::DeploymentVerdict;
use tokio::time::timeout;

use crate::agent_streams::logs::LogStreams;

const LOG_WITHIN: Duration = Duration::from_secs(3);
/// How much of a failed instance's log a deployment stores.
const LOG_LINES: u32 = 100;
const LOG_BYTES: usize = 16 * 1024;

pub(super) async fn attach(
    store: &Store,
    logs: &Arc<LogStreams>,
    DraftVerdict { mut verdict, failed_instances, .. }: DraftVerdict,
) -> DeploymentVerdict {
    let read = async |id: Option<InstanceId>| {
        let instance = store.snapshot().instance(id?)?.clone();
        timeout(LOG_WITHIN, failure_log(logs, &instance)).await.ok()?
    };
    let tails = join_all(failed_instances.into_iter().map(read)).await;
    for (failure, lines) in verdict.result.failures.iter_mut().zip(tails) {
        failure.log = last_bytes(lines.unwrap_or_default());
    }
    verdict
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
