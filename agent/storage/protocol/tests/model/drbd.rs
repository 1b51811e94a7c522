//! A model of two DRBD 8.4 devices with protocol C and `fencing resource-and-stonith`, including the gaps in that
//! policy. Data is reduced to whether a copy has every acknowledged write, so the number of writes is unbounded.

use skein_storage_protocol::{Attachment, Device, Disk, Link};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Handler {
    Asking,
    Granted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Replica {
    /// `None` after a boot. The peer's fields are what this side last heard.
    pub device: Option<Device>,
    pub attachments: u8,
    /// On a device that is not promoted, the handler belongs to a promotion.
    pub handler: Option<Handler>,
    pub discards: bool,
    pub is_complete: bool,
    /// Whether the copy would still be complete after a power loss.
    pub is_durable: bool,
    /// Lacks writes that no bitmap lists.
    pub is_corrupt: bool,
    /// Shares no data generation with the peer.
    pub is_unrelated: bool,
    pub was_refused: bool,
    /// The metadata: has a newer data generation, is inconsistent or outdated, crashed as the primary, and records
    /// the peer as outdated.
    pub is_ahead: bool,
    pub is_behind: bool,
    pub has_crashed: bool,
    pub is_peer_fenced: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Drbd {
    pub nodes: [Replica; 2],
    /// Whether the connection works. Each side notices its loss separately.
    pub is_linked: bool,
}

impl Drbd {
    pub fn mirrored() -> Self {
        let node = |is_primary: bool| Replica {
            device: Some(Device {
                is_promoted: is_primary,
                is_peer_promoted: !is_primary,
                link: Link::Connected,
                peer_disk: Disk::UpToDate,
                is_mounted: is_primary,
                ..attached(0, Disk::UpToDate)
            }),
            attachments: 0,
            handler: None,
            discards: false,
            is_complete: true,
            is_durable: true,
            is_corrupt: false,
            is_unrelated: false,
            was_refused: false,
            is_ahead: false,
            is_behind: false,
            has_crashed: false,
            is_peer_fenced: false,
        };
        Self { nodes: [node(true), node(false)], is_linked: true }
    }

    pub fn device(&mut self, n: usize) -> Option<&mut Device> {
        self.nodes[n].device.as_mut()
    }

    pub fn has_disk(&self, n: usize) -> bool {
        self.nodes[n].device.is_some_and(|device| device.disk != Disk::Diskless)
    }

    pub fn can_acknowledge(&self, n: usize) -> bool {
        self.nodes[n].device.is_some_and(|device| {
            let is_waiting_for_peer = is_established(device.link) && !self.is_linked;
            let has_data = self.has_disk(n) || (self.is_linked && device.peer_disk == Disk::UpToDate);
            device.is_mounted && !device.is_frozen && !is_waiting_for_peer && has_data
        })
    }

    pub fn writers_are_complete(&self) -> bool {
        let source = |n: usize| if self.has_disk(n) { n } else { 1 - n };
        (0..2).all(|n| !self.can_acknowledge(n) || self.nodes[source(n)].is_complete)
    }

    /// Gap: the write is acknowledged before the peer has flushed it.
    pub fn write(&mut self, n: usize) -> Option<()> {
        self.can_acknowledge(n).then_some(())?;
        self.nodes[n].is_complete &= self.has_disk(n);
        self.nodes[n].is_durable = self.nodes[n].is_complete;
        self.nodes[1 - n].is_complete &= self.is_linked && self.has_disk(1 - n);
        self.nodes[1 - n].is_durable = false;
        Some(())
    }

    pub fn flush(&mut self, n: usize) -> Option<()> {
        self.has_disk(n).then(|| self.nodes[n].is_durable = self.nodes[n].is_complete)
    }

    pub fn power_cycle(&mut self, n: usize) {
        let is_promoted = self.nodes[n].device.is_some_and(|device| device.is_promoted);
        self.nodes[n].has_crashed |= is_promoted && self.has_disk(n);
        self.nodes[n].is_complete = self.nodes[n].is_durable;
        self.detach(n);
    }

    pub fn detach(&mut self, n: usize) {
        self.nodes[n] =
            Replica { device: None, handler: None, discards: false, was_refused: false, ..self.nodes[n] };
        self.is_linked = false;
    }

    /// Every block counts as missing, so the next resynchronization copies all of them.
    pub fn reset(&mut self, n: usize) {
        let (attachments, blank) = (self.nodes[n].attachments, Self::mirrored().nodes[1]);
        self.nodes[n] =
            Replica { attachments, is_complete: false, is_durable: false, is_behind: true, ..blank };
        self.detach(n);
    }

    pub fn attach(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        node.attachments += 1;
        let disk = match (node.is_behind, node.is_peer_fenced) {
            (true, _) => Disk::Behind,
            (false, true) => Disk::UpToDate,
            (false, false) => Disk::Consistent,
        };
        node.device = Some(attached(node.attachments, disk));
    }

    /// Gap: no handler runs, and the failed disk's metadata still describes a good copy.
    pub fn fail_disk(&mut self, n: usize) -> Option<()> {
        self.has_disk(n).then_some(())?;
        self.device(n)?.disk = Disk::Diskless;
        self.nodes[n].is_complete = self.nodes[n].is_durable;
        if self.is_linked {
            let peer = self.device(1 - n)?;
            (peer.peer_disk, peer.link) = (Disk::Diskless, Link::Connected);
            self.nodes[1 - n].is_ahead |=
                (peer.is_promoted || peer.is_peer_promoted) && peer.disk == Disk::UpToDate;
            self.device(n)?.link = Link::Connected;
        }
        Some(())
    }

    pub fn notice_loss(&mut self, n: usize) -> Option<()> {
        (!self.is_linked && is_established(self.device(n)?.link))
            .then(|| self.drop_link(n, Link::Connecting))?
    }

    pub fn drop_link(&mut self, n: usize, link: Link) -> Option<()> {
        self.is_linked = false;
        let has_disk = self.has_disk(n);
        let node = &mut self.nodes[n];
        let device = node.device.as_mut()?;
        if is_established(device.link) && device.is_promoted && has_disk && !node.is_peer_fenced {
            (device.is_frozen, node.handler) = (true, Some(Handler::Asking));
        }
        (device.link, device.peer_disk, device.is_peer_promoted) = (link, Disk::Unknown, false);
        Some(())
    }

    /// Gap: the peers agree that the standby is outdated, so no handler runs.
    pub fn negotiate_disconnect(&mut self, n: usize) -> Option<()> {
        if self.is_linked && self.device(1 - n)?.is_promoted {
            (self.device(n)?.disk, self.nodes[n].is_behind) = (Disk::Behind, true);
            (self.nodes[1 - n].is_peer_fenced, self.nodes[1 - n].is_ahead) = (true, true);
            self.drop_link(1 - n, Link::StandAlone);
        }
        self.drop_link(n, Link::StandAlone)
    }

    pub fn set_role(&mut self, n: usize, is_promoted: bool) -> Option<()> {
        self.device(n)?.is_promoted = is_promoted;
        self.device(n)?.is_mounted &= is_promoted;
        if self.is_linked {
            self.device(1 - n)?.is_peer_promoted = is_promoted;
        }
        Some(())
    }

    pub fn promote(&mut self, n: usize) -> Option<()> {
        let device = *self.device(n)?;
        (matches!(device.disk, Disk::Consistent | Disk::UpToDate) && !device.is_peer_promoted)
            .then_some(())?;
        if is_established(device.link) {
            self.is_linked.then_some(())?;
            self.nodes[n].is_ahead |= device.peer_disk == Disk::Diskless;
            self.set_role(n, true)
        } else if self.nodes[n].is_peer_fenced {
            self.continue_alone(n)
        } else {
            self.nodes[n].handler = Some(Handler::Asking);
            Some(())
        }
    }

    /// The effect of a handler that reports the peer as fenced.
    pub fn continue_alone(&mut self, n: usize) -> Option<()> {
        self.has_disk(n).then_some(())?;
        self.nodes[n] = Replica { is_peer_fenced: true, is_ahead: true, discards: false, ..self.nodes[n] };
        let device = self.device(n)?;
        (device.disk, device.is_promoted, device.is_frozen) = (Disk::UpToDate, true, false);
        Some(())
    }

    pub fn resume(&mut self, n: usize) -> Option<()> {
        self.nodes[n].is_ahead |= self.device(n)?.is_frozen && self.has_disk(n);
        self.device(n)?.is_frozen = false;
        Some(())
    }

    pub fn can_shake_hands(&self) -> bool {
        (0..2).all(|n| {
            let node = &self.nodes[n];
            // A promotion holds the lock that a handshake needs.
            let is_ready = |device: Device| device.is_promoted || node.handler.is_none();
            self.has_disk(n)
                && node.device.is_some_and(|device| device.link == Link::Connecting && is_ready(device))
        })
    }

    pub fn shake_hands(&mut self) -> Option<()> {
        self.can_shake_hands().then_some(())?;
        let devices = [self.nodes[0].device?, self.nodes[1].device?];
        let only = |test: &dyn Fn(&Replica) -> bool| {
            (0..2).find(|&n| test(&self.nodes[n]) && !test(&self.nodes[1 - n]))
        };
        let is_split = self.nodes.iter().all(|node| node.is_ahead);
        let source = if is_split {
            only(&|node| !node.discards)
        } else {
            let crashed = (0..2).find(|&n| self.nodes[n].has_crashed);
            only(&|node| node.is_ahead).or(only(&|node| !node.is_behind)).or(crashed)
        };
        let is_refused = source.map_or(is_split, |n| devices[1 - n].is_promoted || self.nodes[n].is_behind);
        let is_unrelated = self.nodes.iter().any(|node| node.is_unrelated);
        let is_refused = is_refused || is_unrelated || devices.iter().all(|device| device.is_promoted);
        self.nodes.iter_mut().for_each(|node| node.was_refused = is_refused);
        if is_refused {
            return self.drop_link(0, Link::StandAlone).and(self.drop_link(1, Link::StandAlone));
        }
        let frozen = (0..2).find(|&n| devices[n].is_frozen && devices[1 - n].disk == Disk::Consistent);
        if let (Some(n), None) = (frozen, source) {
            // Gap: on meeting a rebooted peer, DRBD completes the frozen writes without it, and without the handler.
            self.nodes[n].is_ahead = true;
            if devices[n].is_mounted {
                (self.nodes[1 - n].is_complete, self.nodes[1 - n].is_durable) = (false, false);
            }
            return Some(());
        }
        self.establish(source)
    }

    fn establish(&mut self, source: Option<usize>) -> Option<()> {
        self.is_linked = true;
        let disk = |n: usize| if source == Some(1 - n) { Disk::Behind } else { Disk::UpToDate };
        for n in 0..2 {
            let is_peer_promoted = self.device(1 - n)?.is_promoted;
            let node = &mut self.nodes[n];
            // DRBD ignores the result of a handler that was started before this connection.
            (node.handler, node.discards, node.is_peer_fenced) = (None, false, false);
            node.is_behind = disk(n) == Disk::Behind;
            node.is_ahead &= !node.is_behind;
            let device = node.device.as_mut()?;
            device.link = if source.is_some() { Link::Resyncing } else { Link::Connected };
            (device.disk, device.peer_disk) = (disk(n), disk(1 - n));
            (device.is_frozen, device.is_peer_promoted) = (false, is_peer_promoted);
        }
        Some(())
    }

    pub fn finish_resync(&mut self) -> Option<()> {
        (self.is_linked && self.device(0)?.link == Link::Resyncing).then_some(())?;
        let target = usize::from(self.nodes[1].is_behind);
        // Gap: only the blocks in a bitmap are copied.
        self.nodes[target].is_corrupt &= !self.device(1 - target)?.has_differences;
        self.nodes[target].is_complete = self.nodes[1 - target].is_complete && !self.nodes[target].is_corrupt;
        // An assumption: the flush that makes the new metadata durable also covers the data, which is on the same disk.
        self.flush(target)?;
        for node in &mut self.nodes {
            (node.is_ahead, node.is_behind, node.has_crashed) = (false, false, false);
            let device = node.device.as_mut()?;
            (device.link, device.disk, device.peer_disk) = (Link::Connected, Disk::UpToDate, Disk::UpToDate);
            device.has_differences = false;
        }
        Some(())
    }

    pub fn verify(&mut self, n: usize) -> Option<()> {
        (self.is_linked && self.device(n)?.is_mirrored()).then_some(())?;
        self.device(n)?.has_differences = self.nodes[n].is_complete != self.nodes[1 - n].is_complete;
        Some(())
    }
}

fn is_established(link: Link) -> bool {
    matches!(link, Link::Connected | Link::Resyncing)
}

fn attached(attachment: u8, disk: Disk) -> Device {
    Device {
        attachment: Attachment(attachment.into()),
        is_promoted: false,
        is_peer_promoted: false,
        link: Link::StandAlone,
        disk,
        peer_disk: Disk::Unknown,
        is_frozen: false,
        has_differences: false,
        is_mounted: false,
    }
}
