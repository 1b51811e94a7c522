//! Reads a time series of demand from a CSV file.
//!
//! Invariant: there are at least two values, all non-negative and evenly spaced. The first two determine the step,
//! which is at most a minute. The header is optional.

use std::time::Duration;

use skein_common::Timestamp;

use crate::{
    TextFile,
    sheet::{self, Sheet},
};

const MINUTE: Duration = Duration::from_secs(60);
/// Two years in minutes.
const MAX_STEPS: usize = 1_100_000;

/// A demand for each step.
pub struct DemandSeries {
    pub start: Timestamp,
    pub step: Duration,
    /// Per minute.
    pub demand: Vec<f64>,
    /// Notes about skipped rows.
    pub notes: Vec<String>,
}

impl DemandSeries {
    /// # Errors
    /// The error, with file and line.
    pub fn read(input: TextFile<'_>) -> Result<Self, String> {
        let sheet::SheetSeries { rows, notes } = Sheet::read_series(input, MAX_STEPS)?;
        let name = input.name;
        let [(_, start, _), (line, second, _), ..] = rows[..] else {
            return Err(format!("{name}:1: a series needs a header row and at least two values"));
        };
        let step = second.since(start);
        if step.is_zero() {
            return Err(format!("{name}:{line}: the timestamp is not later than the previous one"));
        }
        let values: Vec<f64> = rows.into_iter().map(|(_, _, value)| value).collect();
        let parts = step.as_secs().div_ceil(MINUTE.as_secs()).max(1);
        if u64::try_from(values.len()).unwrap_or(u64::MAX).saturating_mul(parts) > MAX_STEPS as u64 {
            return Err(format!("{name}: the series exceeds the limit of {MAX_STEPS} minutes"));
        }
        let parts = u32::try_from(parts).unwrap_or(1);
        Ok(Self { start, step: step / parts, demand: fill(&values, parts), notes })
    }
}

/// Interpolates linearly, so that there is a value for each minute.
fn fill(values: &[f64], parts: u32) -> Vec<f64> {
    if parts == 1 {
        return values.to_vec();
    }
    let between = |pair: &[f64]| {
        let (from, to) = (pair[0], pair[1]);
        (0..parts).map(move |part| from + (to - from) * f64::from(part) / f64::from(parts))
    };
    values.windows(2).flat_map(between).collect()
}
