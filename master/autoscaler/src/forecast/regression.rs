//! Predicts the change in demand from its recent changes and from the changes in earlier seasons.
//!
//! Invariant: the model learns one sample at a time, from forecasts whose target time has been reached (recursive least
//! squares with a forgetting factor). All of its values stay finite.

use super::model::{DAY, DemandSamples, HOUR, WEEK};

const SEASONS: [(u64, usize); 4] = [(HOUR, 1), (DAY, 1), (DAY, 3), (WEEK, 1)];
const TERMS: usize = 2 + 2 * SEASONS.len();
/// Forgetting factor for each sample. With one sample per minute, half is forgotten after a day.
const FORGETS: f64 = 0.000_5;
/// Limit for terms and changes, relative to the scale of the demand.
const MAX_TERM: f64 = 4.0;
/// Forgetting is suspended above this total variance. Otherwise constant demand would inflate the covariance, and the
/// next change would have an arbitrarily large effect.
const LEAST_SURE: f64 = 1e4;

/// The features from which a change in demand is predicted.
pub type Terms = [f64; TERMS];

#[derive(Debug, Clone)]
pub struct Regression {
    weights: Terms,
    /// The uncertainty of the weights.
    covariance: [Terms; TERMS],
}

impl Default for Regression {
    fn default() -> Self {
        let mut covariance = [[0.0; TERMS]; TERMS];
        (0..TERMS).for_each(|term| covariance[term][term] = 10.0);
        Self { weights: [0.0; TERMS], covariance }
    }
}

/// The change if the last trend continues, and the changes at the same time in earlier seasons.
pub fn terms(samples: &DemandSamples, ahead: usize, scale: f64) -> Terms {
    let now = samples.back(0).unwrap_or_default();
    let movement = |length: usize| {
        let before = samples.back(length).unwrap_or(now);
        (now - before) / super::float(length as u64) * super::float(ahead as u64)
    };
    let mut terms = [0.0; TERMS];
    (terms[0], terms[1]) = (movement(1), movement(5));
    for (index, (seconds, seasons)) in SEASONS.into_iter().enumerate() {
        if let Some((then, around)) = samples.season(seconds, seasons, ahead) {
            (terms[2 + 2 * index], terms[3 + 2 * index]) = (then - around, around - now);
        }
    }
    terms.map(|term| (term / scale).clamp(-MAX_TERM, MAX_TERM))
}

impl Regression {
    /// The predicted change, relative to the scale.
    pub fn change(&self, terms: &Terms) -> f64 {
        dot(&self.weights, terms).clamp(-MAX_TERM, MAX_TERM)
    }

    /// Updates the model with the change that followed these terms.
    pub fn learn(&mut self, terms: &Terms, change: f64) {
        let error = change.clamp(-MAX_TERM, MAX_TERM) - dot(&self.weights, terms);
        let unsure: f64 = (0..TERMS).map(|term| self.covariance[term][term]).sum();
        let keeps = if unsure > LEAST_SURE { 1.0 } else { 1.0 - FORGETS };
        let gain = self.covariance.map(|row| dot(&row, terms));
        let divisor = keeps + dot(&gain, terms);
        for (row, one) in gain.iter().enumerate() {
            self.weights[row] += one / divisor * error;
            for (column, other) in gain.iter().enumerate() {
                let known = &mut self.covariance[row][column];
                *known = (*known - one * other / divisor) / keeps;
            }
        }
    }
}

fn dot(one: &Terms, other: &Terms) -> f64 {
    one.iter().zip(other).map(|(one, other)| one * other).sum()
}
