//! The forecast models and their samples.
//!
//! Invariant: models use only samples that exist. Slightly more than a week of samples is kept in memory, regardless of
//! the number of horizons.

use std::{collections::VecDeque, time::Duration};

use super::float;

pub const HOUR: u64 = 3_600;
pub const DAY: u64 = 24 * HOUR;
pub const WEEK: u64 = 7 * DAY;

/// A forecast model.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum ForecastModel {
    AsNow,
    /// The demand at the same time yesterday.
    Yesterday,
    /// Predicts from the changes that followed similar changes in the past; see `regression`.
    Regression,
    /// Extrapolates the recent trend over this fraction of the horizon.
    Trend {
        samples: usize,
        part: f64,
    },
    /// The mean of the previous seasons, corrected by this fraction of their current error.
    Season {
        seconds: u64,
        seasons: usize,
        follow: f64,
    },
}

const fn trend(samples: usize, part: f64) -> ForecastModel {
    ForecastModel::Trend { samples, part }
}

const fn season(seconds: u64, seasons: usize, follow: f64) -> ForecastModel {
    ForecastModel::Season { seconds, seasons, follow }
}

pub const MODELS: [ForecastModel; 23] = [
    ForecastModel::AsNow,
    ForecastModel::Yesterday,
    ForecastModel::Regression,
    trend(1, 0.5),
    trend(1, 1.0),
    trend(2, 0.5),
    trend(2, 1.0),
    trend(5, 0.5),
    trend(5, 1.0),
    trend(15, 0.5),
    season(HOUR, 1, 0.0),
    season(HOUR, 1, 0.5),
    season(HOUR, 1, 1.0),
    season(HOUR, 3, 0.0),
    season(HOUR, 3, 1.0),
    season(DAY, 1, 0.0),
    season(DAY, 1, 0.5),
    season(DAY, 1, 1.0),
    season(DAY, 3, 0.0),
    season(DAY, 3, 1.0),
    season(WEEK, 1, 0.0),
    season(WEEK, 1, 0.5),
    season(WEEK, 1, 1.0),
];

impl ForecastModel {
    pub const fn name(self) -> &'static str {
        match self {
            Self::AsNow => "as now",
            Self::Yesterday => "as yesterday",
            Self::Regression => "regression",
            Self::Trend { .. } => "trend",
            Self::Season { seconds: HOUR, .. } => "hourly season",
            Self::Season { seconds: DAY, .. } => "daily season",
            Self::Season { .. } => "weekly season",
        }
    }

    /// The predicted demand `ahead` samples later. `change` is the result of the regression.
    pub fn predict_demand(self, samples: &DemandSamples, ahead: usize, change: f64) -> Option<f64> {
        let now = samples.back(0)?;
        let forecast = match self {
            Self::AsNow => now,
            Self::Regression => now + change,
            Self::Yesterday => samples.season(DAY, 1, ahead)?.0,
            Self::Trend { samples: length, part } => {
                now + (now - samples.back(length)?) / float(length as u64) * float(ahead as u64) * part
            }
            Self::Season { seconds, seasons, follow } => {
                let (then, around) = samples.season(seconds, seasons, ahead)?;
                then + follow * (now - around)
            }
        };
        Some(forecast.max(0.0))
    }
}

/// Past demand at regular steps.
#[derive(Debug, Clone)]
pub struct DemandSamples {
    pub step: Duration,
    /// The last value is the current one.
    values: VecDeque<f64>,
    most: usize,
    seen: u64,
    /// Mean of the last day.
    pub mean: f64,
}

impl DemandSamples {
    /// `ahead` is the longest horizon in samples.
    pub fn new(step: Duration, ahead: usize) -> Self {
        let most = samples_of(WEEK, step).max(3 * samples_of(DAY, step)) + ahead + 8;
        Self { step, values: VecDeque::new(), most, seen: 0, mean: 0.0 }
    }

    /// Adds a sample. An invalid number is replaced by the previous sample.
    pub fn push(&mut self, demand: f64) -> f64 {
        let last = self.back(0).unwrap_or_default();
        let demand = if demand.is_finite() && demand >= 0.0 { demand } else { last };
        self.seen += 1;
        let day = samples_of(DAY, self.step);
        self.mean += (demand - self.mean) / float(self.seen.min(u64::try_from(day).unwrap_or(1)));
        self.values.push_back(demand);
        if self.values.len() > self.most {
            self.values.pop_front();
        }
        demand
    }

    /// Fills in samples of coarser steps and interpolates between them.
    pub fn fill(&mut self, history: impl Iterator<Item = f64>, coarse: &Self, fine: usize) {
        let mut before = None;
        for demand in history {
            let from = before.unwrap_or(demand);
            for step in 1..=fine {
                let part = float(step as u64) / float(fine as u64);
                self.values.push_back((demand - from).mul_add(part, from));
            }
            before = Some(demand);
        }
        let excess = self.values.len().saturating_sub(self.most);
        self.values.drain(..excess);
        (self.mean, self.seen) = (coarse.mean, coarse.seen.saturating_mul(fine as u64));
    }

    pub fn back(&self, samples: usize) -> Option<f64> {
        self.values.len().checked_sub(samples + 1).and_then(|index| self.values.get(index)).copied()
    }

    /// Over the last seasons: the mean demand at the horizon, and the mean demand around the current time.
    pub fn season(&self, seconds: u64, seasons: usize, ahead: usize) -> Option<(f64, f64)> {
        let period = samples_of(seconds, self.step);
        if period <= ahead + 2 {
            return None;
        }
        let (mut then, mut around) = (0.0, 0.0);
        for season in 1..=seasons {
            let back = season * period;
            then += self.back(back - ahead)?;
            for beside in back - 2..=back + 2 {
                around += self.back(beside)? / 5.0;
            }
        }
        let seasons = float(seasons as u64);
        Some((then / seasons, around / seasons))
    }

    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.values.len()
    }
}

pub fn samples_of(seconds: u64, step: Duration) -> usize {
    usize::try_from(u128::from(seconds) * 1_000_000_000 / step.as_nanos().max(1)).unwrap_or(usize::MAX / 16)
}
