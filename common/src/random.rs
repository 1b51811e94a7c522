//! Deterministic pseudorandom numbers, for load balancing, jitter and simulations. Not cryptographically secure.
//!
//! Invariant: a seed produces the same numbers on every machine and in every version. Service addresses and consistent
//! hashing depend on that.

/// The SplitMix64 generator (Steele, Lea and Flood, 2014).
#[derive(Debug, Clone)]
pub struct SplitMix64(u64);

impl SplitMix64 {
    #[must_use]
    pub const fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub const fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix(self.0)
    }

    /// Returns a number below `bound`, or zero if `bound` is zero (Lemire's multiplication).
    pub const fn below(&mut self, bound: u64) -> u64 {
        ((self.next_u64() as u128 * bound as u128) >> 64) as u64
    }

    /// Returns an index into a slice of this length, or zero if it is empty.
    #[allow(clippy::cast_possible_truncation)] // The result is below `length`.
    pub const fn index(&mut self, length: usize) -> usize {
        self.below(length as u64) as usize
    }
}

/// The finalizer of SplitMix64: each bit of the result depends on each bit of the input.
#[must_use]
pub const fn mix(bits: u64) -> u64 {
    let bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_number_matches_the_reference_implementation() {
        assert_eq!(SplitMix64::new(0).next_u64(), 0xe220_a839_7b1d_cdaf);
    }
}
