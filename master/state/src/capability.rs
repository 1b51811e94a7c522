//! The table of capabilities: what masters and agents can do, and since which release.
//!
//! Invariant: a released capability keeps its level, because masters of different versions must arrive at the same
//! state. Capabilities are derived from the level and never stored, so they can be renamed or split.
//!
//! See `command::compatibility` for the level that each command requires, and `legacy` for the fallbacks.

use std::ops::RangeInclusive;

use crate::feature_level::FeatureLevel;

macro_rules! capabilities {
    ($($level:ident { $($(#[$doc:meta])* $name:ident,)+ })+) => {
        /// Behavior that is enabled once all masters have it. Check it with [`crate::ClusterState::supports`].
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Capability {
            $($($(#[$doc])* $name,)+)+
        }

        impl Capability {
            /// The feature level that enables it.
            #[must_use]
            pub const fn level(self) -> FeatureLevel {
                match self {
                    $($(Self::$name)|+ => FeatureLevel::$level,)+
                }
            }
        }
    };
}

capabilities! {
    SECOND {
        /// A restored cluster adopts what its nodes run.
        Recovery,
    }
    THIRD {
        /// Names belong to a stack, even after their service is removed.
        NameOwners,
        /// A node key is bound to its name, and is revoked with its node.
        NodeKeyRules,
        /// The event about a user lists the user's stacks and privileges.
        PermissionEvents,
        /// Alert receivers and pools refer to secrets, which then cannot be deleted.
        CredentialSecrets,
        /// Instances can have their own addresses.
        RoutedNetworks,
        /// A user's pause overrules a conclusion that the planner drew earlier.
        RolloutPausePrecedence,
        /// A volume's node, stale copies and backups outlive the service that mounted it.
        VolumeIdentity,
        /// Volume tasks are replicated, and can restore a path or into another volume.
        VolumeTasks,
    }
    FOURTH {
        /// Stacks have a history, and hand their routes over between services.
        Deployments,
        /// A service records who created each generation, and which ones have failed.
        GenerationHistory,
        /// A rollback does not start a generation whose steps or dependencies have failed.
        RollbackPrerequisites,
        /// A service that sleeps at zero starts one instance to try a new version.
        WakeForRollout,
        /// A schedule records whether its last run has failed.
        ScheduleResults,
        /// The state records where each replica has stored data.
        DataRecords,
        /// A lost instance returns with its node, unless it has been replaced.
        ReturningInstances,
        /// Neither a lost node nor a backup repeats work that must run once.
        RunOnce,
        /// Nodes have maintenance records, for shutdowns and rolling reboots.
        NodeMaintenance,
        /// Pools repair, price and measure their machines.
        PoolUpkeep,
        /// The state has the measured sizes of services and the load of nodes.
        Sizing,
        /// A rebalancing run also considers a node that became available after its start.
        RebalanceRestart,
        /// An event specifies its stack.
        StackEvents,
        /// A user can be restricted to reading certain stacks.
        RestrictedUsers,
    }
    FIFTH {
        /// Stacks can be stopped, started and removed with one command.
        StackLifecycle,
        /// The result of a one-shot service outlives its instance.
        Completions,
        /// A change of a job keeps its run, its result and its volumes, unless it asks for new work.
        JobContinuity,
        /// The previous generation keeps running while the next waits for its dependencies.
        DependencyFallback,
        /// Rollouts and deployments need not wait for the default monitoring period.
        EarlyReadiness,
        /// An unfinished rollout can be retried or reverted, keeps its pause, and waits for a node.
        RolloutContinuity,
        /// A rollback undoes only the last release, and keeps what users have changed since.
        SelectiveRollbacks,
        /// A deployment can reuse the name of a pruned service in another mode.
        ModeChanges,
        /// Configs and secrets record whether a deployment or a user has set them.
        DeployedFiles,
        /// A handover keeps the rules of its route, and covers a path that is split off.
        RouteHandovers,
        /// Stacks that share a port can change `proxy_from` one at a time.
        ProxyFromChanges,
        /// A sleeping service starts when its autoscaling policy is removed.
        WakeWithoutPolicy,
        /// A tmpfs mount has options such as `exec`.
        TmpfsFlags,
        /// The images that a stack can return to are remembered and kept.
        ImageRetention,
        /// New mounts are checked against the data on the nodes.
        StorageAdmission,
        /// The masters, instead of the agents, decide when an anonymous volume expires.
        VolumeRelease,
        /// Services that write to overlapping host paths count as sharing data.
        SharedHostPaths,
        /// The services that share a project's data run on one node, without an affinity rule.
        DataGroups,
        /// A replica whose only data is on a lost node waits instead of starting empty.
        LostDataHolds,
        /// Volumes that no longer descend from their backups do not supersede them.
        BackupLineage,
        /// Data that the backups of a replica omit is reported.
        BackupCoverage,
        /// The secret with the password of volume backups cannot be deleted.
        BackupPasswordInUse,
        /// Nodes and masters that have returned to a snapshot are detected.
        SnapshotDetection,
        /// A recovery accounts for the work and the data from after its backup.
        RecoverySafeguards,
        /// A pool deletes a machine only if it is known to have no data.
        PoolVerification,
        /// A provider's rejected creation uses no budget, and a failed deletion does not stop growth.
        PoolFailureIsolation,
        /// A node records who has drained it.
        DrainAttribution,
        /// Sizing tracks steady usage, lost replicas and limits that the user has taken back.
        SizingMemory,
        /// Cluster time records its gaps, and can be reset after a wrong clock.
        ClockReset,
        /// Events have typed causes, and report a move to another stack.
        EventDetails,
        /// The value and the annotations of a firing alert are updated.
        AlertUpdates,
        /// Each user has separate request IDs, and an upload is identified by its files.
        RequestScopes,
        /// Logs can follow a schedule, and select a replica of a global service.
        LogNameResolution,
    }
    SIXTH {
        /// A webhook receiver can send chat messages.
        ChatReceivers,
        /// A container can join the process namespace of another service.
        SharedProcesses,
        /// Each port of a range can lead to one replica.
        ReplicaPorts,
        /// Instances can have IPv6 addresses.
        Ipv6,
        /// A move of volumes includes the anonymous ones.
        AnonymousVolumeMoves,
        /// Others can publish the ports of a stopped service or a finished command.
        ReleasedPorts,
        /// A one-off command can share the names of its service.
        RunAliases,
        /// A port whose number a deployment has chosen does not make its service a server.
        FreePorts,
        /// The containers of a new service see the addresses of their clients.
        ClientAddresses,
        /// The nodes of a new cluster store the keys of routes on disk.
        RouteKeysOnDisk,
        /// The next instance of a project's replica continues in the container of the last one.
        KeptContainers,
        /// A restart policy can be limited to servers, and can leave an unhealthy container running.
        RestartEvidence,
        /// A scaling decision records why the replica count does not follow the demand.
        ScalingObstacles,
        /// A project that is deployed from a node mounts its paths in place.
        ProjectHomes,
        /// The cluster's schedule backs up services without a policy, including the host paths of projects.
        ImplicitBackups,
        /// A command can carry its caller's token, which is checked when the command is applied.
        TokensInCommands,
    }
    SEVENTH {
        /// The masters store and finish operations with several steps.
        Operations,
        /// A deployment can change modes, rerun services and restart dependents.
        DeploymentRenewal,
        /// A plan does not remove the instances of a pruned service that a deployment has since taken back.
        RevivedServices,
        /// A volume that was left on another node, and is mounted again, does not supersede its backups.
        RemountedVolumes,
        /// A provider points DNS records or a floating address at the ready nodes.
        EntryPoint,
        /// The state records which nodes lack the device files of services.
        DeviceLookup,
        /// A scaling decision records that replicas get no work.
        IdleReplicas,
        /// The state records what the latest backup of a replica contains, and where it is.
        BackupContents,
        /// A missing path is restored while its replicas run.
        MissingPathRestores,
        /// A setting decides whether an unhealthy dependency fails `compose up`.
        UnhealthyDependencies,
        /// The state records the keys of removed nodes.
        RemovedNodeKeys,
        /// A machine that joins again while its pool deletes it starts paused.
        RejoinedMachines,
    }
}

impl Capability {
    /// For clients, which receive the level as a number.
    #[must_use]
    pub const fn is_enabled_at(self, level: u32) -> bool {
        level >= self.level().number()
    }
}

impl FeatureLevel {
    #[must_use]
    pub const fn supports(self, capability: Capability) -> bool {
        capability.is_enabled_at(self.number())
    }
}

/// Behavior that only some agents have. An agent announces a new capability in its `Hello`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AgentCapability {
    /// It runs volume tasks. An earlier agent would close its session on receiving one.
    VolumeTasks,
    /// It runs the volume tasks of version 0.3. An earlier agent would ignore their new fields.
    ExtendedVolumeTasks,
    /// It stores and transfers pushed images.
    ImageTasks,
    /// It reports on storage before its first use.
    StorageSurveys,
    /// It reads many logs over one stream.
    MultiplexedLogs,
    /// It applies the settings of Compose projects.
    ProjectSettings,
    /// It lists the processes of a container, and starts detached ones.
    ProcessControl,
    /// It mounts a single writable project file from a volume. An earlier agent would mount a directory.
    WritableProjectFiles,
    /// It passes the addresses of clients to containers.
    ClientAddresses,
    /// It sends signals to containers, and pauses them.
    Signals,
    /// Its volume tasks know the paths of projects. An earlier agent would use a volume of the same name.
    HomeVolumes,
    /// It keeps the copy of an anonymous volume. An earlier agent would delete it unless a container wrote to it.
    AnonymousVolumeCopies,
    /// It stores and uses the backup repository in the cluster.
    ClusterRepository,
    /// It sends and receives the volumes of a move.
    VolumeMoves,
    /// Its volume tasks use the mirror's copy of a replicated volume. An earlier agent would use the stale original.
    ReplicatedVolumes,
    /// It restores a missing path while containers use the volume.
    MissingPathRestores,
}

/// The capabilities that were released without a flag in `Hello`, and the releases 0.x that count as lacking them.
///
/// This list is closed. A version is only a guess: a development build has the number of an earlier release, and a
/// version that cannot be parsed counts as current.
const UNANNOUNCED: &[(AgentCapability, RangeInclusive<u32>)] = &[
    (AgentCapability::ProjectSettings, 1..=3),
    // These two serve projects, which earlier agents do not run.
    (AgentCapability::ProcessControl, 4..=4),
    (AgentCapability::WritableProjectFiles, 4..=4),
    (AgentCapability::ClientAddresses, 1..=5),
    (AgentCapability::Signals, 1..=5),
    (AgentCapability::HomeVolumes, 1..=5),
    (AgentCapability::AnonymousVolumeCopies, 1..=5),
    (AgentCapability::ClusterRepository, 1..=5),
];

/// What one agent can do.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AgentCapabilities {
    /// The x of version 0.x. Any other version counts as current.
    release: Option<u32>,
    announced: Vec<AgentCapability>,
}

impl AgentCapabilities {
    /// What is known without a session, from the version in the node's description.
    #[must_use]
    pub fn of_version(version: &str) -> Self {
        let minor = version.strip_prefix("0.").and_then(|rest| rest.split_once('.'));
        Self { release: minor.and_then(|(minor, _)| minor.parse().ok()), announced: Vec::new() }
    }

    /// Adds a flag of the agent's `Hello`.
    #[must_use]
    pub fn with(mut self, capability: AgentCapability, is_announced: bool) -> Self {
        self.announced.extend(is_announced.then_some(capability));
        self
    }

    #[must_use]
    pub fn supports(&self, capability: AgentCapability) -> bool {
        match UNANNOUNCED.iter().find(|(listed, _)| *listed == capability) {
            Some((_, releases)) => self.release.is_none_or(|release| !releases.contains(&release)),
            None => self.announced.contains(&capability),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_includes_the_capabilities_of_lower_levels() {
        let capabilities = [Capability::VolumeTasks, Capability::DataRecords, Capability::VolumeRelease];
        assert_eq!(capabilities.map(|one| FeatureLevel::FOURTH.supports(one)), [true, true, false]);
    }

    #[test]
    fn agent_versions_are_compared_as_numbers() {
        for (version, capability, is_supported) in [
            ("0.1.0", AgentCapability::ProjectSettings, false),
            ("0.3.9", AgentCapability::ProjectSettings, false),
            ("0.4.0", AgentCapability::ProjectSettings, true),
            ("0.10.0", AgentCapability::ProjectSettings, true),
            ("1.2.0", AgentCapability::ProjectSettings, true),
            ("", AgentCapability::ProjectSettings, true),
            ("0.4.1-rc.1", AgentCapability::ProcessControl, false),
            ("0.5.0", AgentCapability::ProcessControl, true),
        ] {
            assert_eq!(
                AgentCapabilities::of_version(version).supports(capability),
                is_supported,
                "{version}"
            );
        }
    }

    #[test]
    fn no_capability_after_version_0_6_is_inferred_from_the_version() {
        let agent = AgentCapabilities::of_version("0.6.0");
        for (capability, _) in UNANNOUNCED {
            assert!(agent.supports(*capability), "announce {capability:?} in Hello");
        }
    }

    #[test]
    fn a_version_does_not_imply_an_announced_capability() {
        for is_announced in [false, true] {
            let agent =
                AgentCapabilities::of_version("0.5.0").with(AgentCapability::ImageTasks, is_announced);
            assert_eq!(agent.supports(AgentCapability::ImageTasks), is_announced);
        }
    }
}
