//! Waits until the replicas that a drain has moved are ready again.
//!
//! Invariant: a replica that fails or finds no node causes only a warning, because its node is drained all the same.

use std::time::Duration;

use skein_output::instance::{is_ready, is_wanted, state};
use skein_proto::v1::{Instance, RunState};

use super::{ProgressPrinter, found, not_converged, poll::Poller};
use crate::{
    app::App,
    failure::{Failure, UnmetGoal, UnmetGoalReason},
};

const POLL_EVERY: Duration = Duration::from_millis(300);
/// A replacement that has no node after this time is not waited for.
const PLACED_WITHIN: Duration = Duration::from_secs(5);

/// `moved` are the instances that the nodes had before the drain.
pub async fn wait(app: &App, mut moved: Vec<Instance>, limit: Duration) -> Result<(), Failure> {
    // The instances of global services have slot 0, and no replacements.
    moved.retain(|one| one.slot > 0 && is_ready(one));
    let poller = Poller::start(POLL_EVERY, limit);
    for Instance { name, service_id, .. } in moved {
        let mut printer = ProgressPrinter::new(app);
        loop {
            let all = found(app.api.instances(&service_id, "").await)?.unwrap_or_default();
            let wanted = all.iter().filter(|one| one.name == name && is_wanted(one));
            let is_on_its_way = match wanted.max_by_key(|one| one.created_revision).map(state) {
                None | Some(RunState::Ready | RunState::Completed) => break,
                Some(RunState::Starting) => true,
                Some(_) => poller.elapsed() < PLACED_WITHIN,
            };
            printer.show(vec![format!("waiting for {name} to be ready")], true);
            if !is_on_its_way {
                app.terminal.print_stderr(&format!(
                    "warning: {name} is not ready: see skein explain instance {name}"
                ));
                break;
            }
            if !poller.again().await {
                let (message, next) =
                    (format!("{name} is not ready yet"), format!("skein explain instance {name}"));
                return Err(not_converged(
                    app,
                    vec![UnmetGoal { name, obstacle: UnmetGoalReason::TimedOut, message, next }],
                ));
            }
        }
    }
    Ok(())
}
