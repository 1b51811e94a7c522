//! Determines whether a container exited on its own or was stopped externally.
//!
//! The engine does not record this in the container's state. However, it keeps its last 256 events, which include every
//! signal that it sent. It also recreates its default network at each start, so the network's age is the engine's
//! uptime. See `earlier_runs` for an exit before that start.
//!
//! Invariant: no conclusion is drawn while the engine is unresponsive. The verdict for a given exit never changes,
//! except that a stop becomes a shutdown when the engine restarts, and that an OOM kill may be reported late.
//!
//! See `agent_core::interruption` for how these facts are interpreted.

mod earlier_runs;

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bollard::{models::EventMessage, query_parameters::EventsOptions};
use futures_util::StreamExt;
use parking_lot::Mutex;
use skein_agent_core::{Interruption, interruption::ExitEvidence};
use skein_common::{Timestamp, signal::Signal};
use tokio::time;

use self::earlier_runs::EarlierRuns;
use super::{
    super::{ContainerRuntime as _, ContainerStatus, ContainerView, RuntimeError},
    DockerRuntime,
    connection::{EngineConnection, filters},
};

/// The engine's default network. It does not exist if the engine is configured to have none.
const DEFAULT_NETWORK: &str = "bridge";
/// Past events arrive immediately. Without this timeout, an engine whose clock is behind would continue with live
/// events.
const PAST_WITHIN: Duration = Duration::from_secs(1);

/// Cached exit causes, so that each exit is examined only once. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct ExitCauseCache {
    causes: Arc<Mutex<HashMap<String, CachedExitCause>>>,
    runs: EarlierRuns,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CachedExitCause {
    /// The agent stopped it.
    Ours,
    /// The time of the exit (a container can be started again), and its cause.
    Known(Timestamp, Option<Interruption>),
    /// The exit at this time was an OOM kill, which the container's state does not show.
    OutOfMemory(Timestamp),
}

impl ExitCauseCache {
    /// Records that the agent is about to stop this container.
    pub(super) fn record_agent_stop(&self, id: &str) {
        self.causes.lock().insert(id.to_owned(), CachedExitCause::Ours);
    }

    /// Call it before the container starts again.
    pub(super) fn forget(&self, id: &str) {
        self.causes.lock().remove(id);
    }

    /// Forgets all containers except these.
    pub(super) fn keep<'a>(&self, ids: impl Iterator<Item = &'a str>) {
        let ids: HashSet<&str> = ids.collect();
        self.causes.lock().retain(|id, _| ids.contains(id.as_str()));
    }
}

impl DockerRuntime {
    /// Determines why a container is no longer running.
    pub(super) async fn fill_in_interruption(
        &self,
        view: &mut ContainerView,
        started_at: Timestamp,
        stop_grace: Duration,
        stop_signal: Signal,
        declares_signal: bool,
    ) -> Result<(), RuntimeError> {
        let ContainerStatus::Exited { exit_code, oom_killed, finished_at, interruption, .. } =
            &mut view.status
        else {
            return Ok(());
        };
        let (was_killed, known) =
            (*exit_code == 137 && !*oom_killed, self.ends.causes.lock().get(&view.id).copied());
        if was_killed && Box::pin(self.has_oom_event(&view.id, started_at, *finished_at)).await? {
            *oom_killed = true;
            return Ok(());
        }
        *interruption = match known {
            Some(CachedExitCause::Ours) => None,
            Some(CachedExitCause::Known(
                at,
                Some(stop @ (Interruption::Stopped | Interruption::Signalled)),
            )) if at == *finished_at => {
                let has_restarted =
                    engine_started_at(&self.connection).await?.is_some_and(|started| at <= started);
                Some(if has_restarted { Interruption::Shutdown } else { stop })
            }
            Some(CachedExitCause::Known(at, verdict)) if at == *finished_at => verdict,
            Some(CachedExitCause::Known(..) | CachedExitCause::OutOfMemory(_)) | None => {
                let engine_started_at = engine_started_at(&self.connection).await?;
                let kills = past_events(&self.connection, &view.id, "kill").await?;
                let mut signals: Vec<_> = kills.iter().filter_map(catchable_signal).collect();
                signals.retain(|(_, at)| *at >= started_at);
                let stops = signals.iter().filter(|(signal, _)| *signal == stop_signal);
                let signalled_at = stops.map(|(_, at)| *at).max();
                let end =
                    ExitEvidence { finished_at: *finished_at, engine_started_at, signalled_at, stop_grace };
                let mut verdict = Interruption::of(end);
                // Docker takes any signal for a stop, unless the container declares one.
                if verdict.is_none() && *exit_code == 0 && !declares_signal {
                    let signalled_at = signals.iter().map(|(_, at)| *at).max();
                    verdict = Interruption::of(ExitEvidence { signalled_at, ..end })
                        .and(Some(Interruption::Signalled));
                }
                if verdict == Some(Interruption::Shutdown) && Box::pin(self.had_exited(&view.id, end)).await?
                {
                    verdict = None;
                }
                if verdict.is_none() && was_killed && Box::pin(self.has_lost_processes(&view.id)).await? {
                    verdict = Some(Interruption::Detached);
                }
                self.ends
                    .causes
                    .lock()
                    .insert(view.id.clone(), CachedExitCause::Known(*finished_at, verdict));
                verdict
            }
        };
        Ok(())
    }

    /// containerd reports an OOM kill and the exit in either order. If the exit comes first, Docker 20.10 never sets
    /// `OOMKilled`, but still logs the event. That may be on its way, so a negative result is not cached.
    async fn has_oom_event(
        &self,
        id: &str,
        started_at: Timestamp,
        finished_at: Timestamp,
    ) -> Result<bool, RuntimeError> {
        let known = self.ends.causes.lock().get(id).copied();
        match known {
            Some(CachedExitCause::OutOfMemory(at)) if at == finished_at => return Ok(true),
            Some(CachedExitCause::Ours) => return Ok(false),
            Some(CachedExitCause::Known(at, Some(_))) if at == finished_at => return Ok(false),
            _ => {}
        }
        let events = past_events(&self.connection, id, "oom").await?;
        // An earlier run of the same container may have left an event.
        let has_event = events.iter().filter_map(time_of).any(|at| at >= started_at);
        if has_event {
            self.ends.causes.lock().insert(id.to_owned(), CachedExitCause::OutOfMemory(finished_at));
        }
        Ok(has_event)
    }

    /// Whether the container had exited on its own before a local engine restarted.
    async fn had_exited(&self, id: &str, end: ExitEvidence) -> Result<bool, RuntimeError> {
        Ok(self.connection.daemon_started_at().is_some()
            && end.precedes_shutdown(&self.ends.runs.before(end.engine_started_at).await)
            && earlier_runs::was_left_alone(&self.profile().await?.data_directory, id).await)
    }
}

async fn engine_started_at(connection: &EngineConnection) -> Result<Option<Timestamp>, RuntimeError> {
    match connection.query(|docker| async move { docker.inspect_network(DEFAULT_NETWORK, None).await }).await
    {
        Ok(network) => Ok(network.created.as_deref().and_then(Timestamp::parse_rfc3339)),
        Err(error) if error.is(404) => started_without_bridge(connection).await,
        Err(error) => Err(error.on_read(DEFAULT_NETWORK)),
    }
}

/// With live restore, only a boot stops containers.
async fn started_without_bridge(connection: &EngineConnection) -> Result<Option<Timestamp>, RuntimeError> {
    let info: serde_json::Value = connection.get("info").await.map_err(|error| error.on_read("info"))?;
    let daemon = connection.daemon_started_at().filter(|_| info["LiveRestoreEnabled"] != true);
    Ok(daemon.max(connection.machine_started_at()))
}

/// The container's events with this action.
async fn past_events(
    connection: &EngineConnection,
    id: &str,
    action: &str,
) -> Result<Vec<EventMessage>, RuntimeError> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let options = EventsOptions {
        // All events that the engine has retained.
        since: Some("1".to_owned()),
        until: Some(format!("{}.{:09}", now.as_secs(), now.subsec_nanos())),
        filters: filters([("type", "container"), ("container", id), ("event", action)]),
    };
    connection
        .read(id, |docker| async move {
            let mut events = Vec::new();
            let mut past = docker.events(Some(options)).boxed();
            while let Ok(Some(event)) = time::timeout(PAST_WITHIN, past.next()).await {
                events.push(event?);
            }
            Ok(events)
        })
        .await
}

fn time_of(event: &EventMessage) -> Option<Timestamp> {
    u64::try_from(event.time_nano? / 1_000_000).ok().map(Timestamp::from_unix_ms)
}

/// After SIGKILL, the restart policy decides. As an interruption, it would repeat a script that a user has killed.
fn catchable_signal(event: &EventMessage) -> Option<(Signal, Timestamp)> {
    let signal = event.actor.as_ref()?.attributes.as_ref()?.get("signal")?;
    Some((Signal::parse(signal).filter(|one| *one != Signal::KILL)?, time_of(event)?))
}
