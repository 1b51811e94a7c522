//! Holds back containers after the agent has started, until a master has confirmed their assignments.
//!
//! Invariant: a running container is never affected, and neither are its restarts.

use std::{collections::BTreeSet, time::Duration};

use skein_common::{InstanceId, Timestamp, instance::assignment::Assignment, service::Mount};

use crate::container::SeenContainer;

/// Long enough for the network to come up and for an election. Services must also start if all masters are lost.
const LIMIT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct BootFence {
    /// It counts from the first decision, because the agent does not connect before its engine responds.
    deadline: Option<Timestamp>,
    /// The instances that were found running. The node has not rebooted, so their restart policies still apply.
    survivors: BTreeSet<InstanceId>,
}

impl BootFence {
    /// Whether no container may start for an assignment that no master has confirmed.
    pub(crate) fn holds(&mut self, own: &Assignment, containers: &[SeenContainer], now: Timestamp) -> bool {
        if containers.iter().any(|container| container.status.is_running()) {
            self.survivors.insert(own.instance);
        }
        let is_data = |mount: &Mount| mount.storage().is_node_local() || mount.storage().is_volume();
        let has_data =
            own.container.mounts.iter().any(is_data) || containers.iter().any(|one| !one.volumes.is_empty());
        let is_early = now < *self.deadline.get_or_insert(now + LIMIT);
        !self.survivors.contains(&own.instance) && (own.fenced || (own.replaceable && has_data && is_early))
    }

    pub(crate) fn wake_at(&self, now: Timestamp) -> Option<Timestamp> {
        self.deadline.filter(|deadline| now < *deadline)
    }
}
