//! The integration tests of the API definition. They are one binary, because linking dominates their build time.

#![allow(clippy::expect_used, clippy::panic, clippy::unwrap_used)] // clippy allows these only in `#[test]` functions

mod contract;
mod convert;
mod explicit_defaults;
