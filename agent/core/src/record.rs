//! The agent's record of one instance: its progress and its restart count.
//!
//! Invariant: `progress` never decreases. The record survives agent restarts. If the engine shows more progress than
//! the record, the engine takes precedence.
//!
//! See `lifecycle` for how the next step is chosen.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use skein_common::{
    InstanceId, Timestamp,
    instance::{
        self, AttemptProgress, InstanceCause, InstancePhase, ObservedState, ObservedVolume, PortBinding,
        ReadinessCounter, assignment::ReportedFacts,
    },
    service::{DEFAULT_STOP_GRACE, RestartCondition, RestartPolicy},
};

use crate::{
    backoff::{self, BackoffState},
    interruption::Interruption,
    memory_shortage::MemoryKill,
    probe::ContainerProbeState,
    progress::{self, TransitionCause},
};

/// How many restarts are remembered for a policy with a window. A policy that allows more within its window allows only
/// this many.
const MAX_REMEMBERED: u32 = 1024;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceRecord {
    progress: AttemptProgress,
    readiness: ReadinessCounter,
    /// Its startup probe has passed.
    started: bool,
    /// When anything that is reported about the instance last changed.
    at: Timestamp,
    /// The attempt's container; empty = there is none.
    container: String,
    /// The engine's id of the image that the last container had; empty = not known.
    #[serde(default)]
    image: String,
    /// When the attempt's process started.
    started_at: Option<Timestamp>,
    /// Attempts that terminated because a process was OOM-killed. The kernel's count is lost with the container.
    #[serde(default)]
    oom_kills: u32,
    /// Ports that the image exposes, as they were published for the last container that ran.
    exposed: Vec<PortBinding>,
    /// The volumes of the current container.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    volumes: Vec<ObservedVolume>,
    /// The exit code of the attempt that ended last.
    exit_code: Option<i64>,
    /// Why the last attempt ended.
    cause: String,
    /// `None` = no attempt has ended, or an agent before version 0.5 recorded it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cause_kind: Option<InstanceCause>,
    /// What is currently delaying this attempt.
    obstacle: String,
    /// A problem with the node rather than the instance.
    #[serde(skip)]
    warning: String,
    /// Why the attempt has terminated, or is being terminated.
    pub(crate) ending: Option<AttemptTermination>,
    /// The end of the backoff before the attempt.
    pub(crate) not_before: Timestamp,
    restarts: RestartCounters,
    /// Kept here because it is still needed when the assignment is gone.
    pub(crate) stop_grace: Duration,
    /// The instance has been removed from the node, as the masters requested.
    pub(crate) gone: bool,
    /// The attempt's container was removed before it started, and must be created again.
    remade: bool,
    /// The attempt's container, if this run of the agent created it.
    #[serde(skip)]
    made: String,
    /// The registry has been checked for a newer image since the instance was assigned.
    #[serde(skip)]
    pub(crate) is_fresh: bool,
    /// The masters know that this attempt has been Ready.
    #[serde(skip)]
    was_ready: bool,
    /// The warning about a process that the kernel has killed, and when it expires.
    #[serde(skip)]
    memory_warning: Option<(String, InstanceCause, Timestamp)>,
    /// See [`crate::listening::closed_route`]. It is stored, so that a restart of the agent resolves no alert.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    closed_route: Option<String>,
    /// The warning about a container that fails its health check, but is left to finish its start.
    #[serde(skip)]
    health_warning: Option<String>,
    #[serde(skip)]
    pub(crate) probing: ContainerProbeState,
    /// The backoff after a step that the engine did not perform.
    #[serde(skip)]
    pub(crate) retry: BackoffState,
    /// The backoff while this node cannot run the instance and no master can choose another node.
    #[serde(skip)]
    refusals: BackoffState,
    /// Whether anything changed since the last `take_changed`.
    #[serde(skip)]
    changed: bool,
}

/// How an attempt terminated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AttemptTermination {
    pub(crate) exit_code: Option<i64>,
    pub(crate) failure: bool,
    pub(crate) cause: String,
    /// `None` = an agent before version 0.5 recorded it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cause_kind: Option<InstanceCause>,
    /// When it terminated, by the engine's clock; `None` = use the time at which this was noticed.
    pub(crate) finished_at: Option<Timestamp>,
    /// What stopped it, if it did not exit on its own.
    #[serde(default)]
    pub(crate) interruption: Option<Interruption>,
    /// One of its processes was OOM-killed.
    #[serde(default)]
    pub(crate) out_of_memory: bool,
}

impl AttemptTermination {
    /// An attempt that failed without an exit code.
    pub(crate) const fn failed(cause: String) -> Self {
        let (exit_code, finished_at, interruption) = (None, None, None);
        let cause_kind = Some(InstanceCause::Other);
        Self { exit_code, failure: true, cause, cause_kind, finished_at, interruption, out_of_memory: false }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
struct RestartCounters {
    total: u32,
    /// Consecutive restarts without a long run between them.
    streak: u32,
    /// The times of recent restarts, oldest first; only for policies with a window.
    recent: Vec<Timestamp>,
    /// Restarts after interrupted attempts. The counts above do not include them.
    #[serde(default)]
    interrupted: u32,
}

impl RestartCounters {
    fn within(&self, window: Duration, now: Timestamp) -> u32 {
        if window.is_zero() {
            return self.total;
        }
        let count = self.recent.iter().filter(|at| now.since(**at) < window).count();
        u32::try_from(count).unwrap_or(u32::MAX)
    }

    /// Returns the counts in the form that the masters keep.
    fn to_reported(&self, not_before: Timestamp) -> instance::ReportedRestarts {
        let newest = self.recent.len().saturating_sub(instance::ReportedRestarts::KEPT);
        instance::ReportedRestarts {
            total: self.total,
            streak: self.streak,
            in_window: u32::try_from(self.recent.len()).unwrap_or(u32::MAX),
            recent: self.recent.get(newest..).unwrap_or_default().to_vec(),
            not_before,
            interrupted: self.interrupted,
        }
    }

    /// Restores the counts. A restart whose time is lost counts for as long as the oldest one whose time is known.
    fn from_reported(known: &instance::ReportedRestarts) -> Self {
        let oldest = known.recent.first().copied();
        let counted = usize::try_from(known.in_window.min(MAX_REMEMBERED)).unwrap_or_default();
        let unknown = oldest.into_iter().cycle().take(counted.saturating_sub(known.recent.len()));
        let recent = unknown.chain(known.recent.iter().copied()).collect();
        Self { total: known.total, streak: known.streak, recent, interrupted: known.interrupted }
    }

    const fn all(&self) -> u32 {
        self.total.saturating_add(self.interrupted)
    }

    /// Records that an attempt ended after running this long. Only running time ages restarts. Otherwise the backoff
    /// and the engine's delays would spread them over more than the window, and the limit would never be reached.
    fn age(&mut self, ran: Duration, now: Timestamp) {
        let Some(last) = self.recent.last().copied() else { return };
        let idle = now.since(last).saturating_sub(ran);
        for at in &mut self.recent {
            *at = *at + idle;
        }
    }

    fn note(&mut self, policy: &RestartPolicy, now: Timestamp) {
        self.total = self.total.saturating_add(1);
        self.streak = self.streak.saturating_add(1);
        if policy.max_attempts.is_some() && !policy.window.is_zero() {
            self.recent.retain(|at| now.since(*at) < policy.window);
            self.recent.push(now);
        }
    }
}

impl InstanceRecord {
    #[must_use]
    pub fn new(attempt: u32, now: Timestamp) -> Self {
        Self {
            progress: AttemptProgress { attempt: attempt.max(1), phase: InstancePhase::Assigned },
            readiness: ReadinessCounter::default(),
            started: false,
            at: now,
            container: String::new(),
            image: String::new(),
            oom_kills: 0,
            started_at: None,
            exposed: Vec::new(),
            volumes: Vec::new(),
            exit_code: None,
            cause: String::new(),
            cause_kind: None,
            obstacle: String::new(),
            warning: String::new(),
            ending: None,
            not_before: Timestamp::default(),
            restarts: RestartCounters::default(),
            stop_grace: DEFAULT_STOP_GRACE,
            gone: false,
            remade: false,
            made: String::new(),
            is_fresh: false,
            was_ready: false,
            memory_warning: None,
            closed_route: None,
            health_warning: None,
            probing: ContainerProbeState::default(),
            retry: BackoffState::default(),
            refusals: BackoffState::default(),
            changed: true,
        }
    }

    #[must_use]
    pub const fn progress(&self) -> AttemptProgress {
        self.progress
    }

    #[must_use]
    pub const fn attempt(&self) -> u32 {
        self.progress.attempt
    }

    #[must_use]
    pub const fn phase(&self) -> InstancePhase {
        self.progress.phase
    }

    /// Returns the instance's state as it is reported to the masters.
    #[must_use]
    pub fn observed(&self) -> ObservedState {
        // A running process has no exit code, and the previous attempt's code does not apply to this one.
        let runs = self.progress.phase.is_running();
        let closed_route = self.closed_route.as_ref().filter(|_| self.is_ready());
        let (warning, warning_kind) = match (closed_route, &self.health_warning, &self.memory_warning) {
            (Some(route), ..) => (route, InstanceCause::Other),
            (_, Some(health), _) => (health, InstanceCause::NeverHealthy),
            (.., Some((text, kind, _))) if *text == self.warning => (text, *kind),
            _ => (&self.warning, InstanceCause::Other),
        };
        let warns = runs && self.obstacle.is_empty() && !warning.is_empty();
        let (message, reported_cause) = match (self.obstacle.as_str(), self.cause.as_str()) {
            _ if warns => (warning.clone(), Some(warning_kind)),
            ("", "") => (String::new(), None),
            ("", cause) if runs => (format!("previous attempt: {cause}"), self.cause_kind),
            ("", cause) => (cause.to_owned(), self.cause_kind),
            (error, _) if self.progress.phase == InstancePhase::Rejected => {
                (error.to_owned(), Some(InstanceCause::of_rejection(error)))
            }
            (obstacle, _) => (obstacle.to_owned(), Some(InstanceCause::Other)),
        };
        ObservedState {
            container_id: self.container.clone(),
            exit_code: self.exit_code.filter(|_| !runs),
            message,
            reported_cause,
            readiness: self.readiness,
            restarts: self.restarts.to_reported(self.not_before),
            exposed: self.exposed.clone(),
            volumes: self.volumes.clone(),
            warns,
            has_closed_route: closed_route.is_some(),
            ..ObservedState::of(self.progress, self.at)
        }
    }

    /// Whether there is something new to report since the last call.
    pub(crate) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.changed)
    }

    fn touch(&mut self, now: Timestamp) {
        // Reports with the same progress are ordered by this time, so it must also be monotonic.
        self.at = self.at.max(now);
        self.changed = true;
    }

    /// Advances the phase within the attempt, if the cause changes it.
    pub(crate) fn advance(&mut self, cause: TransitionCause, now: Timestamp) {
        let progress = progress::next(self.progress, cause);
        if self.progress != progress {
            self.progress = progress;
            self.touch(now);
        }
    }

    /// Ready, and may receive traffic.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.progress.phase == InstancePhase::Ready && self.readiness.is_serving()
    }

    /// Marks the attempt as Ready, and sets whether it is serving requests.
    pub(crate) fn serve(&mut self, serving: bool, now: Timestamp) {
        let readiness = self.readiness.with(serving);
        if self.progress.phase == InstancePhase::Ready && self.readiness != readiness {
            self.readiness = readiness;
            self.touch(now);
        }
    }

    pub(crate) fn mark_started(&mut self) {
        // Only the checkpoint needs this.
        self.changed |= !self.started;
        self.started = true;
    }

    /// Whether the startup probe has passed or is no longer needed.
    pub(crate) fn has_started(&self) -> bool {
        self.started || self.was_ready || self.progress.phase >= InstancePhase::Ready
    }

    pub(crate) const fn was_ready(&self) -> bool {
        self.was_ready
    }

    pub(crate) fn set_container(&mut self, container: &str, now: Timestamp) {
        if self.container != container {
            container.clone_into(&mut self.container);
            self.touch(now);
        }
    }

    /// Kept after the attempt has ended: the next one gets the same ports, so that clients need not learn new ones.
    pub(crate) fn exposed(&self) -> &[PortBinding] {
        &self.exposed
    }

    pub(crate) fn set_exposed(&mut self, exposed: Vec<PortBinding>, now: Timestamp) {
        if self.exposed != exposed {
            self.exposed = exposed;
            self.touch(now);
        }
    }

    pub(crate) fn set_volumes(&mut self, volumes: &[ObservedVolume], now: Timestamp) {
        if self.volumes != volumes {
            volumes.clone_into(&mut self.volumes);
            self.touch(now);
        }
    }

    pub(crate) fn set_obstacle(&mut self, obstacle: &str, now: Timestamp) {
        if self.obstacle != obstacle {
            obstacle.clone_into(&mut self.obstacle);
            self.touch(now);
        }
    }

    pub(crate) fn record_memory_kill(
        &mut self,
        container: &str,
        kill: MemoryKill,
        (cause_kind, cause): (InstanceCause, String),
        now: Timestamp,
    ) {
        const SHOWN_FOR: Duration = Duration::from_secs(600);
        match kill {
            _ if self.container != container => {}
            MemoryKill::Container { .. } => {
                self.ending = Some(AttemptTermination {
                    out_of_memory: true,
                    cause_kind: Some(cause_kind),
                    ..AttemptTermination::failed(cause)
                });
            }
            MemoryKill::Process => self.memory_warning = Some((cause, cause_kind, now + SHOWN_FOR)),
        }
    }

    pub(crate) fn set_warning(&mut self, warning: &str, now: Timestamp) {
        let recent = self.memory_warning.as_ref().filter(|(.., until)| now < *until);
        let warning = recent.map_or(warning, |(text, ..)| text);
        if self.warning != warning {
            warning.clone_into(&mut self.warning);
            self.touch(now);
        }
    }

    pub(crate) fn set_closed_route(&mut self, container: &str, problem: Option<String>, now: Timestamp) {
        // While a check holds the instance back, it need not listen yet.
        let problem = problem.filter(|_| self.is_ready());
        if self.container == container && self.closed_route != problem {
            self.closed_route = problem;
            self.touch(now);
        }
    }

    pub(crate) fn forget_closed_route(&mut self, now: Timestamp) {
        if self.closed_route.take().is_some() {
            self.touch(now);
        }
    }

    /// Keeps the first text, because each change is an event, and a check's output may differ every time.
    pub(crate) fn set_health_warning(&mut self, warning: Option<String>, now: Timestamp) {
        if self.health_warning.is_some() != warning.is_some() {
            self.health_warning = warning;
            self.touch(now);
        }
    }

    pub(crate) fn mark_gone(&mut self, now: Timestamp) {
        if !self.gone {
            self.gone = true;
            self.touch(now);
        }
    }

    pub(crate) fn process_began(&mut self, started_at: Timestamp) {
        self.started_at = Some(started_at);
        self.refusals.reset();
    }

    /// Counts the attempts before this one.
    #[must_use]
    pub const fn oom_kills(&self) -> u32 {
        self.oom_kills
    }

    /// Kept after the attempt has ended: a restart uses the same image, whatever its name refers to by then.
    pub(crate) fn image(&self) -> &str {
        &self.image
    }

    pub(crate) fn set_image(&mut self, image: &str) {
        if !image.is_empty() && self.image != image {
            image.clone_into(&mut self.image);
            // Only the checkpoint needs this.
            self.changed = true;
        }
    }

    /// This run of the agent created the attempt's container.
    pub(crate) fn container_made(&mut self, container: &str) {
        container.clone_into(&mut self.made);
        self.remade = false;
    }

    /// Whether no earlier run of the agent can have requested the start of this container.
    pub(crate) fn is_own(&self, container: &str) -> bool {
        self.made == container
    }

    /// The attempt continues with another container.
    pub(crate) fn mark_for_recreation(&mut self) {
        self.remade = true;
    }

    /// Whether the attempt has started. If it has and its container is missing, the container has vanished.
    pub(crate) fn has_begun(&self) -> bool {
        self.progress.phase >= InstancePhase::Starting && !self.remade
    }

    /// This node cannot run the instance.
    pub(crate) fn reject(&mut self, reason: &str, now: Timestamp) {
        self.ending = None;
        self.set_obstacle(reason, now);
        self.advance(TransitionCause::Refused, now);
    }

    /// Schedules a retry when this node cannot run the instance and no master can choose another node.
    pub(crate) fn postpone(&mut self, reason: &str, now: Timestamp) {
        self.set_obstacle(reason, now);
        self.refusals.fail(backoff::REFUSED, now);
    }

    /// Called when the masters can choose another node again: an instance that this node rejected is retried once now,
    /// and the result counts.
    pub(crate) fn end_postponement(&mut self) {
        self.refusals.reset();
    }

    /// The earliest time at which the attempt may start.
    pub(crate) fn may_begin_at(&self) -> Timestamp {
        self.not_before.max(self.refusals.not_before)
    }

    /// Continues with a later attempt, which is known from its container or from the masters.
    pub(crate) fn adopt(&mut self, attempt: u32, now: Timestamp) {
        self.begin(TransitionCause::Later(attempt), now);
    }

    /// Restores what the masters know of the attempt, in case this record has lost it. Their knowledge is often
    /// outdated, and then has no effect.
    pub(crate) fn restore_from_masters(&mut self, attempt: u32, known: &ReportedFacts, now: Timestamp) {
        if self.restarts.all() < known.restarts.all() {
            self.restarts = RestartCounters::from_reported(&known.restarts);
            self.not_before = self.not_before.max(known.restarts.not_before);
            self.touch(now);
        }
        if attempt != self.progress.attempt || self.progress.phase.is_terminal() {
            return;
        }
        self.was_ready |= known.was_ready;
        if self.readiness < known.readiness {
            let own = self.progress.phase >= InstancePhase::Ready;
            self.readiness = if own { self.readiness.not_before(known.readiness) } else { known.readiness };
            self.touch(now);
        }
    }

    /// Begins another attempt, if this cause leads to one.
    fn begin(&mut self, cause: TransitionCause, now: Timestamp) {
        let progress = progress::next(self.progress, cause);
        if progress.attempt == self.progress.attempt {
            return;
        }
        self.progress = progress;
        self.readiness = ReadinessCounter::default();
        self.started = false;
        self.was_ready = false;
        self.probing = ContainerProbeState::default();
        self.remade = false;
        self.started_at = None;
        self.ending = None;
        self.obstacle.clear();
        self.container.clear();
        self.closed_route = None;
        self.touch(now);
    }

    /// Records that the attempt terminated as requested.
    pub(crate) fn stop(&mut self, ending: Option<AttemptTermination>, now: Timestamp) {
        if self.progress.phase.is_terminal() {
            return;
        }
        if let Some(ending) = ending {
            self.exit_code = ending.exit_code.or(self.exit_code);
            (self.cause, self.cause_kind) = (ending.cause, ending.cause_kind);
        }
        self.ending = None;
        self.obstacle.clear();
        self.advance(TransitionCause::EndedAsWished, now);
    }

    /// Records that the attempt terminated although it should be running. Either the next attempt starts, or the
    /// instance terminates.
    pub(crate) fn end_attempt(
        &mut self,
        of: InstanceId,
        ending: AttemptTermination,
        policy: &RestartPolicy,
        now: Timestamp,
    ) {
        let ran = self
            .started_at
            .map_or(Duration::ZERO, |started| ending.finished_at.unwrap_or(now).since(started));
        self.restarts.age(ran, now);
        if ran >= backoff::backoff_reset_after(policy) {
            self.restarts.streak = 0;
        }
        self.oom_kills = self.oom_kills.saturating_add(u32::from(ending.out_of_memory));
        self.exit_code = ending.exit_code;
        (self.cause, self.cause_kind) = (ending.cause, ending.cause_kind);
        if let Some(interruption) = ending.interruption.filter(|_| policy.condition != RestartCondition::None)
        {
            return self.resume(interruption, of, policy, now);
        }
        let again = match policy.condition {
            RestartCondition::Any => true,
            RestartCondition::OnFailure => ending.failure,
            RestartCondition::None => false,
        };
        if !again {
            // An interrupted attempt has not finished its work, regardless of its exit code.
            let has_failed = ending.failure || ending.interruption.is_some();
            self.give_up(if has_failed { TransitionCause::GivenUp } else { TransitionCause::Completed }, now);
        } else if let Some(limit) = self.exhausted(policy, now) {
            self.cause = format!("{}; gave up {limit}", self.cause);
            self.give_up(TransitionCause::GivenUp, now);
        } else {
            let wait = backoff::before_restart(policy, self.restarts.streak, of, self.progress.attempt);
            self.not_before = now + wait;
            self.restarts.note(policy, now);
            self.begin(TransitionCause::Restart, now);
        }
    }

    /// Starts the next attempt after one that did not fail. The backoff still grows if a container is repeatedly
    /// stopped externally.
    fn resume(&mut self, interruption: Interruption, of: InstanceId, policy: &RestartPolicy, now: Timestamp) {
        if interruption == Interruption::Stopped {
            self.not_before =
                now + backoff::before_restart(policy, self.restarts.streak, of, self.progress.attempt);
            self.restarts.streak = self.restarts.streak.saturating_add(1);
        }
        self.restarts.interrupted = self.restarts.interrupted.saturating_add(1);
        self.begin(TransitionCause::Restart, now);
    }

    fn give_up(&mut self, cause: TransitionCause, now: Timestamp) {
        self.ending = None;
        self.obstacle.clear();
        self.advance(cause, now);
    }

    /// Returns a description of the restart limit, if it is reached.
    fn exhausted(&self, policy: &RestartPolicy, now: Timestamp) -> Option<String> {
        let limit = policy.max_attempts?;
        if policy.window.is_zero() {
            return (self.restarts.total >= limit).then(|| format!("after {limit} restarts"));
        }
        let restarts = self.restarts.within(policy.window, now);
        (restarts >= limit.min(MAX_REMEMBERED))
            .then(|| format!("after {restarts} restarts within {:?}", policy.window))
    }

    /// Prepares the record after an agent restart: everything is reported again, and delays are capped at the policy's
    /// maximum in case the clock was set back in the meantime.
    pub(crate) fn prepare_after_restart(&mut self, policy: Option<&RestartPolicy>, now: Timestamp) {
        self.retry.reset();
        self.made.clear();
        self.was_ready = false;
        self.probing = ContainerProbeState::default();
        self.changed = true;
        let longest = policy.map(backoff::longest_restart);
        self.not_before = self.not_before.min(now + longest.unwrap_or_default());
    }
}
