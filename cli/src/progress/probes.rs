//! Waits for the probes with which the nodes check their connections to each other.

use std::time::Duration;

use skein_proto::v1::{ListNodeConditionsResponse, Liveness};

use super::poll::Poller;
use crate::{api::ApiClient, failure::Result};

/// Enough for the nodes of a small new cluster to probe each other.
const PROBES_WITHIN: Duration = Duration::from_secs(20);
/// A node that has just connected starts probing with its first heartbeat.
const START_WITHIN: Duration = Duration::from_secs(5);
const POLL_EVERY: Duration = Duration::from_millis(500);

/// Returns once every node has a result for every other, or the time is up.
pub async fn conditions(api: &ApiClient) -> Result<ListNodeConditionsResponse> {
    let up = api.nodes().await?.iter().filter(|node| node.liveness() == Liveness::Ready).count();
    let poller = Poller::start(POLL_EVERY, PROBES_WITHIN);
    loop {
        let report = api.node_conditions().await?;
        let expects_more = (report.probing_nodes as usize) < up && poller.elapsed() < START_WITHIN;
        if (report.pending_nodes == 0 && !expects_more) || !poller.again().await {
            return Ok(report);
        }
    }
}
