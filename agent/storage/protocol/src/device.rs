//! The state of a DRBD device, reduced to the distinctions that decisions need.

use serde::{Deserialize, Serialize};

use crate::record::Attachment;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Link {
    /// Neither connected nor trying to connect.
    StandAlone,
    Connecting,
    /// The peers are exchanging their states or bitmaps, or tearing the connection down.
    Handshake,
    Resyncing,
    Verifying,
    Connected,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Disk {
    /// Not attached, or detached after an I/O error.
    Diskless,
    /// The state of a disconnected peer, or of a disk that is being attached.
    Unknown,
    /// Known to lack writes: DRBD's `Inconsistent` and `Outdated`.
    Behind,
    /// Intact, but not compared with the peer since it was attached.
    Consistent,
    UpToDate,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Device {
    pub attachment: Attachment,
    /// DRBD's role, which follows the role in the record with a delay.
    pub is_promoted: bool,
    pub is_peer_promoted: bool,
    pub link: Link,
    pub disk: Disk,
    pub peer_disk: Disk,
    /// DRBD holds back all I/O.
    pub is_frozen: bool,
    /// DRBD's bitmap lists blocks that differ between the copies.
    pub has_differences: bool,
    pub is_mounted: bool,
}

impl Device {
    /// Returns whether every write reaches two current copies, as far as DRBD knows.
    pub fn is_mirrored(&self) -> bool {
        (self.link, self.disk, self.peer_disk) == (Link::Connected, Disk::UpToDate, Disk::UpToDate)
            && !self.has_differences
    }

    /// Returns whether DRBD has compared the generations of both copies, and found this one current.
    pub(crate) fn is_confirmed_by_peer(&self) -> bool {
        matches!(self.link, Link::Connected | Link::Resyncing)
            && self.disk == Disk::UpToDate
            && matches!(self.peer_disk, Disk::Behind | Disk::UpToDate)
    }
}
