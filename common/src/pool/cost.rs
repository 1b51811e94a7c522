//! What machines cost. Amounts are integers, because they are replicated, in one currency that all pools share.

use std::{fmt, iter::Sum, str::FromStr};

use serde::{Deserialize, Serialize};

use super::{Pool, PoolSpec};

/// An amount per hour, in millionths.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct HourlyCost(pub u64);

/// Settings for all pools together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PoolsConfig {
    /// `None` = no limit.
    pub max_hourly_cost: Option<HourlyCost>,
}

impl HourlyCost {
    #[must_use]
    pub fn times(self, machines: u32) -> Self {
        Self(self.0.saturating_mul(machines.into()))
    }
}

impl Sum for HourlyCost {
    fn sum<I: Iterator<Item = Self>>(costs: I) -> Self {
        Self(costs.fold(0, |sum, cost| sum.saturating_add(cost.0)))
    }
}

impl FromStr for HourlyCost {
    type Err = String;

    /// Rounds up after six decimal places, so that a price is never underestimated.
    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || format!("{text:?} is not a valid cost: use a number such as 0.25");
        let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
        if whole.is_empty() || !whole.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit()) {
            return Err(invalid());
        }
        let (kept, rest) = fraction.split_at(fraction.len().min(6));
        let millionths: u64 = format!("{whole}{kept:0<6}").parse().map_err(|_| invalid())?;
        Ok(Self(millionths.saturating_add(rest.bytes().any(|digit| digit != b'0').into())))
    }
}

impl fmt::Display for HourlyCost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = format!("{}.{:06}", self.0 / 1_000_000, self.0 % 1_000_000);
        f.write_str(text.trim_end_matches('0').trim_end_matches('.'))
    }
}

impl PoolSpec {
    /// The price of a machine, if the user has set one.
    #[must_use]
    pub fn cost(&self) -> Option<HourlyCost> {
        self.exact_cost.or((self.cost_milli > 0).then_some(HourlyCost(self.cost_milli).times(1_000)))
    }
}

impl Pool {
    /// The price of a new machine; `None` = unknown.
    #[must_use]
    pub fn price(&self) -> Option<HourlyCost> {
        self.spec.cost().or(self.quoted_cost)
    }

    /// The cost of all machines, including those being created or deleted; `None` = a price is unknown.
    #[must_use]
    pub fn cost(&self) -> Option<HourlyCost> {
        self.nodes.values().map(|record| record.cost.or(self.price())).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::SplitMix64;

    #[test]
    fn costs_are_rounded_up_and_malformed_ones_rejected() {
        for (text, millionths) in [("10", 10_000_000), ("0.0056000000000000", 5_600), ("0.0000001", 1)] {
            assert_eq!(text.parse(), Ok(HourlyCost(millionths)));
        }
        for text in ["", ".", "-1", "+1", "1,5", "1e3", "0.00000é", "1.2.3", "99999999999999"] {
            assert!(text.parse::<HourlyCost>().is_err(), "{text}");
        }
    }

    #[test]
    fn costs_round_trip() {
        let mut random = SplitMix64::new(1);
        for _ in 0..2_000 {
            let cost = HourlyCost((0..random.below(12)).fold(random.below(1_000), |cost, _| cost * 10));
            assert_eq!(cost.to_string().parse(), Ok(cost));
        }
    }
}
