//! Simulates adding or removing nodes by running the real planner on a copy of the state.
//!
//! Invariant: placement is never estimated. Agents do nothing in a trial, so no instance exits and no job completes.
//! The only result is which instances have a node.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use skein_common::{
    InstanceId, NodeId, Resources, Timestamp,
    cluster::NetworkMode,
    instance::{DesiredState, Slot},
    node::{Availability, NodeDescription, Platform},
    placement::constraint::POOL_LABEL,
    pool::{NodeTemplate, Pool},
    routed::{NetworkStatus, TUNNEL_PORT, TunnelKey},
};
use skein_master_state::{command::CommandKind, networks::NetworkCommand, state::ClusterState};

use super::{PoolFacts, booting};
use crate::orchestrator::{dry_run::DryRun, stranded_by_load};

/// How long a new node may take to set up its network, and how long a fault must last.
pub(super) const SETTLE_TIME: Duration = Duration::from_secs(60);
/// Predictions this far in the past are ignored: the demand was either met or never arrived.
const LATE: Duration = Duration::from_secs(60);
/// Plans have a size limit, so placing everything may take several passes.
const MAX_PASSES: usize = 16;

#[derive(Debug, Clone)]
pub(super) struct PlacementTrial {
    pub(super) dry_run: DryRun,
    joined: u64,
}

impl PlacementTrial {
    /// Starts from a copy of the current state.
    pub(super) fn new(state: &ClusterState, now: Timestamp) -> Self {
        Self { dry_run: DryRun::new(state, now), joined: 0 }
    }

    /// Adds the machines that are being provisioned.
    pub(super) fn add_provisioning_nodes(&mut self, facts: PoolFacts<'_>) {
        let PoolFacts { state, now, .. } = facts;
        // A node reports its network just after it has joined.
        let new = state.nodes().filter(|node| now.since(node.created_at) < SETTLE_TIME);
        for node in new.filter(|node| node.network.status.is_none() && node.label(POOL_LABEL).is_some()) {
            self.start_tunnel(node.id, node.incarnation);
        }
        for pool in state.pools() {
            let coming = u32::try_from(booting(pool, now).count()).unwrap_or(u32::MAX);
            if let Some(template) = template(facts, pool).filter(|_| coming > 0) {
                self.join(pool, &template, coming);
            }
        }
    }

    /// Adds `count` nodes based on the template, and returns their ids.
    pub(super) fn join(&mut self, pool: &Pool, template: &NodeTemplate, count: u32) -> Vec<NodeId> {
        (0..count).filter_map(|_| self.join_one(pool, template)).collect()
    }

    fn join_one(&mut self, pool: &Pool, template: &NodeTemplate) -> Option<NodeId> {
        self.joined += 1;
        let name = format!("{}~{}", pool.spec.name, self.joined);
        let mut labels = template.labels.clone();
        labels.insert(POOL_LABEL.to_owned(), pool.spec.name.clone());
        let or =
            |text: &str, default: &str| if text.is_empty() { default.to_owned() } else { text.to_owned() };
        // Otherwise, a cluster of Arm machines would not grow for its own images.
        let all: Vec<_> = self.dry_run.state.nodes().map(|node| &node.description.platform.arch).collect();
        let common = all.first().filter(|first| all.iter().all(|other| other == *first));
        let arch = or(&template.platform.arch, &or(common.map_or("", |one| one.as_str()), "amd64"));
        let description = NodeDescription {
            address: name.clone(),
            name,
            labels,
            capacity: template.capacity,
            reserved: template.reserved,
            platform: Platform { os: or(&template.platform.os, "linux"), arch },
            agent_version: String::new(),
            runtime_version: String::new(),
            generic: template.generic.clone(),
            balances: false,
            pids: 0,
        };
        // Real ids are random, so the highest ones are free.
        let id = NodeId::from_random(u64::MAX - self.joined);
        let description = Arc::new(description);
        let kind = CommandKind::RegisterNode { id, description, incarnation: 1, replaces: None };
        self.dry_run.command(kind).ok()?;
        self.start_tunnel(id, 1);
        Some(id)
    }

    /// Reports a working network for the node, as its agent will.
    fn start_tunnel(&mut self, node: NodeId, incarnation: u64) {
        if self.dry_run.state.network_mode() == NetworkMode::HostPorts {
            return;
        }
        let key = TunnelKey(std::array::from_fn(|index| node.get().to_le_bytes()[index % 8]));
        let status = Some(NetworkStatus {
            key,
            port: TUNNEL_PORT,
            behind_nat: false,
            mtu: u16::MAX,
            error: String::new(),
            ipv6: false,
        });
        let _ =
            self.dry_run.command(CommandKind::Network(NetworkCommand::Report { node, incarnation, status }));
    }

    /// Removes the node as if it had never existed. As in a pool's drain, its replicas wait for measured memory.
    pub(super) fn leave(&mut self, node: NodeId) {
        let before = self.dry_run.state.clone();
        let _ = self.dry_run.command(CommandKind::DeleteNode { id: node, expected: None, force: true });
        self.dry_run.state.forget_losses_since(&before);
    }

    pub(super) fn activate(&mut self, id: NodeId) {
        let availability = Some(Availability::Active);
        let kind =
            CommandKind::UpdateNode { id, expected: None, availability, labels: None, drain_within: None };
        let _ = self.dry_run.command(kind);
    }

    /// Scales the services to the replicas that they will need by the time a node requested now would be ready. Their
    /// forecasts use that horizon.
    pub(super) fn add_predicted_replicas(&mut self, state: &ClusterState, now: Timestamp) {
        for service in state.services().filter(|service| service.is_active()) {
            let need = service.autoscale.as_ref().and_then(|scaling| scaling.foreseen.as_ref());
            let Some(need) = need.filter(|need| now.since(need.at) < LATE) else { continue };
            let (id, replicas) = (service.id, need.replicas);
            if service.spec.replicas().is_some_and(|current| replicas > current) {
                _ = self.dry_run.command(CommandKind::ScaleService {
                    id,
                    expected: None,
                    replicas,
                    stops: false,
                });
            }
        }
    }

    /// Places every instance that fits somewhere.
    pub(super) fn place(&mut self) {
        for _ in 0..MAX_PASSES {
            let plan = self.dry_run.pass().plan;
            if plan.place.is_empty() && plan.create.is_empty() {
                return;
            }
        }
    }

    /// Desired instances without a node, or on an overloaded one that they cannot leave. Instances of global services
    /// do not count, because each needs one specific node.
    pub(super) fn unplaced(&self) -> BTreeSet<InstanceId> {
        let pending = self.dry_run.state.pending();
        let pending = pending.filter(|i| i.desired == DesiredState::Run && !matches!(i.slot, Slot::Node(_)));
        pending.map(|instance| instance.id).chain(stranded_by_load(&self.dry_run.state)).collect()
    }

    /// Reserved share of the scarcer resource on these nodes, in thousandths.
    pub(super) fn filled_permille(&self, nodes: &[NodeId]) -> u64 {
        let state = &self.dry_run.state;
        let (mut cpu, mut memory) = ((0_u128, 0_u128), (0_u128, 0_u128));
        for node in nodes.iter().filter_map(|id| state.node(*id)) {
            let (there, used) = (node.allocatable(), state.reserved(node.id));
            cpu = (cpu.0 + u128::from(used.cpu_millis), cpu.1 + u128::from(there.cpu_millis));
            memory = (memory.0 + u128::from(used.memory_bytes), memory.1 + u128::from(there.memory_bytes));
        }
        let share = |(used, there): (u128, u128)| (used * 1_000).checked_div(there).unwrap_or(0);
        u64::try_from(share(cpu).max(share(memory))).unwrap_or(u64::MAX)
    }

    /// Whether at least this share of each resource of the active nodes is free.
    pub(super) fn has_headroom(&self, percent: u32) -> bool {
        let state = &self.dry_run.state;
        let active = state.nodes().filter(|node| node.takes_instances());
        let nodes: Vec<NodeId> = active.map(|node| node.id).collect();
        self.filled_permille(&nodes) <= u64::from(100_u32.saturating_sub(percent)) * 10
    }
}

/// Properties of the pool's future nodes.
pub(super) fn template(facts: PoolFacts<'_>, pool: &Pool) -> Option<NodeTemplate> {
    let declared = declared_template(facts, pool);
    let Some(measured) = &pool.measured else { return declared };
    let sized = || NodeTemplate { capacity: measured.capacity, ..pool.spec.template.clone() };
    Some(measured.correct(declared.unwrap_or_else(sized)))
}

/// What the user set, else what the provider reports.
pub(super) fn declared_template(facts: PoolFacts<'_>, pool: &Pool) -> Option<NodeTemplate> {
    let own = &pool.spec.template;
    if own.capacity.cpu_millis > 0 && own.capacity.memory_bytes > 0 {
        return Some(own.clone());
    }
    let told = facts.fresh(pool)?.template.clone()?;
    let mut labels = told.labels;
    labels.extend(own.labels.clone());
    let generic = if own.generic.is_empty() { told.generic } else { own.generic.clone() };
    let reserved = if own.reserved == Resources::ZERO { told.reserved } else { own.reserved };
    Some(NodeTemplate { labels, generic, reserved, ..told })
}
