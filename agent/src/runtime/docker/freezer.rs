//! Freezes containers briefly through their cgroups, without Docker.
//!
//! `docker pause` marks a container as unhealthy until its next check, which makes proxies and monitors react, and only
//! a responsive Docker can end it.

use std::{collections::BTreeMap, io, path::PathBuf, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time;

use super::{
    super::RuntimeError, connection::EngineConnection, starting_execs::wait_for_starting_execs,
    usage::cgroup::Freezer,
};

const POLL: Duration = Duration::from_millis(5);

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
        self.0.lock().insert(container.to_owned(), false);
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
