//! Records the demand of every service as five-minute averages, so that a policy added later starts with a history.
//!
//! Invariant: the units do not depend on a policy. They are requests per second, and CPU usage as a multiple of one
//! instance's reservation (in cores if there is no reservation). [`skein_master_state::state::DemandHistory`] converts
//! them to any target.
//!
//! See `service_forecast` for demand measured by a policy's own metric.

use std::collections::BTreeMap;

use skein_common::{ServiceId, service::AutoscaleMetric};
use skein_master_state::{
    command::DemandBucket,
    state::{ClusterState, DemandHistory, Service},
};

use super::{
    Observations,
    load_window::LoadWindow,
    time_buckets::{self, Mean, stored_need},
    usage_window,
};

/// Units: one request per second and instance, and the full CPU of an instance.
const UNITS: [(AutoscaleMetric, u64); 2] =
    [(AutoscaleMetric::Requests, 1_000), (AutoscaleMetric::Cpu, 100_000)];

/// Accumulates the current five-minute bucket of every service.
#[derive(Debug, Default)]
pub struct DemandRecorder {
    minute: u64,
    bucket: u64,
    services: BTreeMap<ServiceId, [Mean; 2]>,
}

impl DemandRecorder {
    /// Samples the demand once per minute. Returns the previous five-minute buckets once they are complete.
    pub fn sample_demand(
        &mut self,
        state: &ClusterState,
        load: &LoadWindow,
        seen: &Observations<'_>,
    ) -> Vec<(u64, DemandBucket)> {
        let (minute, bucket) =
            (time_buckets::number(seen.now, time_buckets::STEP), DemandHistory::bucket(seen.now));
        if minute == self.minute {
            return Vec::new();
        }
        let number = self.bucket;
        let over = if bucket == number { BTreeMap::new() } else { std::mem::take(&mut self.services) };
        (self.minute, self.bucket) = (minute, bucket);
        let scalable =
            |service: &&std::sync::Arc<Service>| service.spec.replicas().is_some() && service.is_active();
        for service in state.services().filter(scalable) {
            let [requests, cpu] = self.services.entry(service.id).or_default();
            if load.is_complete() {
                requests.add(load.of(service.id).rate);
            }
            if let Some(busy) = usage_window::cpu_demand(state, service, seen.usage, seen.now) {
                cpu.add(busy);
            }
        }
        let over = over.into_iter().flat_map(|(service, means)| demand_buckets(state, service, means));
        over.map(|bucket| (number, bucket)).collect()
    }
}

fn demand_buckets(
    state: &ClusterState,
    service: ServiceId,
    means: [Mean; 2],
) -> impl Iterator<Item = DemandBucket> {
    UNITS.into_iter().zip(means).filter_map(move |((metric, target_milli), mean)| {
        let need_milli = stored_need(mean.value()?);
        // Many services never get any requests, so they need no history.
        let matters = need_milli > 0 || state.demand(service, &metric).is_some();
        matters.then_some(DemandBucket { service, metric, target_milli, need_milli })
    })
}
