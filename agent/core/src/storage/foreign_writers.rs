//! Decides whether a container outside the cluster can write to the storage of a service.

use skein_common::service::{Mount, is_system_path, sources_overlap};

/// The length of the name that the engine gives an anonymous volume.
const ANONYMOUS_NAME_BYTES: usize = 64;

/// A container outside the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ForeignContainer {
    pub name: String,
    /// Its project and service, if Docker Compose has created it.
    pub project: String,
    pub service: String,
    pub writable: Vec<ForeignMount>,
    /// It is not running, and the engine does not start it at its next boot. It writes nothing, but shows where data is.
    pub is_stopped: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ForeignMount {
    /// Empty for a bind mount.
    pub volume: String,
    /// The path on the node.
    pub path: String,
    pub target: String,
}

impl ForeignContainer {
    /// `source` is the name of a volume or a path on the node. Monitoring tools that mount the whole machine do not count.
    #[must_use]
    pub fn writes_to(&self, source: &str) -> bool {
        !self.is_stopped
            && self.writable.iter().any(|mount| {
                sources_overlap(&mount.volume, source)
                    || (!is_system_path(&mount.path) && sources_overlap(&mount.path, source))
            })
    }

    /// Whether it writes to the local path that a project mounts at `target`, of which the cluster has or gets a copy.
    #[must_use]
    pub fn writes_to_project_path(&self, project: &str, target: &str) -> bool {
        !self.is_stopped && self.original_at(project, target).is_some_and(|mount| mount.volume.is_empty())
    }

    /// The host path or anonymous volume that it mounts at `target`, if it belongs to the project. Unlike a named volume,
    /// the cluster cannot find those by name.
    #[must_use]
    pub fn original_at(&self, project: &str, target: &str) -> Option<&ForeignMount> {
        let is_unnamed = |name: &str| {
            name.is_empty()
                || (name.len() == ANONYMOUS_NAME_BYTES && name.bytes().all(|byte| byte.is_ascii_hexdigit()))
        };
        let mount = self.writable.iter().find(|mount| mount.target == target.trim_end_matches('/'))?;
        (!project.is_empty() && self.project == project && is_unnamed(&mount.volume)).then_some(mount)
    }

    pub fn anonymous_volumes(&self) -> impl Iterator<Item = &ForeignMount> {
        let volumes = self.writable.iter().filter(|mount| !mount.volume.is_empty());
        volumes.filter(|mount| self.original_at(&self.project, &mount.target).is_some())
    }

    /// Whether Docker Compose runs the same service here, on one of its `exclusive` sources or on the local path that
    /// one was copied from.
    #[must_use]
    pub fn is_twin(&self, service_name: &str, exclusive: &[String], mounts: &[Mount]) -> bool {
        let mut copies =
            mounts.iter().filter(|mount| mount.options.files.is_some() && exclusive.contains(&mount.source));
        service_name == format!("{}_{}", self.project, self.service)
            && (exclusive.iter().any(|source| self.writes_to(source))
                || copies.any(|mount| self.writes_to_project_path(&self.project, &mount.target)))
    }
}

#[cfg(test)]
mod tests {
    use skein_common::service::{MountKind, MountOptions};

    use super::*;

    fn writer(volume: &str, path: &str) -> ForeignContainer {
        let mount =
            ForeignMount { volume: volume.to_owned(), path: path.to_owned(), target: "/db".to_owned() };
        ForeignContainer { project: "shop".to_owned(), writable: vec![mount], ..Default::default() }
    }

    #[test]
    fn a_writer_has_the_same_volume_or_an_overlapping_path() {
        for (volume, path, source, writes) in [
            ("data", "/volumes/data", "data", true),
            ("data", "/volumes/data", "data2", false),
            ("data", "/volumes/data", "/volumes/data", true),
            ("", "/srv", "/srv/db", true),
            ("", "/srv/db/wal", "/srv/db", true),
            ("", "/srv/db2", "/srv/db", false),
            ("", "/", "/srv/db", false),
            ("", "", "/srv/db", false),
        ] {
            assert_eq!(writer(volume, path).writes_to(source), writes, "{volume} {path} {source}");
        }
    }

    #[test]
    fn a_project_path_is_identified_by_its_project_and_target() {
        let found = [("shop", "/db/"), ("blog", "/db"), ("shop", "/files")]
            .map(|(project, target)| writer("", "/srv/shop/data").writes_to_project_path(project, target));
        assert_eq!(found, [true, false, false]);
    }

    #[test]
    fn a_stopped_container_shows_its_data_but_writes_nothing() {
        for (volume, is_original) in
            [(String::new(), true), ("a1".repeat(32), true), ("data".to_owned(), false)]
        {
            let stopped = ForeignContainer { is_stopped: true, ..writer(&volume, "/srv/db") };
            assert_eq!(stopped.original_at("shop", "/db").is_some(), is_original);
            assert!(!stopped.writes_to("/srv/db") && !stopped.writes_to_project_path("shop", "/db"));
        }
    }

    #[test]
    fn the_original_of_a_project_directory_is_a_twin() {
        let original = ForeignContainer { service: "db".to_owned(), ..writer("", "/srv/shop/data") };
        let exclusive = ["shop_project.data".to_owned()];
        let mounts = [Mount {
            kind: MountKind::Volume,
            source: exclusive[0].clone(),
            target: "/db".to_owned(),
            read_only: false,
            options: MountOptions { files: Some(String::new()), ..MountOptions::default() },
        }];
        assert!(original.is_twin("shop_db", &exclusive, &mounts));
        assert!(!original.is_twin("shop_web", &exclusive, &mounts));
        assert!(!original.is_twin("shop_db", &[], &mounts));
    }
}
