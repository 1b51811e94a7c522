//! A service's data policy, and the mounts that hold its data.
//!
//! See `storage` for the rules of each kind, and `VolumeIndex` in `master/state` for where that data is.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::{Mount, MountKind, ServiceSpec, Storage, labels::PROJECT_LABEL};
use crate::Violations;

/// How long an anonymous volume that is marked as disposable is kept after its last use.
pub const ANONYMOUS_RETENTION: Duration = Duration::from_hours(7 * 24);
/// How much of a project's name the shortened name of its stack keeps.
const KEPT_NAME_BYTES: usize = 33;

const MAX_FAILOVER_AFTER: Duration = Duration::from_hours(365 * 24);
const MAX_PATHS: usize = 64;
const MAX_REPLICATED_BYTES: u64 = 4 << 40;
const MAX_PATH_BYTES: usize = 4_096;

/// What a user has declared about the data of a service. Paths are those in the container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DataPolicy {
    /// Mounts that have the same content on every node.
    pub shared: BTreeSet<String>,
    /// Mounts whose content may be lost.
    pub disposable: BTreeSet<String>,
    /// `None` = a replica waits for the node with its data.
    pub failover_after: Option<Duration>,
    /// By the name of the volume. A volume without an entry stays as it is, so no older file can abandon its data.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub replication: BTreeMap<String, VolumeReplication>,
}

/// Asks the masters to keep two synchronous copies of a volume, or to stop doing so.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeReplication {
    pub replicated: bool,
    pub size_bytes: u64,
}

/// Whether two mount sources are the same volume, or host paths of which one contains the other.
#[must_use]
pub fn sources_overlap(one: &str, other: &str) -> bool {
    !(one.is_empty() || other.is_empty())
        && (Path::new(one).starts_with(other) || Path::new(other).starts_with(one))
}

impl ServiceSpec {
    /// Whether the mount at this path matters: the user has not marked it as shared or disposable.
    #[must_use]
    pub fn protects(&self, target: &str) -> bool {
        let mut marked = self.data.iter().flat_map(|policy| policy.shared.union(&policy.disposable));
        marked.all(|path| Path::new(path) != Path::new(target))
    }

    /// The local volumes and bind mounts with data. Only agents know the anonymous volumes.
    pub fn data_mounts(&self) -> impl Iterator<Item = &Mount> {
        self.mounts_where(Storage::is_node_local)
    }

    /// The mounts of the engine's named volumes, including those that the user has marked.
    pub fn named_volumes(&self) -> impl Iterator<Item = &Mount> {
        self.container
            .mounts
            .iter()
            .filter(|mount| mount.kind == MountKind::Volume && !mount.source.is_empty())
    }

    /// See [`Storage::pins`].
    pub fn local_volumes(&self) -> impl Iterator<Item = &Mount> {
        self.mounts_where(Storage::pins)
    }

    /// Whether instances have local volumes and must therefore run where their data is.
    #[must_use]
    pub fn has_local_volumes(&self) -> bool {
        self.local_volumes().next().is_some()
    }

    /// The mounts to which no container outside the cluster may write while the service runs.
    pub fn exclusive_mounts(&self) -> impl Iterator<Item = &Mount> {
        let is_shared = self.known_labels().allows_foreign_writers();
        self.data_mounts().chain(self.device_volumes()).filter(move |mount| !is_shared && !mount.read_only)
    }

    /// See [`Storage::is_device`].
    pub fn device_volumes(&self) -> impl Iterator<Item = &Mount> {
        self.mounts_where(Storage::is_device)
    }

    /// Whether the service belongs to a Compose project.
    #[must_use]
    pub fn is_in_project(&self) -> bool {
        self.container.is_in_project()
    }

    /// The name that Docker Compose uses for the project. A label cannot refer to an unrelated one.
    #[must_use]
    pub fn project_name(&self) -> &str {
        let is_own =
            |name: &&str| name.get(..KEPT_NAME_BYTES).is_some_and(|start| self.stack().starts_with(start));
        self.known_labels().project().filter(is_own).unwrap_or_else(|| self.stack())
    }

    pub fn set_project_name(&mut self, name: &str) {
        if name != self.stack() {
            self.labels.insert(PROJECT_LABEL.to_owned(), name.to_owned());
        }
    }

    /// The sources of its own data, and those that its labels add.
    pub fn data_group(&self) -> impl Iterator<Item = &str> {
        self.data_mounts().map(|mount| mount.source.as_str()).chain(self.known_labels().data_group())
    }

    /// Whether both belong to one project, and must run on one node to see the same files.
    #[must_use]
    pub fn shares_project_data_with(&self, other: &Self) -> bool {
        self.is_in_project()
            && self.stack() == other.stack()
            && self.data_group().any(|own| other.data_group().any(|source| sources_overlap(own, source)))
    }

    /// Whether both mount one local volume.
    #[must_use]
    pub fn shares_volume_with(&self, other: &Self) -> bool {
        self.local_volumes().any(|own| other.local_volumes().any(|mount| mount.source == own.source))
    }

    pub fn replication_requests(&self) -> impl Iterator<Item = (&String, &VolumeReplication)> {
        self.data.iter().flat_map(|policy| &policy.replication)
    }

    /// How long a replica waits for a node that is down, before it leaves a bind mount or anonymous volume behind.
    /// `None` = it never leaves them.
    #[must_use]
    pub fn failover_after(&self) -> Option<Duration> {
        self.data.as_ref()?.failover_after
    }
}

pub(super) fn check(spec: &ServiceSpec, found: &mut Violations) {
    let Some(DataPolicy { shared, disposable, failover_after, replication }) = spec.data.as_deref() else {
        return;
    };
    for (field, paths) in [("spec.data.shared", shared), ("spec.data.disposable", disposable)] {
        if paths.len() > MAX_PATHS || paths.iter().any(|path| path.len() > MAX_PATH_BYTES) {
            found.add(field, format!("must be at most {MAX_PATHS} paths of {MAX_PATH_BYTES} bytes each"));
            continue;
        }
        let mounts = &spec.container.mounts;
        for path in paths.iter().filter(|path| mounts.iter().all(|mount| mount.target != **path)) {
            if let Some(mount) = mounts.iter().find(|mount| mount.source == *path) {
                found.add(
                    field,
                    format!("{path:?} is the source of a mount: use its target, {}", mount.target),
                );
            } else if !path.starts_with('/') {
                found.add(field, format!("{path:?} is not an absolute path in the container"));
            }
        }
    }
    for (name, request) in replication {
        if !spec.named_volumes().any(|mount| mount.source == *name) {
            found.add("spec.data.replication", format!("the service does not mount a volume {name:?}"));
        } else if request.replicated && !(1..=MAX_REPLICATED_BYTES).contains(&request.size_bytes) {
            found.add("spec.data.replication", format!("the volume {name} needs a size of at most 4 TiB"));
        }
    }
    if failover_after.is_some_and(|delay| delay > MAX_FAILOVER_AFTER) {
        found.add("spec.data.failover_after", "must be at most 365 days");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::{ContainerSpec, MountOptions};

    fn binding(source: &str, read_only: bool) -> ServiceSpec {
        let (source, target, options) = (source.to_owned(), "/data".to_owned(), MountOptions::default());
        let mounts = vec![Mount { kind: MountKind::Bind, source, target, read_only, options }];
        ServiceSpec::new("db", ContainerSpec { mounts, ..ContainerSpec::new("db:1") })
    }

    #[test]
    fn sockets_and_system_directories_are_not_data() {
        for source in ["/srv/db", "/var/log/shop", "/devices", "/etc/letsencrypt"] {
            let counts = [false, true].map(|read_only| binding(source, read_only).data_mounts().count());
            assert_eq!(counts, [1, 0], "{source}");
        }
        for source in ["/var/run/docker.sock", "/srv/app.sock", "/run/mysqld", "/dev/dri", "/", "/var/log/"] {
            assert_eq!(binding(source, false).data_mounts().count(), 0, "{source}");
        }
    }

    #[test]
    fn a_mark_refers_to_the_path_in_the_container() {
        for (path, mounts, errors) in
            [("/data", 0, 0), ("/data/", 0, 0), ("/cache", 1, 0), ("/srv/db", 1, 1), ("data", 1, 1)]
        {
            let policy = DataPolicy { shared: [path.to_owned()].into(), ..DataPolicy::default() };
            let spec = ServiceSpec { data: Some(Box::new(policy)), ..binding("/srv/db", false) };
            assert_eq!((spec.data_mounts().count(), spec.violations().0.len()), (mounts, errors), "{path}");
        }
    }
}
