//! One pass of the control loop of a volume: read the view, observe, decide, and run the plan.

use std::io;
use std::time::{Duration, Instant};

use skein_storage_protocol::{
    Action, CopyStatus, Device, Disk, Layout, Link, Observation, Pair, Stored, View, decide,
};

use crate::arbiter::{Arbiter, Request, Response};
use crate::host::{Facts, Host, Step};
use crate::plan::{Task, plan};

/// A live handler needs one commit. Replacing one that is merely slow is safe, but costs a reconnection.
const FROZEN_LIMIT: Duration = Duration::from_secs(5);
/// A handshake transfers the bitmap, which is 32 MiB per TiB before compression.
const HANDSHAKE_LIMIT: Duration = Duration::from_secs(30);
/// A single refusal also occurs while the nodes change roles.
const REFUSAL_LIMIT: u32 = 3;
/// Steps also fail briefly in normal operation, for example while a killed writer exits.
const PROBLEM_LIMIT: Duration = Duration::from_secs(3);
const GROWTH_INTERVAL: Duration = Duration::from_secs(2);

/// What the helper remembers between passes. Losing it only repeats a wait or a verification.
#[derive(Default)]
pub struct Volume {
    /// The limit that applies to the device's current state, and when it entered that state.
    waiting: Option<(Duration, Instant)>,
    /// The verification in progress, and the connection on which it started.
    verifying: Option<(Pair, String)>,
    verified: Option<Pair>,
    /// The attempts to connect since the last connection or other action. Only a refusal ends an attempt.
    attempts: u32,
    published: Option<CopyStatus>,
    /// Since when the orders cannot be carried out, and the latest reason.
    failure: Option<(Instant, String)>,
    grown_at: Option<Instant>,
}

impl Volume {
    /// Returns the action that was completed, if any.
    pub fn pass(
        &mut self,
        node: &String,
        host: &mut impl Host,
        arbiter: &mut impl Arbiter,
        now: Instant,
    ) -> io::Result<Option<Action>> {
        let before = host.inspect()?;
        let was_serving = self.published.as_ref().is_none_or(|status| status.is_serving);
        let status = self.status(&before, was_serving, now);
        let response =
            arbiter.call(Request::Report { status: status.clone(), stored: before.stored.clone() });
        let Ok(Response::Orders { view, layout, definition }) = response else {
            if matches!(response, Ok(Response::Unknown)) && !before.has_copy {
                return host.run(&Step::RemoveSpec).map(|()| None);
            }
            // After a restart, the previous process's status remains the best knowledge.
            if self.published.is_some() {
                self.publish(host, status)?;
            }
            return Err(io::Error::other("the masters have sent no orders"));
        };
        host.set_layout(layout);
        let current = Stored { record: view.record.clone(), definition };
        let stored =
            if before.stored.as_ref() == Some(&current) { Ok(()) } else { host.run(&Step::Store(current)) };
        let result = self.obey(node, (&view, layout), stored, host, arbiter, now);
        let since = self.failure.take().map_or(now, |(since, _)| since);
        self.failure = result.as_ref().err().map(|error| (since, error.to_string()));
        result
    }

    /// `stored` tells whether the view's record is on the disk.
    fn obey(
        &mut self,
        node: &String,
        (view, layout): (&View<String>, Layout),
        stored: io::Result<()>,
        host: &mut impl Host,
        arbiter: &mut impl Arbiter,
        now: Instant,
    ) -> io::Result<Option<Action>> {
        let facts = host.inspect()?;
        self.follow_verification(host, facts.device)?;
        let is_stalled = self.is_stalled(facts.device, now);
        let local = Observation {
            has_copy: facts.has_copy,
            device: facts.device,
            verified: self.verified,
            is_stalled,
            is_refused: self.is_refused(facts.device),
        };
        let action = if layout.is_obsolete {
            facts.device.map(|device| if device.is_promoted { Action::Depose } else { Action::Detach })
        } else if facts.is_misconnected {
            // To the protocol, this is a broken link.
            Some(Action::Disconnect)
        } else {
            decide(node, view, &local)
        };

        let is_leaving = matches!(action, Some(Action::Release | Action::Depose | Action::Detach));
        let published = self.publish(host, self.status(&facts, !is_leaving, now));
        // A node with a failed or full disk must still be able to step down.
        if !matches!(action, Some(Action::Depose | Action::Detach)) {
            stored.and(published)?;
        }
        let Some(action) = action else { return self.maintain(host, &facts, layout, now).map(|()| None) };
        let verifying =
            if let Action::Verify(pair) = action { Some((pair, host.connection()?)) } else { None };
        execute(action, host, arbiter)
            .map_err(|error| io::Error::new(error.kind(), format!("{action:?}: {error}")))?;
        self.verifying = verifying.or(self.verifying.take());
        self.attempts = if matches!(action, Action::Connect { .. }) { self.attempts + 1 } else { 0 };
        Ok(Some(action))
    }

    /// The work that the protocol does not depend on.
    fn maintain(
        &mut self,
        host: &mut impl Host,
        facts: &Facts,
        layout: Layout,
        now: Instant,
    ) -> io::Result<()> {
        if layout.is_obsolete {
            return host.run(&Step::DeleteCopy);
        }
        // After a failure, a pause would hide the problem from the masters.
        let is_due = self.failure.is_some() || self.grown_at.is_none_or(|at| now >= at + GROWTH_INTERVAL);
        if is_due && facts.device.is_some_and(|device| !device.is_frozen) && facts.size_mib < layout.size_mib
        {
            self.grown_at = Some(now);
            host.run(&Step::Grow)?;
        }
        Ok(())
    }

    fn status(&self, facts: &Facts, may_serve: bool, now: Instant) -> CopyStatus {
        let device = facts.device.filter(|device| device.disk != Disk::Diskless);
        let lasting = self.failure.as_ref().filter(|(since, _)| now >= *since + PROBLEM_LIMIT);
        CopyStatus {
            exists: facts.has_copy,
            attachment: device.map(|device| device.attachment),
            is_complete: device
                .is_some_and(|device| matches!(device.disk, Disk::Consistent | Disk::UpToDate)),
            is_serving: may_serve && device.is_some_and(|device| device.is_promoted && device.is_mounted),
            is_frozen: device.is_some_and(|device| device.is_frozen),
            size_mib: facts.size_mib,
            progress: facts.progress,
            used_percent: facts.used_percent,
            problem: lasting.map(|(_, reason)| reason.clone()).unwrap_or_default(),
        }
    }

    fn publish(&mut self, host: &mut impl Host, status: CopyStatus) -> io::Result<()> {
        if self.published.as_ref() != Some(&status) {
            host.run(&Step::Publish(status.clone()))?;
            self.published = Some(status);
        }
        Ok(())
    }

    /// DRBD shows the same state after a finished verification as after an aborted one and a reconnection.
    fn follow_verification(&mut self, host: &mut impl Host, device: Option<Device>) -> io::Result<()> {
        if device.is_some_and(|device| device.link == Link::Verifying) {
            return Ok(());
        }
        let Some((pair, connection)) = self.verifying.take() else { return Ok(()) };
        let is_intact =
            device.is_some_and(|device| Device { has_differences: false, ..device }.is_mirrored());
        if is_intact && host.connection()? == connection {
            self.verified = Some(pair);
        }
        Ok(())
    }

    fn is_refused(&mut self, device: Option<Device>) -> bool {
        let link = device.map(|device| device.link);
        if !matches!(link, Some(Link::StandAlone | Link::Connecting | Link::Handshake)) {
            self.attempts = 0;
        }
        link == Some(Link::StandAlone) && self.attempts >= REFUSAL_LIMIT
    }

    fn is_stalled(&mut self, device: Option<Device>, now: Instant) -> bool {
        let limit = match device {
            Some(device) if device.is_frozen => Some(FROZEN_LIMIT),
            Some(device) if device.link == Link::Handshake => Some(HANDSHAKE_LIMIT),
            _ => None,
        };
        self.waiting =
            limit.map(|limit| self.waiting.filter(|(old, _)| *old == limit).unwrap_or((limit, now)));
        self.waiting.is_some_and(|(limit, since)| now.duration_since(since) >= limit)
    }
}

/// Fails with `PermissionDenied` if the masters reject a command.
pub fn execute(action: Action, host: &mut impl Host, arbiter: &mut impl Arbiter) -> io::Result<()> {
    plan(action).into_iter().try_for_each(|task| match task {
        Task::Local(step) => host.run(&step),
        Task::Commit(command) => match arbiter.call(Request::Propose(command))? {
            Response::Committed => Ok(()),
            Response::Rejected(reason) => Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                format!("rejected by the masters: {reason:?}"),
            )),
            Response::Unavailable | Response::Unknown | Response::Orders { .. } => {
                Err(io::Error::other("the masters are unavailable"))
            }
        },
    })
}

#[cfg(test)]
mod fake;
#[cfg(test)]
mod tests;
