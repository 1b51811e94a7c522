//! Reads the service keys that abbreviate a key under `deploy`: `cpus`, `mem_limit`, `mem_reservation` and `scale`.
//!
//! Invariant: as in `docker compose`, a service that sets both forms must give them the same value.

use skein_common::service::{ServiceMode, ServiceSpec};

use crate::{
    diagnostic::{DiagnosticReport, origin::FieldOrigins},
    field::Section,
};

/// `spec` already has the values of `deploy`.
pub fn read(
    section: &Section<'_>,
    spec: &mut ServiceSpec,
    origins: &mut FieldOrigins,
    report: &mut DiagnosticReport,
) {
    let (limit, reservation) = (&mut spec.resources.limit, &mut spec.resources.reservation);
    for (key, long, spec_field, amount) in [
        ("cpus", "limits.cpus", "limit.cpu_millis", &mut limit.cpu_millis),
        ("mem_limit", "limits.memory", "limit.memory_bytes", &mut limit.memory_bytes),
        ("mem_reservation", "reservations.memory", "reservation.memory_bytes", &mut reservation.memory_bytes),
    ] {
        let Some(field) = section.get(key).filter(|field| field.node.as_str() != Some("")) else { continue };
        let value = if key == "cpus" { field.cpu_millis(report) } else { field.bytes(report) };
        let Some(value) = value.filter(|value| *value > 0) else { continue };
        if *amount != 0 && *amount != value {
            field.error(report, format!("differs from deploy.resources.{long}: remove one of them"));
        }
        origins.add(format!("spec.resources.{spec_field}"), &field.path, field.node.at);
        *amount = value;
    }
    let Some(field) = section.get("scale").filter(|field| field.node.as_str() != Some("")) else { return };
    let Some(scale) = field.count(0, report) else { return };
    origins.add("spec.mode", &field.path, field.node.at);
    let has_replicas = section.get("deploy").and_then(|deploy| deploy.map()?.get("replicas")).is_some();
    match &mut spec.mode {
        ServiceMode::Replicated { replicas: count } | ServiceMode::Job { completions: count, .. } => {
            if has_replicas && *count != scale {
                field.error(report, "differs from deploy.replicas: remove one of them");
            }
            *count = scale;
        }
        ServiceMode::Global | ServiceMode::GlobalJob => {
            field.error(report, "a global service has one instance on every node: remove scale");
        }
    }
}
