//! Applies changed resources to running containers.
//!
//! Invariant: an update is idempotent, so a restarted agent repeats it for each container.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::sync::watch;

use crate::{
    runtime::{ContainerRuntime, RuntimeError},
    usage::RunningContainer,
};

const RETRY_AFTER: Duration = Duration::from_secs(30);

pub(crate) async fn run(
    runtime: Arc<dyn ContainerRuntime>,
    mut running: watch::Receiver<Arc<[RunningContainer]>>,
) {
    let mut applied = BTreeMap::new();
    loop {
        let containers = Arc::clone(&running.borrow_and_update());
        let (before, mut has_failed) = (std::mem::take(&mut applied), false);
        for RunningContainer { container, assignment, .. } in containers.iter() {
            let Some(assignment) = assignment else { continue };
            if before.get(container) != Some(&assignment.resources)
                && let Err(error) = runtime.update_resources(container, assignment).await
                && !matches!(error, RuntimeError::NotFound(_))
            {
                tracing::warn!(container, %error, "cannot resize the container; retrying");
                has_failed = true;
                continue;
            }
            applied.insert(container.clone(), assignment.resources);
        }
        tokio::select! {
            changed = running.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(RETRY_AFTER), if has_failed => {}
        }
    }
}
