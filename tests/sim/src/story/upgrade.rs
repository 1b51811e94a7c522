//! Starts some stories at an earlier feature level, and upgrades the cluster while they run.

use skein_master_state::{Capability, FeatureLevel};

use super::{Action, App, Checkout, CloudAction, Fault, Hardship, Release, Step, Story};
use crate::rng::SimRng;

pub(super) fn add_to(story: &mut Story) {
    let mut rng = SimRng::new(story.seed ^ 0x0075_9a4d);
    if rng.percent(25) {
        let position = 1 + rng.index(story.steps.len());
        story.steps.insert(position, Step { action: Action::Upgrade, pause: 0 });
        story.conditions.first_level = Some(FeatureLevel::FLOOR);
    }
}

impl Action {
    /// The capability without which masters reject the action, or have no safeguard against its consequences.
    pub(crate) const fn capability(self) -> Option<Capability> {
        match self {
            // High availability has the level of the moves that it needs.
            Self::Deploy(App { is_highly_available: true, .. })
            | Self::DeployStack(Release { is_highly_available: true, .. })
            | Self::Compose(Checkout { is_highly_available: true, .. }, _)
            | Self::RestoreLostNode
            | Self::DrainWithData(_)
            | Self::MoveData { .. } => Some(Capability::Operations),
            Self::ControlStack(_) => Some(Capability::StackLifecycle),
            Self::Compose(..) => Some(Capability::StorageAdmission),
            Self::EnableBackups => Some(Capability::ImplicitBackups),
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
