//! Polls the running containers of projects for two things that cause no event: that a container's name has become
//! free, and that its process listens on a port.
//!
//! Invariant: a container that has its name and needs no evidence causes no calls to the engine.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use skein_common::{
    instance::{DesiredState, assignment::Assignment},
    routed::InstanceNetwork,
};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::WorkerHandle;
use crate::runtime::{ContainerRuntime, Owner};

/// The pause is a fraction of the container's age, within these bounds.
const SHORTEST_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

/// What is known about one attempt.
struct WatchedRun {
    since: Instant,
    due: Instant,
    name: Option<String>,
    listens: bool,
}

/// Runs until `stop`.
pub(crate) async fn run(runtime: Arc<dyn ContainerRuntime>, worker: WorkerHandle, stop: CancellationToken) {
    stop.run_until_cancelled(follow(&*runtime, &worker)).await;
}

async fn follow(runtime: &dyn ContainerRuntime, worker: &WorkerHandle) {
    let (mut running, mut watched) = (worker.running(), BTreeMap::new());
    loop {
        let containers = Arc::clone(&running.borrow_and_update());
        let (mut before, now) = (std::mem::take(&mut watched), Instant::now());
        let mut wake_at = now + LONGEST_PAUSE;
        // A predecessor that has stopped gives up its name.
        let has_exit =
            before.keys().any(|key| containers.iter().all(|one| *key != (one.instance, one.attempt)));
        for one in containers.iter() {
            let Some(own) = one
                .assignment
                .as_ref()
                .filter(|own| own.container_name.is_some() || own.restart.only_servers)
            else {
                continue;
            };
            let key = (one.instance, one.attempt);
            let mut run = before.remove(&key).unwrap_or(WatchedRun {
                since: now,
                due: now + SHORTEST_PAUSE,
                name: None,
                listens: false,
            });
            if run.due <= now || has_exit {
                run.check(runtime, worker, own, &one.container).await;
                run.due = Instant::now() + (run.since.elapsed() / 4).clamp(SHORTEST_PAUSE, LONGEST_PAUSE);
            }
            wake_at = wake_at.min(run.due);
            watched.insert(key, run);
        }
        tokio::select! {
            changed = running.changed() => if changed.is_err() { return },
            () = sleep_until(wake_at) => {}
        }
    }
}

impl WatchedRun {
    async fn check(
        &mut self,
        runtime: &dyn ContainerRuntime,
        worker: &WorkerHandle,
        own: &Assignment,
        id: &str,
    ) {
        if self.name != own.container_name
            && own.desired == DesiredState::Run
            && let Some((cluster, name)) = worker.cluster().zip(own.container_name.as_ref())
            && runtime.claim_name(Owner { cluster, node: worker.node }, id, name).await == Ok(true)
        {
            self.name = Some(name.clone());
        }
        // In a shared network, the listeners of other processes are visible.
        let is_alone = own.network != InstanceNetwork::Host && own.container.options().network_of.is_empty();
        if own.restart.only_servers
            && is_alone
            && !self.listens
            && matches!(runtime.ports(id).await, Ok(Some(ports)) if !ports.listening.is_empty())
        {
            self.listens = true;
            worker.report_listener(own.instance).await;
        }
    }
}
