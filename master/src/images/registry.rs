//! Resolves tags and pulls images through agents, which have the registries' certificates, mirrors and proxies.

use std::{pin::pin, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use skein_common::{
    NodeId,
    image::{BlobDigest, is_pushed, login_secret, registry, with_tag},
    node::Liveness,
    placement::constraint::Constraint,
    service::{ContainerSpec, PullPolicy},
};
use skein_master_planner::orchestrator::PullKey;
use skein_master_state::images::ImageCommand;
use skein_proto::v1::{self, ImageOrigin, serve_image_tasks_response::Task};
use tokio::{
    sync::Semaphore,
    time::{sleep, timeout},
};

use super::LeaderImages;
use crate::status::ImageError;

/// How many nodes are searched for an image that was built or loaded there.
const INSPECTED_NODES: usize = 16;
/// A second node may have the credentials or the route that the first one lacks.
const RESOLVING_NODES: usize = 2;
const INSPECT_LIMIT: Duration = Duration::from_secs(10);
const RESOLVE_LIMIT: Duration = Duration::from_secs(10);
/// The timeout when the deployment can do without the registry.
const RESOLVE_CACHED_LIMIT: Duration = Duration::from_secs(3);
/// A shorter pull is not worth two log entries.
const REPORT_AFTER: Duration = Duration::from_secs(1);
/// Few retries, so that a mistyped tag is reported soon. A failure costs nothing but a paused rollout.
const RETRY_DELAYS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(3)];
const CHECK_ROLLOUT_EVERY: Duration = Duration::from_millis(250);

impl LeaderImages {
    fn with_login(&self, image: &str) -> v1::RegistryImage {
        let (state, name) = (self.store.snapshot(), login_secret(registry(image)));
        let secret = state.access().secrets.get(&name).and_then(|secret| secret.newest());
        let login = secret.and_then(|version| self.security.open(&name, &version.sealed));
        v1::RegistryImage { image: image.to_owned(), login: login.unwrap_or_default().into() }
    }

    /// Looks up the tag's digest, unless a node has an image of this name that did not come from a registry.
    /// `prefers_registry` ignores such images.
    pub async fn resolve(
        &self,
        image: &str,
        constraints: &[Constraint],
        prefers_registry: bool,
    ) -> v1::ResolveImageResponse {
        let (state, image) = (self.store.snapshot(), with_tag(image));
        let mut inspections = FuturesUnordered::new();
        for node in state.nodes() {
            if inspections.len() < INSPECTED_NODES
                && node.liveness == Liveness::Ready
                && node.satisfies(constraints)
            {
                let inspection =
                    timeout(INSPECT_LIMIT, self.agents.run(node.id, Task::Inspect(image.clone())));
                inspections.push(async move { (node.id, inspection.await) });
            }
        }
        let (mut response, mut nodes) = (v1::ResolveImageResponse::default(), Vec::new());
        let mut is_local = false;
        while let Some(inspection) = inspections.next().await {
            let (node, found) = match inspection {
                (node, Ok(Ok(found))) => (node, found),
                // If no other node responds either, the user must learn that the tag is not pinned.
                (node, Err(_)) => {
                    response.error = ImageError::Unreachable { node: state.node_name(node) }.to_string();
                    continue;
                }
                (_, Ok(Err(_))) => continue,
            };
            response.on_nodes |= found.origin() != ImageOrigin::Unspecified;
            response.missing_on_nodes |= found.origin() == ImageOrigin::Unspecified;
            is_local |= found.origin() == ImageOrigin::Local;
            nodes.push(node);
        }
        if is_local && !prefers_registry {
            return v1::ResolveImageResponse { error: String::new(), ..response };
        }
        let limit = if response.on_nodes { RESOLVE_CACHED_LIMIT } else { RESOLVE_LIMIT };
        for node in nodes.into_iter().take(RESOLVING_NODES) {
            let Ok(result) =
                timeout(limit, self.agents.run(node, Task::Resolve(self.with_login(&image)))).await
            else {
                response.error = format!("{} did not respond within {limit:?}", registry(&image));
                break;
            };
            match result.map(|found| found.digest.parse::<BlobDigest>()) {
                Ok(Ok(digest)) => {
                    (response.reference, response.error) = (format!("{image}@{digest}"), String::new());
                    break;
                }
                Ok(Err(error)) => response.error = format!("the registry's digest {error}"),
                Err(error) => response.error = error.to_string(),
            }
        }
        response
    }

    /// Runs a pull that the planner requests. `None` = the node is unreachable, which says nothing about the image.
    pub async fn pull(&self, key: PullKey) -> Option<Result<(), String>> {
        let PullKey { service, generation, node, .. } = key;
        let spec = self.store.snapshot().spec(service, generation)?.clone();
        let (name, image) = (self.store.snapshot().node_name(node), &spec.container.image);
        let report =
            |message, failed| self.record(ImageCommand::ReportPull { service, generation, message, failed });
        let entry = (node, image.clone());
        self.pulling.lock().push(entry.clone());
        let result = if key.is_prefetch {
            // A rollback must not wait for the image that it abandons.
            let abandoned = async {
                while key.is_for_running_rollout(&self.store.snapshot()) {
                    sleep(CHECK_ROLLOUT_EVERY).await;
                }
            };
            tokio::select! {
                result = Box::pin(self.pull_once(node, &spec.container)) => result,
                () = abandoned => Ok(()),
            }
        } else {
            let mut pull = pin!(self.pull_with_retries(node, &spec.container));
            match timeout(REPORT_AFTER, &mut pull).await {
                Ok(result) => result,
                Err(_) => tokio::join!(pull, report(format!("node {name} is pulling the image"), false)).0,
            }
        };
        // Another service may be pulling the same image, so only one entry is removed.
        self.pulling.lock().extract_if(.., |other| *other == entry).next();
        match result {
            // The replacement's own pull reports any problem.
            _ if key.is_prefetch => None,
            // An older agent pulls only once it has the instance.
            Ok(()) | Err(ImageError::OldAgent { .. }) => {
                let rollout = self.store.snapshot().service(service)?.rollout.clone();
                if rollout.is_some_and(|rollout| !rollout.pull.is_empty()) {
                    report(String::new(), false).await;
                }
                Some(Ok(()))
            }
            Err(ImageError::Unreachable { .. }) => None,
            Err(error) => {
                report(error.to_string(), true).await;
                Some(Err(error.to_string()))
            }
        }
    }

    async fn pull_with_retries(&self, node: NodeId, container: &ContainerSpec) -> Result<(), ImageError> {
        for delay in RETRY_DELAYS {
            match self.pull_once(node, container).await {
                Err(ImageError::Failed { .. } | ImageError::Unreachable { .. }) => sleep(delay).await,
                result => return result,
            }
        }
        self.pull_once(node, container).await
    }

    fn turns_for_files(&self, node: NodeId, reference: &str) -> Arc<Semaphore> {
        let mut all = self.file_turns.lock();
        all.retain(|_, turns| turns.strong_count() > 0);
        let known = all.entry((node, reference.to_owned())).or_default();
        let turns = known.upgrade().unwrap_or_else(|| Arc::new(Semaphore::new(1)));
        *known = Arc::downgrade(&turns);
        turns
    }

    async fn pull_once(&self, node: NodeId, container: &ContainerSpec) -> Result<(), ImageError> {
        let files = container.mounts.iter().filter_map(|mount| mount.options.files.as_deref());
        for reference in files.filter(|reference| is_pushed(reference)) {
            let turns = self.turns_for_files(node, reference);
            let _turn = turns.acquire().await;
            while self.fetch_step(node, reference).await?.is_none() {}
        }
        let image = &container.image;
        if container.pull != PullPolicy::Never || is_pushed(image) {
            return self.agents.run(node, Task::Pull(self.with_login(image))).await.map(drop);
        }
        if self.agents.run(node, Task::Inspect(image.clone())).await?.origin() != ImageOrigin::Unspecified {
            return Ok(());
        }
        let reason = format!("image {image:?} is not on this node, and the pull policy is `never`");
        Err(ImageError::Failed { node: self.store.snapshot().node_name(node), reason })
    }
}
