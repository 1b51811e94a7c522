//! The measurements of a hollow agent, which are as many and as frequent as those of a real one.

use std::time::Duration;

use skein_common::{
    Timestamp,
    metric::usage::{HostUsage, InstanceUsage},
    node::NodeDescription,
};
use skein_proto::v1;

use crate::instances::HollowInstances;

pub(super) const SAMPLE_EVERY: Duration = Duration::from_secs(10);
/// The limits of an agent's usage history.
const HISTORY_MOMENTS: u32 = 45;
const HISTORY_SAMPLES: usize = 4_096;

pub(super) fn moment(node: &NodeDescription, instances: &HollowInstances, at: Timestamp) -> v1::UsageMoment {
    let (cpu_total_millis, memory_total_bytes) = (node.capacity.cpu_millis, node.capacity.memory_bytes);
    let mut host = HostUsage { at, cpu_total_millis, memory_total_bytes, ..HostUsage::default() };
    let sample = |instance| {
        let usage = InstanceUsage {
            cpu_millis: rand::random_range(50..150),
            memory_bytes: rand::random_range((200 << 20)..(220 << 20)),
            network_receive_rate: rand::random_range(0..100_000),
            network_transmit_rate: rand::random_range(0..100_000),
            pids: Some(12),
            oom_kills: Some(0),
            ..InstanceUsage::idle(instance, at)
        };
        host.cpu_millis += usage.cpu_millis;
        host.memory_bytes += usage.memory_bytes;
        v1::InstanceUsage::from(&usage)
    };
    let instances = instances.running().map(sample).collect();
    v1::UsageMoment { host: Some((&host).into()), instances }
}

/// What an agent that has run for a long time sends to a new leader.
pub(super) fn history(
    node: &NodeDescription,
    instances: &HollowInstances,
    wanted: u32,
    now: Timestamp,
) -> v1::UsageHistory {
    let ages =
        (0..HISTORY_MOMENTS.min(wanted)).take(HISTORY_SAMPLES / instances.running().count().max(1)).rev();
    v1::UsageHistory {
        moments: ages.map(|age| moment(node, instances, now - SAMPLE_EVERY * 2 * age)).collect(),
    }
}
