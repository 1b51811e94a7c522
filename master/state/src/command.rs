//! Commands: everything that can change the cluster. Each command is one entry in the Raft log.
//!
//! Invariant: a command contains every id and timestamp that it needs. Old commands must remain loadable: new fields
//! get `#[serde(default)]`, and variants are never renamed or removed. Masters of the previous release must not receive
//! anything that they do not support, so `compatibility` defines the feature level that a new kind or field requires.
//!
//! See `apply` for the effect of each command.

mod compatibility;
mod growth;
mod network;
mod pool;
mod precondition;
mod recovery;
pub mod validation;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};

use serde::{Deserialize, Deserializer, Serialize};
use skein_common::{
    ClusterId, ConfigId, FieldViolation, InstanceId, NodeId, PoolId, Revision, ServiceId, SilenceId,
    Timestamp,
    access::{Digest, User},
    alert::{AlertConfig, Silence},
    cluster::{ClusterConfig, RebalanceGoal},
    config::ConfigSpec,
    instance::{DesiredState, PortBinding},
    node::{Availability, Liveness, NodeDescription},
    placement::DeviceShare,
    pool::{ManualSize, PoolSpec},
    service::{AutoscaleMetric, Generation, OneOff, ServiceSpec, rollout::RolloutControl},
};

pub use self::pool::{PoolChange, PoolControl, PoolStep};
use crate::maintenance::MaintenanceCommand;
use crate::scaling::scaling_decision::{Burst, DecisionRecord, ForeseenNeed};
use crate::workloads::command_runs::StepLaunch;
use crate::workloads::deployments::{DeployStack, DeploymentVerdict};
use crate::workloads::handovers::HandoverStep;
use crate::workloads::images::ImageCommand;
pub use crate::workloads::lifecycle::NewInstance;
use crate::workloads::lifecycle::{RemovalVerdict, StackCommand};

use crate::{
    access::AccessCommand,
    alerts::AlertPass,
    feature_level::FeatureLevel,
    owners::NameKind,
    storage::{data_locations::DataCommand, volume_backups::VolumeCommand, volume_tasks::VolumeUpdate},
};

pub use self::{
    compatibility::required_level,
    network::NetworkCommand,
    precondition::Precondition,
    recovery::{AdoptedInstance, RecoveryCommand, UNKNOWN_VERSION},
};

/// One entry of the log.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Command {
    /// Set if the caller wants retries to be deduplicated.
    pub request: Option<RequestKey>,
    /// The cluster's time. The proposer sets it when it proposes the command.
    pub at: Timestamp,
    pub actor: Actor,
    pub kind: CommandKind,
}

impl Command {
    /// A command that no caller retries. Its time is set when it is proposed.
    #[must_use]
    pub fn by(actor: Actor, kind: CommandKind) -> Self {
        Self { request: None, at: Timestamp::default(), actor, kind }
    }
}

/// serde would put the value into a box first, and copy it from there.
fn shared<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Arc<ServiceSpec>, D::Error> {
    ServiceSpec::deserialize(deserializer).map(Arc::new)
}

/// An idempotency key. A retry with the same id and body returns the original response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestKey {
    pub id: String,
    /// Fingerprint of the request's body. The same id with a different body is rejected.
    pub fingerprint: u64,
}

/// What caused a command. It is shown in events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Actor {
    /// A user of a cluster without a cluster key, where users have no names.
    User,
    /// A user with this name.
    Person(String),
    /// A user whose permissions depend on the state, and the revision at which they were checked.
    Deployer {
        name: String,
        authorized_at: Revision,
    },
    /// An operator or admin whose token no quorum has confirmed. The command applies only if the token is still valid,
    /// and its user unchanged.
    TokenHolder {
        user: Arc<User>,
        token: Digest,
    },
    Agent(NodeId),
    /// A controller of the leader, with its name.
    Controller(String),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
// Most log entries are plans. Boxing the variant would cost an allocation for each of them.
#[allow(clippy::large_enum_variant)]
pub enum CommandKind {
    /// The first command of a cluster. Idempotent.
    FormCluster {
        id: ClusterId,
        /// All initial masters support it.
        #[serde(default, skip_serializing_if = "FeatureLevel::is_first")]
        level: FeatureLevel,
        /// The cluster starts with routed networks.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        routed: bool,
    },
    /// All masters support this level, and have done so for a while.
    RaiseLevel {
        level: FeatureLevel,
    },
    /// The masters compare their states right after this entry.
    CompareStates {
        /// Names of the masters whose states have differed since the last comparison, and were replaced.
        replaced: Vec<String>,
    },
    CreateService {
        id: ServiceId,
        #[serde(deserialize_with = "shared")]
        spec: Arc<ServiceSpec>,
    },
    /// Also used for Apply on an existing service. An equal spec changes nothing.
    UpdateService {
        id: ServiceId,
        expected: Option<Revision>,
        #[serde(deserialize_with = "shared")]
        spec: Arc<ServiceSpec>,
    },
    ScaleService {
        id: ServiceId,
        expected: Option<Revision>,
        replicas: u32,
        /// 0 replicas stop the service until it is scaled again. Masters of earlier versions do not set this: there the
        /// service sleeps if its autoscaling policy allows it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        stops: bool,
    },
    /// The instances are removed first, then the service.
    DeleteService {
        id: ServiceId,
        expected: Option<Revision>,
    },
    /// Deploys or rolls back a whole stack.
    DeployStack(Arc<DeployStack>),
    /// The outcome of a deployment.
    ConcludeDeployment(Arc<DeploymentVerdict>),
    /// Stops, starts, restarts or removes services of a stack.
    ControlStack(Arc<StackCommand>),
    ConcludeRemoval(RemovalVerdict),
    /// A user's command to a rollout.
    ControlRollout {
        id: ServiceId,
        expected: Option<Revision>,
        control: RolloutControl,
    },
    /// Replaces one instance of the service with a new one in the same slot.
    RestartInstance {
        id: ServiceId,
        instance: InstanceId,
        successor: InstanceId,
    },
    /// Runs a job now.
    RunJob {
        id: ServiceId,
        expected: Option<Revision>,
        /// Id of the run, when the job has a schedule.
        run: ServiceId,
    },
    /// Runs a command with the settings of a service.
    RunOneOff {
        id: ServiceId,
        run: ServiceId,
        one_off: Arc<OneOff>,
    },
    /// Suspends or resumes the schedule of a job.
    ControlSchedule {
        id: ServiceId,
        expected: Option<Revision>,
        suspend: bool,
    },
    CreateConfig {
        id: ConfigId,
        spec: Arc<ConfigSpec>,
    },
    /// Rejected while a stored spec refers to the config.
    DeleteConfig {
        id: ConfigId,
    },
    /// Changes the records of pushed images.
    Image(ImageCommand),
    /// Assigns a normalized name to these stacks; `None` releases it.
    SetOwner {
        kind: NameKind,
        name: String,
        stacks: Option<BTreeSet<String>>,
    },
    /// Changes a network, or a node's end of the tunnel.
    Network(NetworkCommand),
    /// Takes a node out of traffic, reboots it, or records the status of its machine.
    Maintenance(MaintenanceCommand),
    /// An agent has sent a Hello.
    RegisterNode {
        id: NodeId,
        description: Arc<NodeDescription>,
        incarnation: u64,
        /// A node that is down, has the same name and was on the same machine. The agent has a new id because it lost
        /// its data directory.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        replaces: Option<NodeId>,
    },
    UpdateNode {
        id: NodeId,
        expected: Option<Revision>,
        availability: Option<Availability>,
        /// Replaces the labels that were set through the API.
        labels: Option<BTreeMap<String, String>>,
        /// The drain's timeout. Remaining instances are then stopped without regard to disruption limits; zero =
        /// immediately.
        #[serde(default)]
        drain_within: Option<Duration>,
    },
    /// Without `force`, the node must be Down and have no live instances.
    DeleteNode {
        id: NodeId,
        expected: Option<Revision>,
        force: bool,
    },
    /// Like a forced `DeleteNode`, but each replica with data on the node waits for a restore, or for the user's consent
    /// to start empty.
    AbandonNode {
        id: NodeId,
        expected: Option<Revision>,
    },
    /// The reports of agents since the last batch.
    Observe {
        reports: Vec<AgentInstanceReport>,
    },
    /// The conclusions of the liveness controller.
    JudgeNodes {
        verdicts: Vec<LivenessChange>,
    },
    /// Withdraws a node on which containers do not work; `None` = restores it.
    WithdrawNode {
        id: NodeId,
        cause: Option<String>,
    },
    /// The conclusions of the planner.
    Plan(Plan),
    /// Replaces the settings of the cluster.
    ConfigureCluster {
        expected: Option<Revision>,
        config: Arc<ClusterConfig>,
    },
    /// Starts a rebalancing. One that is in progress continues when it has the same goal.
    Rebalance {
        goal: RebalanceGoal,
        service: Option<ServiceId>,
    },
    /// No further moves are started.
    StopRebalance,
    /// The decisions of the autoscaler in one pass.
    Autoscale {
        decisions: Vec<AutoscaleStep>,
    },
    /// The demand of services within five minutes, for their forecasts.
    RecordDemand {
        /// Number of the five-minute interval since 1970.
        bucket: u64,
        demands: Vec<DemandBucket>,
    },
    /// Learned sizes, and the resizes that follow from them.
    Sizing(Vec<crate::scaling::sizing::SizingChange>),
    CreatePool {
        id: PoolId,
        spec: Arc<PoolSpec>,
    },
    /// An equal spec changes nothing.
    UpdatePool {
        id: PoolId,
        expected: Option<Revision>,
        spec: Arc<PoolSpec>,
    },
    /// Pins the pool to a fixed number of nodes until a given time; `None` unpins it.
    ScalePool {
        id: PoolId,
        expected: Option<Revision>,
        size: Option<ManualSize>,
    },
    /// Deletes the pool. Rejected while it has machines, unless `force` is set: the machines then stay with the
    /// provider.
    DeletePool {
        id: PoolId,
        expected: Option<Revision>,
        force: bool,
    },
    ControlPool {
        id: PoolId,
        control: PoolControl,
    },
    /// The conclusions of the pool controller.
    PoolSteps {
        steps: Vec<PoolStep>,
    },
    /// Replaces the alerting configuration.
    ConfigureAlerts {
        expected: Option<Revision>,
        config: Arc<AlertConfig>,
    },
    CreateSilence {
        silence: Arc<Silence>,
    },
    /// Expires the silence immediately.
    ExpireSilence {
        id: SilenceId,
    },
    /// The conclusions of the alert controller, and the notifications that it sent.
    Alerts(AlertPass),
    /// Changes users, tokens, keys of nodes or secrets.
    Access(AccessCommand),
    /// Changes an automatic certificate.
    Certificate(crate::certificates::CertificateCommand),
    /// Opens or finishes a recovery. Only clusters that were restored from a backup have it in their log.
    Recovery(RecoveryCommand),
    /// Changes a replica's backup records.
    Volumes(VolumeCommand),
    /// Advances a volume task.
    VolumeTask(VolumeUpdate),
    Data(DataCommand),
}

impl Actor {
    /// The controller that proposes the reports of agents. Logs store this name, so it never changes.
    pub const OBSERVER: &str = "observer";

    #[must_use]
    pub const fn is_user(&self) -> bool {
        matches!(self, Self::User | Self::Person(_) | Self::Deployer { .. } | Self::TokenHolder { .. })
    }
}

/// An agent's report on one of its instances.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentInstanceReport {
    pub node: NodeId,
    pub instance: InstanceId,
    pub news: skein_common::instance::ReportedStatus,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LivenessChange {
    pub node: NodeId,
    pub liveness: Liveness,
    pub reason: String,
    /// `modified_revision` of the node that the verdict is based on. If the node has changed since, for example through
    /// a Hello, the verdict is skipped.
    #[serde(default)]
    pub drawn_from: Revision,
}

/// The result of one pass of the planner. It is applied as a whole, except for parts whose object is gone.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Plan {
    pub create: Vec<NewInstance>,
    pub place: Vec<Placement>,
    pub desire: Vec<DesiredChange>,
    /// Records of terminated instances that exceed the history limit.
    pub forget: Vec<InstanceId>,
    /// New explanations of why instances are pending.
    pub explain: Vec<PendingExplanation>,
    /// Services that are being deleted and whose last instance is gone.
    pub finish: Vec<ServiceId>,
    /// Conclusions about rollouts.
    #[serde(default)]
    pub rollouts: Vec<RolloutStep>,
    /// Conclusions about jobs.
    #[serde(default)]
    pub jobs: Vec<JobStep>,
    /// Jobs that have finished and are no longer retained. Their services are deleted.
    #[serde(default)]
    pub expire: Vec<ServiceId>,
    /// Conclusion about the rebalancing.
    #[serde(default)]
    pub rebalance: Option<RebalanceStep>,
    /// Due times of schedules.
    #[serde(default)]
    pub schedules: Vec<ScheduleStep>,
    /// Services whose dependencies are available. Their first instances can start.
    #[serde(default)]
    pub released: Vec<DependencyRelease>,
    /// `pre_start` steps that are due. Only specs of the third feature level have steps.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<StepLaunch>,
    /// Services without a virtual address, because all were taken. One is free now.
    #[serde(default)]
    pub addresses: Vec<ServiceId>,
    /// Groups of the instances above that must be placed together or not at all.
    #[serde(default)]
    pub gangs: Vec<Vec<InstanceId>>,
    /// Services that are ready for the routes and ports that others still serve. Only at the fourth feature level.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub handovers: Vec<HandoverStep>,
    /// Services whose instances are in `desire` because they are being deleted. Only at the seventh feature level.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub retired: Vec<ServiceId>,
    /// Anonymous volumes with data, which later generations mount too. Only at the eighth feature level.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept_volumes: Vec<(NodeId, String)>,
    /// Verdicts on releases. Only at the eighth feature level.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub traffic: Vec<TrafficStep>,
    /// Changes of the instances that are kept for a rollback. Only at the eighth feature level.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reserves: Vec<(InstanceId, ReserveStep)>,
}

/// See [`skein_common::instance::Reserve`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReserveStep {
    /// The instance stays warm when this plan stops it.
    Keep,
    /// It holds its slot again. The instance that had replaced it is its successor, as before.
    Return,
    Release,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RebalanceStep {
    /// A rebalancing is due.
    Begin { cause: String },
    /// No further move is worth its cost. `began` identifies the rebalancing that the conclusion is about, if there was
    /// one.
    End { began: Option<Timestamp> },
}

/// Maximum number of missed due times that are counted.
pub const MAX_PASSED: u32 = 1_000;

/// Handles a due time. One command marks it in the owner and creates the run, so a failover can neither lose a due time
/// nor run it twice. Skipped when the owner has changed since.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleStep {
    pub owner: ServiceId,
    /// `modified_revision` of the owner that `due` was computed from.
    pub drawn_from: Revision,
    pub due: Timestamp,
    /// Number of earlier due times that were missed.
    pub passed: u32,
    /// This due time was also missed.
    pub late: bool,
    /// Id of the run, if one starts.
    pub run: ServiceId,
}

/// The new number of instances of a service, and the reason. It is also sent when only the explanation has changed.
/// Skipped when the service has changed since.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AutoscaleStep {
    pub service: ServiceId,
    /// `modified_revision` of the service that the decision is based on.
    pub drawn_from: Revision,
    pub record: Arc<DecisionRecord>,
    /// See `AutoscaleState`.
    pub asleep: bool,
    pub burst: Option<Burst>,
    pub foreseen: Option<ForeseenNeed>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub busy: BTreeSet<InstanceId>,
    /// The decision in one line, for users.
    pub text: String,
}

/// See `DemandHistory`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DemandBucket {
    pub service: ServiceId,
    pub metric: AutoscaleMetric,
    pub target_milli: u64,
    pub need_milli: u32,
}

/// The dependencies of a service are available. Skipped when the service has another generation by then.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DependencyRelease {
    pub service: ServiceId,
    pub generation: Generation,
}

/// A conclusion about a job. Skipped when the job has another generation by then.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobStep {
    pub service: ServiceId,
    pub generation: Generation,
    pub verdict: JobVerdict,
    pub reason: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobVerdict {
    Complete,
    Fail,
}

/// A conclusion about a rollout. Skipped when the service has another generation by then.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutStep {
    pub service: ServiceId,
    pub generation: Generation,
    pub verdict: RolloutVerdict,
    pub reason: String,
}

/// What the traffic has shown about a release. Skipped when the rollout has been replaced or resumed by then.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficStep {
    pub service: ServiceId,
    /// `since` of the rollout.
    pub since: Revision,
    pub judgment: skein_common::service::traffic::TrafficJudgment,
    /// A completed rollout runs again, so that it is rolled back.
    pub reopens: bool,
}

/// What the planner concluded about a rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RolloutVerdict {
    /// The canaries have been Ready for long enough and wait for a user to promote them.
    CanariesReady,
    /// The canaries have been Ready for long enough and are promoted automatically.
    Promote,
    Complete,
    Pause,
    /// The rollout continues in spite of the failure. This is reported once.
    Continue,
    /// Returns to the earlier generation, including its access rules.
    RollBack,
    /// Like `RollBack`, but keeps the stricter access rules of both generations.
    Revert,
}

/// Assigns an instance to a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    pub instance: InstanceId,
    pub node: NodeId,
    pub ports: Vec<PortBinding>,
    #[serde(default)]
    pub devices: Vec<DeviceShare>,
}

/// A new desired state for an instance. The desired state only advances.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DesiredChange {
    pub instance: InstanceId,
    pub desired: DesiredState,
    /// The node is down. The slot counts as free, although the container may still run there.
    pub lost: bool,
    /// Skip an instance that has since exited on its own. A job's slot is then complete.
    #[serde(default)]
    pub only_live: bool,
    pub reason: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingExplanation {
    pub instance: InstanceId,
    pub text: String,
}

/// The result of a command, for its caller.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandOutcome {
    /// The id of the object. The caller reads it at the command's revision.
    Service(ServiceId),
    Node(NodeId),
    Config(ConfigId),
    Cluster(ClusterId),
    Done,
    Pool(PoolId),
    Silence(SilenceId),
    /// The number of a deployment within its stack.
    Deployment(u64),
}

/// Why the state machine rejected a command. Rejections are deterministic: they are the same on every master.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    #[error("{kind} {id} does not exist")]
    NotFound { kind: ObjectKind, id: String },
    #[error("{kind} {name:?} already exists")]
    AlreadyExists { kind: ObjectKind, name: String },
    #[error("{kind} has changed: etag is now {current}")]
    StaleEtag { kind: ObjectKind, current: Revision },
    #[error("request id {id:?} was already used for a different request")]
    RequestIdReused { id: String },
    #[error("{message}")]
    FailedPrecondition {
        message: String,
        #[serde(default, skip_serializing_if = "Precondition::is_other")]
        precondition: Precondition,
    },
    #[error("invalid: {}", .violations.iter().map(|v| format!("{}: {}", v.field, v.description)).collect::<Vec<_>>().join("; "))]
    Invalid { violations: Vec<FieldViolation> },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ObjectKind {
    Cluster,
    Service,
    Instance,
    Node,
    Event,
    Config,
    Image,
    Network,
    Pool,
    Alerts,
    Silence,
    User,
    Token,
    Secret,
    Owner,
    Deployment,
}

impl fmt::Display for ObjectKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Cluster => "cluster",
            Self::Service => "service",
            Self::Instance => "instance",
            Self::Node => "node",
            Self::Event => "event",
            Self::Config => "config",
            Self::Image => "image",
            Self::Network => "network",
            Self::Pool => "pool",
            Self::Alerts => "alerts",
            Self::Silence => "silence",
            Self::User => "user",
            Self::Token => "token",
            Self::Secret => "secret",
            Self::Owner => "retained owner",
            Self::Deployment => "deployment",
        })
    }
}

impl Plan {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
