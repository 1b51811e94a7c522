//! Validates an autoscaling policy. Every violation is reported, by protobuf field path.

use std::{collections::BTreeSet, time::Duration};

use super::{
    AutoscaleMetric, AutoscaleMode, AutoscalePolicy, MetricCombination, RateAmount, RateSelect, ScaleRules,
};
use crate::{
    Violations,
    service::{ServiceMode, ServiceSpec, schedule::CronCalendar},
};

const MAX_INSTANCES: u32 = 100_000;
/// Proposals are not remembered for longer than this.
const MAX_WINDOW: Duration = Duration::from_secs(3_600);
const MAX_FLOORS: usize = 64;
const MAX_EXTERNAL: usize = 16;
const MAX_POLICIES: usize = 8;

impl AutoscalePolicy {
    /// Checks what does not depend on the service. `at` is the path of the policy, such as `spec.autoscale`.
    pub fn check(&self, at: &str, found: &mut Violations) {
        let mut bad = |leaf: &str, text: String| found.add(format!("{at}.{leaf}"), text);
        if self.max == 0 {
            bad("max", "is required and must be at least 1".into());
        } else if self.min > self.max {
            bad("min", format!("{} is greater than max ({})", self.min, self.max));
        }
        if self.activation == 0 || (self.activation > self.max && self.max > 0) {
            bad("activation", format!("{} is not between 1 and max", self.activation));
        }
        if !(1..=999).contains(&self.forecast.quantile_permille) {
            bad("forecast.quantile", "must be between 0 and 1, such as 0.9".into());
        }
        if self.forecast.horizon == Some(Duration::ZERO) {
            bad("forecast.horizon", "must be greater than 0".into());
        }
        if self.forecast.horizon.is_some_and(|horizon| horizon > MAX_WINDOW) {
            bad("forecast.horizon", "must be at most one hour".into());
        }
        if self.capacity_milli == Some(0) {
            bad("capacity", "must be greater than 0".into());
        }
        if let MetricCombination::Weighted { alpha_permille: 0, beta_permille: 0 } = self.combination {
            bad("alpha", "alpha and beta cannot both be 0".into());
        }
        if self.tolerance_up_permille > 10_000 {
            bad("tolerance_up", "must be at most 10".into());
        }
        if self.tolerance_down_permille > 1_000 {
            bad("tolerance_down", "must be at most 1".into());
        }
        if self.cooldown > MAX_WINDOW * 24 {
            bad("cooldown", "must be at most one day".into());
        }
        if self.burst.threshold_percent != 0 && self.burst.threshold_percent <= 100 {
            bad("burst.threshold_percent", "must be above 100 %, or 0 to disable it".into());
        }
        if self.burst.window > MAX_WINDOW {
            bad("burst.window", "must be at most one hour".into());
        }
        self.check_targets(at, found);
        check_rules(&self.up, &format!("{at}.up"), found);
        check_rules(&self.down, &format!("{at}.down"), found);
        self.check_floors(at, found);
    }

    fn check_targets(&self, at: &str, found: &mut Violations) {
        let mut seen = BTreeSet::new();
        for target in &self.targets {
            let field = match &target.metric {
                AutoscaleMetric::External { name, .. } if name.is_empty() => {
                    found.add(format!("{at}.targets.external"), "a name is required");
                    continue;
                }
                AutoscaleMetric::External { name, .. } => format!("{at}.targets.external[{name}]"),
                metric => format!("{at}.targets.{metric}"),
            };
            found.add_if(target.value_milli == 0, field.clone(), "a target must be greater than 0");
            found.add_if(!seen.insert(target.metric.to_string()), field, "is specified twice");
        }
        for (name, source) in &self.sources {
            let at = format!("{at}.targets.external[{name}]");
            if let Some((leaf, text)) = source.invalid_field() {
                found.add(format!("{at}{leaf}"), text);
            }
            if !self.targets.iter().any(|target| target.metric.to_string() == *name) {
                found.add(at, "is not used by any target");
            }
        }
        if self.targets.len() > MAX_EXTERNAL {
            found.add(format!("{at}.targets"), format!("must have at most {MAX_EXTERNAL} entries"));
        }
        if self.mode == AutoscaleMode::Schedule && self.floors.is_empty() {
            found.add(format!("{at}.floors"), "mode schedule requires at least one floor");
        }
        if let MetricCombination::Weighted { alpha_permille, beta_permille } = self.combination {
            let weight = |target: &super::MetricTarget| match target.metric.side() {
                super::MetricGroup::Usage => alpha_permille,
                super::MetricGroup::Load => beta_permille,
            };
            if alpha_permille + beta_permille > 0
                && !self.targets.is_empty()
                && self.targets.iter().all(|target| weight(target) == 0)
            {
                found.add(
                    format!("{at}.targets"),
                    "every target has a weight of 0: add a target for the nonzero weight, \
                     or change alpha or beta",
                );
            }
        }
    }

    fn check_floors(&self, at: &str, found: &mut Violations) {
        if self.floors.len() > MAX_FLOORS {
            found.add(format!("{at}.floors"), format!("must have at most {MAX_FLOORS} entries"));
        }
        for (position, floor) in self.floors.iter().enumerate() {
            if floor.min > self.max {
                let text = format!("{} is greater than max ({})", floor.min, self.max);
                found.add(format!("{at}.floors[{position}].min"), text);
            }
            if floor.lasts.is_zero() {
                found.add(format!("{at}.floors[{position}].lasts"), "must be greater than 0");
            }
            if floor.cron.trim().is_empty() {
                let text = "a cron expression such as \"0 8 * * mon-fri\" is required";
                found.add(format!("{at}.floors[{position}].cron"), text);
            }
        }
    }

    /// Validates cron expressions and time zones. As with job schedules, this runs only when a policy is submitted to
    /// the cluster, because the accepted syntax differs between versions.
    pub fn check_times(&self, at: &str, found: &mut Violations) {
        for (position, floor) in self.floors.iter().enumerate() {
            if floor.cron.trim().is_empty() {
                continue;
            }
            if let Err(error) = CronCalendar::new(&floor.cron, &floor.time_zone) {
                found.add(format!("{at}.floors[{position}].{}", error.field()), error.to_string());
            }
        }
    }

    /// Checks the policy for this service.
    pub(in crate::service) fn check_for(&self, spec: &ServiceSpec, found: &mut Violations) {
        self.check("spec.autoscale", found);
        found.check_max("spec.autoscale.max", self.max, MAX_INSTANCES);
        if self.min == 0 && self.mode != AutoscaleMode::Off && !self.can_wake(spec) {
            let text = "nothing could wake the service after it scales to 0: use at least 1, or add a \
                load-balanced port (any mode but host), a route, a floor or an external target";
            found.add("spec.autoscale.min", text);
        }
        if !matches!(spec.mode, ServiceMode::Replicated { .. }) {
            let text = format!("a {} service has no replicas to scale", spec.mode.name());
            found.add("spec.autoscale", text);
        }
        let bounds = [spec.resources.reservation, spec.resources.limit];
        for target in &self.targets {
            let missing = match &target.metric {
                AutoscaleMetric::Cpu if bounds.iter().all(|bound| bound.cpu_millis == 0) => {
                    "is relative to the reservation: set resources.reservations.cpus or a limit, or use cpu_cores"
                }
                AutoscaleMetric::Memory if bounds.iter().all(|bound| bound.memory_bytes == 0) => {
                    "is relative to the reservation: set resources.reservations.memory, or a limit"
                }
                AutoscaleMetric::Load if self.capacity_milli.is_none() => {
                    "is relative to the capacity of one instance: set capacity, in requests per second"
                }
                AutoscaleMetric::External { name, .. } if !self.sources.contains_key(name) => {
                    "has no source: set prometheus, json or grpc"
                }
                _ => continue,
            };
            found.add(format!("spec.autoscale.targets.{}", target.metric), missing);
        }
    }

    /// Usage and latency are measured only while there are instances, so they cannot wake a service that is scaled to
    /// zero.
    fn can_wake(&self, spec: &ServiceSpec) -> bool {
        let is_external =
            |target: &super::MetricTarget| matches!(target.metric, AutoscaleMetric::External { .. });
        spec.is_load_balanced() || !self.floors.is_empty() || self.targets.iter().any(is_external)
    }
}

fn check_rules(rules: &ScaleRules, at: &str, found: &mut Violations) {
    if rules.window > MAX_WINDOW {
        found.add(format!("{at}.window"), "must be at most one hour");
    }
    if rules.policies.len() > MAX_POLICIES {
        found.add(format!("{at}.policies"), format!("must have at most {MAX_POLICIES} entries"));
    }
    if rules.select == RateSelect::Disabled {
        return;
    }
    for (position, policy) in rules.policies.iter().enumerate() {
        let (RateAmount::Instances(amount) | RateAmount::Percent(amount)) = policy.amount;
        if amount == 0 {
            found.add(
                format!("{at}.policies[{position}]"),
                "must be greater than 0; to disable scaling, use select: disabled",
            );
        }
        if policy.period.is_zero() || policy.period > MAX_WINDOW {
            let text = "must be greater than 0 and at most one hour";
            found.add(format!("{at}.policies[{position}].period"), text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{ExternalTargetType, MetricTarget, RatePolicy, ScheduledFloor};
    use super::*;
    use crate::{
        Timestamp,
        service::{ContainerSpec, PortPublishing, PortSpec, Protocol},
    };

    fn policy() -> AutoscalePolicy {
        AutoscalePolicy::new(9).with(AutoscaleMetric::Requests, 10)
    }

    fn findings(policy: &AutoscalePolicy) -> String {
        let mut found = Violations::default();
        policy.check("policy", &mut found);
        policy.check_times("policy", &mut found);
        found.to_string()
    }

    #[test]
    fn violations_are_reported_by_field_path() {
        type Spoil = fn(&mut AutoscalePolicy);
        let floor = || ScheduledFloor {
            cron: "0 8 * * *".into(),
            time_zone: "Europe/Berlin".into(),
            lasts: Duration::from_secs(60),
            min: 3,
        };
        assert_eq!(findings(&AutoscalePolicy { floors: vec![floor()], ..policy() }), "");
        let table: [(Spoil, &str); 17] = [
            (|p| p.max = 0, "policy.max"),
            (|p| p.min = 10, "policy.min"),
            (|p| p.activation = 0, "policy.activation"),
            (|p| p.activation = 10, "policy.activation"),
            (|p| p.targets[0].value_milli = 0, "policy.targets.requests"),
            (|p| p.targets.push(p.targets[0].clone()), "policy.targets.requests"),
            (|p| p.mode = AutoscaleMode::Schedule, "policy.floors"),
            (|p| p.capacity_milli = Some(0), "policy.capacity"),
            (
                |p| p.combination = MetricCombination::Weighted { alpha_permille: 0, beta_permille: 0 },
                "policy.alpha",
            ),
            (
                |p| p.combination = MetricCombination::Weighted { alpha_permille: 1000, beta_permille: 0 },
                "policy.targets",
            ),
            (|p| p.burst.threshold_percent = 100, "policy.burst.threshold_percent"),
            (|p| p.forecast.quantile_permille = 1000, "policy.forecast.quantile"),
            (|p| p.forecast.horizon = Some(Duration::ZERO), "policy.forecast.horizon"),
            (|p| p.tolerance_down_permille = 1001, "policy.tolerance_down"),
            (
                |p| {
                    let amount = RateAmount::Percent(0);
                    p.up.policies = vec![RatePolicy { amount, period: Duration::from_secs(1) }];
                },
                "policy.up.policies[0]",
            ),
            (|p| p.down.window = Duration::from_secs(3601), "policy.down.window"),
            (
                |p| {
                    let metric =
                        AutoscaleMetric::External { name: String::new(), spread: ExternalTargetType::Whole };
                    p.targets.push(MetricTarget { metric, value_milli: 1 });
                },
                "policy.targets.external",
            ),
        ];
        for (spoil, path) in table {
            let mut policy = policy();
            spoil(&mut policy);
            let found = findings(&policy);
            assert!(found.contains(&format!("{path}: ")), "{path}: {found}");
        }
        type SpoilFloor = fn(&mut ScheduledFloor);
        let table: [(SpoilFloor, &str); 5] = [
            (|f| f.min = 10, "min"),
            (|f| f.lasts = Duration::ZERO, "lasts"),
            (|f| f.cron = String::new(), "cron"),
            (|f| f.cron = "0 25 * * *".into(), "cron"),
            (|f| f.time_zone = "Europe/Atlantis".into(), "time_zone"),
        ];
        for (spoil, leaf) in table {
            let mut floors = vec![floor(), floor()];
            spoil(&mut floors[1]);
            let found = findings(&AutoscalePolicy { floors, ..policy() });
            assert!(found.contains(&format!("policy.floors[1].{leaf}: ")), "{leaf}: {found}");
        }
    }

    #[test]
    fn targets_require_their_reservation_capacity_or_source() {
        let mut spec = ServiceSpec::new("web", ContainerSpec::new("nginx"));
        for (metric, expected) in [
            (AutoscaleMetric::Cpu, "resources.reservations.cpus"),
            (AutoscaleMetric::Memory, "resources.reservations.memory"),
            (AutoscaleMetric::Load, "capacity"),
            (
                AutoscaleMetric::External { name: "queue".into(), spread: ExternalTargetType::Each },
                "no source",
            ),
        ] {
            spec.autoscale = Some(Box::new(AutoscalePolicy::new(3).with(metric, 70)));
            let found = spec.violations().to_string();
            assert!(found.contains("spec.autoscale.targets.") && found.contains(expected), "{found}");
        }
        spec.resources.limit.cpu_millis = 500;
        spec.autoscale = Some(Box::new(AutoscalePolicy::new(3).with(AutoscaleMetric::Cpu, 70)));
        assert_eq!(spec.violations().to_string(), "");
        spec.autoscale = Some(Box::new(AutoscalePolicy::new(100_001).with(AutoscaleMetric::Cpu, 70)));
        assert!(spec.violations().to_string().contains("spec.autoscale.max: "));
        spec.mode = ServiceMode::Global;
        assert!(spec.violations().to_string().contains("spec.autoscale: "));
    }

    #[test]
    fn scale_to_zero_requires_a_way_to_wake_the_service() {
        let sleeper = |metric| AutoscalePolicy { min: 0, ..AutoscalePolicy::new(3).with(metric, 70) };
        let external = AutoscaleMetric::External { name: "queue".into(), spread: ExternalTargetType::Each };
        let by_calendar = |metric| {
            let floor = ScheduledFloor {
                cron: "0 8 * * *".into(),
                time_zone: String::new(),
                lasts: Duration::from_secs(60),
                min: 1,
            };
            AutoscalePolicy { floors: vec![floor], ..sleeper(metric) }
        };
        let off = AutoscalePolicy { mode: AutoscaleMode::Off, ..sleeper(AutoscaleMetric::Cpu) };
        let (inside, host) = (PortPublishing::Ingress { port: None }, PortPublishing::Host { port: 80 });
        for (policy, publish, wakes) in [
            (sleeper(AutoscaleMetric::Cpu), None, false),
            (sleeper(AutoscaleMetric::InFlight), None, false),
            (sleeper(AutoscaleMetric::Cpu), Some(host), false),
            (sleeper(AutoscaleMetric::Cpu), Some(inside), true),
            (sleeper(external), None, true),
            (by_calendar(AutoscaleMetric::Cpu), None, true),
            (off, None, true),
        ] {
            let mut spec = ServiceSpec::new("web", ContainerSpec::new("nginx"));
            spec.ports.extend(publish.map(|publish| PortSpec {
                container_port: 80,
                protocol: Protocol::Tcp,
                publish,
            }));
            spec.autoscale = Some(Box::new(policy));
            let found = spec.violations().to_string();
            assert_eq!(
                !found.contains("spec.autoscale.min: nothing could wake the service"),
                wakes,
                "{publish:?} {found}"
            );
        }
    }

    #[test]
    fn scheduled_floor_applies_for_its_duration() {
        let floor = ScheduledFloor {
            cron: "0 8 * * mon-fri".into(),
            time_zone: "Europe/Berlin".into(),
            lasts: Duration::from_secs(2 * 3600),
            min: 3,
        };
        // Monday 2024-07-01, 08:00 in Berlin.
        let eight = Timestamp::from_unix_ms(1_719_813_600_000);
        for (minutes, holds) in [(-1i64, false), (0, true), (119, true), (120, false), (24 * 60, true)] {
            let ms = i64::try_from(eight.unix_ms()).unwrap() + minutes * 60_000;
            let now = Timestamp::from_unix_ms(u64::try_from(ms).unwrap());
            assert_eq!(floor.holds(now), holds, "{minutes}");
        }
        assert!(!ScheduledFloor { cron: "what".into(), ..floor }.holds(eight));
    }
}
