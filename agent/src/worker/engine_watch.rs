//! Inspects the engine's containers after each event, and lists them periodically.
//!
//! Invariant: every event is followed by an inspection that starts after the event. At most one list call, and one
//! inspection per container, are in flight. A change without an event (because the event was lost, or a container was
//! created outside the agent) is found by the next list call.
//!
//! See `agent/core` for how observations are interpreted.

use std::{collections::BTreeMap, time::Duration};

use futures_util::{
    FutureExt, StreamExt,
    future::{BoxFuture, OptionFuture},
    stream::{BoxStream, FuturesUnordered},
};
use skein_agent_core::{ContainerCheck, ContainerList, RuntimeError};
use skein_common::{InstanceId, time::backoff::Backoff};
use tokio::time::{self, Instant};

use super::executor::Executor;
use crate::runtime::RuntimeEvent;

/// A safety net in case events are missed, not the usual way to notice changes.
const RELIST: Duration = Duration::from_secs(30);
/// The initial backoff after a failed list call. It doubles with each failure.
const RETRY: Backoff = Backoff { initial: Duration::from_millis(100), max: Duration::from_secs(5) };

/// An observation.
pub(super) enum EngineObservation {
    Listed(ContainerList),
    Glanced(ContainerCheck),
    /// The engine was unresponsive and has recovered.
    Back(ContainerList),
    /// Nothing new.
    Nothing,
}

pub(super) struct EngineWatch {
    executor: Executor,
    events: BoxStream<'static, RuntimeEvent>,
    listing: Option<BoxFuture<'static, Result<ContainerList, RuntimeError>>>,
    list_again: bool,
    list_at: Instant,
    retry: Duration,
    glances: FuturesUnordered<BoxFuture<'static, (String, Result<ContainerCheck, RuntimeError>)>>,
    /// Containers that are being inspected, and whether to inspect them again because of an event in the meantime.
    glancing: BTreeMap<String, bool>,
    is_away: bool,
}

impl EngineWatch {
    pub(super) fn new(executor: Executor, events: BoxStream<'static, RuntimeEvent>) -> Self {
        Self {
            executor,
            events,
            listing: None,
            list_again: false,
            list_at: Instant::now(),
            retry: Duration::ZERO,
            glances: FuturesUnordered::new(),
            glancing: BTreeMap::new(),
            is_away: false,
        }
    }

    /// Returns the next observation. Cancel safe.
    pub(super) async fn next(&mut self) -> EngineObservation {
        tokio::select! {
            Some((container, glance)) = self.glances.next() => self.finish_inspection(&container, glance),
            Some(event) = self.events.next() => self.handle_event(event),
            Some(listed) = OptionFuture::from(self.listing.as_mut()) => self.listed(listed),
            () = time::sleep_until(self.list_at), if self.listing.is_none() => {
                self.list();
                EngineObservation::Nothing
            }
        }
    }

    fn handle_event(&mut self, event: RuntimeEvent) -> EngineObservation {
        match event {
            RuntimeEvent::Changed { instance, container } => self.start_inspection(instance, container),
            RuntimeEvent::Reconnected if self.listing.is_some() => self.list_again = true,
            RuntimeEvent::Reconnected => self.list(),
            RuntimeEvent::Unavailable { reason } => self.mark_unavailable(&reason),
        }
        EngineObservation::Nothing
    }

    fn list(&mut self) {
        let executor = self.executor.clone();
        self.listing = Some(async move { executor.list().await }.boxed());
        self.list_at = Instant::now() + RELIST;
    }

    fn listed(&mut self, listed: Result<ContainerList, RuntimeError>) -> EngineObservation {
        self.listing = None;
        if std::mem::take(&mut self.list_again) {
            self.list();
        }
        match listed {
            Ok(look) => {
                self.retry = Duration::ZERO;
                if !std::mem::take(&mut self.is_away) {
                    return EngineObservation::Listed(look);
                }
                tracing::info!("container engine available again");
                EngineObservation::Back(look)
            }
            Err(error) => {
                self.mark_unavailable(&error.to_string());
                self.retry = RETRY.next(self.retry);
                self.list_at = Instant::now() + self.retry;
                EngineObservation::Nothing
            }
        }
    }

    fn mark_unavailable(&mut self, reason: &str) {
        if !std::mem::replace(&mut self.is_away, true) {
            let next = "check that Docker is running, and that this user may use its socket";
            tracing::warn!(reason, next, "container engine unavailable; leaving containers unchanged");
        }
    }

    fn start_inspection(&mut self, instance: InstanceId, container: String) {
        if let Some(again) = self.glancing.get_mut(&container) {
            *again = true;
            return;
        }
        self.glancing.insert(container.clone(), false);
        let executor = self.executor.clone();
        self.glances.push(
            async move {
                let glance = executor.inspect(instance, &container).await;
                (container, glance)
            }
            .boxed(),
        );
    }

    fn finish_inspection(
        &mut self,
        container: &str,
        glance: Result<ContainerCheck, RuntimeError>,
    ) -> EngineObservation {
        let again = self.glancing.remove(container) == Some(true);
        match glance {
            Ok(glance) => {
                if again {
                    self.start_inspection(glance.instance, glance.container.clone());
                }
                EngineObservation::Glanced(glance)
            }
            // The next list call picks up the change, or reports an unresponsive engine.
            Err(_) => {
                self.list_at = self.list_at.min(Instant::now() + RETRY.initial);
                EngineObservation::Nothing
            }
        }
    }
}
