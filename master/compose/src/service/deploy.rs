//! Reads `deploy`: replicas, placement, resources, updates and restarts.

use skein_common::service::{
    DEFAULT_PIDS, DEFAULT_REPLICAS, ResourceRequirements, RestartCondition, RestartPolicy, ServiceMode,
    ServiceSpec,
};

use super::{placement, rollout};
use crate::{
    STACK_LABEL,
    diagnostic::{DiagnosticReport, origin::FieldOrigins},
    field::{Field, Section},
    keys,
};

/// Reads the section, and returns the indexes of the constraints that require a role.
pub fn read(
    field: &Field<'_>,
    spec: &mut ServiceSpec,
    origins: &mut FieldOrigins,
    report: &mut DiagnosticReport,
) -> Vec<usize> {
    let Some(section) = field.section(keys::DEPLOY, report) else { return Vec::new() };
    let mut roles = Vec::new();
    mode(&section, spec, origins, report);
    if let Some(field) = section.get("endpoint_mode")
        && field.choice(&[("vip", false), ("dnsrr", true)], report) == Some(true)
    {
        origins.add("spec.networking.dnsrr", &field.path, field.node.at);
        spec.networking.dnsrr = true;
    }
    if let Some(field) = section.source_of("labels", "spec.labels", origins) {
        for (name, value) in field.labels(report) {
            if name == STACK_LABEL {
                field.error(report, format!("the label {STACK_LABEL} is reserved for Skein: remove it"));
            } else {
                spec.labels.insert(name, value);
            }
        }
    }
    if let Some(field) = section.get("resources") {
        spec.resources = resources(&field, origins, report);
        generic_resources(&field, spec, origins, report);
    }
    if let Some(field) = section.source_of("restart_policy", "spec.restart", origins) {
        let usual = if spec.mode.is_job() { RestartCondition::OnFailure } else { RestartCondition::Any };
        spec.restart = restart(&field, usual, report);
    }
    if let Some(field) = section.source_of("placement", "spec.placement", origins) {
        roles = placement::read(&field, spec, origins, report);
    }
    if let Some(field) = section.source_of("update_config", "spec.update", origins) {
        spec.update = rollout::read(&field, false, spec.availability, report);
    }
    if let Some(field) = section.source_of("rollback_config", "spec.rollback", origins) {
        spec.rollback = Some(rollout::read(&field, true, spec.availability, report));
    }
    roles
}

/// The replicas of a job are the number of successful completions; `x-skein.job` sets how many run at a time.
fn mode(
    section: &Section<'_>,
    spec: &mut ServiceSpec,
    origins: &mut FieldOrigins,
    report: &mut DiagnosticReport,
) {
    let kinds = ["replicated", "global", "replicated-job", "global-job"].map(|kind| (kind, kind));
    let kind = section.choice("mode", &kinds, report).unwrap_or("replicated");
    let replicas = section.source_of("replicas", "spec.mode", origins).and_then(|field| {
        if kind.starts_with("global") {
            return field
                .reject(report, format!("a {kind} service has one instance on every node: remove replicas"));
        }
        field.count(0, report)
    });
    let replicas = replicas.unwrap_or(DEFAULT_REPLICAS);
    spec.mode = match kind {
        "global" => ServiceMode::Global,
        "global-job" => ServiceMode::GlobalJob,
        "replicated-job" => ServiceMode::Job { completions: replicas, parallelism: 0 },
        _ => ServiceMode::Replicated { replicas },
    };
    if spec.mode.is_job() {
        spec.restart.condition = RestartCondition::OnFailure;
    }
}

fn resources(
    field: &Field<'_>,
    origins: &mut FieldOrigins,
    report: &mut DiagnosticReport,
) -> ResourceRequirements {
    let mut found = ResourceRequirements::default();
    let Some(section) = field.section(keys::RESOURCES, report) else { return found };
    origins.add("spec.resources", &field.path, field.node.at);
    if let Some(field) = section.get("limits").and_then(|limits| limits.map()?.get("pids")) {
        origins.add("spec.resources.pids", &field.path, field.node.at);
        found.pids = pids(&field, report);
    }
    for (key, keys, spec_field, amount) in [
        ("limits", keys::LIMIT, "spec.resources.limit", &mut found.limit),
        ("reservations", keys::RESERVATION, "spec.resources.reservation", &mut found.reservation),
    ] {
        let Some(part) = section.get(key).and_then(|field| field.section(keys, report)) else { continue };
        part.source_of("cpus", &format!("{spec_field}.cpu_millis"), origins);
        part.source_of("memory", &format!("{spec_field}.memory_bytes"), origins);
        *amount = part.resources(report);
    }
    found
}

/// Docker's 0 and -1 mean no limit. Skein does not allow that, because one service could use up all processes of a
/// node.
pub fn pids(field: &Field<'_>, report: &mut DiagnosticReport) -> Option<u32> {
    match field.signed(report)? {
        0 | -1 => {
            field.warn(
                report,
                format!(
                    "the number of processes cannot be unlimited: the default limit of {DEFAULT_PIDS} applies"
                ),
            );
            None
        }
        number => u32::try_from(number).ok().or_else(|| {
            field.reject(report, format!("{number} is not a valid number of processes: use 1 or more"))
        }),
    }
}

/// [`resources`] reports errors in their type.
fn generic_resources(
    field: &Field<'_>,
    spec: &mut ServiceSpec,
    origins: &mut FieldOrigins,
    report: &mut DiagnosticReport,
) {
    let reservations = field.map().and_then(|section| section.get("reservations")?.map());
    let Some(field) = reservations.and_then(|section| section.get("generic_resources")) else { return };
    origins.add("spec.placement.generic", &field.path, field.node.at);
    spec.placement.generic = placement::generic_resources(&field, report);
}

fn restart(field: &Field<'_>, usual: RestartCondition, report: &mut DiagnosticReport) -> RestartPolicy {
    let Some(section) = field.section(keys::RESTART, report) else { return RestartPolicy::default() };
    let conditions = [
        ("any", RestartCondition::Any),
        ("on-failure", RestartCondition::OnFailure),
        ("none", RestartCondition::None),
    ];
    let condition = section.choice("condition", &conditions, report);
    let attempts = section.count("max_attempts", 0, report);
    RestartPolicy {
        condition: condition.unwrap_or(usual),
        delay: section.duration("delay", report),
        // As in Docker, 0 means no limit. To disable restarts, use `condition: none`.
        max_attempts: attempts.filter(|attempts| *attempts > 0),
        window: section.duration("window", report).unwrap_or_default(),
        ..RestartPolicy::default()
    }
}
