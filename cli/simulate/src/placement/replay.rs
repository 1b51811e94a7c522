//! Replays a trace through the real scheduler, in one pass over a state that contains the nodes.
//!
//! Invariant: the seed is the only source of randomness. The clock is read only to measure times.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use skein_common::{
    InstanceId, NodeId, Resources, Revision, ServiceId, Timestamp,
    node::{NodeDescription, Platform},
    placement::PlacementStrategy,
    random::SplitMix64,
    service::{ContainerSpec, PlacementPolicy, ResourceRequirements, ServiceSpec},
};
use skein_master_planner::scheduler::{ClusterAllocation, PlacementGroup, PlacementItem, Scheduler};
use skein_master_state::{ClusterState, Command, CommandKind, command::Actor};

use super::trace::{Trace, TraceInstances, TraceNode};

const GPU: &str = "gpu";
/// Maximum number of instances in one request to the scheduler.
const MAX_GROUP: u64 = 10_000;
/// Maximum number of placed instances, and of instances that the protocol shuffles, because each takes memory.
pub const MAX_INSTANCES: u64 = 5_000_000;
const WHOLE_DEMAND_PERCENT: u64 = 100;
const PROTOCOL_DEMAND_PERCENT: u64 = 130;

/// Shuffles the instances, and repeats some until 130 % of the GPUs have been requested.
#[derive(Debug, Clone, Copy)]
pub struct FgdProtocol {
    pub seed: u64,
}

pub struct PlacementReplay {
    state: ClusterState,
    /// Groups of equal instances in the order of arrival, with indexes into `specs`.
    arrivals: Vec<ArrivalGroup>,
    specs: Vec<ServiceSpec>,
    /// The instances of the original trace, before any were repeated.
    mix: Vec<(usize, u64)>,
    gpu_millis: u64,
}

struct ArrivalGroup {
    spec: usize,
    service: ServiceId,
    count: u64,
}

pub struct PlacementReport {
    pub asked: u64,
    pub rejected: u64,
    pub gpu_percent_at_100: Option<f64>,
    pub gpu_percent_at_130: Option<f64>,
    pub usage: ClusterAllocation,
    pub placements_per_second: f64,
    pub p50_us: f64,
    pub p99_us: f64,
}

impl PlacementReplay {
    pub fn new(trace: &Trace, protocol: Option<FgdProtocol>) -> Self {
        let gpus = trace.nodes.iter().flat_map(|node| &node.generic).filter(|there| there.name == GPU);
        let gpu_millis = gpus.map(|there| u64::from(there.count) * 1_000).sum();
        let mut places: BTreeMap<String, (usize, ServiceId)> = BTreeMap::new();
        let (mut specs, mut arrivals): (Vec<ServiceSpec>, Vec<ArrivalGroup>) = (Vec::new(), Vec::new());
        let mut mix = Vec::new();
        for (number, instances) in trace.instances.iter().enumerate() {
            let fresh = (specs.len(), ServiceId::from_random(number as u64 + 1));
            // Instances of one service may request different amounts, so each shape gets its own spec.
            let key = instances.service.as_ref().map(|name| format!("{name} {:?}", shape(instances)));
            let (place, service) = key.map_or(fresh, |key| *places.entry(key).or_insert(fresh));
            if place == specs.len() {
                specs.push(spec(instances));
            }
            let follows = arrivals.last_mut().filter(|last| last.spec == place);
            match follows {
                Some(last) => last.count += u64::from(instances.count),
                None => arrivals.push(ArrivalGroup { spec: place, service, count: instances.count.into() }),
            }
            mix.push((place, u64::from(instances.count)));
        }
        if let Some(protocol) = protocol {
            arrivals = apply_fgd_protocol(protocol, &arrivals, &specs, gpu_millis);
        }
        Self { state: state(&trace.nodes), arrivals, specs, mix, gpu_millis }
    }

    /// # Errors
    /// When more instances are placed than the limit allows.
    pub fn run(&self, strategy: PlacementStrategy) -> Result<PlacementReport, String> {
        let mix = self.mix.iter().map(|(spec, count)| (&self.specs[*spec], *count));
        let mut scheduler = Scheduler::new(&self.state).with_strategy(strategy).with_mix(mix);
        let (mut demand, mut allocated) = (0, 0);
        let (mut asked, mut rejected) = (0, 0);
        let mut at = [None, None];
        let mut times: Vec<(u64, u64)> = Vec::with_capacity(self.arrivals.len());
        let mut next = 0u64;
        let mut all_placed = 0;
        for arrival in &self.arrivals {
            let spec = &self.specs[arrival.spec];
            let (mut open, mut placed) = (arrival.count, 0);
            while open > 0 {
                let count = open.min(MAX_GROUP);
                let items = (next..next + count)
                    .map(|number| PlacementItem::new(InstanceId::from_random(number + 1)));
                let group = PlacementGroup { service: arrival.service, items: items.collect(), spec };
                next += count;
                open -= count;
                let begun = Instant::now();
                let decisions = scheduler.place(&group);
                let elapsed = u64::try_from(begun.elapsed().as_nanos()).unwrap_or(u64::MAX);
                times.push((elapsed / count, count));
                let new = decisions.iter().flatten().count() as u64;
                placed += new;
                all_placed += new;
                if all_placed > MAX_INSTANCES {
                    return Err(format!(
                        "the number of placed instances exceeds the limit of {MAX_INSTANCES}"
                    ));
                }
                // Instances never exit during a replay, so identical ones will not fit either.
                if new == 0 {
                    break;
                }
            }
            asked += arrival.count;
            rejected += arrival.count - placed;
            demand += gpu_demand(spec) * arrival.count;
            allocated += gpu_demand(spec) * placed;
            let percents = [WHOLE_DEMAND_PERCENT, PROTOCOL_DEMAND_PERCENT];
            for (at, percent) in at.iter_mut().zip(percents) {
                if at.is_none() && self.gpu_millis > 0 && demand * 100 >= self.gpu_millis * percent {
                    *at = Some(percentage(allocated, self.gpu_millis));
                }
            }
        }
        let total: u64 = times.iter().map(|(time, count)| time * count).sum();
        Ok(PlacementReport {
            asked,
            rejected,
            gpu_percent_at_100: at[0],
            gpu_percent_at_130: at[1],
            usage: scheduler.usage(),
            placements_per_second: percentage(asked - rejected, total.max(1)) * 1e7,
            p50_us: quantile(&mut times, 0.50),
            p99_us: quantile(&mut times, 0.99),
        })
    }
}

fn shape(instances: &TraceInstances) -> impl std::fmt::Debug + '_ {
    (instances.reservation, &instances.generic, instances.max_per_node)
}

fn gpu_demand(spec: &ServiceSpec) -> u64 {
    let gpus = spec.placement.generic.iter().filter(|request| request.name == GPU);
    gpus.map(skein_common::placement::GenericRequest::total_millis).sum()
}

#[allow(clippy::cast_precision_loss)] // for reading
fn percentage(part: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { 100.0 * part as f64 / whole as f64 }
}

/// Returns a weighted quantile in microseconds.
#[allow(clippy::cast_precision_loss, clippy::cast_possible_truncation, clippy::cast_sign_loss)]
fn quantile(times: &mut [(u64, u64)], part: f64) -> f64 {
    times.sort_unstable();
    let all: u64 = times.iter().map(|(_, count)| count).sum();
    let wanted = (all as f64 * part).ceil() as u64;
    let mut seen = 0;
    let found = times.iter().find(|(_, count)| {
        seen += count;
        seen >= wanted
    });
    found.map_or(0.0, |(time, _)| *time as f64 / 1_000.0)
}

/// Returns the shuffled instances, each as an arrival of its own.
fn apply_fgd_protocol(
    protocol: FgdProtocol,
    arrivals: &[ArrivalGroup],
    specs: &[ServiceSpec],
    gpu_millis: u64,
) -> Vec<ArrivalGroup> {
    let mut random = SplitMix64::new(protocol.seed);
    let mut queue: Vec<usize> = Vec::new();
    for arrival in arrivals {
        queue.extend((0..arrival.count).map(|_| arrival.spec));
    }
    for last in (1..queue.len()).rev() {
        queue.swap(last, random.index(last + 1));
    }
    let (pool, wanted) = (queue.len(), gpu_millis * PROTOCOL_DEMAND_PERCENT / 100);
    let any_gpu = queue.iter().any(|spec| gpu_demand(&specs[*spec]) > 0);
    let mut demand: u64 = queue.iter().map(|spec| gpu_demand(&specs[*spec])).sum();
    while any_gpu && demand < wanted {
        let again = queue[random.index(pool)];
        demand += gpu_demand(&specs[again]);
        queue.push(again);
    }
    let single = |(number, spec)| ArrivalGroup { spec, service: ServiceId::from_random(number), count: 1 };
    let mut taken = Vec::with_capacity(queue.len());
    let mut demand = 0;
    for arrival in (1u64..).zip(queue).map(single) {
        if any_gpu && demand >= wanted {
            break;
        }
        demand += gpu_demand(&specs[arrival.spec]);
        taken.push(arrival);
    }
    taken
}

fn spec(instances: &TraceInstances) -> ServiceSpec {
    let defaults = PlacementPolicy::default();
    let placement = PlacementPolicy {
        priority: instances.priority.unwrap_or(defaults.priority),
        max_replicas_per_node: instances.max_per_node,
        generic: instances.generic.clone(),
        ..defaults
    };
    let mut spec =
        ServiceSpec::new(instances.service.clone().unwrap_or_default(), ContainerSpec::new("trace"));
    spec.placement = placement;
    spec.resources =
        ResourceRequirements { reservation: instances.reservation, ..ResourceRequirements::default() };
    spec
}

fn state(nodes: &[TraceNode]) -> ClusterState {
    let mut state = ClusterState::default();
    for (number, node) in (1u64..).zip(nodes) {
        let description = NodeDescription {
            name: node.name.clone(),
            address: node.name.clone(),
            labels: BTreeMap::new(),
            capacity: node.capacity,
            reserved: Resources::ZERO,
            platform: Platform::default(),
            agent_version: String::new(),
            runtime_version: String::new(),
            generic: node.generic.clone(),
            balances: false,
            pids: 0,
        };
        // Ids follow the order of the file, so that the earlier line wins a tie.
        let id = NodeId::from_random(number);
        let kind = CommandKind::RegisterNode {
            id,
            description: Arc::new(description),
            incarnation: 1,
            replaces: None,
        };
        let command = Command { request: None, at: Timestamp::default(), actor: Actor::User, kind };
        state.apply(Revision(number), &command);
    }
    state
}
