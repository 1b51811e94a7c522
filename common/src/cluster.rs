//! Data of the cluster as a whole: its settings and the current rebalancing.

mod backup_locations;
mod certificates;
mod config;
pub mod entry_point;
mod maintenance;
mod networking;
mod rebalance;
mod sizing;
mod volume_backups;

pub use self::certificates::{AcmeConfig, ConsoleConfig};
pub use self::config::{
    ClusterConfig, MAX_MIN_GAIN_PERCENT, MIN_REBALANCE_INTERVAL, MonitoringConfig, RebalanceConfig,
    SchedulingConfig, ScoreWeight, ScoreWeights,
};
pub use self::entry_point::EntryPointConfig;
pub use self::maintenance::MaintenanceConfig;
pub use self::networking::{NetworkMode, NetworkingConfig};
pub use self::rebalance::{RebalanceGoal, RebalanceRun};
pub use self::sizing::SizingConfig;
pub use self::volume_backups::VolumeBackupConfig;
