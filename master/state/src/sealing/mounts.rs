//! Replaces the storage of a stack with the volumes of its sealed copy.
//!
//! Invariant: a copy writes only to plain volumes of its own. Of a node's paths, it reads those that no service of the
//! stack writes to.

use std::{path::Path, sync::Arc};

use skein_common::service::{Mount, MountKind, MountOptions, ServiceSpec, Storage, is_system_path};

use crate::{
    seal::Seal,
    state::volumes::{HostPath, anonymous_target, is_host_path_name},
};

/// The path on the node, unless a volume or a snapshot takes its place.
fn node_path(mount: &Mount) -> Option<&String> {
    let at_home = mount.only_at_home().filter(|_| !mount.storage().is_volume()).map(|home| &home.path);
    at_home.or_else(|| mount.storage().is_host_path().then_some(&mount.source))
}

/// Whether the mount leads to the node's processes or devices. Its time zone files do not.
pub(super) fn needs_host(mount: &Mount) -> bool {
    node_path(mount).is_some_and(|path| {
        let is_socket = [path, &mount.target].iter().any(|one| one.contains(".sock") && is_system_path(one));
        is_socket || (is_system_path(path) && Path::new(path).parent() != Some(Path::new("/etc")))
    })
}

/// Whether the nearest mount around this subpath already shows it at the same place.
fn is_implied(mount: &Mount, all: &[Mount]) -> bool {
    let mut above = Path::new(&mount.target).ancestors().skip(1);
    above.find_map(|path| all.iter().find(|one| Path::new(&one.target) == path)).is_some_and(|outer| {
        let inside = Path::new(&mount.options.subpath).strip_prefix(&outer.options.subpath);
        (&outer.source, outer.read_only) == (&mount.source, mount.read_only)
            && inside.is_ok_and(|path| Path::new(&outer.target).join(path) == Path::new(&mount.target))
    })
}

impl Seal {
    /// The copy's volume for a name in a backup of this service of the source. `None` = it is a host path inside
    /// another one, whose backup contains it.
    #[must_use]
    pub fn volume_for(&self, source_spec: &ServiceSpec, saved: &str) -> Option<String> {
        if is_host_path_name(source_spec.stack(), saved) && anonymous_target(saved).is_none() {
            let is_saved = |path: &String| HostPath::new(source_spec.stack(), path.as_ref()).name == saved;
            return self.paths.iter().find(|(path, _)| is_saved(path)).map(|(_, volume)| volume.clone());
        }
        Some(self.own_name(saved))
    }

    /// Adds the paths that these specs write to, and the home that they read from.
    pub(super) fn with_paths_of(mut self, specs: &[Arc<ServiceSpec>]) -> Self {
        let mut written = Vec::new();
        for spec in specs {
            for mount in &spec.container.mounts {
                if let Some(home) = mount.home_volume() {
                    let volume = self.own_name(&mount.source);
                    self.paths.entry(home.path.clone()).or_insert(volume);
                } else if matches!(mount.storage(), Storage::HostData) {
                    let is_saved = spec.accepts_backups()
                        && spec.saves_all_files()
                        && spec.protects(&mount.target)
                        && !spec.omits_from_backups(&mount.target);
                    written.push((!is_saved, Path::new(&mount.source)));
                }
            }
        }
        // Each outermost path with a backup gets a volume, even inside a path without one.
        written.sort_unstable();
        for (_, path) in written {
            if self.volume_around(path).is_none() {
                self.paths.insert(path.display().to_string(), self.path_volume(path));
            }
        }
        let home = specs.iter().find_map(|spec| {
            let mut mounts = spec.container.mounts.iter().map(|mount| self.own_mount(mount));
            spec.placement.home.as_ref().filter(|_| mounts.any(|mount| mount.storage().is_user_path()))
        });
        Self { node: self.node.clone().or_else(|| home.map(|home| home.node.clone())), ..self }
    }

    /// A restore would write a volume with the name of a [`HostPath`] to that path.
    fn path_volume(&self, path: &Path) -> String {
        format!("{}_path{}", self.stack, HostPath::new("", path).name.trim_start_matches("_host"))
    }

    /// The volume of the innermost written path that contains this one, and the rest of the path.
    pub(super) fn volume_around(&self, path: &Path) -> Option<(&String, String)> {
        let mut paths = self.paths.iter().rev();
        paths.find_map(|(outer, volume)| Some((volume, path.strip_prefix(outer).ok()?.display().to_string())))
    }

    /// A path also shows the volumes of the written paths inside it, as it shows their files on the node.
    pub(super) fn own_mounts(&self, mounts: &[Mount]) -> Vec<Mount> {
        let mut own: Vec<_> = mounts.iter().map(|mount| self.own_mount(mount)).collect();
        for (outer, source) in mounts.iter().filter_map(|mount| Some((mount, node_path(mount)?))) {
            for path in self.paths.keys() {
                let Ok(relative) = Path::new(path).strip_prefix(source) else { continue };
                let target = Path::new(&outer.target).join(relative);
                if own.iter().all(|mount| Path::new(&mount.target) != target) {
                    let target = target.display().to_string();
                    own.push(self.own_path(path, &Mount { target, ..outer.clone() }));
                }
            }
        }
        // A subpath requires Docker 26.
        own.iter().filter(|mount| !is_implied(mount, &own)).cloned().collect()
    }

    fn own_mount(&self, mount: &Mount) -> Mount {
        #[rustfmt::skip]
        let MountOptions {
            no_copy, subpath, files, home,
            // A copy has none of these, or only in a tmpfs.
            driver: _, driver_options: _, labels: _, propagation: _, create: _, size_bytes: _, mode: _, tmpfs_flags: _,
        } = mount.options.clone();
        let options = MountOptions { no_copy, subpath, files, ..MountOptions::default() };
        let plain = Mount { options, ..mount.clone() };
        match mount.storage() {
            Storage::Memory => mount.clone(),
            Storage::AnonymousVolume => plain,
            Storage::NamedVolume
            | Storage::DeviceVolume
            | Storage::NetworkVolume
            | Storage::WritableCopy
            | Storage::HomeData
            | Storage::Snapshot
            | Storage::ReadOnlyCopy
            | Storage::LooseFile => Mount { source: self.own_name(&mount.source), ..plain },
            Storage::HomeView => self.own_path(&home.unwrap_or_default().path, mount),
            Storage::HostData | Storage::HostView => self.own_path(&mount.source, mount),
            Storage::SystemPath | Storage::Unprotected => Mount { read_only: true, ..plain },
        }
    }

    fn own_path(&self, path: &str, mount: &Mount) -> Mount {
        let (source, subpath) = match self.volume_around(path.as_ref()) {
            Some((volume, subpath)) => (volume.clone(), subpath),
            None if mount.read_only => {
                let (source, options) = (path.to_owned(), MountOptions::default());
                return Mount { kind: MountKind::Bind, source, options, ..mount.clone() };
            }
            None => (self.path_volume(path.as_ref()), String::new()),
        };
        // The path may be a single file, which agents mount only from a volume with project files.
        let files = subpath.is_empty().then(String::new);
        let options = MountOptions { subpath, files, ..MountOptions::default() };
        Mount { kind: MountKind::Volume, source, options, ..mount.clone() }
    }
}
