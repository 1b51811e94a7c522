//! Follows the changes of the state: writes the routing log, ends drains, and tells sessions what to look at.
//!
//! Invariant: the cost depends on the number of changes, not on the number of nodes. The dispatcher only wakes
//! sessions. A session derives its messages from the state, so a spurious or duplicate wake-up is harmless.

mod change_queue;
mod publisher;

use std::{iter, mem, sync::Arc, time::Duration};

use parking_lot::Mutex;
use skein_common::{InstanceId, NodeId, Revision, Timestamp, cluster::NetworkMode, instance::Instance};
use skein_master_state::{
    ClusterState, StateChange,
    assignment_sync::affected_instances,
    drain::{self, ConnectionDrains},
    endpoints::{EndpointBook, touched},
    networks::NetworkBook,
};

use self::{change_queue::ChangeQueue, publisher::RoutingPublisher};
use crate::{
    controller::LeaderTime,
    routing_log::{RoutingCodec, RoutingVersion},
};

/// Pause after waking sessions, per session. A message costs far more than an assignment in it, so during a burst in a
/// large cluster, changes accumulate and each agent receives many in one message.
const PAUSE_PER_SESSION: Duration = Duration::from_micros(250);
/// Waking thousands of sessions together would delay the API and the agents' heartbeats.
const SESSIONS_AT_ONCE: usize = 128;

/// What the dispatcher and the sessions share. Each part has its own lock, so that a slow pass blocks no session.
#[derive(Debug, Default)]
pub struct DispatchBooks<C: RoutingCodec> {
    pub(crate) endpoints: Mutex<EndpointBook>,
    pub network: Mutex<NetworkBook>,
    pub drains: Mutex<ConnectionDrains>,
    /// The latest version, and the revision up to which it has all changes; `None` during a recovery.
    pub(crate) routing: Mutex<Option<(Revision, Arc<RoutingVersion<C>>)>>,
}

/// Why a pass runs.
#[derive(Debug, Clone, Copy)]
pub enum Trigger<'a> {
    /// The first pass, before any session is admitted. It may have the state that the previous leader left.
    NewTerm(Option<&'a ClusterState>),
    /// The changes up to this revision. The state of the pass may be newer.
    Changes(Revision, &'a [&'a StateChange]),
    MissedChanges,
    /// A balancer has reported, or a drain times out.
    Drains,
    /// The network view has changed without a command, or the pause after an update has ended.
    Routing,
    /// The pause after waking sessions has ended.
    Assignments,
}

pub struct DispatchPass<'a, C: RoutingCodec> {
    pub state: &'a ClusterState,
    pub books: &'a DispatchBooks<C>,
    /// Pauses and drains count from the end of the work that precedes them.
    pub clock: &'a dyn Fn() -> LeaderTime,
}

/// What a session must compare with the messages that it has sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SessionNews {
    Instances(Vec<InstanceId>),
    /// No balancer uses the instance any more.
    Drained(InstanceId),
    /// The routing data, or the session's own node.
    Routing,
    Everything,
}

/// News for the session of one node; `None` = for all sessions.
pub type Notice = (Option<NodeId>, SessionNews);

/// Times are those of [`LeaderTime::elapsed`].
#[derive(Debug, Default)]
pub struct Dispatcher<C: RoutingCodec> {
    routing: RoutingPublisher<C>,
    /// When the next drain times out, allowing its instance to be stopped.
    release_at: Option<Duration>,
    /// A recovery is open, so agents have received nothing yet.
    recovers: bool,
    /// Changed assignments that wait for `paused_until`.
    changed: ChangeQueue,
    paused_until: Duration,
    notices: Vec<Notice>,
}

impl<C: RoutingCodec> Dispatcher<C> {
    pub fn pass(&mut self, trigger: Trigger<'_>, pass: &DispatchPass<'_, C>) -> Vec<Notice> {
        match trigger {
            Trigger::NewTerm(inherited) => {
                self.recovers = pass.state.recovery().is_some();
                // The log starts with what the agents already have. Writes that waited for the election come after it.
                if let Some(state) = inherited {
                    self.follow_network(state, pass.books);
                    pass.books.endpoints.lock().write_all(state);
                    self.publish_routing(pass);
                }
                self.read_whole_state(pass);
            }
            Trigger::Changes(revision, changes) => self.dispatch(revision, changes, pass),
            Trigger::MissedChanges => self.read_whole_state(pass),
            Trigger::Drains => self.release(pass),
            Trigger::Routing => {
                self.follow_network(pass.state, pass.books);
                self.publish_routing(pass);
            }
            Trigger::Assignments => self.notify_sessions(pass),
        }
        mem::take(&mut self.notices)
    }

    /// The next pass that follows from time alone.
    pub fn next_pass(&self) -> Option<(Duration, Trigger<'static>)> {
        let timers = [
            (self.release_at, Trigger::Drains),
            (self.is_routing_due().then_some(self.routing.paused_until), Trigger::Routing),
            ((!self.changed.is_empty()).then_some(self.paused_until), Trigger::Assignments),
        ];
        timers.into_iter().filter_map(|(at, trigger)| Some((at?, trigger))).min_by_key(|(at, _)| *at)
    }

    /// Whether [`Self::next_pass`] covers any further change of the network view.
    pub const fn is_routing_due(&self) -> bool {
        self.routing.is_due && !self.recovers
    }

    fn dispatch(&mut self, revision: Revision, changes: &[&StateChange], pass: &DispatchPass<'_, C>) {
        let (state, books) = (pass.state, pass.books);
        self.follow_network(state, books);
        let number = books.endpoints.lock().write(state, &touched(state, changes.iter().copied()));
        let now = (pass.clock)().now;
        for change in changes {
            match change {
                StateChange::Instance { instance, deleted: true } => books.drains.lock().forget(instance.id),
                StateChange::Instance { instance, .. } => {
                    state
                        .instance(instance.id)
                        .into_iter()
                        .for_each(|one| track_drain(pass, one, number, now));
                }
                StateChange::Node { node, deleted: false } => _ = self.routing.changed_nodes.insert(node.id),
                StateChange::Node { node, .. } => self.notices.push((Some(node.id), SessionNews::Routing)),
                _ => {}
            }
        }
        self.routing.revision = self.routing.revision.max(revision);
        self.publish_routing(pass);
        self.changed.extend(affected_instances(state, changes.iter().copied()));
        if self.paused_until <= (pass.clock)().elapsed {
            self.notify_sessions(pass);
        }
        if self.recovers && state.recovery().is_none() {
            self.read_whole_state(pass);
        }
        self.release(pass);
    }

    fn notify_sessions(&mut self, pass: &DispatchPass<'_, C>) {
        self.paused_until = (pass.clock)().elapsed;
        for (node, instances) in iter::from_fn(|| self.changed.pop()).take(SESSIONS_AT_ONCE) {
            self.notices.push((Some(node), SessionNews::Instances(instances)));
            self.paused_until += PAUSE_PER_SESSION;
        }
    }

    fn follow_network(&mut self, state: &ClusterState, books: &DispatchBooks<C>) {
        let network = books.network.lock().follow(state);
        if network.version() != self.routing.network.version()
            && state.network_mode() != NetworkMode::HostPorts
        {
            // A drain must also wait for the kernel path, which has no endpoints.
            books.endpoints.lock().request_confirmation();
        }
        self.routing.network = network;
    }

    /// A restored state lacks instances that are running, so nothing is published from it.
    fn publish_routing(&mut self, pass: &DispatchPass<'_, C>) {
        if !self.recovers {
            self.routing.publish(pass, &mut self.notices);
        }
    }

    fn read_whole_state(&mut self, pass: &DispatchPass<'_, C>) {
        let state = pass.state;
        self.follow_network(state, pass.books);
        let number = pass.books.endpoints.lock().write_all(state);
        self.recovers = state.recovery().is_some();
        (self.routing.revision, self.routing.paused_until) = (state.revision(), Duration::ZERO);
        self.publish_routing(pass);
        let now = (pass.clock)().now;
        state.instances().for_each(|instance| track_drain(pass, instance, number, now));
        self.release(pass);
        self.notices.push((None, SessionNews::Everything));
    }

    /// Lets agents stop instances that no balancer uses any more.
    fn release(&mut self, pass: &DispatchPass<'_, C>) {
        self.release_at = None;
        if !pass.books.drains.lock().is_waiting() {
            return;
        }
        let (LeaderTime { now, elapsed }, balancers) = ((pass.clock)(), drain::balancers(pass.state));
        let released = pass.books.drains.lock().release(now, balancers);
        self.release_at = released.next.map(|at| elapsed + at.since(now));
        let notice = |id| Some((Some(pass.state.instance(id)?.node?), SessionNews::Drained(id)));
        self.notices.extend(released.instances.into_iter().filter_map(notice));
    }
}

fn track_drain<C: RoutingCodec>(
    pass: &DispatchPass<'_, C>,
    instance: &Instance,
    number: u64,
    now: Timestamp,
) {
    pass.books.drains.lock().track_instance(instance, number, drain::limit(pass.state, instance), now);
}
