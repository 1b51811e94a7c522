//! Publishes the node's instances to the rest of the agent.
//!
//! Invariant: level-triggered. A reader that has fallen behind compares what it last reported with the current state,
//! and reports the difference, so reports are never queued or lost. An instance that is no longer listed has been
//! cleaned up completely.
//!
//! See `session` for how reports are sent.

use std::{collections::BTreeMap, net::SocketAddrV4, sync::Arc};

use skein_agent_core::{HeldInstances, NodeState, reconcile::is_transient_change};
use skein_agent_network::HostPorts;
use skein_common::{
    InstanceId,
    instance::DesiredState,
    instance::{InstancePhase, ReportedStatus},
};
use tokio::sync::watch;

use crate::{network::local_containers::LocalContainers, usage::RunningContainer};

#[derive(Default)]
pub(super) struct InstancePublisher {
    pub(super) holdings: watch::Sender<HeldInstances>,
    pub(super) running: watch::Sender<Arc<[RunningContainer]>>,
    pub(super) addresses: watch::Sender<Arc<LocalContainers>>,
    /// Instances whose reports wait until this version of the checkpoint is on disk.
    held: BTreeMap<InstanceId, u64>,
    assigned: bool,
    pub(super) host_ports: watch::Sender<HostPorts>,
}

impl InstancePublisher {
    /// Publishes the addresses of running containers, whether or not the containers have been reported.
    pub(super) fn publish_addresses(&self, state: &NodeState) {
        let addresses = LocalContainers::of(state);
        self.addresses.send_if_modified(|known| std::mem::replace(known, Arc::new(addresses)) != *known);
    }

    /// Publishes the host-mode ports of routed instances. A stopping instance keeps a port until its container exits.
    pub(super) fn publish_host_ports(&self, state: &NodeState) {
        let mut ports = HostPorts::new();
        for assignment in state.assignments().iter() {
            let Some(address) = assignment.network.address() else { continue };
            let is_running = state.containers(assignment.instance).iter().any(|one| one.status.is_running());
            for port in &assignment.ports {
                let key = (port.protocol, port.host_port);
                if is_running || (assignment.desired == DesiredState::Run && !ports.contains_key(&key)) {
                    ports.insert(key, SocketAddrV4::new(address, port.container_port));
                }
            }
        }
        self.host_ports.send_if_modified(|known| std::mem::replace(known, ports) != *known);
    }

    pub(super) fn is_complete(&self) -> bool {
        self.holdings.borrow().complete
    }

    pub(super) fn complete(&self) {
        self.holdings.send_if_modified(|holdings| !std::mem::replace(&mut holdings.complete, true));
    }

    /// Holds back the terminations and new attempts among `changed` until `version` is on disk. Returns whether there
    /// are any. If the agent lost an attempt that the masters know about, it would run an earlier one, which the
    /// masters would consider terminated although it is running.
    pub(super) fn hold_back(&mut self, state: &NodeState, changed: &[InstanceId], version: u64) -> bool {
        let known = self.holdings.borrow();
        let waits = changed.iter().filter(|id| {
            let news = state.status_report(**id);
            is_end(news.as_ref()) || is_later_attempt(known.news.get(*id), news.as_ref())
        });
        let before = self.held.len();
        self.held.extend(waits.map(|id| (*id, version)));
        self.held.len() > before
    }

    /// Publishes what changed, and what was held back and is on disk now.
    pub(super) fn publish(&mut self, state: &NodeState, changed: &[InstanceId], durable: u64) {
        let released = self.held.extract_if(.., |_, version| *version <= durable);
        let mut due = Vec::from_iter(released.map(|(id, _)| id));
        due.extend(changed.iter().filter(|id| !self.held.contains_key(id)));
        let assigned = std::mem::take(&mut self.assigned);
        if due.is_empty() && !assigned {
            return;
        }
        let mut moved = false;
        self.holdings.send_if_modified(|holdings| {
            for id in &due {
                moved |= update(holdings, *id, state.status_report(*id));
            }
            moved
        });
        if moved || assigned {
            self.publish_running(state);
        }
    }

    /// Records that the assignments of running containers may have changed.
    pub(super) const fn assigned(&mut self) {
        self.assigned = true;
    }

    fn publish_running(&self, state: &NodeState) {
        let running: Arc<[RunningContainer]> = {
            let holdings = self.holdings.borrow();
            let containers = holdings.news.iter().filter_map(|(instance, news)| match news {
                ReportedStatus::Observed(observed) if observed.progress.phase.is_running() => {
                    Some(RunningContainer {
                        instance: *instance,
                        container: observed.container_id.clone(),
                        attempt: observed.progress.attempt,
                        oom_kills: state.oom_kills(*instance),
                        assignment: state.assignments().get(*instance).cloned(),
                    })
                }
                ReportedStatus::Observed(_) | ReportedStatus::Gone => None,
            });
            containers.collect()
        };
        self.running.send_if_modified(|known| std::mem::replace(known, running) != *known);
    }
}

/// Returns whether anything changed.
fn update(holdings: &mut HeldInstances, instance: InstanceId, news: Option<ReportedStatus>) -> bool {
    let before = holdings.news.get(&instance);
    if before == news.as_ref() {
        return false;
    }
    if !news.as_ref().is_some_and(|news| is_transient_change(before, news)) {
        holdings.urgent += 1;
    }
    match news {
        Some(news) => drop(holdings.news.insert(instance, news)),
        None => drop(holdings.news.remove(&instance)),
    }
    true
}

/// An instance that was never reported came from the checkpoint, or is in its first attempt.
fn is_later_attempt(told: Option<&ReportedStatus>, now: Option<&ReportedStatus>) -> bool {
    match (told, now) {
        (Some(ReportedStatus::Observed(told)), Some(ReportedStatus::Observed(now))) => {
            told.progress.attempt < now.progress.attempt
        }
        _ => false,
    }
}

fn is_end(news: Option<&ReportedStatus>) -> bool {
    let Some(ReportedStatus::Observed(observed)) = news else { return true };
    matches!(
        observed.progress.phase,
        InstancePhase::Stopped | InstancePhase::Failed | InstancePhase::Rejected
    )
}
