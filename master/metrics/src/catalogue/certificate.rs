//! Computes the expiry times of route certificates.
//!
//! Invariant: a config may contain anything. If it does not contain a certificate, it yields no metric. Certificates
//! are validated by the balancers, not here.

use skein_common::metric::MetricLabels;

use super::{ClusterFacts, SampleCollector};

pub(super) fn write(samples: &mut SampleCollector, facts: &ClusterFacts<'_>) {
    for service in facts.state.services().filter(|service| !service.deleting) {
        for tls in service.spec.routes.iter().filter_map(|route| route.tls.as_ref()) {
            let config = tls.certificate.id.and_then(|id| facts.state.config(id));
            let ends = config.and_then(|config| (facts.certificate_expiry)(&config.spec.content));
            let Some((config, ends)) = config.zip(ends) else { continue };
            let labels = MetricLabels::from([
                ("certificate", config.spec.name.clone()),
                ("service", service.spec.name.clone()),
            ]);
            #[allow(clippy::cast_precision_loss)] // Seconds since 1970.
            samples.put(
                "skein_certificate_expiry_timestamp_seconds",
                &labels,
                (ends.unix_ms() / 1000) as f64,
            );
        }
    }
}
