//! The interface of a controller, and the rules for when its next pass runs.
//!
//! Invariant: a driver calls [`Runner::pass`], starts the effects, proposes the commands, and calls [`Runner::finish`]
//! once they are applied. Each pass therefore sees a state that contains the previous one, unless that has failed.

use std::{fmt::Debug, mem, time::Duration};

use skein_common::Timestamp;
use skein_master_state::{ClusterState, Command, CommandKind, StateChange, command::Actor};

use crate::{
    effect::{Effect, Event},
    inputs::Inputs,
};

/// Controllers split their output into commands of about this size.
pub const BATCH_BYTES: usize = 4 << 20;

/// Extends the interval of a scan over this many instances.
pub type ScanInterval = fn(Duration, usize) -> Duration;

#[derive(Debug, Clone, Copy)]
pub struct LeaderTime {
    /// Cluster time, for comparisons with times in the state.
    pub now: Timestamp,
    /// Monotonic time, for timers.
    pub elapsed: Duration,
}

/// What wakes a controller besides its timer and its events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    /// The driver passes every change to [`Runner::observe`].
    Changes,
    Commit,
    Reports,
    /// Requests are waiting for a service without replicas, or an agent has seen demand jump.
    Demand,
    Recording,
    /// A balancer has reported requests.
    Traffic,
}

/// How drivers treat a controller.
#[derive(Debug, Clone, Copy)]
pub struct Policy {
    /// The actor of its commands, which the state stores.
    pub name: &'static str,
    /// The warning for a command that was not committed.
    pub warning: Option<&'static str>,
    pub signal: Option<Signal>,
    /// Whether a pass over this state needs a thread of its own.
    pub is_slow: fn(&ClusterState) -> bool,
    /// Whether the commands of one pass may be proposed concurrently.
    pub is_concurrent: bool,
    /// After a failure, which can take many seconds, the other commands of the pass are outdated and are dropped.
    pub stops_at_failure: bool,
    /// The time until the next pass counts from the end of the commits, so a stall does not shorten it.
    pub sleeps_after_commit: bool,
    /// The controller rests this many times as long as a pass has computed.
    pub rest_factor: u32,
    /// The delay of the pass that follows a failed command. `None` = that is the next regular one.
    pub retry_after: Option<Duration>,
}

impl Policy {
    pub(crate) fn named(name: &'static str) -> Self {
        Self {
            name,
            warning: None,
            signal: None,
            is_slow: |_| true,
            is_concurrent: false,
            stops_at_failure: false,
            sleeps_after_commit: false,
            rest_factor: 0,
            retry_after: None,
        }
    }

    #[must_use]
    pub fn command(&self, kind: CommandKind) -> Command {
        Command::by(Actor::Controller(self.name.to_owned()), kind)
    }
}

pub(crate) struct Pass<'a> {
    pub state: &'a ClusterState,
    pub now: Timestamp,
    pub elapsed: Duration,
    pub inputs: &'a dyn Inputs,
    pub events: Vec<Event>,
    /// A command of the previous pass was not committed, or its outcome is unknown.
    pub has_failed: bool,
}

/// The result of a pass. Durations count from its start.
#[derive(Debug, Default)]
pub struct Output {
    pub commands: Vec<CommandKind>,
    /// They do not wait for the commands. An effect that depends on a command comes from the next pass.
    pub effects: Vec<Effect>,
    /// When the next pass runs, unless a signal or an event comes first.
    pub(crate) wake_in: Option<Duration>,
    /// Signals and events wait this long.
    pub(crate) pause: Duration,
}

impl Output {
    pub(crate) fn new(commands: impl IntoIterator<Item = CommandKind>, wake_in: Duration) -> Self {
        Self { commands: commands.into_iter().collect(), wake_in: Some(wake_in), ..Self::default() }
    }
}

pub(crate) trait Controller: Debug + Send {
    fn pass(&mut self, pass: Pass<'_>) -> Output;

    /// Returns whether the changes require a pass.
    fn observe(&mut self, _changes: Option<&[StateChange]>) -> bool {
        false
    }
}

/// A controller with its timers and its pending events. Times are those of [`LeaderTime::elapsed`].
#[derive(Debug)]
pub struct Runner {
    pub policy: Policy,
    controller: Box<dyn Controller>,
    events: Vec<Event>,
    has_failed: bool,
    wake_at: Option<Duration>,
    not_before: Duration,
    /// See [`Policy::sleeps_after_commit`].
    sleep: Duration,
}

impl Runner {
    pub(crate) fn new(policy: Policy, controller: impl Controller + 'static) -> Self {
        let (controller, wake_at) = (Box::new(controller), Some(Duration::ZERO));
        Self {
            policy,
            controller,
            events: Vec::new(),
            has_failed: false,
            wake_at,
            not_before: Duration::ZERO,
            sleep: Duration::ZERO,
        }
    }

    pub(crate) fn paused_until(self, not_before: Duration) -> Self {
        Self { not_before, ..self }
    }

    /// No signal or event causes a pass before this time.
    #[must_use]
    pub const fn not_before(&self) -> Duration {
        self.not_before
    }

    #[must_use]
    pub fn next_pass(&self) -> Option<Duration> {
        Some(self.wake_at?.max(self.not_before))
    }

    pub const fn wake(&mut self) {
        self.wake_at = Some(Duration::ZERO);
    }

    pub fn send(&mut self, event: Event) {
        self.events.push(event);
        self.wake();
    }

    /// The state of the next pass must contain the changes. `None` = some were missed.
    pub fn observe(&mut self, changes: Option<&[StateChange]>) {
        if self.controller.observe(changes) {
            self.wake();
        }
    }

    pub fn pass(&mut self, state: &ClusterState, time: LeaderTime, inputs: &dyn Inputs) -> Output {
        let LeaderTime { now, elapsed } = time;
        let (events, has_failed) = (mem::take(&mut self.events), self.has_failed);
        let output = self.controller.pass(Pass { state, now, elapsed, inputs, events, has_failed });
        (self.wake_at, self.not_before) = (output.wake_in.map(|wait| elapsed + wait), elapsed + output.pause);
        self.sleep = output.wake_in.filter(|_| self.policy.sleeps_after_commit).unwrap_or_default();
        output
    }

    /// `busy`: how long the pass has computed.
    pub fn finish(&mut self, is_committed: bool, busy: Duration, elapsed: Duration) {
        self.has_failed = !is_committed;
        self.not_before = self.not_before.max(elapsed + self.sleep.max(busy * self.policy.rest_factor));
        if let Some(delay) = self.policy.retry_after.filter(|_| !is_committed) {
            self.not_before = self.not_before.max(elapsed + delay);
            self.wake();
        }
    }
}
