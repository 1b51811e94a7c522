//! Simulates machines: their agents, containers and faults, and the provider that creates them.

pub(super) mod balancers;
pub(super) mod containers;
pub(super) mod hangs;
pub(super) mod hardship;
pub(super) mod node;
pub(super) mod pool;
pub(super) mod reboots;
pub(super) mod restore;
pub(super) mod session;
pub(super) mod snapshots;
