//! Simulates a machine: its container engine, and the shell around the core of the agent.
//!
//! Invariant: the simulated shell works like `skein-agent`. It lists the containers once at startup and calls
//! `reconcile` after every input. The checkpoint is written with a short delay, but always before the agent accepts a
//! new leader, and before it reports the end of an instance or a new attempt.
//! See `skein_agent_core` for the decisions and `chaos` for the faults.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use skein_agent_core::{AgentCheckpoint, NodeState, ObservationSequence, machine::MachineState};
use skein_common::{
    InstanceId, NodeId, Resources, Timestamp,
    instance::{AttemptProgress, Instance, InstanceReport, ReportedStatus},
    node::{NodeDescription, Platform},
    placement::GenericResource,
};

use super::{balancers::SimBalancer, hardship::MachineFault, reboots::SimSystem, snapshots::SeenRevision};
use crate::{
    cluster::{
        SKEW, SimCluster, SimEvent, SimSettings,
        engine::SimEngine,
        network::{Direction, SimMessage, StreamId},
        reload,
        volumes::mirrors::SimCopy,
    },
    rng::SimRng,
};

pub(in crate::cluster) const HEARTBEAT: u64 = 2_000;

#[derive(Debug)]
pub struct SimNode {
    /// It is a holder of the repository in the cluster, or has not deleted its copy yet.
    pub holds_backups: bool,
    pub id: NodeId,
    pub name: String,
    pub description: Arc<NodeDescription>,
    /// How far the clock of the node is ahead of real time, in milliseconds.
    pub skew: u64,
    pub powered: bool,
    pub system: SimSystem,
    /// Whether messages in each direction are blocked.
    pub cut: [bool; 2],
    /// The end of the longest loss of the network in a story.
    pub cut_until: u64,
    pub fault: Option<MachineFault>,
    pub engine: SimEngine,
    pub copy: SimCopy,
    /// Number of starts of the agent. Results of actions from an earlier incarnation are dropped.
    pub life: u64,
    pub agent: Option<SimAgent>,
    pub checkpoint: AgentCheckpoint,
    /// The highest term that the agent has accepted, as observed from outside.
    pub obeyed: u64,
    /// The latest period in which the machine does not respond to other nodes.
    pub silence: Range<u64>,
    pub destroyed_at: Option<u64>,
    /// Since when the machine has been dead, although its provider lists it.
    pub hung_at: Option<u64>,
    pub is_interrupted: bool,
    /// Since when the pool could have replaced the hung machine.
    pub repairable_since: u64,
    /// The user has requested the replacement of the pool's machines while this one existed.
    pub is_outdated: bool,
    /// The storage that containers have mounted or restores have written. This record outlives the disk.
    pub stored: BTreeSet<String>,
    /// The volumes that were restored on another machine since.
    pub stale: BTreeSet<String>,
    /// Until when a drain by the user applies.
    pub drained_until: u64,
    /// The last time at which its containers used nearly all of its CPU or memory.
    pub overloaded_at: Option<u64>,
    /// Its node was removed while the provider omitted it.
    pub was_delisted: bool,
    /// Until when the provider omits the machine from its list.
    pub omitted_until: u64,
    pub revision: SeenRevision,
    /// How many of its lives the agent has forgotten with snapshots.
    pub forgotten_lives: u64,
    /// The instances that snapshots have brought back.
    pub revived: BTreeSet<InstanceId>,
}

#[derive(Debug)]
pub struct SimAgent {
    pub core: NodeState,
    pub machine: MachineState,
    sequence: u64,
    pub stream: Option<OpenAgentStream>,
    pub hint: Option<usize>,
    /// Instances that changed since the Hello and were not reported yet, because a report must not arrive before the
    /// Welcome.
    pub untold: BTreeSet<InstanceId>,
    /// Whether a write of the checkpoint is scheduled.
    storing: bool,
    /// When the next wake-up is scheduled, in real time. Without this, probes would schedule more and more of them.
    waking: Option<u64>,
    pub balancer: SimBalancer,
}

#[derive(Debug)]
pub struct OpenAgentStream {
    pub id: StreamId,
    pub welcomed: bool,
    pub heard: u64,
    /// The last generation that was applied in this stream.
    pub generation: Option<u64>,
}

impl SimNode {
    pub fn new(name: String, index: usize, settings: &SimSettings, dice: &mut SimRng) -> Self {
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
        Self {
            id: NodeId::from_random(dice.bits()),
            name,
            description: Arc::new(description),
            skew: dice.range(0..SKEW),
            powered: true,
            system: SimSystem::default(),
            cut: [false; 2],
            cut_until: 0,
            fault: None,
            engine: SimEngine::default(),
            copy: SimCopy::default(),
            life: 0,
            agent: None,
            checkpoint: AgentCheckpoint::default(),
            obeyed: 0,
            silence: 0..0,
            destroyed_at: None,
            hung_at: None,
            is_interrupted: false,
            repairable_since: 0,
            is_outdated: false,
            stored: BTreeSet::new(),
            stale: BTreeSet::new(),
            drained_until: 0,
            overloaded_at: None,
            holds_backups: false,
            was_delisted: false,
            omitted_until: 0,
            revision: SeenRevision::default(),
            forgotten_lives: 0,
            revived: BTreeSet::new(),
        }
    }

    pub const fn incarnation(&self) -> u64 {
        self.life - self.forgotten_lives
    }

    pub fn is_connected(&self) -> bool {
        let stream = self.agent.as_ref().and_then(|agent| agent.stream.as_ref());
        self.cut == [false; 2] && stream.is_some_and(|open| open.welcomed)
    }
}

impl SimAgent {
    pub(in crate::cluster) fn draw(&mut self) -> ObservationSequence {
        self.sequence += 1;
        ObservationSequence(self.sequence)
    }
}

impl SimCluster {
    /// Returns the time on the clock of a node.
    pub(in crate::cluster) fn node_time(&self, node: usize) -> Timestamp {
        self.wall(self.nodes[node].skew)
    }

    /// The machine on which the instance is placed.
    pub(in crate::cluster) fn host_of(&self, instance: &Instance) -> Option<usize> {
        self.nodes.iter().position(|node| Some(node.id) == instance.node)
    }

    /// Returns the agent unless it has restarted since that incarnation.
    pub(in crate::cluster) fn agent(&mut self, node: usize, life: u64) -> Option<&mut SimAgent> {
        let node = &mut self.nodes[node];
        if node.life == life { node.agent.as_mut() } else { None }
    }

    pub(in crate::cluster) fn start_agent(&mut self, index: usize) {
        let now = self.node_time(index);
        let node = &mut self.nodes[index];
        if !node.powered || node.agent.is_some() {
            return;
        }
        node.life += 1;
        let life = node.life;
        let core = NodeState::restore(reload::checkpoint(&node.checkpoint), now);
        node.agent = Some(SimAgent {
            core,
            machine: node.system.new_agent(),
            sequence: 0,
            stream: None,
            hint: None,
            untold: BTreeSet::new(),
            storing: false,
            waking: None,
            balancer: SimBalancer::default(),
        });
        self.note(format!("{} agent starts", self.nodes[index].name));
        self.after(0, 20, SimEvent::Relist { node: index, life });
        self.after(0, 300, SimEvent::Dial { node: index, life });
        self.after(0, HEARTBEAT, SimEvent::Beat { node: index, life });
    }

    pub(in crate::cluster) fn crash_agent(&mut self, node: usize) {
        let Some(agent) = self.nodes[node].agent.take() else { return };
        self.nodes[node].life += 1;
        if let Some(open) = agent.stream.filter(|_| self.nodes[node].powered) {
            self.send(open.id, Direction::ToMaster, SimMessage::Closed);
        }
    }

    /// Writes the current checkpoint to disk.
    pub(in crate::cluster) fn store(&mut self, node: usize, life: u64) {
        let Some(agent) = self.agent(node, life) else { return };
        agent.storing = false;
        let checkpoint = agent.core.checkpoint();
        self.nodes[node].checkpoint = checkpoint;
    }

    /// Runs one pass of the agent, and schedules its actions.
    pub(in crate::cluster) fn turn(&mut self, node: usize, life: u64) {
        let now = self.node_time(node);
        let Some(agent) = self.agent(node, life) else { return };
        agent.core.set_disconnected(!agent.stream.as_ref().is_some_and(|open| open.welcomed));
        let plan = agent.core.reconcile(now);
        agent.untold.extend(&plan.changed);
        let stream = agent.stream.as_ref().filter(|open| open.welcomed).map(|open| open.id);
        let told = if stream.is_some() { std::mem::take(&mut agent.untold) } else { BTreeSet::new() };
        let news = |instance: InstanceId| {
            Some(InstanceReport { instance, news: agent.core.status_report(instance)? })
        };
        let news: Vec<_> = told.into_iter().filter_map(news).collect();
        let storing = std::mem::replace(&mut agent.storing, true);
        let checkpoint = &self.nodes[node].checkpoint;
        let insists = news.iter().any(|report| !is_repeatable(checkpoint, report));
        if insists {
            self.store(node, life);
        } else if !storing {
            self.after(1, 300, SimEvent::Store { node, life });
        }
        if let Some(stream) = stream.filter(|_| !news.is_empty()) {
            self.send(stream, Direction::ToMaster, SimMessage::Report(news));
        }
        for action in plan.actions {
            self.begin(node, life, action);
        }
        for run in plan.probes {
            self.probe(node, life, run);
        }
        for check in plan.startup_checks {
            self.at(self.now + 1, SimEvent::CheckStartup { node, life, check });
        }
        for check in plan.early_checks {
            self.check_early(node, life, check);
        }
        let Some(at) = plan.wake_at else { return };
        let (wait, truth) = (at.unix_ms().saturating_sub(now.unix_ms()), self.now);
        let Some(agent) = self.agent(node, life) else { return };
        if agent.waking.is_none_or(|known| known < truth || known > truth + wait) {
            agent.waking = Some(truth + wait);
            self.after(wait, wait + 1, SimEvent::Wake { node, life });
        }
    }

    pub(in crate::cluster) fn wake(&mut self, node: usize, life: u64) {
        let Some(agent) = self.agent(node, life) else { return };
        agent.waking = None;
        self.turn(node, life);
    }
}

/// Returns whether an agent that restarts from its checkpoint would reach this report again.
fn is_repeatable(checkpoint: &AgentCheckpoint, report: &InstanceReport) -> bool {
    match &report.news {
        ReportedStatus::Observed(observed) => {
            let AttemptProgress { attempt, phase } = observed.progress;
            let known = checkpoint.records.get(&report.instance).map_or(1, |record| record.attempt());
            !phase.is_terminal() && attempt <= known
        }
        ReportedStatus::Gone => false,
    }
}
