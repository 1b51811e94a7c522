//! Updates the records of pool nodes: what the provider lists, which nodes have joined or are empty, and which never
//! joined.
//!
//! Invariant: no conclusion is drawn from a list that predates the decision. A node whose agent sends heartbeats is
//! never considered gone, regardless of what the provider lists. One with data or a master is only marked as down.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use skein_common::{
    NodeId, Timestamp,
    cause::recorded::FailedCall,
    node::{Liveness, Node},
    placement::constraint::POOL_LABEL,
    pool::{PROVIDER_ID_LABEL, Pool, PoolNode, PoolPace, PoolPhase, Retirement},
};
use skein_master_state::{
    command::{PoolChange, PoolStep},
    state::ClusterState,
};

use super::{
    Change, Machine, MachineState, PoolController, PoolFacts, ProviderListing, booting, drain, inspect,
    is_machine, machine_of, step,
};
use crate::disruption::{Purpose, is_unverified};

const REMOVED: &str = "removed by a user";
const UNLISTED: &str = "no longer listed by the provider";
const UNLISTED_AND_SILENT: &str = "no longer listed by the provider, and its agent is not responding";
/// Measured from the end of the backoff after a failure. If no node was requested in this time, none is needed.
const MOOT_AFTER: Duration = Duration::from_secs(60);
/// A node that is not marked as down must stay unresponsive for this long before its provider is believed. Otherwise a
/// wrong list during a short network fault would remove it.
const CONFIRM_AFTER: Duration = Duration::from_secs(10);
/// A node is removed only after it has been both unresponsive and unlisted for this long, because it loses its key.
/// Its instances and its machine are replaced sooner.
const GONE_AFTER: Duration = Duration::from_secs(60);
/// A node that sends heartbeats for this long after its provider reported it as gone has disproved the provider.
const DISPROVED_AFTER: Duration = Duration::from_secs(60);

/// What this leader has learned from the providers' lists.
#[derive(Debug, Clone, Default)]
pub(super) struct Delistings {
    /// Since when the provider has reported each node as gone.
    since: BTreeMap<NodeId, Timestamp>,
    /// The nodes that a list has contained. Any other may have disproved the list under an earlier leader.
    once_listed: BTreeSet<NodeId>,
    /// Since when each node has not been ready. Its own timestamp starts again when it is marked as down.
    silences: BTreeMap<NodeId, Timestamp>,
}

impl Delistings {
    pub(super) fn update(&mut self, facts: PoolFacts<'_>) {
        let state = facts.state;
        self.since.retain(|node, _| state.node(*node).is_some());
        self.once_listed.retain(|node| state.node(*node).is_some());
        let members =
            state.pools().flat_map(|pool| pool.nodes.values()).filter_map(|one| state.node(one.node?));
        let silent = members.filter(|node| node.liveness != Liveness::Ready);
        self.silences = silent.map(|node| (node.id, self.silent_since(node))).collect();
        for (pool, listing) in state.pools().filter_map(|pool| Some((pool, facts.fresh(pool)?))) {
            for (node, record) in pool.nodes.values().filter_map(|record| Some((record.node?, record))) {
                if machine_of(listing, record).is_none_or(|machine| machine.state == MachineState::Deleting) {
                    self.since.entry(node).or_insert(listing.at);
                } else {
                    self.since.remove(&node);
                    self.once_listed.insert(node);
                }
            }
        }
    }

    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.since.contains_key(&node)
    }

    fn silent_since(&self, node: &Node) -> Timestamp {
        // A node that is only unresponsive may have been ready since the last pass.
        let earlier = self.silences.get(&node.id).filter(|_| node.liveness == Liveness::Down);
        earlier.copied().unwrap_or(node.liveness_at)
    }

    fn is_confirmed(&self, pool: &Pool, node: &Node, listing: &ProviderListing) -> bool {
        let max_wait = if self.once_listed.contains(&node.id) {
            GONE_AFTER
        } else {
            pool.spec.pace.repair_after().unwrap_or(PoolPace::DEFAULT_REPAIR_AFTER).max(GONE_AFTER)
        };
        self.since
            .get(&node.id)
            .is_some_and(|since| listing.at >= self.silent_since(node).max(*since) + max_wait)
    }

    /// Whether the node has been responding for a while, although its provider reports it as gone.
    pub(super) fn is_contradicted(&self, node: &Node, now: Timestamp) -> bool {
        node.liveness == Liveness::Ready
            && self.since.get(&node.id).is_some_and(|since| now.since(*since) >= DISPROVED_AFTER)
    }

    pub(super) fn is_disproved(&self, node: &Node) -> bool {
        self.since.get(&node.id).is_some_and(|since| self.silent_since(node).since(*since) >= DISPROVED_AFTER)
    }
}

pub(super) fn steps(facts: PoolFacts<'_>, keeper: &PoolController) -> Vec<PoolStep> {
    let PoolFacts { state, now, .. } = facts;
    let mut steps = Vec::new();
    for pool in state.pools().filter(|pool| !pool.spec.provider.is_static()) {
        let listing = facts.fresh(pool);
        let mut add = |node: &str, change, reason: String| steps.push(step(pool, node, change, reason));
        if let Some(why) = recovery(pool, listing, now) {
            add("", PoolChange::Recover, why.to_owned());
        }
        let mut met = BTreeSet::new();
        if let Some(listing) = listing {
            match_machines(state, pool, listing, &mut met, &mut add);
        }
        for record in pool.nodes.values().filter(|record| !met.contains(&record.name)) {
            if let Some((change, reason)) = next(facts, pool, record, keeper)
                && is_permitted(facts, pool, record, &change)
            {
                add(&record.name, change, reason);
            } else if let Some(change) = presence(facts, pool, record, &keeper.delistings) {
                let reason = if change == PoolChange::Vanish { UNLISTED_AND_SILENT } else { "" };
                add(&record.name, change, reason.to_owned());
            }
        }
        steps.extend(inspect::steps(facts, pool));
    }

    steps
}

/// Follows a machine that the provider has lost, while its node is kept. Otherwise a mass loss would hold its instances
/// forever, and the pool could not replace it.
fn presence(
    facts: PoolFacts<'_>,
    pool: &Pool,
    record: &PoolNode,
    delistings: &Delistings,
) -> Option<PoolChange> {
    let (node, listing) = (facts.state.node(record.node?)?, facts.fresh(pool)?);
    if node.liveness == Liveness::Ready || !delistings.contains(node.id) {
        return record.vanished.then_some(PoolChange::Reappear);
    }
    // A list that has been wrong proves little, so the node gets as much time as one whose machine is listed.
    let max_wait = if delistings.is_disproved(node) { pool.spec.pace.repair_after()? } else { CONFIRM_AFTER };
    (!record.vanished && listing.at >= node.liveness_at + max_wait).then_some(PoolChange::Vanish)
}

fn is_permitted(facts: PoolFacts<'_>, pool: &Pool, record: &PoolNode, change: &PoolChange) -> bool {
    let purpose = match change {
        PoolChange::GiveUp | PoolChange::Delete => Purpose::Deletion,
        PoolChange::Gone | PoolChange::Discard => Purpose::Delisting,
        _ => return true,
    };
    purpose.assess(facts.state, facts.now).machine_blocker(pool, record).is_none()
}

/// Why a recorded failure no longer matters. A failed deletion is cleared when a machine has gone (`apply/machines/pool`).
fn recovery(pool: &Pool, listing: Option<&ProviderListing>, now: Timestamp) -> Option<&'static str> {
    if pool.trouble.is_empty() || pool.failed_call() == Some(FailedCall::Delete) {
        return None;
    }
    if pool.failed_call() == Some(FailedCall::List) {
        // A failed listing discards the previous one.
        return listing.map(|_| "the provider is responding again");
    }
    // If a node were still needed, it would have been requested again long before this.
    let is_moot = pool.retry_at.is_none_or(|at| now.since(at) >= MOOT_AFTER);
    (is_moot && booting(pool, now).next().is_none()).then_some("the nodes that failed are no longer needed")
}

/// Matches the provider's machines with the pool's records.
fn match_machines(
    state: &ClusterState,
    pool: &Pool,
    listing: &ProviderListing,
    met: &mut BTreeSet<String>,
    add: &mut impl FnMut(&str, PoolChange, String),
) {
    let is_known = |machine: &Machine| {
        pool.nodes.values().any(|node| node.provider_id.as_deref() == Some(machine.provider_id.as_str()))
    };
    let mut counted: Vec<&PoolNode> =
        pool.nodes.values().filter(|node| awaits_unnamed_machine(pool, node, listing)).collect();
    counted.sort_by_key(|node| (node.asked_at, node.name.clone()));
    let mut counted = counted.into_iter();
    for machine in listing.machines.iter().filter(|machine| !is_known(machine)) {
        let provider_id = machine.provider_id.clone();
        let named = pool.nodes.values().find(|node| node.provider_id.is_none() && is_machine(machine, node));
        let record = named.or_else(|| {
            // A failed machine also answers a request, which then falls back to another pool without a timeout.
            if machine.state == MachineState::Deleting { None } else { counted.next() }
        });
        if let Some(record) = record {
            met.insert(record.name.clone());
            add(&record.name, PoolChange::Seen { provider_id }, String::new());
        } else if machine.state != MachineState::Deleting && !is_in_other_pool(state, pool, machine) {
            // A copy of a machine can have the name of its original.
            let is_usable = !machine.name.is_empty() && !pool.nodes.contains_key(&machine.name);
            let name = if is_usable { &machine.name } else { &machine.provider_id };
            add(name, PoolChange::Adopt { provider_id }, "listed by the provider".to_owned());
        }
    }
}

/// A provider may list all machines of the cluster. Names are preferred, because two providers can use the same IDs.
fn is_in_other_pool(state: &ClusterState, pool: &Pool, machine: &Machine) -> bool {
    state.pools().filter(|other| other.id != pool.id).any(|other| {
        other.nodes.contains_key(&machine.name)
            || machine.name.is_empty() && other.nodes.values().any(|record| is_machine(machine, record))
    })
}

/// Whether the node was requested by count rather than by name, and has no machine yet.
fn awaits_unnamed_machine(pool: &Pool, node: &PoolNode, listing: &ProviderListing) -> bool {
    !pool.spec.provider.takes_names()
        && node.phase == PoolPhase::Asked
        && node.provider_id.is_none()
        && listing.at >= node.phase_at
}

fn next(facts: PoolFacts<'_>, pool: &Pool, record: &PoolNode, keeper: &PoolController) -> Option<Change> {
    let (PoolFacts { state, now, .. }, listing) = (facts, facts.fresh(pool));
    let node = record.node.and_then(|id| state.node(id));
    let later = listing.filter(|listing| listing.at > record.phase_at);
    let listed = listing.and_then(|listing| machine_of(listing, record));
    let unlisted = later.is_some() && listed.is_none();
    if let Some((node, listing)) = node.zip(later).filter(|_| record.phase != PoolPhase::Deleting)
        && !keeper.delistings.is_disproved(node)
        && let Some(step) = reclamation(pool, record, node, listing, &keeper.delistings)
    {
        return Some(step);
    }
    match record.phase {
        PoolPhase::Asked | PoolPhase::Arriving => arrival(facts, pool, record, unlisted),
        PoolPhase::Joined if node.is_none() => {
            if unlisted {
                return Some((PoolChange::Gone, UNLISTED.to_owned()));
            }
            let returning = PoolNode { asked_at: record.phase_at, ..record.clone() };
            let (change, reason) = arrival(facts, pool, &returning, false)?;
            // The provider has not failed, so the replacement needs no backoff.
            let is_over = change == PoolChange::GiveUp && is_permitted(facts, pool, record, &change);
            Some(if is_over { (PoolChange::Discard, REMOVED.to_owned()) } else { (change, reason) })
        }
        PoolPhase::Joined => None,
        PoolPhase::Cordoned | PoolPhase::Draining => match node {
            Some(node) => drain::next(state, record, node, now),
            None if unlisted => Some((PoolChange::Gone, UNLISTED.to_owned())),
            None if record.phase == PoolPhase::Draining => Some((PoolChange::Delete, String::new())),
            None => Some((PoolChange::Discard, REMOVED.to_owned())),
        },
        PoolPhase::Deleting => {
            if state.is_abandoned(record)
                && let Some(late) = state.nodes().find(|node| matches_record(pool, record, node))
            {
                return Some((PoolChange::Join { node: late.id }, String::new()));
            }
            let silent = node.is_none_or(|node| node.liveness != Liveness::Ready);
            let gone =
                unlisted && silent && (record.unverified || keeper.has_withdrawn_request(pool, record));
            if gone {
                return Some((PoolChange::Gone, record.reason.clone()));
            }
            // A provider can list a machine long after it has turned it off.
            (silent && node.is_some()).then(|| (PoolChange::Discard, String::new()))
        }
    }
}

/// Reacts to a provider that takes a machine back. Its confirmation also applies during a mass failure.
fn reclamation(
    pool: &Pool,
    record: &PoolNode,
    node: &Node,
    listing: &ProviderListing,
    delistings: &Delistings,
) -> Option<Change> {
    let is_dead = match node.liveness {
        Liveness::Ready => false,
        Liveness::Unknown => listing.at >= node.liveness_at + CONFIRM_AFTER,
        Liveness::Down => true,
    };
    let (change, reason) = match machine_of(listing, record).map(|machine| &machine.state) {
        None if is_dead && delistings.is_confirmed(pool, node, listing) => {
            (PoolChange::Gone, UNLISTED_AND_SILENT)
        }
        Some(MachineState::Deleting) if is_dead => (PoolChange::Discard, "the provider is deleting it"),
        Some(MachineState::Interrupted) if record.retirement != Some(Retirement::Interrupted) => {
            (PoolChange::Interrupt, "the provider is about to reclaim it")
        }
        Some(MachineState::Running)
            if record.retirement == Some(Retirement::Interrupted) && node.liveness == Liveness::Ready =>
        {
            (PoolChange::Keep, "the provider no longer reclaims it")
        }
        _ => return None,
    };
    Some((change, reason.to_owned()))
}

/// Describes the machine that has been booting the longest.
pub(super) fn arrival_note(facts: PoolFacts<'_>, pool: &Pool) -> Option<String> {
    let record = booting(pool, facts.now).min_by_key(|record| record.asked_at)?;
    let left = facts.provision_timeout(pool).saturating_sub(facts.now.since(record.asked_at));
    Some(format!("waiting up to {} s for {} to join", left.as_secs(), record.name))
}

fn arrival(facts: PoolFacts<'_>, pool: &Pool, record: &PoolNode, unlisted: bool) -> Option<Change> {
    let (PoolFacts { state, now, .. }, listing) = (facts, facts.fresh(pool));
    if let Some(node) = state.nodes().find(|node| matches_record(pool, record, node)) {
        return Some((PoolChange::Join { node: node.id }, String::new()));
    }
    if unlisted && is_unverified(pool, record) {
        return Some((PoolChange::Gone, UNLISTED.to_owned()));
    }
    if let Some(MachineState::Failed(message)) =
        listing.and_then(|listing| machine_of(listing, record)).map(|machine| &machine.state)
    {
        return Some((PoolChange::GiveUp, FailedCall::Create.record(message)));
    }
    let timeout = facts.provision_timeout(pool);
    if now.since(record.asked_at) >= timeout {
        let text = format!("no agent registered within {} s", timeout.as_secs());
        return Some((PoolChange::GiveUp, text));
    }
    let lost = unlisted && record.phase == PoolPhase::Arriving;
    lost.then(|| (PoolChange::GiveUp, "the machine disappeared before its agent registered".to_owned()))
}

/// Whether this cluster node is the machine that the record describes.
fn matches_record(pool: &Pool, record: &PoolNode, node: &Node) -> bool {
    let taken = || pool.nodes.values().any(|other| other.name != record.name && other.node == Some(node.id));
    // A machine that joined without `--pool` must not be deleted as one that never joined.
    node.label(POOL_LABEL).is_none_or(|label| label == pool.spec.name || node.description.name == record.name)
        && node.liveness == Liveness::Ready
        && record.is_node(&node.description.name, node.label(PROVIDER_ID_LABEL))
        && !taken()
}
