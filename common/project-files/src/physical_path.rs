//! Resolves the symbolic links in a path that may be missing or unreadable.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Component, Path, PathBuf},
};

/// The kernel's limit for one lookup.
const MAX_LINKS: usize = 40;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PhysicalPath {
    pub path: PathBuf,
    /// The links that were followed. Whoever can replace one chooses the result.
    pub links: Vec<PathBuf>,
}

impl PhysicalPath {
    /// The parts of this absolute path that cannot be examined stay as they are.
    #[must_use]
    pub fn of(path: &Path) -> Self {
        let mut resolved = Self::default();
        resolved.follow(path);
        resolved
    }

    fn follow(&mut self, path: &Path) {
        for part in path.components().filter(|part| *part != Component::CurDir) {
            if part == Component::ParentDir {
                self.path.pop();
                continue;
            }
            self.path.push(part);
            if let Some(target) = fs::read_link(&self.path).ok().filter(|_| self.links.len() < MAX_LINKS) {
                self.links.push(self.path.clone());
                self.path.pop();
                self.follow(&target);
            }
        }
    }
}

/// `DEVICE:INODE`, which is the same for all processes of one kernel.
#[must_use]
pub fn file_identity(path: &Path) -> Option<String> {
    path.metadata().ok().map(|found| format!("{}:{}", found.dev(), found.ino()))
}

/// Unlike `Path::join`, this adds no trailing slash for an empty path.
pub(crate) fn join(base: &Path, relative: &Path) -> PathBuf {
    base.components().chain(relative.components()).collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn every_link_on_the_way_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().canonicalize().unwrap().join(name);
        fs::create_dir(path("data")).unwrap();
        for (link, target) in [("a", "./data/b"), ("data/b", "../missing"), ("cycle", "cycle")] {
            symlink(target, path(link)).unwrap();
        }
        let expected = PhysicalPath { path: path("missing/c"), links: vec![path("a"), path("data/b")] };
        assert_eq!(PhysicalPath::of(&path("a/c")), expected);
        assert_eq!(PhysicalPath::of(&path("cycle")).links.len(), MAX_LINKS);
    }
}
