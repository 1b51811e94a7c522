//! The state of the fake engine: containers sorted by owner and indexed by id.

use std::collections::{BTreeMap, BTreeSet};

use skein_common::{
    InstanceId,
    instance::PortBinding,
    service::{MountKind, Protocol},
};

use super::{
    super::{ContainerConfig, ContainerStatus, ContainerView, LogLine, Owner, container_name},
    EngineCallCounts, Faults,
    volumes::Volumes,
};

/// The first host port that is assigned to bindings without a specific port.
const CHOSEN_FROM: u16 = 40_000;

/// Cluster, node, instance, attempt.
type Key = (u64, u64, InstanceId, u32);

#[derive(Debug, Default)]
pub(super) struct FakeEngineState {
    containers: BTreeMap<Key, FakeContainer>,
    ids: BTreeMap<String, Key>,
    owners: BTreeMap<(u64, u64), Owner>,
    pub(super) running: usize,
    pub(super) missing_images: BTreeSet<String>,
    /// Images that were pulled.
    pub(super) pulled_images: BTreeSet<String>,
    /// Ports that images expose.
    pub(super) exposed: BTreeMap<String, u16>,
    /// The number of host ports assigned so far.
    chosen: u16,
    pub(super) faults: Faults,
    pub(super) calls: EngineCallCounts,
    pub(super) volumes: Volumes,
}

#[derive(Debug)]
pub(super) struct FakeContainer {
    pub(super) owner: Owner,
    pub(super) view: ContainerView,
    pub(super) lines: Vec<LogLine>,
    /// Names of its volumes.
    pub(super) volumes: BTreeSet<String>,
}

fn of(owner: Owner) -> (u64, u64) {
    (owner.cluster.get(), owner.node.get())
}

impl FakeEngineState {
    pub(super) fn listen(&mut self, owner: Owner) {
        self.owners.insert(of(owner), owner);
    }

    pub(super) fn owners(&self) -> Vec<Owner> {
        self.owners.values().copied().collect()
    }

    pub(super) fn containers(&self) -> impl Iterator<Item = &FakeContainer> {
        self.containers.values()
    }

    pub(super) fn list(&self, owner: Owner, only: Option<InstanceId>) -> Vec<ContainerView> {
        let (cluster, node) = of(owner);
        let (least, most) = (InstanceId::from_random(1), InstanceId::from_random(u64::MAX));
        let range =
            (cluster, node, only.unwrap_or(least), 0)..=(cluster, node, only.unwrap_or(most), u32::MAX);
        self.containers.range(range).map(|(_, container)| container.view.clone()).collect()
    }

    pub(super) fn get_mut(&mut self, id: &str) -> Option<&mut FakeContainer> {
        self.containers.get_mut(self.ids.get(id)?)
    }

    pub(super) fn running_container(&self, instance: InstanceId) -> Option<String> {
        let mut containers = self.containers.values();
        let found = containers.find(|container| {
            container.view.identity.instance == instance && container.view.status.is_running()
        });
        found.map(|container| container.view.id.clone())
    }

    /// Returns the id of the new container, or of the existing one with the same name.
    pub(super) fn create(&mut self, owner: Owner, config: &ContainerConfig) -> String {
        let (cluster, node) = of(owner);
        let identity = &config.identity;
        let id = format!("{}@{}", container_name(identity), owner.node);
        let key = (cluster, node, identity.instance, identity.attempt);
        let ports = self.bind(config);
        let volumes = config.container.mounts.iter().filter(|mount| mount.kind == MountKind::Volume);
        let volumes = volumes.map(|mount| mount.source.clone());
        self.ids.insert(id.clone(), key);
        self.containers.entry(key).or_insert_with(|| FakeContainer {
            owner,
            view: ContainerView {
                runs: Vec::new(),
                volumes: Vec::new(),
                id: id.clone(),
                identity: identity.clone(),
                stack: Some(config.stack.clone()),
                image: config.container.image.clone(),
                status: ContainerStatus::Created,
                address: None,
                ports,
            },
            lines: Vec::new(),
            volumes: volumes.collect(),
        });
        id
    }

    fn bind(&mut self, config: &ContainerConfig) -> Vec<PortBinding> {
        let exposed = self.exposed.get(&config.container.image).copied();
        let (Some(before), Some(container_port)) = (&config.exposed, exposed) else {
            return config.ports.clone();
        };
        self.chosen += 1;
        let port = PortBinding {
            container_port,
            host_port: CHOSEN_FROM + self.chosen,
            protocol: Protocol::Tcp,
            public: false,
        };
        let exposed = before.first().copied().unwrap_or(port);
        config.ports.iter().copied().chain([exposed]).collect()
    }

    pub(super) fn change(
        &mut self,
        id: &str,
        change: impl FnOnce(&mut FakeContainer),
    ) -> Option<(Owner, InstanceId)> {
        let container = self.containers.get_mut(self.ids.get(id)?)?;
        let before = usize::from(container.view.status.is_running());
        change(container);
        let after = usize::from(container.view.status.is_running());
        self.running = self.running + after - before;
        Some((container.owner, container.view.identity.instance))
    }

    pub(super) fn remove(&mut self, id: &str) -> Option<FakeContainer> {
        let removed = self.containers.remove(&self.ids.remove(id)?)?;
        self.running -= usize::from(removed.view.status.is_running());
        Some(removed)
    }
}
