//! Starts, stops, updates and removes existing containers.

use std::time::Duration;

use bollard::{
    Docker,
    query_parameters::{
        KillContainerOptions, RemoveContainerOptions, StartContainerOptions, StopContainerOptions,
    },
};
use skein_common::{cause::EngineCause, instance::assignment::Assignment, signal::Signal};
use tokio::time::{self, Instant};

use super::{
    DockerRuntime, body,
    call_error::{CallError, if_found},
    cpu_weight, migrate, view,
};
use crate::runtime::{ContainerRuntime as _, RuntimeError};

/// How often to check whether another removal of the same container has finished.
const REMOVAL_POLL: Duration = Duration::from_millis(100);

impl DockerRuntime {
    /// If the start is rejected, the container is removed to release its name, unless it has run before.
    pub(super) async fn start_container(&self, id: &str) -> Result<(), RuntimeError> {
        let start =
            |docker: Docker| async move { docker.start_container(id, None::<StartContainerOptions>).await };
        let Err(error) = self.connection.call(self.connection.limits.start, start).await else {
            return Ok(());
        };
        let error = error.on_change(id);
        if let RuntimeError::Rejected(_) = &error
            && !self.runs.contains(id)
            && let Err(left) = self.remove_container(id).await
        {
            tracing::warn!(container = id, error = %left, "failed to remove a container that could not start");
        }
        Err(error)
    }

    pub(super) async fn stop_container(&self, id: &str, grace: Duration) -> Result<(), RuntimeError> {
        self.ends.record_agent_stop(id);
        let options = StopContainerOptions { t: Some(body::whole_seconds(grace)), signal: None };
        let limit = grace.saturating_add(self.connection.limits.change);
        let stop = |docker: Docker| async move { docker.stop_container(id, Some(options)).await };
        if_found(self.connection.call(limit, stop).await).map(drop).map_err(|error| error.on_change(id))
    }

    pub(super) async fn signal_container(&self, id: &str, signal: Signal) -> Result<bool, RuntimeError> {
        let container = self.inspect_raw(id).await?.ok_or_else(|| RuntimeError::NotFound(id.to_owned()))?;
        if [Signal::KILL, view::stop_signal(&container)].contains(&signal) {
            return Ok(false);
        }
        let options = KillContainerOptions { signal: signal.to_string() };
        let kill = |docker: Docker| async move { docker.kill_container(id, Some(options)).await };
        self.connection.change(id, kill).await.map(|()| true)
    }

    pub(super) async fn update_container(
        &self,
        id: &str,
        assignment: &Assignment,
    ) -> Result<(), RuntimeError> {
        let mut update = body::update(assignment);
        let profile = self.profile().await?;
        // An update rewrites the device rules without those that NVIDIA's hook added. The next container gets the size.
        if profile.has_nvidia_toolkit && body::devices::nvidia_request(&assignment.devices).is_some() {
            return Ok(());
        }
        if profile.curves_cpu_shares {
            update.cpu_shares = update.cpu_shares.map(cpu_weight::compensate);
        }
        if !assignment.resizable {
            // Its image may have requested a GPU.
            if profile.has_nvidia_toolkit {
                return Ok(());
            }
            let inspect = |docker: Docker| async move { docker.inspect_container(id, None).await };
            let found = self.connection.query(inspect).await;
            let host = found.map_err(|error| error.on_change(id))?.host_config.unwrap_or_default();
            let Some(raise) = migrate::raised_weight(host.cpu_shares, update.cpu_shares) else {
                return Ok(());
            };
            update = raise;
        }
        self.connection.change(id, |docker| async move { docker.update_container(id, update).await }).await
    }

    pub(super) async fn remove_container(&self, id: &str) -> Result<(), RuntimeError> {
        let retains = self.volume_watch.as_ref().is_some_and(|watch| watch.retains_volumes_of(id));
        let options =
            RemoveContainerOptions { v: !retains, force: true, ..RemoveContainerOptions::default() };
        let remove = |docker: Docker| async move { docker.remove_container(id, Some(options)).await };
        match self.connection.call(self.connection.limits.change, remove).await {
            Err(CallError::Refused { status: 409, message })
                if EngineCause::RemovalInProgress.matches(&message) =>
            {
                self.wait_for_removal(id).await
            }
            Err(error) if !error.is(404) => Err(error.on_change(id)),
            _ => Ok(()),
        }
    }

    /// Waits for a removal of the container that is already in progress.
    async fn wait_for_removal(&self, id: &str) -> Result<(), RuntimeError> {
        let deadline = Instant::now() + self.connection.limits.change;
        while self.inspect_raw(id).await?.is_some() {
            if Instant::now() >= deadline {
                return Err(RuntimeError::Failed(format!(
                    "timed out waiting for the removal of container {id}"
                )));
            }
            time::sleep(REMOVAL_POLL).await;
        }
        Ok(())
    }
}
