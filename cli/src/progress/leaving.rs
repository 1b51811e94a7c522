//! Waits until a leaving node has finished the requests that entered the cluster through it.

use std::time::Duration;

use super::poll::Poller;
use crate::{
    app::App,
    failure::{Failure, UnmetGoal, UnmetGoalReason},
};

const POLL_EVERY: Duration = Duration::from_millis(500);

pub async fn wait(app: &App, node: &str, limit: Duration) -> Result<(), Failure> {
    let poller = Poller::start(POLL_EVERY, limit);
    app.terminal.note(&format!("waiting for {node} to leave traffic"));
    while app.api.node(node).await?.maintenance.is_some_and(|status| status.leaving && !status.has_left) {
        if !poller.again().await {
            return Err(Failure::NotConverged(vec![UnmetGoal {
                name: node.to_owned(),
                obstacle: UnmetGoalReason::TimedOut,
                message: format!("{node} is still leaving traffic, and has not been drained"),
                next: format!("repeat the command, or run skein node activate {node}"),
            }]));
        }
    }
    Ok(())
}
