//! The balancer's metrics: one series per service, port and instance.
//!
//! Invariant: an instance's counters are monotonic while it is an endpoint on this node. Its series is removed when it
//! stops being one.

use std::time::Duration;

use skein_agent_balancer::{MeasuredDescriptors, MeasuredInstance, MeasuredPort};
use skein_common::metric::{
    exposition::ExpositionWriter,
    load::{EjectionCause, bucket_start},
};

use super::page::{Figure, ScrapePage};

/// The histogram's bucket bounds are 2ⁿ µs, from half a millisecond to 33 s.
const BOUNDS: std::ops::RangeInclusive<u32> = 9..=25;

const PORT_FIGURES: [Figure<MeasuredPort>; 5] = [
    ("skein_balancer_endpoints", |port| port.instances.len() as u64),
    ("skein_balancer_waiting_requests", |port| port.front.waiting.into()),
    ("skein_balancer_refused_requests_total", |port| port.front.refused),
    ("skein_balancer_connections", |port| port.front.connected.into()),
    ("skein_balancer_connections_total", |port| port.front.connections),
];
const COUNTERS: [Figure<MeasuredInstance>; 5] = [
    ("skein_balancer_tries_total", |one| one.counts.tries),
    ("skein_balancer_retries_total", |one| one.counts.retries),
    ("skein_balancer_ejections_total", |one| one.counts.ejections),
    ("skein_balancer_received_bytes_total", |one| one.counts.bytes_in),
    ("skein_balancer_sent_bytes_total", |one| one.counts.bytes_out),
];

/// The labels of one series, in the order in which they are written.
type SeriesLabels = Vec<(&'static str, String)>;

pub fn write(page: &mut ScrapePage, ports: &[MeasuredPort]) {
    write_figures(page, &Vec::from_iter(ports.iter().map(|port| (port_labels(port), port))), &PORT_FIGURES);
    let instances: Vec<(SeriesLabels, &MeasuredInstance)> = ports
        .iter()
        .flat_map(|port| port.instances.iter().map(move |instance| (series(port, instance), instance)))
        .collect();
    write_figures(page, &instances, &[("skein_balancer_in_flight_requests", |one| one.in_flight.into())]);
    write_ejections(page, &instances);
    write_figures(page, &instances, &COUNTERS);
    write_request_outcomes(page, &instances);
    let name = "skein_balancer_latency_seconds";
    page.head(name);
    for (series, instance) in &instances {
        write_histogram(&mut page.0, name, series, instance);
    }
}

/// Writes the file descriptor metrics, which cover all ports.
pub fn write_descriptors(page: &mut ScrapePage, descriptors: MeasuredDescriptors) {
    page.single("skein_balancer_file_descriptors", Some(descriptors.taken));
    page.single("skein_balancer_file_descriptors_limit", Some(descriptors.most));
    page.single("skein_balancer_refused_connections_total", Some(descriptors.refused));
}

fn port_labels(port: &MeasuredPort) -> SeriesLabels {
    vec![
        ("service", port.name.clone()),
        ("port", port.container_port.to_string()),
        ("published", port.published.map(|port| port.to_string()).unwrap_or_default()),
        ("protocol", port.protocol.to_string()),
    ]
}

fn series(port: &MeasuredPort, instance: &MeasuredInstance) -> SeriesLabels {
    let mut labels = port_labels(port);
    labels.push(("instance_id", instance.instance.to_string()));
    labels
}

fn pairs(labels: &SeriesLabels) -> Vec<(&str, &str)> {
    labels.iter().map(|(name, value)| (*name, value.as_str())).collect()
}

/// A family without samples keeps its head.
fn write_figures<T>(page: &mut ScrapePage, items: &[(SeriesLabels, &T)], figures: &[Figure<T>]) {
    for (name, figure) in figures {
        page.head(name);
        for (series, item) in items {
            page.0.sample(name, &pairs(series), &[], figure(item));
        }
    }
}

fn write_ejections(page: &mut ScrapePage, instances: &[(SeriesLabels, &MeasuredInstance)]) {
    let name = "skein_balancer_instance_out";
    page.head(name);
    for (series, out) in instances.iter().filter_map(|(series, instance)| Some((series, instance.out?))) {
        let cause = match out.cause {
            EjectionCause::ServerErrors => "server_errors",
            EjectionCause::Unreachable => "unreachable",
            EjectionCause::Late => "late",
            EjectionCause::Broken => "broken",
            EjectionCause::Check => "check",
        };
        page.0.sample(name, &pairs(series), &[("cause", cause)], 1);
    }
}

fn write_request_outcomes(page: &mut ScrapePage, instances: &[(SeriesLabels, &MeasuredInstance)]) {
    let name = "skein_balancer_requests_total";
    page.head(name);
    for (series, instance) in instances {
        let ends = &instance.counts.endings;
        for (class, count) in [
            ("ok", ends.ok),
            ("client_error", ends.client_errors),
            ("server_error", ends.server_errors),
            ("unreachable", ends.unreachable),
            ("late", ends.late),
            ("broken", ends.broken),
            ("abandoned", ends.abandoned),
        ] {
            page.0.sample(name, &pairs(series), &[("class", class)], count);
        }
    }
}

fn write_histogram(text: &mut ExpositionWriter, name: &str, series: &SeriesLabels, of: &MeasuredInstance) {
    let (latencies, sum) = (&of.counts.latencies, of.latency_sum);
    let bucket = format!("{name}_bucket");
    let mut counts = latencies.counts().peekable();
    let mut below = 0;
    for bound in BOUNDS.map(|doubling| Duration::from_micros(1 << doubling)) {
        while let Some((_, count)) = counts.next_if(|(index, _)| bucket_start(index + 1) <= bound) {
            below += count;
        }
        text.sample(&bucket, &pairs(series), &[("le", &bound.as_secs_f64().to_string())], below);
    }
    let all = latencies.count();
    text.sample(&bucket, &pairs(series), &[("le", "+Inf")], all);
    text.sample(&format!("{name}_sum"), &pairs(series), &[], sum.as_secs_f64());
    text.sample(&format!("{name}_count"), &pairs(series), &[], all);
}
