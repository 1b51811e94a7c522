//! Starts some stories at the previous feature level, and upgrades the cluster while they run.

use skein_master_state::Capability;

use super::{Action, CloudAction, Fault, Hardship, Step, Story};
use crate::rng::SimRng;

pub(super) fn add_to(story: &mut Story) {
    let mut rng = SimRng::new(story.seed ^ 0x0075_9a4d);
    if rng.percent(25) {
        story.conditions.previous_level = true;
        let position = 1 + rng.index(story.steps.len());
        story.steps.insert(position, Step { action: Action::Upgrade, pause: 0 });
    }
}

impl Action {
    /// The capability without which masters reject the action, or have no safeguard against its consequences.
    pub(crate) const fn capability(self) -> Option<Capability> {
        match self {
            Self::ControlStack(_) => Some(Capability::StackLifecycle),
            Self::Compose(..) => Some(Capability::StorageAdmission),
            Self::Idle { .. } => Some(Capability::VolumeRelease),
            Self::RemoveMachine(_) => Some(Capability::LostDataHolds),
            Self::Snapshot { .. } | Self::Hardship(Hardship { fault: Fault::LostCheckpoint, .. }) => {
                Some(Capability::SnapshotDetection)
            }
            Self::Cloud(CloudAction::Omit | CloudAction::Check) => Some(Capability::PoolVerification),
            _ => None,
        }
    }
}
