//! Simulates a cloud provider, and the leader's loop that scales its pool.
//!
//! Invariant: the real controller (`skein_master_planner::node_pools`) makes the decisions. A machine's disk is
//! destroyed with it.

use std::{sync::Arc, time::Duration};

use skein_common::{
    Resources,
    placement::constraint::POOL_LABEL,
    pool::{ExecProvider, NodeTemplate, PoolLimits, PoolPace, PoolSpec, ProviderSpec},
};
use skein_master_planner::node_pools::{
    Machine, MachineState, NodeOperation, ProviderListing, ProviderListings,
};
use skein_master_state::CommandKind;

use super::{ProposalOrigin, SimCluster, SimEvent, node::SimNode};

pub const NAME: &str = "cloud";
const PERIOD: u64 = 2_000;

pub fn spec(min: u32, capacity: Resources) -> PoolSpec {
    let program = || vec![NAME.to_owned()];
    let provider = ExecProvider {
        create: program(),
        delete: program(),
        list: program(),
        environment: Default::default(),
    };
    let short = Some(Duration::from_secs(20));
    PoolSpec {
        name: NAME.to_owned(),
        provider: ProviderSpec::Exec(provider),
        min,
        max: 4,
        template: NodeTemplate { capacity, ..NodeTemplate::default() },
        priority: 0,
        cost_milli: 0,
        limits: PoolLimits::default(),
        pace: PoolPace {
            cooldown: short,
            quiet: short,
            call_timeout: short,
            backoff: short,
            ..PoolPace::default()
        },
    }
}

impl SimCluster {
    /// The machines that the provider has.
    pub(super) fn pool_machines(&self) -> Vec<usize> {
        self.machines().filter(|node| *node >= self.settings.nodes).collect()
    }

    pub(super) fn scale_pool(&mut self, master: usize, term: u64) {
        if self.leader(master, term).is_some() {
            self.after(PERIOD, PERIOD + 1, SimEvent::ScalePool { master, term });
            self.reconcile_pool(master, term);
        }
    }

    fn reconcile_pool(&mut self, master: usize, term: u64) {
        let names = self.pool_machines().into_iter().map(|node| self.nodes[node].name.clone());
        let machines = names
            .map(|name| Machine { provider_id: name.clone(), name, state: MachineState::Running })
            .collect();
        let now = self.master_time(master);
        let leader = self.masters[master].leads.as_deref_mut();
        let Some(leader) = leader.filter(|leader| !leader.is_scaling_pool) else { return };
        let Some(pool) = leader.state.pool_by_name(NAME) else { return };
        let now = now.max(leader.state.time() + Duration::from_millis(1));
        let listing = ProviderListing { at: now, machines, ..ProviderListing::default() };
        let listings = ProviderListings::from([(pool.id, listing)]);
        let steps = leader.pools.next_steps(&leader.state, &listings, now, &mut || self.dice.bits());
        if !steps.is_empty() {
            leader.is_scaling_pool = true;
            return self.propose_as(
                "pools",
                master,
                term,
                CommandKind::PoolSteps { steps },
                ProposalOrigin::Pools,
            );
        }
        for call in leader.pools.due(&leader.state, &listings, now, |_| true) {
            for record in call.nodes {
                match call.verb {
                    NodeOperation::Create => self.create_machine(record.name),
                    NodeOperation::Delete => self.delete_machine(&record.name),
                }
            }
        }
    }

    fn create_machine(&mut self, name: String) {
        // Like most providers, this one does not reuse a name.
        if self.nodes.iter().any(|node| node.name == name) {
            return;
        }
        self.narrate(&format!("  the pool creates {name}"));
        let node = self.nodes.len();
        let mut machine = SimNode::new(name, node, &self.settings, &mut self.dice);
        Arc::make_mut(&mut machine.description).labels.insert(POOL_LABEL.to_owned(), NAME.to_owned());
        self.nodes.push(SimNode { powered: false, ..machine });
        self.after(5_000, 25_000, SimEvent::NodeBoots { node });
    }

    fn delete_machine(&mut self, name: &str) {
        if let Some(node) = self.pool_machines().into_iter().find(|node| self.nodes[*node].name == name) {
            self.narrate(&format!("  the pool deletes {name}"));
            self.check_disk_is_unused(node);
            self.destroy(node);
        }
    }

    pub(super) fn destroy(&mut self, node: usize) {
        self.power_off(node, u64::MAX);
        self.nodes[node].destroyed_at = Some(self.now);
        self.nodes[node].engine = Default::default();
    }
}
