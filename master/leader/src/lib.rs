//! The leader's logic: when each decision is made, from which inputs, and what each agent is sent.
//!
//! Invariant: no clocks, randomness, unordered maps or I/O. The master and the simulators differ only in their drivers.
//! Every controller is level-triggered, so the next pass makes up for a lost command.

mod alerts;
mod autoscaler;
pub mod backup_turns;
pub mod controller;
mod default_backups;
mod deployments;
pub mod dispatch;
pub mod effect;
mod entry_point;
pub mod epoch;
pub mod inputs;
mod liveness;
mod observer;
pub mod planner;
pub mod pools;
mod reboots;
pub mod replay;
pub mod report_queue;
pub mod routing_log;
pub mod session;
mod sizing;
#[cfg(test)]
mod tests;
mod traffic;
pub mod volumes;
mod withdrawal;

use std::time::Duration;

use skein_master_planner::liveness::LivenessConfig;
use skein_master_state::ClusterState;

use crate::controller::{LeaderTime, Runner, ScanInterval};

#[derive(Debug, Clone)]
pub struct LeaderSettings {
    pub liveness: LivenessConfig,
    pub autoscale_every: Duration,
    pub full_pass_every: Duration,
    pub scan_interval: ScanInterval,
}

impl LeaderSettings {
    pub const AUTOSCALE_EVERY: Duration = Duration::from_secs(5);
    pub const FULL_PASS_EVERY: Duration = Duration::from_secs(30);

    /// The controllers that start with the epoch.
    #[must_use]
    pub fn observing_controllers(&self, state: &ClusterState, time: LeaderTime) -> Vec<Runner> {
        vec![observer::runner(), liveness::runner(self.liveness.clone(), state, time), alerts::runner()]
    }

    /// The controllers that change what runs. They start only when no recovery is open.
    #[must_use]
    pub fn deciding_controllers(&self, state: &ClusterState, time: LeaderTime) -> Vec<Runner> {
        // Until then, a new leader does not know which nodes are alive.
        let grace = self.liveness.grace(state.node_count()) + self.liveness.heartbeat(state.node_count());
        let first_sizes =
            (self.scan_interval)(skein_master_autoscaler::sizing::PERIOD, state.instance_count());
        vec![
            planner::runner(self.full_pass_every, self.scan_interval),
            deployments::runner(time),
            autoscaler::runner(self.autoscale_every),
            sizing::runner(self.scan_interval).paused_until(time.elapsed + first_sizes),
            pools::runner(time.now, grace),
            reboots::runner().paused_until(time.elapsed + grace),
            withdrawal::runner(time),
            entry_point::runner(state, time),
            default_backups::runner(),
            traffic::runner(),
        ]
    }
}
