//! Keeps idle connections from delaying the stop of a service's last instance.
//!
//! Invariant: the connection stays open. Its endpoint may have been removed only because it is not ready.

use std::{convert::Infallible, future::poll_fn, task::Poll, time::Duration};

use skein_agent_core::balance::EndpointLoad;
use tokio::time::sleep;

use super::LeasedEndpoint;
use crate::transport::idle_connections::ConnectionActivity;

/// A connection is idle after this time without data, unless its client is waiting for a response.
const IDLE_AFTER: Duration = Duration::from_millis(500);

struct IdleLease<'a>(&'a EndpointLoad);

impl LeasedEndpoint {
    /// Once the endpoint is removed, counts this lease as idle whenever its connection is. Poll this after the future
    /// that moves the connection's bytes, in the same task.
    pub(crate) async fn count_idleness(
        &self,
        activity: &ConnectionActivity,
        is_waiting: impl Fn() -> bool,
    ) -> Infallible {
        let port = &self.port.0;
        port.removal_token(self).cancelled().await;
        let is_skipped = || {
            let state = port.state.load();
            state.policy.timeouts.skips_idle_connections() && state.set.members().is_empty()
        };
        loop {
            let seen = activity.bytes();
            sleep(IDLE_AFTER).await;
            if activity.bytes() == seen && !is_waiting() && is_skipped() {
                self.load().begin_idle();
                let _idle = IdleLease(self.load());
                poll_fn(|_| if activity.bytes() == seen { Poll::Pending } else { Poll::Ready(()) }).await;
            }
        }
    }
}

impl Drop for IdleLease<'_> {
    fn drop(&mut self) {
        self.0.end_idle();
    }
}
