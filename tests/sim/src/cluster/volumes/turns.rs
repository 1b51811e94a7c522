//! Checks the turns of the tasks that change the repository in the cluster. Its holders reject an earlier turn than the
//! latest that they have seen, and their memory outlasts the leader's.

use skein_master_leader::{
    backup_turns::{Access, BackupTurns},
    epoch::LeaderEpoch,
};
use skein_master_state::storage::volume_tasks::{TaskStep, VolumeTask, VolumeWork};

use crate::{cluster::SimCluster, promise::Promise};

const PROMISE: Promise = Promise::BackupTurnsIncrease;

#[derive(Debug, Clone, Copy)]
pub struct TakenTurn {
    epoch: LeaderEpoch,
    access: Access,
    /// The term and the turn, which are all that a holder compares.
    position: (u64, u64),
}

impl SimCluster {
    pub(super) fn take_turn(&mut self, master: usize, epoch: LeaderEpoch, task: &VolumeTask) {
        let access = match (&task.work, task.step) {
            _ if !self.is_in_cluster() => return,
            (VolumeWork::Replicate, _) | (_, TaskStep::Deleting) => Access::Exclusive,
            (_, TaskStep::Opening | TaskStep::Saving) => Access::Write,
            _ => return,
        };
        let Some(leader) = self.leader(master, epoch) else { return };
        let position = leader.volumes.turns.get_or_insert_with(|| BackupTurns::new(epoch)).take(access);
        let new = TakenTurn { epoch, access, position };
        let Some(old) = self.latest_turn.replace(new) else { return };
        self.coverage.check(PROMISE);
        if old.epoch != epoch && old.epoch.term == epoch.term {
            self.count_event("TurnTakenAfterStall");
        }
        let may_share = old.access == Access::Write && access == Access::Write;
        if position < old.position || position == old.position && !may_share {
            self.violate(PROMISE, format!("{new:?} follows {old:?}"));
        }
    }
}
