//! Drives the leader's sizing and pool controllers, and a dry run of its planner, with agents and a provider that
//! never fail.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use skein_common::{
    ClusterId, NodeId, PoolId, Resources, ServiceId, Timestamp,
    instance::{Instance, Slot},
    metric::usage::InstanceUsage,
    node::{NodeDescription, Platform},
    placement::constraint::POOL_LABEL,
    pool::{ExecProvider, MAX_POOL_NODES, NodeTemplate, PoolPhase, PoolSpec, ProviderSpec, VERIFIED_LABEL},
    service::{ContainerSpec, ServiceSpec},
};
use skein_master_leader::{
    controller::{LeaderTime, Runner},
    effect::{Effect, Event},
    inputs::Inputs,
    pools, sizing,
};
use skein_master_planner::{
    disruption::MOVABLE_LABEL,
    node_pools::{Machine, MachineState, NodeFailures, NodeOperation, ProviderCall, ProviderListing},
    orchestrator::dry_run::DryRun,
};
use skein_master_state::{ClusterState, CommandKind, FeatureLevel, command::Rejection};

const POOL: &str = "pool";
const SIZING: usize = 0;
const POOLS: usize = 1;

pub(super) struct ReplayedCluster {
    run: DryRun,
    /// At [`SIZING`] and [`POOLS`].
    controllers: [Runner; 2],
    /// In ascending order, which is the order of the input.
    services: Vec<ServiceId>,
    capacity: Resources,
    pub(super) machines: BTreeSet<String>,
    last_id: Cell<u64>,
}

struct StepInputs<'a> {
    services: &'a [ServiceId],
    usage: &'a [Option<Resources>],
    now: Timestamp,
    last_id: &'a Cell<u64>,
}

impl Inputs for StepInputs<'_> {
    fn random(&self) -> u64 {
        self.last_id.update(|id| id + 1);
        self.last_id.get()
    }

    fn usage(&self, one: &Instance) -> Option<InstanceUsage> {
        let Resources { cpu_millis, memory_bytes } =
            self.usage[self.services.binary_search(&one.service).ok()?]?;
        Some(InstanceUsage { cpu_millis, memory_bytes, ..InstanceUsage::idle(one.id, self.now) })
    }
}

impl ReplayedCluster {
    /// Starts with one machine.
    pub(super) fn new(services: usize, capacity: Resources) -> Result<Self, Rejection> {
        let mut run = DryRun::new(&ClusterState::default(), Timestamp::default());
        run.upkeep = true;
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
        let mut cluster = Self {
            run,
            controllers: [
                sizing::runner(|normal, _| normal),
                pools::runner(Timestamp::default(), Duration::ZERO),
            ],
            services,
            capacity,
            machines: [format!("{POOL}-first")].into(),
            last_id: Cell::new(0),
        };
        cluster.boot_machines()?;
        cluster.run.settle();
        Ok(cluster)
    }

    /// Sets the number of replicas of each service.
    pub(super) fn scale(
        &mut self,
        now: Timestamp,
        counts: impl Iterator<Item = u32>,
    ) -> Result<(), Rejection> {
        self.run.pass_time(now);
        for (id, replicas) in self.services.iter().copied().zip(counts) {
            if self.run.state.service(id).and_then(|service| service.spec.replicas()) != Some(replicas) {
                self.run.command(CommandKind::ScaleService { id, expected: None, replicas, stops: false })?;
                self.run.settle();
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
            self.run.pass_time(now);
            self.drive(SIZING, now, usage)?;
            // An overload needs two measurements.
            if minute == 0 {
                continue;
            }
            self.boot_machines()?;
            self.run.settle();
            // In the skipped minutes, the leader would have listed the machines.
            let listing = self.listing(now);
            self.controllers[POOLS].send(listing);
            self.drive(POOLS, now, usage)?;
            let state = &self.run.state;
            let is_changing = state.pools().any(|pool| pool.count(|phase| phase != PoolPhase::Joined) > 0);
            if !is_changing && state.overloaded_nodes().next().is_none() {
                break;
            }
        }
        Ok(())
    }

    /// Runs a controller until it waits for a later time.
    fn drive(&mut self, index: usize, now: Timestamp, usage: &[Option<Resources>]) -> Result<(), Rejection> {
        let elapsed = now.since(Timestamp::default());
        while self.controllers[index].next_pass().is_some_and(|at| at <= elapsed) {
            let inputs = StepInputs { services: &self.services, usage, now, last_id: &self.last_id };
            let output = self.controllers[index].pass(&self.run.state, LeaderTime { now, elapsed }, &inputs);
            for effect in output.effects {
                let event = match effect {
                    Effect::List(_, at) => self.listing(at),
                    Effect::Call(provider, calls) => {
                        calls.into_iter().try_for_each(|call| self.call_provider(call))?;
                        Event::CallsFinished(provider.pool)
                    }
                    _ => continue,
                };
                self.controllers[index].send(event);
            }
            for kind in output.commands {
                self.run.command(kind)?;
                if index == POOLS {
                    self.run.settle();
                }
            }
            self.controllers[index].finish(true, Duration::ZERO, elapsed);
        }
        Ok(())
    }

    fn listing(&self, at: Timestamp) -> Event {
        let machine = |name: &String| Machine {
            provider_id: name.clone(),
            name: name.clone(),
            state: MachineState::Running,
        };
        let listing =
            ProviderListing { machines: self.machines.iter().map(machine).collect(), ..Default::default() };
        Event::Listed(PoolId::from_random(1), at, Ok(Box::new(listing)))
    }

    fn call_provider(&mut self, call: ProviderCall) -> Result<(), Rejection> {
        for record in &call.nodes {
            if call.verb == NodeOperation::Create {
                self.machines.insert(record.name.clone());
            } else if self.machines.remove(&record.name)
                && let Some(id) = record.node.filter(|id| self.run.state.node(*id).is_some())
            {
                self.run.command(CommandKind::DeleteNode { id, expected: None, force: true })?;
            }
        }
        self.controllers[POOLS].send(Event::Called(call, NodeFailures::new()));
        Ok(())
    }

    fn boot_machines(&mut self) -> Result<(), Rejection> {
        for name in &self.machines {
            if self.run.state.node_by_name(name).is_some() {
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
            self.last_id.update(|id| id + 1);
            let id = NodeId::from_random(self.last_id.get());
            self.run.command(CommandKind::RegisterNode {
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
        let live = self.run.state.instances().filter(|one| one.is_live());
        live.filter_map(|one| {
            let Slot::Number(slot) = one.slot else { return None };
            Some(((self.services.binary_search(&one.service).ok()?, slot), one.node?))
        })
        .collect()
    }

    /// The learned size of each service, without the cap at the size of a machine.
    pub(super) fn sizes(&self) -> impl Iterator<Item = Option<Resources>> {
        self.services.iter().map(|id| Some(self.run.state.sizing(*id)?.history.recommended))
    }
}
