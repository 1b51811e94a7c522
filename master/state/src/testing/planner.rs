//! Runs the real planner in this crate's tests. Other crates use `skein_master_planner::testing`.
//!
//! The planner links against the regular build of this crate, whose types are distinct from the test build's types.
//! States and plans are therefore converted through their stored format.

use serde::{Serialize, de::DeserializeOwned};
use skein_common::InstanceId;
use skein_master_planner::PlanScope;

use super::{Cluster, mix};
use crate::command::Plan;

impl Cluster {
    /// The plan that the planner makes now.
    pub fn plan(&mut self) -> Plan {
        self.plan_for(&PlanScope::All)
    }

    pub fn plan_for(&mut self, scope: &PlanScope) -> Plan {
        let mut counter = self.counter;
        let mut ids = || {
            counter += 1;
            InstanceId::from_random(mix(counter))
        };
        let planned = skein_master_planner::plan(&stored(&self.state), scope, self.now, &mut ids);
        self.counter = counter;
        stored(&planned.plan)
    }

    /// Applies one pass of the planner. Returns whether it changed anything.
    pub fn step(&mut self) -> bool {
        let plan = self.plan();
        self.apply_plan(plan)
    }

    /// Applies plans until there is nothing left to do.
    pub fn plan_out(&mut self) {
        self.plan_out_with(Self::plan);
    }

    /// Alternates between planner and agents until neither has anything left to do.
    pub fn settle(&mut self) {
        self.settle_with(Self::plan);
    }
}

fn stored<T: DeserializeOwned>(value: &impl Serialize) -> T {
    let bytes = skein_msgpack::to_vec(value).expect("encodes");
    skein_msgpack::from_slice(&bytes).expect("decodes")
}
