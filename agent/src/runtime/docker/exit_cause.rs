//! Determines whether a container exited on its own or was stopped externally.
//!
//! The engine does not record this in the container's state. However, it keeps its last 256 events, which include every
//! signal that it sent. It also recreates its default network at each start, so the network's age is the engine's
//! uptime.
//!
//! Invariant: no conclusion is drawn while the engine is unresponsive. The verdict for a given exit never changes.
//!
//! See `agent_core::interruption` for how these facts are interpreted.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bollard::{models::EventMessage, query_parameters::EventsOptions};
use futures_util::StreamExt;
use parking_lot::{Mutex, MutexGuard};
use skein_agent_core::{Interruption, interruption::ExitEvidence};
use skein_common::Timestamp;
use tokio::time;

use super::{
    super::{ContainerStatus, ContainerView, RuntimeError},
    connection::EngineConnection,
};

/// The engine's default network. It does not exist if the engine is configured to have none.
const DEFAULT_NETWORK: &str = "bridge";
/// SIGKILL, as it appears in the engine's events. A process cannot handle this signal.
const KILL: &str = "9";
/// Past events arrive immediately. Without this timeout, an engine whose clock is behind would continue with live
/// events.
const PAST_WITHIN: Duration = Duration::from_secs(1);

/// Cached exit causes, so that each exit is examined only once. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct ExitCauseCache(Arc<Mutex<HashMap<String, CachedExitCause>>>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CachedExitCause {
    /// The agent stopped it.
    Ours,
    /// The time of the exit (a container can be started again), and its cause.
    Known(Timestamp, Option<Interruption>),
}

impl ExitCauseCache {
    /// Records that the agent is about to stop this container.
    pub(super) fn record_agent_stop(&self, id: &str) {
        self.lock().insert(id.to_owned(), CachedExitCause::Ours);
    }

    /// Forgets all containers except these.
    pub(super) fn keep<'a>(&self, ids: impl Iterator<Item = &'a str>) {
        let ids: HashSet<&str> = ids.collect();
        self.lock().retain(|id, _| ids.contains(id.as_str()));
    }

    /// Determines why a container is no longer running.
    pub(super) async fn fill_in_interruption(
        &self,
        connection: &EngineConnection,
        view: &mut ContainerView,
        stop_grace: Duration,
    ) -> Result<(), RuntimeError> {
        let ContainerStatus::Exited { finished_at, interruption, .. } = &mut view.status else {
            return Ok(());
        };
        let known = self.lock().get(&view.id).copied();
        *interruption = match known {
            Some(CachedExitCause::Ours) => None,
            Some(CachedExitCause::Known(at, verdict)) if at == *finished_at => verdict,
            Some(CachedExitCause::Known(..)) | None => {
                let end = ExitEvidence {
                    finished_at: *finished_at,
                    engine_started_at: engine_started_at(connection).await?,
                    signalled_at: signalled_at(connection, &view.id).await?,
                    stop_grace,
                };
                let verdict = Interruption::of(end);
                self.lock().insert(view.id.clone(), CachedExitCause::Known(*finished_at, verdict));
                verdict
            }
        };
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, CachedExitCause>> {
        self.0.lock()
    }
}

async fn engine_started_at(connection: &EngineConnection) -> Result<Option<Timestamp>, RuntimeError> {
    let limit = connection.limits.read;
    let answer = connection
        .call(limit, |docker| async move { docker.inspect_network(DEFAULT_NETWORK, None).await })
        .await;
    match answer {
        Ok(network) => Ok(network.created.as_deref().and_then(Timestamp::parse_rfc3339)),
        Err(error) if error.is(404) => Ok(connection.machine_started_at()),
        Err(error) => Err(error.on_read(DEFAULT_NETWORK)),
    }
}

/// When the engine last sent this container a signal other than SIGKILL.
async fn signalled_at(connection: &EngineConnection, id: &str) -> Result<Option<Timestamp>, RuntimeError> {
    let filter = |name: &str, value: &str| (name.to_owned(), vec![value.to_owned()]);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let options = EventsOptions {
        // All events that the engine has retained.
        since: Some("1".to_owned()),
        until: Some(format!("{}.{:09}", now.as_secs(), now.subsec_nanos())),
        filters: Some(HashMap::from([
            filter("type", "container"),
            filter("container", id),
            filter("event", "kill"),
        ])),
    };
    let answer = connection
        .call(connection.limits.read, |docker| async move {
            let mut signals = Vec::new();
            let mut past = docker.events(Some(options)).boxed();
            while let Ok(Some(event)) = time::timeout(PAST_WITHIN, past.next()).await {
                signals.push(event?);
            }
            Ok(signals)
        })
        .await;
    let signals = answer.map_err(|error| error.on_read(id))?;
    Ok(signals.iter().filter_map(graceful_signal_time).max())
}

fn graceful_signal_time(event: &EventMessage) -> Option<Timestamp> {
    let signal = event.actor.as_ref()?.attributes.as_ref()?.get("signal")?;
    let millis = u64::try_from(event.time_nano? / 1_000_000).ok()?;
    (signal != KILL).then(|| Timestamp::from_unix_ms(millis))
}
