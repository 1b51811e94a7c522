//! What a project's files declare about its home, and how its specs get one.
//!
//! See `plan` for which paths are mounted in place. The CLI collects its facts, because only it sees the checkout.

pub mod plan;

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use skein_common::{
    placement::ProjectHome,
    service::{HomePath, Mount},
};

use super::{Stack, project_paths::EXPORTED};

/// It covers all services, so that a path is treated alike whichever of them a command selects.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HomeDeclarations {
    /// The directory of the project.
    pub directory: PathBuf,
    /// The project's paths and the host paths in which services keep data.
    pub writable: BTreeSet<PathBuf>,
    /// The names of the paths that a service with `send_files: true` mounts.
    pub sent: BTreeSet<String>,
    /// The user has reached the project through a symbolic link, such as `current`. The reader does not set this.
    pub is_behind_link: bool,
    /// The names of the deployed paths that are single files at this home. The reader does not set this.
    pub single_files: Vec<String>,
}

impl Stack {
    pub(super) fn declarations(&self, directory: &Path) -> HomeDeclarations {
        let mut found = HomeDeclarations { directory: directory.to_owned(), ..HomeDeclarations::default() };
        for service in &self.services {
            for mount in service.spec.data_mounts().filter(|mount| !mount.read_only) {
                let own =
                    self.paths.iter().find(|path| path.name == mount.source).map(|path| path.local.clone());
                found.writable.extend(
                    own.or_else(|| mount.storage().is_host_path().then(|| mount.source.clone().into())),
                );
            }
            let written = self.document.get("services").and_then(|all| all.get(&service.key)?.get("x-skein"));
            if written.is_some_and(|keys| keys.flag("send_files") == Some(true)) {
                found.sent.extend(service.spec.container.mounts.iter().map(|mount| mount.source.clone()));
            }
        }
        found
    }

    /// Whether it was read from a file that a cluster has stored.
    pub fn is_export(&self) -> bool {
        self.document.get(EXPORTED).is_some()
    }

    pub fn set_home(&mut self, home: &ProjectHome) {
        for service in &mut self.services {
            service.spec.placement.home = Some(Box::new(home.clone()));
        }
    }

    /// Mounts the path with this name in place. One that travels has yet to be sent.
    pub fn set_home_path(&mut self, name: &str, home: &HomePath) {
        self.mounts_of(name).for_each(|mount| mount.options.home = Some(Box::new(home.clone())));
        if !home.travels {
            self.set_files(name, "");
        }
    }

    /// `None` = the path with this name is copied.
    pub fn home_path(&self, name: &str) -> Option<&HomePath> {
        let mut mounts = self.services.iter().flat_map(|service| &service.spec.container.mounts);
        mounts.find(|mount| mount.source == name)?.options.home.as_deref()
    }

    /// The mounts of the path with this name.
    pub fn mounts_of(&mut self, name: &str) -> impl Iterator<Item = &mut Mount> {
        let mounts = self.services.iter_mut().flat_map(|service| &mut service.spec.container.mounts);
        mounts.filter(move |mount| mount.source == name && mount.options.files.is_some())
    }
}
