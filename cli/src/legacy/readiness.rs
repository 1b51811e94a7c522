//! Completes a service's readiness where older masters omit parts of it.

use skein_output::text::with_reason;
use skein_proto::v1::{Readiness, ReadinessState, Service};

/// Masters before 0.4 send no summary, and those of 0.1 only the numbers.
pub fn readiness(service: &Service) -> Readiness {
    let status = service.status.clone().unwrap_or_default();
    let mut readiness = status.readiness.unwrap_or_else(|| {
        let is_ready = status.ready.min(status.updated).max(status.completed) >= status.desired;
        let state = if is_ready { ReadinessState::Healthy } else { ReadinessState::Converging };
        Readiness { state: state.into(), message: status.message, ..Default::default() }
    });
    if readiness.summary.is_empty() {
        let (done, word) =
            if service.job.is_some() { (status.completed, "completed") } else { (status.ready, "ready") };
        readiness.summary = with_reason(&format!("{done}/{} {word}", status.desired), &readiness.message);
    }
    readiness
}
