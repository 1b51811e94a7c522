//! The interface to everything that the helper reads or changes on its machine, for one volume.

use std::io;

use skein_storage_protocol::{CopyStatus, Device, Layout, Progress, Stored};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    pub has_copy: bool,
    pub device: Option<Device>,
    pub stored: Option<Stored<String>>,
    /// The device is connected to other addresses than those of the layout, or is trying to.
    pub is_misconnected: bool,
    /// The size that both the files and a mounted file system are known to have.
    pub size_mib: u64,
    pub progress: Option<Progress>,
    pub used_percent: Option<u8>,
}

/// One change. Each is idempotent, and happens completely or has no effect that a later pass relies on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Store(Stored<String>),
    /// For the agent.
    Publish(CopyStatus),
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
    /// Extends the files, and a mounted file system once the peer has also extended its files.
    Grow,
    /// Keeps what `Store` has written, because rule 6 may need it.
    DeleteCopy,
    RemoveSpec,
}

pub trait Host {
    /// Applies to the facts and the steps that follow.
    fn set_layout(&mut self, layout: Layout);

    /// Fails if the volume's DRBD minor belongs to someone else.
    fn inspect(&mut self) -> io::Result<Facts>;

    /// Returns a value that changes whenever DRBD reconnects.
    fn connection(&mut self) -> io::Result<String>;

    fn run(&mut self, step: &Step) -> io::Result<()>;
}
