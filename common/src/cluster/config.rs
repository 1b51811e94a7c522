//! Cluster-wide settings. A setting that the user has not set follows the default, even if a later version changes that
//! default.
//!
//! Invariant: a config accepted by the API has passed [`ClusterConfig::violations`]. Because it is replicated, it
//! contains no floating-point numbers.
//!
//! See `master/planner` for the effect of the settings.

use std::{fmt, str::FromStr, time::Duration};

use serde::{Deserialize, Serialize};

use super::{
    AcmeConfig, ConsoleConfig, EntryPointConfig, MaintenanceConfig, NetworkingConfig, SizingConfig,
    VolumeBackupConfig,
};
use crate::{
    Violations,
    logs::{LogsConfig, check_retention},
    monitoring::{SamplingMode, SamplingSettings, check_interval},
    network::split_authority,
    omit_defaults::is_default,
    placement::{MAX_PRIORITY, PlacementStrategy},
    pool::PoolsConfig,
};

/// With a shorter interval the cluster would rebalance all the time.
pub const MIN_REBALANCE_INTERVAL: Duration = Duration::from_secs(10);
/// For spread, 100 percent is one instance. A larger value than this is assumed to be a mistake.
pub const MAX_MIN_GAIN_PERCENT: u32 = 10_000;
const MAX_PUBLIC_ADDRESSES: usize = 16;
/// 10^15, in thousandths.
const MAX_WEIGHT: ScoreWeight = ScoreWeight(1_000_000_000_000_000_000);

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterConfig {
    pub scheduling: SchedulingConfig,
    #[serde(skip_serializing_if = "is_default")]
    pub sizing: SizingConfig,
    /// Whether specs keep their [`HostAccess`](crate::service::HostAccess).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub allow_host_access: bool,
    /// Whether `compose up` fails when a dependency is unhealthy. Only a new cluster starts with it, because a project
    /// for 0.6 may rely on the wait for a database that starts slowly.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fail_on_unhealthy_dependency: Option<bool>,
    /// `HOST:PORT` of the masters' API for clients outside their network.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub public_addresses: Vec<String>,
    pub networking: NetworkingConfig,
    #[serde(skip_serializing_if = "is_default")]
    pub pools: PoolsConfig,
    #[serde(skip_serializing_if = "is_default")]
    pub maintenance: MaintenanceConfig,
    pub monitoring: MonitoringConfig,
    #[serde(skip_serializing_if = "is_default")]
    pub logs: LogsConfig,
    #[serde(skip_serializing_if = "is_default")]
    pub acme: AcmeConfig,
    #[serde(skip_serializing_if = "is_default")]
    pub console: ConsoleConfig,
    pub volume_backups: VolumeBackupConfig,
    #[serde(skip_serializing_if = "is_default")]
    pub entry_point: EntryPointConfig,
}

/// How metrics are sampled, stored and exposed. `None` = the default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MonitoringConfig {
    pub interval: Option<Duration>,
    pub sampling: Option<SamplingMode>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep: Option<Duration>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub agent_port: Option<u16>,
}

/// `None` = the default.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SchedulingConfig {
    /// For services that do not set a strategy.
    pub strategy: Option<PlacementStrategy>,
    pub weights: ScoreWeights,
    /// An instance is preempted only for one whose priority is at least this much higher.
    pub preemption_gap: Option<u8>,
    pub rebalance: RebalanceConfig,
}

/// The weights ω₁, ω₂ and ω₃ of the score, and the share of measured utilisation in the second term.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ScoreWeights {
    pub priority: Option<ScoreWeight>,
    pub resources: Option<ScoreWeight>,
    pub constraints: Option<ScoreWeight>,
    /// 0 = utilisation decides only between nodes with equal scores.
    pub utilisation: Option<ScoreWeight>,
}

/// When the cluster rebalances automatically.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RebalanceConfig {
    /// Rebalance after a node has joined or come back, and at the interval.
    pub enabled: Option<bool>,
    pub interval: Option<Duration>,
    /// Minimum gain of a move. For load it is in percent of a node; for spread, one instance is 100.
    pub min_gain_percent: Option<u32>,
    /// Maximum number of concurrent moves.
    pub max_moves: Option<u32>,
}

/// A weight in thousandths. Users write it as a decimal number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ScoreWeight(pub u64);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a valid weight: use a number from 0 to 10^15 with at most three decimal places")]
pub struct ParseWeightError(String);

impl ScoreWeight {
    /// The weights are orders of magnitude apart, so that a more important rule always decides.
    pub const PRIORITY: Self = Self(1_000_000_000_000_000);
    pub const RESOURCES: Self = Self(1_000);
    pub const CONSTRAINTS: Self = Self(1_000_000_000);
    pub const UTILISATION: Self = Self(0);

    #[must_use]
    #[allow(clippy::cast_precision_loss)] // scores need no more
    pub fn value(self) -> f64 {
        self.0 as f64 / 1_000.0
    }
}

impl FromStr for ScoreWeight {
    type Err = ParseWeightError;

    fn from_str(text: &str) -> Result<Self, ParseWeightError> {
        let error = || ParseWeightError(text.to_owned());
        let (whole, decimals) = text.split_once('.').unwrap_or((text, ""));
        let digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
        if whole.is_empty() || decimals.len() > 3 || !digits(whole) || !digits(decimals) {
            return Err(error());
        }
        let whole: u64 = whole.parse().map_err(|_| error())?;
        let part: u64 = format!("{decimals:0<3}").parse().map_err(|_| error())?;
        let weight = whole.checked_mul(1_000).and_then(|whole| whole.checked_add(part)).map(Self);
        weight.filter(|weight| *weight <= MAX_WEIGHT).ok_or_else(error)
    }
}

impl fmt::Display for ScoreWeight {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (whole, part) = (self.0 / 1_000, self.0 % 1_000);
        if part == 0 {
            return whole.fmt(f);
        }
        f.write_str(format!("{whole}.{part:03}").trim_end_matches('0'))
    }
}

impl SchedulingConfig {
    pub const DEFAULT_PREEMPTION_GAP: u8 = 10;

    #[must_use]
    pub fn strategy(&self) -> PlacementStrategy {
        self.strategy.unwrap_or_default()
    }

    #[must_use]
    pub fn preemption_gap(&self) -> u8 {
        self.preemption_gap.unwrap_or(Self::DEFAULT_PREEMPTION_GAP)
    }
}

impl ScoreWeights {
    #[must_use]
    pub fn priority(&self) -> ScoreWeight {
        self.priority.unwrap_or(ScoreWeight::PRIORITY)
    }

    #[must_use]
    pub fn resources(&self) -> ScoreWeight {
        self.resources.unwrap_or(ScoreWeight::RESOURCES)
    }

    #[must_use]
    pub fn constraints(&self) -> ScoreWeight {
        self.constraints.unwrap_or(ScoreWeight::CONSTRAINTS)
    }

    #[must_use]
    pub fn utilisation(&self) -> ScoreWeight {
        self.utilisation.unwrap_or(ScoreWeight::UTILISATION)
    }
}

impl RebalanceConfig {
    pub const DEFAULT_INTERVAL: Duration = Duration::from_secs(600);
    pub const DEFAULT_MIN_GAIN_PERCENT: u32 = 10;
    pub const DEFAULT_MAX_MOVES: u32 = 5;

    #[must_use]
    pub fn enabled(&self) -> bool {
        self.enabled.unwrap_or(false)
    }

    #[must_use]
    pub fn interval(&self) -> Duration {
        self.interval.unwrap_or(Self::DEFAULT_INTERVAL)
    }

    #[must_use]
    pub fn min_gain_percent(&self) -> u32 {
        self.min_gain_percent.unwrap_or(Self::DEFAULT_MIN_GAIN_PERCENT)
    }

    #[must_use]
    pub fn max_moves(&self) -> u32 {
        self.max_moves.unwrap_or(Self::DEFAULT_MAX_MOVES)
    }
}

impl ClusterConfig {
    /// A copy with all defaults filled in.
    #[must_use]
    pub fn effective(&self) -> Self {
        let (scheduling, weights) = (&self.scheduling, &self.scheduling.weights);
        let rebalance = &scheduling.rebalance;
        Self {
            sizing: self.sizing.effective(),
            logs: self.logs.effective(),
            allow_host_access: self.allow_host_access,
            fail_on_unhealthy_dependency: Some(self.fail_on_unhealthy_dependency.unwrap_or(false)),
            public_addresses: self.public_addresses.clone(),
            scheduling: SchedulingConfig {
                strategy: Some(scheduling.strategy()),
                weights: ScoreWeights {
                    priority: Some(weights.priority()),
                    resources: Some(weights.resources()),
                    constraints: Some(weights.constraints()),
                    utilisation: Some(weights.utilisation()),
                },
                preemption_gap: Some(scheduling.preemption_gap()),
                rebalance: RebalanceConfig {
                    enabled: Some(rebalance.enabled()),
                    interval: Some(rebalance.interval()),
                    min_gain_percent: Some(rebalance.min_gain_percent()),
                    max_moves: Some(rebalance.max_moves()),
                },
            },
            networking: self.networking.effective(),
            pools: self.pools,
            maintenance: self.maintenance.effective(),
            monitoring: self.monitoring.effective(),
            acme: self.acme.effective(),
            console: self.console.clone(),
            volume_backups: self.volume_backups.effective(),
            entry_point: self.entry_point.effective(),
        }
    }

    /// All errors, by field path.
    #[must_use]
    pub fn violations(&self) -> Violations {
        let mut found = Violations::default();
        let field = "config.api.public_addresses";
        if self.public_addresses.len() > MAX_PUBLIC_ADDRESSES {
            found.add(field, format!("too many addresses (the limit is {MAX_PUBLIC_ADDRESSES})"));
        }
        for address in &self.public_addresses {
            if !matches!(split_authority(address), Some((_, Some(_)))) {
                found.add(field, format!("{address:?} is not HOST:PORT, such as 203.0.113.7:7070"));
            }
        }
        let scheduling = &self.scheduling;
        if let Some(gap) = scheduling.preemption_gap.filter(|gap| !(1..=MAX_PRIORITY).contains(gap)) {
            let text = format!(
                "{gap} is not between 1 and {MAX_PRIORITY}: instances of equal priority never preempt each other"
            );
            found.add("config.scheduling.preemption_gap", text);
        }
        let weights = &scheduling.weights;
        for (name, weight) in [
            ("priority", weights.priority()),
            ("resources", weights.resources()),
            ("constraints", weights.constraints()),
            ("utilisation", weights.utilisation()),
        ] {
            let field = format!("config.scheduling.weights.{name}");
            found.check_max(&field, weight, MAX_WEIGHT);
        }
        scheduling.rebalance.check(&mut found);
        self.networking.check(&mut found);
        self.maintenance.check(&mut found);
        check_interval("config.monitoring.interval", self.monitoring.interval, &mut found);
        check_retention("config.monitoring.keep", self.monitoring.keep, &mut found);
        if self.monitoring.agent_port == Some(0) {
            found.add("config.monitoring.agent_port", "must be a port from 1 to 65535");
        }
        self.logs.check(&mut found);
        self.acme.check(&mut found);
        self.console.check(&mut found);
        self.volume_backups.check(&mut found);
        self.entry_point.check(&mut found);
        found
    }
}

impl MonitoringConfig {
    const DEFAULT_KEEP: Duration = Duration::from_hours(30 * 24);

    /// How long masters store metrics.
    #[must_use]
    pub fn keep(&self) -> Duration {
        self.keep.unwrap_or(Self::DEFAULT_KEEP)
    }

    /// A copy with all defaults filled in.
    #[must_use]
    pub fn effective(&self) -> Self {
        let usual = SamplingSettings::default();
        Self {
            interval: Some(self.interval.unwrap_or(usual.interval)),
            sampling: Some(self.sampling.unwrap_or(usual.sampling)),
            keep: Some(self.keep()),
            agent_port: self.agent_port,
        }
    }
}

impl RebalanceConfig {
    fn check(&self, found: &mut Violations) {
        let field = |name: &str| format!("config.scheduling.rebalance.{name}");
        if let Some(interval) = self.interval.filter(|interval| *interval < MIN_REBALANCE_INTERVAL) {
            let text = format!("{interval:?} is less than {MIN_REBALANCE_INTERVAL:?}");
            found.add(field("interval"), text);
        }
        // Without a minimum gain the rebalancing would never end.
        found.check_range(&field("min_gain_percent"), self.min_gain_percent(), 1..=MAX_MIN_GAIN_PERCENT);
        if self.max_moves == Some(0) {
            found.add(
                field("max_moves"),
                "must be greater than 0; to disable rebalancing, set enabled to false",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weights_are_decimal_numbers() {
        for (text, thousandths, shown) in [
            ("0", Some(0), "0"),
            ("1", Some(1_000), "1"),
            ("0.5", Some(500), "0.5"),
            ("12.040", Some(12_040), "12.04"),
            ("1000000000000000", Some(MAX_WEIGHT.0), "1000000000000000"),
            ("1000000000000000.001", None, ""),
            ("99999999999999999999", None, ""),
            ("", None, ""),
            (".5", None, ""),
            ("-1", None, ""),
            ("1.2345", None, ""),
            ("1e3", None, ""),
        ] {
            let read: Option<ScoreWeight> = text.parse().ok();
            assert_eq!(read.map(|weight| weight.0), thousandths, "{text}");
            assert_eq!(read.map(|weight| weight.to_string()).unwrap_or_default(), shown, "{text}");
        }
    }

    #[test]
    fn all_violations_are_reported() {
        let config = ClusterConfig {
            entry_point: EntryPointConfig::default(),
            sizing: SizingConfig::default(),
            allow_host_access: false,
            fail_on_unhealthy_dependency: None,
            public_addresses: Vec::new(),
            scheduling: SchedulingConfig {
                preemption_gap: Some(101),
                weights: ScoreWeights { constraints: Some(ScoreWeight(u64::MAX)), ..ScoreWeights::default() },
                rebalance: RebalanceConfig {
                    enabled: Some(true),
                    interval: Some(Duration::from_secs(1)),
                    min_gain_percent: Some(0),
                    max_moves: Some(0),
                },
                ..SchedulingConfig::default()
            },
            networking: NetworkingConfig {
                service_addresses: "127.0.0.0/8".parse().ok(),
                ..NetworkingConfig::default()
            },
            pools: PoolsConfig::default(),
            monitoring: MonitoringConfig {
                interval: Some(Duration::from_secs(31)),
                ..MonitoringConfig::default()
            },
            logs: LogsConfig::default(),
            acme: AcmeConfig {
                directory: Some("http://ca.example".to_owned()),
                dns_provider: Some("../sh".to_owned()),
                ..AcmeConfig::default()
            },
            console: ConsoleConfig { host: Some("api.skein".to_owned()), certificate: None },
            maintenance: MaintenanceConfig::default(),
            volume_backups: VolumeBackupConfig {
                location: Some("backups".to_owned()),
                s3_endpoint: Some("server".to_owned()),
                ..VolumeBackupConfig::default()
            },
        };
        let fields: Vec<_> = config.violations().0.into_iter().map(|violation| violation.field).collect();
        assert_eq!(
            fields,
            [
                "config.scheduling.preemption_gap",
                "config.scheduling.weights.constraints",
                "config.scheduling.rebalance.interval",
                "config.scheduling.rebalance.min_gain_percent",
                "config.scheduling.rebalance.max_moves",
                "config.networking.service_addresses",
                "config.monitoring.interval",
                "config.acme.directory",
                "config.acme.dns_provider",
                "config.console.host",
                "config.volume_backups.location",
                "config.volume_backups.s3_endpoint",
            ]
        );
        assert_eq!(ClusterConfig::default().violations(), Violations::default());
        let effective = ClusterConfig::default().effective();
        assert_eq!(
            (effective.violations(), effective.effective()),
            (Violations::default(), effective.clone())
        );
    }
}
