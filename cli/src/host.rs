//! The machine that the CLI runs on: the package's settings, units and data directories, and Docker.
//!
//! Invariant: only `init`, `join`, `leave`, `up`, `doctor` and `cluster create` use this module. All others use only
//! the API.

pub mod address;
pub mod checks;
mod conflicts;
pub mod docker;
pub mod name_check;
pub mod public_address;
pub mod ranges;
pub mod restore;
mod routed;
pub mod settings_file;
pub mod setup;
pub mod unit;
mod used_addresses;
