//! Lists and inspects containers, and adds what the engine's description lacks.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::Ipv4Addr,
    time::Duration,
};

use bollard::{
    models::{ContainerInspectResponse, ContainerSummary},
    query_parameters::ListContainersOptions,
};
use futures_util::{StreamExt, TryStreamExt, stream};
use skein_common::{InstanceId, service::DEFAULT_STOP_GRACE};

use super::{
    DockerRuntime,
    bind_addresses::{address_of, is_local_address},
    call_error::if_found,
    image, labels, network, sidecars, view,
    volumes::volume_watch,
};
use crate::runtime::{ContainerHealth, ContainerStatus, ContainerView, Owner, RuntimeError};

/// Concurrent calls to the engine while listing.
const INSPECTS_AT_ONCE: usize = 8;

impl DockerRuntime {
    pub(super) async fn list_matching(
        &self,
        filter: &str,
        values: Vec<String>,
    ) -> Result<Vec<ContainerSummary>, RuntimeError> {
        let filters = Some(HashMap::from([(filter.to_owned(), values)]));
        let options = Some(ListContainersOptions { all: true, filters, ..ListContainersOptions::default() });
        self.connection.read("list", |docker| async move { docker.list_containers(options).await }).await
    }

    pub(super) async fn list_owners(&self) -> Result<Vec<Owner>, RuntimeError> {
        let found = self.list_matching("label", vec![labels::OWNED.to_owned()]).await?;
        let owners = found.into_iter().filter_map(|container| labels::owner(&container.labels?));
        let each_once: BTreeMap<_, _> = owners.map(|owner| ((owner.cluster, owner.node), owner)).collect();
        Ok(each_once.into_values().collect())
    }

    /// Lists the containers and then inspects each one, because the list lacks exit codes and timestamps.
    pub(super) async fn list_containers(
        &self,
        owner: Owner,
        only: Option<InstanceId>,
    ) -> Result<Vec<ContainerView>, RuntimeError> {
        let found = self.list_matching("label", labels::filter(owner, only)).await?;
        if only.is_none() {
            self.ends.keep(found.iter().filter_map(|container| container.id.as_deref()));
            self.reached_at.send_replace(address_of(&self.address).await);
        }
        let inherited = only.into_iter().flat_map(|instance| self.runs.containers_of(instance));
        let ids: BTreeSet<_> =
            found.into_iter().filter_map(|container| container.id).chain(inherited).collect();
        let views: Vec<_> = stream::iter(ids)
            .map(|id| async move { self.inspect_container(owner, &id).await })
            .buffer_unordered(INSPECTS_AT_ONCE)
            .try_filter_map(|view| async { Ok(view) })
            .try_collect()
            .await?;
        if let Some(directory) = self.resolver_files.as_ref().filter(|_| only.is_none()) {
            network::resolv_conf::remove_unused(directory, owner.node, &views).await;
        }
        Ok(views)
    }

    pub(super) async fn inspect_container(
        &self,
        owner: Owner,
        id: &str,
    ) -> Result<Option<ContainerView>, RuntimeError> {
        let Some(mut container) = self.inspect_raw(id).await? else {
            self.runs.forget(id).await;
            self.volume_watch.iter().for_each(|watch| watch.forget(id));
            self.sidecars.record(id, None);
            self.paused.checks.forget(id);
            return Ok(None);
        };
        self.paused.checks.excuse(id, &mut container);
        let history = self.runs.history(container.id.as_deref().unwrap_or(id));
        history.relabel(container.config.as_mut().and_then(|config| config.labels.as_mut()));
        let started_at = view::started_at(&container).unwrap_or_default();
        let (mounted, network_owner) =
            (volume_watch::mounted(&container), sidecars::network_owner(&container));
        let stop_grace = container.config.as_ref().and_then(|config| config.stop_timeout);
        let stop_grace = stop_grace.and_then(|seconds| u64::try_from(seconds).ok()).map(Duration::from_secs);
        let (stop_signal, routed_at) = (view::stop_signal(&container), network::routed_address(&container));
        let reached_at = self.reached_at.borrow().filter(|_| !self.is_bound_to_hostname_alias(&container));
        let declares_signal = view::declared_signal(&container).is_some_and(|name| !name.is_empty());
        let is_paused = self.paused.is_by_user(&container);
        let name = container.name.clone().unwrap_or_default();
        let Some(mut view) = view::view(owner, reached_at, container) else { return Ok(None) };
        history.complete(&mut view, started_at);
        if image::is_copy(&self.connection, &name, &view).await? {
            return Ok(None);
        }
        self.check_sidecar(&mut view, network_owner).await?;
        self.check_interface(&mut view, routed_at).await?;
        if is_paused && let ContainerStatus::Running { health, .. } = &mut view.status {
            *health = ContainerHealth::Paused;
        }
        let stop_grace = stop_grace.unwrap_or(DEFAULT_STOP_GRACE);
        self.fill_in_interruption(&mut view, started_at, stop_grace, stop_signal, declares_signal).await?;
        if let Some(watch) = &self.volume_watch {
            view.volumes = watch.observe(&self.connection, &view, mounted).await?;
        }
        Ok(Some(view))
    }

    pub(super) async fn inspect_running(&self, id: &str) -> Result<ContainerInspectResponse, RuntimeError> {
        let running = self.inspect_raw(id).await?.filter(view::is_running);
        running.ok_or_else(|| RuntimeError::NotFound(id.to_owned()))
    }

    pub(super) async fn inspect_raw(
        &self,
        id: &str,
    ) -> Result<Option<ContainerInspectResponse>, RuntimeError> {
        if_found(self.connection.inspect(id).await).map_err(|error| error.on_read(id))
    }

    /// A hostname can resolve to a different local address each time. A container whose ports are bound to any local
    /// address is therefore kept.
    fn is_bound_to_hostname_alias(&self, container: &ContainerInspectResponse) -> bool {
        let is_name = self.address.parse::<Ipv4Addr>().is_err();
        is_name && view::bound_addresses(container).any(|address| is_local_address(&address))
    }

    /// Whether the container had joined a process namespace that has ended, which kills all of its processes.
    pub(super) async fn has_lost_processes(&self, id: &str) -> Result<bool, RuntimeError> {
        let Some(own) = self.inspect_raw(id).await? else { return Ok(false) };
        let Some(owner) = own.host_config.as_ref().and_then(sidecars::process_owner) else {
            return Ok(false);
        };
        let Some(owner) = self.inspect_raw(owner).await?.filter(view::is_running) else { return Ok(true) };
        // The engine learns of the owner's exit last. An exiting process has no command line.
        let pid = owner.state.as_ref().and_then(|state| state.pid).unwrap_or_default();
        let is_exiting = self.connection.daemon_started_at().is_some()
            && tokio::fs::read(format!("/proc/{pid}/cmdline")).await.unwrap_or_default().is_empty();
        Ok(is_exiting || view::started_at(&owner) > view::started_at(&own))
    }

    /// Marks a sidecar whose network is gone. Each start of the owner creates another one.
    async fn check_sidecar(
        &self,
        view: &mut ContainerView,
        owner: Option<String>,
    ) -> Result<(), RuntimeError> {
        let owner = owner.filter(|_| view.status.is_running());
        self.sidecars.record(&view.id, owner.clone().map(|owner| (view.identity.instance, owner)));
        if let (Some(owner), ContainerStatus::Running { health, started_at }) = (owner, &mut view.status)
            && self
                .inspect_raw(&owner)
                .await?
                .is_none_or(|found| !view::is_running(&found) || view::started_at(&found) > Some(*started_at))
        {
            *health = ContainerHealth::Detached;
        }
        Ok(())
    }
}
