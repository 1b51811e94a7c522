//! Instance metrics: the number of instances in each phase, and per-instance resource usage.

use std::collections::BTreeMap;

use skein_common::{
    InstanceId,
    instance::{Instance, InstancePhase, Slot},
    metric::{MetricLabels, usage::InstanceUsage},
};
use skein_master_state::ClusterState;

use super::{ClusterFacts, SampleCollector, cores, service_labels};
use crate::series::INSTANCE_LABEL;

pub(super) fn write(samples: &mut SampleCollector, facts: &ClusterFacts<'_>, max_samples: usize) {
    let mut phases = InstancePhase::ALL.map(|phase| (phase, 0));
    for instance in facts.state.instances() {
        let phase = instance.observed.progress.phase;
        if let Some((_, count)) = phases.iter_mut().find(|(one, _)| *one == phase) {
            *count += 1;
        }
        if samples.0.len() > max_samples {
            continue;
        }
        super::kube::write_instance(samples, facts, instance);
        if let Some(usage) = facts.usage.get(&instance.id).filter(|_| phase.is_running()) {
            write_usage(samples, facts.state, instance, usage);
        }
    }
    let none = MetricLabels::default();
    for (phase, count) in phases {
        samples.count("skein_instances", &none.with("phase", phase.to_string().to_lowercase()), count);
    }
    samples.count("skein_instances_pending", &none, facts.state.pending().count() as u64);
}

/// The resource usage of instances at an earlier time.
pub(super) fn write_past(
    samples: &mut SampleCollector,
    state: &ClusterState,
    usage: &BTreeMap<InstanceId, InstanceUsage>,
) {
    for (instance, usage) in usage.iter().filter_map(|(id, usage)| Some((state.instance(*id)?, usage))) {
        write_usage(samples, state, instance, usage);
    }
}

fn write_usage(
    samples: &mut SampleCollector,
    state: &ClusterState,
    instance: &Instance,
    usage: &InstanceUsage,
) {
    let slot = match instance.slot {
        Slot::Number(number) => number.to_string(),
        Slot::Node(node) => state.node_name(node),
    };
    let node = instance.node.map(|node| state.node_name(node)).unwrap_or_default();
    let labels = service_labels(state, instance.service)
        .with("slot", slot)
        .with("node", node)
        .with(INSTANCE_LABEL, instance.id.to_string());
    samples.put("skein_instance_cpu_used_cores", &labels, cores(usage.cpu_millis));
    samples.count("skein_instance_memory_working_set_bytes", &labels, usage.memory_bytes);
    if let Some(permille) = usage.throttled_permille {
        samples.put("skein_instance_cpu_throttled_ratio", &labels, f64::from(permille) / 1_000.0);
    }
    samples.count("skein_instance_network_receive_rate", &labels, usage.network_receive_rate);
    samples.count("skein_instance_network_transmit_rate", &labels, usage.network_transmit_rate);
    samples.known("skein_instance_disk_read_rate", &labels, usage.disk_read_rate);
    samples.known("skein_instance_disk_write_rate", &labels, usage.disk_write_rate);
    samples.known("skein_instance_pids", &labels, usage.pids);
    samples.known("skein_instance_oom_kills_total", &labels, usage.oom_kills);
    for (resource, ratio) in super::node::pressures(usage.pressure) {
        samples.put("skein_instance_pressure_ratio", &labels.with("resource", resource), ratio);
    }
    write_ratios(samples, state, instance, usage, &labels);
}

/// Usage relative to the total, where the total is known.
fn write_ratios(
    samples: &mut SampleCollector,
    state: &ClusterState,
    instance: &Instance,
    usage: &InstanceUsage,
    labels: &MetricLabels,
) {
    let resources = state.spec_of(instance).map(|spec| spec.resources).unwrap_or_default();
    let node = instance.node.and_then(|node| state.node(node));
    let capacity = node.map(|node| node.description.capacity).unwrap_or_default();
    for (of, whole) in
        [("reservation", resources.reservation), ("limit", resources.limit), ("node", capacity)]
    {
        for (resource, used, whole) in
            [("cpu", usage.cpu_millis, whole.cpu_millis), ("memory", usage.memory_bytes, whole.memory_bytes)]
        {
            // Most instances have no reservation or limit, and their labels are costly to build.
            if whole > 0 {
                let labels = labels.with("resource", resource).with("of", of);
                samples.ratio("skein_instance_usage_ratio", &labels, used, whole);
            }
        }
    }
}
