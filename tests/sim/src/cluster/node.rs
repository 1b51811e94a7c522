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

use skein_agent_core::{
    ActionOutput, AgentCheckpoint, ContainerCheck, ContainerHealth, ContainerList, ContainerStatus,
    EngineAction, FinishedAction, NodeState, ObservationSequence, ProbeOutcome, ProbeResult, ProbeRun,
    RuntimeError, UpdateOutcome, machine::MachineState,
};
use skein_common::{
    InstanceId, NodeId, Resources, Timestamp,
    instance::{
        AttemptProgress, InstanceReport, ReportedStatus,
        assignment::{AssignmentContent, AssignmentUpdate},
    },
    node::{NodeDescription, Platform},
    placement::GenericResource,
    service::ProbeKind,
};

use super::{
    SKEW, SimCluster, SimEvent, SimSettings,
    balancers::SimBalancer,
    check,
    engine::{SimEngine, storage_of},
    network::{Direction, SimMessage, StreamId},
    reboots::SimSystem,
    reload,
};
use crate::rng::SimRng;

const HEARTBEAT: u64 = 2_000;
const SILENCE: u64 = 3 * HEARTBEAT;
const RELIST: u64 = 30_000;
const MASTERS: u64 = 3;

#[derive(Debug)]
pub struct SimNode {
    pub id: NodeId,
    pub name: String,
    pub description: Arc<NodeDescription>,
    /// How far the clock of the node is ahead of real time, in milliseconds.
    pub skew: u64,
    pub powered: bool,
    pub system: SimSystem,
    /// Whether messages in each direction are blocked.
    pub cut: [bool; 2],
    pub engine: SimEngine,
    /// Number of starts of the agent. Results of actions from an earlier incarnation are dropped.
    pub life: u64,
    pub agent: Option<SimAgent>,
    pub checkpoint: AgentCheckpoint,
    /// The highest term that the agent has accepted, as observed from outside.
    pub obeyed: u64,
    /// The latest period in which the machine does not respond to other nodes.
    pub silence: Range<u64>,
    /// The last time at which the node was down, or drained by the user.
    pub unavailable_until: u64,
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
    /// Until when the provider omits the machine from its list.
    pub omitted_until: u64,
}

#[derive(Debug)]
pub struct SimAgent {
    pub core: NodeState,
    pub machine: MachineState,
    sequence: u64,
    pub stream: Option<OpenAgentStream>,
    hint: Option<usize>,
    /// Instances that changed since the Hello and were not reported yet, because a report must not arrive before the
    /// Welcome.
    untold: BTreeSet<InstanceId>,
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
    heard: u64,
    /// The last generation that was applied in this stream.
    generation: Option<u64>,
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
            engine: SimEngine::default(),
            life: 0,
            agent: None,
            checkpoint: AgentCheckpoint::default(),
            obeyed: 0,
            silence: 0..0,
            unavailable_until: 0,
            destroyed_at: None,
            hung_at: None,
            is_interrupted: false,
            repairable_since: 0,
            is_outdated: false,
            stored: BTreeSet::new(),
            omitted_until: 0,
        }
    }

    pub fn is_connected(&self) -> bool {
        let stream = self.agent.as_ref().and_then(|agent| agent.stream.as_ref());
        self.cut == [false; 2] && stream.is_some_and(|open| open.welcomed)
    }
}

impl SimAgent {
    fn draw(&mut self) -> ObservationSequence {
        self.sequence += 1;
        ObservationSequence(self.sequence)
    }
}

impl SimCluster {
    /// Returns the time on the clock of a node.
    pub(super) fn node_time(&self, node: usize) -> Timestamp {
        self.wall(self.nodes[node].skew)
    }

    /// Returns the agent unless it has restarted since that incarnation.
    pub(super) fn agent(&mut self, node: usize, life: u64) -> Option<&mut SimAgent> {
        let node = &mut self.nodes[node];
        if node.life == life { node.agent.as_mut() } else { None }
    }

    pub(super) fn start_agent(&mut self, index: usize) {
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

    pub(super) fn crash_agent(&mut self, node: usize) {
        let Some(agent) = self.nodes[node].agent.take() else { return };
        self.nodes[node].life += 1;
        if let Some(open) = agent.stream.filter(|_| self.nodes[node].powered) {
            self.send(open.id, Direction::ToMaster, SimMessage::Closed);
        }
    }

    pub(super) fn dial(&mut self, node: usize, life: u64) {
        let Some(agent) = self.agent(node, life).filter(|agent| agent.stream.is_none()) else { return };
        let hint = agent.hint.take();
        let master = hint.unwrap_or_else(|| self.dice.index(3));
        let id = self.network.open(node, life, master);
        let (heard, incarnation) = (self.now, life);
        // Everything that is reported must be on disk first.
        self.store(node, life);
        let Some(agent) = self.agent(node, life) else { return };
        agent.stream = Some(OpenAgentStream { id, welcomed: false, heard, generation: None });
        agent.untold.clear();
        let term = agent.core.assignments().term();
        let held: Vec<InstanceId> = agent.core.held().collect();
        let held = held
            .into_iter()
            .filter_map(|instance| {
                Some(InstanceReport { instance, news: agent.core.status_report(instance)? })
            })
            .collect();
        self.send(id, Direction::ToMaster, SimMessage::Hello { incarnation, term, held });
    }

    /// Closes the stream, and reconnects after a short delay.
    pub(super) fn hang_up(&mut self, node: usize, life: u64) {
        let Some(open) = self.agent(node, life).and_then(|agent| agent.stream.take()) else { return };
        self.send(open.id, Direction::ToMaster, SimMessage::Closed);
        self.after(10, 1_500, SimEvent::Dial { node, life });
    }

    pub(super) fn beat(&mut self, node: usize, life: u64) {
        let now = self.now;
        let Some(agent) = self.agent(node, life) else { return };
        let open = agent.stream.as_ref().map(|open| (open.id, open.welcomed, now - open.heard > SILENCE));
        let status = agent.machine.status();
        match open {
            Some((_, _, true)) => self.hang_up(node, life),
            Some((id, true, false)) => self.send(id, Direction::ToMaster, SimMessage::Heartbeat(status)),
            Some((_, false, false)) | None => {}
        }
        self.after(HEARTBEAT, HEARTBEAT + 1, SimEvent::Beat { node, life });
    }

    pub(super) fn agent_receives(&mut self, stream: StreamId, message: SimMessage) {
        let Some((node, life)) = self.network.streams.get(&stream).map(|known| (known.node, known.life))
        else {
            return;
        };
        let now = self.now;
        let open = self.agent(node, life).and_then(|agent| agent.stream.as_mut());
        let Some(open) = open.filter(|open| open.id == stream) else { return };
        open.heard = now;
        match message {
            // A duplicate Welcome is ignored.
            SimMessage::Welcome { .. } if open.welcomed => {}
            SimMessage::Welcome { term } => self.welcomed(node, life, term),
            SimMessage::Redirect { leader } => {
                if let Some(agent) = self.agent(node, life) {
                    agent.hint = leader;
                }
                self.hang_up(node, life);
            }
            // The first message of a leader must be Welcome.
            SimMessage::Assign(_) if !open.welcomed => self.hang_up(node, life),
            SimMessage::Assign(update) => self.assigned(node, life, stream, update),
            SimMessage::Endpoints(_) if !open.welcomed => self.hang_up(node, life),
            SimMessage::Endpoints(update) => self.on_endpoints_received(node, life, stream, update),
            SimMessage::Closed => self.hang_up(node, life),
            SimMessage::HeartbeatAnswer(orders) => self.follow_orders(node, orders),
            SimMessage::Hello { .. }
            | SimMessage::Heartbeat(_)
            | SimMessage::Report(_)
            | SimMessage::Resync
            | SimMessage::EndpointsApplied { .. } => {}
        }
    }

    fn welcomed(&mut self, node: usize, life: u64, term: u64) {
        let Some(agent) = self.agent(node, life) else { return };
        if agent.core.begin_session(term).is_err() {
            self.note(format!("{} refuses term {term}", self.nodes[node].name));
            return self.hang_up(node, life);
        }
        if let Some(open) = &mut agent.stream {
            open.welcomed = true;
        }
        self.record_accepted_term(node, term);
        self.begin_balancing(node, life);
        self.store(node, life);
        self.turn(node, life);
    }

    fn record_accepted_term(&mut self, node: usize, term: u64) {
        let known = self.nodes[node].obeyed;
        if term < known {
            self.fail(format!("{} obeys term {term} after {known}", self.nodes[node].name));
        }
        self.nodes[node].obeyed = known.max(term);
    }

    fn assigned(&mut self, node: usize, life: u64, stream: StreamId, update: AssignmentUpdate) {
        let (term, generation) = (update.term, update.generation);
        let full = matches!(update.content, AssignmentContent::Full(_));
        let Some(agent) = self.agent(node, life) else { return };
        match agent.core.assign(update) {
            UpdateOutcome::Accepted => {
                let open = agent.stream.as_mut().map(|open| open.generation.replace(generation));
                if let Some(Some(before)) = open
                    && (generation < before || (generation == before && !full))
                {
                    let name = &self.nodes[node].name;
                    self.fail(format!("{name} obeys generation {generation} after {before}"));
                }
                self.record_accepted_term(node, term);
                self.turn(node, life);
            }
            UpdateOutcome::Known => {}
            UpdateOutcome::LowerTerm { .. } => self.hang_up(node, life),
            UpdateOutcome::Gap { .. } => self.send(stream, Direction::ToMaster, SimMessage::Resync),
        }
    }

    /// Writes the current checkpoint to disk.
    pub(super) fn store(&mut self, node: usize, life: u64) {
        let Some(agent) = self.agent(node, life) else { return };
        agent.storing = false;
        let checkpoint = agent.core.checkpoint();
        self.nodes[node].checkpoint = checkpoint;
    }

    /// Runs one pass of the agent, and schedules its actions.
    pub(super) fn turn(&mut self, node: usize, life: u64) {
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
        let Some(at) = plan.wake_at else { return };
        let (wait, truth) = (at.unix_ms().saturating_sub(now.unix_ms()), self.now);
        let Some(agent) = self.agent(node, life) else { return };
        if agent.waking.is_none_or(|known| known < truth || known > truth + wait) {
            agent.waking = Some(truth + wait);
            self.after(wait, wait + 1, SimEvent::Wake { node, life });
        }
    }

    pub(super) fn wake(&mut self, node: usize, life: u64) {
        let Some(agent) = self.agent(node, life) else { return };
        agent.waking = None;
        self.turn(node, life);
    }

    /// Runs a probe. During the phase with faults it may fail, or not be executed at all.
    fn probe(&mut self, node: usize, life: u64, run: ProbeRun) {
        let failing = match run.kind {
            _ if !self.settings.illness => 0,
            ProbeKind::Readiness => 40,
            ProbeKind::Startup | ProbeKind::Liveness => 25,
        };
        let outcome = match (!self.is_stormy(), self.nodes[node].engine.unavailable) {
            (true, _) => ProbeOutcome::Passed,
            (false, true) => ProbeOutcome::Unknown,
            (false, false) if self.dice.percent(failing) => ProbeOutcome::Failed("503".to_owned()),
            (false, false) => ProbeOutcome::Passed,
        };
        let can_be_fatal = run.kind != ProbeKind::Readiness && run.probe().is_some();
        let ProbeRun { instance, container, kind, .. } = run;
        if can_be_fatal && matches!(outcome, ProbeOutcome::Failed(_)) {
            self.unhealthy.insert(container.clone());
            self.record_failure(instance);
        }
        let result = ProbeResult { instance, container, kind, outcome };
        self.after(1, 900, SimEvent::Probed { node, life, result });
    }

    pub(super) fn probed(&mut self, node: usize, life: u64, result: ProbeResult) {
        let now = self.node_time(node);
        let Some(agent) = self.agent(node, life) else { return };
        agent.core.probed(result, now);
        self.turn(node, life);
    }

    fn begin(&mut self, node: usize, life: u64, action: EngineAction) {
        let slow = if self.nodes[node].engine.slow { 40 } else { 1 };
        let most = match &action {
            EngineAction::Pull { .. } => 3_000,
            EngineAction::Create { .. } | EngineAction::Start { .. } => 120,
            EngineAction::Stop { grace, .. } => u64::try_from(grace.as_millis()).unwrap_or(10_000),
            EngineAction::Remove { .. } => 60,
        };
        self.after(5, most * slow, SimEvent::Effect { node, life, action });
    }

    /// Lets an action take effect in the engine, whether or not the agent that requested it is still alive.
    pub(super) fn take_effect(&mut self, node: usize, life: u64, action: EngineAction) {
        if !self.nodes[node].powered {
            return;
        }
        self.check_action(node, &action);
        if self.settings.story {
            self.check_interruption(node, &action);
        }
        if let EngineAction::Start { container, .. } = &action
            && self.nodes[node].life != life
        {
            self.late_starts.insert(container.clone());
        }
        let now = self.node_time(node);
        let outcome = self.nodes[node].engine.perform(&action, now, &mut self.dice);
        self.note(format!(
            "{} {} → {}",
            self.nodes[node].name,
            check::format_action(&action),
            check::format_action_result(&outcome)
        ));
        self.record_effect(node, &action, outcome.is_ok());
        if let (EngineAction::Start { container, .. }, Ok(_)) = (&action, &outcome)
            && self.nodes[node].engine.has_check(container)
        {
            let container = container.clone();
            self.after(200, 4_000, SimEvent::HealthCheck { node, container });
        }
        if let (EngineAction::Start { container, instance }, Ok(_)) = (&action, &outcome) {
            self.begin_job(node, *instance, container.clone());
            if self.nodes[node].engine.is_crashing(container) {
                self.after(50, 3_000, SimEvent::CrashOnStart { node, container: container.clone() });
            }
        }
        let touched = match (&action, &outcome) {
            (EngineAction::Create { .. }, Ok(ActionOutput::Created(id))) => Some(id.clone()),
            (EngineAction::Start { container, .. } | EngineAction::Stop { container, .. }, Ok(_)) => {
                Some(container.clone())
            }
            (EngineAction::Remove { container, .. }, Ok(_)) => Some(container.clone()),
            _ => None,
        };
        if let Some((instance, container)) = action.instance().zip(touched) {
            self.notify(node, instance, container);
        }
        self.after(0, 15, SimEvent::Answer { node, life, action, outcome });
    }

    fn record_effect(&mut self, node: usize, action: &EngineAction, has_succeeded: bool) {
        if let EngineAction::Create { assignment, .. } = action {
            let storage = storage_of(&assignment.service_name, &assignment.container);
            self.nodes[node].stored.extend(storage.map(str::to_owned));
        }
        if let Some(instance) = action.instance().filter(|_| !has_succeeded) {
            self.record_failure(instance);
        }
    }

    pub(super) fn answered(
        &mut self,
        node: usize,
        life: u64,
        action: EngineAction,
        outcome: Result<ActionOutput, RuntimeError>,
    ) {
        let Some(agent) = self.agent(node, life) else { return };
        let at = agent.draw();
        let glance = match (&action, &outcome) {
            (
                EngineAction::Start { instance, container } | EngineAction::Stop { instance, container, .. },
                Ok(_),
            ) => self.inspect_sim_container(node, life, *instance, container),
            _ => None,
        };
        let finished = Box::new(FinishedAction { action, at, outcome, look: None });
        self.after(0, 15, SimEvent::Finish { node, life, glance, finished });
    }

    pub(super) fn finished(
        &mut self,
        node: usize,
        life: u64,
        glance: Option<ContainerCheck>,
        finished: FinishedAction,
    ) {
        let now = self.node_time(node);
        let Some(agent) = self.agent(node, life) else { return };
        if let Some(glance) = glance {
            agent.core.observe_container(glance);
        }
        agent.core.finish(finished, now);
        self.turn(node, life);
    }

    /// Returns the current state of one container, or `None` if the engine does not respond.
    fn inspect_sim_container(
        &mut self,
        node: usize,
        life: u64,
        instance: InstanceId,
        container: &str,
    ) -> Option<ContainerCheck> {
        let at = self.agent(node, life)?.draw();
        let engine = &self.nodes[node].engine;
        let (container, found) = (container.to_owned(), engine.containers.get(container).cloned());
        (!engine.unavailable).then_some(ContainerCheck { at, instance, container, found })
    }

    pub(super) fn look_at(&mut self, node: usize, life: u64, instance: InstanceId, container: &str) {
        if let Some(glance) = self.inspect_sim_container(node, life, instance, container) {
            self.after(0, 15, SimEvent::Glanced { node, life, glance });
        }
    }

    pub(super) fn on_container_inspected(&mut self, node: usize, life: u64, glance: ContainerCheck) {
        let Some(agent) = self.agent(node, life) else { return };
        agent.core.observe_container(glance);
        self.turn(node, life);
    }

    /// Lists all containers, and retries after a short delay if the engine does not respond.
    pub(super) fn list(&mut self, node: usize, life: u64) {
        let Some(agent) = self.agent(node, life) else { return };
        let at = agent.draw();
        let engine = &self.nodes[node].engine;
        if engine.unavailable {
            return self.after(300, 700, SimEvent::List { node, life });
        }
        let look = ContainerList { at, only: None, containers: engine.list(None) };
        self.after(0, 15, SimEvent::Listed { node, life, look });
    }

    pub(super) fn listed(&mut self, node: usize, life: u64, look: ContainerList) {
        let Some(agent) = self.agent(node, life) else { return };
        agent.core.observe_containers(look);
        self.turn(node, life);
    }

    /// Lists the containers periodically, in case an event was lost.
    pub(super) fn relist(&mut self, node: usize, life: u64) {
        if self.agent(node, life).is_some() {
            self.list(node, life);
            self.after(RELIST, RELIST + 1, SimEvent::Relist { node, life });
        }
    }

    /// Sends an event about a change in the engine. Some events are lost.
    pub(super) fn notify(&mut self, node: usize, instance: InstanceId, container: String) {
        let life = self.nodes[node].life;
        if !self.is_stormy() || !self.dice.percent(2) {
            self.after(0, 40, SimEvent::LookAt { node, life, instance, container });
        }
    }

    /// Ends an outage of the engine. The event stream of the agent then reports `Reconnected`.
    pub(super) fn engine_returns(&mut self, node: usize) {
        let life = self.nodes[node].life;
        self.nodes[node].engine.unavailable = false;
        if let Some(agent) = self.agent(node, life) {
            agent.core.engine_is_back();
        }
        self.list(node, life);
    }

    pub(super) fn crash_on_start(&mut self, node: usize, container: &str) {
        let now = self.node_time(node);
        let engine = &mut self.nodes[node].engine;
        let running = engine.containers.get(container).filter(|each| each.status.is_running());
        let Some(instance) = running.map(|each| each.instance) else { return };
        engine.exit(container, 1, now);
        self.record_failure(instance);
        self.notify(node, instance, container.to_owned());
    }

    pub(super) fn check_health(&mut self, node: usize, container: &str) {
        let unhealthy = !self.calm && self.dice.percent(8);
        let health = if unhealthy {
            ContainerHealth::Unhealthy { output: "503".to_owned() }
        } else {
            ContainerHealth::Healthy
        };
        if unhealthy {
            self.unhealthy.insert(container.to_owned());
        }
        let engine = &mut self.nodes[node].engine;
        engine.check_health(container, health);
        let known = engine.containers.get(container);
        let running = known.filter(|each| matches!(each.status, ContainerStatus::Running { .. }));
        if let Some(instance) = running.map(|each| each.instance) {
            if unhealthy {
                self.record_failure(instance);
            }
            self.notify(node, instance, container.to_owned());
        }
    }

    #[must_use]
    pub(super) fn any_master(&mut self) -> usize {
        usize::try_from(self.dice.range(0..MASTERS)).unwrap_or(0)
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
