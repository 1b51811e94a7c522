//! The ruling on every obstacle for every purpose.
//!
//! Invariant: no match has a wildcard, so a new purpose or obstacle does not compile without its rulings.

/// Why Skein would disrupt an instance or a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Evening out load or spread, which includes relieving an overloaded node.
    Rebalance,
    /// Relieving a node on which an instance would otherwise be killed.
    OutOfMemory,
    /// Draining a machine that a pool does not need or cannot use.
    ScaleDown,
    /// Draining a machine for `skein pool replace`.
    Replacement,
    Reboot,
    /// Draining a machine that its provider is about to take back.
    Reclamation,
    /// Deleting a machine: after a drain, for a repair, or because it did not join in time.
    Deletion,
    /// Removing an unresponsive node because its provider no longer lists it.
    Delisting,
    /// `skein node rm` and `skein leave`, without `--force`.
    Removal,
}

/// A reason for caution.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    Global,
    Job,
    /// The instance must not be restarted, so a replacement would repeat its work.
    RunsOnce,
    /// Such an instance was lost with the node, and only its record keeps the replacement from starting.
    LostRun,
    InstanceData,
    /// Clients reach the instance at its node's address.
    HostAddress,
    OptedOut,
    /// The instance mounts project files that become data as soon as it writes to them.
    WritableFiles,
    /// Nothing shows that two containers of this replica may run, or that it can lose its memory and files.
    Singleton,
    /// The instance would have to stop first, which its disruption budget forbids.
    Budget,
    NoRoom,
    ReplacementFailed,
    Master,
    MachineData,
    /// Data whose replica continues with another copy.
    StaleData,
    /// A project's container would continue with its files at the next start.
    StoppedContainer,
    LastImage,
    /// The machine may have data or a master that the cluster has no record of.
    Unverified,
    /// The machine is not down, and has instances.
    Occupied,
}

/// What an obstacle means for a purpose. Of several rulings, the greatest applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ruling {
    /// The action proceeds. If the instance moves, its replacement starts first.
    Allow,
    /// The instance moves as in a user's drain: it stops first, unless its service declares `start-first`.
    Restart,
    /// The instance does not move, but the action on its machine proceeds.
    Stay,
    Block,
}

impl Obstacle {
    #[must_use]
    pub const fn ruling(self, purpose: Purpose) -> Ruling {
        use Ruling::{Allow, Block, Restart, Stay};
        #[rustfmt::skip]
        let [rebalance, memory, scale_down, replacement, reboot, reclamation, deletion, delisting, removal] = match self {
            Self::Global =>            [Block, Block,   Stay,  Stay,    Stay,    Stay,    Allow, Allow, Allow],
            Self::Job =>               [Block, Block,   Block, Block,   Block,   Stay,    Allow, Allow, Allow],
            Self::RunsOnce
            | Self::InstanceData
            | Self::HostAddress
            | Self::OptedOut
            | Self::Budget =>          [Block, Block,   Block, Block,   Stay,    Restart, Allow, Allow, Allow],
            Self::LostRun =>           [Allow, Allow,   Allow, Allow,   Allow,   Allow,   Block, Block, Allow],
            Self::WritableFiles =>     [Block, Block,   Block, Restart, Restart, Restart, Allow, Allow, Allow],
            Self::Singleton =>         [Block, Restart, Block, Restart, Restart, Restart, Allow, Allow, Allow],
            Self::NoRoom
            | Self::ReplacementFailed => [Block, Block, Block, Block,   Stay,    Allow,   Allow, Allow, Allow],
            Self::Master
            | Self::StaleData =>       [Allow, Allow,   Block, Block,   Allow,   Allow,   Block, Block, Allow],
            Self::MachineData =>       [Allow, Allow,   Block, Block,   Allow,   Allow,   Block, Block, Block],
            // It keeps its machine as long as it would if it ran: see `Singleton`.
            Self::StoppedContainer =>  [Allow, Allow,   Block, Allow,   Allow,   Allow,   Allow, Allow, Allow],
            // A drain copies images to other nodes.
            Self::LastImage =>         [Allow, Allow,   Allow, Allow,   Allow,   Allow,   Block, Block, Block],
            // A machine that is listed again is unverified again.
            Self::Unverified =>        [Allow, Allow,   Block, Block,   Allow,   Allow,   Block, Allow, Block],
            // `skein leave` drains the node, and the state machine rejects `skein node rm`.
            Self::Occupied =>          [Allow, Allow,   Allow, Allow,   Allow,   Allow,   Block, Allow, Allow],
        };
        match purpose {
            Purpose::Rebalance => rebalance,
            Purpose::OutOfMemory => memory,
            Purpose::ScaleDown => scale_down,
            Purpose::Replacement => replacement,
            Purpose::Reboot => reboot,
            Purpose::Reclamation => reclamation,
            Purpose::Deletion => deletion,
            Purpose::Delisting => delisting,
            Purpose::Removal => removal,
        }
    }
}
