//! MessagePack with named fields, in which masters and agents store their state.
//!
//! Invariant: the bytes are those of `rmp_serde::to_vec_named`. `rmp_serde` itself generates several times as much
//! code for each type, which dominates the build time of a crate with hundreds of stored types.

mod decoder;
mod encoder;

pub use decoder::{from_slice, split_first};
pub use encoder::{append, to_vec, write};
pub use rmp_serde::{decode::Error as DecodeError, encode::Error as EncodeError};

#[cfg(test)]
mod tests;
