//! Checks what clients and operators see: whether services respond, and whether their status is true.

use std::{collections::BTreeMap, sync::Arc};

use skein_agent_core::ContainerStatus;
use skein_common::{
    ServiceId,
    instance::{Instance, assignment::Assignment},
    routed::InstanceNetwork,
    service::ServiceSpec,
};
use skein_master_planner::orchestrator::readiness::readiness;
use skein_master_state::{state::Service, storage::volume_tasks::TaskStep};

use super::interruptions::is_singleton;
use crate::{
    cluster::{SimCluster, SimEvent, engine, machines::node::SimNode, user::is_bad},
    coverage::Excuse,
    promise::Promise,
};

const PERIOD: u64 = 1_000;
/// How long a new container may be unknown to a balancer: its first probe, and a few slow commits.
const STARTUP: u64 = 15_000;
/// How long a balancer may lag behind a change of a route.
const UNREACHABLE_LIMIT: u64 = 2_000;
/// How long a status may lag: several times the timeout for heartbeats.
const STALE_LIMIT: u64 = 60_000;
const PENDING_LIMIT: u64 = 30_000;
const RECLAIMED_LIMIT: u64 = 120_000;

/// Since when each service has had a problem that is tolerated for a while.
pub type Symptoms = BTreeMap<(Promise, ServiceId), u64>;

impl SimCluster {
    pub(in crate::cluster) fn observe(&mut self) {
        self.after(PERIOD, PERIOD + 1, SimEvent::Observe);
        self.read_and_write();
        self.delete_due_volumes();
        self.confirm_lost_machine();
        let has_quorum = self.has_quorum();
        if !has_quorum || self.now < self.outages.offline_until {
            self.outages.masters_out_at = self.now;
        }
        self.watch_dead_machines();
        self.record_measurements();
        let before = std::mem::take(&mut self.symptoms);
        let services: Vec<_> =
            self.raft.state.services().filter(|one| one.owner.is_none()).cloned().collect();
        for service in services {
            for (promise, limit, symptom) in [
                (Promise::HealthyServicesAreReachable, UNREACHABLE_LIMIT, self.failed_request(&service)),
                (Promise::StatusIsTrue, STALE_LIMIT, self.false_status(&service)),
                (Promise::InstancesArePlaced, PENDING_LIMIT, self.forgotten_instance(&service)),
            ] {
                let Some(symptom) = symptom else { continue };
                // Balancers need no master.
                let is_stuck = !has_quorum && promise != Promise::HealthyServicesAreReachable;
                if self.coverage.excuses(promise, is_stuck.then_some(Excuse::MastersOut)) {
                    continue;
                }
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
        let is_overdue = |at: u64| !self.is_within(at.max(self.outages.masters_out_at), RECLAIMED_LIMIT);
        (self.settings.nodes..self.nodes.len()).find(|node| {
            self.raft.state.node(self.nodes[*node].id).is_some()
                && self.nodes[*node].destroyed_at.is_some_and(is_overdue)
        })
    }

    pub(in crate::cluster) fn processes_of(&self, service: ServiceId) -> impl Iterator<Item = &Assignment> {
        let all = self.nodes.iter().flat_map(|node| node.engine.processes());
        all.map(|(_, process)| process.as_ref()).filter(move |process| process.service == service)
    }

    fn failed_request(&self, service: &Service) -> Option<String> {
        let is_removed = service.deleting && !self.raft.state.is_held_for_handover(service.id);
        service.spec.ports.first().filter(|_| !is_removed)?;
        let has_route =
            !service.spec.routes.is_empty() || self.raft.state.handovers_from(service.id).next().is_some();
        let is_healthy = |process: &Assignment| {
            let live = self.raft.state.instance(process.instance).filter(|instance| instance.is_live());
            // A new route must not lead to a private port of an earlier version.
            let is_public = |spec: &Arc<ServiceSpec>| !has_route || !spec.routes.is_empty();
            !is_bad(&process.container.image)
                && live.and_then(|one| self.raft.state.spec_of(one)).is_some_and(is_public)
        };
        let entries = self.machines().filter(|node| self.nodes[*node].description.balances);
        let entries: Vec<_> = entries.filter(|node| self.nodes[*node].agent.is_some()).collect();
        let mut containers = self.machines().flat_map(|host| {
            let own = self.nodes[host].engine.processes().filter(|(_, one)| one.service == service.id);
            own.filter(|(_, one)| is_healthy(one)).map(move |(id, process)| (host, id, process))
        });
        containers.find_map(|(host, id, process)| {
            let entry = entries.iter().find(|entry| {
                self.coverage.check(Promise::HealthyServicesAreReachable);
                !reaches(&self.nodes[**entry], process)
                    && !self
                        .coverage
                        .excuses(Promise::HealthyServicesAreReachable, self.excuse_for_gap(**entry, host, id))
            })?;
            Some(format!(
                "{} sends no requests to {}.{}, which is healthy on port {}",
                self.nodes[*entry].name,
                service.spec.name,
                process.slot,
                engine::port(&process.container)
            ))
        })
    }

    /// Why the balancer of `entry` may not know a container on `host`.
    pub(in crate::cluster) fn excuse_for_gap(
        &self,
        entry: usize,
        host: usize,
        container: &str,
    ) -> Option<Excuse> {
        if self.is_disturbed(entry) || self.is_disturbed(host) {
            return Some(Excuse::NodeOutage);
        }
        let status = &self.nodes[host].engine.containers.get(container)?.status;
        let ContainerStatus::Running { started_at, .. } = status else { return None };
        let age = self.node_time(host).unix_ms().saturating_sub(started_at.unix_ms());
        self.is_within(self.now.saturating_sub(age), STARTUP).then_some(Excuse::NewContainer)
    }

    /// An instance that waits for nothing but a node, although one has room.
    fn forgotten_instance(&self, service: &Service) -> Option<String> {
        let state = &self.raft.state;
        // A new replica would mount the volume that a restore is writing.
        let awaits_shared_volume = |one: &Instance| {
            let mut writing = state.volume_tasks().active().filter(|task| task.step == TaskStep::Writing);
            service.spec.has_local_volumes()
                && state.volumes().data_node(service.id, one.slot).is_none()
                && writing.any(|task| task.work.replica().is_some_and(|(id, _)| id == service.id))
        };
        let is_due = |one: &&Arc<Instance>| {
            let mut others = state.instances_of(service.id).filter(|other| {
                let is_predecessor =
                    other.slot == one.slot || is_singleton(&service.spec) && !other.is_live();
                is_predecessor && Some(other.id) != one.beside
            });
            one.node.is_none()
                && one.not_before <= self.wall(0)
                && (!service.is_waiting() || service.held_generation() == Some(one.generation))
                && state.volumes().stopped_for(service.id, one.slot).is_none()
                && !awaits_shared_volume(one)
                && others.all(|other| other.occupies().is_none() || other.lost)
        };
        let forgotten = state.instances_of(service.id).filter(is_due).find(|one| {
            self.coverage.check(Promise::InstancesArePlaced);
            !self.coverage.excuses(Promise::InstancesArePlaced, self.cause_of_pending(one))
        })?;
        Some(format!("{} is pending: {}", state.instance_name(forgotten), forgotten.explanation))
    }

    fn false_status(&self, service: &Service) -> Option<String> {
        (!engine::is_seed(&service.spec.container)).then_some(())?;
        let (running, wanted) = (self.processes_of(service.id).count(), service.spec.replicas()? as usize);
        if running < wanted {
            self.coverage.check(Promise::StatusIsTrue);
        }
        (running < wanted && !service.is_stopped() && readiness(&self.raft.state, service).obstacle.is_none())
            .then(|| {
                format!("{} is reported as ready with {running} of {wanted} containers", service.spec.name)
            })
    }
}

/// Whether the node's balancer has the address and the port on which the process listens.
fn reaches(entry: &SimNode, process: &Assignment) -> bool {
    let mut endpoints = entry.agent.iter().flat_map(|agent| agent.balancer.targets(process.service));
    endpoints.any(|endpoint| {
        endpoint.host.parse().map(InstanceNetwork::Routed) == Ok(process.network)
            && endpoint.port == engine::port(&process.container)
    })
}
