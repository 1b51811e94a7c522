//! Autoscaling policies: bounds, targets and scaling rates for the number of instances of a service.
//!
//! Invariant: plain data without floating-point numbers, because specs are compared for equality. Defaults follow
//! Kubernetes. Changing the policy does not restart any instance.
//!
//! See `master/autoscaler` for scaling decisions.

mod check;
mod source;

use std::{borrow::Cow, collections::BTreeMap, fmt, time::Duration};

use serde::{Deserialize, Serialize};

pub use self::source::MetricSource;
use super::{ResourceRequirements, ServiceSpec, schedule::CronCalendar};
use crate::Timestamp;

/// Minimum number of instances when the policy sets none.
pub const DEFAULT_MIN: u32 = 1;
/// The number stays unchanged while the pressure is within 1 ± this value, inclusive (Kubernetes' default).
pub const DEFAULT_TOLERANCE_PERMILLE: u16 = 100;
/// A service shrinks to the largest number proposed within this time (Kubernetes' default).
pub const DEFAULT_DOWN_WINDOW: Duration = Duration::from_secs(300);
/// Within this period, 100 % or 4 instances may be added, and all may be removed (Kubernetes' defaults).
pub const DEFAULT_RATE_PERIOD: Duration = Duration::from_secs(15);
/// A burst starts when the desired count over the short window reaches this percentage of the ready instances
/// (Knative's default).
pub const DEFAULT_BURST_PERCENT: u32 = 200;
/// The service does not shrink for this long after the last sign of a burst (Knative's stable window).
pub const DEFAULT_BURST_WINDOW: Duration = Duration::from_secs(60);
/// During this time after its start, an instance's CPU usage counts only if the instance is Ready and has been measured
/// since (Kubernetes' `--horizontal-pod-autoscaler-cpu-initialization-period`).
pub const DEFAULT_WARM_UP: Duration = Duration::from_secs(300);
/// If an instance lost its readiness later than this after its start, it counts as having been ready before
/// (Kubernetes' `--horizontal-pod-autoscaler-initial-readiness-delay`).
pub const READINESS_DELAY: Duration = Duration::from_secs(30);
/// The quantile of the forecast that is used, in thousandths. It is only slightly above the median, because the reserve
/// above the target covers what cannot be predicted.
pub const DEFAULT_QUANTILE_PERMILLE: u16 = 550;

/// The default target of a service that declares a CPU reservation or limit.
const DEFAULT_CPU_PERCENT: u64 = 70;
/// The default target of other services. It leaves a single-threaded process room for twice its load.
const DEFAULT_CPU_MILLIS: u64 = 500;

/// Bounds, targets and rules for the number of instances.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AutoscalePolicy {
    /// 0 = the service can be scaled to zero while it receives no requests.
    pub min: u32,
    pub max: u32,
    pub mode: AutoscaleMode,
    /// At most one target for each metric. If there is none, see [`AutoscalePolicy::with_default_target`].
    pub targets: Vec<MetricTarget>,
    /// Sources of external metrics, by the name of the target.
    #[serde(default)]
    pub sources: BTreeMap<String, MetricSource>,
    /// Requests per second that one instance serves at a load of 100 %, in thousandths.
    #[serde(default)]
    pub capacity_milli: Option<u64>,
    pub combination: MetricCombination,
    /// The service grows when the pressure is above 1000 + this value, in thousandths of the target.
    pub tolerance_up_permille: u16,
    /// The service shrinks when the pressure is below 1000 − this value.
    pub tolerance_down_permille: u16,
    pub up: ScaleRules,
    pub down: ScaleRules,
    /// Minimum time between two changes; zero = none.
    pub cooldown: Duration,
    pub burst: BurstPolicy,
    /// Minimum number of instances while the service is not scaled to zero.
    pub activation: u32,
    pub warm_up: Duration,
    /// Higher minimums at certain times.
    pub floors: Vec<ScheduledFloor>,
    pub forecast: ForecastPolicy,
}

/// What determines the number of instances.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum AutoscaleMode {
    /// The current measurements.
    Reactive,
    /// The forecast. Measurements are used only while no forecast is reliable enough.
    Predictive,
    /// The larger of the two.
    #[default]
    Hybrid,
    /// Only the scheduled minimums.
    Schedule,
    /// Nothing. The number stays unchanged.
    Off,
}

/// A metric and its target value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetricTarget {
    pub metric: AutoscaleMetric,
    /// In thousandths of the metric's unit.
    pub value_milli: u64,
}

/// What is measured.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum AutoscaleMetric {
    /// Percent of the reservation (or of the limit when there is no reservation), on average.
    Cpu,
    Memory,
    /// Requests per second and instance.
    Requests,
    /// Requests in flight per instance; in mode tcp, connections.
    InFlight,
    /// 95th percentile of the latency, in milliseconds.
    LatencyP95,
    /// Percent of the instances' capacity, see `capacity_milli`.
    Load,
    /// A metric from an external source.
    External {
        name: String,
        spread: ExternalTargetType,
    },
    /// Cores per instance, on average.
    CpuCores,
}

/// How an external metric is compared with its target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ExternalTargetType {
    /// The value itself: twice the target needs twice the instances.
    Whole,
    /// The value divided by the number of instances.
    Each,
}

/// The group of a metric in the weighted formula.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MetricGroup {
    /// Weighted with α.
    Usage,
    /// Weighted with β.
    Load,
}

/// How the proposals of several metrics are combined.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum MetricCombination {
    /// The largest proposal is used (Kubernetes).
    #[default]
    Largest,
    /// pressure = α·usage/target + β·load/target. α and β are normalised over the groups that have a target. Of several
    /// metrics in a group, the one furthest above its target counts.
    Weighted { alpha_permille: u32, beta_permille: u32 },
}

/// Limits on changes in one direction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScaleRules {
    /// When growing, the smallest proposal within this time is used; when shrinking, the largest.
    pub window: Duration,
    pub select: RateSelect,
    /// Empty = no limit.
    pub policies: Vec<RatePolicy>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum RateSelect {
    /// The policy that allows the largest change.
    #[default]
    Max,
    /// The policy that allows the smallest change.
    Min,
    /// No change in this direction.
    Disabled,
}

/// Maximum change within a period.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RatePolicy {
    pub amount: RateAmount,
    pub period: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RateAmount {
    Instances(u32),
    /// Percent of the number at the beginning of the period.
    Percent(u32),
}

/// When the short window decides and the service does not shrink.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BurstPolicy {
    /// Proposal of the short window in percent of the ready instances; zero = never.
    pub threshold_percent: u32,
    /// Counted from the last time above the threshold.
    pub window: Duration,
}

/// A minimum of `min` instances for a limited time, starting at each time that matches the cron expression.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduledFloor {
    /// `0 8 * * mon-fri`.
    pub cron: String,
    /// IANA name; empty = UTC.
    pub time_zone: String,
    pub lasts: Duration,
    pub min: u32,
}

/// The horizon of the forecast, and its quantile.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForecastPolicy {
    pub quantile_permille: u16,
    /// `None` = the measured start-up time plus one decision period.
    pub horizon: Option<Duration>,
    /// The forecast is computed and shown, but does not change the number of instances.
    pub only: bool,
}

impl AutoscalePolicy {
    /// At most `max` instances, all defaults, and no target yet.
    #[must_use]
    pub fn new(max: u32) -> Self {
        Self {
            min: DEFAULT_MIN,
            max,
            mode: AutoscaleMode::default(),
            targets: Vec::new(),
            sources: BTreeMap::new(),
            capacity_milli: None,
            combination: MetricCombination::default(),
            tolerance_up_permille: DEFAULT_TOLERANCE_PERMILLE,
            tolerance_down_permille: DEFAULT_TOLERANCE_PERMILLE,
            up: ScaleRules::up(),
            down: ScaleRules::down(),
            cooldown: Duration::ZERO,
            burst: BurstPolicy::default(),
            activation: 1,
            warm_up: DEFAULT_WARM_UP,
            floors: Vec::new(),
            forecast: ForecastPolicy::default(),
        }
    }

    /// Adds a target, in the unit of the metric.
    #[must_use]
    pub fn with(mut self, metric: AutoscaleMetric, value: u64) -> Self {
        self.targets.push(MetricTarget { metric, value_milli: value.saturating_mul(1000) });
        self
    }

    /// Whether the mode needs a target, and the user has left the choice to Skein.
    #[must_use]
    pub const fn uses_default_target(&self) -> bool {
        self.targets.is_empty() && !matches!(self.mode, AutoscaleMode::Schedule | AutoscaleMode::Off)
    }

    /// Adds a CPU target if the policy needs one. It depends only on declared resources: a learned size follows the
    /// usage per instance, so a target derived from it would drift with the replica count.
    #[must_use]
    pub fn with_default_target(&self, resources: &ResourceRequirements) -> Cow<'_, Self> {
        if !self.uses_default_target() {
            return Cow::Borrowed(self);
        }
        let (reservation, limit) = (resources.reservation.cpu_millis, resources.limit.cpu_millis);
        // A single-threaded process would never reach a percentage of a generous limit.
        let target = if reservation > 0 || (1..=1_000).contains(&limit) {
            MetricTarget { metric: AutoscaleMetric::Cpu, value_milli: DEFAULT_CPU_PERCENT * 1_000 }
        } else {
            MetricTarget { metric: AutoscaleMetric::CpuCores, value_milli: DEFAULT_CPU_MILLIS }
        };
        Cow::Owned(Self { targets: vec![target], combination: MetricCombination::Largest, ..self.clone() })
    }

    /// Target value per instance of a metric that instances share, in thousandths. For a load it is in requests per
    /// second.
    #[must_use]
    pub fn each_milli(&self, target: &MetricTarget) -> u64 {
        match (&target.metric, self.capacity_milli) {
            (AutoscaleMetric::Load, Some(capacity)) => {
                let milli = u128::from(capacity) * u128::from(target.value_milli) / 100_000;
                u64::try_from(milli).unwrap_or(u64::MAX)
            }
            _ => target.value_milli,
        }
    }
}

impl ServiceSpec {
    /// The autoscaling policy, including its default target.
    #[must_use]
    pub fn autoscale_policy(&self) -> Option<Cow<'_, AutoscalePolicy>> {
        Some(self.autoscale.as_ref()?.with_default_target(&self.resources))
    }
}

impl MetricTarget {
    /// Capacity of instances at the target, relative to the target: 1.25 for 80 % of a load. `None` = the metric has no
    /// maximum.
    #[must_use]
    pub fn capacity_ratio(&self) -> Option<f64> {
        let is_share =
            matches!(self.metric, AutoscaleMetric::Cpu | AutoscaleMetric::Memory | AutoscaleMetric::Load);
        let permille = u32::try_from(self.value_milli / 100).ok().filter(|permille| *permille > 0)?;
        is_share.then(|| 1_000.0 / f64::from(permille))
    }
}

impl ScaleRules {
    /// Without delay, by at most 100 % or 4 instances in 15 s, whichever is more.
    #[must_use]
    pub fn up() -> Self {
        let period = DEFAULT_RATE_PERIOD;
        let amounts = [RateAmount::Percent(100), RateAmount::Instances(4)];
        let policies = amounts.map(|amount| RatePolicy { amount, period }).into();
        Self { window: Duration::ZERO, select: RateSelect::Max, policies }
    }

    /// To the largest proposal of the last five minutes.
    #[must_use]
    pub fn down() -> Self {
        let policy = RatePolicy { amount: RateAmount::Percent(100), period: DEFAULT_RATE_PERIOD };
        Self { window: DEFAULT_DOWN_WINDOW, select: RateSelect::Max, policies: vec![policy] }
    }
}

impl Default for BurstPolicy {
    fn default() -> Self {
        Self { threshold_percent: DEFAULT_BURST_PERCENT, window: DEFAULT_BURST_WINDOW }
    }
}

impl Default for ForecastPolicy {
    fn default() -> Self {
        Self { quantile_permille: DEFAULT_QUANTILE_PERMILLE, horizon: None, only: false }
    }
}

impl ScheduledFloor {
    /// Whether the minimum applies at this time. A cron expression that this version cannot parse never applies.
    #[must_use]
    pub fn holds(&self, now: Timestamp) -> bool {
        let calendar = CronCalendar::new(&self.cron, &self.time_zone).ok();
        let began = calendar.and_then(|calendar| calendar.latest(now));
        began.is_some_and(|began| now.since(began) < self.lasts)
    }
}

named!(AutoscaleMode {
    Reactive: "reactive",
    Predictive: "predictive",
    Hybrid: "hybrid",
    Schedule: "schedule",
    Off: "off"
});

impl AutoscaleMode {
    /// Whether forecasts are computed.
    #[must_use]
    pub const fn uses_forecast(self) -> bool {
        matches!(self, Self::Predictive | Self::Hybrid)
    }
}

impl AutoscaleMetric {
    /// Whether agents measure it for each container.
    #[must_use]
    pub const fn is_usage(&self) -> bool {
        matches!(self.side(), MetricGroup::Usage)
    }

    /// Whether balancers measure it.
    #[must_use]
    pub const fn is_traffic(&self) -> bool {
        matches!(self, Self::Requests | Self::InFlight | Self::LatencyP95 | Self::Load)
    }

    #[must_use]
    pub const fn side(&self) -> MetricGroup {
        match self {
            Self::Cpu | Self::CpuCores | Self::Memory => MetricGroup::Usage,
            Self::Requests | Self::InFlight | Self::LatencyP95 | Self::Load | Self::External { .. } => {
                MetricGroup::Load
            }
        }
    }
}

impl fmt::Display for AutoscaleMetric {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Cpu => "cpu",
            Self::CpuCores => "cpu_cores",
            Self::Memory => "memory",
            Self::Requests => "requests",
            Self::InFlight => "in_flight",
            Self::LatencyP95 => "latency_p95",
            Self::Load => "load",
            Self::External { name, .. } => name,
        })
    }
}
