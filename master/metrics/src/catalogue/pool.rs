//! Pool metrics: node counts and provider failures.

use skein_common::{metric::MetricLabels, pool::PoolPhase};

use super::{ClusterFacts, SampleCollector, float};

pub(super) fn write(samples: &mut SampleCollector, facts: &ClusterFacts<'_>) {
    for pool in facts.state.pools() {
        let labels = MetricLabels::from([("pool", pool.spec.name.clone())]);
        for phase in PoolPhase::ALL {
            let count = pool.count(|one| one == phase);
            samples.count("skein_pool_nodes", &labels.with("phase", phase.to_string()), count.into());
        }
        samples.count("skein_pool_min", &labels, pool.spec.min.into());
        samples.count("skein_pool_max", &labels, pool.spec.max.into());
        samples.put_bool("skein_pool_provider_failing", &labels, !pool.trouble.is_empty());
        if let Some(start) = pool.start_ms {
            samples.put("skein_pool_start_seconds", &labels, float(start) / 1_000.0);
        }
    }
}
