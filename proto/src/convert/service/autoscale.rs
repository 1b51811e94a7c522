//! Conversions of autoscaling policies. Users write them, so every violation is reported.
//!
//! Invariant: a number that is invalid (NaN, infinite, negative, too large) is a violation and is never replaced.

use std::{collections::BTreeMap, time::Duration};

use skein_common::{
    Violations,
    service::{
        AutoscaleMetric, AutoscaleMode, AutoscalePolicy, BurstPolicy, DEFAULT_RATE_PERIOD,
        ExternalTargetType, ForecastPolicy, MetricCombination, MetricSource, MetricTarget, RateAmount,
        RatePolicy, RateSelect, ScaleRules, ScheduledFloor,
    },
};

use super::FieldReader;
use crate::{convert::duration_to_wire, v1};

/// Larger numbers would lose the precision of thousandths.
const MAX_NUMBER: f64 = 1e12;

mirror_enum!(AutoscaleMode <=> v1::AutoscaleMode { Reactive, Predictive, Hybrid, Schedule, Off });
mirror_enum!(RateSelect <=> v1::RateSelect { Max, Min, Disabled });
outgoing!(ScheduledFloor => v1::ScheduledFloor { cron, time_zone, lasts, min });

/// Reads the policy in the field `at`, such as `spec.autoscale`.
pub(super) fn autoscale_policy(
    reader: &mut FieldReader<'_>,
    at: &str,
    wire: v1::AutoscalePolicy,
) -> AutoscalePolicy {
    let defaults = AutoscalePolicy::new(wire.max);
    let tolerance = reader.tolerance(&format!("{at}.tolerance"), wire.tolerance);
    let up = reader.tolerance(&format!("{at}.tolerance_up"), wire.tolerance_up).or(tolerance);
    let down = reader.tolerance(&format!("{at}.tolerance_down"), wire.tolerance_down).or(tolerance);
    let duration = |reader: &mut FieldReader<'_>, leaf: &str, wire, default| {
        reader.duration(&format!("{at}.{leaf}"), wire).unwrap_or(default)
    };
    AutoscalePolicy {
        min: wire.min.unwrap_or(defaults.min),
        max: wire.max,
        mode: reader.variant(&format!("{at}.mode"), wire.mode).unwrap_or(AutoscaleMode::Hybrid),
        sources: wire.targets.as_ref().map(sources).unwrap_or_default(),
        targets: wire.targets.map(|wire| targets(reader, &format!("{at}.targets"), wire)).unwrap_or_default(),
        capacity_milli: reader.milli(&format!("{at}.capacity"), wire.capacity),
        combination: combination(reader, at, wire.combination, wire.alpha, wire.beta),
        tolerance_up_permille: up.unwrap_or(defaults.tolerance_up_permille),
        tolerance_down_permille: down.unwrap_or(defaults.tolerance_down_permille),
        up: rules(reader, &format!("{at}.up"), wire.up.unwrap_or_default(), defaults.up),
        down: rules(reader, &format!("{at}.down"), wire.down.unwrap_or_default(), defaults.down),
        cooldown: duration(reader, "cooldown", wire.cooldown, defaults.cooldown),
        burst: BurstPolicy {
            threshold_percent: wire.burst_threshold_percent.unwrap_or(defaults.burst.threshold_percent),
            window: duration(reader, "burst_window", wire.burst_window, defaults.burst.window),
        },
        activation: wire.activation.unwrap_or(defaults.activation),
        warm_up: duration(reader, "warm_up", wire.warm_up, defaults.warm_up),
        floors: (0..).zip(wire.floors).map(|(position, wire)| floor(reader, at, position, wire)).collect(),
        forecast: wire.forecast.map(|wire| forecast(reader, at, wire)).unwrap_or_default(),
    }
}

impl TryFrom<v1::AutoscalePolicy> for AutoscalePolicy {
    type Error = Violations;

    /// Reads a policy that is not part of a spec, in a field called `policy`.
    fn try_from(wire: v1::AutoscalePolicy) -> Result<Self, Violations> {
        let mut found = Violations::default();
        let policy = autoscale_policy(&mut FieldReader { found: &mut found }, "policy", wire);
        policy.check("policy", &mut found);
        policy.check_times("policy", &mut found);
        found.into_result(policy)
    }
}

impl FieldReader<'_> {
    /// Reads a number and returns it in thousandths.
    fn milli(&mut self, field: &str, number: Option<f64>) -> Option<u64> {
        let number = number?;
        if !(0.0..=MAX_NUMBER).contains(&number) {
            self.found.add(field, format!("{number} is not a number from 0 to {MAX_NUMBER}"));
            return None;
        }
        // Rounding to 0 would cause another, misleading violation.
        let milli = if number > 0.0 { (number * 1000.0).round().max(1.0) } else { 0.0 };
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        Some(milli as u64)
    }

    fn permille(&mut self, field: &str, number: Option<f64>) -> Option<u32> {
        let milli = self.milli(field, number)?;
        u32::try_from(milli).map_err(|_| self.found.add(field, "is too large")).ok()
    }

    fn tolerance(&mut self, field: &str, number: Option<f64>) -> Option<u16> {
        let permille = self.permille(field, number)?;
        u16::try_from(permille).map_err(|_| self.found.add(field, "must be at most 10")).ok()
    }
}

fn targets(reader: &mut FieldReader<'_>, at: &str, wire: v1::AutoscaleTargets) -> Vec<MetricTarget> {
    let latency = reader.duration(&format!("{at}.latency_p95"), wire.latency_p95);
    let latency_ms = latency.map(|latency| latency.as_secs_f64() * 1000.0);
    let mut found: Vec<MetricTarget> = [
        (AutoscaleMetric::Cpu, wire.cpu_percent),
        (AutoscaleMetric::CpuCores, wire.cpu_cores),
        (AutoscaleMetric::Memory, wire.memory_percent),
        (AutoscaleMetric::Requests, wire.requests_per_second),
        (AutoscaleMetric::InFlight, wire.in_flight),
        (AutoscaleMetric::LatencyP95, latency_ms),
        (AutoscaleMetric::Load, wire.load_percent),
    ]
    .into_iter()
    .filter_map(|(metric, value)| {
        let value_milli = reader.milli(&format!("{at}.{metric}"), value)?;
        Some(MetricTarget { metric, value_milli })
    })
    .collect();
    for external in wire.external {
        let field = format!("{at}.external[{}]", external.name);
        let (spread, value) = match external.target {
            Some(v1::external_target::Target::Value(value)) => (ExternalTargetType::Whole, value),
            Some(v1::external_target::Target::AverageValue(value)) => (ExternalTargetType::Each, value),
            None => {
                reader.found.add(field, "value or average_value is required");
                continue;
            }
        };
        let metric = AutoscaleMetric::External { name: external.name, spread };
        found.extend(
            reader.milli(&field, Some(value)).map(|value_milli| MetricTarget { metric, value_milli }),
        );
    }
    found
}

/// Sources by name. Duplicate names are reported together with the targets.
fn sources(wire: &v1::AutoscaleTargets) -> BTreeMap<String, MetricSource> {
    use v1::external_target::Source;
    let source = |source: &Source| match source.clone() {
        Source::Prometheus(v1::PrometheusSource { url, query }) => MetricSource::Prometheus { url, query },
        Source::Json(v1::JsonSource { url, pointer }) => MetricSource::Json { url, pointer },
        Source::Grpc(v1::GrpcSource { address, query }) => MetricSource::Grpc { address, query },
    };
    let external = wire.external.iter();
    external.filter_map(|one| Some((one.name.clone(), source(one.source.as_ref()?)))).collect()
}

fn source(source: &MetricSource) -> v1::external_target::Source {
    use v1::external_target::Source;
    match source.clone() {
        MetricSource::Prometheus { url, query } => Source::Prometheus(v1::PrometheusSource { url, query }),
        MetricSource::Json { url, pointer } => Source::Json(v1::JsonSource { url, pointer }),
        MetricSource::Grpc { address, query } => Source::Grpc(v1::GrpcSource { address, query }),
    }
}

fn combination(
    reader: &mut FieldReader<'_>,
    at: &str,
    number: i32,
    alpha: Option<f64>,
    beta: Option<f64>,
) -> MetricCombination {
    use v1::AutoscaleCombination as Wire;
    let known = reader.known(&format!("{at}.combination"), number, Wire::try_from(number));
    let alpha = reader.permille(&format!("{at}.alpha"), alpha);
    let beta = reader.permille(&format!("{at}.beta"), beta);
    let weighted = |alpha, beta| MetricCombination::Weighted { alpha_permille: alpha, beta_permille: beta };
    let rest = |one: u32| 1000u32.saturating_sub(one);
    match (known, alpha, beta) {
        (Some(Wire::Max), ..) | (Some(Wire::Unspecified) | None, None, None) => MetricCombination::Largest,
        (_, Some(alpha), Some(beta)) => weighted(alpha, beta),
        (_, Some(alpha), None) => weighted(alpha, rest(alpha)),
        (_, None, Some(beta)) => weighted(rest(beta), beta),
        (Some(Wire::Weighted), None, None) => weighted(500, 500),
    }
}

fn rules(reader: &mut FieldReader<'_>, at: &str, wire: v1::ScaleRules, defaults: ScaleRules) -> ScaleRules {
    let select = reader.variant(&format!("{at}.select"), wire.select).unwrap_or(RateSelect::Max);
    let policies: Vec<RatePolicy> = (0..)
        .zip(wire.policies)
        .filter_map(|(position, wire): (usize, v1::RatePolicy)| {
            let field = format!("{at}.policies[{position}]");
            let period = reader.duration(&format!("{field}.period"), wire.period);
            let amount = match wire.amount {
                Some(v1::rate_policy::Amount::Instances(number)) => RateAmount::Instances(number),
                Some(v1::rate_policy::Amount::Percent(number)) => RateAmount::Percent(number),
                None => {
                    reader.found.add(field, "instances or percent is required");
                    return None;
                }
            };
            Some(RatePolicy { amount, period: period.unwrap_or(DEFAULT_RATE_PERIOD) })
        })
        .collect();
    ScaleRules {
        window: reader.duration(&format!("{at}.window"), wire.window).unwrap_or(defaults.window),
        select,
        policies: if policies.is_empty() { defaults.policies } else { policies },
    }
}

fn floor(
    reader: &mut FieldReader<'_>,
    at: &str,
    position: usize,
    wire: v1::ScheduledFloor,
) -> ScheduledFloor {
    let lasts = reader.duration(&format!("{at}.floors[{position}].lasts"), wire.lasts).unwrap_or_default();
    incoming!(wire => ScheduledFloor { cron, time_zone, min } with { lasts })
}

fn forecast(reader: &mut FieldReader<'_>, at: &str, wire: v1::ForecastPolicy) -> ForecastPolicy {
    let defaults = ForecastPolicy::default();
    let quantile = reader.tolerance(&format!("{at}.forecast.quantile"), wire.quantile);
    ForecastPolicy {
        quantile_permille: quantile.unwrap_or(defaults.quantile_permille),
        horizon: reader.duration(&format!("{at}.forecast.horizon"), wire.horizon),
        only: wire.only,
    }
}

/// Exact below 2^53.
#[allow(clippy::cast_precision_loss)]
fn number(milli: u64) -> f64 {
    milli as f64 / 1000.0
}

impl From<&AutoscalePolicy> for v1::AutoscalePolicy {
    fn from(policy: &AutoscalePolicy) -> Self {
        let (combination, weights) = match policy.combination {
            MetricCombination::Largest => (v1::AutoscaleCombination::Max, None),
            MetricCombination::Weighted { alpha_permille, beta_permille } => {
                (v1::AutoscaleCombination::Weighted, Some((alpha_permille, beta_permille)))
            }
        };
        Self {
            min: Some(policy.min),
            max: policy.max,
            mode: v1::AutoscaleMode::from(policy.mode).into(),
            targets: (!policy.targets.is_empty()).then(|| targets_to_wire(policy)),
            capacity: policy.capacity_milli.map(number),
            combination: combination.into(),
            alpha: weights.map(|(alpha, _)| number(alpha.into())),
            beta: weights.map(|(_, beta)| number(beta.into())),
            tolerance: None,
            tolerance_up: Some(number(policy.tolerance_up_permille.into())),
            tolerance_down: Some(number(policy.tolerance_down_permille.into())),
            up: Some((&policy.up).into()),
            down: Some((&policy.down).into()),
            cooldown: Some(duration_to_wire(policy.cooldown)),
            burst_threshold_percent: Some(policy.burst.threshold_percent),
            burst_window: Some(duration_to_wire(policy.burst.window)),
            activation: Some(policy.activation),
            warm_up: Some(duration_to_wire(policy.warm_up)),
            floors: policy.floors.iter().map(Into::into).collect(),
            forecast: Some(v1::ForecastPolicy {
                quantile: Some(number(policy.forecast.quantile_permille.into())),
                horizon: policy.forecast.horizon.map(duration_to_wire),
                only: policy.forecast.only,
            }),
        }
    }
}

fn targets_to_wire(policy: &AutoscalePolicy) -> v1::AutoscaleTargets {
    let mut wire = v1::AutoscaleTargets::default();
    for target in &policy.targets {
        let value = number(target.value_milli);
        match &target.metric {
            AutoscaleMetric::Cpu => wire.cpu_percent = Some(value),
            AutoscaleMetric::CpuCores => wire.cpu_cores = Some(value),
            AutoscaleMetric::Memory => wire.memory_percent = Some(value),
            AutoscaleMetric::Requests => wire.requests_per_second = Some(value),
            AutoscaleMetric::InFlight => wire.in_flight = Some(value),
            AutoscaleMetric::LatencyP95 => {
                wire.latency_p95 = Some(duration_to_wire(Duration::from_micros(target.value_milli)));
            }
            AutoscaleMetric::Load => wire.load_percent = Some(value),
            AutoscaleMetric::External { name, spread } => wire.external.push(v1::ExternalTarget {
                name: name.clone(),
                source: policy.sources.get(name).map(source),
                target: Some(match spread {
                    ExternalTargetType::Whole => v1::external_target::Target::Value(value),
                    ExternalTargetType::Each => v1::external_target::Target::AverageValue(value),
                }),
            }),
        }
    }
    wire
}

impl From<&ScaleRules> for v1::ScaleRules {
    fn from(rules: &ScaleRules) -> Self {
        let policy = |policy: &RatePolicy| v1::RatePolicy {
            amount: Some(match policy.amount {
                RateAmount::Instances(number) => v1::rate_policy::Amount::Instances(number),
                RateAmount::Percent(number) => v1::rate_policy::Amount::Percent(number),
            }),
            period: Some(duration_to_wire(policy.period)),
        };
        Self {
            window: Some(duration_to_wire(rules.window)),
            select: v1::RateSelect::from(rules.select).into(),
            policies: rules.policies.iter().map(policy).collect(),
        }
    }
}
