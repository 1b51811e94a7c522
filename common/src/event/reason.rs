//! The kinds of events.
//!
//! Invariant: a reason is stored and sent as the name of its variant. Scripts match on these names, and masters of
//! different versions must store the same events, so a released variant is never renamed.
//!
//! See `golden/events.rs` in `master/state` for the released names, which each release must extend.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

macro_rules! event_reasons {
    ($($name:ident,)+) => {
        /// What an event reports.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum EventReason {
            $($name,)+
            /// A reason that only another version knows. It is preserved, because masters compare their states.
            Other(Box<str>),
        }

        impl EventReason {
            #[must_use]
            pub fn as_str(&self) -> &str {
                match self {
                    $(Self::$name => stringify!($name),)+
                    Self::Other(name) => name,
                }
            }

            fn from_name(name: &str) -> Self {
                match name {
                    $(stringify!($name) => Self::$name,)+
                    _ => Self::Other(name.into()),
                }
            }
        }
    };
}

event_reasons! {
    // The cluster
    BackupLocationChanged, ClusterConfigured, ClusterFormed, ClusterKeyReplaced, ClusterTimeReset,
    MasterStateReplaced, MastersLocked, RebalanceComplete, RebalanceStopped, RecoveryFinished,
    UpgradeCompleted,
    // Access, secrets and configs
    ConfigCreated, ConfigDeleted, OwnerReleased, OwnerSet, SecretDeleted, SecretSet, TlsRequired,
    TokenCreated, TokenRevoked, UserDeleted, UserLoggedIn, UserSet,
    // Networks and routes
    CertificateFailed, CertificateIssued, CertificateRequested, EntryPointChanged, EntryPointFailed,
    NetworkCreated, NetworkDeleted, NetworkModeChanged, TrafficMoved,
    // Nodes
    MaintenanceStalled, NodeActivated, NodeAdmitted, NodeDown, NodeDrained, NodeJoined, NodeLabelled,
    NodeLeaving, NodeOverloaded, NodePaused, NodeReady, NodeRebooted, NodeRebooting, NodeRelieved,
    NodeRemoved, NodeRestored, NodeRolledBack, NodeShuttingDown, NodeUnknown, NodeWithdrawn, RebootSkipped,
    RebootStarted,
    // Pools
    PoolBlocked, PoolChanged, PoolCreated, PoolDeleted, PoolGrows, PoolKeeps, PoolNodeGone, PoolNodeLost,
    PoolProviderFailed, PoolProviderRecovered, PoolScaled, PoolShrinks,
    // Services
    MemoryLimitRaised, MetricsBroken, MetricsRestored, ScalingStalled, ServiceCreated, ServiceDeleted,
    ServiceDeleting, ServiceScaled, ServiceStackChanged, ServiceStarted, ServiceStopping, ServiceUpdated,
    // Deployments and rollouts
    DeploymentFailed, DeploymentStarted, DeploymentSucceeded, DeploymentSuperseded, ImagePullFailed,
    RolloutAwaitsPromotion, RolloutCompleted, RolloutFailing, RolloutPaused, RolloutPromoted, RolloutResumed,
    RolloutRolledBack, StackRolledBack,
    // Jobs
    JobCompleted, JobFailed, RunFailed, RunMissed, RunRecovered, RunReplaced, RunSkipped, RunStarted,
    ScheduleResumed, ScheduleSuspended,
    // Instances
    InstanceCompleted, InstanceFailed, InstanceLost, InstanceNotReady, InstanceReady, InstanceRejected,
    InstanceReplaced, InstanceRestarted, InstanceReturned, InstanceWarning,
    // Data
    BackupHoldersChanged, BackupsDeletedEarly, DataLeftBehind, NodeLossRestore, NodeLossRestoreFailed,
    VolumeBackupFailed, VolumeFilesSkipped, VolumeRecreated, VolumeRestoreFailed, VolumeTaskFailed,
    VolumesMoved, VolumesRestored,
    // Replicated volumes
    VolumePrimaryChanged, VolumeStandbyChanged, VolumesConverted, VolumesInSync, VolumesOutOfSync,
    // Alerts
    AlertFiring, AlertResolved, AlertsConfigured, SilenceCreated, SilenceExpired,
}

impl fmt::Display for EventReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl Serialize for EventReason {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for EventReason {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(|name| Self::from_name(&name))
    }
}
