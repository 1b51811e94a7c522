//! What the masters are told about an instance: its warnings, and which message takes precedence.

use std::{collections::BTreeSet, time::Duration};

use skein_common::{
    Timestamp,
    instance::{InstanceCause, InstancePhase, MAX_LISTENED_PORTS, ObservedProcess, ObservedState},
};

use super::{AttemptTermination, InstanceRecord, PAUSED, user_actions::UserAction};
use crate::memory_shortage::MemoryKill;

impl InstanceRecord {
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
            _ if let Some(error) = self.stall_error() => (error.clone(), Some(InstanceCause::Stalled)),
            _ if let Some((text, cause)) = self.user_action.and_then(UserAction::report) => {
                (text.to_owned(), Some(cause))
            }
            (PAUSED, _) if runs => (PAUSED.to_owned(), Some(InstanceCause::Paused)),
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
            stayed_up: self.stayed_up(),
            has_closed_route: closed_route.is_some(),
            listened: self.listened.clone().filter(|_| runs || self.progress.phase == InstancePhase::Stopped),
            process: self.process.filter(|_| runs),
            has_served: self.has_served,
            ..ObservedState::of(self.progress, self.at)
        }
    }

    pub(crate) fn set_process(&mut self, process: Option<ObservedProcess>, now: Timestamp) {
        if std::mem::replace(&mut self.process, process) != process {
            self.touch(now);
        }
    }

    pub(crate) const fn has_served(&self) -> bool {
        self.has_served
    }

    pub(crate) fn mark_server(&mut self, now: Timestamp) {
        if !std::mem::replace(&mut self.has_served, true) {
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

    /// A server that does not listen yet proves nothing.
    pub(crate) fn set_listening(&mut self, container: &str, ports: &BTreeSet<u16>, now: Timestamp) {
        let listening = Some(ports.iter().copied().take(MAX_LISTENED_PORTS).collect());
        let is_current = self.container == container && self.progress.phase.is_running();
        if is_current && !ports.is_empty() && self.listened != listening {
            self.listened = listening;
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
}
