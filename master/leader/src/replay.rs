//! A driver for simulations that advance in minutes. It runs the planner, sizing and pools on a copy of the state.
//!
//! Invariant: commits, agents and providers never fail, and take no time.

use std::{cell::Cell, time::Duration};

use skein_common::{Timestamp, instance::Instance, metric::usage::InstanceUsage};
use skein_master_planner::{
    monitored::MonitoredInstance,
    node_pools::{NodeFailures, ProviderCall, ProviderListing},
    orchestrator::dry_run::DryRun,
};
use skein_master_state::{ClusterState, command::Rejection};

use crate::{
    controller::{LeaderTime, Output, Runner},
    effect::{Effect, Event},
    inputs::Inputs,
    planner, pools, sizing,
};

/// Maximum number of passes of a controller at one time.
const MAX_PASSES: usize = 10_000;
/// The distance between the IDs that the planner draws, which leaves room for the consecutive IDs of a large plan.
const INSTANCE_ID_STEP: u64 = 1 << 20;

pub trait ReplayProvider {
    fn list(&self, at: Timestamp) -> ProviderListing;

    /// # Errors
    /// If a command of the provider is rejected.
    fn call(&mut self, call: &ProviderCall, run: &mut DryRun) -> Result<(), Rejection>;
}

#[derive(Debug)]
pub struct Replay {
    pub run: DryRun,
    planner: Runner,
    sizing: Runner,
    pools: Runner,
    last_id: Cell<u64>,
}

struct ReplayInputs<'a> {
    usage: &'a dyn Fn(&Instance) -> Option<InstanceUsage>,
    last_id: &'a Cell<u64>,
    id_step: u64,
}

impl Inputs for ReplayInputs<'_> {
    fn random(&self) -> u64 {
        self.last_id.update(|id| id + 1);
        self.last_id.get() * self.id_step
    }

    fn usage(&self, instance: &Instance) -> Option<InstanceUsage> {
        (self.usage)(instance)
    }

    fn confirm(&self, _: &[MonitoredInstance]) -> bool {
        true
    }
}

impl Replay {
    #[must_use]
    pub fn new(state: &ClusterState, now: Timestamp) -> Self {
        Self {
            run: DryRun::new(state, now),
            planner: planner::runner(Duration::ZERO, |normal, _| normal),
            sizing: sizing::runner(|normal, _| normal),
            pools: pools::runner(now, Duration::ZERO),
            last_id: Cell::new(0),
        }
    }

    /// Alternates between the planner and the agents until neither has anything left to do.
    pub fn settle(&mut self) {
        for _ in 0..MAX_PASSES {
            let inputs = ReplayInputs { usage: &|_| None, last_id: &self.last_id, id_step: INSTANCE_ID_STEP };
            let Output { commands, effects, .. } = pass(&mut self.planner, &self.run, &inputs);
            let is_idle = commands.is_empty() && effects.is_empty();
            for effect in effects {
                let Effect::Pull(key) = effect else { continue };
                self.planner.send(Event::Pulled(key, Some(Ok(()))));
            }
            // A plan is never rejected.
            commands.into_iter().for_each(|plan| _ = self.run.command(plan));
            if !self.run.run_agents() && is_idle {
                return;
            }
        }
    }

    /// # Errors
    /// If a command is rejected.
    pub fn learn_sizes(
        &mut self,
        usage: &dyn Fn(&Instance) -> Option<InstanceUsage>,
    ) -> Result<(), Rejection> {
        let output =
            pass(&mut self.sizing, &self.run, &ReplayInputs { usage, last_id: &self.last_id, id_step: 1 });
        output.commands.into_iter().try_for_each(|kind| self.run.command(kind))
    }

    /// Runs the planner and the pools until they wait for a later time.
    ///
    /// # Errors
    /// If a command is rejected.
    pub fn scale_pools(&mut self, provider: &mut dyn ReplayProvider) -> Result<(), Rejection> {
        self.settle();
        let LeaderTime { now, elapsed } = time(&self.run);
        // In the skipped time, a leader would have listed the machines.
        for pool in self.run.state.pools() {
            self.pools.send(Event::Listed(pool.id, now, Ok(Box::new(provider.list(now)))));
        }
        for _ in 0..MAX_PASSES {
            if self.pools.next_pass().is_none_or(|at| at > elapsed) {
                break;
            }
            let output = pass(
                &mut self.pools,
                &self.run,
                &ReplayInputs { usage: &|_| None, last_id: &self.last_id, id_step: 1 },
            );
            for effect in output.effects {
                match effect {
                    Effect::List(settings, at) => {
                        self.pools.send(Event::Listed(settings.pool, at, Ok(Box::new(provider.list(at)))));
                    }
                    Effect::Call(settings, calls) => {
                        for call in calls {
                            provider.call(&call, &mut self.run)?;
                            self.pools.send(Event::Called(call, NodeFailures::new()));
                        }
                        self.pools.send(Event::CallsFinished(settings.pool));
                    }
                    _ => {}
                }
            }
            for kind in output.commands {
                self.run.command(kind)?;
                self.settle();
            }
        }
        Ok(())
    }
}

fn time(run: &DryRun) -> LeaderTime {
    LeaderTime { now: run.now(), elapsed: run.now().since(Timestamp::default()) }
}

/// Every pass of the planner is a full one, because its period is zero.
fn pass(runner: &mut Runner, run: &DryRun, inputs: &ReplayInputs<'_>) -> Output {
    let output = runner.pass(&run.state, time(run), inputs);
    runner.finish(true, Duration::ZERO, time(run).elapsed);
    output
}
