//! Buffers the measurements that agents took before this master became the leader, until they are recorded.
//!
//! Invariant: measurements from all nodes are aligned to the same time slots, so that sums across nodes are correct.
//! The buffer is bounded. Times that this master has already recorded are skipped.

use std::{collections::BTreeMap, time::Duration};

use skein_common::{
    InstanceId, NodeId, Timestamp,
    metric::usage::{HostUsage, InstanceUsage},
};
use skein_master_state::ClusterState;

use super::{catalogue, series::Sample};

/// Every slot contains a measurement of each node, because agents keep one every 15 to 25 s.
const SLOT: Duration = Duration::from_secs(30);
/// Half an hour. Agents send at most half of that.
const SLOTS: usize = 60;
/// Maximum number of instance samples in all slots, with about 150 bytes each.
const SAMPLES: usize = 200_000;

/// A node's sample becomes about as many series as those of this many instances.
const NODE_WEIGHT: usize = 4;

/// How many moments each agent may send, so that all of them fit. More would overload the new leader of a large cluster.
#[must_use]
pub fn moments_per_node(nodes: usize, instances: usize) -> u32 {
    u32::try_from(SAMPLES / (instances + nodes * NODE_WEIGHT).max(1)).unwrap_or(u32::MAX)
}

#[derive(Debug, Default)]
pub struct Backfill {
    slots: BTreeMap<u128, Slot>,
    samples: usize,
}

#[derive(Debug, Default)]
struct Slot {
    hosts: BTreeMap<NodeId, HostUsage>,
    usage: BTreeMap<InstanceId, InstanceUsage>,
}

impl Backfill {
    /// Adds the measurements of a node at one time. Samples beyond the limit are dropped.
    pub fn take(&mut self, node: NodeId, host: HostUsage, instances: Vec<InstanceUsage>) {
        let number = u128::from(host.at.unix_ms()) / SLOT.as_millis();
        if self.slots.len() >= SLOTS && !self.slots.contains_key(&number) {
            return;
        }
        let slot = self.slots.entry(number).or_default();
        slot.hosts.insert(node, host);
        if self.samples + instances.len() <= SAMPLES {
            self.samples += instances.len();
            slot.usage.extend(instances.into_iter().map(|usage| (usage.instance, usage)));
        }
    }

    /// Emits the measurements of each slot before `began`, oldest first. `began` is when this master started recording.
    pub fn record(
        self,
        state: &ClusterState,
        began: Timestamp,
        mut write: impl FnMut(Timestamp, Vec<Sample>),
    ) {
        for (number, slot) in self.slots {
            let middle = number * SLOT.as_millis() + SLOT.as_millis() / 2;
            let at = Timestamp::from_unix_ms(u64::try_from(middle).unwrap_or(u64::MAX));
            if at < began {
                write(at, catalogue::of_past(state, &slot.hosts, &slot.usage));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use skein_master_planner::testing::{Cluster, Planning, replicated};

    use super::*;
    use crate::series::SeriesStore;

    #[test]
    fn backfill_records_history_from_before_the_election() {
        let mut cluster = Cluster::new(2);
        let web = cluster.create(replicated("web", 2));
        cluster.settle();
        let instances = cluster.live(web);
        assert_ne!(instances[0].node, instances[1].node);
        let began = Timestamp::from_unix_ms(1_800_000_000_000);
        let mut past = Backfill::default();
        for instance in &instances {
            // Nodes measure at different times.
            let shift = Duration::from_secs(u64::from(instance.node == instances[0].node) * 7);
            for round in 0..30 {
                let at = began - Duration::from_secs(20) * round - shift;
                let host = HostUsage { at, memory_bytes: 1, memory_total_bytes: 2, ..HostUsage::default() };
                let used = InstanceUsage { cpu_millis: 250, ..InstanceUsage::idle(instance.id, at) };
                past.take(instance.node.unwrap(), host, vec![used]);
            }
        }
        let mut store = SeriesStore::default();
        let own = |value| Sample {
            name: "skein_nodes",
            labels: skein_common::metric::MetricLabels::default(),
            value,
        };
        store.record(began, [own(2.0)]);
        past.record(&cluster.state, began, |at, samples| store.record(at, samples));
        assert_eq!(store.newest(), began);
        let told = |selector: &str| store.history(&selector.parse().unwrap(), Timestamp::default());
        let service = told("skein_service_cpu_used_cores");
        let values: Vec<f64> = service[0].points.iter().map(|point| point.value).collect();
        assert!(values.len() >= 18, "ten minutes: {values:?}");
        assert!(values[1..].iter().all(|value| (value - 0.5).abs() < 1e-9), "sums over nodes: {values:?}");
        assert_eq!(told("skein_node_usage_ratio{resource=\"memory\"}").len(), 2);
        assert_eq!(told("skein_instance_cpu_used_cores").len(), 2);
        assert!(service[0].points.iter().all(|point| point.at < began));
    }

    #[test]
    fn backfill_buffer_is_bounded() {
        let mut past = Backfill::default();
        for number in 0..1_000u64 {
            let at = Timestamp::from_unix_ms(number * 60_000);
            let idle = (0..1_000).map(|one| InstanceUsage::idle(InstanceId::from_random(one), at));
            past.take(NodeId::from_random(1), HostUsage { at, ..HostUsage::default() }, idle.collect());
        }
        assert_eq!((past.slots.len(), past.samples), (SLOTS, SLOTS * 1_000));
    }
}
