//! Drives the dispatcher of `skein-master-leader` from the change feed, and passes its notices to the sessions.

use std::{sync::Arc, time::Duration};

use skein_common::Revision;
use skein_master_consensus::store::{ChangeBatch, FeedEnd};
use skein_master_leader::{
    controller::LeaderTime,
    dispatch::{DispatchPass, Dispatcher, SessionNews, Trigger},
};
use skein_master_state::{ClusterState, state::StateChange};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{SessionContext, routing_codec::WireRouting};
use crate::blocking;

/// With more instances, one changed node can affect enough endpoints to block a thread noticeably.
const MANY_INSTANCES: usize = 5_000;

#[derive(Debug)]
pub struct DispatchDriver {
    context: Arc<SessionContext>,
    dispatcher: Dispatcher<WireRouting>,
    /// Where the feed starts.
    from: Revision,
}

impl DispatchDriver {
    /// Must be created before any session is admitted.
    #[must_use]
    pub fn new(context: Arc<SessionContext>) -> Self {
        let inherited = context.store.take_inherited_state();
        let mut driver = Self { context, dispatcher: Dispatcher::default(), from: Revision::default() };
        driver.pass(Trigger::NewTerm(inherited.as_ref()));
        driver
    }

    /// Runs until `stop`.
    pub async fn run(mut self, stop: CancellationToken) {
        let context = self.context.clone();
        loop {
            let Ok(mut feed) = context.store.feed(self.from) else {
                self.pass(Trigger::MissedChanges);
                continue;
            };
            self.from = loop {
                let (at, timer) = self.dispatcher.next_pass().unzip();
                let left = at.map_or(Duration::ZERO, |at| at.saturating_sub(context.receivers.heard.now()));
                tokio::select! {
                    () = stop.cancelled() => return,
                    batches = feed.next() => match batches {
                        Ok(batches) => self.dispatch(&batches),
                        Err(FeedEnd::Lagged { resume }) => break resume,
                        Err(FeedEnd::Replaced) => break Revision(0),
                        Err(FeedEnd::Closed) => return,
                    },
                    () = context.dispatch.balancer_reported.notified() => self.pass(Trigger::Drains),
                    () = context.dispatch.source_changed.notified(), if !self.dispatcher.is_routing_due() => {
                        self.pass(Trigger::Routing);
                    }
                    () = wait(left), if timer.is_some() => {
                        timer.into_iter().for_each(|trigger| self.pass(trigger));
                    }
                }
            };
        }
    }

    fn dispatch(&mut self, batches: &[Arc<ChangeBatch>]) {
        let changes: Vec<_> = batches.iter().flat_map(|batch| &batch.changes).collect();
        let revision = batches.iter().map(|batch| batch.revision).max().unwrap_or_default();
        self.pass(Trigger::Changes(revision, &changes));
        if changes.iter().any(|change| self.concerns_monitoring(change)) {
            self.update_monitoring(&self.context.store.snapshot());
        }
    }

    fn pass(&mut self, trigger: Trigger<'_>) {
        let state = self.context.store.snapshot();
        let is_slow = match trigger {
            Trigger::NewTerm(_) | Trigger::MissedChanges => {
                self.from = state.revision();
                true
            }
            Trigger::Changes(..) | Trigger::Routing => state.instance_count() > MANY_INSTANCES,
            Trigger::Drains | Trigger::Assignments => false,
        };
        let mut work = || {
            let SessionContext { store, dispatch, receivers, .. } = &*self.context;
            let clock = &|| LeaderTime { now: store.now(), elapsed: receivers.heard.now() };
            let pass = DispatchPass { state: &state, books: &dispatch.books, clock };
            for (node, news) in self.dispatcher.pass(trigger, &pass) {
                dispatch.registry.notify(node, &news);
                if news == SessionNews::Everything {
                    self.update_monitoring(&state);
                }
            }
        };
        if is_slow { blocking::in_place(&mut work) } else { work() }
    }

    /// Filters changes, because scanning all services after every service change would cost more than the change.
    fn concerns_monitoring(&self, change: &StateChange) -> bool {
        match change {
            StateChange::Service { service, deleted } => {
                let interval = service.spec.monitoring_interval.filter(|_| !deleted);
                let known = self.context.dispatch.monitoring.borrow();
                known.services.get(&service.id).copied() != interval
                    || known.autoscaled.contains(&service.id) != (service.is_autoscaled() && !deleted)
            }
            StateChange::Settings(_) => true,
            StateChange::Instance { .. } | StateChange::Node { .. } | StateChange::Event(_) => false,
        }
    }

    /// Updates the sampling intervals, and notifies sessions if they changed.
    fn update_monitoring(&self, state: &ClusterState) {
        let monitoring = state.monitoring();
        self.context.dispatch.monitoring.send_if_modified(|known| {
            let differs = **known != monitoring;
            if differs {
                *known = Arc::new(monitoring);
            }
            differs
        });
    }
}

/// Even a sleep of no length is pending at first, so a flood of reports would starve an overdue timer.
async fn wait(left: Duration) {
    if !left.is_zero() {
        sleep(left).await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn an_overdue_timer_is_ready_at_its_first_poll() {
        assert!(wait(Duration::ZERO).now_or_never().is_some());
    }
}
