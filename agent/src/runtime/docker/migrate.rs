//! Keeps the containers that earlier releases created with other weights, mounts and networks.
//!
//! This is the part of `agent/src/migrate.rs` that needs Docker's API.

use std::collections::BTreeSet;

use bollard::models::{ContainerCreateBody, ContainerUpdateBody, HostConfig};
use tokio::fs;

use super::network::stack_bridges::has_stack_bridge;
use crate::runtime::ContainerConfig;

/// Earlier releases gave a container without a reservation the lowest weight, so it would starve next to newer ones.
/// An engine that cannot set weights reports 0.
pub(super) fn raised_weight(present: Option<i64>, wanted: Option<i64>) -> Option<ContainerUpdateBody> {
    let is_too_low = (1..wanted?).contains(&present?);
    is_too_low.then(|| ContainerUpdateBody { cpu_shares: wanted, ..ContainerUpdateBody::default() })
}

/// A container from before version 0.6 mounts a project's files without a link. It fits until their version changes.
/// `mounts` has its mounts as `SOURCE:TARGET`.
pub(super) async fn bypass_links(config: &mut ContainerConfig, mounts: &BTreeSet<String>) {
    for mount in config.container.mounts.iter_mut().filter(|mount| mount.storage().is_plain_files()) {
        if let Ok(version) = fs::read_link(&mount.source).await
            && mounts.contains(&format!("{}:{}", version.display(), mount.target))
        {
            mount.source = version.display().to_string();
        }
    }
}

/// Leaves a container on `docker0`, where an agent without root put it before version 0.7, or when Docker rejected the
/// network of its stack.
pub(super) fn keep_default_bridge(body: &mut ContainerCreateBody, present: &HostConfig) {
    let wanted = body.host_config.get_or_insert_default();
    if has_stack_bridge(wanted) && !has_stack_bridge(present) {
        wanted.network_mode = None;
        body.networking_config = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_weight_that_is_too_low_is_raised() {
        let raised = |present| raised_weight(Some(present), Some(102)).and_then(|update| update.cpu_shares);
        assert_eq!([0, 2, 102, 1_024].map(raised), [None, Some(102), None, None]);
    }

    #[test]
    fn a_container_on_the_default_bridge_stays_there() {
        let host = |name: &str| HostConfig { network_mode: Some(name.to_owned()), ..HostConfig::default() };
        for (present, wanted, stays) in
            [("default", "skein_1_a", true), ("skein_1_a", "skein_1_a", false), ("default", "skein-a", false)]
        {
            let mut body = ContainerCreateBody { host_config: Some(host(wanted)), ..Default::default() };
            keep_default_bridge(&mut body, &host(present));
            assert_eq!(body.host_config.unwrap().network_mode.is_none(), stays, "{present}, {wanted}");
        }
    }
}
