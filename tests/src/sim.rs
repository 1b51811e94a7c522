//! Simulates a cluster in one thread and in virtual time. It runs the pure cores of master and agent, with models of
//! the network, the container engines and the replicated log. A seed determines all faults.
//!
//! A run has two phases. First faults occur while a user sends commands, and invariants are checked after every step.
//! Then all faults are healed, and the cluster must converge.
//!
//! Invariant: a seed repeats a run exactly. There is no clock, no randomness except [`dice`], and no map with random
//! order.
//! The integration and end-to-end tests cover gRPC, openraft, Docker and tokio.

mod autoscale;
mod balancers;
mod chaos;
mod check;
mod dice;
mod engine;
mod jobs;
mod masters;
mod network;
mod node;
mod raft;
mod reload;
mod rules;
mod user;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
    sync::Arc,
};

use skein_agent_core::{Action, ContainerCheck, ContainerList, Finished, ProbeResult, RuntimeError, Success};
use skein_common::{
    InstanceId, NodeId, Resources, Timestamp,
    node::{NodeDescription, Platform},
    placement::GenericResource,
};

use self::{
    autoscale::Scaling,
    engine::Engine,
    jobs::Jobs,
    network::{Direction, Message, Network, StreamId},
    node::Node,
    raft::{Master, Raft},
    user::User,
};
pub use self::{
    chaos::{ALL, CONTROL_PLANE, Fault},
    dice::Dice,
    user::UserCommand,
};

/// Real time at the start of a run: a day in 2027.
const EPOCH: u64 = 1_800_000_000_000;
/// Every clock is ahead of real time by up to this.
const SKEW: u64 = 4_000;
/// Timeout for convergence: more than twice the longest backoff.
const PEACE_LIMIT: u64 = 40 * 60_000;
/// The cluster must stay converged for this time.
const STAYS: u64 = 30_000;
const TRACE_LINES: usize = 400;

/// A scheduled event.
#[derive(Debug)]
enum Event {
    Deliver { stream: StreamId, way: Direction, message: Message },
    Dial { node: usize, life: u64 },
    Beat { node: usize, life: u64 },
    Wake { node: usize, life: u64 },
    Probed { node: usize, life: u64, result: ProbeResult },
    Store { node: usize, life: u64 },
    Effect { node: usize, life: u64, action: Action },
    Answer { node: usize, life: u64, action: Action, outcome: Result<Success, RuntimeError> },
    Finish { node: usize, life: u64, glance: Option<ContainerCheck>, finished: Box<Finished> },
    List { node: usize, life: u64 },
    Listed { node: usize, life: u64, look: ContainerList },
    Relist { node: usize, life: u64 },
    LookAt { node: usize, life: u64, instance: InstanceId, container: String },
    Glanced { node: usize, life: u64, glance: ContainerCheck },
    HealthCheck { node: usize, container: String },
    JobEnds { node: usize, container: String },
    AgentStarts { node: usize },
    NodeBoots { node: usize },
    NodeHeals { node: usize },
    EngineHeals { node: usize },
    StreamResets,
    Commit { id: u64 },
    Elect { term: u64 },
    StepDown { master: usize, term: u64 },
    MasterStarts { master: usize },
    MasterHeals { master: usize },
    Tick { master: usize, term: u64 },
    PlanAll { master: usize, term: u64 },
    Inbox { master: usize, term: u64, node: usize, instance: InstanceId },
    Tell { master: usize, term: u64, node: usize },
    Feed { master: usize, term: u64 },
    Release { master: usize, term: u64 },
    Scale { master: usize, term: u64 },
    DemandChanges,
    RequestsEnd { node: usize, life: u64 },
    CrashOnStart { node: usize, container: String },
    UserTurn,
    UserTries { sequence: u64 },
    UserArrives { sequence: u64, master: usize },
    Fault,
    Heal,
    Activate,
    Look4Peace,
}

/// The settings of a run, besides its seed.
#[derive(Debug, Clone, Copy)]
pub struct Settings {
    pub nodes: usize,
    pub faults: &'static [(u64, Fault)],
    /// Mean time between two faults, in milliseconds.
    pub fault_every: u64,
    /// Duration of the phase with faults, in milliseconds.
    pub trouble: u64,
    /// The network duplicates and reorders messages within a stream.
    pub hostile: bool,
    /// Startup and liveness probes of containers can fail.
    pub illness: bool,
    pub capacity: Resources,
    /// All nodes are agents on one machine, so they share its ports.
    pub one_machine: bool,
    /// The user also creates jobs, with and without a schedule.
    pub jobs: bool,
    /// Nodes balance requests, services depend on others, some images are bad, and users control rollouts.
    pub mixed: bool,
}

impl Settings {
    /// Draws the settings from the seed.
    #[must_use]
    pub fn drawn(seed: u64) -> Self {
        let mut dice = Dice::new(seed ^ 0x5eed);
        let cpu_millis = if dice.percent(20) { 1_500 } else { 8_000 };
        Self {
            nodes: 2 + dice.index(4),
            faults: ALL,
            fault_every: dice.range(400..5_000),
            trouble: dice.range(20_000..120_000),
            hostile: dice.percent(30),
            illness: true,
            capacity: Resources { cpu_millis, memory_bytes: 8 << 30 },
            one_machine: dice.percent(20),
            jobs: false,
            mixed: false,
        }
    }
}

/// Statistics of a successful run.
#[derive(Debug, Clone)]
pub struct Summary {
    pub commits: u64,
    pub faults: u64,
    pub answers: u64,
    /// Virtual milliseconds from the end of the faults to convergence.
    pub peace_after: u64,
    /// Number of events by reason.
    pub happened: BTreeMap<String, u64>,
}

/// A run that violated an invariant or did not converge.
#[derive(Debug)]
pub struct Failure {
    pub seed: u64,
    pub at: u64,
    pub broken: String,
    pub trace: Vec<String>,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in &self.trace {
            writeln!(f, "{line}")?;
        }
        writeln!(f, "seed {}: at {} ms: {}", self.seed, self.at, self.broken)?;
        write!(f, "repeat: SKEIN_SIM_SEED={} cargo test -p skein-tests --test sim one_seed", self.seed)
    }
}

impl std::error::Error for Failure {}

/// The simulated cluster and its faults.
#[derive(Debug)]
pub struct World {
    seed: u64,
    now: u64,
    queue: BTreeMap<(u64, u64), Event>,
    queued: u64,
    dice: Dice,
    raft: Raft,
    masters: Vec<Master>,
    master_skew: Vec<u64>,
    nodes: Vec<Node>,
    network: Network,
    user: User,
    faults: &'static [(u64, Fault)],
    fault_every: u64,
    struck: u64,
    commits: u64,
    happened: BTreeMap<String, u64>,
    /// `None` if the user creates no jobs.
    jobs: Option<Jobs>,
    scaling: Scaling,
    unhealthy: BTreeSet<String>,
    illness: bool,
    mixed: bool,
    /// When each instance was first instructed to stop.
    stop_wished: BTreeMap<InstanceId, u64>,
    /// Containers that started after the death of the agent that had requested the start.
    late_starts: BTreeSet<String>,
    calm: bool,
    peace: Option<u64>,
    trace: VecDeque<String>,
    broken: Option<String>,
}

/// Runs a seed with jobs.
///
/// # Errors
/// The violated invariant, with the trace.
pub fn run_with_jobs(seed: u64) -> Result<Summary, Box<Failure>> {
    let settings = Settings { jobs: true, ..Settings::drawn(seed) };
    let mut world = World::new(seed, settings);
    world.trouble(settings.trouble);
    world.reach_peace()
}

/// Runs a seed with all features: balancers, dependencies, bad images, controlled rollouts, and usually jobs.
///
/// # Errors
/// The violated invariant, with the trace.
pub fn run_mixed(seed: u64) -> Result<Summary, Box<Failure>> {
    let settings = Settings { jobs: seed % 4 != 3, mixed: true, ..Settings::drawn(seed) };
    let mut world = World::new(seed, settings);
    world.trouble(settings.trouble);
    world.reach_peace()
}

/// Runs a seed.
///
/// # Errors
/// The violated invariant, with the trace.
pub fn run(seed: u64) -> Result<Summary, Box<Failure>> {
    let settings = Settings::drawn(seed);
    let mut world = World::new(seed, settings);
    world.trouble(settings.trouble);
    world.reach_peace()
}

impl World {
    #[must_use]
    pub fn new(seed: u64, settings: Settings) -> Self {
        let mut dice = Dice::new(seed);
        let nodes = (0..settings.nodes).map(|index| machine(index, &settings, &mut dice)).collect();
        let masters = (0..3).map(|_| Master { up: true, ..Master::default() }).collect();
        let master_skew = (0..3).map(|_| dice.range(0..SKEW)).collect();
        let latency = if dice.percent(70) { 5 } else { 300 };
        let network = Network::new(settings.hostile, latency);
        let mut world = Self {
            seed,
            now: 0,
            queue: BTreeMap::new(),
            queued: 0,
            dice,
            raft: Raft::default(),
            masters,
            master_skew,
            nodes,
            network,
            user: User::default(),
            faults: settings.faults,
            fault_every: settings.fault_every,
            struck: 0,
            commits: 0,
            happened: BTreeMap::new(),
            jobs: settings.jobs.then(Jobs::default),
            scaling: Scaling::default(),
            unhealthy: BTreeSet::new(),
            illness: settings.illness,
            mixed: settings.mixed,
            stop_wished: BTreeMap::new(),
            late_starts: BTreeSet::new(),
            calm: false,
            peace: None,
            trace: VecDeque::new(),
            broken: None,
        };
        world.after(0, 1, Event::Elect { term: 0 });
        (0..settings.nodes).for_each(|node| world.start_agent(node));
        world
    }

    /// Runs the phase with faults and user commands for this time.
    pub fn trouble(&mut self, milliseconds: u64) {
        self.after(500, 501, Event::UserTurn);
        self.after(4_000, 4_001, Event::Fault);
        if self.mixed {
            self.after(1_000, 1_001, Event::DemandChanges);
        }
        self.at(self.now + milliseconds, Event::Heal);
        while !self.calm && self.broken.is_none() {
            self.step();
        }
    }

    /// Creates a few services and waits until they run. After that the user sends no more commands.
    pub fn settle(&mut self) {
        for turn in 0..4 {
            self.at(5_000 + turn * 5_000, Event::UserTurn);
        }
        self.calm = true;
        self.wait(40_000);
        self.user.silent = true;
        // Updates and drains in progress need this time, because they replace one instance at a time.
        self.wait(180_000);
        self.calm = false;
    }

    /// Lets this much virtual time pass.
    pub fn wait(&mut self, milliseconds: u64) {
        let end = self.now + milliseconds;
        while self.broken.is_none() && self.queue.first_key_value().is_some_and(|((at, _), _)| *at <= end) {
            self.step();
        }
        self.now = self.now.max(end);
    }

    /// Heals all faults, and waits until the cluster has converged.
    ///
    /// # Errors
    /// The violated invariant, or what has not converged.
    pub fn reach_peace(mut self) -> Result<Summary, Box<Failure>> {
        if !self.calm {
            self.heal();
        }
        let healed = self.now;
        while self.broken.is_none() && self.peace.is_none() {
            if self.now > healed + PEACE_LIMIT {
                let unrest = self.unrest().unwrap_or_default();
                self.fail(format!("no peace: {unrest}"));
            }
            self.step();
        }
        let peace_after = self.now - healed;
        self.wait(STAYS);
        if let Some(unrest) = self.unrest() {
            self.fail(format!("peace did not last: {unrest}"));
        }
        if self.broken.is_none() {
            self.check_replay();
        }
        let summary = Summary {
            commits: self.commits,
            faults: self.struck,
            answers: self.user.answered,
            peace_after,
            happened: std::mem::take(&mut self.happened),
        };
        self.failure().map_or(Ok(summary), |failure| Err(Box::new(failure)))
    }

    /// Returns the latest steps, one per line.
    #[must_use]
    pub fn trace(&self) -> String {
        self.trace.iter().map(|line| format!("{line}\n")).collect()
    }

    /// Returns the violated invariant.
    #[must_use]
    pub fn failure(self) -> Option<Failure> {
        let broken = self.broken?;
        Some(Failure { seed: self.seed, at: self.now, broken, trace: self.trace.into() })
    }

    fn step(&mut self) {
        match self.queue.pop_first() {
            Some(((at, _), event)) => {
                self.now = at;
                self.happen(event);
            }
            None => self.fail("nothing happens any more".to_owned()),
        }
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Deliver { stream, way: Direction::ToMaster, message } => {
                self.master_receives(stream, message);
            }
            Event::Deliver { stream, way: Direction::ToAgent, message } => {
                self.agent_receives(stream, message);
            }
            Event::Dial { node, life } => self.dial(node, life),
            Event::Beat { node, life } => self.beat(node, life),
            Event::Wake { node, life } => self.wake(node, life),
            Event::Probed { node, life, result } => self.probed(node, life, result),
            Event::Store { node, life } => self.store(node, life),
            Event::Effect { node, life, action } => self.take_effect(node, life, action),
            Event::Answer { node, life, action, outcome } => self.answered(node, life, action, outcome),
            Event::Finish { node, life, glance, finished } => self.finished(node, life, glance, *finished),
            Event::List { node, life } => self.list(node, life),
            Event::Listed { node, life, look } => self.listed(node, life, look),
            Event::Relist { node, life } => self.relist(node, life),
            Event::LookAt { node, life, instance, container } => {
                self.look_at(node, life, instance, &container);
            }
            Event::Glanced { node, life, glance } => self.glanced(node, life, glance),
            Event::HealthCheck { node, container } => self.check_health(node, &container),
            Event::JobEnds { node, container } => self.end_job(node, &container),
            Event::AgentStarts { node } => self.start_agent(node),
            Event::NodeBoots { node } => self.boot(node),
            Event::NodeHeals { node } => self.nodes[node].cut = [false; 2],
            Event::EngineHeals { node } => self.heal_engine(node),
            Event::StreamResets => {
                let node = self.dice.index(self.nodes.len());
                self.reset_stream(node);
            }
            Event::Commit { id } => self.commit(id),
            Event::Elect { term } => self.elect(term),
            Event::StepDown { master, term } => self.step_down(master, term),
            Event::MasterStarts { master } => self.masters[master].up = true,
            Event::MasterHeals { master } => self.masters[master].cut = false,
            Event::Tick { master, term } => self.tick(master, term),
            Event::PlanAll { master, term } => self.plan_all(master, term),
            Event::Inbox { master, term, node, instance } => self.inbox(master, term, node, instance),
            Event::Tell { master, term, node } => self.tell(master, term, node),
            Event::Feed { master, term } => self.fed(master, term),
            Event::Release { master, term } => self.release(master, term),
            Event::Scale { master, term } => self.scale(master, term),
            Event::DemandChanges => self.change_demand(),
            Event::RequestsEnd { node, life } => self.say_applied(node, life),
            Event::CrashOnStart { node, container } => self.crash_on_start(node, &container),
            Event::UserTurn => self.user_turn(),
            Event::UserTries { sequence } => self.user_tries(sequence),
            Event::UserArrives { sequence, master } => self.user_arrives(sequence, master),
            Event::Fault => self.fault_turn(),
            Event::Heal => self.heal(),
            Event::Activate => self.activate(),
            Event::Look4Peace => self.look_for_peace(),
        }
    }

    fn look_for_peace(&mut self) {
        self.resume_rollouts();
        // A rollout may have rolled back to a spec that cannot run.
        let is_bad = self.repair_one();
        match self.unrest() {
            None if !is_bad => self.peace = Some(self.now),
            _ => self.after(1_000, 1_001, Event::Look4Peace),
        }
    }

    fn at(&mut self, at: u64, event: Event) {
        self.queued += 1;
        self.queue.insert((at, self.queued), event);
    }

    /// Schedules an event after a random delay from the range, in milliseconds.
    fn after(&mut self, from: u64, to: u64, event: Event) {
        let wait = self.dice.range(from..to);
        self.at(self.now.saturating_add(wait), event);
    }

    fn wall(&self, skew: u64) -> Timestamp {
        Timestamp::from_unix_ms(EPOCH + self.now + skew)
    }

    fn send(&mut self, stream: StreamId, way: Direction, message: Message) {
        let Some(node) = self.network.streams.get(&stream).map(|known| known.node) else { return };
        if !self.nodes[node].powered || self.nodes[node].cut[way as usize] {
            return self.network.break_lane(stream, way);
        }
        // A second Hello would close the stream, so even a hostile network does not duplicate it.
        let copies = if matches!(message, Message::Hello { .. }) { 1 } else { 2 };
        let deliveries = self.network.deliveries(stream, way, self.now, &mut self.dice);
        for at in deliveries.into_iter().take(copies) {
            self.at(at, Event::Deliver { stream, way, message: message.clone() });
        }
    }

    fn note(&mut self, text: String) {
        if self.trace.len() == TRACE_LINES {
            self.trace.pop_front();
        }
        self.trace.push_back(format!("{:>8} {text}", self.now));
    }

    fn fail(&mut self, broken: String) {
        if self.broken.is_none() {
            self.broken = Some(broken);
        }
    }
}

fn machine(index: usize, settings: &Settings, dice: &mut Dice) -> Node {
    let name = format!("n{}", index + 1);
    let description = NodeDescription {
        name: name.clone(),
        address: format!("10.0.0.{}", if settings.one_machine { 1 } else { index + 1 }),
        labels: BTreeMap::new(),
        capacity: settings.capacity,
        reserved: Resources::ZERO,
        platform: Platform { os: "linux".to_owned(), arch: "amd64".to_owned() },
        agent_version: "sim".to_owned(),
        runtime_version: "model".to_owned(),
        generic: vec![GenericResource { name: "gpu".to_owned(), model: String::new(), count: 1 }],
        // A stopping instance does not wait for a node that has no balancer.
        balances: settings.mixed && index != 3,
        pids: 0,
    };
    Node {
        id: NodeId::from_random(dice.bits()),
        name,
        description: Arc::new(description),
        skew: dice.range(0..SKEW),
        powered: true,
        cut: [false; 2],
        engine: Engine::default(),
        life: 0,
        agent: None,
        checkpoint: skein_agent_core::Checkpoint::default(),
        obeyed: 0,
    }
}
