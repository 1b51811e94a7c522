//! Pauses and resumes containers, and keeps pauses apart from execs.
//!
//! If a pause freezes `runc init` while an exec is starting, Docker waits for that process with a lock held, and can no
//! longer inspect or resume the container. The agent therefore starts no exec once a backup requests a pause, and waits for
//! those that are starting. Health checks and `docker exec` can still collide with the pause; the agent then thaws the
//! container's cgroup itself.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bollard::models::ContainerInspectResponse;
use parking_lot::Mutex;
use skein_common::cause::EngineCause;
use tokio::{
    task,
    time::{self, Instant},
};

use super::{
    super::RuntimeError,
    call_error::CallError,
    connection::EngineConnection,
    freezer::{FrozenContainers, InterruptedChecks, has_starting_exec, wait_for_starting_execs},
    usage::cgroup::Freezer,
};

const FOR_BACKUP: &str = "the container is paused for a backup: retry when it has finished";
const ATTEMPTS: usize = 3;
const POLL: Duration = Duration::from_millis(20);
/// A paused container that cannot be inspected within this time has a frozen exec.
const INSPECTED_WITHIN: Duration = Duration::from_secs(5);
/// Time within which Docker corrects an outdated paused state.
const CORRECTED_WITHIN: Duration = Duration::from_secs(2);

/// Containers that this agent has paused or is about to pause for a backup. Clones share them.
#[derive(Debug, Clone, Default)]
pub(super) struct PausedContainerIds {
    /// `false` = a user has paused it first, so the backup must not resume it.
    ids: Arc<Mutex<BTreeMap<String, bool>>>,
    pub(super) frozen: FrozenContainers,
    pub(super) checks: InterruptedChecks,
}

impl PausedContainerIds {
    pub(super) fn contains(&self, container: &str) -> bool {
        self.ids.lock().contains_key(container)
    }

    /// Creates an exec unless the container is paused. Any later pause finds the exec in the engine, and waits for it.
    pub(super) async fn admit_exec(
        &self,
        container: &str,
        create: impl Future<Output = Result<String, RuntimeError>>,
    ) -> Result<String, RuntimeError> {
        self.frozen.wait_for_thaw(container).await;
        if !self.contains(container) {
            let created = create.await;
            self.frozen.wait_for_thaw(container).await;
            if !self.contains(container) {
                return created;
            }
        }
        Err(RuntimeError::Failed(FOR_BACKUP.to_owned()))
    }

    /// The kernel has the last word, because Docker's state can be outdated just after a backup.
    pub(super) fn is_by_user(&self, container: &ContainerInspectResponse) -> bool {
        let id = container.id.as_deref().unwrap_or_default();
        container.state.as_ref().is_some_and(|state| state.paused == Some(true))
            && self.ids.lock().get(id) != Some(&true)
            && Freezer::of(id).and_then(|freezer| freezer.is_frozen()).unwrap_or(true)
    }

    pub(super) async fn set_for_user(
        &self,
        connection: &EngineConnection,
        container: &str,
        is_paused: bool,
    ) -> Result<(), RuntimeError> {
        if self.contains(container) {
            Err(RuntimeError::Failed(FOR_BACKUP.to_owned()))
        } else if is_paused {
            self.pause_between_execs(connection, container).await
        } else {
            resume(connection, container).await.map_err(|error| error.on_change(container))
        }
    }

    /// The caller must call [`Self::unpause`], even after an error.
    pub(super) async fn pause(
        &self,
        connection: &EngineConnection,
        container: &str,
    ) -> Result<(), RuntimeError> {
        self.ids.lock().insert(container.to_owned(), true);
        let result = self.pause_between_execs(connection, container).await;
        if result.as_ref().is_err_and(|error| EngineCause::AlreadyPaused.matches(&error.to_string())) {
            self.ids.lock().insert(container.to_owned(), false);
        }
        result
    }

    async fn pause_between_execs(
        &self,
        connection: &EngineConnection,
        container: &str,
    ) -> Result<(), RuntimeError> {
        let failed = |error: CallError| error.on_change(container);
        for _ in 0..ATTEMPTS {
            self.frozen.wait_for_thaw(container).await;
            wait_for_starting_execs(connection, container).await.map_err(failed)?;
            connection
                .change(container, |docker| async move { docker.pause_container(container).await })
                .await?;
            let collided =
                time::timeout(INSPECTED_WITHIN, has_starting_exec(connection, container, false)).await;
            if matches!(collided, Ok(Ok(false))) {
                return Ok(());
            }
            tracing::info!(container, "the pause collided with a starting command; retrying");
            set_frozen(container, false).await;
            resume(connection, container).await.map_err(failed)?;
        }
        Err(RuntimeError::Failed(
            "commands keep starting in it: run its health check less often, or stop it instead".to_owned(),
        ))
    }

    pub(super) async fn unpause(
        &self,
        connection: &EngineConnection,
        container: &str,
    ) -> Result<(), RuntimeError> {
        if self.ids.lock().get(container) != Some(&false) {
            resume(connection, container).await.map_err(|error| error.on_change(container))?;
        }
        self.ids.lock().remove(container);
        Ok(())
    }
}

/// Retries a call that Docker rejects because the container is paused. Docker handles containerd's events
/// asynchronously, so after a short pause it can briefly mark a resumed container as paused again.
pub(super) async fn retry_if_paused<T, F>(call: impl Fn() -> F) -> Result<T, RuntimeError>
where
    F: Future<Output = Result<T, RuntimeError>>,
{
    let began = Instant::now();
    loop {
        match call().await {
            Err(RuntimeError::Failed(message))
                if EngineCause::Paused.matches(&message) && began.elapsed() < CORRECTED_WITHIN => {}
            result => return result,
        }
        time::sleep(POLL).await;
    }
}

async fn resume(connection: &EngineConnection, container: &str) -> Result<(), CallError> {
    let limit = connection.limits.change;
    let unpause =
        || connection.call(limit, |docker| async move { docker.unpause_container(container).await });
    let mut resumed = unpause().await;
    if matches!(&resumed, Err(CallError::Refused { message, .. }) if EngineCause::NotFrozen.matches(message))
    {
        // Docker corrects its own state only by resuming a frozen cgroup.
        set_frozen(container, true).await;
        resumed = unpause().await;
        set_frozen(container, false).await;
    }
    match resumed {
        Err(CallError::Refused { status, message })
            if status == 404 || EngineCause::NotPaused.matches(&message) =>
        {
            Ok(())
        }
        Err(error) => {
            // The application continues, even if Docker does not.
            set_frozen(container, false).await;
            Err(error)
        }
        Ok(()) => Ok(()),
    }
}

async fn set_frozen(container: &str, is_frozen: bool) {
    let id = container.to_owned();
    if let Ok(Err(error)) = task::spawn_blocking(move || Freezer::of(&id)?.set_frozen(is_frozen)).await {
        tracing::warn!(container, %error, "failed to write to the container's cgroup freezer");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_brief_paused_state_is_retried() {
        let paused = "Container c1 is paused, unpause the container before exec";
        for (message, seconds, succeeds) in
            [(paused, 1, true), (paused, 60, false), ("c1 is not running", 1, false)]
        {
            let until = Instant::now() + Duration::from_secs(seconds);
            let rejection = || RuntimeError::Failed(message.to_owned());
            let call = || async { (Instant::now() >= until).then_some(()).ok_or_else(rejection) };
            assert_eq!(retry_if_paused(call).await.is_ok(), succeeds, "{message} for {seconds} s");
        }
    }
}
