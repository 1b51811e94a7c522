//! How often the usage of machines and containers is measured.
//!
//! Invariant: every interval is short enough that samples stay valid. The autoscaler discards a sample after 45 s.

use std::{
    collections::{BTreeMap, BTreeSet},
    str::FromStr,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{ServiceId, Violations, logs::LogsConfig};

/// With a shorter interval, the measurement itself would dominate the usage.
pub const MIN_INTERVAL: Duration = Duration::from_secs(1);
pub const MAX_INTERVAL: Duration = Duration::from_secs(30);
const DEFAULT_INTERVAL: Duration = Duration::from_secs(10);

/// How measurements are spread over time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum SamplingMode {
    /// At the interval, with a small jitter, so that nodes do not measure at the same time.
    #[default]
    Periodic,
    /// At random times, at the interval on average. Events that recur regularly are therefore neither always missed nor
    /// always measured.
    Random,
}

/// The sampling intervals and other monitoring settings for an agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SamplingSettings {
    pub interval: Duration,
    pub sampling: SamplingMode,
    /// Services that override the interval.
    pub services: BTreeMap<ServiceId, Duration>,
    /// Services whose requests and CPU usage are also watched for jumps.
    pub autoscaled: BTreeSet<ServiceId>,
    /// `None` = no master has sent the limits of the log archive.
    pub logs: Option<LogsConfig>,
    /// The port for `/metrics` on the node's advertised address.
    pub agent_port: Option<u16>,
}

impl Default for SamplingSettings {
    fn default() -> Self {
        Self {
            interval: DEFAULT_INTERVAL,
            sampling: SamplingMode::default(),
            services: BTreeMap::new(),
            autoscaled: BTreeSet::new(),
            logs: None,
            agent_port: None,
        }
    }
}

impl SamplingSettings {
    /// The interval for the containers of a service.
    #[must_use]
    pub fn interval_of(&self, service: ServiceId) -> Duration {
        self.services.get(&service).copied().unwrap_or(self.interval)
    }
}

/// Reports an interval that is out of bounds.
pub fn check_interval(field: &str, interval: Option<Duration>, found: &mut Violations) {
    found.check_range(field, interval.unwrap_or(DEFAULT_INTERVAL), MIN_INTERVAL..=MAX_INTERVAL);
}

named!(SamplingMode { Periodic: "periodic", Random: "random" });

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a sampling mode: use periodic or random")]
pub struct ParseSamplingError(String);

impl FromStr for SamplingMode {
    type Err = ParseSamplingError;

    fn from_str(text: &str) -> Result<Self, ParseSamplingError> {
        Self::ALL
            .into_iter()
            .find(|one| one.name() == text)
            .ok_or_else(|| ParseSamplingError(text.to_owned()))
    }
}
