//! The home of a Compose project: the directory on a node whose paths containers mount in place.
//!
//! Invariant: a mount keeps its name and kind at home, so placement, backups and ownership treat it like a copy.
//!
//! See `docs/design/projects.md` for the rationale.

use std::{fmt, path::Path};

use super::{HomePath, Mount, ServiceSpec};
use crate::{Violations, placement::ProjectHome};

const MAX_TEXT_BYTES: usize = 4_096;

/// What keeps a service at its project's home.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HomeTie<'a> {
    Writable(&'a HomePath),
    /// A read-only path that overlaps a writable one, or that could not be sent.
    NoSnapshot(&'a HomePath),
    HostPath(&'a Mount),
    /// The node's network, gateway, devices or Docker socket.
    Host(&'static str),
}

impl HomePath {
    /// Whether a mount of this path also shows the other one at the other target.
    fn shows(&self, target: &str, inner: &Self, inner_target: &str) -> bool {
        let relative = Path::new(&inner.path).strip_prefix(&self.path);
        relative.is_ok_and(|relative| Path::new(target).join(relative) == Path::new(inner_target))
    }
}

impl Mount {
    /// Its path, if only the home has it.
    #[must_use]
    pub fn only_at_home(&self) -> Option<&HomePath> {
        self.options.home.as_deref().filter(|home| !home.travels)
    }

    /// Its path at home, if that takes the place of a volume.
    #[must_use]
    pub fn home_volume(&self) -> Option<&HomePath> {
        self.only_at_home().filter(|_| self.storage().is_volume())
    }

    /// Makes a mount from another checkout use the home of the `known` mount of that path, unless it brings another
    /// snapshot. Returns whether it does. A read-only path never becomes writable.
    pub fn inherit_home(&mut self, known: &Self) -> bool {
        let inherits = match known.options.home.as_deref() {
            Some(HomePath { travels: false, .. }) => self.read_only || known.storage().is_volume(),
            Some(_) => {
                (self.kind, &self.options.files) == (known.kind, &known.options.files)
                    && (self.read_only || !known.read_only)
            }
            None => false,
        };
        if inherits {
            (self.kind, self.options) = (known.kind, known.options.clone());
        }
        inherits
    }

    /// Whether the nearest mount around this one already shows the same files at home.
    #[must_use]
    pub fn is_implied_by(&self, mounts: &[Self]) -> bool {
        let mut above = Path::new(&self.target).ancestors().skip(1);
        let outer = above.find_map(|path| mounts.iter().find(|one| Path::new(&one.target) == path));
        outer.filter(|outer| outer.read_only == self.read_only).is_some_and(|outer| {
            let homes = outer.options.home.as_ref().zip(self.options.home.as_ref());
            homes.is_some_and(|(around, own)| around.shows(&outer.target, own, &self.target))
        })
    }
}

impl ServiceSpec {
    /// `None` = the service may run on any node, or its project has no home.
    #[must_use]
    pub fn home_tie(&self) -> Option<HomeTie<'_>> {
        self.placement.home.as_ref()?;
        let mounts = || self.container.mounts.iter();
        // Users see only the first tie. Project paths come first, because a placement rule does not lift those.
        (mounts().filter(|mount| !mount.read_only).find_map(Mount::home_volume).map(HomeTie::Writable))
            .or_else(|| mounts().find_map(Mount::only_at_home).map(HomeTie::NoSnapshot))
            .or_else(|| self.host_tie())
    }

    /// The file was written for one machine, so "the host" is the home, unless the user says where the service runs.
    fn host_tie(&self) -> Option<HomeTie<'_>> {
        let container = &self.container;
        // This includes system paths: they hold no data, but a service may exist to watch this machine.
        // High availability gives that up for those that it only reads. A socket still leads to a process of the home.
        let is_on_host = |one: &&Mount| {
            let storage = self.storage_of(one);
            let may_leave = self.is_highly_available() && one.read_only && !one.is_socket();
            if may_leave { storage.is_user_path() } else { storage.is_host_path() }
        };
        if self.mode.is_per_node() || self.placement.selects_nodes() {
            None
        } else if self.networking.host {
            Some(HomeTie::Host("network"))
        } else if container.extra_hosts.iter().any(|host| host.ends_with(":host-gateway")) {
            Some(HomeTie::Host("gateway"))
        } else if self.host_devices().next().is_some() {
            Some(HomeTie::Host("devices"))
        } else if self.docker_socket_mount().is_some_and(|at| self.protects(&container.mounts[at].target)) {
            Some(HomeTie::Host("Docker socket"))
        } else {
            container.mounts.iter().find(is_on_host).map(HomeTie::HostPath)
        }
    }

    /// Whether an instance mounts a snapshot in place of a path of its project's home.
    #[must_use]
    pub fn uses_snapshot(&self, is_at_home: bool) -> bool {
        let is_snapshot = |mount: &Mount| match &mount.options.home {
            Some(home) => home.travels && !is_at_home,
            None => mount.storage().is_plain_files(),
        };
        self.placement.home.is_some() && self.container.mounts.iter().any(is_snapshot)
    }
}

/// As a Compose file writes it.
impl fmt::Display for HomePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match Path::new(&self.path).strip_prefix(&self.project.directory) {
            Ok(inside) => write!(f, "./{}", inside.display()),
            Err(_) => f.write_str(&self.path),
        }
    }
}

/// The reason and the remedy.
impl fmt::Display for HomeTie<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Writable(path) => write!(
                f,
                "it can write to {path}; to let it run on other nodes, add :ro, or give up its data with x-skein.data.disposable"
            ),
            Self::NoSnapshot(path) => write!(
                f,
                "{path} overlaps a writable path or could not be sent; to let it run on other nodes, mount a separate, \
                 readable path"
            ),
            Self::HostPath(Mount { source, target, .. }) => write!(
                f,
                "it mounts the host path {source}; if every node has that, list {target} in x-skein.data.shared"
            ),
            Self::Host(part) => {
                write!(f, "it uses the host's {part}; to let it run on other nodes, add a placement rule")
            }
        }
    }
}

pub(super) fn check(spec: &ServiceSpec, found: &mut Violations) {
    let is_path = |path: &str| {
        path.starts_with('/') && path.len() <= MAX_TEXT_BYTES && path.split('/').all(|part| part != "..")
    };
    let is_valid = |home: &ProjectHome| {
        home.stack == spec.stack()
            && home.id().is_some()
            && home.node.len() <= MAX_TEXT_BYTES
            && is_path(&home.directory)
    };
    let project = spec.placement.home.as_deref();
    if project.is_some_and(|home| !is_valid(home)) {
        found.add("spec.placement.home", "must have the service's stack, a node's ID and an absolute path");
    }
    for (position, options) in spec.container.mounts.iter().map(|mount| &mount.options).enumerate() {
        let Some(home) = &options.home else { continue };
        let is_complete = options.files.is_some() && project.is_some() && is_valid(&home.project);
        if !(is_complete && is_path(&home.path) && home.tracked.len() <= MAX_TEXT_BYTES) {
            found.add(
                format!("spec.container.mounts[{position}].options.home"),
                "requires options.files, spec.placement.home, a valid project and an absolute path",
            );
        }
    }
}
