//! The cluster of a replay: one pool, whose machines boot within a minute.
//!
//! See `replay` in `master/leader` for its leader.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use skein_common::{
    ClusterId, NodeId, PoolId, Resources, ServiceId, Timestamp,
    instance::Slot,
    metric::usage::InstanceUsage,
    node::{NodeDescription, Platform},
    placement::constraint::POOL_LABEL,
    pool::{ExecProvider, MAX_POOL_NODES, NodeTemplate, PoolPhase, PoolSpec, ProviderSpec, VERIFIED_LABEL},
    service::{ContainerSpec, MOVABLE_LABEL, ServiceSpec},
};
use skein_master_leader::replay::{Replay, ReplayProvider};
use skein_master_planner::{
    node_pools::{Machine, MachineState, NodeOperation, ProviderCall, ProviderListing},
    orchestrator::dry_run::DryRun,
};
use skein_master_state::{ClusterState, CommandKind, FeatureLevel, command::Rejection};

const POOL: &str = "pool";

pub(super) struct ReplayedCluster {
    leader: Replay,
    /// In ascending order, which is the order of the input.
    services: Vec<ServiceId>,
    capacity: Resources,
    pub(super) machines: Machines,
    last_node: u64,
}

/// The names of the machines.
pub(super) struct Machines(pub(super) BTreeSet<String>);

impl ReplayProvider for Machines {
    fn list(&self, at: Timestamp) -> ProviderListing {
        let machine = |name: &String| Machine {
            provider_id: name.clone(),
            name: name.clone(),
            state: MachineState::Running,
        };
        ProviderListing { at, machines: self.0.iter().map(machine).collect(), ..Default::default() }
    }

    fn call(&mut self, call: &ProviderCall, run: &mut DryRun) -> Result<(), Rejection> {
        for record in &call.nodes {
            if call.verb == NodeOperation::Create {
                self.0.insert(record.name.clone());
            } else if self.0.remove(&record.name)
                && let Some(id) = record.node.filter(|id| run.state.node(*id).is_some())
            {
                run.command(CommandKind::DeleteNode { id, expected: None, force: true })?;
            }
        }
        Ok(())
    }
}

impl ReplayedCluster {
    /// Starts with one machine.
    pub(super) fn new(services: usize, capacity: Resources) -> Result<Self, Rejection> {
        let mut leader = Replay::new(&ClusterState::default(), Timestamp::default());
        let run = &mut leader.run;
        run.command(CommandKind::FormCluster {
            id: ClusterId::from_random(1),
            level: FeatureLevel::NEWEST,
            routed: false,
        })?;
        let [create, delete, list] = [(); 3].map(|()| vec![POOL.to_owned()]);
        let spec = PoolSpec {
            name: POOL.to_owned(),
            provider: ProviderSpec::Exec(ExecProvider { create, delete, list, ..ExecProvider::default() }),
            min: 1,
            max: MAX_POOL_NODES,
            template: NodeTemplate { capacity, ..NodeTemplate::default() },
            priority: 0,
            cost_milli: 0,
            exact_cost: None,
            package: None,
            limits: Default::default(),
            pace: Default::default(),
        };
        run.command(CommandKind::CreatePool { id: PoolId::from_random(1), spec: Arc::new(spec) })?;
        let services: Vec<_> = (1..=services as u64).map(ServiceId::from_random).collect();
        for id in services.iter().copied() {
            let mut spec = ServiceSpec::new(format!("s{id}"), ContainerSpec::new("replay"));
            spec.labels.insert(MOVABLE_LABEL.to_owned(), "true".to_owned());
            run.command(CommandKind::CreateService { id, spec: Arc::new(spec) })?;
        }
        let machines = Machines([format!("{POOL}-first")].into());
        let mut cluster = Self { leader, services, capacity, machines, last_node: 0 };
        cluster.boot_machines()?;
        cluster.leader.settle();
        Ok(cluster)
    }

    /// Sets the number of replicas of each service.
    pub(super) fn scale(
        &mut self,
        now: Timestamp,
        counts: impl Iterator<Item = u32>,
    ) -> Result<(), Rejection> {
        self.leader.run.pass_time(now);
        for (id, replicas) in self.services.iter().copied().zip(counts) {
            if self.leader.run.state.service(id).and_then(|service| service.spec.replicas()) != Some(replicas)
            {
                self.leader.run.command(CommandKind::ScaleService {
                    id,
                    expected: None,
                    replicas,
                    stops: false,
                })?;
                self.leader.settle();
            }
        }
        Ok(())
    }

    /// Simulates five minutes of constant usage. The minutes in which nothing is in progress are skipped.
    pub(super) fn run_step(
        &mut self,
        start: Timestamp,
        usage: &[Option<Resources>],
    ) -> Result<(), Rejection> {
        for minute in 0..5 {
            let now = start + Duration::from_mins(minute);
            self.leader.run.pass_time(now);
            self.leader.learn_sizes(&|one| {
                let Resources { cpu_millis, memory_bytes } =
                    usage[self.services.binary_search(&one.service).ok()?]?;
                Some(InstanceUsage { cpu_millis, memory_bytes, ..InstanceUsage::idle(one.id, now) })
            })?;
            // An overload needs two measurements.
            if minute == 0 {
                continue;
            }
            self.boot_machines()?;
            self.leader.scale_pools(&mut self.machines)?;
            let state = &self.leader.run.state;
            let is_changing = state.pools().any(|pool| pool.count(|phase| phase != PoolPhase::Joined) > 0);
            if !is_changing && state.overloaded_nodes().next().is_none() {
                break;
            }
        }
        Ok(())
    }

    fn boot_machines(&mut self) -> Result<(), Rejection> {
        for name in &self.machines.0 {
            if self.leader.run.state.node_by_name(name).is_some() {
                continue;
            }
            let description = Arc::new(NodeDescription {
                name: name.clone(),
                address: name.clone(),
                labels: [
                    (POOL_LABEL.to_owned(), POOL.to_owned()),
                    (VERIFIED_LABEL.to_owned(), "true".to_owned()),
                ]
                .into(),
                capacity: self.capacity,
                reserved: Resources::ZERO,
                platform: Platform::default(),
                agent_version: String::new(),
                runtime_version: String::new(),
                generic: Vec::new(),
                balances: false,
                pids: 0,
            });
            self.last_node += 1;
            let id = NodeId::from_random(self.last_node);
            self.leader.run.command(CommandKind::RegisterNode {
                id,
                description,
                incarnation: 1,
                replaces: None,
            })?;
        }
        Ok(())
    }

    /// The node of each replica, by the position of its service and its slot.
    pub(super) fn placements(&self) -> BTreeMap<(usize, u32), NodeId> {
        let live = self.leader.run.state.instances().filter(|one| one.is_live());
        live.filter_map(|one| {
            let Slot::Number(slot) = one.slot else { return None };
            Some(((self.services.binary_search(&one.service).ok()?, slot), one.node?))
        })
        .collect()
    }

    /// The learned size of each service, without the cap at the size of a machine.
    pub(super) fn sizes(&self) -> impl Iterator<Item = Option<Resources>> {
        self.services.iter().map(|id| Some(self.leader.run.state.sizing(*id)?.history.recommended))
    }
}
