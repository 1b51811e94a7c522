//! The state of the whole model, and the events and faults that change it.

use skein_storage_protocol::{Action, Attachment, Command, Link, Pair, PeerStatus, Record, View};

use crate::drbd::Drbd;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Rule {
    Gate,
    ForcedDisconnect,
    SameAttachment,
    KillFirst,
    Verify,
    Restore,
    ComparePrimary,
    StaySynced,
    Flush,
    EpochFirst,
    RetryHandler,
    Watchdog,
    Reset,
}

/// A partition from the masters, or a paused machine, is a pass that does not advance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Pass {
    Idle,
    Read(View<usize>),
    Decided(Action),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Helper {
    pub pass: Pass,
    pub stored: Record<usize>,
    pub verified: Option<Pair>,
    pub reported: PeerStatus,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct World {
    pub drbd: Drbd,
    pub helpers: [Helper; 2],
    pub record: Record<usize>,
    /// During a restore, which nodes have sent their stored record.
    pub restore: Option<[bool; 2]>,
    /// A command whose sender has timed out.
    pub late: Option<(usize, Command)>,
    pub accused: Option<usize>,
    pub leaving: Option<usize>,
    /// A disk has failed or was rolled back, and the copies have not been synced since.
    pub is_degraded: bool,
    pub faults: u8,
    /// How many more passes may be interrupted between their phases.
    pub preemptions: u8,
    pub without: Option<Rule>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    Write(usize),
    /// Runs a pass, or the rest of one.
    Helper(usize),
    /// Runs that many phases of a pass, and then lets other events happen.
    Preempt(usize, u8),
    Handler(usize),
    NoticeLoss(usize),
    Handshake,
    FinishResync,
    DeliverLate,
    WithdrawVerdict,
    PowerLoss(usize),
    DiskError(usize),
    KillHelper(usize),
    KillHandler(usize),
    DelayHelpersCommand(usize),
    DelayHandlersCommand(usize),
    Verdict(usize),
    CutLink,
    HangHandshake,
    RollBackStandby,
    RollBackStandbyFar,
    RestoreCluster,
    RequestHandover,
}

#[rustfmt::skip]
impl Event {
    pub const PROGRESS: [Self; 10] = [
        Self::WithdrawVerdict, Self::DeliverLate, Self::NoticeLoss(0), Self::NoticeLoss(1), Self::Handler(0),
        Self::Handler(1), Self::Helper(0), Self::Helper(1), Self::Handshake, Self::FinishResync,
    ];
    pub const FAULTS: [Self; 20] = [
        Self::PowerLoss(0), Self::PowerLoss(1), Self::DiskError(0), Self::DiskError(1), Self::KillHelper(0),
        Self::KillHelper(1), Self::KillHandler(0), Self::KillHandler(1), Self::DelayHelpersCommand(0),
        Self::DelayHelpersCommand(1), Self::DelayHandlersCommand(0), Self::DelayHandlersCommand(1), Self::Verdict(0),
        Self::Verdict(1), Self::CutLink, Self::HangHandshake, Self::RollBackStandby, Self::RestoreCluster,
        Self::RequestHandover, Self::RollBackStandbyFar,
    ];
}

/// The initial record, which is also the one in the cluster's backup.
pub const BACKUP: Record<usize> = Record {
    epoch: 1,
    primary: 0,
    standby: 1,
    verified: Some(Pair { primary: Attachment(0), standby: Attachment(0) }),
    is_synced: true,
};

impl World {
    pub fn protected(faults: u8, preemptions: u8, without: Option<Rule>) -> Self {
        let reported = PeerStatus::Attached(Attachment(0));
        Self {
            drbd: Drbd::mirrored(),
            helpers: [Helper { pass: Pass::Idle, stored: BACKUP, verified: None, reported }; 2],
            record: BACKUP,
            restore: None,
            late: None,
            accused: None,
            leaving: None,
            is_degraded: false,
            faults,
            preemptions,
            without,
        }
    }

    /// Returns `None` if the event cannot happen, or changes nothing.
    pub fn after(&self, event: Event) -> Option<Self> {
        let mut next = *self;
        next.apply(event)?;
        (next != *self).then_some(())?;
        next.faults -= u8::from(Event::FAULTS.contains(&event));
        next.forget_irrelevant_state();
        next.renumber_epochs();
        Some(next)
    }

    /// Merges states that have the same future.
    fn forget_irrelevant_state(&mut self) {
        for helper in &mut self.helpers {
            // Only a restore reads the stored record, and only its epoch and roles.
            let stored = if self.faults == 0 && self.restore.is_none() { BACKUP } else { helper.stored };
            helper.stored = Record { verified: None, is_synced: false, ..stored };
        }
        if self.faults == 0 {
            self.is_degraded = false;
            self.drbd.nodes.iter_mut().for_each(|node| node.is_durable = false);
        }
    }

    fn apply(&mut self, event: Event) -> Option<()> {
        match event {
            Event::Write(n) => self.drbd.write(n)?,
            Event::Helper(n) => {
                self.advance_helper(n)?;
                while self.helpers[n].pass != Pass::Idle {
                    self.advance_helper(n)?;
                }
            }
            Event::Preempt(n, phases) => {
                self.preemptions = self.preemptions.checked_sub(1)?;
                for _ in 0..phases {
                    self.advance_helper(n)?;
                    (self.helpers[n].pass != Pass::Idle).then_some(())?;
                }
            }
            Event::Handler(n) => self.advance_handler(n)?,
            Event::NoticeLoss(n) => self.drbd.notice_loss(n)?,
            Event::Handshake => self.drbd.shake_hands()?,
            Event::FinishResync => self.drbd.finish_resync()?,
            Event::DeliverLate => {
                let (sender, command) = self.late.take()?;
                self.commit(sender, command);
            }
            Event::WithdrawVerdict => self.accused = None,
            Event::PowerLoss(n) => (!self.holds_last_copy(n)).then(|| self.power_cycle(n))?,
            Event::DiskError(n) => self.fail_disk(n)?,
            Event::KillHelper(n) => (self.helpers[n].pass, self.helpers[n].verified) = (Pass::Idle, None),
            Event::KillHandler(n) => self.drbd.nodes[n].handler = None,
            Event::DelayHelpersCommand(n) => self.delay_helpers_command(n)?,
            Event::DelayHandlersCommand(n) => self.delay_handlers_command(n)?,
            Event::Verdict(n) => self.accused = Some(n),
            Event::CutLink => self.drbd.is_linked = false,
            Event::HangHandshake => {
                self.drbd.can_shake_hands().then_some(())?;
                self.drbd.device(self.record.standby)?.link = Link::Handshake;
            }
            Event::RollBackStandby => self.roll_back_standby()?,
            Event::RollBackStandbyFar => {
                // A known limit: without the primary's verified attachment, a person must say which copy is the good one.
                let primary = self.drbd.device(self.record.primary)?.attachment;
                (self.record.verified?.primary == primary).then(|| self.roll_back_standby())??;
                self.drbd.nodes[self.record.standby].is_unrelated = true;
            }
            Event::RestoreCluster => {
                // A known limit: a restore forgets the attachments, so rule 7 no longer protects the primary's copy.
                let primary = Record::restored(&self.helpers[0].stored, &self.helpers[1].stored).primary;
                let node = &self.drbd.nodes[primary];
                let is_primary_safe = !self.is_degraded && node.is_durable && !node.is_behind;
                (is_primary_safe && self.restore.is_none()).then_some(())?;
                self.restore = Some([false; 2]);
            }
            Event::RequestHandover => self.leaving = Some(self.record.primary),
        }
        Some(())
    }

    /// Returns whether a power loss of `n` would damage a second copy: after a disk has failed, some writes are still in
    /// this node's cache, or after a rollback, only this node's attachment shows which copy is the good one.
    fn holds_last_copy(&self, n: usize) -> bool {
        let (own, other) = (&self.drbd.nodes[n], &self.drbd.nodes[1 - n]);
        other.is_corrupt || self.is_degraded && !own.is_durable
    }

    fn power_cycle(&mut self, n: usize) {
        self.drbd.power_cycle(n);
        (self.helpers[n].pass, self.helpers[n].verified) = (Pass::Idle, None);
    }

    /// Returns whether the copy of `n` is expendable. The promise covers the loss of one copy out of two: not of the
    /// only one, or of one that has asked to become the only one.
    fn may_lose_data(&self, n: usize) -> bool {
        let go_alone = Command::GoAlone;
        let is_going_alone = self.drbd.nodes[n].handler.is_some()
            || self.late == Some((n, go_alone))
            || self.helpers[n].pass == Pass::Decided(Action::Propose(go_alone));
        let other = &self.drbd.nodes[1 - n];
        let is_other_safe =
            other.is_complete && !other.is_behind && self.restore.is_none() && !self.is_degraded;
        is_other_safe && !is_going_alone && (self.record.standby == n || self.is_synced(1 - n))
    }

    fn fail_disk(&mut self, n: usize) -> Option<()> {
        self.may_lose_data(n).then_some(())?;
        self.is_degraded = true;
        self.drbd.fail_disk(n)
    }

    /// The provider restores a snapshot of the standby's disk, which DRBD's generations do not reveal.
    fn roll_back_standby(&mut self) -> Option<()> {
        let n = self.record.standby;
        // If the primary has also lost its attachment, nothing shows which copy is the good one.
        let is_primary_known = self.is_synced(1 - n) || self.drbd.can_acknowledge(1 - n);
        (self.may_lose_data(n) && is_primary_known).then_some(())?;
        self.is_degraded = true;
        self.power_cycle(n);
        let node = &mut self.drbd.nodes[n];
        (node.is_corrupt, node.is_complete, node.is_durable) = (true, false, false);
        Some(())
    }

    pub fn commit(&mut self, sender: usize, command: Command) -> bool {
        let (None, Ok(record)) = (self.restore, self.record.apply(&sender, command)) else { return false };
        self.record = record;
        self.is_degraded &= !matches!(command, Command::InSync { .. }) || !(0..2).all(|n| self.is_synced(n));
        self.leaving = self.leaving.filter(|node| *node == record.primary);
        if self.without == Some(Rule::StaySynced) && matches!(command, Command::TakeOver { .. }) {
            self.drbd.flush(sender);
            self.record.is_synced = false;
        }
        true
    }

    /// Only the order of epochs matters. Numbering them without gaps keeps the state space finite.
    fn renumber_epochs(&mut self) {
        fn of_command(command: &mut Command) -> Option<&mut u64> {
            match command {
                Command::GoAlone => None,
                Command::InSync { epoch, .. }
                | Command::TakeOver { epoch, .. }
                | Command::HandOver { epoch } => Some(epoch),
            }
        }
        let is_stored_relevant = self.faults > 0 || self.restore.is_some();
        let mut epochs = vec![&mut self.record.epoch];
        epochs.extend(self.late.as_mut().and_then(|(_, command)| of_command(command)));
        for helper in &mut self.helpers {
            epochs.extend(is_stored_relevant.then_some(&mut helper.stored.epoch));
            match &mut helper.pass {
                Pass::Read(view) => epochs.push(&mut view.record.epoch),
                Pass::Decided(Action::Propose(command)) => epochs.extend(of_command(command)),
                _ => {}
            }
        }
        epochs.sort_unstable();
        let (mut previous, mut rank) = (0, 0);
        for epoch in epochs {
            rank += u64::from(*epoch != previous);
            previous = std::mem::replace(epoch, rank);
        }
    }

    fn is_synced(&self, n: usize) -> bool {
        let own = |pair: Pair| if self.record.primary == n { pair.primary } else { pair.standby };
        let attachment = self.drbd.nodes[n].device.map(|device| device.attachment);
        self.drbd.has_disk(n) && self.record.synced().is_some_and(|pair| Some(own(pair)) == attachment)
    }

    pub fn record_is_honest(&self) -> bool {
        self.restore.is_some() || (0..2).all(|n| !self.is_synced(n) || self.drbd.nodes[n].is_complete)
    }

    /// Returns whether a round-robin schedule without further faults leads to a mounted volume with two synced copies.
    pub fn heals(&self) -> bool {
        let mut world = *self;
        (0..50).any(|_| {
            for event in Event::PROGRESS {
                world.apply(event);
            }
            (0..2).all(|n| world.is_synced(n)) && world.drbd.can_acknowledge(world.record.primary)
        })
    }

    pub fn describe(&self, event: Event) -> String {
        let (Event::Helper(n) | Event::Preempt(n, _) | Event::DelayHelpersCommand(n)) = event else {
            return format!("{event:?}");
        };
        format!("{event:?}: {:?}", { *self }.next_action(n))
    }
}
