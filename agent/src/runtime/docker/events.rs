//! The engine's events for our containers, as one endless stream.
//!
//! Invariant: no event is missed between `Reconnected` and the next `Unavailable`, because the subscription starts
//! shortly before the time at which the engine responded. An event may be delivered twice. Periodic pings detect a hung
//! daemon.
//!
//! Events do not describe what changed: the consumer inspects the container, and lists all containers after
//! `Reconnected`.

use std::{
    collections::HashMap,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bollard::{models::EventMessage, query_parameters::EventsOptions};
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use rand::RngExt;
use skein_common::time::backoff::Backoff;
use tokio::time::{self, Instant};

use super::{
    super::{Owner, RuntimeEvent},
    call_error::CallError,
    connection::EngineConnection,
    labels,
};

/// The event actions that change a container's state.
const ACTIONS: [&str; 7] = ["start", "die", "oom", "destroy", "health_status", "pause", "unpause"];
/// The initial reconnect backoff, which doubles up to `Limits::reconnect`.
const FIRST_RETRY: Duration = Duration::from_millis(100);
/// How far back events are replayed after a reconnect, to cover the gap between the ping and the subscription.
const OVERLAP: Duration = Duration::from_secs(1);

type Subscription = BoxStream<'static, Result<EventMessage, CallError>>;

struct EngineEventStream {
    connection: EngineConnection,
    owner: Owner,
    state: SubscriptionState,
}

enum SubscriptionState {
    /// Not subscribed. `told` is true once `Unavailable` has been sent.
    Away {
        told: bool,
        retry: Duration,
    },
    Subscribed {
        events: Subscription,
        ping_at: Instant,
    },
}

pub(super) fn events(connection: EngineConnection, owner: Owner) -> BoxStream<'static, RuntimeEvent> {
    let state = SubscriptionState::Away { told: false, retry: Duration::ZERO };
    stream::unfold(EngineEventStream { connection, owner, state }, |mut events| async move {
        let event = events.next().await;
        Some((event, events))
    })
    .boxed()
}

impl EngineEventStream {
    async fn next(&mut self) -> RuntimeEvent {
        loop {
            let event = match &mut self.state {
                SubscriptionState::Away { .. } => self.reconnect().await,
                SubscriptionState::Subscribed { .. } => self.receive().await,
            };
            if let Some(event) = event {
                return event;
            }
        }
    }

    /// Waits for the backoff, then makes one connection attempt.
    async fn reconnect(&mut self) -> Option<RuntimeEvent> {
        let SubscriptionState::Away { told, retry } = self.state else { return None };
        // Add jitter, because the agents on one machine share an engine.
        let wait = retry.mul_f64(rand::rng().random_range(0.5..=1.0));
        time::sleep(wait).await;
        self.connection.reset_negotiated_version();
        match subscribe(&self.connection, self.owner).await {
            Ok(events) => {
                let ping_at = Instant::now() + self.connection.limits.ping_every;
                self.state = SubscriptionState::Subscribed { events, ping_at };
                Some(RuntimeEvent::Reconnected)
            }
            Err(error) => {
                let longer =
                    Backoff { initial: FIRST_RETRY, max: self.connection.limits.reconnect }.next(retry);
                self.state = SubscriptionState::Away { told: true, retry: longer };
                (!told).then(|| unavailable(&error))
            }
        }
    }

    /// Returns the next event, or the reason why the subscription closed.
    async fn receive(&mut self) -> Option<RuntimeEvent> {
        let SubscriptionState::Subscribed { events, ping_at } = &mut self.state else { return None };
        let ended = tokio::select! {
            biased;
            event = events.next() => match event {
                Some(Ok(message)) => return changed(&message),
                Some(Err(error)) => error,
                None => CallError::NoAnswer("the engine closed the event stream".to_owned()),
            },
            () = time::sleep_until(*ping_at) => match ping(&self.connection).await {
                Ok(()) => {
                    *ping_at = Instant::now() + self.connection.limits.ping_every;
                    return None;
                }
                Err(error) => error,
            },
        };
        self.state = SubscriptionState::Away { told: true, retry: FIRST_RETRY };
        Some(unavailable(&ended))
    }
}

async fn subscribe(connection: &EngineConnection, owner: Owner) -> Result<Subscription, CallError> {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().saturating_sub(OVERLAP);
    ping(connection).await?;
    let options = EventsOptions {
        since: Some(format!("{}.{:09}", since.as_secs(), since.subsec_nanos())),
        until: None,
        filters: Some(HashMap::from([
            ("type".to_owned(), vec!["container".to_owned()]),
            ("label".to_owned(), labels::filter(owner, None)),
            ("event".to_owned(), ACTIONS.map(str::to_owned).to_vec()),
        ])),
    };
    let docker = connection.docker().await?;
    Ok(docker.events(Some(options)).map(|event| event.map_err(CallError::from)).boxed())
}

async fn ping(connection: &EngineConnection) -> Result<(), CallError> {
    connection.query(|docker| async move { docker.ping().await }).await.map(drop)
}

fn changed(message: &EventMessage) -> Option<RuntimeEvent> {
    let actor = message.actor.as_ref()?;
    let instance = actor.attributes.as_ref()?.get(labels::INSTANCE)?.parse().ok()?;
    Some(RuntimeEvent::Changed { instance, container: actor.id.clone()? })
}

fn unavailable(error: &CallError) -> RuntimeEvent {
    RuntimeEvent::Unavailable { reason: error.to_string() }
}
