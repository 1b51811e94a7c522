//! The promises by which a run is judged.

/// What a user expects of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Promise {
    /// The invariants of the state and the protocols hold, and the cluster converges. A violation ends the run.
    Invariants,
    /// No machine or volume is deleted with data on it.
    DataIsKept,
    /// No machine is deleted with a master on it.
    MastersAreKept,
    /// A service with one replica and stop-first updates does not run twice, unless its node is lost.
    SingletonsRunOnce,
    /// An additional replica is not placed where the memory usage that was measured leaves no capacity for it.
    ExtraReplicasFit,
    /// A replica finds what it wrote, whatever its kind of mount, unless the user has given that up.
    DataStaysWithReplica,
    /// Services that mount one volume see each other's data.
    VolumesAreShared,
    /// A container finds every write that a replicated volume has acknowledged.
    AcknowledgedWritesAreKept,
    /// At most one machine acknowledges writes to a replicated volume.
    VolumesHaveOneWriter,
    /// Nothing uses a volume while it is restored, or while it is saved with `stop`.
    BackupsAreConsistent,
    /// Volumes that were lost or rolled back are not backed up over their earlier data.
    BackupsAreNotSuperseded,
    /// A backup that was saved in the cluster can be restored after the loss of any one node.
    BackupsSurviveANode,
    /// The holders of backups never take a new task for a late one, even after a stall of the leader.
    BackupTurnsIncrease,
    /// The restore of a node restores each replica at most once, and none after the node has returned.
    NodeRestoresKeepNewerData,
    /// A one-off command starts at most once, unless its node is lost. Only the user repeats a completed service.
    CommandsRunOnce,
    /// When a stack stops, a service keeps running until its dependents have exited.
    DependenciesStopLast,
    /// An outage does not make Skein replace a healthy container with an identical one on the same node.
    NoNeedlessRestart,
    /// A project's replica continues in its container until its definition or its node changes.
    ContainersAreKept,
    /// A version starts only after its migration has succeeded.
    MigrationsRunFirst,
    /// The specs of a stack belong to one deployment, and each request creates at most one.
    DeploymentsAreAtomic,
    /// A deployment succeeds only if it works, and fails only if one of its services has failed or does not fit.
    OutcomesAreTrue,
    /// A rollout, a migration or a restore is given up only after a failure of that version or machine.
    FailuresHaveCauses,
    /// A route that moves to another service keeps a target.
    TrafficMovesWithoutGap,
    /// Maintenance takes out at most one machine.
    OneRebootAtATime,
    /// Maintenance reboots a master's machine only while the other masters are a majority.
    RebootsKeepQuorum,
    /// A request reboots each machine at most once.
    NoMachineRebootsTwice,
    /// The entry point is never empty, and maintenance reboots a machine only after its visitors have left.
    VisitorsFollowTheNodes,
    /// Every balancer reaches every healthy container.
    HealthyServicesAreReachable,
    /// An instance gets a node if one has room, even while others are drained or dead and no operator helps.
    InstancesArePlaced,
    /// An instance that a hung engine does not start is reported in time, and replaced if it is interchangeable.
    StartsHaveDeadlines,
    /// Nothing that Skein chooses to do stops the last container of a service.
    NoChosenOutage,
    /// A machine without data or a master that hangs, or that the provider has reclaimed, leaves the cluster without an operator.
    LostMachinesAreReplaced,
    /// No machine is created that takes the cost above the limit.
    CostIsLimited,
    /// Once the cluster has settled, each of the provider's machines is a node of its pool.
    NoMachineLeaks,
    /// While a permanent node works, the logs of a deleted machine move to a node that the pool will not delete.
    LogsOutliveMachines,
    /// A service is not reported as ready while its containers are missing.
    StatusIsTrue,
    /// After the loss of a machine, each replica stays, restarts or waits as `skein explain availability` has said.
    ForecastsAreTrue,
    /// A service that has been unavailable for ten minutes has the alert `ServiceUnavailable`.
    OutagesRaiseAlerts,
    /// A cluster that has been healthy for an hour has no alert.
    HealthyClustersAreQuiet,
    /// While some faults stay and no operator helps, whatever can run on the other machines runs in its latest version.
    HealthyMachinesConverge,
    /// A plan ends an instance only for a reason, such as an update, a lost node or a preemption that is needed.
    StopsHaveReasons,
    /// A provider's wrong list and a short outage do not remove a node.
    LivingNodesStay,
    /// Under constant demand, instances and machines stop changing.
    Settles,
}

/// The first time that a run broke a promise.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub message: String,
    /// What the user did and saw until then, one line each.
    pub story: Vec<String>,
    /// The latest commits and engine calls.
    pub trace: Vec<String>,
}
