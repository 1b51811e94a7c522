//! Keeps a container from opening data that an unwanted container on the same node may still write to.
//!
//! The masters order a replacement after the stop of its predecessor. A machine that returns from a snapshot starts
//! that predecessor again, without their knowledge.

use skein_common::{
    InstanceId, ServiceId,
    instance::{DesiredState, assignment::Assignment},
};

use crate::{
    assignments::Assignments,
    container::{ContainerStatus, SeenContainer},
    engine_view::EngineView,
};

/// An instance that is no longer wanted, and that runs or is being started.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Leftover {
    /// `None` = it is not assigned, so it may be any replica.
    replica: Option<(ServiceId, u32)>,
    has_volumes: bool,
}

impl Leftover {
    pub(crate) fn all(
        assignments: &Assignments,
        seen: &EngineView,
        is_busy: impl Fn(InstanceId) -> bool,
    ) -> Vec<Self> {
        let leftover = |(instance, containers): (InstanceId, &[SeenContainer])| {
            let assignment = assignments.get(instance);
            let is_unwanted =
                assignment.map_or(assignments.is_authoritative(), |one| one.desired > DesiredState::Run);
            let may_run = |one: &&SeenContainer| {
                one.status.is_running() || one.status == ContainerStatus::Created && is_busy(instance)
            };
            let container = is_unwanted.then(|| containers.iter().find(may_run))??;
            let replica = assignment.map(|one| (one.service, one.slot));
            Some(Self { replica, has_volumes: !container.volumes.is_empty() })
        };
        seen.instances().filter_map(leftover).collect()
    }

    pub(crate) fn may_share_data_with(self, new: &Assignment) -> bool {
        self.replica.is_none_or(|replica| replica == (new.service, new.slot))
            && (self.has_volumes || new.container.mounts.iter().any(|mount| !mount.read_only))
    }
}
