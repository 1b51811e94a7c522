//! Runs hollow agents that join a secured cluster, send samples and receive endpoints.

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, Result};
use skein_hollow::{EndpointCensus, HollowFleet};
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::{deployment::Deployment, machines::join_token};

const LIMIT: Duration = Duration::from_mins(10);

/// The agents run until this is dropped.
pub struct RunningFleet {
    pub nodes: usize,
    census: Arc<EndpointCensus>,
    _agents: AbortOnDropHandle<()>,
}

impl RunningFleet {
    /// Returns when all agents have a session. The cluster must not have endpoints yet.
    pub async fn join(cluster: &Deployment, nodes: usize) -> Result<Self> {
        let token = join_token(&cluster.skein(&["cluster", "join-token", "node"]).await?)?;
        let census = Arc::<EndpointCensus>::default();
        let agents = skein_hollow::run(HollowFleet {
            masters: cluster.api_addresses(),
            agents: nodes,
            first: 0,
            cpu_millis: 64_000,
            memory_bytes: 256 << 30,
            token: Some(token.split('@').next().unwrap_or_default().parse()?),
            census: Some(census.clone()),
        });
        let fleet = Self { nodes, census, _agents: AbortOnDropHandle::new(tokio::spawn(agents)) };
        fleet.wait_for_endpoints(0).await?;
        Ok(fleet)
    }

    /// Waits until every agent has its part of this number of endpoints, and returns when each of them got there.
    pub async fn wait_for_endpoints(&self, count: usize) -> Result<Vec<Instant>> {
        let times = timeout(LIMIT, self.census.wait_for(self.nodes, count)).await;
        times.with_context(|| format!("not every node has {count} endpoints after {LIMIT:?}"))
    }

    /// Waits until every agent has its routing data from a leader after the term `after`.
    pub async fn wait_for_leader(&self, after: u64) -> Result<()> {
        let waited = timeout(LIMIT, self.census.wait_for_leader(self.nodes, after)).await;
        waited.with_context(|| format!("not every node has reconnected after {LIMIT:?}"))
    }

    /// The size of the routing updates so far: per node, and for a node that receives everything.
    pub fn received_kilobytes(&self) -> [f64; 2] {
        [self.census.received_bytes() / self.nodes, self.census.unscoped_bytes()]
            .map(|bytes| bytes as f64 / 1e3)
    }
}
