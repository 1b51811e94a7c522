//! Serves this agent's metrics at `--metrics-address`.
//!
//! Invariant: a scrape returns the machine and container samples that were already taken, and never blocks other work.
//!
//! See `usage` and `agent/balancer` for the measurements, `metric` in `common` for the format, and `scrape` for the
//! HTTP server.

mod balancer;
mod container;
mod host;
mod page;
mod process;

use std::{net::SocketAddr, sync::Arc};

use skein_agent_balancer::LoadMeter;
use skein_common::{Timestamp, metric::MetricLabels};
use skein_os::{clock::now, scrape};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::page::ScrapePage;
use crate::usage::UsageReport;

/// The sources of the metrics.
pub(crate) struct AgentMetricSources {
    /// The name of the node.
    pub(crate) node: String,
    pub(crate) usage: watch::Receiver<UsageReport>,
    /// `None` = this agent has no balancer.
    pub(crate) meter: Option<Arc<LoadMeter>>,
}

/// Serves the metrics until `stop` is cancelled.
pub(crate) async fn serve(address: SocketAddr, sources: AgentMetricSources, stop: CancellationToken) {
    let (kernel, started_at) = (host::kernel(), now());
    let render = Arc::new(move || render(&sources, &kernel, started_at));
    scrape::serve(address, render, stop).await;
}

/// Renders all metrics in the exposition format.
fn render(sources: &AgentMetricSources, kernel: &MetricLabels, started_at: Timestamp) -> String {
    let mut page = ScrapePage::default();
    let build = MetricLabels::from([("version", env!("CARGO_PKG_VERSION")), ("node", &sources.node)]);
    page.family("skein_agent_build_info", [(&build, 1)]);
    let counters = Arc::clone(&sources.usage.borrow().counters);
    host::write(&mut page, &counters.host, kernel);
    container::write(&mut page, &sources.node, &counters.containers);
    if let Some(meter) = &sources.meter {
        balancer::write(&mut page, &meter.read());
    }
    let descriptors = sources.meter.as_ref().map(|meter| meter.read_descriptors());
    balancer::write_descriptors(&mut page, descriptors.unwrap_or_default());
    process::write(&mut page, started_at);
    page.0.finish()
}

#[cfg(test)]
mod tests;
