//! Tells the services that are meant to run from those that are idle.

use skein_common::service::{ServiceSpec, ZeroCause};
use skein_output::service::state;
use skein_proto::v1::{RunState, Service};

use crate::images::spec_of;

/// Whether the service may exist only for `run`, which deploys it without replicas.
pub fn is_placeholder(spec: &ServiceSpec) -> bool {
    spec.replicas() == Some(0) && spec.autoscale.is_none()
}

/// Whether the cluster runs the service or keeps trying to, even if no container is running at this moment.
pub fn is_active(service: &Service) -> bool {
    let has_finished = service.exited || state(service) == RunState::Completed;
    !(service.stopped
        || has_finished
        || spec_of(service).is_some_and(|spec| spec.is_scaled_to_zero(ZeroCause::Unknown)))
}
