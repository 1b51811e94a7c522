//! Connection draining: an instance that should stop may be stopped once no balancer sends it requests.
//!
//! Invariant: the wait is bounded. An unresponsive balancer delays the stop by at most [`SILENT_LIMIT`], and a request
//! in flight by at most its service's drain timeout. None of this is replicated; a new leader queries the balancers
//! again.
//!
//! See `sessions` in the `master` crate for the messages to balancers and agents.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use imbl::{OrdSet, ordset::DiffItem};
use skein_common::{
    InstanceId, NodeId, Timestamp,
    instance::{DesiredState, Instance, InstancePhase},
    node::Availability,
};

use crate::{ClusterState, storage::volume_backups::StopCause};

/// How long to wait for a balancer that does not confirm the new endpoints.
pub const SILENT_LIMIT: Duration = Duration::from_secs(5);

/// The default drain timeout while data moves. All its users are down until the last one has stopped, so a blocking read
/// from a queue would prolong their outage. Requests still have the stop's grace period.
const MOVE_LIMIT: Duration = Duration::from_secs(1);

/// Whether balancers may still send requests to an instance that should stop.
#[must_use]
pub fn is_leaving(instance: &Instance) -> bool {
    let should_stop = match instance.observed.progress.phase {
        InstancePhase::Ready => instance.desired > DesiredState::Run,
        // Its agent reports this when the machine shuts down.
        InstancePhase::Draining => true,
        _ => false,
    };
    should_stop && instance.has_ports() && !instance.lost
}

/// Maximum time for the requests of the instance to finish.
#[must_use]
pub fn limit(state: &ClusterState, instance: &Instance) -> Duration {
    // The current policy applies. Requests to a deleted service are not waited for.
    let Some(service) = state.service(instance.service) else { return Duration::ZERO };
    let (timeouts, volumes) = (&service.spec.balance.timeouts, state.volumes());
    let is_drained = instance
        .node
        .and_then(|id| state.node(id))
        .is_some_and(|node| node.availability == Availability::Drained);
    let data_moves = matches!(volumes.stopped_for(service.id, instance.slot), Some(StopCause::Move { .. }))
        || (is_drained && volumes.mirror_of(&service.spec).is_some());
    if data_moves && timeouts.skips_idle_connections() { MOVE_LIMIT } else { timeouts.drain }
}

/// The nodes whose balancers must confirm that they no longer use an instance.
#[must_use]
pub const fn balancers(state: &ClusterState) -> &OrdSet<NodeId> {
    &state.index.balancers
}

/// The instances that are being drained, and what the balancers have confirmed.
#[derive(Debug, Default)]
pub struct ConnectionDrains {
    leaving: BTreeMap<InstanceId, DrainingInstance>,
    balancers: BTreeMap<NodeId, BalancerProgress>,
    /// The [`balancers`] at the last release. The following sets index their progress.
    awaited: OrdSet<NodeId>,
    /// `None` sorts first, and stands for a balancer that has confirmed nothing.
    confirmed: BTreeSet<(Option<u64>, NodeId)>,
    busy: BTreeSet<(InstanceId, NodeId)>,
}

#[derive(Debug)]
struct DrainingInstance {
    /// The first entry of the endpoint book in which the instance is not an endpoint.
    number: u64,
    since: Timestamp,
    limit: Duration,
    is_released: bool,
}

#[derive(Debug, Clone)]
struct BalancerProgress {
    /// The latest entry of the endpoint book that the balancer uses.
    number: u64,
    /// Instances that are no longer endpoints, but still have requests in flight from this balancer.
    busy: BTreeSet<InstanceId>,
}

/// The result of [`ConnectionDrains::release`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DrainedInstances {
    pub instances: Vec<InstanceId>,
    /// The next time at which a wait times out, unless a balancer reports first.
    pub next: Option<Timestamp>,
}

impl ConnectionDrains {
    /// Records the current state of an instance. `number` is the entry of the endpoint book with this state, `limit`
    /// the maximum time for its requests.
    pub fn track_instance(&mut self, instance: &Instance, number: u64, limit: Duration, now: Timestamp) {
        if is_leaving(instance) {
            let leaving = DrainingInstance { number, since: now, limit, is_released: false };
            self.leaving.entry(instance.id).or_insert(leaving);
        } else {
            self.leaving.remove(&instance.id);
        }
    }

    /// The instance was deleted.
    pub fn forget(&mut self, instance: InstanceId) {
        self.leaving.remove(&instance);
    }

    /// The balancer of this node uses the entry `number` of the endpoint book and still has requests in flight to the
    /// instances in `busy`.
    pub fn record_confirmation(&mut self, node: NodeId, number: u64, busy: BTreeSet<InstanceId>) {
        self.set_progress(node, Some(BalancerProgress { number, busy }));
    }

    /// The balancer's session has closed. The balancer must confirm again after it reconnects.
    pub fn balancer_disconnected(&mut self, node: NodeId) {
        self.set_progress(node, None);
    }

    fn set_progress(&mut self, node: NodeId, progress: Option<BalancerProgress>) {
        let before = self.balancers.remove(&node);
        self.confirmed.remove(&(before.as_ref().map(|before| before.number), node));
        before.iter().flat_map(|before| &before.busy).for_each(|one| _ = self.busy.remove(&(*one, node)));
        if self.awaited.contains(&node) {
            self.confirmed.insert((progress.as_ref().map(|progress| progress.number), node));
            self.busy.extend(progress.iter().flat_map(|progress| &progress.busy).map(|one| (*one, node)));
        }
        self.balancers.extend(progress.map(|progress| (node, progress)));
    }

    /// Whether the agent may be instructed to stop the instance.
    #[must_use]
    pub fn may_stop(&self, instance: &Instance) -> bool {
        !is_leaving(instance) || self.leaving.get(&instance.id).is_some_and(|leaving| leaving.is_released)
    }

    /// Whether any instance is still waiting for balancers.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.leaving.values().any(|leaving| !leaving.is_released)
    }

    /// Releases the instances that no balancer uses any more. `nodes` are the nodes with a balancer that are not down.
    pub fn release(&mut self, now: Timestamp, nodes: &OrdSet<NodeId>) -> DrainedInstances {
        let mut released = DrainedInstances::default();
        let before = std::mem::replace(&mut self.awaited, nodes.clone());
        for DiffItem::Add(node) | DiffItem::Remove(node) in before.diff(nodes) {
            self.set_progress(*node, self.balancers.get(node).cloned());
        }
        let slowest = self.confirmed.first().map(|(number, _)| *number);
        for (instance, leaving) in self.leaving.iter_mut().filter(|(_, leaving)| !leaving.is_released) {
            let is_unheard = slowest.is_some_and(|confirmed| confirmed < Some(leaving.number));
            let next = self.busy.range((*instance, NodeId::from_random(0))..).next();
            match wait(leaving, is_unheard, next.is_some_and(|(busy, _)| busy == instance), now) {
                None => {
                    leaving.is_released = true;
                    released.instances.push(*instance);
                }
                Some(until) => {
                    released.next = Some(released.next.map_or(until, |next: Timestamp| next.min(until)));
                }
            }
        }
        released
    }
}

/// The latest time until which the instance must wait; `None` = it can be stopped.
fn wait(leaving: &DrainingInstance, is_unheard: bool, is_busy: bool, now: Timestamp) -> Option<Timestamp> {
    let limits = [(is_unheard, SILENT_LIMIT), (is_busy, leaving.limit)];
    let until = limits.iter().filter(|(is_so, _)| *is_so).map(|(_, limit)| leaving.since + *limit).max();
    until.filter(|until| *until > now)
}

#[cfg(test)]
mod tests {
    use skein_common::service::PortPublishing;

    use super::*;
    use crate::{
        CommandKind,
        storage::volume_backups::{VolumeChange, VolumeCommand},
        testing::{Cluster, publishing, replicated},
    };

    const LIMIT: Duration = Duration::from_secs(30);

    fn at(seconds: u64) -> Timestamp {
        Timestamp::from_unix_ms(1_000_000 + seconds * 1_000)
    }

    fn leaving() -> (Instance, [NodeId; 2]) {
        let mut cluster = Cluster::new(2);
        let web =
            cluster.create(publishing(replicated("web", 1), 80, PortPublishing::Ingress { port: Some(80) }));
        cluster.settle();
        let nodes = [cluster.node("n1"), cluster.node("n2")];
        let mut instance = (*cluster.live(web)[0]).clone();
        assert!(ConnectionDrains::default().may_stop(&instance), "nobody holds back what is to run");
        instance.desired = DesiredState::Stop;
        (instance, nodes)
    }

    #[test]
    fn instance_stops_once_all_balancers_have_drained_it() {
        let (instance, nodes) = leaving();
        let mut drains = ConnectionDrains::default();
        assert!(!drains.may_stop(&instance), "also when nobody has looked at it yet");
        drains.record_confirmation(nodes[0], 6, BTreeSet::new());
        drains.track_instance(&instance, 7, LIMIT, at(0));
        let held = |next| DrainedInstances { instances: Vec::new(), next: Some(at(next)) };
        assert_eq!(drains.release(at(0), &nodes[..].into()), held(5), "none has heard of it");
        drains.record_confirmation(nodes[0], 7, BTreeSet::new());
        assert_eq!(drains.release(at(1), &nodes[..].into()), held(5), "one has not");
        drains.record_confirmation(nodes[1], 8, BTreeSet::from([instance.id]));
        assert_eq!(drains.release(at(1), &nodes[..].into()), held(30), "one still answers");
        assert!(!drains.may_stop(&instance));
        drains.record_confirmation(nodes[1], 8, BTreeSet::new());
        let released = DrainedInstances { instances: vec![instance.id], next: None };
        assert_eq!(drains.release(at(1), &nodes[..].into()), released);
        assert!(drains.may_stop(&instance));
        drains.track_instance(&instance, 9, LIMIT, at(2));
        assert_eq!(drains.release(at(2), &nodes[..].into()), DrainedInstances::default(), "once is enough");
        assert!(drains.may_stop(&instance));
    }

    /// Each case: what the balancer has confirmed, whether it has requests in flight to the instance, and after how
    /// long the instance is stopped in any case.
    #[test]
    fn every_drain_wait_times_out() {
        let (instance, nodes) = leaving();
        for (confirmed, is_busy, until) in
            [(None, false, 5), (Some(6), false, 5), (Some(6), true, 30), (Some(7), true, 30)]
        {
            let mut drains = ConnectionDrains::default();
            if let Some(number) = confirmed {
                let busy = is_busy.then_some(instance.id);
                drains.record_confirmation(nodes[0], number, busy.into_iter().collect());
            }
            drains.track_instance(&instance, 7, LIMIT, at(0));
            let case = format!("{confirmed:?}, busy: {is_busy}");
            assert_eq!(drains.release(at(until - 1), &nodes[..1].into()).instances, [], "{case}");
            assert_eq!(drains.release(at(until), &nodes[..1].into()).instances, [instance.id], "{case}");
        }
        let mut drains = ConnectionDrains::default();
        drains.track_instance(&instance, 7, LIMIT, at(0));
        assert_eq!(
            drains.release(at(0), &OrdSet::new()).instances,
            [instance.id],
            "without balancers at once"
        );
    }

    #[test]
    fn a_move_waits_for_open_connections_only_if_the_service_sets_a_timeout() {
        for (timeout, expected) in [(None, MOVE_LIMIT), (Some(LIMIT), LIMIT)] {
            let (mut cluster, mut spec) = (Cluster::new(2), replicated("queue", 1));
            timeout.into_iter().for_each(|timeout| spec.balance.timeouts.set_drain(timeout));
            let service = cluster.create(spec);
            cluster.settle();
            let instance = cluster.live(service)[0].clone();
            assert!(limit(&cluster.state, &instance) > MOVE_LIMIT);
            let change = VolumeChange::Stop { cause: StopCause::Move { node: cluster.node("n2") } };
            cluster.accept(CommandKind::Volumes(VolumeCommand { service, slot: instance.slot, change }));
            assert_eq!(limit(&cluster.state, &instance), expected);
        }
    }

    #[test]
    fn reconnected_balancer_must_confirm_again() {
        let (instance, nodes) = leaving();
        let mut drains = ConnectionDrains::default();
        drains.record_confirmation(nodes[0], 9, BTreeSet::new());
        drains.balancer_disconnected(nodes[0]);
        drains.track_instance(&instance, 7, LIMIT, at(0));
        assert_eq!(drains.release(at(0), &nodes[..1].into()).instances, []);
        drains.record_confirmation(nodes[0], 9, BTreeSet::new());
        assert_eq!(drains.release(at(0), &nodes[..1].into()).instances, [instance.id]);
    }

    #[test]
    fn a_balancer_that_goes_down_holds_nothing_back() {
        let (instance, nodes) = leaving();
        let mut drains = ConnectionDrains::default();
        drains.track_instance(&instance, 7, LIMIT, at(0));
        drains.record_confirmation(nodes[0], 7, BTreeSet::new());
        drains.record_confirmation(nodes[1], 6, BTreeSet::from([instance.id]));
        assert_eq!(drains.release(at(0), &nodes[..].into()).next, Some(at(30)));
        assert_eq!(drains.release(at(0), &nodes[..1].into()).instances, [instance.id]);
    }

    #[test]
    fn terminated_instances_are_no_longer_tracked() {
        let (mut instance, nodes) = leaving();
        let mut drains = ConnectionDrains::default();
        drains.track_instance(&instance, 7, LIMIT, at(0));
        instance.observed.progress.phase = InstancePhase::Stopped;
        drains.track_instance(&instance, 7, LIMIT, at(0));
        assert!(drains.may_stop(&instance));
        assert_eq!(drains.release(at(99), &nodes[..].into()), DrainedInstances::default());
    }
}
