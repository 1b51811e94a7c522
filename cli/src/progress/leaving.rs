//! Waits until a leaving node has finished the requests that entered the cluster through it.

use std::time::Duration;

use skein_common::cluster::entry_point::PUBLIC_ADDRESS_LABEL;
use skein_output::text::{exact_duration, printable};
use skein_proto::v1::GetEntryPointResponse;

use super::poll::Poller;
use crate::{
    app::App,
    failure::{Failure, Result, UnmetGoal},
};

const POLL_EVERY: Duration = Duration::from_millis(500);

/// `None` unless a provider sends visitors to this node.
async fn entry_point(app: &App, node: &str) -> Option<GetEntryPointResponse> {
    let status = app.api.entry_point().await.ok()?;
    let is_entry_node = status.nodes.iter().any(|one| one.name == node && !one.addresses.is_empty());
    (is_entry_node && !status.config.as_ref()?.provider.is_empty()).then_some(status)
}

fn is_last(status: &GetEntryPointResponse, node: &str) -> bool {
    !status.nodes.iter().any(|one| one.name != node && one.obstacle.is_empty())
}

/// The last entry node cannot be withdrawn, so the site would keep leading to it after its removal.
pub async fn require_other_entry_node(app: &App, node: &str) -> Result<()> {
    if entry_point(app, node).await.is_some_and(|status| is_last(&status, node)) {
        return Err(failed!(
            "{node} is the only ready node that the entry point can lead to\n\
             next: run skein node label OTHER {PUBLIC_ADDRESS_LABEL}=ADDRESS, or skein cluster entry-point off"
        ));
    }
    Ok(())
}

pub async fn wait(app: &App, node: &str, limit: Duration) -> Result<()> {
    let mut status = entry_point(app, node).await;
    if status.take_if(|status| is_last(status, node)).is_some() {
        app.warn(&format!("visitors still go to {node}, because no other entry node is ready"));
    }
    let ttl = status.and_then(|status| Duration::try_from(status.config?.ttl?).ok());
    let poller = Poller::start(POLL_EVERY, limit.saturating_add(ttl.unwrap_or_default()));
    let delay = ttl.map(|ttl| format!(", after the entry point's TTL of {}", exact_duration(ttl)));
    app.terminal.note(&format!("waiting for {node} to leave traffic{}", delay.unwrap_or_default()));
    let mut is_failing = false;
    while app.api.node(node).await?.maintenance.is_some_and(|status| status.leaving && !status.has_left) {
        if ttl.is_some()
            && let Some(GetEntryPointResponse { problem, .. }) = entry_point(app, node).await
            && !std::mem::replace(&mut is_failing, !problem.is_empty())
            && is_failing
        {
            app.terminal.print_stderr(&printable(&format!(
                "waiting for the entry point's provider, which fails: {problem}"
            )));
        }
        if !poller.again().await {
            let fix = if is_failing { "fix the provider and " } else { "" };
            let message = format!("{node} is still leaving traffic, and has not been drained");
            let next = format!("{fix}repeat the command, or run skein node activate {node}");
            return Err(Failure::NotConverged(vec![UnmetGoal::timed_out(node, message, &next)]));
        }
    }
    Ok(())
}
