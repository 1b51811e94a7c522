//! Waits until a leaving node has finished the requests that entered the cluster through it.

use std::time::Duration;

use skein_common::cluster::entry_point::PUBLIC_ADDRESS_LABEL;
use skein_output::text::{exact_duration, printable};
use skein_proto::v1::GetEntryPointResponse;

use super::poll::Poller;
use crate::{
    app::App,
    failure::{Failure, UnmetGoal, UnmetGoalReason},
};

const POLL_EVERY: Duration = Duration::from_millis(500);

/// `None` unless a provider sends visitors to this node. Masters before version 0.7 fail the call.
async fn entry_point(app: &App, node: &str) -> Option<GetEntryPointResponse> {
    let status = app.api.entry_point().await.ok()?;
    let is_entry_node = status.nodes.iter().any(|one| one.name == node && !one.addresses.is_empty());
    (is_entry_node && !status.config.as_ref()?.provider.is_empty()).then_some(status)
}

/// The last entry node cannot be withdrawn, so the site would keep leading to it after its removal.
pub async fn require_other_entry_node(app: &App, node: &str) -> Result<(), Failure> {
    let is_last = |status: GetEntryPointResponse| {
        !status.nodes.iter().any(|one| one.name != node && one.obstacle.is_empty())
    };
    if entry_point(app, node).await.is_some_and(is_last) {
        return Err(Failure::Failed(format!(
            "{node} is the only ready node that the entry point can lead to\n\
             next: run skein node label OTHER {PUBLIC_ADDRESS_LABEL}=ADDRESS, or skein cluster entry-point off"
        )));
    }
    Ok(())
}

pub async fn wait(app: &App, node: &str, limit: Duration) -> Result<(), Failure> {
    let ttl = entry_point(app, node).await.and_then(|status| Duration::try_from(status.config?.ttl?).ok());
    let poller = Poller::start(POLL_EVERY, limit.saturating_add(ttl.unwrap_or_default()));
    let cause = ttl.map(|ttl| format!(", after the entry point's TTL of {}", exact_duration(ttl)));
    app.terminal.note(&format!("waiting for {node} to leave traffic{}", cause.unwrap_or_default()));
    while app.api.node(node).await?.maintenance.is_some_and(|status| status.leaving && !status.has_left) {
        if !poller.again().await {
            let problem =
                entry_point(app, node).await.map(|status| status.problem).filter(|text| !text.is_empty());
            let (cause, fix) = problem.map_or_else(Default::default, |problem| {
                (
                    format!(": the entry point's provider fails: {}", printable(&problem)),
                    "fix the provider and ",
                )
            });
            return Err(Failure::NotConverged(vec![UnmetGoal {
                name: node.to_owned(),
                obstacle: UnmetGoalReason::TimedOut,
                message: format!("{node} is still leaving traffic, and has not been drained{cause}"),
                next: format!("{fix}repeat the command, or run skein node activate {node}"),
            }]));
        }
    }
    Ok(())
}
