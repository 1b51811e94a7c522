//! The load measured by the balancers. Every node reports it to the leader, which uses it for autoscaling and
//! `skein balance`.
//!
//! Invariant: a report contains the events of its interval (counts) and the state at the end of the interval (gauges).
//! A port or instance that is missing from a report had zero load in that interval; the load is unknown only for a node
//! that has not reported. Sums across nodes are exact. Because latencies are sent as histogram buckets, quantiles
//! across nodes are also exact to within the width of a bucket.
//!
//! See `balance` in `agent/core` for how load is counted, and `load` in `master` for how it is stored.

mod latencies;

use std::{collections::BTreeMap, ops::AddAssign, time::Duration};

pub use self::latencies::{BUCKETS, LatencyHistogram, bucket_of, bucket_start};
use crate::{InstanceId, NodeId, ServiceId, Timestamp, service::Protocol};

/// Clients also cancel requests to a healthy service.
const FEW_CANCELLATIONS: u64 = 3;

/// The activity of a node's balancer since its last report.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LoadReport {
    pub at: Timestamp,
    /// Time since the previous report.
    pub interval: Duration,
    /// Ordered by service and port. Ports without activity are omitted.
    pub ports: Vec<PortLoad>,
}

/// The load of one port of a service on one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortLoad {
    pub service: ServiceId,
    pub container_port: u16,
    pub protocol: Protocol,
    pub published: Option<u16>,
    pub front: FrontLoad,
    /// Ordered by instance. Instances without activity are omitted.
    pub instances: Vec<InstanceLoad>,
}

/// The part of the load that belongs to no instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct FrontLoad {
    /// Requests that are waiting for an instance now.
    pub waiting: u32,
    /// Requests that were rejected because no instance became available in time, or because too many were waiting.
    pub refused: u64,
    /// Clients that connected during the interval.
    pub connections: u64,
    /// Clients that are connected now.
    pub connected: u32,
}

/// The load between one node and one instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstanceLoad {
    pub instance: InstanceId,
    /// Requests in flight; in mode tcp, open connections.
    pub in_flight: u32,
    /// Requests whose response has not started.
    pub unanswered: u32,
    /// WebSockets, and responses that have started but not finished.
    pub streams: u32,
    /// Set while the node sends no requests to the instance.
    pub out: Option<EjectionStatus>,
    pub counts: RequestCounts,
}

/// The events of an interval.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RequestCounts {
    /// Attempts sent to the instance, including those that did not reach it.
    pub tries: u64,
    /// Attempts for requests that had failed on another instance.
    pub retries: u64,
    pub endings: ResultCounts,
    /// Bytes from and to clients: bodies of HTTP requests and responses, or all bytes of connections.
    pub bytes_in: u64,
    pub bytes_out: u64,
    /// How often the instance was ejected.
    pub ejections: u64,
    /// Time from the choice of the instance to the head of its response (mode tcp: to the connection). Only attempts
    /// with a response count.
    pub latencies: LatencyHistogram,
}

/// Results of attempts. In mode tcp, a connection counts as `ok`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ResultCounts {
    /// Status below 400.
    pub ok: u64,
    /// 4xx.
    pub client_errors: u64,
    /// 5xx.
    pub server_errors: u64,
    /// No connection could be opened.
    pub unreachable: u64,
    /// No response before the timeout.
    pub late: u64,
    /// The connection closed before the response arrived.
    pub broken: u64,
    /// The client disconnected before the response.
    pub abandoned: u64,
}

/// Why a node sends no requests to an instance, and for how long after the report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EjectionStatus {
    pub cause: EjectionCause,
    /// Zero = until a health check succeeds.
    pub remaining: Duration,
}

/// Why the instance was ejected: the last of the consecutive failures, or the active health check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EjectionCause {
    ServerErrors,
    Unreachable,
    Late,
    Broken,
    Check,
}

/// The load of one service, summed over all nodes and ports, from the reports of a window.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ServiceLoad {
    /// Number of nodes with reports. With none, the load is unknown.
    pub nodes: u32,
    /// Time that the counts cover: the mean over nodes.
    pub window: Duration,
    /// Its gauges are the sums of the latest reports.
    pub front: FrontLoad,
    pub instances: BTreeMap<InstanceId, InstanceSum>,
}

/// The load of all services over all nodes, summed in one pass.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct LoadSums {
    /// The result for a service that is in no report.
    idle: ServiceLoad,
    services: BTreeMap<ServiceId, ServiceLoad>,
}

/// The load of one instance over all nodes.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct InstanceSum {
    pub in_flight: u32,
    pub counts: RequestCounts,
    /// The nodes that send it no requests at the moment.
    pub out: BTreeMap<NodeId, EjectionStatus>,
}

impl RequestCounts {
    #[must_use]
    pub fn is_zero(&self) -> bool {
        *self == Self::default()
    }

    /// The counts since `earlier`. These counts must include `earlier`.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        let (ends, before) = (&self.endings, &earlier.endings);
        Self {
            tries: self.tries.saturating_sub(earlier.tries),
            retries: self.retries.saturating_sub(earlier.retries),
            endings: ResultCounts {
                ok: ends.ok.saturating_sub(before.ok),
                client_errors: ends.client_errors.saturating_sub(before.client_errors),
                server_errors: ends.server_errors.saturating_sub(before.server_errors),
                unreachable: ends.unreachable.saturating_sub(before.unreachable),
                late: ends.late.saturating_sub(before.late),
                broken: ends.broken.saturating_sub(before.broken),
                abandoned: ends.abandoned.saturating_sub(before.abandoned),
            },
            bytes_in: self.bytes_in.saturating_sub(earlier.bytes_in),
            bytes_out: self.bytes_out.saturating_sub(earlier.bytes_out),
            ejections: self.ejections.saturating_sub(earlier.ejections),
            latencies: self.latencies.since(&earlier.latencies),
        }
    }
}

impl ResultCounts {
    /// Failures that the instance caused. Without a retry, the client would have seen them as errors of the service.
    #[must_use]
    pub const fn failures(&self) -> u64 {
        let unanswered = self.unreachable.saturating_add(self.late).saturating_add(self.broken);
        self.server_errors.saturating_add(unanswered)
    }

    /// The number of finished attempts.
    #[must_use]
    pub const fn all(&self) -> u64 {
        let answered = self.ok.saturating_add(self.client_errors);
        answered.saturating_add(self.failures()).saturating_add(self.abandoned)
    }
}

impl FrontLoad {
    #[must_use]
    pub fn is_zero(&self) -> bool {
        *self == Self::default()
    }
}

impl InstanceLoad {
    /// The load of an instance that has nothing open.
    #[must_use]
    pub const fn new(instance: InstanceId, counts: RequestCounts) -> Self {
        Self { instance, in_flight: 0, unanswered: 0, streams: 0, out: None, counts }
    }

    #[must_use]
    pub fn is_zero(&self) -> bool {
        self.in_flight == 0 && self.out.is_none() && self.counts.is_zero()
    }
}

/// Saturates, because the values come from other nodes and can be anything.
const fn add(sum: &mut u64, more: u64) {
    *sum = sum.saturating_add(more);
}

impl AddAssign<&Self> for RequestCounts {
    fn add_assign(&mut self, other: &Self) {
        add(&mut self.tries, other.tries);
        add(&mut self.retries, other.retries);
        self.endings += other.endings;
        add(&mut self.bytes_in, other.bytes_in);
        add(&mut self.bytes_out, other.bytes_out);
        add(&mut self.ejections, other.ejections);
        self.latencies.merge(&other.latencies);
    }
}

impl AddAssign for ResultCounts {
    fn add_assign(&mut self, other: Self) {
        add(&mut self.ok, other.ok);
        add(&mut self.client_errors, other.client_errors);
        add(&mut self.server_errors, other.server_errors);
        add(&mut self.unreachable, other.unreachable);
        add(&mut self.late, other.late);
        add(&mut self.broken, other.broken);
        add(&mut self.abandoned, other.abandoned);
    }
}

impl ServiceLoad {
    /// Sums the reports of each node, oldest first. The load of a node without reports is unknown. A node whose reports
    /// omit the service had no load for it.
    pub fn sum<'a, R: IntoIterator<Item = &'a LoadReport>>(
        service: ServiceId,
        port: Option<(u16, Protocol)>,
        nodes: impl IntoIterator<Item = (NodeId, R)>,
    ) -> Self {
        let is_wanted = |load: &PortLoad| {
            load.service == service && port.is_none_or(|port| port == (load.container_port, load.protocol))
        };
        let mut sums = LoadSums::of_ports(nodes, is_wanted);
        sums.services.remove(&service).unwrap_or(sums.idle)
    }

    fn add_counts(&mut self, load: &PortLoad) {
        add(&mut self.front.refused, load.front.refused);
        add(&mut self.front.connections, load.front.connections);
        for instance in &load.instances {
            self.instances.entry(instance.instance).or_default().counts += &instance.counts;
        }
    }

    fn add_gauges(&mut self, node: NodeId, load: &PortLoad) {
        self.front.waiting = self.front.waiting.saturating_add(load.front.waiting);
        self.front.connected = self.front.connected.saturating_add(load.front.connected);
        for instance in &load.instances {
            let sum = self.instances.entry(instance.instance).or_default();
            sum.in_flight = sum.in_flight.saturating_add(instance.in_flight);
            sum.out.extend(instance.out.map(|out| (node, out)));
        }
    }

    /// The counts of all instances together.
    #[must_use]
    pub fn counts(&self) -> RequestCounts {
        let mut counts = RequestCounts::default();
        self.instances.values().for_each(|sum| counts += &sum.counts);
        counts
    }

    /// Requests per second from clients, including those that were rejected or are waiting. This is the demand for the
    /// service, not its throughput. Zero before any report.
    #[must_use]
    pub fn rate(&self) -> f64 {
        let counts = self.counts();
        let asked = counts.tries.saturating_sub(counts.retries).saturating_add(self.front.refused);
        self.per_second(asked.saturating_add(self.front.waiting.into()))
    }

    /// The share of attempts that failed. A rejected request counts as a failed attempt, and so does an abandoned one
    /// while nothing succeeds, because the clients of a hung server time out first. `None` = there were none.
    #[must_use]
    pub fn error_ratio(&self) -> Option<f64> {
        let (endings, refused) = (self.counts().endings, self.front.refused);
        let all = endings.all().saturating_add(refused);
        let is_hung = endings.ok == 0 && endings.client_errors == 0 && endings.abandoned > FEW_CANCELLATIONS;
        let failed = if is_hung { all } else { endings.failures().saturating_add(refused) };
        (all > 0).then(|| failed as f64 / all as f64)
    }

    /// Converts a count of the window to a rate per second.
    #[must_use]
    pub fn per_second(&self, count: u64) -> f64 {
        if self.window.is_zero() { 0.0 } else { count as f64 / self.window.as_secs_f64() }
    }

    /// Number of requests in flight.
    #[must_use]
    pub fn in_flight(&self) -> u64 {
        self.instances.values().map(|sum| u64::from(sum.in_flight)).sum()
    }
}

impl LoadSums {
    /// Computes [`ServiceLoad::sum`] for every service.
    pub fn of<'a, R: IntoIterator<Item = &'a LoadReport>>(
        nodes: impl IntoIterator<Item = (NodeId, R)>,
    ) -> Self {
        Self::of_ports(nodes, |_| true)
    }

    fn of_ports<'a, R: IntoIterator<Item = &'a LoadReport>>(
        nodes: impl IntoIterator<Item = (NodeId, R)>,
        is_wanted: impl Fn(&PortLoad) -> bool,
    ) -> Self {
        let mut sums = Self::default();
        let mut time = Duration::ZERO;
        for (node, reports) in nodes {
            let mut newest = None;
            for report in reports {
                newest = Some(report);
                time = time.saturating_add(report.interval);
                for load in report.ports.iter().filter(|load| is_wanted(load)) {
                    sums.services.entry(load.service).or_default().add_counts(load);
                }
            }
            let Some(newest) = newest else { continue };
            sums.idle.nodes += 1;
            for load in newest.ports.iter().filter(|load| is_wanted(load)) {
                sums.services.entry(load.service).or_default().add_gauges(node, load);
            }
        }
        sums.idle.window = time.checked_div(sums.idle.nodes).unwrap_or_default();
        for load in sums.services.values_mut() {
            (load.nodes, load.window) = (sums.idle.nodes, sums.idle.window);
        }
        sums
    }

    /// The load of one service.
    #[must_use]
    pub fn service(&self, service: ServiceId) -> &ServiceLoad {
        self.services.get(&service).unwrap_or(&self.idle)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(seconds: u64, tries: u64, retries: u64, in_flight: u32, waiting: u32) -> LoadReport {
        let counts = RequestCounts { tries, retries, ..RequestCounts::default() };
        let instance = InstanceLoad { in_flight, ..InstanceLoad::new(InstanceId::from_random(1), counts) };
        LoadReport {
            at: Timestamp::from_unix_ms(seconds * 1_000),
            interval: Duration::from_secs(seconds),
            ports: vec![PortLoad {
                service: ServiceId::from_random(1),
                container_port: 80,
                protocol: Protocol::Tcp,
                published: None,
                front: FrontLoad { waiting, refused: 5, ..FrontLoad::default() },
                instances: vec![instance],
            }],
        }
    }

    #[test]
    fn rejected_requests_are_errors() {
        let mut report = report(2, 0, 0, 0, 0);
        for (ok, expected) in [(0, 1.0), (15, 0.25)] {
            report.ports[0].instances[0].counts.endings.ok = ok;
            let sum =
                ServiceLoad::sum(ServiceId::from_random(1), None, [(NodeId::from_random(1), [&report])]);
            assert_eq!(sum.error_ratio(), Some(expected));
        }
        assert_eq!(ServiceLoad::default().error_ratio(), None);
    }

    #[test]
    fn abandoned_requests_are_errors_only_while_nothing_succeeds() {
        let mut report = report(2, 0, 0, 0, 0);
        report.ports[0].front.refused = 0;
        for (ok, abandoned, expected) in [(0, 20, 1.0), (1, 20, 0.0), (0, 2, 0.0)] {
            report.ports[0].instances[0].counts.endings =
                ResultCounts { ok, abandoned, ..Default::default() };
            let sum =
                ServiceLoad::sum(ServiceId::from_random(1), None, [(NodeId::from_random(1), [&report])]);
            assert_eq!(sum.error_ratio(), Some(expected));
        }
    }

    #[test]
    fn tcp_and_udp_load_are_separate_and_can_be_summed() {
        let mut both = report(2, 100, 0, 7, 9);
        both.ports.push(PortLoad { protocol: Protocol::Udp, ..both.ports[0].clone() });
        for (port, expected) in [(None, (14, 200, 18)), (Some((80, Protocol::Udp)), (7, 100, 9))] {
            let sum = ServiceLoad::sum(ServiceId::from_random(1), port, [(NodeId::from_random(1), [&both])]);
            assert_eq!((sum.in_flight(), sum.counts().tries, sum.front.waiting), expected);
        }
    }

    #[test]
    fn counts_are_summed_and_gauges_use_the_latest_report() {
        let (one, two, idle) = (report(2, 100, 10, 7, 9), report(2, 60, 0, 1, 2), LoadReport::default());
        let node = NodeId::from_random;
        let service = ServiceId::from_random(1);
        let nodes = vec![
            (node(1), vec![&one, &two]),
            (node(2), vec![&two, &two]),
            (node(3), vec![]),
            (node(4), vec![&idle]),
        ];
        let sum = ServiceLoad::sum(service, None, nodes.clone());
        assert_eq!((sum.nodes, sum.window), (3, Duration::from_secs(8) / 3));
        assert_eq!((sum.in_flight(), sum.front.waiting, sum.front.refused), (2, 4, 20));
        let asked = f64::from(100 - 10 + 3 * 60 + 20 + 4);
        assert!((sum.rate() - asked / sum.window.as_secs_f64()).abs() < 1e-9);
        let sums = LoadSums::of(nodes.clone());
        assert_eq!(sums.service(service), &sum);
        let other = ServiceId::from_random(2);
        assert_eq!(sums.service(other), &ServiceLoad::sum(other, None, nodes.clone()));
        assert_eq!(
            ServiceLoad::sum(service, Some((81, Protocol::Tcp)), nodes).counts(),
            RequestCounts::default()
        );
        let nobody = ServiceLoad::sum(service, None, Vec::<(NodeId, Vec<&LoadReport>)>::new());
        assert_eq!((nobody.nodes, nobody.rate().to_bits()), (0, 0));
    }
}
