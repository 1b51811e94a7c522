//! Freezes containers briefly through their cgroups, without Docker.
//!
//! `docker pause` marks a container as unhealthy until its next check, which makes proxies and monitors react, and only
//! a responsive Docker can end it.

use std::{collections::BTreeMap, io, path::PathBuf, sync::Arc, time::Duration};

use bollard::models::{ContainerInspectResponse, HealthStatusEnum};
use parking_lot::Mutex;
use skein_common::Timestamp;
use tokio::time::{self, Instant};

use super::{
    super::RuntimeError,
    call_error::{CallError, if_found},
    connection::EngineConnection,
    usage::cgroup::Freezer,
};

const POLL: Duration = Duration::from_millis(5);
const EXEC_POLL: Duration = Duration::from_millis(20);
/// An exec that was created, but not started within this time, has been abandoned by its client.
const STARTED_WITHIN: Duration = Duration::from_secs(2);

/// The containers that are frozen or about to be, and whether this agent has frozen each. Clones share them.
#[derive(Debug, Clone, Default)]
pub(super) struct FrozenContainers(Arc<Mutex<BTreeMap<String, bool>>>);

impl FrozenContainers {
    pub(super) fn contains(&self, container: &str) -> bool {
        self.0.lock().contains_key(container)
    }

    pub(super) async fn wait_for_thaw(&self, container: &str) {
        while self.contains(container) {
            time::sleep(POLL).await;
        }
    }

    pub(super) async fn freeze(
        &self,
        connection: &EngineConnection,
        container: &str,
    ) -> Result<(), RuntimeError> {
        self.0.lock().entry(container.to_owned()).or_default();
        wait_for_starting_execs(connection, container).await.map_err(|error| error.on_change(container))?;
        let failed = |error| RuntimeError::Failed(format!("the cgroup of {container:.12}: {error}"));
        let freezer = Freezer::of(container).map_err(failed)?;
        // With cgroup v1, the request has to be repeated until every process has stopped.
        while !freezer.is_frozen().map_err(failed)? {
            self.0.lock().insert(container.to_owned(), true);
            freezer.set_frozen(true).map_err(failed)?;
            time::sleep(POLL).await;
        }
        Ok(())
    }

    /// A container that a user had paused stays paused.
    pub(super) fn thaw(&self, container: &str) {
        if self.0.lock().remove(container) == Some(true) {
            thaw(container);
        }
    }
}

/// The containers that were healthy before a freeze, and when each was thawed. The engine keeps running their health
/// checks, so a long freeze would otherwise get them restarted.
#[derive(Debug, Clone, Default)]
pub(super) struct InterruptedChecks(Arc<Mutex<BTreeMap<String, Option<Timestamp>>>>);

impl InterruptedChecks {
    pub(super) fn begin(&self, id: &str, container: &ContainerInspectResponse) {
        let status = container.state.as_ref().and_then(|state| state.health.as_ref()?.status);
        if status == Some(HealthStatusEnum::HEALTHY) {
            self.0.lock().insert(id.to_owned(), None);
        }
    }

    pub(super) fn end(&self, id: &str, now: Timestamp) {
        if let Some(thawed) = self.0.lock().get_mut(id) {
            thawed.get_or_insert(now);
        }
    }

    pub(super) fn forget(&self, id: &str) {
        self.0.lock().remove(id);
    }

    /// Keeps the container healthy until a check that has started after the thaw reports otherwise.
    pub(super) fn excuse(&self, id: &str, container: &mut ContainerInspectResponse) {
        let Some(health) = container.state.as_mut().and_then(|state| state.health.as_mut()) else { return };
        let last = health.log.iter().flatten().last();
        let started = last.and_then(|check| Timestamp::parse_rfc3339(check.start.as_deref()?));
        let is_interrupted =
            self.0.lock().get(id).is_some_and(|thawed| thawed.is_none() || started <= *thawed);
        if is_interrupted && health.status == Some(HealthStatusEnum::UNHEALTHY) {
            health.status = Some(HealthStatusEnum::HEALTHY);
        }
    }
}

/// The file and the text with which another process can thaw the container.
pub(crate) fn thaw_request(container: &str) -> Option<(PathBuf, String)> {
    Some(Freezer::of(container).ok()?.request(false))
}

pub(crate) fn thaw(container: &str) {
    if let Err(error) = Freezer::of(container).and_then(|freezer| freezer.set_frozen(false))
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::error!(container, %error, "this container remains frozen; restart it");
    }
}

/// See `pause` for why an exec without a process must not be frozen.
pub(super) async fn wait_for_starting_execs(
    connection: &EngineConnection,
    container: &str,
) -> Result<(), CallError> {
    let began = Instant::now();
    while began.elapsed() < connection.limits.start
        && has_starting_exec(connection, container, began.elapsed() < STARTED_WITHIN).await?
    {
        time::sleep(EXEC_POLL).await;
    }
    Ok(())
}

/// Whether an exec has no process yet. `or_created` includes those whose start has not been requested.
pub(super) async fn has_starting_exec(
    connection: &EngineConnection,
    container: &str,
    or_created: bool,
) -> Result<bool, CallError> {
    let limit = connection.limits.start;
    for exec in connection.inspect(container).await?.exec_ids.unwrap_or_default() {
        let found = connection.call(limit, |docker| async move { docker.inspect_exec(&exec).await }).await;
        let Some(exec) = if_found(found)? else { continue };
        if exec.pid.unwrap_or(0) == 0
            && exec.exit_code.is_none()
            && (or_created || exec.running == Some(true))
        {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use bollard::models::{ContainerState, Health, HealthcheckResult};

    use super::*;

    #[test]
    fn only_checks_that_a_freeze_has_interrupted_are_excused() {
        use HealthStatusEnum::{HEALTHY, UNHEALTHY};
        let at = |seconds: u64| Timestamp::from_unix_ms(1_700_000_000_000 + seconds * 1_000);
        let container = |status, started| {
            let check = HealthcheckResult { start: Some(at(started).to_string()), ..Default::default() };
            let health = Some(Health { status: Some(status), log: Some(vec![check]), ..Default::default() });
            ContainerInspectResponse {
                state: Some(ContainerState { health, ..Default::default() }),
                ..Default::default()
            }
        };
        for (before, is_thawed, started, expected) in [
            (HEALTHY, false, 30, HEALTHY),
            (HEALTHY, true, 55, HEALTHY),
            (HEALTHY, true, 65, UNHEALTHY),
            (UNHEALTHY, false, 30, UNHEALTHY),
        ] {
            let (checks, mut seen) = (InterruptedChecks::default(), container(UNHEALTHY, started));
            checks.begin("a", &container(before, 0));
            if is_thawed {
                checks.end("a", at(60));
            }
            checks.excuse("a", &mut seen);
            assert_eq!(seen, container(expected, started));
        }
    }
}
