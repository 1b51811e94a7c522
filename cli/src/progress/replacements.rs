//! Waits until the replicas that a drain has moved are ready again.
//!
//! Invariant: the wait succeeds only if every replica that was ready, and is still wanted, is ready again.

use std::time::Duration;

use skein_output::{
    instance::{is_ready, is_wanted, message, state},
    text::printable,
};
use skein_proto::v1::{Instance, RunState};

use super::{ProgressPrinter, found, not_converged, poll::Poller};
use crate::{
    app::App,
    failure::{Result, UnmetGoal, UnmetGoalReason},
    images::spec_of,
};

const POLL_EVERY: Duration = Duration::from_millis(300);
/// How long a replacement may fail or lack a node. It can depend on another one, or a pool may add a node.
const RECOVERS_WITHIN: Duration = Duration::from_mins(1);

/// `moved` are the instances that the nodes had before the drain.
pub async fn wait(app: &App, mut moved: Vec<Instance>, limit: Duration) -> Result<()> {
    // The instances of global services have slot 0, and no replacements.
    moved.retain(|one| one.slot > 0 && is_ready(one));
    let poller = Poller::start(POLL_EVERY, limit);
    for Instance { id, name, service_id, .. } in moved {
        let (mut printer, mut last_progress) = (ProgressPrinter::new(app), poller.elapsed());
        loop {
            let all = found(app.api.instances(&service_id, "").await)?.unwrap_or_default();
            let wanted = all.iter().filter(|one| one.name == name && is_wanted(one));
            let Some(latest) = wanted.max_by_key(|one| one.created_revision) else { break };
            match state(latest) {
                RunState::Ready | RunState::Completed => break,
                // An instance that has stayed or ended on its node has no replacement.
                _ if latest.id == id || is_ready(latest) || is_job(app, &service_id).await? => break,
                RunState::Starting => last_progress = poller.elapsed(),
                _ => {}
            }
            printer.show(vec![format!("waiting for {name} to be ready")], true);
            let obstacle = if poller.elapsed() >= last_progress + RECOVERS_WITHIN {
                UnmetGoalReason::InstancesFailed
            } else if poller.again().await {
                continue;
            } else {
                UnmetGoalReason::TimedOut
            };
            let cause = printable(&format!("{name} is not ready: {}", message(latest)));
            let (message, next) =
                (cause.trim_end_matches([':', ' ']).to_owned(), format!("skein explain instance {name}"));
            return Err(not_converged(app, vec![UnmetGoal { name, obstacle, message, next }]));
        }
    }
    Ok(())
}

async fn is_job(app: &App, service: &str) -> Result<bool> {
    let service = found(app.api.service(service).await)?;
    Ok(service.as_ref().and_then(spec_of).is_some_and(|spec| spec.mode.is_job()))
}
