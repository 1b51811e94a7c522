//! A story: what a user does to a cluster, and which outages occur, in order.
//!
//! Invariant: a story is drawn before the run and does not depend on it. An action whose object does not exist does
//! nothing, so any subset of the steps is also a story. That allows `shrink` to remove steps.

mod app;
mod copies;
mod hardship;
mod lifetime;
mod mirrors;
mod moves;
mod project;
mod release;
mod stored;
mod upgrade;

use std::fmt;

use serde::{Deserialize, Serialize};
use skein_common::service::ServiceSpec;

pub use self::{
    app::{
        AUTOSCALED, App, CRASHING_DIGEST, CRASHING_IMAGE, FAILING_COMMAND, NETWORK_SHARE, PORT, VERSION,
        VOLUME_IMAGE, listen_on, migration, set_version,
    },
    copies::{CopyAction, Interruption, UpdateAction},
    hardship::{Conditions, Fault, Hardship},
    mirrors::{MirrorAction, MirrorRole},
    project::{Checkout, ComposeCommand, PROJECT, Part, SEED_COMMAND},
    release::{Release, STACK, STACK_HOST},
    stored::StoredStory,
};
use crate::rng::SimRng;

/// One of [`NAMES`]. The alias keeps serde from borrowing it from the input.
type Name = &'static str;

const NAMES: [Name; 5] = ["web", "worker", "db", "wiki", AUTOSCALED];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Story {
    /// Determines latencies, IDs and lost messages.
    pub seed: u64,
    /// The number of machines outside the pool.
    pub nodes: usize,
    pub conditions: Conditions,
    pub steps: Vec<Step>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Step {
    pub action: Action,
    /// Seconds until the next step.
    pub pause: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    Deploy(App),
    Service(#[serde(deserialize_with = "stored::name")] Name, ServiceAction),
    /// The number selects one of the machines that exist at that time.
    Node(usize, NodeAction),
    /// Sets the minimum size of the pool, and creates the pool if necessary.
    Pool(u32),
    /// The provider takes back this many machines.
    Reclaim(usize),
    Cloud(CloudAction),
    /// The load changes to what this many replicas can handle.
    Demand(u64),
    Rebalance,
    RebootAll {
        allow_interruption: bool,
    },
    CrashLeader,
    /// The leader crashes right after it has proposed this many more commands.
    CrashLeaderAfter(u64),
    /// The leader restarts its tasks without an election.
    StallLeader,
    StallLeaderAfter(u64),
    /// A client of its own deploys the stack, even while others wait for their responses.
    DeployStack(Release),
    RollBackStack,
    ControlStack(StackControl),
    Compose(Checkout, ComposeCommand),
    /// Nobody touches the cluster for this long.
    Idle {
        days: u64,
    },
    /// The user backs up every service that has volumes.
    BackUpAll,
    /// `skein backup enable`. With a repository in the cluster, the leader turns backups on instead.
    EnableBackups,
    /// `skein volume restore --node` for the first node that is down.
    RestoreLostNode,
    /// `skein node drain --move-data`. The number selects one of the machines that have stored data.
    DrainWithData(usize),
    /// `skein node reboot --all --move-data`.
    RebootAllWithData,
    /// `skein node retire`. The number selects a machine without a master, which the user then shuts down.
    RetireNode(usize),
    /// `skein volume move --live`. The numbers select a stack or service with data, and one of the other machines.
    MoveData {
        target: usize,
        to: usize,
    },
    /// The user waits for a clone, drill or rehearsal of the project.
    Copy(CopyAction),
    /// The project's database follows its tag, which has moved. The user waits for the outcome.
    UpdateImage(UpdateAction),
    Mirror(MirrorAction),
    /// The selected machine is destroyed, and the user removes its node by force.
    RemoveMachine(usize),
    Snapshot {
        machine: usize,
        /// The agent then restarts, as in an upgrade.
        restarts_agent: bool,
    },
    /// The machine of the latest snapshot returns to it.
    RevertMachine,
    /// An outage starts that nobody attends to. A story with this action evaluates alerts, and ends with a quiet hour.
    Leave(LastingOutage),
    /// Once the cluster has settled at the end of the story, the loss of the selected machine is predicted and tried.
    ForecastLoss(usize),
    Hardship(Hardship),
    /// The cluster reaches the newest feature level.
    Upgrade,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StackControl {
    Stop,
    Start,
    Restart,
    Remove,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LastingOutage {
    /// A new service crashes after every start.
    CrashLoop { is_global: bool },
    /// A server that is restarted only on failure exits with code 0.
    CleanExit { is_global: bool },
    /// The selected machine loses power.
    PowerOff { machine: usize, seconds: u64 },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceAction {
    Release {
        defect: Option<Defect>,
        changes_port: bool,
    },
    RollBack,
    Scale(u32),
    Remove,
    Run,
    BackUp,
    /// Restores the first replica, in place or on the selected machine.
    Restore(Option<usize>),
    Crash,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CloudAction {
    /// A machine of the pool stops permanently, but stays listed.
    Hang,
    /// The provider announces that it will reclaim a machine.
    Interrupt,
    Replace,
    Check,
    /// Deploys a service that fits the pool's template, but none of its machines.
    DeployOversized,
    /// The user starts a master on a machine of the pool.
    AddMaster,
    /// The provider omits a machine from its list for a while, during which that machine loses its network.
    Omit,
    /// The masters' state of this many steps ago is restored.
    RestoreState(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Defect {
    Crashes,
    MigrationFails,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeAction {
    Drain,
    Activate,
    Unplug { seconds: u64 },
    PowerOff { seconds: u64 },
    Reboot,
    RestartAgent,
}

impl Story {
    /// The drawn story, followed by outages that outlast the longest backoff, and by a change of the leader.
    #[must_use]
    pub fn unattended(seed: u64) -> Self {
        let (mut story, mut rng) = (Self::drawn(seed), SimRng::new(seed ^ 0x00a1_e127));
        let power_off = LastingOutage::PowerOff { machine: rng.index(60), seconds: rng.range(700..1_200) };
        let crash_loop = LastingOutage::CrashLoop { is_global: seed % 3 == 1 };
        let outages = [crash_loop, LastingOutage::CleanExit { is_global: seed % 3 == 2 }, power_off];
        let steps = outages.map(|outage| Step { action: Action::Leave(outage), pause: rng.range(30..400) });
        story.steps.extend(steps.into_iter().take(2 + rng.index(2)));
        story.steps.push(Step { action: Action::CrashLeader, pause: 1_500 });
        story
    }

    /// The drawn story, followed by a loss that is compared with its forecast.
    #[must_use]
    pub fn with_forecast(seed: u64) -> Self {
        let mut story = Self::drawn(seed);
        let machine = SimRng::new(seed ^ 0x00f0_ca57).index(60);
        story.steps.push(Step { action: Action::ForecastLoss(machine), pause: 0 });
        story
    }

    #[must_use]
    pub fn drawn(seed: u64) -> Self {
        let mut rng = SimRng::new(seed ^ 0x0057_0127);
        let mut apps = NAMES.map(|name| App::drawn(name, &mut rng)).to_vec();
        // With fewer services, more actions meet in one of them.
        for _ in 0..rng.index(NAMES.len()) {
            apps.remove(rng.index(apps.len()));
        }
        let mut steps = Vec::new();
        if rng.percent(60) {
            steps.push(Step { action: Action::Pool(1 + rng.below(3)), pause: 40 });
        }
        steps.extend(apps.iter().map(|app| Step { action: Action::Deploy(*app), pause: 0 }));
        let stack_percent = rng.pick(&[0, 20, 70]).unwrap_or_default();
        for _ in 0..rng.range(10..30) {
            let pause = if rng.percent(40) { rng.range(0..5) } else { rng.range(5..60) };
            let action = if rng.percent(stack_percent) {
                Action::drawn_for_stack(&mut rng)
            } else {
                Action::drawn(apps[rng.index(apps.len())], &mut rng)
            };
            steps.push(Step { action, pause });
        }
        let nodes = 1 + rng.index(4);
        for action in [
            CloudAction::Hang,
            CloudAction::Interrupt,
            CloudAction::Replace,
            CloudAction::Check,
            CloudAction::DeployOversized,
            CloudAction::AddMaster,
            CloudAction::Omit,
            CloudAction::RestoreState(rng.index(30)),
        ] {
            if rng.percent(25) {
                steps.insert(
                    rng.index(steps.len()),
                    Step { action: Action::Cloud(action), pause: rng.range(0..60) },
                );
            }
        }
        for control in
            [StackControl::Stop, StackControl::Start, StackControl::Restart, StackControl::Remove].repeat(2)
        {
            if rng.percent(stack_percent / 2) {
                let step = Step { action: Action::ControlStack(control), pause: rng.range(0..15) };
                steps.insert(rng.index(steps.len()), step);
            }
        }
        lifetime::add_to(&mut steps, seed);
        let mut story = Self { seed, nodes, conditions: Conditions::default(), steps };
        hardship::add_to(&mut story);
        upgrade::add_to(&mut story);
        moves::add_to(&mut story);
        // This step draws nothing, so the earlier ones do not depend on it.
        story.steps.push(Step { action: Action::RestoreLostNode, pause: 0 });
        story
    }
}

impl Defect {
    fn drawn(rng: &mut SimRng) -> Option<Self> {
        rng.weighted(&[(3, None), (1, Some(Self::Crashes)), (1, Some(Self::MigrationFails))]).flatten()
    }

    pub fn introduce(self, spec: &mut ServiceSpec) {
        match self {
            Self::Crashes => CRASHING_IMAGE.clone_into(&mut spec.container.image),
            Self::MigrationFails => spec.pre_start = vec![migration(FAILING_COMMAND)],
        }
    }
}

impl fmt::Display for Defect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Crashes { "which crashes" } else { "whose migration fails" })
    }
}

impl Action {
    fn drawn_for_stack(rng: &mut SimRng) -> Self {
        let (release, proposals) = (Release::drawn(rng), rng.range(1..30));
        let actions = [
            (6, Self::DeployStack(release)),
            (1, Self::RollBackStack),
            (2, Self::CrashLeaderAfter(proposals)),
        ];
        rng.weighted(&actions).unwrap_or(Self::RollBackStack)
    }

    fn drawn(app: App, rng: &mut SimRng) -> Self {
        let (machine, longest) = (rng.index(60), if rng.percent(70) { 30 } else { 180 });
        let seconds = rng.range(1..longest);
        let (defect, changes_port) = (Defect::drawn(rng), rng.percent(25));
        let (service, node) =
            (|action| Self::Service(app.name, action), |action| Self::Node(machine, action));
        let actions = [
            (6, Self::Deploy(app)),
            (16, service(ServiceAction::Release { defect, changes_port })),
            (6, service(ServiceAction::RollBack)),
            (7, service(ServiceAction::Scale(rng.below(4)))),
            (2, service(ServiceAction::Remove)),
            (6, service(ServiceAction::Run)),
            (8, service(ServiceAction::BackUp)),
            (6, service(ServiceAction::Restore(rng.percent(30).then_some(machine)))),
            (4, service(ServiceAction::Crash)),
            (3, node(NodeAction::Drain)),
            (5, node(NodeAction::Activate)),
            (8, node(NodeAction::Unplug { seconds })),
            (4, node(NodeAction::PowerOff { seconds })),
            (2, node(NodeAction::RestartAgent)),
            (2, node(NodeAction::Reboot)),
            (2, Self::RebootAll { allow_interruption: rng.percent(50) }),
            (4, Self::Pool(0)),
            (2, Self::Pool(rng.below(6))),
            (3, Self::Reclaim(1 + rng.index(4))),
            (4, Self::Demand(rng.range(0..8))),
            (2, Self::Rebalance),
            (3, Self::CrashLeader),
        ];
        rng.weighted(&actions).unwrap_or(Self::Rebalance)
    }
}
