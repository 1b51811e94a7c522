//! Validates a service spec. Every violation is reported, by protobuf field path.

use std::{collections::BTreeSet, time::Duration};

use super::{
    BalanceMode, BalancePolicy, BalanceTimeouts as Timeouts, BalancingAlgorithm, ContainerSpec, DEFAULT_PIDS,
    DisruptionBudget, FailureAction, HashBy, HealthTest, LocalityPreference, MAX_HOLD, MAX_INSTANCE_WEIGHT,
    MAX_RETRIES, MAX_SCHEDULED_NAME, MAX_TRUSTED, MAX_WEIGHTS, MIN_CHECK_INTERVAL, Mount, MountKind,
    PortPublishing, PortSpec, ResourceRequirements, RestartCondition, RestartPolicy, ServiceMode,
    ServiceSpec, UpdatePolicy, backup, depends_on, image_reference_error, route,
};
use crate::{Violations, monitoring::check_interval, text_forms::is_name};

/// Keeps Docker's container names short: `skein-<service>-<slot>-<instance>-<attempt>`.
const MAX_NAME: usize = 63;
const MAX_REPLICAS: u32 = 100_000;
/// Each instance needs one port of its node for each of these, and a node has 12,000.
const MAX_PORTS: usize = 1024;
/// Maximum number of instances that one plan of the masters can place.
const MAX_GANG: u32 = 4_096;
/// Specs are stored in the Raft log, so one must be small compared with a batch of the log.
const MAX_TEXT_BYTES: usize = 256 * 1024;
/// Docker rejects a lower memory limit.
const MIN_MEMORY_LIMIT: u64 = 6 * 1024 * 1024;
/// The limit of the kernel (`PID_MAX_LIMIT`).
const MAX_PIDS: u32 = 1 << 22;
/// It is part of a file name.
const MAX_FILES_NAME: usize = 200;
/// Maximum number of aliases of a service.
const MAX_ALIASES: usize = 64;
/// Maximum length of a name, and of its labels (RFC 1035, 2.3.4).
const MAX_DOMAIN: usize = 253;
const MAX_DOMAIN_PART: usize = 63;
/// Prefix of labels that only Skein may set.
pub const RESERVED_LABELS: &str = "io.skein.";

impl ServiceSpec {
    /// All errors of the spec; empty when it is valid.
    #[must_use]
    pub fn violations(&self) -> Violations {
        let mut found = Violations::default();
        check_name(&self.name, &mut found);
        check_aliases("spec.aliases", &self.aliases, &mut found);
        self.check_networking(&mut found);
        if let ServiceMode::Replicated { replicas } = self.mode
            && replicas > MAX_REPLICAS
        {
            found.add(
                "spec.mode.replicated.replicas",
                format!("{replicas} exceeds the limit of {MAX_REPLICAS}"),
            );
        }
        if let ServiceMode::Job { completions, .. } = self.mode {
            found.check_range("spec.mode.job.completions", completions, 1..=MAX_REPLICAS);
        }
        if self.mode.is_job() && self.restart.condition == RestartCondition::Any {
            found.add("spec.restart.condition", "a job must be able to finish: use on-failure or none");
        }
        check_job(self, &mut found);
        depends_on::check(self, &mut found);
        super::command_run::check(self, &mut found);
        check_container(&self.container, &mut found);
        check_restart(&self.restart, &mut found);
        check_resources(self.resources, &mut found);
        self.placement.check(&mut found);
        check_ports(&self.ports, &mut found);
        check_update("update", &self.update, &mut found);
        if let Some(rollback) = &self.rollback {
            check_update("rollback", rollback, &mut found);
        }
        check_balance(&self.balance, &mut found);
        route::check(self, &mut found);
        if let Some(autoscale) = &self.autoscale {
            autoscale.check_for(self, &mut found);
        }
        backup::check(self, &mut found);
        super::data::check(self, &mut found);
        super::home::check(self, &mut found);
        super::sizing::check(self, &mut found);
        super::redaction::check(self, &mut found);
        super::container_options::check(self, &mut found);
        check_interval("spec.monitoring_interval", self.monitoring_interval, &mut found);
        if self.disruption == Some(DisruptionBudget::MaxUnavailable(0)) {
            found.add("spec.max_unavailable", "must be at least 1: 0 would block rollouts and drains");
        }
        found
    }
}

fn check_job(spec: &ServiceSpec, found: &mut Violations) {
    if spec.container.attached && !spec.mode.is_job() {
        found.add("spec.container.attached", "only a job can wait for a client");
    }
    if spec.job.gang {
        match spec.mode {
            ServiceMode::Job { completions, parallelism } if (1..completions).contains(&parallelism) => {
                found.add(
                    "spec.mode.job.parallelism",
                    "must be 0 or equal to completions, because a gang runs all its slots concurrently",
                );
            }
            ServiceMode::Job { completions, .. } if completions > MAX_GANG => {
                found.add("spec.mode.job.completions", format!("a gang can have at most {MAX_GANG} slots"));
            }
            ServiceMode::Job { .. } => {}
            _ => found.add("spec.job_policy.gang", "only a replicated job can be placed as a gang"),
        }
    }
    let Some(schedule) = &spec.schedule else { return };
    if !spec.mode.is_job() {
        found.add(
            "spec.schedule",
            format!("a {} service never finishes: only a job can have a schedule", spec.mode.name()),
        );
    }
    if spec.name.len() > MAX_SCHEDULED_NAME {
        found.add(
            "spec.name",
            format!(
                "must be at most {MAX_SCHEDULED_NAME} characters for a scheduled job, because runs \
                are named <name>-<time>"
            ),
        );
    }
    for (position, port) in spec.ports.iter().enumerate() {
        if matches!(port.publish, PortPublishing::Ingress { port: Some(_) }) {
            found.add(
                format!("spec.ports[{position}].published_port"),
                "runs of a scheduled job cannot share a published port: remove it, or use host mode",
            );
        }
    }
    schedule.check_form(found);
}

/// A failed rollback has no earlier spec to return to, and canaries only make sense for a new spec.
fn check_update(name: &str, policy: &UpdatePolicy, found: &mut Violations) {
    found.check_max(&format!("spec.{name}.max_failure_permille"), policy.max_failure_permille, 1000);
    if name == "rollback" && policy.failure_action == FailureAction::Rollback {
        found.add("spec.rollback.failure_action", "a failed rollback can only pause or continue");
    }
    if name == "rollback" && policy.canary > 0 {
        found.add("spec.rollback.canary", "a rollback cannot have canaries");
    }
}

fn check_balance(policy: &BalancePolicy, found: &mut Violations) {
    found.check_max("spec.balance.retries", policy.retries, MAX_RETRIES);
    for (name, limit) in
        [("max_in_flight", policy.limits.in_flight), ("max_connections", policy.limits.connections)]
    {
        if limit == 0 {
            found.add(format!("spec.balance.{name}"), "must be at least 1: 0 would block all traffic");
        }
    }
    let mut ports = BTreeSet::new();
    if let Some(own) = policy.ports.iter().find(|own| own.port == 0 || !ports.insert(own.port)) {
        found.add("spec.balance.ports", format!("port {} is invalid or listed twice", own.port));
    }
    check_shares(policy, found);
    let Timeouts { connect, request, idle, explicit_idle: _, drain: _, explicit_drain: _, hold: _ } =
        policy.timeouts;
    for (name, timeout) in [("connect", connect), ("request", request), ("idle", idle)] {
        if timeout.is_zero() {
            found.add(
                format!("spec.balance.{name}_timeout"),
                "must be greater than 0: 0 would block all traffic",
            );
        }
    }
    if policy.ejection.failures > 0 && policy.ejection.time.is_zero() {
        found.add(
            "spec.balance.ejection_time",
            "must be greater than 0; to disable ejection, set ejection_failures to 0",
        );
    }
    if policy.mode == BalanceMode::Http && policy.send_proxy {
        found.add(
            "spec.balance.send_proxy",
            "requires mode tcp; in mode http, the Forwarded header identifies the client",
        );
    }
    for (field, ranges) in [("proxy_from", &policy.proxy_from), ("forwarded_from", &policy.forwarded_from)] {
        if ranges.len() > MAX_TRUSTED {
            let reason = format!("too many ranges: {} (the limit is {MAX_TRUSTED})", ranges.len());
            found.add(format!("spec.balance.{field}"), reason);
        }
    }
    let BalancingAlgorithm::ConsistentHash { by } = &policy.algorithm else { return };
    if policy.mode == BalanceMode::Tcp && *by != HashBy::Source {
        found
            .add("spec.balance.hash_by", "requires mode http; in mode tcp, only the source address is known");
    }
    if let HashBy::Header(name) | HashBy::Cookie(name) = by
        && (name.is_empty()
            || !name.bytes().all(|byte| byte.is_ascii_graphic() && !b"()<>@,;:\\\"/[]?={}".contains(&byte)))
    {
        found.add("spec.balance.hash_by", format!("{name:?} is not a valid header or cookie name"));
    }
}

fn check_shares(policy: &BalancePolicy, found: &mut Violations) {
    found.check_entries("spec.balance.weights", policy.weights.len(), MAX_WEIGHTS);
    for (position, rule) in policy.weights.iter().enumerate() {
        let field = |leaf: &str| format!("spec.balance.weights[{position}].{leaf}");
        found.add_if(rule.label.is_empty(), field("label"), "a node label is required");
        found.check_max(&field("weight"), rule.weight, MAX_INSTANCE_WEIGHT);
    }
    if let Some(permille) = policy.canary_permille.filter(|permille| *permille > 1_000) {
        found.add(
            "spec.balance.canary_permille",
            format!("{permille} exceeds the maximum of 1000 (all traffic)"),
        );
    }
    if policy.timeouts.hold.is_some_and(|hold| hold > MAX_HOLD) {
        found.add("spec.balance.hold_timeout", format!("must be at most {} s", MAX_HOLD.as_secs()));
    }
    if policy.affinity.is_some_and(|time| time < Duration::from_secs(1)) {
        found.add("spec.balance.affinity", "must be at least 1 s");
    }
    if policy.affinity.is_some() && matches!(policy.algorithm, BalancingAlgorithm::ConsistentHash { .. }) {
        found.add(
            "spec.balance.affinity",
            "cannot be combined with consistent_hash, which already provides client affinity",
        );
    }
    if policy.prefer.is_some() && matches!(policy.algorithm, BalancingAlgorithm::ConsistentHash { .. }) {
        let reason =
            "cannot be combined with consistent_hash, which maps each key to the same instance on every node";
        found.add("spec.balance.prefer", reason);
    }
    if policy.prefer == Some(LocalityPreference::SameZone { label: String::new() }) {
        found.add("spec.balance.zone_label", "a node label is required");
    }
    let Some(check) = &policy.check else { return };
    if check.interval < MIN_CHECK_INTERVAL {
        let least = MIN_CHECK_INTERVAL.as_millis();
        found.add("spec.balance.check.interval", format!("must be at least {least} ms"));
    }
    found.add_if(check.timeout.is_zero(), "spec.balance.check.timeout", "must be greater than 0");
    for (leaf, count) in [("fall", check.fall), ("rise", check.rise)] {
        if count == 0 {
            found.add(format!("spec.balance.check.{leaf}"), "must be at least 1");
        }
    }
    let Some(path) = &check.path else { return };
    if !path.starts_with('/') || !path.bytes().all(|byte| byte.is_ascii_graphic()) {
        found.add("spec.balance.check.path", format!("{path:?} is not a valid path: it must start with /"));
    }
    if policy.upstream.is_http2() {
        found.add("spec.balance.check.path", "h2c and h2 instances support only TCP connection checks");
    }
}

/// Reports errors that the engine would detect only on the node.
fn check_process(container: &ContainerSpec, found: &mut Violations) {
    let hostname = &container.hostname;
    let valid = hostname.len() <= MAX_NAME
        && hostname.chars().all(|c| c.is_ascii_alphanumeric() || "-._{} \"".contains(c));
    if !valid {
        found.add("spec.container.hostname", format!("{hostname:?} is not a valid host name"));
    }
    for (position, line) in container.extra_hosts.iter().enumerate() {
        if line.split_once(':').is_none_or(|(name, address)| name.is_empty() || address.is_empty()) {
            found.add(
                format!("spec.container.extra_hosts[{position}]"),
                format!("{line:?} must have the form name:address"),
            );
        }
    }
    for (position, server) in container.dns.iter().enumerate() {
        if server.parse::<std::net::IpAddr>().is_err() {
            found
                .add(format!("spec.container.dns[{position}]"), format!("{server:?} is not a valid address"));
        }
    }
    found.check_range("spec.container.oom_score_adj", container.oom_score_adj, -1000..=1000);
    for (position, limit) in container.ulimits.iter().enumerate() {
        let above = limit.hard != -1 && (limit.soft == -1 || limit.soft > limit.hard);
        if limit.name.is_empty() || above {
            found.add(
                format!("spec.container.ulimits[{position}]"),
                format!(
                    "{:?} {}:{}: a name is required, and the soft limit must not exceed the hard limit",
                    limit.name, limit.soft, limit.hard
                ),
            );
        }
    }
}

fn check_name(name: &str, found: &mut Violations) {
    if name.len() > MAX_NAME || !is_name(name, "_.-") {
        found.add(
            "spec.name",
            format!(
                "{name:?} is not a valid name: use 1 to {MAX_NAME} characters from a-z A-Z 0-9 _ . -, \
                 starting with a letter or digit"
            ),
        );
    }
}

pub(super) fn check_aliases(field: &str, aliases: &[String], found: &mut Violations) {
    if aliases.len() > MAX_ALIASES {
        found.add(field, format!("too many aliases: {} (the limit is {MAX_ALIASES})", aliases.len()));
    }
    let is_part = |part: &str| {
        !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    for (position, alias) in aliases.iter().enumerate() {
        if alias.len() > MAX_DOMAIN || alias.split('.').any(|part| part.len() > MAX_DOMAIN_PART) {
            let description = format!(
                "{alias:?} is too long for a DNS name: use at most {MAX_DOMAIN_PART} characters between dots, and \
                 {MAX_DOMAIN} in total"
            );
            found.add(format!("{field}[{position}]"), description);
        } else if !alias.split('.').all(is_part) {
            let description =
                format!("{alias:?} is not a valid DNS name: use letters, digits, -, _ and dots");
            found.add(format!("{field}[{position}]"), description);
        }
    }
}

fn check_restart(restart: &RestartPolicy, found: &mut Violations) {
    if let (Some(delay), Some(longest)) = (restart.delay, restart.max_delay)
        && longest < delay
    {
        found.add("spec.restart.max_delay", "must not be less than delay");
    }
}

fn check_container(container: &ContainerSpec, found: &mut Violations) {
    if let Some(problem) = image_reference_error(&container.image) {
        found.add("spec.container.image", problem);
    }
    if !container.working_dir.is_empty() && !container.working_dir.starts_with('/') {
        found.add(
            "spec.container.working_dir",
            format!("{:?} is not an absolute path", container.working_dir),
        );
    }
    for (position, mount) in container.configs.iter().enumerate() {
        mount.check(&format!("spec.container.configs[{position}]"), found);
    }
    for name in container.environment.keys() {
        if name.is_empty() || name.contains(['=', '\0']) {
            found.add("spec.container.environment", format!("{name:?} is not a valid variable name"));
        }
    }
    for name in container.labels.keys().filter(|name| name.starts_with(RESERVED_LABELS)) {
        found.add(
            "spec.container.labels",
            format!("{name:?}: labels that begin with {RESERVED_LABELS} are reserved"),
        );
    }
    let text: usize = container
        .environment
        .iter()
        .chain(&container.labels)
        .map(|(name, value)| name.len() + value.len())
        .sum::<usize>()
        + container.command.iter().chain(&container.entrypoint).map(String::len).sum::<usize>();
    if text > MAX_TEXT_BYTES {
        found.add(
            "spec.container",
            format!("environment, labels and command total {text} bytes, which exceeds the limit of {MAX_TEXT_BYTES}"),
        );
    }
    check_mounts(&container.mounts, found);
    check_process(container, found);
    if let Some(logging) = &container.logging {
        logging.check(found);
    }
    container.probes.check(found);
    if let Some(access) = &container.host_access {
        access.check(found);
    }
    if container.shm_bytes.is_some_and(|bytes| i64::try_from(bytes).is_err()) {
        found.add("spec.container.shm_bytes", "is too large");
    }
    let text = "a command is required; use `disabled` to turn off the image's health check";
    match container.healthcheck.as_deref().map(|check| &check.test) {
        Some(HealthTest::Exec(words)) => {
            found.add_if(words.is_empty(), "spec.container.healthcheck.exec", text);
        }
        Some(HealthTest::Shell(line)) => {
            found.add_if(line.is_empty(), "spec.container.healthcheck.shell", text);
        }
        _ => {}
    }
}

fn check_mounts(mounts: &[Mount], found: &mut Violations) {
    let mut targets = BTreeSet::new();
    for (position, mount) in mounts.iter().enumerate() {
        let field = |name: &str| format!("spec.container.mounts[{position}].{name}");
        if !mount.target.starts_with('/') {
            found.add(field("target"), format!("{:?} is not an absolute path", mount.target));
        }
        if !targets.insert(mount.target.as_str()) {
            found.add(field("target"), format!("{:?} is mounted twice", mount.target));
        }
        mount.options.check(mount.kind, &field("options"), found);
        match mount.kind {
            MountKind::Bind if !mount.source.starts_with('/') => {
                found.add(field("source"), format!("{:?} is not an absolute path on the node", mount.source));
            }
            MountKind::Tmpfs if !mount.source.is_empty() => {
                found.add(field("source"), "a tmpfs mount cannot have a source");
            }
            MountKind::Bind
                if mount.options.create
                    && [&mount.source, &mount.target].iter().any(|path| path.contains(':')) =>
            {
                found.add(field("options.create"), "a path that is created must not contain a colon");
            }
            _ if mount.options.files.is_some()
                && (!super::is_volume_name(&mount.source) || mount.source.len() > MAX_FILES_NAME) =>
            {
                found.add(
                    field("source"),
                    format!("{:?} is not a valid name for project files", mount.source),
                );
            }
            MountKind::Bind | MountKind::Volume | MountKind::Tmpfs | MountKind::Files => {}
        }
    }
}

fn check_resources(resources: ResourceRequirements, found: &mut Violations) {
    let ResourceRequirements { reservation, limit, pids } = resources;
    found.check_range("spec.resources.pids", pids.unwrap_or(DEFAULT_PIDS), 1..=MAX_PIDS);
    if limit.memory_bytes != 0 && limit.memory_bytes < MIN_MEMORY_LIMIT {
        found.add(
            "spec.resources.limit.memory_bytes",
            format!("must be at least {MIN_MEMORY_LIMIT} (6 MiB), Docker's minimum"),
        );
    }
    if limit.memory_bytes != 0 && reservation.memory_bytes > limit.memory_bytes {
        found.add("spec.resources.reservation.memory_bytes", "the reservation must not exceed the limit");
    }
    if limit.cpu_millis != 0 && reservation.cpu_millis > limit.cpu_millis {
        found.add("spec.resources.reservation.cpu_millis", "the reservation must not exceed the limit");
    }
}

fn check_ports(ports: &[PortSpec], found: &mut Violations) {
    if ports.len() > MAX_PORTS {
        found.add("spec.ports", format!("too many ports: {} (the limit is {MAX_PORTS})", ports.len()));
    }
    let mut published = BTreeSet::new();
    for (position, port) in ports.iter().enumerate() {
        if port.container_port == 0 {
            found.add(format!("spec.ports[{position}].container_port"), "must be between 1 and 65535");
        }
        let outside = match port.publish {
            PortPublishing::Ingress { port } => port,
            PortPublishing::Host { port } => Some(port),
        };
        if outside == Some(0) {
            found.add(
                format!("spec.ports[{position}].published_port"),
                "must be between 1 and 65535 in host mode",
            );
        } else if let Some(number) = outside
            && !published.insert((number, port.protocol))
        {
            found.add(
                format!("spec.ports[{position}].published_port"),
                format!("{number}/{} is published twice", port.protocol),
            );
        }
    }
}

#[cfg(test)]
mod tests;
