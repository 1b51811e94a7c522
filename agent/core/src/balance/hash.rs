//! The hash function for consistent hashing.

use skein_common::random::mix;

/// Hashes a client, header, cookie or path. The result is the same on every node and in every version (FNV-1a,
/// mixed).
#[must_use]
pub fn key(bytes: &[u8]) -> u64 {
    let hash = bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    });
    mix(hash)
}
