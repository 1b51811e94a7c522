//! Keeps a container from opening data that an unwanted container on the same node may still write to.
//!
//! The masters order a replacement after the stop of its predecessor. A machine that returns from a snapshot starts
//! that predecessor again, without their knowledge.

use skein_common::{
    InstanceId, ServiceId,
    instance::{DesiredState, ObservedVolume, assignment::Assignment},
};

use crate::{
    assignments::Assignments,
    container::{ContainerStatus, SeenContainer},
    engine_view::EngineView,
};

/// An instance that is no longer wanted, and that runs or is being started.
#[derive(Debug)]
pub(crate) struct Leftover {
    pub(crate) instance: InstanceId,
    /// `None` = it is not assigned, so it may be any replica.
    replica: Option<(ServiceId, u32)>,
    volumes: Vec<ObservedVolume>,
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
            Some(Self { instance, replica, volumes: container.volumes.clone() })
        };
        seen.instances().filter_map(leftover).collect()
    }

    pub(crate) fn may_share_data_with(&self, new: &Assignment) -> bool {
        let mounts_data =
            || new.container.mounts.iter().any(|mount| mount.storage().is_node_local() && !mount.read_only);
        match self.replica {
            Some(replica) => {
                replica == (new.service, new.slot) && (mounts_data() || !self.volumes.is_empty())
            }
            // The name of an anonymous volume starts with that of its replica.
            None => {
                let replica = format!("{}.{}.", new.service_name, new.slot);
                mounts_data() || self.volumes.iter().any(|volume| volume.name.starts_with(&replica))
            }
        }
    }
}
