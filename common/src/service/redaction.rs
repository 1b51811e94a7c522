//! Hides the text that a spec passes on uninterpreted, from readers who may not change the service.
//!
//! A variable can be interpolated anywhere, and clients do not record where, so the field decides and not the value.
//! What names, places and connects a service stays visible: images, paths of mounts, ports, hosts and numbers.
//!
//! Invariant: a redacted spec is invalid, so it can never replace the real one.

use std::collections::BTreeMap;

use super::{
    BackupMethod, ContainerSpec, HealthTest, MetricSource, ProbeTest, Probes, ProcessOverrides, RouteAuth,
    ServiceSpec,
};
use crate::{REDACTED, Violations};

impl ServiceSpec {
    /// The spec with the names of its variables, labels, headers and options, but without their values or commands.
    #[must_use]
    pub fn redacted(&self) -> Self {
        let mut spec = self.clone();
        for value in spec.values().into_iter().filter(|value| !value.is_empty()) {
            REDACTED.clone_into(value);
        }
        spec
    }

    fn values(&mut self) -> Vec<&mut String> {
        // Every field is listed, so that a new one does not compile until it is decided here.
        #[rustfmt::skip]
        let Self {
            labels, container, pre_start, balance, routes, autoscale, backup,
            name: _, mode: _, resources: _, restart: _, placement: _, ports: _, update: _, rollback: _, disruption: _,
            job: _, schedule: _, depends_on: _, aliases: _, networking: _, monitoring_interval: _, data: _, sizing: _,
            availability: _, image_updates: _,
        } = self;
        let mut values = container_values(container);
        values.extend(label_values(labels));
        values.extend(pre_start.iter_mut().flat_map(|step| process_values(&mut step.process)));
        values.extend(balance.check.as_mut().and_then(|check| check.path.as_mut()));
        for rules in routes.iter_mut().map(|route| &mut route.rules) {
            values.extend(rules.request_headers.values_mut().chain(rules.response_headers.values_mut()));
            if let Some(RouteAuth::Forward(auth)) = &mut rules.auth {
                values.push(&mut auth.path);
            }
        }
        for source in autoscale.iter_mut().flat_map(|policy| policy.sources.values_mut()) {
            match source {
                MetricSource::Prometheus { url, query } => values.extend([url, query]),
                MetricSource::Json { url, .. } => values.push(url),
                MetricSource::Grpc { query, .. } => values.push(query),
            }
        }
        match backup.as_mut().map(|policy| &mut policy.method) {
            Some(BackupMethod::Dump { dump, load }) => values.extend(dump.iter_mut().chain(load)),
            Some(BackupMethod::Hold(command)) => values.extend(command),
            Some(BackupMethod::Copy | BackupMethod::Pause | BackupMethod::Stop | BackupMethod::Unpaused)
            | None => {}
        }
        values
    }
}

fn container_values(container: &mut ContainerSpec) -> Vec<&mut String> {
    #[rustfmt::skip]
    let ContainerSpec {
        entrypoint, command, environment, labels, mounts, healthcheck, options, logging,
        probes: Probes { startup, readiness, liveness },
        image: _, removed_environment: _, user: _, working_dir: _, stop_signal: _, stop_grace: _, hostname: _, init: _,
        read_only: _, tty: _, stdin_open: _, cap_add: _, cap_drop: _, groups: _, extra_hosts: _, dns: _, dns_search: _,
        dns_options: _, sysctls: _, ulimits: _, shm_bytes: _, no_new_privileges: _, host_access: _, attached: _,
        configs: _, oom_score_adj: _, pull: _,
    } = container;
    let mut values: Vec<_> = entrypoint.iter_mut().chain(command).chain(environment.values_mut()).collect();
    values.extend(label_values(labels));
    values.extend(logging.iter_mut().flat_map(|logging| logging.options.values_mut()));
    for volume in mounts.iter_mut().map(|mount| &mut mount.options) {
        values.extend(volume.driver_options.values_mut().chain(label_values(&mut volume.labels)));
    }
    if let Some(options) = options.as_deref_mut() {
        values.extend(options.post_start.iter_mut().chain(&mut options.pre_stop).flat_map(process_values));
    }
    match healthcheck.as_mut().map(|check| &mut check.test) {
        Some(HealthTest::Exec(command)) => values.extend(command),
        Some(HealthTest::Shell(line)) => values.push(line),
        Some(HealthTest::Disabled | HealthTest::Inherited) | None => {}
    }
    for probe in [startup, readiness, liveness].into_iter().flatten() {
        match &mut probe.test {
            ProbeTest::Http { path, headers, .. } => values.extend(headers.values_mut().chain([path])),
            ProbeTest::Exec(command) => values.extend(command),
            ProbeTest::Tcp { .. } | ProbeTest::Grpc { .. } => {}
        }
    }
    values
}

fn process_values(process: &mut ProcessOverrides) -> impl Iterator<Item = &mut String> {
    process.command.iter_mut().chain(process.environment.values_mut())
}

/// Clients need Skein's own labels, for example to find a service's stack.
fn label_values(labels: &mut BTreeMap<String, String>) -> impl Iterator<Item = &mut String> {
    let is_own = |name: &str| name.strip_prefix("io.").unwrap_or(name).starts_with("skein.");
    labels.iter_mut().filter_map(move |(name, value)| (!is_own(name)).then_some(value))
}

pub(super) fn check(spec: &ServiceSpec, found: &mut Violations) {
    if spec.clone().values().iter().any(|value| value.as_str() == REDACTED) {
        found.add(
            "spec",
            format!(
                "contains {REDACTED} in place of a value: read it again as a user who may change the service"
            ),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::STACK_LABEL;

    #[test]
    fn a_redacted_spec_keeps_its_names_and_cannot_be_written_back() {
        let mut spec = ServiceSpec::new("shop_db", ContainerSpec::new("postgres:17"));
        spec.labels.insert(STACK_LABEL.to_owned(), "shop".to_owned());
        assert_eq!(spec.redacted(), spec);
        spec.container.environment.insert("PASSWORD".to_owned(), "hunter2".to_owned());
        let redacted = spec.redacted();
        assert_eq!(redacted.container.environment["PASSWORD"], REDACTED);
        assert_eq!([&spec, &redacted].map(|spec| spec.violations().0.len()), [0, 1]);
    }
}
