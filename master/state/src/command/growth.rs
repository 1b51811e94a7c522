//! Identifies the commands that add new work, which are rejected when the masters' disks are full.
//!
//! Invariant: commands that remove something, or that report what happens anyway, are always accepted.

use super::CommandKind;
use crate::access::AccessCommand;
use crate::workloads::images::ImageCommand;

impl CommandKind {
    /// Whether the command adds new work, and can therefore wait until disk space is available again.
    #[must_use]
    pub fn brings_new_work(&self) -> bool {
        match self {
            Self::CreateService { .. }
            | Self::UpdateService { .. }
            | Self::RunJob { .. }
            | Self::RunOneOff { .. }
            | Self::CreateConfig { .. }
            | Self::Image(ImageCommand::Register { .. } | ImageCommand::Remember { .. })
            | Self::ConfigureCluster { .. }
            | Self::Rebalance { .. }
            | Self::RecordDemand { .. }
            | Self::Sizing(_)
            | Self::CreatePool { .. }
            | Self::UpdatePool { .. }
            | Self::ConfigureAlerts { .. }
            | Self::Access(
                AccessCommand::SetUser { .. }
                | AccessCommand::CreateToken { .. }
                | AccessCommand::SetSecret { .. },
            ) => true,
            Self::DeployStack(deploy) => !deploy.is_rollback(),
            // Scaling may free resources, and a rollout may have to be rolled back.
            Self::FormCluster { .. }
            | Self::RaiseLevel { .. }
            | Self::CompareStates { .. }
            | Self::ScaleService { .. }
            | Self::DeleteService { .. }
            | Self::ControlRollout { .. }
            | Self::ControlSchedule { .. }
            | Self::RestartInstance { .. }
            | Self::DeleteConfig { .. }
            | Self::Image(_)
            | Self::SetOwner { .. }
            | Self::Network(_)
            | Self::Maintenance(_)
            | Self::RegisterNode { .. }
            | Self::UpdateNode { .. }
            | Self::AbandonNode { .. }
            | Self::DeleteNode { .. }
            | Self::Observe { .. }
            | Self::JudgeNodes { .. }
            | Self::Data(_)
            | Self::WithdrawNode { .. }
            | Self::Plan(_)
            | Self::StopRebalance
            | Self::Autoscale { .. }
            | Self::ScalePool { .. }
            | Self::ControlPool { .. }
            | Self::DeletePool { .. }
            | Self::PoolSteps { .. }
            | Self::ConcludeDeployment(_)
            | Self::ControlStack(_)
            | Self::ConcludeRemoval(_)
            | Self::CreateSilence { .. }
            | Self::ExpireSilence { .. }
            | Self::Alerts(_)
            | Self::Certificate(_)
            | Self::Access(_)
            | Self::Recovery(_)
            | Self::VolumeTask(_)
            | Self::Volumes(_) => false,
        }
    }
}
