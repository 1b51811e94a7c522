//! Waits for instances through the API, and describes instances and nodes for failure messages.

use std::time::Duration;

use anyhow::Result;
use skein_proto::v1::{Instance, Node};

use super::{RetryingClient, watch};
use crate::wait;

/// Waits until a service has exactly this many Ready instances, and no others are desired.
///
/// # Errors
/// When this state is not reached in time.
pub async fn ready(
    client: &RetryingClient,
    service: &str,
    count: usize,
    limit: Duration,
) -> Result<Vec<Instance>> {
    wait::until(&format!("{count} instances of {service} ready"), limit, async || {
        let instances = client.instances(service).await.map_err(|status| status.to_string())?;
        let wanted =
            instances.iter().filter(|instance| instance.desired() == skein_proto::v1::Desired::Run).count();
        let ready: Vec<_> = instances.iter().filter(|instance| watch::is_ready(instance)).cloned().collect();
        wait::expect(ready.len() == count && wanted == count, || show_instances(&instances))?;
        Ok(ready)
    })
    .await
}

/// Describes each instance in one line, for failure messages.
#[must_use]
pub fn show_instances(instances: &[Instance]) -> String {
    instances
        .iter()
        .map(|instance| {
            let observed = instance.observed.clone().unwrap_or_default();
            format!(
                "\n  {} {} on {:?}: {:?}, attempt {} {:?}{} {} {}",
                instance.id,
                instance.name,
                instance.node_name,
                instance.desired(),
                observed.attempt,
                observed.phase(),
                if instance.lost { ", lost" } else { "" },
                observed.message,
                instance.explanation
            )
        })
        .collect()
}

/// Describes each node in one line, for failure messages.
#[must_use]
pub fn show_nodes(nodes: &[Node]) -> String {
    nodes
        .iter()
        .map(|node| {
            let name =
                node.description.as_ref().map(|description| description.name.clone()).unwrap_or_default();
            format!("\n  {name}: {:?} {:?} {}", node.liveness(), node.availability(), node.liveness_reason)
        })
        .collect()
}
