//! The storage helper and the fence handler in the model: what each action does, with or without each rule.

use skein_storage_protocol::{Action, Command, Link, Observation, Pair, PeerStatus, Record, View, decide};

use crate::drbd::Handler;
use crate::world::{BACKUP, Pass, Rule, World};

impl World {
    fn lacks(&self, rule: Rule) -> bool {
        self.without == Some(rule)
    }

    pub fn advance_helper(&mut self, n: usize) -> Option<()> {
        let node = &self.drbd.nodes[n];
        let is_promoting = node.handler.is_some() && node.device.is_some_and(|device| !device.is_promoted);
        (!is_promoting).then_some(())?;
        self.helpers[n].pass = match self.helpers[n].pass {
            Pass::Idle => self.read(n).map_or(Pass::Idle, Pass::Read),
            Pass::Read(view) => self.decide(n, view).map_or(Pass::Idle, Pass::Decided),
            Pass::Decided(action) => {
                // A failed action is left to the next pass.
                self.execute(n, action);
                Pass::Idle
            }
        };
        Some(())
    }

    /// Advances the pass until it has decided.
    pub fn next_action(&mut self, n: usize) -> Option<Action> {
        for _ in 0..3 {
            if let Pass::Decided(action) = self.helpers[n].pass {
                return Some(action);
            }
            self.advance_helper(n)?;
        }
        None
    }

    fn read(&mut self, n: usize) -> Option<View<usize>> {
        let device = self.drbd.nodes[n].device.filter(|_| self.drbd.has_disk(n));
        self.helpers[n].reported =
            device.map_or(PeerStatus::Detached, |device| PeerStatus::Attached(device.attachment));
        if let Some(has_sent) = &mut self.restore {
            has_sent[n] = true;
            (*has_sent == [true; 2]).then_some(())?;
            self.restore = None;
            self.record = if self.lacks(Rule::Restore) {
                BACKUP
            } else {
                Record::restored(&self.helpers[0].stored, &self.helpers[1].stored)
            };
        }
        self.helpers[n].stored = self.record;
        let peer = if self.accused == Some(1 - n) { PeerStatus::Down } else { self.helpers[1 - n].reported };
        Some(View { record: self.record, peer, wants_handover: self.leaving == Some(n) })
    }

    fn decide(&mut self, n: usize, mut view: View<usize>) -> Option<Action> {
        let device = self.drbd.nodes[n].device;
        let is_primary = view.record.primary == n;
        if let (Some(device), Some(pair)) = (device, view.record.verified) {
            if self.lacks(Rule::ComparePrimary) && is_primary && !device.is_promoted {
                view.record.verified = Some(Pair { primary: device.attachment, ..pair });
            }
            if self.lacks(Rule::SameAttachment) && !is_primary && view.record == self.record {
                view.record.verified = Some(Pair { standby: device.attachment, ..pair });
                self.record = view.record;
            }
        }
        // The model has no clock, so the watchdog may always have expired.
        let local = Observation {
            has_copy: true,
            device,
            verified: self.helpers[n].verified,
            is_stalled: true,
            is_refused: self.drbd.nodes[n].was_refused && !self.lacks(Rule::Reset),
        };
        decide(&n, &view, &local).filter(|_| {
            let is_hung = device.is_some_and(|device| device.link == Link::Handshake);
            let is_frozen = device.is_some_and(|device| device.is_frozen);
            !(self.lacks(Rule::Watchdog) && is_hung
                || self.lacks(Rule::RetryHandler) && is_frozen && is_primary)
        })
    }

    fn execute(&mut self, n: usize, action: Action) -> Option<()> {
        match action {
            Action::Create { .. } => unreachable!("both nodes have a copy"),
            Action::Attach => self.drbd.attach(n),
            Action::Detach => self.drbd.detach(n),
            Action::Reset => self.drbd.reset(n),
            Action::Connect { discards } => {
                self.drbd.device(n)?.link = Link::Connecting;
                self.drbd.nodes[n].discards = discards;
            }
            Action::Disconnect if self.lacks(Rule::ForcedDisconnect) => self.drbd.negotiate_disconnect(n)?,
            Action::Disconnect => self.drbd.drop_link(n, Link::StandAlone)?,
            Action::Promote => self.drbd.promote(n)?,
            Action::Mount => self.drbd.device(n)?.is_mounted = true,
            Action::Release => {
                (!self.drbd.device(n)?.is_frozen && self.drbd.is_linked).then_some(())?;
                // Unmounting writes the superblock after a barrier, and the peer flushes at each barrier.
                self.drbd.flush(1 - n);
                self.drbd.set_role(n, false)?;
            }
            Action::Depose => self.depose(n)?,
            Action::Thaw => self.go_alone(n).then(|| self.drbd.resume(n))??,
            Action::Verify(pair) => {
                if !self.lacks(Rule::Verify) {
                    self.drbd.verify(n)?;
                }
                self.helpers[n].verified = Some(pair);
            }
            Action::Propose(Command::GoAlone) => self.go_alone(n).then_some(())?,
            Action::Propose(Command::InSync { pair, .. }) if self.lacks(Rule::EpochFirst) => {
                self.commit(n, Command::InSync { epoch: self.record.epoch, pair });
            }
            Action::Propose(command) => self.commit(n, command).then_some(())?,
        }
        Some(())
    }

    /// Takes two passes, because the device stays open until the killed writers have exited.
    fn depose(&mut self, n: usize) -> Option<()> {
        self.drbd.drop_link(n, Link::StandAlone)?;
        let device = *self.drbd.device(n)?;
        if !device.is_frozen && !device.is_mounted {
            self.drbd.nodes[n].handler = None;
            return self.drbd.set_role(n, false);
        }
        self.drbd.device(n)?.is_mounted &= device.is_frozen && self.lacks(Rule::KillFirst);
        self.drbd.resume(n)
    }

    fn flush(&mut self, n: usize) -> bool {
        self.lacks(Rule::Flush) || self.drbd.flush(n).is_some()
    }

    fn go_alone(&mut self, n: usize) -> bool {
        self.flush(n) && self.commit(n, Command::GoAlone)
    }

    pub fn advance_handler(&mut self, n: usize) -> Option<()> {
        self.drbd.nodes[n].handler = match self.drbd.nodes[n].handler? {
            Handler::Asking if self.restore.is_some() && self.drbd.device(n)?.is_promoted => return None,
            Handler::Asking => (self.lacks(Rule::Gate) || self.go_alone(n)).then_some(Handler::Granted),
            Handler::Granted => {
                self.drbd.continue_alone(n);
                None
            }
        };
        Some(())
    }

    pub fn delay_helpers_command(&mut self, n: usize) -> Option<()> {
        let command = match self.next_action(n)? {
            Action::Propose(command) => command,
            Action::Thaw => Command::GoAlone,
            _ => return None,
        };
        self.delay(n, command)?;
        self.helpers[n].pass = Pass::Idle;
        Some(())
    }

    pub fn delay_handlers_command(&mut self, n: usize) -> Option<()> {
        (self.drbd.nodes[n].handler? == Handler::Asking).then(|| self.delay(n, Command::GoAlone))??;
        self.drbd.nodes[n].handler = self.drbd.device(n)?.is_promoted.then_some(Handler::Asking);
        Some(())
    }

    fn delay(&mut self, n: usize, command: Command) -> Option<()> {
        (self.late.is_none() && (command != Command::GoAlone || self.flush(n)))
            .then(|| self.late = Some((n, command)))
    }
}
