//! Finds the home of a project and its paths, and the mounts that an instance gets there.
//!
//! Invariant: a path with data stays known after its services are removed, until its volume is deleted. Its replicas
//! are pinned to another node only if a move or a restore has put the data into a volume there.

use std::sync::Arc;

use skein_common::{
    NodeId,
    instance::Slot,
    placement::ProjectHome,
    service::{HomePath, Mount, MountKind, MountOptions, ServiceSpec},
};

use super::{DataRecord, VolumeIndex, VolumeRecord};
use crate::state::{ClusterState, Service};

impl ClusterState {
    /// Lets the path of this volume be missing at the next start.
    pub(crate) fn release_path(&mut self, volume: &str) {
        let released = Some(self.revision);
        self.change_data(|_, one| one.source == volume, |one| Some(DataRecord { released, ..one }));
    }
}

impl<'a> VolumeIndex<'a> {
    /// `None` = the node has left the cluster.
    #[must_use]
    pub fn node_of(self, home: &ProjectHome) -> Option<NodeId> {
        let node = home.id().and_then(|id| self.state.node(id));
        node.or_else(|| self.state.node_by_name(&home.node)).map(|node| node.id)
    }

    /// The mounts that have a home, each with the name of its service. Those of removed services come last.
    pub fn home_mounts(self) -> impl Iterator<Item = (&'a str, &'a Mount, &'a HomePath)> {
        self.home_mounts_among(self.state.services(), self.store.removed_mounts.iter())
    }

    /// Like [`Self::home_mounts`], but visits only one stack.
    pub fn home_mounts_of(self, stack: &str) -> impl Iterator<Item = (&'a str, &'a Mount, &'a HomePath)> {
        let prefix = format!("{stack}_");
        let removed = self.store.removed_mounts.range(prefix.clone()..);
        let removed = removed.take_while(move |(name, _)| name.starts_with(&prefix));
        self.home_mounts_among(self.state.all_in_stack(stack), removed)
            .filter(move |(.., home)| home.project.stack == stack)
    }

    fn home_mounts_among(
        self,
        services: impl Iterator<Item = &'a Arc<Service>>,
        removed: impl Iterator<Item = (&'a String, &'a Vec<Mount>)>,
    ) -> impl Iterator<Item = (&'a str, &'a Mount, &'a HomePath)> {
        let services = services.filter(|one| one.owner.is_none()).map(|one| &one.spec);
        let current = services.flat_map(|spec| spec.container.mounts.iter().map(|mount| (&spec.name, mount)));
        let removed = removed.flat_map(|(name, mounts)| mounts.iter().map(move |mount| (name, mount)));
        let with_data = removed.filter(move |(name, mount)| {
            mount.home_volume().is_some()
                && self.state.service_by_name(name).is_none()
                && self.data_by_name(name).flat_map(|(_, all)| all).any(|one| one.source == mount.source)
        });
        current
            .chain(with_data)
            .filter_map(|(name, mount)| Some((name.as_str(), mount, mount.options.home.as_deref()?)))
    }

    #[must_use]
    pub fn project_home(self, stack: &'a str) -> Option<&'a ProjectHome> {
        let deployed = self.state.services_of_stack(stack).find_map(|one| one.spec.placement.home.as_deref());
        deployed.or_else(|| self.home_mounts_of(stack).next().map(|(.., home)| &home.project))
    }

    /// The mount through which the stack has a path at home: preferably one with data, and then that of `service`.
    #[must_use]
    pub fn home_mount(self, stack: &str, service: &str, source: &str) -> Option<&'a Mount> {
        let same = self.home_mounts_of(stack).filter(|(_, mount, _)| mount.source == source);
        let best = same.min_by_key(|(name, mount, _)| {
            (mount.home_volume().is_none(), self.state.service_by_name(name).is_none(), *name != service)
        });
        best.map(|(_, mount, _)| mount)
    }

    /// The nodes to which replicas with this volume are pinned, even if their services were removed.
    pub fn nodes_with(self, volume: &str) -> impl Iterator<Item = NodeId> {
        self.nodes_among(self.state.services(), volume)
    }

    fn nodes_among(
        self,
        services: impl Iterator<Item = &'a Arc<Service>>,
        volume: &str,
    ) -> impl Iterator<Item = NodeId> {
        let users = services.filter(move |one| {
            one.owner.is_none() && one.spec.local_volumes().any(|mount| mount.source == volume)
        });
        let pins = users.flat_map(move |one| {
            self.store.pins.range((one.id, Slot::Number(0))..).take_while(move |((id, _), _)| *id == one.id)
        });
        let first = VolumeRecord { volume: volume.to_owned(), ..VolumeRecord::default() };
        let retained = self.store.retained_volumes.range(first..).take_while(move |one| one.volume == volume);
        pins.map(|(_, node)| *node).chain(retained.filter_map(|one| one.home))
    }

    /// The node whose volume has replaced the mount's path at home.
    #[must_use]
    pub fn moved_to(self, mount: &Mount) -> Option<NodeId> {
        let project = &mount.home_volume()?.project;
        let home = self.node_of(project);
        self.nodes_among(self.state.all_in_stack(&project.stack), &mount.source)
            .find(|node| Some(*node) != home)
    }

    /// Whether containers have used the path of this volume, so that an empty one must not take its place.
    #[must_use]
    pub fn expects_path(self, stack: &str, node: NodeId, volume: &str) -> bool {
        self.data_by_prefix(&format!("{stack}_"))
            .flat_map(|(_, records)| records)
            .any(|one| one.node == node && one.source == volume && one.released.is_none())
    }

    /// The only node that has the service's project paths. It may have left the cluster.
    #[must_use]
    pub fn node_with_paths(self, spec: &ServiceSpec) -> Option<NodeId> {
        let mounts = || spec.container.mounts.iter();
        let home = &mounts().find_map(Mount::only_at_home)?.project;
        mounts().find_map(|mount| self.moved_to(mount)).or_else(|| self.node_of(home)).or_else(|| home.id())
    }

    /// Turns the paths that an instance on `node` mounts in place into bind mounts, which agents of all versions
    /// support. `current` is the latest spec of its service.
    pub(crate) fn bind_home_paths(self, mounts: &mut Vec<Mount>, current: &ServiceSpec, node: NodeId) {
        for mount in mounts.iter_mut().filter(|mount| mount.options.files.is_some()) {
            // An earlier generation must not return to where the data was before it moved into this home.
            let mut latest = current.container.mounts.iter().filter(|one| one.home_volume().is_some());
            if let Some(known) = latest.find(|one| (&one.source, one.kind) == (&mount.source, mount.kind)) {
                mount.inherit_home(known);
            }
            let has_volume_here = self.moved_to(mount) == Some(node);
            let Some(mut home) = mount.options.home.take() else { continue };
            let is_at_home = self.node_of(&home.project) == Some(node);
            if is_at_home {
                home.project.node_id = node.to_string();
            } else if home.travels || has_volume_here {
                continue;
            }
            // The agent of another node refuses the mount. The engine's syntax for creating a path has no escapes.
            let create = is_at_home
                && !(mount.storage().is_volume() && self.expects_path(current.stack(), node, &mount.source))
                && !(home.path.contains(':') || mount.target.contains(':'));
            (mount.kind, mount.source) = (MountKind::Bind, home.path.clone());
            mount.options = MountOptions { create, home: Some(home), ..MountOptions::default() };
        }
        // Renames and hard links cannot cross a mount point. A path that no service mounts on its own still needs one, so
        // that it is created.
        let has_own_mount = |path: &str| {
            self.state.services_of_stack(current.stack()).map(|one| &one.spec.container.mounts).any(|all| {
                all.iter().any(|one| {
                    one.options.home.as_ref().is_some_and(|home| home.path == path) && !one.is_implied_by(all)
                })
            })
        };
        let all = mounts.clone();
        mounts.retain(|mount| !(mount.is_implied_by(&all) && has_own_mount(&mount.source)));
    }
}
