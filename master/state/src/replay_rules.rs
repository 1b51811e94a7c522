//! The rules that releases up to 0.7 have added to the state machine, and the feature level of each.
//!
//! A data directory contains its Raft log, and a master replays each entry under the rules of the level that the
//! cluster had then. Treating a rule as always true would silently change an old cluster: for example, it would reject
//! a past deletion of a secret, which would then return.
//!
//! Invariant: the list is closed, and a rule keeps its level. All rules hold from [`FeatureLevel::FLOOR`] on, so no
//! other crate needs them. A new rule is decided before its command is proposed; see `CONTRIBUTING.md`.

use crate::feature_level::FeatureLevel;

macro_rules! replay_rules {
    ($($level:ident { $($(#[$doc:meta])* $name:ident,)+ })+) => {
        /// Check it with `ClusterState::follows`. Rules are never stored, so they can be renamed.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum ReplayRule {
            $($($(#[$doc])* $name,)+)+
        }

        impl ReplayRule {
            #[cfg(test)]
            const ALL: &[Self] = &[$($(Self::$name,)+)+];

            /// The lowest feature level at which it holds.
            pub(crate) const fn level(self) -> FeatureLevel {
                match self {
                    $($(Self::$name)|+ => FeatureLevel::$level,)+
                }
            }
        }
    };
}

replay_rules! {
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
    }
    FOURTH {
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
    }
    FIFTH {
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
        /// The images that a stack can return to are remembered and kept.
        ImageRetention,
        /// The masters, instead of the agents, decide when an anonymous volume expires.
        VolumeRelease,
        /// Services that write to overlapping host paths count as sharing data.
        SharedHostPaths,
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
    }
    SIXTH {
        /// A move of volumes includes the anonymous ones.
        AnonymousVolumeMoves,
        /// Others can publish the ports of a stopped service or a finished command.
        ReleasedPorts,
        /// A one-off command can share the names of its service.
        RunAliases,
        /// The containers of a new service see the addresses of their clients.
        ClientAddresses,
        /// The nodes of a new cluster store the keys of routes on disk.
        RouteKeysOnDisk,
        /// The next instance of a project's replica continues in the container of the last one.
        KeptContainers,
        /// A project that is deployed from a node mounts its paths in place.
        ProjectHomes,
        /// The cluster's schedule backs up services without a policy, including the host paths of projects.
        ImplicitBackups,
    }
    SEVENTH {
        /// A volume that was left on another node, and is mounted again, does not supersede its backups.
        RemountedVolumes,
        /// A setting decides whether an unhealthy dependency fails `compose up`.
        UnhealthyDependencies,
        /// The state records the keys of removed nodes.
        RemovedNodeKeys,
        /// A machine that joins again while its pool deletes it starts paused.
        RejoinedMachines,
    }
}

impl FeatureLevel {
    pub(crate) const fn follows(self, rule: ReplayRule) -> bool {
        self.number() >= rule.level().number()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_is_closed() {
        let advice = "decide a new rule before its command is proposed; see CONTRIBUTING.md";
        assert!(ReplayRule::ALL.len() <= 59, "{advice}");
        assert!(ReplayRule::ALL.iter().all(|rule| FeatureLevel::SEVENTH.follows(*rule)), "{advice}");
    }
}
