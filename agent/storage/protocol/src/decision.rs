//! Decides a node's next step for one volume.
//!
//! The caller must read the [`View`], store its record durably, and only then make the [`Observation`]. It must finish
//! the action before it reads the next view.

use serde::{Deserialize, Serialize};

use crate::device::{Device, Disk, Link};
use crate::record::{Attachment, Command, Pair, Record};

/// What the masters know about the other node. It may be stale or wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum PeerStatus {
    /// The peer has not reported to this leader yet.
    Unknown,
    Down,
    Detached,
    Attached(Attachment),
}

/// What the masters tell a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct View<N> {
    pub record: Record<N>,
    pub peer: PeerStatus,
    /// The primary should hand the volume over.
    pub wants_handover: bool,
}

/// What a node finds locally.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Observation {
    pub has_copy: bool,
    pub device: Option<Device>,
    /// The attachments for which this node has seen a verification run to its end.
    pub verified: Option<Pair>,
    /// The device has been frozen, or in a handshake, for longer than either normally takes.
    pub is_stalled: bool,
    /// DRBD has ended several handshakes in a row by itself.
    pub is_refused: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// Allocate the copy: with a new file system, or blank, for the peer to fill.
    Create {
        is_formatted: bool,
    },
    /// Start a new attachment, without connecting.
    Attach,
    /// Remove the device, which ends its attachment.
    Detach,
    /// Detach, and replace the metadata with that of a blank copy, for the peer to fill.
    Reset,
    /// With `discards`, this copy loses if both have changed.
    Connect {
        discards: bool,
    },
    /// Rule 2: drop the connection without notifying the peer. After a negotiated disconnect, the primary would
    /// continue without calling its handler.
    Disconnect,
    /// Take DRBD's primary role. Without a peer, DRBD calls the handler first.
    Promote,
    Mount,
    /// Unmount and demote, but only if nothing uses the file system.
    Release,
    /// Rule 4: disconnect and kill the writers, and only then thaw, unmount and demote. Thawing completes the frozen
    /// writes successfully.
    Depose,
    /// Rule 1, in place of a handler that has died: resume I/O after `GoAlone` is committed.
    Thaw,
    /// Rule 5: compare the copies block by block.
    Verify(Pair),
    /// Rule 9: before `GoAlone`, flush the local copy. Writes that it received as the standby may still be cached.
    Propose(Command),
}

/// Returns `None` if there is nothing to do but wait.
pub fn decide<N: Clone + PartialEq>(node: &N, view: &View<N>, local: &Observation) -> Option<Action> {
    let is_primary = *node == view.record.primary;
    let is_member = is_primary || *node == view.record.standby;
    let Some(device) = &local.device else {
        return match (local.has_copy, is_primary) {
            _ if !is_member => None,
            (true, _) => Some(Action::Attach),
            (false, false) => Some(Action::Create { is_formatted: false }),
            // A primary that has lost its copy must neither start empty nor fill it from an outdated standby.
            (false, true) => (view.record.epoch == 0).then_some(Action::Create { is_formatted: true }),
        };
    };
    if device.disk == Disk::Diskless || !is_member {
        return Some(if device.is_promoted { Action::Depose } else { Action::Detach });
    }
    let situation = Situation { view, local, device };
    match (is_primary, device.is_promoted) {
        (false, true) => Some(Action::Depose),
        (false, false) => situation.stand_by(),
        (true, false) => situation.take_office(),
        (true, true) => situation.serve(),
    }
}

struct Situation<'a, N> {
    view: &'a View<N>,
    local: &'a Observation,
    device: &'a Device,
}

impl<N: Clone + PartialEq> Situation<'_, N> {
    fn stand_by(&self) -> Option<Action> {
        let (record, device) = (&self.view.record, self.device);
        let Some(pair) = record.synced() else { return self.catch_up() };
        if pair.standby != device.attachment {
            // Rule 7: DRBD could choose this copy as the source. A primary that is still attached goes alone first.
            return self.keep_connected(false).filter(|_| self.is_peer_reattached(pair.primary));
        }
        if !self.has_lost(pair.primary) {
            // While the record is synced, this copy may be the only complete one.
            return self.keep_connected(false);
        }
        if device.disk != Disk::UpToDate {
            // A resynchronization was interrupted. A new attachment tells the primary not to wait for a takeover.
            return Some(Action::Detach);
        }
        self.once_disconnected(Action::Propose(Command::TakeOver {
            epoch: record.epoch,
            attachment: device.attachment,
        }))
    }

    /// DRBD remembers only two earlier generations, and refuses a copy from an older snapshot as unrelated.
    fn catch_up(&self) -> Option<Action> {
        // After a reattachment, the primary's copy could be the one from a snapshot.
        let verified = self.view.record.verified.map(|pair| PeerStatus::Attached(pair.primary));
        if self.local.is_refused && verified == Some(self.view.peer) {
            return Some(Action::Reset);
        }
        self.keep_connected(true)
    }

    fn take_office(&self) -> Option<Action> {
        let (record, device) = (&self.view.record, self.device);
        if let Some(pair) = record.synced().filter(|pair| pair.primary != device.attachment) {
            return self.recover(pair);
        }
        if device.disk == Disk::Behind && record.synced().is_some_and(|pair| self.has_lost(pair.standby)) {
            // A resynchronization was interrupted. A new attachment tells the standby not to wait for `GoAlone`.
            Some(Action::Detach)
        } else if record.epoch == 0 {
            // From now on, a missing copy is not replaced by an empty file system.
            Some(Action::Propose(Command::GoAlone))
        } else if self.can_hand_over() {
            Some(Action::Propose(Command::HandOver { epoch: record.epoch }))
        } else if device.is_peer_promoted {
            Some(Action::Disconnect)
        } else if matches!(device.disk, Disk::Consistent | Disk::UpToDate) && device.link != Link::Handshake {
            // Before connecting, because a connection thaws a deposed primary.
            Some(Action::Promote)
        } else {
            self.keep_connected(false)
        }
    }

    /// Rule 7: this disk may have failed before it was reattached, while the standby acknowledged writes.
    fn recover(&self, synced: Pair) -> Option<Action> {
        if !self.is_peer_reattached(synced.standby) {
            // The standby will take over. A connection could overwrite its copy first.
            None
        } else if self.device.is_confirmed_by_peer() && !self.device.is_peer_promoted {
            Some(Action::Propose(Command::GoAlone))
        } else {
            self.keep_connected(false)
        }
    }

    fn serve(&self) -> Option<Action> {
        let device = self.device;
        if device.is_frozen {
            // Resuming I/O starts a new data generation, which a concurrent handshake would miss.
            return self.once_disconnected(Action::Thaw).filter(|_| self.local.is_stalled);
        }
        if self.can_hand_over() {
            return Some(Action::Release);
        }
        let mount = (!device.is_mounted).then_some(Action::Mount);
        self.keep_connected(false).or_else(|| self.protect()).or(mount)
    }

    /// Brings the record in line with the state of the copies.
    fn protect(&self) -> Option<Action> {
        let (record, device) = (&self.view.record, self.device);
        if let Some(synced) = record.synced() {
            // DRBD does not call the handler when the standby's disk fails.
            let is_outdated = !device.is_mirrored() || self.pair().is_some_and(|pair| pair != synced);
            return is_outdated.then_some(Action::Propose(Command::GoAlone));
        }
        if device.link == Link::Connected && device.peer_disk == Disk::UpToDate && device.has_differences {
            // A verification only marks blocks. The next handshake copies them.
            return Some(Action::Disconnect);
        }
        let pair = self.pair().filter(|_| device.is_mirrored())?;
        Some(if [record.verified, self.local.verified].contains(&Some(pair)) {
            Action::Propose(Command::InSync { epoch: record.epoch, pair })
        } else {
            Action::Verify(pair)
        })
    }

    fn keep_connected(&self, discards: bool) -> Option<Action> {
        match self.device.link {
            Link::StandAlone => Some(Action::Connect { discards }),
            Link::Handshake if self.local.is_stalled => Some(Action::Disconnect),
            _ => None,
        }
    }

    fn once_disconnected(&self, action: Action) -> Option<Action> {
        Some(if self.device.link == Link::StandAlone { action } else { Action::Disconnect })
    }

    fn can_hand_over(&self) -> bool {
        let is_synced = self.pair().is_some_and(|pair| self.view.record.synced() == Some(pair));
        self.view.wants_handover && is_synced && self.device.is_mirrored()
    }

    /// The current attachments, as the primary sees them.
    fn pair(&self) -> Option<Pair> {
        match self.view.peer {
            PeerStatus::Attached(standby) => Some(Pair { primary: self.device.attachment, standby }),
            _ => None,
        }
    }

    fn is_peer_reattached(&self, synced: Attachment) -> bool {
        matches!(self.view.peer, PeerStatus::Attached(current) if current != synced)
    }

    fn has_lost(&self, attachment: Attachment) -> bool {
        ![PeerStatus::Unknown, PeerStatus::Attached(attachment)].contains(&self.view.peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOTHING: Observation =
        Observation { has_copy: false, device: None, verified: None, is_stalled: false, is_refused: false };

    fn view(epoch: u64) -> View<char> {
        let record = Record { epoch, ..Record::new('a', 'b') };
        View { record, peer: PeerStatus::Unknown, wants_handover: false }
    }

    #[test]
    fn only_the_primary_of_an_unused_volume_formats_it() {
        assert_eq!(decide(&'a', &view(0), &NOTHING), Some(Action::Create { is_formatted: true }));
        assert_eq!(decide(&'b', &view(0), &NOTHING), Some(Action::Create { is_formatted: false }));
        assert_eq!(decide(&'a', &view(1), &NOTHING), None);
    }

    #[test]
    fn a_node_outside_the_record_does_not_attach_its_copy() {
        assert_eq!(decide(&'c', &view(1), &Observation { has_copy: true, ..NOTHING }), None);
    }
}
