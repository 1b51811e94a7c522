//! The checks of the soak test, and those of them that the product is known to fail.
//!
//! Invariant: a known fault is reported, but does not fail the run. Remove its entry in the change that fixes it.

const KNOWN_FAULTS: &[(SoakCheck, &str)] =
    &[(SoakCheck::RollbackAfterFailure, "a rollback returns to a version whose migration failed")];

/// A promise to users.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SoakCheck {
    /// No acknowledged write is lost.
    Writes,
    /// No request fails unless a machine or the receiving agent is down.
    Requests,
    /// No container is restarted without need.
    Containers,
    /// A replica that waits for its unreachable node keeps running.
    ReturningReplica,
    /// A rollback returns to the previous version.
    Rollback,
    /// A rollback skips a version that failed.
    RollbackAfterFailure,
    /// A named volume keeps its data.
    NamedVolume,
    /// A service reads what another one wrote to their common volume.
    SharedVolume,
    /// Anonymous and image volumes keep their data unless the replica must leave its node.
    AnonymousVolume,
    /// A replica stays with its bind mount unless it must leave its node.
    BindMount,
    /// A pool keeps a machine that holds data.
    PoolVolume,
    /// Masters and agents log no error, and exit cleanly.
    Processes,
}

impl SoakCheck {
    pub fn known_fault(self) -> Option<&'static str> {
        KNOWN_FAULTS.iter().find(|(check, _)| *check == self).map(|(_, fault)| *fault)
    }
}
