//! Reconciles the desired state with the observed state, and proposes one plan at a time.
//!
//! Invariant: changes only narrow the scope of a pass, and a less frequent full pass catches anything that was missed.
//! There is no debouncing: changes that arrive while a plan is committing form the next batch.
//!
//! See `orchestrator` for the decisions.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::Duration,
};

use skein_common::{InstanceId, ServiceId};
use skein_master_planner::{
    monitored::withhold_unconfirmed,
    orchestrator::{ImagePulls, PlanScope, plan_measured},
};
use skein_master_state::{CommandKind, StateChange};

use crate::{
    controller::{Controller, Output, Pass, Policy, Runner, ScanInterval, Signal},
    effect::{Effect, Event},
    inputs::Inputs,
};

pub const NAME: &str = "planner";
/// Minimum interval between passes that find nothing to do. Changes that arrive in between share the next pass.
const QUIET_PAUSE: Duration = Duration::from_millis(10);
/// Interval between passes for a rollout that waits for the response of a node.
const CONFIRM_EVERY: Duration = Duration::from_millis(50);
/// Number of ids in a plan that are independent of each other, and therefore easy to tell apart.
const INDEPENDENT_IDS: u64 = 64;

#[derive(Debug)]
struct Planner {
    full_pass_every: Duration,
    scan_interval: ScanInterval,
    memory: PlannerMemory,
}

#[derive(Debug, Default)]
struct PlannerMemory {
    pulls: ImagePulls,
    dirty: PlanScope,
    /// See `PlannerOutput::backlog`.
    backlog: BTreeMap<ServiceId, usize>,
    /// Services that are planned again at `confirm_at`.
    unconfirmed: BTreeSet<ServiceId>,
    confirm_at: Duration,
    last_full_pass: Duration,
    /// The earliest `PlannerOutput::wake_at` since then.
    wake_at: Option<Duration>,
    full_pass_at: Duration,
    /// The last pass found nothing to do.
    is_quiet: bool,
}

pub(crate) fn runner(full_pass_every: Duration, scan_interval: ScanInterval) -> Runner {
    let policy = Policy {
        warning: Some("plan not committed; retrying"),
        signal: Some(Signal::Changes),
        retry_after: Some(Duration::from_millis(200)),
        ..Policy::named(NAME)
    };
    Runner::new(policy, Planner { full_pass_every, scan_interval, memory: PlannerMemory::default() })
}

impl PlannerMemory {
    fn take_scope(&mut self, pass: &mut Pass<'_>) -> PlanScope {
        if pass.has_failed || self.full_pass_at <= pass.elapsed {
            self.dirty = PlanScope::All;
        }
        let mut due = BTreeSet::new();
        if !self.unconfirmed.is_empty() && self.confirm_at <= pass.elapsed {
            (self.confirm_at, due) = (pass.elapsed + CONFIRM_EVERY, mem::take(&mut self.unconfirmed));
        }
        for event in pass.events.drain(..) {
            let Event::Pulled(key, result) = event else { continue };
            self.pulls.finish(key, result, pass.now);
            due.insert(key.service);
        }
        if let PlanScope::Only { services, .. } = &mut self.dirty {
            services.append(&mut due);
        }
        self.dirty.take_from(&mut self.backlog);
        mem::take(&mut self.dirty)
    }

    fn next_pass(&self) -> Duration {
        if !self.dirty.is_nothing() || !self.backlog.is_empty() {
            Duration::ZERO
        } else if self.unconfirmed.is_empty() {
            self.full_pass_at
        } else {
            self.full_pass_at.min(self.confirm_at)
        }
    }
}

impl Controller for Planner {
    fn observe(&mut self, changes: Option<&[StateChange]>) -> bool {
        let dirty = &mut self.memory.dirty;
        match changes {
            Some(changes) => changes.iter().for_each(|change| dirty.add(change)),
            None => *dirty = PlanScope::All,
        }
        !dirty.is_nothing()
    }

    fn pass(&mut self, mut pass: Pass<'_>) -> Output {
        let scope = self.memory.take_scope(&mut pass);
        let (Pass { state, now, elapsed, inputs, .. }, memory) = (pass, &mut self.memory);
        if scope == PlanScope::All {
            (memory.last_full_pass, memory.wake_at) = (elapsed, None);
        }
        let (pulls, mut ids) = (Some(&mut memory.pulls), id_generator(inputs));
        let mut planned = plan_measured(state, &scope, now, &inputs.measured(), pulls, &mut ids);
        memory.unconfirmed.extend(withhold_unconfirmed(state, &mut planned.plan, &|all| inputs.confirm(all)));
        let later = planned.wake_at.filter(|at| *at > now).map(|at| elapsed + at.since(now));
        memory.wake_at = memory.wake_at.into_iter().chain(later).min();
        memory.backlog.append(&mut planned.backlog);
        let is_quiet = planned.plan.is_empty();
        if !is_quiet && (planned.is_truncated || planned.wake_at.is_some_and(|at| at <= now)) {
            memory.dirty = scope;
        }
        let periodic =
            memory.last_full_pass + (self.scan_interval)(self.full_pass_every, state.instance_count());
        memory.full_pass_at = memory.wake_at.map_or(periodic, |at| at.min(periodic));
        let was_quiet = mem::replace(&mut memory.is_quiet, is_quiet);
        Output {
            commands: (!is_quiet).then_some(CommandKind::Plan(planned.plan)).into_iter().collect(),
            effects: memory.pulls.take_requests().into_iter().map(Effect::Pull).collect(),
            wake_in: Some(memory.next_pass().saturating_sub(elapsed)),
            pause: if was_quiet && is_quiet { QUIET_PAUSE } else { Duration::ZERO },
        }
    }
}

/// Generates the ids of one plan. Most ids of a large plan are consecutive: neighbors share the nodes of the state's
/// persistent maps, whereas each scattered id makes every master copy a path of its own.
fn id_generator(inputs: &dyn Inputs) -> impl FnMut() -> InstanceId {
    let (mut count, mut bits) = (0, 0_u64);
    move || {
        count += 1;
        bits = if count <= INDEPENDENT_IDS { inputs.random() } else { bits.wrapping_add(1) };
        InstanceId::from_random(bits)
    }
}
