//! The latest resource usage of each node and instance, held in the leader's memory.
//!
//! Invariant: samples are not replicated and are discarded when leadership is lost. A node without a session has no
//! samples, which means "unknown", never "zero".

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use parking_lot::Mutex;
use skein_common::{
    InstanceId, NodeId, ServiceId,
    metric::usage::{HostUsage, InstanceUsage},
};
use skein_master_state::ClusterState;
use skein_proto::v1;

/// A sample this much older than its node's latest sample belongs to an instance that has exited.
const KEEP: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
struct NodeSamples {
    host: Option<HostUsage>,
    instances: BTreeMap<InstanceId, InstanceUsage>,
}

/// The latest samples, by node.
#[derive(Debug, Default)]
pub struct UsageStore(Mutex<HashMap<NodeId, NodeSamples>>);

impl UsageStore {
    /// Stores the samples of one heartbeat.
    pub fn record(&self, node: NodeId, host: Option<HostUsage>, instances: Vec<InstanceUsage>) {
        let mut nodes = self.0.lock();
        let samples = nodes.entry(node).or_default();
        samples.host = host.or(samples.host);
        let Some(newest) = instances.iter().map(|usage| usage.at).max() else { return };
        samples.instances.extend(instances.into_iter().map(|usage| (usage.instance, usage)));
        samples.instances.retain(|_, usage| newest.since(usage.at) < KEEP);
    }

    /// Drops the node's samples, because its session has closed.
    pub fn forget(&self, node: NodeId) {
        self.0.lock().remove(&node);
    }

    /// The latest sample of every node that has one, unchanged.
    #[must_use]
    pub fn hosts(&self) -> BTreeMap<NodeId, HostUsage> {
        self.0.lock().iter().filter_map(|(node, samples)| Some((*node, samples.host?))).collect()
    }

    /// The latest sample of every container that has one, unchanged.
    #[must_use]
    pub fn containers(&self) -> BTreeMap<InstanceId, InstanceUsage> {
        let nodes = self.0.lock();
        let all = nodes.values().flat_map(|samples| &samples.instances);
        all.map(|(instance, usage)| (*instance, *usage)).collect()
    }

    /// The latest sample of an instance.
    #[must_use]
    pub fn newest(&self, node: NodeId, instance: InstanceId) -> Option<InstanceUsage> {
        self.0.lock().get(&node)?.instances.get(&instance).copied()
    }

    /// How busy each node is, in thousandths of the scarcer of CPU and memory.
    #[must_use]
    pub fn measured(&self) -> BTreeMap<NodeId, u16> {
        let permille = |part: u64, whole: u64| {
            let value = u128::from(part) * 1_000 / u128::from(whole.max(1));
            u16::try_from(value.min(1_000)).unwrap_or(1_000)
        };
        let nodes = self.0.lock();
        let sampled = nodes.iter().filter_map(|(node, samples)| Some((*node, samples.host?)));
        sampled
            .map(|(node, host)| {
                let cpu = permille(host.cpu_millis, host.cpu_total_millis);
                (node, cpu.max(permille(host.memory_bytes, host.memory_total_bytes)))
            })
            .collect()
    }

    /// The latest sample of every node that has one, in id order.
    #[must_use]
    pub fn nodes(&self, state: &ClusterState) -> Vec<v1::NodeUsage> {
        let nodes = self.0.lock();
        let sampled = state.nodes().filter_map(|node| {
            let usage = nodes.get(&node.id)?.host?;
            Some(v1::NodeUsage {
                node_id: node.id.to_string(),
                node_name: node.description.name.clone(),
                usage: Some((&usage).into()),
            })
        });
        sampled.collect()
    }

    /// The latest sample of every running instance that has one, for all services or for one.
    #[must_use]
    pub fn instances(&self, state: &ClusterState, service: Option<ServiceId>) -> Vec<v1::InstanceUsage> {
        let nodes = self.0.lock();
        let sampled = nodes.values().flat_map(|samples| samples.instances.values()).filter(|usage| {
            state.instance(usage.instance).is_some_and(|instance| {
                instance.observed.progress.phase.is_running()
                    && service.is_none_or(|service| instance.service == service)
            })
        });
        let mut usage: Vec<&InstanceUsage> = sampled.collect();
        usage.sort_unstable_by_key(|usage| usage.instance);
        usage.into_iter().map(v1::InstanceUsage::from).collect()
    }
}

#[cfg(test)]
mod tests {
    use skein_common::Timestamp;

    use super::*;

    fn usage(instance: u64, at: u64) -> InstanceUsage {
        InstanceUsage::idle(InstanceId::from_random(instance), Timestamp::from_unix_ms(at))
    }

    #[test]
    fn old_samples_expire_and_empty_heartbeats_change_nothing() {
        let (store, node) = (UsageStore::default(), NodeId::from_random(1));
        let host = HostUsage { cpu_millis: 7, ..HostUsage::default() };
        store.record(node, Some(host), vec![usage(1, 0), usage(2, 50_000)]);
        store.record(node, None, Vec::new());
        assert_eq!(store.0.lock()[&node].host, Some(host));
        assert_eq!(store.0.lock()[&node].instances.len(), 2);
        store.record(node, None, vec![usage(2, 61_000)]);
        assert_eq!(store.0.lock()[&node].instances.len(), 1);
        store.forget(node);
        assert!(store.0.lock().is_empty());
    }
}
