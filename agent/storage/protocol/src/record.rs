//! What the masters store about a replicated volume, and the four commands that change it.

use serde::{Deserialize, Serialize};

/// Identifies one uninterrupted period in which a node's copy is attached to DRBD. A reboot or a disk error ends it,
/// and either can drop writes without leaving a trace on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Attachment(pub u64);

/// The attachments of both copies, by their roles in the record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Pair {
    pub primary: Attachment,
    pub standby: Attachment,
}

/// `N` identifies a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Record<N> {
    /// Raised by every command. The volume has never been mounted while it is 0.
    pub epoch: u64,
    pub primary: N,
    pub standby: N,
    /// The attachments that were last compared block by block. They need no second comparison after a lost connection.
    pub verified: Option<Pair>,
    /// Whether each attachment in `verified` has every acknowledged write for as long as it lasts.
    pub is_synced: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Command {
    /// The primary asks to acknowledge writes without the standby. Has no epoch, because it must also win against an
    /// `InSync` that the sender has not seen committed.
    GoAlone,
    /// The primary saw both copies current *after* it read `epoch`.
    InSync { epoch: u64, pair: Pair },
    /// The standby replaces a primary that appears to be lost.
    TakeOver { epoch: u64, attachment: Attachment },
    /// The primary has unmounted the volume for planned work.
    HandOver { epoch: u64 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rejection {
    WrongRole,
    StaleEpoch,
    NotSynced,
}

/// A node can have read an epoch that a restore does not find. The gap keeps such epochs from being used twice.
const RESTORE_GAP: u64 = 1 << 32;

impl<N: Clone + PartialEq> Record<N> {
    pub fn new(primary: N, standby: N) -> Self {
        Self { epoch: 0, primary, standby, verified: None, is_synced: false }
    }

    pub fn synced(&self) -> Option<Pair> {
        self.verified.filter(|_| self.is_synced)
    }

    /// Returns the record after `sender`'s command. Commands may arrive late or repeatedly.
    pub fn apply(&self, sender: &N, command: Command) -> Result<Self, Rejection> {
        let (entitled, epoch) = match command {
            Command::GoAlone => (&self.primary, self.epoch),
            Command::InSync { epoch, .. } | Command::HandOver { epoch } => (&self.primary, epoch),
            Command::TakeOver { epoch, .. } => (&self.standby, epoch),
        };
        if sender != entitled {
            return Err(Rejection::WrongRole);
        }
        if epoch != self.epoch {
            return Err(Rejection::StaleEpoch);
        }
        let next = Self { epoch: self.epoch + 1, ..self.clone() };
        match (command, self.synced()) {
            (Command::GoAlone, _) => Ok(Self { is_synced: false, ..next }),
            (Command::InSync { pair, .. }, _) => Ok(Self { verified: Some(pair), is_synced: true, ..next }),
            (Command::HandOver { .. }, Some(pair)) => Ok(next.swapped(pair)),
            // Rule 3.
            (Command::TakeOver { attachment, .. }, Some(pair)) if attachment == pair.standby => {
                Ok(next.swapped(pair))
            }
            _ => Err(Rejection::NotSynced),
        }
    }

    /// Rule 8: the record stays synced until the new primary goes alone. The command may have been delayed beyond the
    /// end of that node's attachment, and then only the pair shows that its copy cannot be trusted.
    fn swapped(self, pair: Pair) -> Self {
        let verified = Some(Pair { primary: pair.standby, standby: pair.primary });
        Self { primary: self.standby, standby: self.primary, verified, ..self }
    }

    /// Rule 6: returns the record after a restore of the cluster's state, from the records that both nodes have
    /// stored. The backup's own record may predate any number of failovers.
    pub fn restored(first: &Self, second: &Self) -> Self {
        let latest = if first.epoch >= second.epoch { first } else { second };
        // A volume that was never mounted must still be formatted.
        let epoch = if latest.epoch == 0 { 0 } else { latest.epoch + RESTORE_GAP };
        Self { epoch, verified: None, is_synced: false, ..latest.clone() }
    }

    /// Rule 10: returns `None` until the primary has gone alone, because only then is its copy known to be complete.
    pub fn with_standby(&self, standby: N) -> Option<Self> {
        // No node draws this attachment, so the copies are compared again, even if an earlier standby returns.
        let verified = self.verified.map(|pair| Pair { standby: Attachment(0), ..pair });
        (!self.is_synced && self.epoch > 0).then(|| Self {
            epoch: self.epoch + 1,
            standby,
            verified,
            ..self.clone()
        })
    }

    /// Makes `node` the primary on a user's word. The writes that its copy lacks are lost.
    pub fn promoted(&self, node: &N) -> Self {
        let standby = if *node == self.primary { &self.standby } else { &self.primary };
        Self { epoch: self.epoch + RESTORE_GAP, ..Self::new(node.clone(), standby.clone()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAIR: Pair = Pair { primary: Attachment(1), standby: Attachment(2) };
    const SYNCED: Record<char> =
        Record { epoch: 5, primary: 'a', standby: 'b', verified: Some(PAIR), is_synced: true };
    const TAKE_OVER: Command = Command::TakeOver { epoch: 5, attachment: PAIR.standby };

    #[test]
    fn the_first_of_go_alone_and_take_over_wins() {
        let alone = SYNCED.apply(&'a', Command::GoAlone).unwrap();
        assert_eq!(alone.apply(&'b', TAKE_OVER), Err(Rejection::StaleEpoch));
        let taken = SYNCED.apply(&'b', TAKE_OVER).unwrap();
        assert_eq!(taken.apply(&'a', Command::GoAlone), Err(Rejection::WrongRole));
    }

    #[test]
    fn roles_change_only_between_synced_attachments() {
        let reattached = Command::TakeOver { epoch: 5, attachment: Attachment(3) };
        assert_eq!(SYNCED.apply(&'b', reattached), Err(Rejection::NotSynced));
        let alone = Record { is_synced: false, ..SYNCED };
        assert_eq!(alone.apply(&'b', TAKE_OVER), Err(Rejection::NotSynced));
        assert_eq!(alone.apply(&'a', Command::HandOver { epoch: 5 }), Err(Rejection::NotSynced));
    }

    #[test]
    fn a_new_standby_inherits_nothing_from_the_old_one() {
        assert_eq!(SYNCED.with_standby('c'), None);
        let alone = SYNCED.apply(&'a', Command::GoAlone).unwrap();
        let replaced = alone.with_standby('c').unwrap();
        let late = Command::InSync { epoch: alone.epoch, pair: PAIR };
        assert_eq!(replaced.apply(&'a', late), Err(Rejection::StaleEpoch));
        assert_eq!(replaced.verified.map(|pair| (pair.primary, pair == PAIR)), Some((PAIR.primary, false)));
    }

    #[test]
    fn a_third_node_changes_nothing() {
        let in_sync = Command::InSync { epoch: 5, pair: PAIR };
        for command in [Command::GoAlone, in_sync, TAKE_OVER, Command::HandOver { epoch: 5 }] {
            assert_eq!(SYNCED.apply(&'c', command), Err(Rejection::WrongRole));
        }
    }
}
