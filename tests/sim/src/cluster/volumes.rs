//! Simulates stored data and its backups, and checks that neither is lost.

pub(super) mod backups;
pub(super) mod bindings;
mod copies;
pub(super) mod data;
pub(super) mod holders;
pub(super) mod mirrors;
pub(super) mod moves;
pub(super) mod operations;
mod retirements;
pub(super) mod storage;
pub(super) mod turns;
mod updates;
