//! Conversions of update policies. Users write them, so every violation is reported.

use skein_common::service::{
    DEFAULT_MONITOR, DEFAULT_PROGRESS_DEADLINE, DisruptionBudget, FailureAction, UpdateOrder, UpdatePolicy,
};

use super::FieldReader;
use crate::{convert::duration_to_wire, v1};

mirror_enum!(UpdateOrder <=> v1::UpdateOrder { StopFirst, StartFirst, Automatic as Unspecified });
mirror_enum!(FailureAction <=> v1::FailureAction { Pause, Continue, Rollback });

/// `name` is the field of the spec: `update` or `rollback`.
pub(super) fn update_policy(
    reader: &mut FieldReader<'_>,
    name: &str,
    wire: v1::UpdatePolicy,
    defaults: UpdatePolicy,
) -> UpdatePolicy {
    let field = |leaf: &str| format!("spec.{name}.{leaf}");
    let order = match reader.variant(&field("order"), wire.order) {
        None | Some(UpdateOrder::Automatic) => defaults.order,
        Some(chosen) => chosen,
    };
    let failure_action =
        reader.variant(&field("failure_action"), wire.failure_action).unwrap_or(defaults.failure_action);
    // Responses fill in every default.
    let is_filled_in = wire.delay.is_some() && wire.progress_deadline.is_some();
    let is_explicit = wire.monitor.is_some() && (wire.explicit_monitor || !is_filled_in);
    let monitor = reader.duration(&field("monitor"), wire.monitor).unwrap_or(DEFAULT_MONITOR);
    UpdatePolicy {
        parallelism: wire.parallelism.unwrap_or(defaults.parallelism),
        order,
        delay: reader.duration(&field("delay"), wire.delay).unwrap_or_default(),
        max_failure_permille: u16::try_from(wire.max_failure_permille).unwrap_or(u16::MAX),
        failure_action,
        progress_deadline: reader
            .duration(&field("progress_deadline"), wire.progress_deadline)
            .unwrap_or(DEFAULT_PROGRESS_DEADLINE),
        canary: wire.canary,
        auto_promote: wire.auto_promote,
        ignores_traffic: wire.ignore_traffic,
        ..defaults.with_recorded_monitor(monitor, is_explicit)
    }
}

outgoing! {
    UpdatePolicy => v1::UpdatePolicy {
        parallelism, order, delay, max_failure_permille, failure_action, progress_deadline, canary,
        auto_promote, ignores_traffic as ignore_traffic,
    }
    to_wire(policy) {
        monitor: Some(duration_to_wire(policy.monitoring_period())),
        explicit_monitor: policy.has_monitor_mark(),
    }
}

impl From<v1::service_spec::Disruption> for DisruptionBudget {
    fn from(wire: v1::service_spec::Disruption) -> Self {
        match wire {
            v1::service_spec::Disruption::MaxUnavailable(most) => Self::MaxUnavailable(most),
            v1::service_spec::Disruption::MinAvailable(least) => Self::MinAvailable(least),
        }
    }
}

impl From<DisruptionBudget> for v1::service_spec::Disruption {
    fn from(disruption: DisruptionBudget) -> Self {
        match disruption {
            DisruptionBudget::MaxUnavailable(most) => Self::MaxUnavailable(most),
            DisruptionBudget::MinAvailable(least) => Self::MinAvailable(least),
        }
    }
}
