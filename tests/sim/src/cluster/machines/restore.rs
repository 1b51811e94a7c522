//! Restores an older state of the masters, and checks which of today's machines its pool would delete.
//!
//! Invariant: this is a branch of the run, with ideal agents. The story continues from the state that was not restored.

use std::time::Duration;

use skein_common::Timestamp;
use skein_master_leader::replay::{Replay, ReplayProvider};
use skein_master_planner::{
    node_pools::{NodeOperation, ProviderCall, ProviderListing},
    orchestrator::dry_run::DryRun,
};
use skein_master_state::{
    CommandKind,
    command::{RecoveryCommand, Rejection},
    recovery::RecoveryComparison,
};

use super::pool;
use crate::cluster::SimCluster;

/// Longer than the provisioning timeout.
const MINUTES: u64 = 20;

impl SimCluster {
    pub(in crate::cluster) fn restore_state(&mut self, age: usize) -> Option<()> {
        let mut with_pool = self
            .state_backups
            .iter()
            .rev()
            .take(age + 1)
            .filter_map(|state| Some((state, state.pool_by_name(pool::NAME)?.id)));
        let (backup, id) = with_pool.next_back()?;
        let start = self.raft.state.time();
        let mut leader = Replay::new(backup, start);
        let run = &mut leader.run;
        run.command(CommandKind::Recovery(RecoveryCommand::Open { backup_created_at: backup.time() }))
            .ok()?;

        run.command(CommandKind::Recovery(RecoveryComparison::default().finish())).ok()?;
        let spec = pool::spec(0, self.settings.capacity).into();
        run.command(CommandKind::UpdatePool { id, expected: None, spec }).ok()?;
        self.narrate(&format!("restore the state of {age} steps ago, and let its pool shrink"));
        *self.happened.entry("StateRestored".to_owned()).or_default() += 1;
        for now in (1..=MINUTES).map(|minute| start + Duration::from_mins(minute)) {
            leader.run.pass_time(now);
            leader.scale_pools(self).ok()?;
        }
        Some(())
    }
}

/// Checks each deletion, but changes no machine.
impl ReplayProvider for SimCluster {
    fn list(&self, at: Timestamp) -> ProviderListing {
        self.listing(at)
    }

    fn call(&mut self, call: &ProviderCall, _: &mut DryRun) -> Result<(), Rejection> {
        for record in call.nodes.iter().filter(|_| call.verb == NodeOperation::Delete) {
            self.check_deletion(&record.name);
        }
        Ok(())
    }
}
