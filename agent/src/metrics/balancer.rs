//! The balancer's metrics: one series per service, port and instance.
//!
//! Invariant: an instance's counters are monotonic while it is an endpoint on this node. Its series is removed when it
//! stops being one.

use std::time::Duration;

use skein_agent_balancer::{MeasuredDescriptors, MeasuredInstance, MeasuredPort};
use skein_common::metric::{
    exposition::ExpositionWriter,
    load::{EjectionCause, LatencyHistogram, RequestCounts, bucket_start},
};

use super::page::ScrapePage;

/// The histogram's bucket bounds are 2ⁿ µs, from half a millisecond to 33 s.
const BOUNDS: std::ops::RangeInclusive<u32> = 9..=25;

/// Labels of one series.
struct SeriesLabels<'a> {
    service: &'a str,
    port: String,
    published: String,
    protocol: String,
    instance: String,
}

impl SeriesLabels<'_> {
    fn labels(&self) -> [(&str, &str); 5] {
        [
            ("service", self.service),
            ("port", &self.port),
            ("published", &self.published),
            ("protocol", &self.protocol),
            ("instance_id", &self.instance),
        ]
    }
}

pub fn write(page: &mut ScrapePage, ports: &[MeasuredPort]) {
    write_ports(page, ports);
    let instances: Vec<(SeriesLabels<'_>, &MeasuredInstance)> = ports
        .iter()
        .flat_map(|port| port.instances.iter().map(move |instance| (series(port, instance), instance)))
        .collect();
    write_gauges(page, &instances);
    write_counters(page, &instances);
    write_request_outcomes(page, &instances);
    let name = "skein_balancer_latency_seconds";
    page.head(name);
    for (series, instance) in &instances {
        write_histogram(&mut page.0, name, series, &instance.counts.latencies, instance.latency_sum);
    }
}

/// Writes the file descriptor metrics, which cover all ports.
pub fn write_descriptors(page: &mut ScrapePage, descriptors: MeasuredDescriptors) {
    page.single("skein_balancer_file_descriptors", Some(descriptors.taken));
    page.single("skein_balancer_file_descriptors_limit", Some(descriptors.most));
    page.single("skein_balancer_refused_connections_total", Some(descriptors.refused));
}

fn series<'a>(port: &'a MeasuredPort, instance: &MeasuredInstance) -> SeriesLabels<'a> {
    SeriesLabels {
        service: &port.name,
        port: port.container_port.to_string(),
        published: port.published.map(|port| port.to_string()).unwrap_or_default(),
        protocol: port.protocol.to_string(),
        instance: instance.instance.to_string(),
    }
}

fn write_ports(page: &mut ScrapePage, ports: &[MeasuredPort]) {
    type Figure = fn(&MeasuredPort) -> u64;
    let families: [(&str, Figure); 5] = [
        ("skein_balancer_endpoints", |port| port.instances.len() as u64),
        ("skein_balancer_waiting_requests", |port| port.front.waiting.into()),
        ("skein_balancer_refused_requests_total", |port| port.front.refused),
        ("skein_balancer_connections", |port| port.front.connected.into()),
        ("skein_balancer_connections_total", |port| port.front.connections),
    ];
    for (name, figure) in families {
        page.head(name);
        for port in ports {
            let (number, published) = (
                port.container_port.to_string(),
                port.published.map(|port| port.to_string()).unwrap_or_default(),
            );
            let protocol = port.protocol.to_string();
            let labels = [
                ("service", port.name.as_str()),
                ("port", &number),
                ("published", &published),
                ("protocol", &protocol),
            ];
            page.0.sample(name, &labels, &[], figure(port));
        }
    }
}

fn write_gauges(page: &mut ScrapePage, instances: &[(SeriesLabels<'_>, &MeasuredInstance)]) {
    let name = "skein_balancer_in_flight_requests";
    page.head(name);
    for (series, instance) in instances {
        page.0.sample(name, &series.labels(), &[], instance.in_flight);
    }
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
        page.0.sample(name, &series.labels(), &[("cause", cause)], 1);
    }
}

fn write_counters(page: &mut ScrapePage, instances: &[(SeriesLabels<'_>, &MeasuredInstance)]) {
    type Figure = fn(&RequestCounts) -> u64;
    let families: [(&str, Figure); 5] = [
        ("skein_balancer_tries_total", |counts| counts.tries),
        ("skein_balancer_retries_total", |counts| counts.retries),
        ("skein_balancer_ejections_total", |counts| counts.ejections),
        ("skein_balancer_received_bytes_total", |counts| counts.bytes_in),
        ("skein_balancer_sent_bytes_total", |counts| counts.bytes_out),
    ];
    for (name, figure) in families {
        page.head(name);
        for (series, instance) in instances {
            page.0.sample(name, &series.labels(), &[], figure(&instance.counts));
        }
    }
}

fn write_request_outcomes(page: &mut ScrapePage, instances: &[(SeriesLabels<'_>, &MeasuredInstance)]) {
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
            page.0.sample(name, &series.labels(), &[("class", class)], count);
        }
    }
}

fn write_histogram(
    text: &mut ExpositionWriter,
    name: &str,
    series: &SeriesLabels<'_>,
    latencies: &LatencyHistogram,
    sum: Duration,
) {
    let bucket = format!("{name}_bucket");
    let mut counts = latencies.counts().peekable();
    let mut below = 0;
    for bound in BOUNDS.map(|doubling| Duration::from_micros(1 << doubling)) {
        while let Some((_, count)) = counts.next_if(|(index, _)| bucket_start(index + 1) <= bound) {
            below += count;
        }
        text.sample(&bucket, &series.labels(), &[("le", &bound.as_secs_f64().to_string())], below);
    }
    let all = latencies.count();
    text.sample(&bucket, &series.labels(), &[("le", "+Inf")], all);
    text.sample(&format!("{name}_sum"), &series.labels(), &[], sum.as_secs_f64());
    text.sample(&format!("{name}_count"), &series.labels(), &[], all);
}
