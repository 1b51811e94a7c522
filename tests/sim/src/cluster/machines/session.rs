//! Simulates the agent's side of its session: dialing, heartbeats, and the messages of the leader.

use skein_agent_core::UpdateOutcome;
use skein_common::{
    InstanceId,
    instance::{
        InstanceReport,
        assignment::{AssignmentContent, AssignmentUpdate},
    },
};

use super::node::{HEARTBEAT, OpenAgentStream};
use crate::cluster::{
    SimCluster, SimEvent,
    network::{Direction, SimMessage, StreamId},
};

const SILENCE: u64 = 3 * HEARTBEAT;
const CONNECT_LIMIT: u64 = 1_000;
/// The longest delay of an agent's first attempt after a session has ended.
const FIRST_DIAL: u64 = 100;

impl SimCluster {
    pub(in crate::cluster) fn dial(&mut self, node: usize, life: u64) {
        let Some(agent) = self.agent(node, life).filter(|agent| agent.stream.is_none()) else { return };
        let hint = agent.hint.take();
        let master = hint.unwrap_or_else(|| self.any_master());
        if self.is_master_silent(master, node) || self.has_silent_engine(node) {
            let next = (master + 1) % self.masters.len();
            self.agent(node, life).into_iter().for_each(|agent| agent.hint = Some(next));
            return self.after(CONNECT_LIMIT, CONNECT_LIMIT + 100, SimEvent::Dial { node, life });
        }
        let id = self.network.open(node, life, master);
        let (heard, incarnation) = (self.now, self.nodes[node].incarnation());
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
    pub(in crate::cluster) fn hang_up(&mut self, node: usize, life: u64) {
        self.reconnect_within(node, life, 1_500);
    }

    fn reconnect_within(&mut self, node: usize, life: u64, longest: u64) {
        let Some(open) = self.agent(node, life).and_then(|agent| agent.stream.take()) else { return };
        self.send(open.id, Direction::ToMaster, SimMessage::Closed);
        self.after(10, longest, SimEvent::Dial { node, life });
    }

    pub(in crate::cluster) fn beat(&mut self, node: usize, life: u64) {
        self.follow_hung_calls(node);
        let now = self.now;
        let Some(agent) = self.agent(node, life) else { return };
        let open = agent.stream.as_ref().map(|open| (open.id, open.welcomed, now - open.heard > SILENCE));
        let status = agent.machine.status();
        match open {
            // The model notices a silence up to one heartbeat late, so a long delay would outlast the leader's patience.
            Some((_, _, true)) => self.reconnect_within(node, life, FIRST_DIAL),
            Some((id, true, false)) => self.send(id, Direction::ToMaster, SimMessage::Heartbeat(status)),
            Some((_, false, false)) | None => {}
        }
        self.after(HEARTBEAT, HEARTBEAT + 1, SimEvent::Beat { node, life });
    }

    pub(in crate::cluster) fn agent_receives(&mut self, stream: StreamId, message: SimMessage) {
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
            SimMessage::Endpoints(..) if !open.welcomed => self.hang_up(node, life),
            SimMessage::Endpoints(update, log) => self.on_endpoints_received(node, life, stream, update, log),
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
                self.nodes[node].revision.has_new_assignments = true;
                self.record_accepted_term(node, term);
                self.turn(node, life);
            }
            UpdateOutcome::Known => {}
            UpdateOutcome::LowerTerm { .. } => self.hang_up(node, life),
            UpdateOutcome::Gap { .. } => self.send(stream, Direction::ToMaster, SimMessage::Resync),
        }
    }

    #[must_use]
    pub(in crate::cluster) fn any_master(&mut self) -> usize {
        self.dice.index(self.masters.len())
    }
}
