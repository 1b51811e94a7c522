//! Forecasts for one horizon, and selects the models to trust.
//!
//! Invariant: a forecast counts toward a model's evaluation only once its target time has been reached. Each strategy
//! (a model, a margin above its forecast, and whether it reacts to unexpected demand) has a simulated autoscaler,
//! called a shadow. The strategies with the best shadows are used, but only if their shadow outperformed the one that
//! follows the current demand ("as now") while needing only slightly more instances and scaling changes.

use std::{collections::VecDeque, time::Duration};

use super::{
    ForecastResult, float,
    model::{DAY, DemandSamples, MODELS, samples_of},
    regression::{self, Regression, Terms},
    shadow::{ShadowAutoscaler, ShadowStep},
};

/// Half-life of a shadow's results.
const HALF_LIFE: Duration = Duration::from_secs(2 * DAY);
/// Minimum evaluation time, in seconds, before a forecast is trusted.
const PROOF: u64 = 1_800;
/// Factors by which a strategy raises the forecast.
const MARGINS: [f64; 3] = [1.0, 1.05, 1.1];
/// Cost of missing capacity relative to provided capacity, for the median. Higher quantiles increase it.
const MISSED: f64 = 100.0;
/// A forecast may use this fraction more instances than "as now" (more for a higher quantile), or `CHEAP` times the
/// missing capacity that it avoids.
const COST: f64 = 0.15;
const CHEAP: f64 = 2.0;
/// A forecast may cause this many times as many scaling changes as "as now". Initially `LEEWAY` allows one extra change
/// per thousand steps, because a single change is not significant. The allowance decays with a half-life of
/// `LEEWAY_FADES`; otherwise a stable service would be rescaled 50 % more often for no benefit.
const CHANGES: f64 = 1.15;
const LEEWAY: f64 = 0.001;
const LEEWAY_FADES: Duration = Duration::from_secs(DAY / 2);
/// The prior: "as now" is assumed to have missed this fraction of the demand. A new service may therefore scale up
/// ahead of demand until its history shows that this is unnecessary.
const DOUBT: f64 = 0.000_2;
/// Hysteresis: a smaller improvement than this does not justify switching strategies.
const STAY: f64 = 0.99;
/// Surprises are rare, and their effect on the results fades before the next one. A strategy that follows them is
/// therefore used even if it seems slightly worse.
const FOLLOWS: f64 = 0.95;
/// Number of best strategies that are averaged.
const BELIEVED: usize = 3;
/// A demand is a surprise when its deviation from the forecast exceeds this quantile. The last change is then assumed
/// to continue.
const SURPRISE: f64 = 0.92;
/// Errors are measured relative to the forecast plus this fraction of the mean demand, so that errors at a low demand
/// do not seem large.
const SCALE: f64 = 0.25;
/// Capacity of instances at their target, relative to the target, when it is unknown: the default tolerance.
const ROOM: f64 = 1.1;

type Forecasts = [Option<f64>; MODELS.len()];

/// A forecast whose target time has not been reached, and its inputs.
#[derive(Debug, Clone)]
struct PendingForecast {
    forecasts: Forecasts,
    surprised: [bool; MODELS.len()],
    /// The demand if the last change continues.
    surge: f64,
    now: f64,
    terms: Terms,
    scale: f64,
}

impl PendingForecast {
    /// The forecast of a strategy.
    fn forecast(&self, way: Strategy) -> Option<f64> {
        let forecast = self.forecasts[way.model]? * MARGINS[way.margin];
        let surges = way.surges && self.surprised[way.model];
        Some(if surges { forecast.max(self.surge) } else { forecast })
    }
}

/// The recent errors of a model.
#[derive(Debug, Clone, Copy, Default)]
struct ModelErrors {
    surprise: QuantileEstimator,
    error: f64,
}

/// An online estimate of a quantile of a stream.
#[derive(Debug, Clone, Copy, Default)]
struct QuantileEstimator {
    level: f64,
    spread: f64,
}

impl QuantileEstimator {
    fn push(&mut self, value: f64, quantile: f64) {
        self.spread += (value.abs() - self.spread) * 0.005;
        let below = if value <= self.level { 1.0 } else { 0.0 };
        self.level += 0.02 * self.spread.max(1e-6) * (quantile - below);
    }
}

/// How a forecast is computed.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Strategy {
    model: usize,
    margin: usize,
    surges: bool,
}

const STRATEGIES: usize = MODELS.len() * MARGINS.len() * 2;

impl Strategy {
    /// The first strategy is "as now".
    const fn of(index: usize) -> Self {
        let (rest, model) = (index / MODELS.len(), index % MODELS.len());
        Self { model, margin: rest % MARGINS.len(), surges: rest >= MARGINS.len() }
    }
}

/// The forecasts for one horizon.
#[derive(Debug, Clone)]
pub struct HorizonForecaster {
    /// The horizon in samples.
    pub ahead: usize,
    /// Cost of underprovisioning relative to overprovisioning, derived from the requested quantile.
    odds: f64,
    /// Capacity of instances at their target, relative to the target.
    room: f64,
    regression: Regression,
    records: [ModelErrors; MODELS.len()],
    shadows: Vec<ShadowAutoscaler>,
    leeway: f64,
    best: usize,
    proofs: u64,
    /// Forecasts whose target time has not been reached, oldest first.
    due: VecDeque<PendingForecast>,
}

impl HorizonForecaster {
    /// The horizon is rounded up to whole steps.
    pub fn new(horizon: Duration, step: Duration, quantile: f64) -> Self {
        let ahead = usize::try_from(horizon.as_nanos().div_ceil(step.as_nanos().max(1)));
        let quantile = quantile.clamp(0.01, 0.999);
        Self {
            ahead: ahead.unwrap_or(1).clamp(1, 3_600),
            odds: quantile / (1.0 - quantile),
            room: ROOM,
            regression: Regression::default(),
            records: [ModelErrors::default(); MODELS.len()],
            shadows: vec![ShadowAutoscaler::default(); STRATEGIES],
            leeway: LEEWAY,
            best: 0,
            proofs: 0,
            due: VecDeque::new(),
        }
    }

    pub fn set_headroom(&mut self, room: f64) {
        self.room = if room.is_finite() && room > 1.0 { room } else { ROOM };
    }

    /// Creates an untrained `HorizonForecaster` with the same settings and a coarser step.
    pub fn coarse(&self, fine: Duration, step: Duration) -> Self {
        let horizon = fine * u32::try_from(self.ahead).unwrap_or(1);
        Self { odds: self.odds, room: self.room, ..Self::new(horizon, step, 0.5) }
    }

    /// Copies what `coarse` has learned. One coarse step spans `fine` steps of this horizon.
    pub fn learn(&mut self, coarse: &Self, fine: usize) {
        let fine = u64::try_from(fine).unwrap_or(1);
        self.regression = coarse.regression.clone();
        self.records = coarse.records;
        self.shadows.clone_from(&coarse.shadows);
        self.shadows.iter_mut().for_each(|shadow| shadow.changes /= float(fine));
        self.leeway = coarse.leeway;
        (self.best, self.proofs) = (coarse.best, coarse.proofs.saturating_mul(fine));
    }

    /// Makes a forecast after a new sample.
    pub fn update_and_forecast(&mut self, samples: &DemandSamples) -> ForecastResult {
        let now = samples.back(0).unwrap_or_default();
        let scale = samples.mean * SCALE + 1e-9;
        let surprised = self.score_due_forecast(now, scale, samples.step);
        let terms = regression::terms(samples, self.ahead, scale);
        let change = self.regression.change(&terms) * scale;
        let last = samples.back(1).unwrap_or(now);
        let due = PendingForecast {
            forecasts: MODELS.map(|model| model.predict_demand(samples, self.ahead, change)),
            surprised,
            surge: now + (now - last) * float(self.ahead as u64),
            now,
            terms,
            scale,
        };
        let outlook = self.outlook(&due, samples);
        self.due.push_back(due);
        outlook
    }

    /// Evaluates the forecast for the current time. Returns which models were surprised.
    fn score_due_forecast(&mut self, now: f64, scale: f64, step: Duration) -> [bool; MODELS.len()] {
        let mut surprised = [false; MODELS.len()];
        if self.due.len() < self.ahead {
            return surprised;
        }
        let Some(due) = self.due.pop_front() else { return surprised };
        for ((record, forecast), surprised) in self.records.iter_mut().zip(due.forecasts).zip(&mut surprised)
        {
            let Some(forecast) = forecast else { continue };
            let relative = (now - forecast) / (forecast + scale);
            *surprised = relative > record.surprise.level.max(0.0);
            record.surprise.push(relative, SURPRISE);
            record.error += ((now - forecast).abs() - record.error) * 0.005;
        }
        self.regression.learn(&due.terms, (now - due.now) / due.scale);
        if self.proofs == 0 {
            self.shadows[0].missed = DOUBT * due.now;
        }
        self.proofs += 1;
        let kept = |half_life: Duration| 0.5f64.powf(step.as_secs_f64() / half_life.as_secs_f64());
        self.leeway *= kept(LEEWAY_FADES);
        let keep = kept(HALF_LIFE);
        let number = usize::try_from(self.proofs).unwrap_or_default();
        let step = ShadowStep { number, then: due.now, now, room: self.room, keep };
        for (index, shadow) in self.shadows.iter_mut().enumerate() {
            shadow.step(&step, due.forecast(Strategy::of(index)).unwrap_or(due.now));
        }
        surprised
    }

    fn outlook(&mut self, due: &PendingForecast, samples: &DemandSamples) -> ForecastResult {
        self.best = self.best(due, samples.step);
        let best = Strategy::of(self.best);
        let demand = if self.best == 0 { due.now } else { self.ensemble_mean(due, best) };
        ForecastResult {
            demand: demand.max(0.0),
            model: MODELS[best.model].name(),
            error_percent: 100.0 * self.records[best.model].error / samples.mean.max(1e-9),
            trusted: self.best != 0,
        }
    }

    fn loss(&self, index: usize) -> f64 {
        let shadow = &self.shadows[index];
        shadow.provided + MISSED * self.odds * shadow.missed
    }

    /// Whether the strategy does better than "as now" within the limits for instances and changes.
    fn beats_baseline(&self, index: usize, due: &PendingForecast) -> bool {
        let (one, as_now) = (&self.shadows[index], &self.shadows[0]);
        let costs = (COST * self.odds * as_now.provided).max(CHEAP * (as_now.missed - one.missed));
        due.forecast(Strategy::of(index)).is_some()
            && one.provided - as_now.provided <= costs
            && one.changes <= CHANGES * as_now.changes + self.leeway
            && self.loss(index) < self.loss(0)
    }

    fn best(&self, due: &PendingForecast, step: Duration) -> usize {
        if self.proofs < u64::try_from(samples_of(PROOF, step)).unwrap_or(u64::MAX) {
            return 0;
        }
        let loss = |index: &usize| {
            let stays = if *index == self.best { STAY } else { 1.0 };
            self.loss(*index) * stays * if Strategy::of(*index).surges { FOLLOWS } else { 1.0 }
        };
        let worthy = (1..STRATEGIES).filter(|index| self.beats_baseline(*index, due));
        worthy.min_by(|one, other| loss(one).total_cmp(&loss(other))).unwrap_or(0)
    }

    /// The mean of the best strategies of the same kind. Strategies that follow surprises are not mixed with others,
    /// because the mean would hide the surprise.
    fn ensemble_mean(&self, due: &PendingForecast, best: Strategy) -> f64 {
        let alike = (1..STRATEGIES).filter(|index| Strategy::of(*index).surges == best.surges);
        let mut worthy: Vec<(f64, f64)> = alike
            .filter(|index| self.beats_baseline(*index, due))
            .filter_map(|index| Some((self.loss(index), due.forecast(Strategy::of(index))?)))
            .collect();
        worthy.sort_by(|one, other| one.0.total_cmp(&other.0));
        worthy.truncate(BELIEVED);
        worthy.iter().map(|(_, forecast)| forecast).sum::<f64>() / float(worthy.len().max(1) as u64)
    }
}
