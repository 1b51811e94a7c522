//! Drives the leader's dispatcher and the updates of its sessions in virtual time.
//!
//! See `skein-master-leader` for the decisions, which are those of the master.

use std::{collections::BTreeSet, mem};

use skein_common::InstanceId;
use skein_master_leader::{
    dispatch::{DispatchPass, SessionNews, Trigger},
    epoch::LeaderEpoch,
};
use skein_master_state::StateChange;

use crate::{
    PlainRouting,
    cluster::{
        SimCluster, SimEvent,
        network::{Direction, SimMessage},
    },
};

impl SimCluster {
    /// Passes applied changes to the dispatcher after a short delay, as the real feed does.
    pub(in crate::cluster) fn feed(&mut self, master: usize, epoch: LeaderEpoch, changes: &[StateChange]) {
        let Some(leader) = self.leader(master, epoch) else { return };
        let is_first = leader.feed.is_empty();
        leader.feed.extend_from_slice(changes);
        if is_first && !changes.is_empty() {
            self.after(0, 20, SimEvent::Feed { master, epoch });
        }
    }

    pub(in crate::cluster) fn fed(&mut self, master: usize, epoch: LeaderEpoch) {
        let Some(leader) = self.leader(master, epoch) else { return };
        let (revision, changes) = (leader.state.revision(), mem::take(&mut leader.feed));
        self.dispatch(master, epoch, Trigger::Changes(revision, &Vec::from_iter(&changes)));
    }

    pub(in crate::cluster) fn dispatch_when_due(&mut self, master: usize, epoch: LeaderEpoch) -> Option<()> {
        let now = self.now;
        let leader = self.leader(master, epoch)?;
        leader.dispatch_at.take_if(|at| *at == now)?;
        let (_, trigger) = leader.dispatcher.next_pass()?;
        self.dispatch(master, epoch, trigger)
    }

    pub(in crate::cluster) fn dispatch(
        &mut self,
        master: usize,
        epoch: LeaderEpoch,
        trigger: Trigger<'_>,
    ) -> Option<()> {
        let (time, now) = (self.leader_time(master), self.now);
        let leader = self.leader(master, epoch)?;
        let (state, books) = (&leader.state, &leader.books);
        let notices = leader.dispatcher.pass(trigger, &DispatchPass { state, books, clock: &|| time });
        let next = leader
            .dispatcher
            .next_pass()
            .and_then(|(at, _)| u64::try_from(at.as_micros().div_ceil(1_000)).ok());
        let next = next.map(|at| at.max(now));
        if let Some(at) = next.filter(|_| mem::replace(&mut leader.dispatch_at, next) != next) {
            self.at(at, SimEvent::Dispatch { master, epoch });
        }
        let mut woken = BTreeSet::new();
        for (id, news) in notices {
            if let SessionNews::Drained(instance) = news {
                self.check_release(master, instance);
            }
            for (node, session) in &mut self.masters[master].leads.as_mut()?.sessions {
                if id.is_none_or(|id| id == self.nodes[*node].id) {
                    session.news.add(&news);
                    woken.insert(*node);
                }
            }
        }
        woken.into_iter().for_each(|node| self.after(0, 12, SimEvent::Tell { master, epoch, node }));
        Some(())
    }

    /// The session reads the current state, which may be newer than its news.
    pub(in crate::cluster) fn send_session_updates(
        &mut self,
        master: usize,
        epoch: LeaderEpoch,
        node: usize,
        is_full: bool,
    ) -> Option<()> {
        let leader = self.leader(master, epoch)?;
        let (state, books, session) = (&leader.state, &leader.books, leader.sessions.get_mut(&node)?);
        let assignments = if is_full {
            Some(session.sync.full_update(state, books))
        } else {
            session.sync.difference(state, books, mem::take(&mut session.news))
        };
        // The simulated clients use every service on every node.
        session.sync.record_traffic(books, state.services().map(|service| service.id));
        let (stream, routing) = (session.stream, session.sync.routing_update(state, books));
        if let Some((header, step)) = routing {
            let (network, endpoints) = PlainRouting::unpack(header, &step);
            self.send(
                stream,
                Direction::ToAgent,
                SimMessage::Endpoints(endpoints, (network, step.digest, step.shard_sums)),
            );
        }
        if let Some(update) = assignments {
            self.check_stops(master, &update);
            self.send(stream, Direction::ToAgent, SimMessage::Assign(update));
        }
        Some(())
    }

    /// Handles a balancer's report of the endpoints that it has applied.
    pub(in crate::cluster) fn on_endpoints_applied(
        &mut self,
        master: usize,
        node: usize,
        generation: u64,
        busy: BTreeSet<InstanceId>,
    ) -> Option<()> {
        let leader = self.masters[master].leads.as_deref_mut()?;
        let (epoch, session) = (leader.epoch, leader.sessions.get_mut(&node)?);
        session.busy = session.sync.confirm(&leader.books, generation, busy.clone()).then_some(busy)?;
        self.dispatch(master, epoch, Trigger::Drains)
    }
}
