//! Rules that span nodes: spread, affinity and replicas per node, either by node or by label.
//!
//! Counts are kept per domain and updated with every placement in the pass. Nodes that are equivalent under all label
//! rules share one [`DomainTuple`]. Per-node rules are checked for each node individually.
//!
//! Invariant: a hard rule that holds before a placement still holds after it.

use std::{collections::BTreeMap, rc::Rc};

use skein_common::{
    ServiceId,
    placement::{Affinity, AffinityKind, TopologyKey},
};
use skein_master_state::state::ClusterState;

use super::{
    filter::FilterReason,
    fleet::{LabelDomains, NONE, NodeTable},
    node_requirements::NodeRequirements,
};

/// The node's domain for each label that the rules use, in the order of `TopologyRules::labels`.
pub(super) type DomainTuple = Vec<u32>;

#[derive(Default)]
pub(super) struct TopologyRules {
    labels: Vec<Rc<LabelDomains>>,
    spreads: Vec<HardSpread>,
    preferences: Vec<DomainCounts>,
    affinities: Vec<AffinityCounts>,
    max_per_node: Option<u32>,
}

/// What a domain is: a node, or a value of the label at this index of `TopologyRules::labels`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DomainScope {
    Node,
    Label(usize),
}

impl DomainScope {
    /// `None` = each node is a domain of its own.
    fn in_tuple(self, tuple: &[u32]) -> Option<u32> {
        if let Self::Label(label) = self { Some(tuple[label]) } else { None }
    }
}

struct DomainCounts {
    scope: DomainScope,
    by_domain: Vec<u32>,
}

struct HardSpread {
    key: TopologyKey,
    count: DomainCounts,
    max_skew: u32,
    /// There are fewer domains than required, so the lowest count is taken as zero.
    from_zero: bool,
    /// How many domains have a given number of instances. Only domains of nodes that pass the static filters count.
    sizes: BTreeMap<u32, u32>,
}

struct AffinityCounts {
    service: String,
    count: DomainCounts,
    /// Counts the group's own service, so each placement increases it.
    own: bool,
    direction: AffinityKind,
    /// `None` = required.
    weight: Option<f64>,
    /// Number of instances on all nodes.
    total: u32,
}

/// The node positions of the instances of services that the rules refer to.
pub(super) struct ServiceLocations<'s, 'a> {
    pub(super) state: &'a ClusterState,
    pub(super) placed: &'s BTreeMap<ServiceId, Vec<usize>>,
}

impl ServiceLocations<'_, '_> {
    /// Positions of the live instances of a service.
    pub(super) fn of(&self, fleet: &NodeTable<'_>, service: ServiceId) -> Vec<usize> {
        let live = self.state.instances_of(service).filter(|instance| instance.is_live());
        let known = live.filter_map(|instance| fleet.position(instance.node?));
        known.chain(self.placed.get(&service).into_iter().flatten().copied()).collect()
    }

    fn named(&self, fleet: &NodeTable<'_>, name: &str) -> Vec<usize> {
        self.state.service_by_name(name).map(|service| self.of(fleet, service.id)).unwrap_or_default()
    }
}

impl TopologyRules {
    /// `eligible`: positions that pass the static filters.
    pub(super) fn of(
        need: &NodeRequirements<'_>,
        service: ServiceId,
        name: &str,
        presence: &ServiceLocations<'_, '_>,
        fleet: &mut NodeTable<'_>,
        eligible: &[usize],
    ) -> Self {
        let policy = need.policy;
        let mut topology = Self { max_per_node: policy.max_replicas_per_node, ..Self::default() };
        let repelled_by = presence.state.repelled_by(name, service);
        let plain = policy.spread.is_empty() && policy.preferences.is_empty() && policy.affinities.is_empty();
        if plain && repelled_by.is_empty() {
            return topology;
        }
        let own = presence.of(fleet, service);
        for spread in &policy.spread {
            let count = topology.count(fleet, &spread.key, &own);
            let mut sizes = BTreeMap::new();
            let mut seen = vec![false; count.by_domain.len()];
            for position in eligible {
                let domain = topology.domain(count.scope, *position);
                if domain != NONE && !std::mem::replace(&mut seen[domain as usize], true) {
                    *sizes.entry(count.by_domain[domain as usize]).or_default() += 1;
                }
            }
            let domains: u32 = sizes.values().sum();
            let (key, max_skew) = (spread.key.clone(), spread.max_skew.max(1));
            let from_zero = domains < spread.min_domains;
            topology.spreads.push(HardSpread { key, count, max_skew, from_zero, sizes });
        }
        for key in &policy.preferences {
            let count = topology.count(fleet, key, &own);
            topology.preferences.push(count);
        }
        for affinity in &policy.affinities {
            let is_own = affinity.service == name;
            let there = if is_own { own.clone() } else { presence.named(fleet, &affinity.service) };
            topology.add_affinity(fleet, affinity, &affinity.service, &there, is_own);
        }
        for (other, affinity) in repelled_by {
            let there = presence.of(fleet, other.id);
            let shown = presence.state.name_for_readers_of(service, &other.spec);
            topology.add_affinity(fleet, affinity, shown, &there, false);
        }
        topology
    }

    fn add_affinity(
        &mut self,
        fleet: &mut NodeTable<'_>,
        affinity: &Affinity,
        service: &str,
        there: &[usize],
        own: bool,
    ) {
        let count = self.count(fleet, &affinity.key, there);
        self.affinities.push(AffinityCounts {
            service: service.to_owned(),
            count,
            own,
            direction: affinity.direction,
            weight: affinity.weight.map(|weight| f64::from(weight) / 100.0),
            total: u32::try_from(there.len()).unwrap_or(u32::MAX),
        });
    }

    fn count(&mut self, fleet: &mut NodeTable<'_>, key: &TopologyKey, there: &[usize]) -> DomainCounts {
        let (scope, domains) = match key {
            TopologyKey::Node => (DomainScope::Node, fleet.rooms.len()),
            TopologyKey::Label(label) => {
                let domains = fleet.domains(label);
                let known = self.labels.iter().position(|known| Rc::ptr_eq(known, &domains));
                let place = known.unwrap_or_else(|| {
                    self.labels.push(Rc::clone(&domains));
                    self.labels.len() - 1
                });
                (DomainScope::Label(place), domains.values.len())
            }
        };
        let mut count = DomainCounts { scope, by_domain: vec![0; domains] };
        for position in there {
            let domain = self.domain(scope, *position);
            if let Some(number) = count.by_domain.get_mut(domain as usize) {
                *number += 1;
            }
        }
        count
    }

    fn domain(&self, scope: DomainScope, position: usize) -> u32 {
        match scope {
            DomainScope::Node => u32::try_from(position).unwrap_or(NONE),
            DomainScope::Label(label) => self.labels[label].of[position],
        }
    }

    /// Whether no rule distinguishes between nodes, apart from the limit for each node.
    pub(super) fn is_plain(&self) -> bool {
        self.spreads.is_empty() && self.preferences.is_empty() && self.affinities.is_empty()
    }

    pub(super) fn tuple(&self, position: usize) -> DomainTuple {
        self.labels.iter().map(|domains| domains.of[position]).collect()
    }

    /// Updates the counts after an instance of the group was placed there. Returns whether a node that was previously
    /// rejected may now be suitable.
    pub(super) fn placed(&mut self, position: usize) -> bool {
        let domains = self.tuple(position);
        let domain_of =
            |scope: DomainScope| scope.in_tuple(&domains).map_or(position, |domain| domain as usize);
        let mut frees = false;
        for spread in &mut self.spreads {
            let least = spread.least();
            if let Some(count) = spread.count.by_domain.get_mut(domain_of(spread.count.scope)) {
                if let Some(others) = spread.sizes.get_mut(count) {
                    *others -= 1;
                    if *others == 0 {
                        spread.sizes.remove(count);
                    }
                }
                *count += 1;
                *spread.sizes.entry(*count).or_default() += 1;
            }
            frees |= spread.least() != least;
        }
        let own = self.affinities.iter_mut().filter(|affinity| affinity.own);
        let own = own.map(|affinity| {
            affinity.total += 1;
            &mut affinity.count
        });
        for count in self.preferences.iter_mut().chain(own) {
            if let Some(number) = count.by_domain.get_mut(domain_of(count.scope)) {
                *number += 1;
            }
        }
        frees
    }

    /// Whether the label rules allow an instance in these domains.
    pub(super) fn admits(&self, tuple: &[u32]) -> bool {
        let domain = |count: &DomainCounts| count.scope.in_tuple(tuple);
        self.spreads.iter().all(|one| domain(&one.count).is_none_or(|domain| one.admits(None, domain)))
            && self
                .affinities
                .iter()
                .all(|one| domain(&one.count).is_none_or(|domain| one.admits(None, domain)))
    }

    /// Whether the per-node rules allow an instance on this node.
    pub(super) fn admits_node(&self, position: usize, same: u32) -> bool {
        let domain = u32::try_from(position).unwrap_or(NONE);
        self.max_per_node.is_none_or(|most| same < most)
            && self.spreads.iter().all(|s| s.count.scope != DomainScope::Node || s.admits(None, domain))
            && self.affinities.iter().all(|a| a.count.scope != DomainScope::Node || a.admits(None, domain))
    }

    /// Whether the rules allow a move from one node to another that has `same` instances of the service. The counts
    /// still include the instance on its old node.
    pub(super) fn admits_move(&self, from: Option<usize>, to: usize, same: u32) -> bool {
        let leaves = |scope| from.map(|from| self.domain(scope, from));
        self.max_per_node.is_none_or(|most| same < most)
            && self.spreads.iter().all(|spread| {
                let scope = spread.count.scope;
                spread.admits(leaves(scope), self.domain(scope, to))
            })
            && self.affinities.iter().all(|affinity| {
                let scope = affinity.count.scope;
                affinity.admits(leaves(scope).filter(|_| affinity.own), self.domain(scope, to))
            })
    }

    /// Score of the soft label rules; larger is better.
    pub(super) fn label_preference_score(&self, tuple: &[u32]) -> f64 {
        self.soft_rule_score(|scope| scope.in_tuple(tuple))
    }

    /// Score of the soft per-node rules; larger is better.
    pub(super) fn node_preference_score(&self, position: usize) -> f64 {
        self.soft_rule_score(|scope| (scope == DomainScope::Node).then(|| self.domain(scope, position)))
    }

    /// Each preference weighs far less than the one before it, so it only decides between nodes that are equal so far.
    fn soft_rule_score(&self, domain: impl Fn(DomainScope) -> Option<u32>) -> f64 {
        let (mut sum, mut scale) = (0.0, 1.0);
        for preference in &self.preferences {
            if let Some(domain) = domain(preference.scope) {
                // Nodes without the label form a separate branch, which is never preferred.
                let count = preference.by_domain.get(domain as usize).copied().unwrap_or(u32::MAX >> 8);
                sum -= scale * f64::from(count);
            }
            scale /= 1_024.0;
        }
        for affinity in &self.affinities {
            let Some((weight, domain)) = affinity.weight.zip(domain(affinity.count.scope)) else { continue };
            let there = affinity.count.by_domain.get(domain as usize).is_some_and(|count| *count > 0);
            match affinity.direction {
                AffinityKind::Near if there => sum += weight,
                AffinityKind::Away if there => sum -= weight,
                AffinityKind::Near | AffinityKind::Away => {}
            }
        }
        sum
    }

    /// Why an instance may not go there.
    pub(super) fn refusal(&self, position: usize, same: u32) -> Option<FilterReason> {
        if let Some(most) = self.max_per_node.filter(|most| same >= *most) {
            return Some(FilterReason::ReplicasPerNode(most));
        }
        for spread in &self.spreads {
            let domain = self.domain(spread.count.scope, position);
            if domain == NONE {
                return Some(FilterReason::NoLabel(spread.key.clone()));
            }
            if !spread.admits(None, domain) {
                return Some(FilterReason::Skew(spread.key.clone()));
            }
        }
        let refusing =
            self.affinities.iter().find(|one| !one.admits(None, self.domain(one.count.scope, position)))?;
        Some(match refusing.direction {
            AffinityKind::Near => FilterReason::NotNear(refusing.service.clone()),
            AffinityKind::Away => FilterReason::NotAway(refusing.service.clone()),
        })
    }
}

impl HardSpread {
    fn least(&self) -> u32 {
        if self.from_zero { 0 } else { self.sizes.keys().next().copied().unwrap_or(0) }
    }

    /// `from`: the domain that the instance leaves.
    fn admits(&self, from: Option<u32>, domain: u32) -> bool {
        if domain != NONE && from == Some(domain) {
            return true;
        }
        let left = from.and_then(|from| self.count.by_domain.get(from as usize));
        let least = left.map_or(self.least(), |left| self.least().min(left.saturating_sub(1)));
        let count = self.count.by_domain.get(domain as usize);
        count.is_some_and(|count| count + 1 - least.min(count + 1) <= self.max_skew)
    }
}

impl AffinityCounts {
    /// `from`: the domain that a counted instance leaves.
    fn admits(&self, from: Option<u32>, domain: u32) -> bool {
        if self.weight.is_some() {
            return true;
        }
        let leaving = u32::from(from == Some(domain));
        let there = self.count.by_domain.get(domain as usize).is_some_and(|count| *count > leaving);
        let others = self.total - u32::from(from.is_some()).min(self.total);
        match self.direction {
            // The first instance of a service with an affinity to itself may go to any node that has a domain.
            AffinityKind::Near => there || (self.own && others == 0 && domain != NONE),
            AffinityKind::Away => !there,
        }
    }
}
