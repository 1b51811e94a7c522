//! Restores an older state of the masters, and checks which of today's machines its pool would delete.
//!
//! Invariant: this is a branch of the run, with ideal agents. The story continues from the state that was not restored.

use std::time::Duration;

use skein_master_planner::{
    node_pools::{NodeOperation, PoolController},
    orchestrator::dry_run::DryRun,
};
use skein_master_state::{CommandKind, command::RecoveryCommand, recovery::RecoveryComparison};

use super::{SimCluster, pool};

/// Longer than the provisioning timeout.
const MINUTES: u64 = 20;

impl SimCluster {
    pub(super) fn restore_state(&mut self, age: usize) -> Option<()> {
        let mut with_pool = self
            .state_backups
            .iter()
            .rev()
            .take(age + 1)
            .filter_map(|state| Some((state, state.pool_by_name(pool::NAME)?.id)));
        let (backup, id) = with_pool.next_back()?;
        let start = self.raft.state.time();
        let (mut run, mut pools) = (DryRun::new(backup, start), PoolController::new(start, Duration::ZERO));
        run.command(CommandKind::Recovery(RecoveryCommand::Open { backup_created_at: backup.time() }))
            .ok()?;
        run.command(CommandKind::Recovery(RecoveryComparison::default().finish())).ok()?;
        let spec = pool::spec(0, self.settings.capacity).into();
        run.command(CommandKind::UpdatePool { id, expected: None, spec }).ok()?;
        self.narrate(&format!("restore the state of {age} steps ago, and let its pool shrink"));
        *self.happened.entry("StateRestored".to_owned()).or_default() += 1;
        for now in (1..=MINUTES).map(|minute| start + Duration::from_mins(minute)) {
            run.pass_time(now);
            run.settle();
            let listings = [(id, self.listing(now))].into();
            let steps = pools.next_steps(&run.state, &listings, now, &mut || self.dice.bits());
            run.command(CommandKind::PoolSteps { steps }).ok()?;
            let calls = pools.due(&run.state, &listings, now, |_| true);
            for record in
                calls.iter().filter(|call| call.verb == NodeOperation::Delete).flat_map(|call| &call.nodes)
            {
                self.check_deletion(&record.name);
            }
        }
        Some(())
    }
}
