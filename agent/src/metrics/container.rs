//! Container metrics, with cAdvisor's metric names and labels that use Skein's terms.

use skein_common::{Resources, instance::assignment::Assignment, metric::MetricLabels};

use super::page::ScrapePage;
use crate::{
    host::kernel_stats::Stall,
    runtime::{CPU_PERIOD_MICROS, ContainerIdentity, ContainerSample, container_name},
    usage::RunningContainer,
};

type SampleAccessor = fn(&ContainerSample) -> Option<f64>;

const FIGURES: [(&str, SampleAccessor); 28] = [
    ("container_last_seen", |sample| Some((sample.at.unix_ms() / 1_000) as f64)),
    ("container_cpu_usage_seconds_total", |sample| Some(sample.cpu.as_secs_f64())),
    ("container_cpu_cfs_periods_total", |sample| Some(sample.throttling?.periods as f64)),
    ("container_cpu_cfs_throttled_periods_total", |sample| Some(sample.throttling?.throttled_periods as f64)),
    ("container_cpu_cfs_throttled_seconds_total", |sample| Some(sample.throttling?.time.as_secs_f64())),
    ("container_memory_usage_bytes", |sample| Some(sample.memory.usage as f64)),
    ("container_memory_working_set_bytes", |sample| Some(sample.memory.working_set as f64)),
    ("container_memory_cache", |sample| Some(sample.memory.file_cache? as f64)),
    ("container_memory_rss", |sample| Some(sample.memory.anonymous? as f64)),
    ("container_oom_events_total", |sample| Some(sample.oom_kills? as f64)),
    ("container_processes", |sample| Some(sample.processes? as f64)),
    ("container_threads", |sample| Some(sample.pids? as f64)),
    ("container_network_receive_bytes_total", |sample| Some(sample.traffic.receive.bytes as f64)),
    ("container_network_receive_packets_total", |sample| Some(sample.traffic.receive.packets as f64)),
    ("container_network_receive_errors_total", |sample| Some(sample.traffic.receive.errors as f64)),
    ("container_network_receive_packets_dropped_total", |sample| Some(sample.traffic.receive.drops as f64)),
    ("container_network_transmit_bytes_total", |sample| Some(sample.traffic.transmit.bytes as f64)),
    ("container_network_transmit_packets_total", |sample| Some(sample.traffic.transmit.packets as f64)),
    ("container_network_transmit_errors_total", |sample| Some(sample.traffic.transmit.errors as f64)),
    ("container_network_transmit_packets_dropped_total", |sample| Some(sample.traffic.transmit.drops as f64)),
    ("container_fs_reads_bytes_total", |sample| Some(sample.disk?.read as f64)),
    ("container_fs_writes_bytes_total", |sample| Some(sample.disk?.written as f64)),
    ("container_pressure_cpu_waiting_seconds_total", |sample| waiting(sample.stalls.cpu)),
    ("container_pressure_cpu_stalled_seconds_total", |sample| stalled(sample.stalls.cpu)),
    ("container_pressure_memory_waiting_seconds_total", |sample| waiting(sample.stalls.memory)),
    ("container_pressure_memory_stalled_seconds_total", |sample| stalled(sample.stalls.memory)),
    ("container_pressure_io_waiting_seconds_total", |sample| waiting(sample.stalls.io)),
    ("container_pressure_io_stalled_seconds_total", |sample| stalled(sample.stalls.io)),
];

pub(super) fn waiting(stall: Option<Stall>) -> Option<f64> {
    Some(stall?.waiting.as_secs_f64())
}

pub(super) fn stalled(stall: Option<Stall>) -> Option<f64> {
    Some(stall?.stalled.as_secs_f64())
}

/// A container without an assignment from a master is skipped, because its names are not known yet.
pub fn write(page: &mut ScrapePage, node: &str, containers: &[(RunningContainer, ContainerSample)]) {
    let named: Vec<_> = containers
        .iter()
        .filter_map(|(container, sample)| {
            let assignment = container.assignment.as_deref()?;
            Some((labels(node, container, assignment), assignment.resources.limit, sample))
        })
        .collect();
    for (name, figure) in FIGURES {
        let samples = named.iter().filter_map(|(labels, _, sample)| Some((labels, figure(sample)?)));
        page.family(name, samples);
    }
    write_limits(page, &named.iter().map(|(labels, limit, _)| (labels, *limit)).collect::<Vec<_>>());
}

fn write_limits(page: &mut ScrapePage, limits: &[(&MetricLabels, Resources)]) {
    let memory = limits.iter().map(|(labels, limit)| (*labels, limit.memory_bytes));
    page.family("container_spec_memory_limit_bytes", memory);
    let limited: Vec<_> = limits.iter().filter(|(_, limit)| limit.cpu_millis > 0).collect();
    let period = limited.iter().map(|(labels, _)| (*labels, CPU_PERIOD_MICROS));
    page.family("container_spec_cpu_period", period);
    let quota = limited.iter().map(|(labels, limit)| (*labels, limit.cpu_millis * CPU_PERIOD_MICROS / 1_000));
    page.family("container_spec_cpu_quota", quota);
}

/// The label `instance` is reserved: Prometheus sets it to the scraped target.
fn labels(node: &str, container: &RunningContainer, assignment: &Assignment) -> MetricLabels {
    let name = container_name(&ContainerIdentity::of(assignment, container.attempt));
    MetricLabels::from([
        ("id", format!("/docker/{}", container.container)),
        ("name", name),
        ("image", assignment.container.image.clone()),
        ("service", assignment.service_name.clone()),
        ("stack", assignment.stack.clone()),
        ("slot", assignment.slot.to_string()),
        ("instance_id", container.instance.to_string()),
        ("node", node.to_owned()),
    ])
}
