//! The interface to everything that the helper reads or changes on its machine, for one volume.

use std::io;

use serde::{Deserialize, Serialize};
use skein_storage_protocol::{Device, Record};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    pub has_copy: bool,
    pub device: Option<Device>,
    pub stored: Option<Record<String>>,
}

/// What the helper publishes for the agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// Writers may start only while this is set, and should stop when it is cleared.
    pub is_serving: bool,
    pub device: Option<Device>,
}

/// One change. Each is idempotent, and happens completely or has no effect that a later pass relies on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Store(Record<String>),
    Publish(Status),
    /// Replaces the staging directory with one that holds an allocated data file.
    StageData {
        is_formatted: bool,
    },
    StageMetadata {
        is_current: bool,
    },
    /// Renames the staging directory, which makes it the copy.
    CommitCopy,
    /// Makes the copy blank in one rename.
    ReplaceMetadata,
    BindLoops,
    UnbindLoops,
    AddDevice,
    RemoveDevice,
    ApplyActivityLog,
    RenewAttachment,
    AttachDisk,
    Connect {
        discards: bool,
    },
    Disconnect,
    Promote,
    Demote,
    Mount,
    /// Fails while the file system is in use.
    Unmount,
    /// Removes the mount point, even while the file system is frozen or in use.
    UnmountLazily,
    KillWriters,
    ResumeIo,
    Flush,
    StartVerification,
}

pub trait Host {
    /// Fails if the volume's DRBD minor belongs to someone else.
    fn inspect(&mut self) -> io::Result<Facts>;

    /// Returns a value that changes whenever DRBD reconnects.
    fn connection(&mut self) -> io::Result<String>;

    fn run(&mut self, step: &Step) -> io::Result<()>;
}
