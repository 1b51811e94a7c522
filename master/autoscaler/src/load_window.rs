//! Sums the load that balancers reported for each service over the last few seconds: request rate and requests in
//! flight.
//!
//! Invariant: a sum is complete only if every node with a balancer has reported recently. The load of a node that has
//! not reported is unknown, not zero. A service that is absent from a report had no load. Each report is counted once.
//!
//! See `master/src/measurements/usage.rs` for per-node and per-instance measurements.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use skein_common::{
    NodeId, ServiceId, Timestamp,
    metric::load::{LatencyHistogram, LoadReport, PortLoad},
    node::{Liveness, Node},
};

use super::quantity::float;

/// The window for decisions.
pub const WINDOW: Duration = Duration::from_secs(20);
/// The short window, for detecting bursts.
pub const SHORT: Duration = Duration::from_secs(5);
/// A node's load is unknown after this long without a report. A report that covers a longer interval follows an outage,
/// so its counts do not reflect the current load.
const SILENCE: Duration = Duration::from_secs(30);

/// The recent load of all services over all nodes.
#[derive(Debug, Default)]
pub struct LoadWindow {
    nodes: BTreeMap<NodeId, NodeReport>,
    /// Sums of the latest reports from all nodes.
    gauges: BTreeMap<ServiceId, RequestGauge>,
    /// Oldest first.
    ticks: VecDeque<LoadTick>,
    complete: bool,
}

/// The latest report from a node.
#[derive(Debug)]
struct NodeReport {
    at: Timestamp,
    /// Whether its counts are included in the ticks.
    counted: bool,
    gauges: BTreeMap<ServiceId, RequestGauge>,
}

#[derive(Debug, Clone, Copy, Default)]
struct RequestGauge {
    under_way: u64,
    waiting: u64,
}

/// The load between two passes.
#[derive(Debug)]
struct LoadTick {
    at: Timestamp,
    /// The interval that the counts cover, averaged across nodes.
    length: Duration,
    services: BTreeMap<ServiceId, RequestTotals>,
}

#[derive(Debug, Default)]
struct RequestTotals {
    asked: u64,
    /// Total duration of all requests, in seconds. Dividing it by the elapsed time gives the average concurrency.
    busy: f64,
    latencies: LatencyHistogram,
}

/// Sums over several ticks.
#[derive(Debug, Default)]
struct WindowTotals {
    time: Duration,
    asked: u64,
    busy: f64,
}

/// The measured demand for one service.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct MeasuredDemand {
    /// Requests per second from clients, including those that are waiting or were rejected.
    pub rate: f64,
    /// The request rate over the short window.
    pub rate_now: f64,
    /// Average number of requests in flight, plus those that are waiting.
    pub in_flight: f64,
    /// Like `in_flight`, over the short window.
    pub in_flight_now: f64,
    pub p95_ms: f64,
    /// Whether there were requests, or any are in flight or waiting.
    pub wanted: bool,
}

impl LoadWindow {
    /// Adds the reports since the last pass. `with_latencies` returns whether the latencies of a service are needed.
    pub fn take<'a>(
        &mut self,
        now: Timestamp,
        reports: &[(NodeId, Arc<LoadReport>)],
        nodes: impl Iterator<Item = &'a Node>,
        with_latencies: impl Fn(ServiceId) -> bool,
    ) {
        let mut tick = LoadTick { at: now, length: Duration::ZERO, services: BTreeMap::new() };
        let mut time = Duration::ZERO;
        for (node, report) in reports {
            let counted = report.interval <= SILENCE;
            let mut gauges: BTreeMap<ServiceId, RequestGauge> = BTreeMap::new();
            for port in &report.ports {
                if counted {
                    let with_latencies = with_latencies(port.service);
                    let sum = tick.services.entry(port.service).or_default();
                    sum.add(port, report.interval, with_latencies);
                }
                gauges.entry(port.service).or_default().add(port);
            }
            time += if counted { report.interval } else { Duration::ZERO };
            self.nodes.insert(*node, NodeReport { at: now, counted, gauges });
        }
        let was_complete = self.complete;
        self.check(now, nodes);
        if self.complete && !was_complete {
            // The earlier ticks lack the load of the nodes that were unknown.
            self.ticks.clear();
        }
        let known = self.nodes.values().filter(|told| told.counted).count();
        tick.length = time.checked_div(u32::try_from(known).unwrap_or(u32::MAX)).unwrap_or_default();
        if !tick.length.is_zero() {
            self.ticks.push_back(tick);
        }
        while self.ticks.front().is_some_and(|tick| now.since(tick.at) > WINDOW) {
            self.ticks.pop_front();
        }
    }

    /// Removes stale reports, and checks whether every node with a balancer has reported.
    fn check<'a>(&mut self, now: Timestamp, nodes: impl Iterator<Item = &'a Node>) {
        self.nodes.retain(|_, told| now.since(told.at) <= SILENCE);
        self.gauges.clear();
        for (service, gauge) in self.nodes.values().flat_map(|told| &told.gauges) {
            self.gauges.entry(*service).or_default().merge(*gauge);
        }
        let mut expected = 0;
        let mut known = 0;
        for node in nodes.filter(|node| node.description.balances && node.liveness != Liveness::Down) {
            expected += 1;
            known += usize::from(self.nodes.get(&node.id).is_some_and(|told| told.counted));
        }
        self.complete = expected > 0 && known == expected;
    }

    /// Whether the load of all nodes is known.
    pub const fn is_complete(&self) -> bool {
        self.complete
    }

    /// Whether there is any data at all.
    pub fn is_known(&self) -> bool {
        !self.ticks.is_empty()
    }

    pub fn of(&self, service: ServiceId) -> MeasuredDemand {
        let (mut long, mut short) = (WindowTotals::default(), WindowTotals::default());
        let mut latencies = LatencyHistogram::default();
        for tick in self.ticks.iter().rev() {
            let sum = tick.services.get(&service);
            // Includes the number of whole ticks that comes closest to the short window.
            if short.time.is_zero() || short.time + tick.length / 2 <= SHORT {
                short.add(tick.length, sum);
            }
            long.add(tick.length, sum);
            if let Some(sum) = sum {
                latencies.merge(&sum.latencies);
            }
        }
        let gauge = self.gauges.get(&service).copied().unwrap_or_default();
        MeasuredDemand {
            rate: long.rate(gauge),
            rate_now: short.rate(gauge),
            in_flight: long.in_flight(gauge),
            in_flight_now: short.in_flight(gauge),
            p95_ms: latencies.quantile(0.95).map_or(0.0, |latency| latency.as_secs_f64() * 1000.0),
            wanted: gauge.waiting > 0 || gauge.under_way > 0 || long.asked > 0,
        }
    }
}

impl WindowTotals {
    fn add(&mut self, time: Duration, sum: Option<&RequestTotals>) {
        self.time += time;
        self.asked = self.asked.saturating_add(sum.map_or(0, |sum| sum.asked));
        self.busy += sum.map_or(0.0, |sum| sum.busy);
    }

    fn rate(&self, gauge: RequestGauge) -> f64 {
        // A shorter interval would not give a meaningful rate.
        float(self.asked.saturating_add(gauge.waiting)) / self.time.max(SHORT).as_secs_f64()
    }

    fn in_flight(&self, gauge: RequestGauge) -> f64 {
        let under_way =
            if self.time.is_zero() { float(gauge.under_way) } else { self.busy / self.time.as_secs_f64() };
        under_way + float(gauge.waiting)
    }
}

impl RequestTotals {
    fn add(&mut self, port: &PortLoad, time: Duration, with_latencies: bool) {
        self.asked = self.asked.saturating_add(port.front.refused);
        for one in &port.instances {
            self.busy += f64::from(one.in_flight) * time.as_secs_f64();
            self.asked = self.asked.saturating_add(one.counts.tries.saturating_sub(one.counts.retries));
            if with_latencies {
                self.latencies.merge(&one.counts.latencies);
            }
        }
    }
}

impl RequestGauge {
    fn add(&mut self, port: &PortLoad) {
        self.waiting = self.waiting.saturating_add(port.front.waiting.into());
        for one in &port.instances {
            self.under_way = self.under_way.saturating_add(one.in_flight.into());
        }
    }

    fn merge(&mut self, other: Self) {
        self.under_way = self.under_way.saturating_add(other.under_way);
        self.waiting = self.waiting.saturating_add(other.waiting);
    }
}
