//! Decides whether a container outside the cluster can write to the storage of a service.

use skein_common::service::{Mount, is_system_path, sources_overlap};

/// A container outside the cluster that is running, or that the engine starts at its next boot.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ForeignContainer {
    pub name: String,
    /// Its project and service, if Docker Compose has created it.
    pub project: String,
    pub service: String,
    pub writable: Vec<ForeignMount>,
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
        self.writable.iter().any(|mount| {
            sources_overlap(&mount.volume, source)
                || (!is_system_path(&mount.path) && sources_overlap(&mount.path, source))
        })
    }

    /// Whether it writes to the local path that a project mounts at `target`, of which the cluster has or gets a copy.
    #[must_use]
    pub fn writes_to_project_path(&self, project: &str, target: &str) -> bool {
        let is_original =
            |mount: &ForeignMount| mount.volume.is_empty() && mount.target == target.trim_end_matches('/');
        !project.is_empty() && self.project == project && self.writable.iter().any(is_original)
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
