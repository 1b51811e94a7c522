//! Checks what clients and operators see: whether services respond, and whether their status is true.

use std::{collections::BTreeMap, sync::Arc};

use skein_common::{
    ServiceId, instance::assignment::Assignment, routed::InstanceNetwork, service::ServiceSpec,
};
use skein_master_planner::orchestrator::readiness::readiness;
use skein_master_state::state::Service;

use super::{SimCluster, SimEvent, engine, node::SimNode, user::is_bad};
use crate::promise::Promise;

const PERIOD: u64 = 1_000;
/// Time after an outage in which agents reconnect and balancers catch up.
const RECOVERY: u64 = 20_000;
/// How long a new container may be unknown to a balancer: its first probe, and a few slow commits.
const UNREACHABLE_LIMIT: u64 = 15_000;
/// How long a status may lag: several times the timeout for heartbeats.
const STALE_LIMIT: u64 = 60_000;
const RECLAIMED_LIMIT: u64 = 120_000;

/// Since when each service has had a problem that is tolerated for a while.
pub type Symptoms = BTreeMap<(Promise, ServiceId), u64>;

impl SimCluster {
    pub(super) fn observe(&mut self) {
        self.after(PERIOD, PERIOD + 1, SimEvent::Observe);
        self.read_and_write();
        self.confirm_lost_machine();
        let before = std::mem::take(&mut self.symptoms);
        let services: Vec<_> =
            self.raft.state.services().filter(|one| one.owner.is_none()).cloned().collect();
        for service in services {
            for (promise, limit, symptom) in [
                (Promise::HealthyServicesAreReachable, UNREACHABLE_LIMIT, self.failed_request(&service)),
                (Promise::StatusIsTrue, STALE_LIMIT, self.false_status(&service)),
            ] {
                let Some(symptom) = symptom else { continue };
                let since = before.get(&(promise, service.id)).copied().unwrap_or(self.now);
                self.symptoms.insert((promise, service.id), since);
                if self.now - since >= limit {
                    self.violate(promise, format!("for {} s, {symptom}", limit / 1_000));
                }
            }
        }
        if let Some(node) = self.forgotten_machine().or_else(|| self.unrepaired_machine()) {
            let message = format!("the cluster still waits for {}", self.nodes[node].name);
            self.violate(Promise::LostMachinesAreReplaced, message);
        }
    }

    /// A machine that was destroyed long ago, but is still a node of the pool.
    fn forgotten_machine(&self) -> Option<usize> {
        self.nodes.iter().position(|node| {
            node.destroyed_at.is_some_and(|at| at + RECLAIMED_LIMIT <= self.now)
                && self.raft.state.node(node.id).is_some()
        })
    }

    /// Whether no outage can explain a problem.
    pub(super) fn is_undisturbed(&self) -> bool {
        self.disturbed_until + RECOVERY <= self.now
    }

    pub(super) fn processes_of(&self, service: ServiceId) -> impl Iterator<Item = &Assignment> {
        let all = self.nodes.iter().flat_map(|node| node.engine.processes());
        all.map(|(_, process)| process.as_ref()).filter(move |process| process.service == service)
    }

    fn failed_request(&self, service: &Service) -> Option<String> {
        let has_route =
            !service.spec.routes.is_empty() || self.raft.state.handovers_from(service.id).next().is_some();
        let is_healthy = |process: &&Assignment| {
            let live = self.raft.state.instance(process.instance).filter(|instance| instance.is_live());
            // A new route must not lead to a private port of an earlier version.
            let is_public = |spec: &Arc<ServiceSpec>| !has_route || !spec.routes.is_empty();
            !is_bad(&process.container.image)
                && live.and_then(|one| self.raft.state.spec_of(one)).is_some_and(is_public)
        };
        let healthy = self.processes_of(service.id).find(is_healthy).filter(|_| self.is_undisturbed())?;
        let mut entries = self.nodes.iter().filter(|node| node.description.balances && node.is_connected());
        let entry = entries.find(|node| !self.responds(node, service.id))?;
        let name = &service.spec.name;
        Some(format!(
            "requests to {name} fail on {}, although replica {} is healthy on port {}",
            entry.name,
            healthy.slot,
            engine::port(&healthy.container)
        ))
    }

    /// Sends a request through the node's balancer, which retries refused connections on other endpoints.
    fn responds(&self, entry: &SimNode, service: ServiceId) -> bool {
        let listens = |host: &str, port| {
            let address = host.parse().map(InstanceNetwork::Routed);
            self.processes_of(service)
                .any(|one| Ok(one.network) == address && engine::port(&one.container) == port)
        };
        let mut endpoints = entry.agent.iter().flat_map(|agent| agent.balancer.targets(service));
        endpoints.any(|endpoint| listens(&endpoint.host, endpoint.port))
    }

    fn false_status(&self, service: &Service) -> Option<String> {
        let (running, wanted) = (self.processes_of(service.id).count(), service.spec.replicas()? as usize);
        (running < wanted && !service.is_stopped() && readiness(&self.raft.state, service).obstacle.is_none())
            .then(|| {
                format!("{} is reported as ready with {running} of {wanted} containers", service.spec.name)
            })
    }
}
