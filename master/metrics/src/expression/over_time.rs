//! Functions over the points of one series. They follow Prometheus semantics, including extrapolation.

use std::time::Duration;

use skein_common::Timestamp;

use super::Function;
use crate::series::Point;

/// The points in the window, oldest first, and the limits of the window.
pub(super) struct RangeWindow<'a> {
    pub(super) points: &'a [Point],
    pub(super) from: Timestamp,
    pub(super) to: Timestamp,
}

/// `None` = there are too few points.
pub(super) fn apply(function: Function, window: &RangeWindow<'_>, number: f64) -> Option<f64> {
    let values = || window.points.iter().map(|point| point.value);
    let last = window.points.last()?;
    #[allow(clippy::cast_precision_loss)] // Never that many points.
    let count = window.points.len() as f64;
    Some(match function {
        Function::AvgOverTime => values().sum::<f64>() / count,
        Function::SumOverTime => values().sum(),
        Function::CountOverTime => count,
        Function::LastOverTime => last.value,
        Function::MinOverTime => values().fold(f64::INFINITY, f64::min),
        Function::MaxOverTime => values().fold(f64::NEG_INFINITY, f64::max),
        Function::StddevOverTime => stddev(&values().collect::<Vec<_>>()),
        Function::QuantileOverTime => quantile(number, values().collect()),
        Function::Changes => steps(window, |before, after| before.to_bits() != after.to_bits()),
        Function::Resets => steps(window, |before, after| after < before),
        Function::Rate => growth(window, true)? / seconds(window.to.since(window.from)),
        Function::Increase => growth(window, true)?,
        Function::Delta => growth(window, false)?,
        Function::Deriv => linear_regression(window)?.0,
        Function::PredictLinear => {
            let (slope, now) = linear_regression(window)?;
            slope.mul_add(number, now)
        }
        _ => return None,
    })
}

fn seconds(duration: Duration) -> f64 {
    duration.as_secs_f64()
}

fn steps(window: &RangeWindow<'_>, counts: impl Fn(f64, f64) -> bool) -> f64 {
    let pairs = window.points.windows(2).filter(|pair| matches!(pair, [a, b] if counts(a.value, b.value)));
    #[allow(clippy::cast_precision_loss)] // Never that many points.
    let steps = pairs.count() as f64;
    steps
}

/// The standard deviation of the population, not of a sample.
pub(super) fn stddev(values: &[f64]) -> f64 {
    #[allow(clippy::cast_precision_loss)] // Never that many values.
    let count = values.len().max(1) as f64;
    let mean = values.iter().sum::<f64>() / count;
    (values.iter().map(|value| (value - mean).powi(2)).sum::<f64>() / count).sqrt()
}

fn quantile(share: f64, mut values: Vec<f64>) -> f64 {
    if share.is_nan() {
        return f64::NAN;
    }
    if !(0.0..=1.0).contains(&share) {
        return share.signum() * f64::INFINITY;
    }
    values.sort_unstable_by(f64::total_cmp);
    #[allow(clippy::cast_precision_loss, clippy::cast_possible_truncation, clippy::cast_sign_loss)]
    // 0 ≤ rank < len.
    let (rank, below) = {
        let rank = share * values.len().saturating_sub(1) as f64;
        (rank, rank.floor() as usize)
    };
    let lower = values.get(below).copied().unwrap_or(f64::NAN);
    let upper = values.get(below + 1).copied().unwrap_or(lower);
    lower + (upper - lower) * (rank - rank.floor())
}

/// `extrapolatedRate` in Prometheus: the growth between the first and the last point. It is extrapolated to the limits
/// of the window when the points are close to them. A counter is not extrapolated below zero.
fn growth(window: &RangeWindow<'_>, is_counter: bool) -> Option<f64> {
    let (first, last) = (window.points.first()?, window.points.last()?);
    if window.points.len() < 2 {
        return None;
    }
    let mut growth = last.value - first.value;
    if is_counter {
        let resets = window.points.windows(2).filter_map(|pair| match pair {
            [before, after] if after.value < before.value => Some(before.value),
            _ => None,
        });
        growth += resets.sum::<f64>();
    }
    let mut to_start = seconds(first.at.since(window.from));
    let mut to_end = seconds(window.to.since(last.at));
    let sampled = seconds(last.at.since(first.at));
    #[allow(clippy::cast_precision_loss)] // Never that many points.
    let between = sampled / (window.points.len() - 1) as f64;
    let close = between * 1.1;
    if to_start >= close {
        to_start = between / 2.0;
    }
    if is_counter && growth > 0.0 && first.value >= 0.0 {
        to_start = to_start.min(sampled * (first.value / growth));
    }
    if to_end >= close {
        to_end = between / 2.0;
    }
    (sampled > 0.0).then(|| growth * ((sampled + to_start + to_end) / sampled))
}

/// Linear regression (least squares). Returns the slope per second, and the value at the end of the window.
fn linear_regression(window: &RangeWindow<'_>) -> Option<(f64, f64)> {
    if window.points.len() < 2 {
        return None;
    }
    // Times are relative to the end of the window, so that the numbers have a similar size.
    let at = |point: &Point| -seconds(window.to.since(point.at));
    #[allow(clippy::cast_precision_loss)] // Never that many points.
    let count = window.points.len() as f64;
    let mean_x = window.points.iter().map(at).sum::<f64>() / count;
    let mean_y = window.points.iter().map(|point| point.value).sum::<f64>() / count;
    let (mut covariance, mut variance) = (0.0, 0.0);
    for point in window.points {
        let x = at(point) - mean_x;
        covariance += x * (point.value - mean_y);
        variance += x * x;
    }
    (variance > 0.0).then(|| {
        let slope = covariance / variance;
        (slope, slope.mul_add(-mean_x, mean_y))
    })
}
