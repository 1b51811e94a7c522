//! A deterministic random number generator: SplitMix64 from a seed.
//!
//! Invariant: the same seed and calls give the same numbers on every machine and with every version of every library,
//! so an old seed still reproduces its bug.

use std::ops::Range;

use skein_common::random::SplitMix64;

/// A source of random numbers.
#[derive(Debug, Clone)]
pub struct SimRng(SplitMix64);

impl SimRng {
    #[must_use]
    pub const fn new(seed: u64) -> Self {
        Self(SplitMix64::new(seed))
    }

    pub fn bits(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a number from the range, or its start if it is empty.
    pub fn range(&mut self, range: Range<u64>) -> u64 {
        let span = range.end.saturating_sub(range.start).max(1);
        range.start + self.bits() % span
    }

    pub fn below(&mut self, end: u32) -> u32 {
        u32::try_from(self.range(0..end.into())).unwrap_or(0)
    }

    pub fn index(&mut self, length: usize) -> usize {
        let length = u64::try_from(length).unwrap_or(u64::MAX);
        usize::try_from(self.range(0..length)).unwrap_or(0)
    }

    pub fn percent(&mut self, percent: u64) -> bool {
        self.range(0..100) < percent
    }

    /// Returns one of the items, or `None` if there are none.
    pub fn pick<T: Clone>(&mut self, from: &[T]) -> Option<T> {
        if from.is_empty() {
            return None;
        }
        let index = self.index(from.len());
        from.get(index).cloned()
    }

    /// Returns one of the items by weight, or `None` if no weight is above zero.
    pub fn weighted<T: Clone>(&mut self, from: &[(u64, T)]) -> Option<T> {
        let total: u64 = from.iter().map(|(weight, _)| weight).sum();
        let mut at = self.range(0..total);
        for (weight, item) in from {
            if at < *weight {
                return Some(item.clone());
            }
            at -= weight;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weights_of_zero_are_never_drawn() {
        let mut dice = SimRng::new(1);
        for _ in 0..100 {
            assert_eq!(dice.weighted(&[(0, 'a'), (3, 'b'), (0, 'c')]), Some('b'));
        }
        assert_eq!(dice.weighted(&[(0, 'a')]), None);
    }
}
