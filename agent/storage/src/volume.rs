//! One pass of the control loop of a volume: read the view, observe, decide, and run the plan.

use std::io;
use std::time::{Duration, Instant};

use skein_storage_protocol::{Action, Device, Disk, Link, Observation, Pair, decide};

use crate::arbiter::{Arbiter, Request, Response};
use crate::host::{Host, Status, Step};
use crate::plan::{Task, plan};

/// A live handler needs one commit. Replacing one that is merely slow is safe, but costs a reconnection.
const FROZEN_LIMIT: Duration = Duration::from_secs(5);
/// A handshake transfers the bitmap, which is 32 MiB per TiB before compression.
const HANDSHAKE_LIMIT: Duration = Duration::from_secs(30);
/// A single refusal also occurs while the nodes change roles.
const REFUSAL_LIMIT: u32 = 3;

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
    published: Option<Status>,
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
        let attachment =
            before.device.filter(|device| device.disk != Disk::Diskless).map(|device| device.attachment);
        let response = arbiter.call(Request::Report { attachment, stored: before.stored.clone() });
        let Ok(Response::View(view)) = response else {
            let is_serving = self.published.as_ref().is_some_and(|status| status.is_serving);
            // After a restart, the previous process's status remains the best knowledge.
            if self.published.is_some() {
                self.publish(host, Status { is_serving, device: before.device })?;
            }
            return Err(io::Error::other("the masters are unavailable"));
        };
        let is_stored = before.stored.as_ref() == Some(&view.record);
        let stored = if is_stored { Ok(()) } else { host.run(&Step::Store(view.record.clone())) };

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
        let action = decide(node, &view, &local);

        let is_leaving = matches!(action, Some(Action::Release | Action::Depose | Action::Detach));
        let is_serving =
            !is_leaving && facts.device.is_some_and(|device| device.is_promoted && device.is_mounted);
        let published = self.publish(host, Status { is_serving, device: facts.device });
        // A node with a failed or full disk must still be able to step down.
        if !matches!(action, Some(Action::Depose | Action::Detach)) {
            stored.and(published)?;
        }
        let Some(action) = action else { return Ok(None) };
        let verifying =
            if let Action::Verify(pair) = action { Some((pair, host.connection()?)) } else { None };
        execute(action, host, arbiter)
            .map_err(|error| io::Error::new(error.kind(), format!("{action:?}: {error}")))?;
        self.verifying = verifying.or(self.verifying.take());
        self.attempts = if matches!(action, Action::Connect { .. }) { self.attempts + 1 } else { 0 };
        Ok(Some(action))
    }

    fn publish(&mut self, host: &mut impl Host, status: Status) -> io::Result<()> {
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
            Response::Unavailable | Response::View(_) => Err(io::Error::other("the masters are unavailable")),
        },
    })
}

#[cfg(test)]
mod fake;
#[cfg(test)]
mod tests;
