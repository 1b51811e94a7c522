//! Simulates a leader's epoch and its sessions with agents.
//!
//! See `leader` for its memory, `driver` for its controllers, `dispatch` for its messages and `raft` for the log.

use std::{collections::BTreeSet, time::Duration};

use skein_common::{NodeId, Timestamp, instance::InstanceReport, node::Liveness};
use skein_master_leader::{
    LeaderSettings,
    controller::Signal,
    dispatch::Trigger,
    epoch::LeaderEpoch,
    session::{PendingNews, SessionSync},
};
use skein_master_planner::liveness::LivenessConfig;
use skein_master_state::{
    AppliedCommand, Command, CommandKind,
    access::AccessCommand,
    command::{Actor, AgentInstanceReport},
};

use super::admission::is_admitted;
use crate::cluster::{
    ProposalOrigin, SimCluster, SimEvent,
    leader::{SimLeader, SimSession},
    network::{Direction, SimMessage, StreamId},
    sizing::has_moves,
};

const SILENCE: u64 = 6_000;
/// Agents report a machine that has been silent for this long.
const REPORTED_SILENCE: std::ops::Range<u64> = 2_500..10_000;
const TICK: u64 = 500;
const MOVES_EVERY: u64 = 10_000;

impl SimCluster {
    pub(in crate::cluster) fn master_time(&self, master: usize) -> Timestamp {
        self.wall(self.masters[master].skew)
    }

    pub(in crate::cluster) fn command(&self, master: usize, actor: Actor, kind: CommandKind) -> Command {
        Command { request: None, at: self.master_time(master), actor, kind }
    }

    pub(in crate::cluster) fn propose_as(
        &mut self,
        controller: &str,
        master: usize,
        epoch: LeaderEpoch,
        kind: CommandKind,
        origin: ProposalOrigin,
    ) {
        let command = self.command(master, Actor::Controller(controller.to_owned()), kind);
        self.propose(master, epoch, command, origin);
    }

    pub(in crate::cluster) fn leader(&mut self, master: usize, epoch: LeaderEpoch) -> Option<&mut SimLeader> {
        self.masters[master].leads.as_deref_mut().filter(|leader| leader.epoch == epoch)
    }

    /// Starts the epoch of a leader.
    pub(in crate::cluster) fn lead(&mut self, master: usize) {
        let (epoch, state) = (self.raft.epoch, self.raft.state.clone());
        let (time, lacks_periodic_pass) = (self.leader_time(master), self.dice.percent(50));
        let settings = LeaderSettings {
            liveness: LivenessConfig::default(),
            autoscale_every: LeaderSettings::AUTOSCALE_EVERY,
            full_pass_every: if lacks_periodic_pass {
                Duration::from_hours(24)
            } else {
                LeaderSettings::FULL_PASS_EVERY
            },
            scan_interval: |normal, _| normal,
        };
        let mut runners = settings.observing_controllers(&state, time);
        runners.extend(settings.deciding_controllers(&state, time));
        let late =
            state.nodes().filter(|node| node.liveness == Liveness::Unknown).map(|node| node.id).collect();
        let leader =
            SimLeader { epoch, since: self.now, state, late, lacks_periodic_pass, ..SimLeader::default() };
        self.masters[master].leads = Some(Box::new(leader));
        if self.raft.state.cluster_id().is_none() {
            let id = skein_common::ClusterId::from_random(self.dice.bits());
            let form =
                CommandKind::FormCluster { id, level: self.settings.level, routed: !self.settings.legacy };
            self.propose_as("bootstrap", master, epoch, form, ProposalOrigin::Unawaited);
        }
        if !self.settings.legacy && !self.raft.state.access().requires_tls {
            let secure = CommandKind::Access(AccessCommand::RequireTls);
            self.propose_as("bootstrap", master, epoch, secure, ProposalOrigin::Unawaited);
        }
        if self.settings.story {
            self.drive_volumes(master, epoch);
        }
        self.after(TICK, TICK + 1, SimEvent::Tick { master, epoch });
        self.dispatch(master, epoch, Trigger::NewTerm(None));
        self.start_controllers(master, epoch, runners);
    }

    pub(in crate::cluster) fn committed(&mut self, origin: ProposalOrigin, applied: AppliedCommand) {
        let Some(master) = self.raft.leader else { return };
        let (epoch, state) = (self.raft.epoch, self.raft.state.clone());
        if let Some(leader) = self.leader(master, epoch) {
            leader.state = state;
        }
        self.feed(master, epoch, &applied.changes);
        self.signal(master, epoch, Signal::Changes, Some(&applied.changes));
        self.signal(master, epoch, Signal::Commit, None);
        match origin {
            ProposalOrigin::Unawaited => {}
            ProposalOrigin::Controller { index } => self.controller_committed(master, epoch, index),
            ProposalOrigin::Volumes { call } => {
                self.transition_committed(master, epoch, call, applied.outcome.is_ok());
            }
            ProposalOrigin::Registration { stream } => {
                self.registered(master, epoch, stream, applied.outcome.is_ok());
            }
            ProposalOrigin::User { sequence } => self.user_answered(sequence, applied.outcome),
            ProposalOrigin::StorageHelper { call } => {
                _ = self.mirror.responses.insert(call, applied.outcome.is_ok());
            }
            ProposalOrigin::StackClient { version } => self.stack_client_answered(version, &applied),
        }
        self.close_removed_node_sessions(master, epoch);
    }

    pub(in crate::cluster) fn tick(&mut self, master: usize, epoch: LeaderEpoch) {
        let now = self.now;
        let Some(leader) = self.leader(master, epoch) else { return };
        let silent: Vec<_> =
            leader.sessions.values().filter(|s| now - s.heard > SILENCE).map(|s| s.stream).collect();
        silent.into_iter().for_each(|stream| self.end_session(master, stream));
        self.hear_witnesses(master);
        // Only these moves may depend on the planner's periodic pass.
        let time = self.master_time(master);
        let is_due = |leader: &&mut SimLeader| leader.lacks_periodic_pass && now % MOVES_EVERY < TICK;
        let state = self.leader(master, epoch).filter(is_due).map(|leader| &leader.state);
        if state.is_some_and(|state| state.settings().rebalance.is_none() && has_moves(state, time)) {
            self.signal(master, epoch, Signal::Changes, None);
        }
        self.after(TICK, TICK + 1, SimEvent::Tick { master, epoch });
    }

    /// Connected agents report the machines that have stopped responding to them.
    fn hear_witnesses(&mut self, master: usize) {
        let Some(leader) = self.masters[master].leads.as_deref_mut() else { return };
        let silent = self.nodes.iter().filter(|node| {
            node.silence.contains(&self.now) && REPORTED_SILENCE.contains(&(self.now - node.silence.start))
        });
        let silent: Vec<_> = silent.map(|node| node.id).collect();
        for witness in
            leader.sessions.keys().map(|node| &self.nodes[*node]).filter(|node| node.is_connected())
        {
            leader
                .contacts
                .get_mut()
                .witnesses
                .insert(witness.id, (silent.clone(), Duration::from_millis(self.now)));
        }
    }

    pub(in crate::cluster) fn master_receives(&mut self, stream: StreamId, message: SimMessage) {
        let Some((node, master)) = self.network.streams.get(&stream).map(|known| (known.node, known.master))
        else {
            return;
        };
        if !self.masters[master].up {
            // The connection is refused, unless the agent has just closed it itself.
            if !matches!(message, SimMessage::Closed) {
                self.send(stream, Direction::ToAgent, SimMessage::Closed);
            }
            return;
        }
        let Some(epoch) = self.masters[master].leads.as_ref().map(|leader| leader.epoch) else {
            let leader = self.raft.leader;
            if !matches!(message, SimMessage::Closed) {
                self.send(stream, Direction::ToAgent, SimMessage::Redirect { leader });
            }
            return;
        };
        match message {
            SimMessage::Hello { incarnation, term: obeyed, held } => {
                // The agent must not rely on this check, so it happens only sometimes.
                if obeyed > epoch.term && self.dice.percent(50) {
                    return self.send(stream, Direction::ToAgent, SimMessage::Closed);
                }
                self.register(master, epoch, stream, (incarnation, held));
            }
            SimMessage::Closed => self.forget_session(master, stream),
            SimMessage::Heartbeat(status) => {
                if self.in_session(master, node, stream) {
                    self.record_node_contact(master, node, true);
                    self.record_tunnel(master, epoch, node);
                    self.exchange_revisions(master, epoch, node);
                    let orders = self.exchange_status(master, epoch, node, status);
                    self.send(stream, Direction::ToAgent, SimMessage::HeartbeatAnswer(orders));
                }
            }
            SimMessage::Report(reports) => {
                if self.in_session(master, node, stream) {
                    self.record_node_contact(master, node, false);
                    self.collect(master, epoch, node, reports);
                }
            }
            SimMessage::Resync => _ = self.resync(master, epoch, node, stream),
            SimMessage::EndpointsApplied { generation, busy } => {
                if self.in_session(master, node, stream) {
                    self.record_node_contact(master, node, true);
                    self.on_endpoints_applied(master, node, generation, busy);
                }
            }
            SimMessage::Welcome { .. }
            | SimMessage::Redirect { .. }
            | SimMessage::HeartbeatAnswer(_)
            | SimMessage::Endpoints(..)
            | SimMessage::Assign(_) => {}
        }
    }

    fn in_session(&mut self, master: usize, node: usize, stream: StreamId) -> bool {
        let now = self.now;
        let session = self.masters[master].leads.as_mut().and_then(|leader| leader.sessions.get_mut(&node));
        let Some(session) = session.filter(|session| session.stream == stream) else { return false };
        session.heard = now;
        true
    }

    /// `is_current`: the node has nothing more to report now.
    fn record_node_contact(&mut self, master: usize, node: usize, is_current: bool) {
        let (id, now, time) = (self.nodes[node].id, self.now, self.master_time(master));
        let counts = !self.has_silent_engine(node);
        if let Some(leader) = self.masters[master].leads.as_mut().filter(|_| counts) {
            leader.heard.insert(id, now);
            leader.contacts.get_mut().heartbeats.insert(id, Duration::from_millis(now));
            leader.reports.get_mut().reported_until.extend(is_current.then_some((id, time)));
        }
    }

    fn register(
        &mut self,
        master: usize,
        epoch: LeaderEpoch,
        stream: StreamId,
        hello: (u64, Vec<InstanceReport>),
    ) {
        let Some(node) = self.network.streams.get(&stream).map(|known| known.node) else { return };
        let (incarnation, held) = hello;
        let (id, description) = (self.nodes[node].id, self.nodes[node].description.clone());
        let Some(leader) = self.leader(master, epoch) else { return };
        if !is_admitted(&leader.state, id) {
            self.admit(master, epoch, node);
            return self.send(stream, Direction::ToAgent, SimMessage::Closed);
        }
        leader.hellos.insert(stream, held);
        // An unchanged registration is not written to the log, so agents can connect even to a leader that cannot
        // commit.
        let known = leader.state.node(id).is_some_and(|node| {
            node.incarnation == incarnation
                && node.liveness == Liveness::Ready
                && node.description == *description
        });
        if !self.reset_restored_node(master, epoch, node, incarnation) && known {
            return self.registered(master, epoch, stream, true);
        }
        let kind = CommandKind::RegisterNode { id, description, incarnation, replaces: None };
        let command = self.command(master, Actor::Agent(id), kind);
        self.propose(master, epoch, command, ProposalOrigin::Registration { stream });
    }

    fn registered(&mut self, master: usize, epoch: LeaderEpoch, stream: StreamId, accepted: bool) {
        let now = self.now;
        let Some(node) = self.network.streams.get(&stream).map(|known| known.node) else { return };
        let (id, balances) = (self.nodes[node].id, self.nodes[node].description.balances);
        let digest = self.routing_digest(node);
        let Some(leader) = self.leader(master, epoch) else { return };
        let Some(held) = leader.hellos.remove(&stream) else { return };
        if !accepted {
            return self.send(stream, Direction::ToAgent, SimMessage::Closed);
        }
        self.record_node_contact(master, node, false);
        let Some(leader) = self.leader(master, epoch) else { return };
        let sync = SessionSync::new(id, epoch.term, digest.filter(|_| balances));
        let held = sync.with_removals(&leader.state, held);
        let session =
            SimSession { stream, sync, news: PendingNews::default(), busy: BTreeSet::new(), heard: now };
        let before = leader.sessions.insert(node, session);
        if let Some(before) = before.filter(|before| before.stream != stream) {
            self.send(before.stream, Direction::ToAgent, SimMessage::Closed);
        }
        self.record_tunnel(master, epoch, node);
        self.collect(master, epoch, node, held);
        self.send(stream, Direction::ToAgent, SimMessage::Welcome { term: epoch.term });
        self.send_session_updates(master, epoch, node, true);
    }

    fn resync(&mut self, master: usize, epoch: LeaderEpoch, node: usize, stream: StreamId) -> Option<()> {
        self.in_session(master, node, stream).then_some(())?;
        self.leader(master, epoch)?.sessions.get_mut(&node)?.sync.restart_routing();
        self.send_session_updates(master, epoch, node, true)
    }

    fn collect(&mut self, master: usize, epoch: LeaderEpoch, node: usize, reports: Vec<InstanceReport>) {
        let id = self.nodes[node].id;
        let Some(leader) = self.leader(master, epoch) else { return };
        let reports =
            reports.into_iter().map(|r| AgentInstanceReport { node: id, instance: r.instance, news: r.news });
        reports.for_each(|report| leader.reports.get_mut().push(&leader.state, report));
        self.signal(master, epoch, Signal::Reports, None);
    }

    /// Closes the sessions of nodes that were removed by force. Such a node must register again.
    fn close_removed_node_sessions(&mut self, master: usize, epoch: LeaderEpoch) {
        let ids: Vec<NodeId> = self.nodes.iter().map(|node| node.id).collect();
        let Some(leader) = self.leader(master, epoch) else { return };
        let is_member = |id| leader.state.node(id).is_some() && is_admitted(&leader.state, id);
        let unknown = leader.sessions.iter().filter(|(node, _)| !is_member(ids[**node]));
        let unknown: Vec<_> = unknown.map(|(_, session)| session.stream).collect();
        unknown.into_iter().for_each(|stream| self.end_session(master, stream));
    }

    fn end_session(&mut self, master: usize, stream: StreamId) {
        self.forget_session(master, stream);
        self.send(stream, Direction::ToAgent, SimMessage::Closed);
    }

    fn forget_session(&mut self, master: usize, stream: StreamId) {
        let ids: Vec<NodeId> = self.nodes.iter().map(|node| node.id).collect();
        if let Some(leader) = self.masters[master].leads.as_deref_mut() {
            let (sessions, drains) = (&mut leader.sessions, leader.books.drains.get_mut());
            sessions.retain(|node, session| {
                if session.stream == stream {
                    drains.balancer_disconnected(ids[*node]);
                    leader.reports.get_mut().reported_until.remove(&ids[*node]);
                }
                session.stream != stream
            });
            leader.hellos.remove(&stream);
        }
    }

    /// Closes all streams to this master, which its agents notice.
    pub(in crate::cluster) fn close_streams_of(&mut self, master: usize) {
        let streams: Vec<_> =
            self.network.streams.iter().filter(|(_, s)| s.master == master).map(|(id, _)| *id).collect();
        for stream in streams {
            self.send(stream, Direction::ToAgent, SimMessage::Closed);
        }
    }
}
