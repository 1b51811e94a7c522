//! Predicts demand at two horizons: when an instance requested now will be ready, and when a new node will be ready.
//!
//! The models learn incrementally, whereas the seasonal models in libraries refit the whole series on every call. Each
//! sample costs one pass over the models and their simulated autoscalers.
//!
//! Invariant: models learn only from past samples. A model is trusted only while a simulated autoscaler that follows it
//! has outperformed, over the last few days, one that follows the current demand ("as now") or yesterday's demand.
//! Forecasting is therefore disabled automatically when its error grows or when "as now" is good enough. At most a week
//! and a day of samples is kept in memory.

mod horizon;
mod model;
mod regression;
mod shadow;

use std::time::Duration;

use self::{
    horizon::HorizonForecaster,
    model::{DAY, DemandSamples, samples_of},
};
use super::quantity::float;

/// The part of a coarse history that is used to evaluate the models.
const JUDGED: u64 = 4 * DAY;

/// The demand of one service, and the forecasts of all models.
#[derive(Debug, Clone)]
pub struct Forecaster {
    samples: DemandSamples,
    near: HorizonForecaster,
    far: Option<(HorizonForecaster, Option<ForecastResult>)>,
}

/// A forecast for the horizon.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ForecastResult {
    /// The requested quantile of the demand; never below 0.
    pub demand: f64,
    pub model: &'static str,
    /// Mean absolute error over the last few hours, as a percentage of the mean demand.
    pub error_percent: f64,
    /// A simulated autoscaler performed better with this forecast than with the "as now" and "as yesterday" baselines.
    pub trusted: bool,
}

impl Forecaster {
    /// Expects one sample every `step`. The forecast is for `horizon` later, rounded up to whole steps.
    #[must_use]
    pub fn new(step: Duration, horizon: Duration, quantile_permille: u16) -> Self {
        let step = step.max(Duration::from_secs(1));
        let near = HorizonForecaster::new(horizon, step, f64::from(quantile_permille) / 1000.0);
        Self { samples: DemandSamples::new(step, near.ahead), near, far: None }
    }

    /// Adds a second, longer horizon that uses the same samples. See [`Self::far`].
    #[must_use]
    pub fn with_far(self, horizon: Duration, quantile_permille: u16) -> Self {
        let step = self.samples.step;
        let far = HorizonForecaster::new(horizon, step, f64::from(quantile_permille) / 1000.0);
        let samples = DemandSamples::new(step, far.ahead.max(self.near.ahead));
        Self { samples, near: self.near, far: Some((far, None)) }
    }

    /// Sets the capacity of instances at their target, relative to the target: 1.25 for a target of 80 %. Values up to
    /// 1 mean that it is unknown.
    #[must_use]
    pub fn with_headroom(mut self, room: f64) -> Self {
        self.near.set_headroom(room);
        if let Some((far, _)) = &mut self.far {
            far.set_headroom(room);
        }
        self
    }

    /// Adds the current demand, in instances at the target, and returns the forecast. An invalid number is replaced by
    /// the previous sample.
    pub fn push(&mut self, demand: f64) -> ForecastResult {
        self.samples.push(demand);
        if let Some((far, outlook)) = &mut self.far {
            *outlook = Some(far.update_and_forecast(&self.samples));
        }
        self.near.update_and_forecast(&self.samples)
    }

    /// The latest forecast for the longer horizon.
    #[must_use]
    pub fn far(&self) -> Option<ForecastResult> {
        self.far.as_ref()?.1
    }

    /// Learns from a coarse history, oldest first. Samples between its steps are interpolated. The models are evaluated
    /// at the coarse steps, so a model that has proved reliable need not do so again.
    pub fn learn(&mut self, history: impl Iterator<Item = Option<f64>>, coarse_step: Duration) {
        let step = self.samples.step;
        let fine = usize::try_from(coarse_step.as_nanos() / step.as_nanos().max(1)).unwrap_or(1).max(1);
        let near = self.near.coarse(step, coarse_step);
        let far = self.far.as_ref().map(|(far, _)| (far.coarse(step, coarse_step), None));
        let most = far.as_ref().map_or(near.ahead, |(far, _)| far.ahead.max(near.ahead));
        let mut coarse = Self { samples: DemandSamples::new(coarse_step, most), near, far };
        let history: Vec<f64> = history.map(|demand| demand.unwrap_or(f64::NAN)).collect();
        // Earlier samples are used only for seasonal patterns.
        let early = history.len().saturating_sub(samples_of(JUDGED, coarse_step));
        let known = history.into_iter().enumerate().map(|(index, demand)| {
            if index < early {
                return coarse.samples.push(demand);
            }
            coarse.push(demand);
            coarse.samples.back(0).unwrap_or_default()
        });
        let known: Vec<f64> = known.collect();
        self.samples.fill(known.into_iter(), &coarse.samples, fine);
        self.near.learn(&coarse.near, fine);
        if let (Some((far, _)), Some((coarse, _))) = (&mut self.far, &coarse.far) {
            far.learn(coarse, fine);
        }
    }
}

#[cfg(test)]
mod tests;
