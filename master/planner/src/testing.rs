//! The small test cluster from `skein-master-state`, combined with the planner.
//!
//! Use the simulator for fault injection.

use skein_common::InstanceId;
pub use skein_master_state::testing::*;

use crate::orchestrator::{self, PlanScope, PlannerOutput};

/// Extends a [`Cluster`] with the planner.
pub trait Planning {
    /// Returns what the planner would do now.
    fn plan(&mut self) -> PlannerOutput;

    /// Like `plan`, for a part of the state only.
    fn plan_for(&mut self, scope: &PlanScope) -> PlannerOutput;

    /// Runs one pass of the planner and applies it. Returns whether it changed anything.
    fn step(&mut self) -> bool;

    /// Runs planner passes until nothing is left to do.
    ///
    /// # Panics
    /// If the planner does not converge.
    fn plan_out(&mut self);

    /// Alternates between planner and agents until neither has anything left to do.
    ///
    /// # Panics
    /// If they never finish.
    fn settle(&mut self);
}

impl Planning for Cluster {
    fn plan(&mut self) -> PlannerOutput {
        self.plan_for(&PlanScope::All)
    }

    fn plan_for(&mut self, scope: &PlanScope) -> PlannerOutput {
        let mut counter = self.counter;
        let mut ids = || {
            counter += 1;
            InstanceId::from_random(mix(counter))
        };
        let planned = orchestrator::plan(&self.state, scope, self.now, &mut ids);
        self.counter = counter;
        planned
    }

    fn step(&mut self) -> bool {
        let plan = self.plan().plan;
        self.apply_plan(plan)
    }

    fn plan_out(&mut self) {
        self.plan_out_with(|cluster| cluster.plan().plan);
    }

    fn settle(&mut self) {
        self.settle_with(|cluster| cluster.plan().plan);
    }
}
