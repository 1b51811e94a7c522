//! Decides whether the disk or share that held a path is still mounted.
//!
//! Invariant: the content of a path is no evidence, because anything can write to the directory below a missing disk.
//!
//! See `disk_guard` in `agent/src/worker` for the records.

use std::path::Path;

/// The mount point of a path that has no record.
pub const ROOT: &str = "/";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MountVerdict {
    Unchanged,
    /// The path is now on a disk that is mounted here. A container may use it once that is recorded.
    Record(String),
    /// The recorded disk is not mounted.
    Missing,
}

/// `mounts` has the format of fstab(5), and `recorded` is the mount point that held `path` before.
#[must_use]
pub fn judge(mounts: &str, path: &Path, recorded: &str) -> MountVerdict {
    match mount_point(mounts, path).filter(|current| current != recorded) {
        None => MountVerdict::Unchanged,
        Some(current) if Path::new(recorded).starts_with(&current) => MountVerdict::Missing,
        Some(current) => MountVerdict::Record(current),
    }
}

/// Returns where the disk or share that holds `path` is mounted, or `None` if an access would mount it. A tmpfs is
/// ignored, because a boot empties it.
fn mount_point(mounts: &str, path: &Path) -> Option<String> {
    let above = Vec::from_iter(mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ');
        let (device, point, kind) = (fields.next()?, fields.next()?.replace("\\040", " "), fields.next()?);
        (kind != "tmpfs" && path.starts_with(&point)).then_some((device, point, kind))
    }));
    let Some((disk, _, kind)) = above.iter().max_by_key(|(_, point, _)| point.len()) else {
        return Some(ROOT.to_owned());
    };
    // Docker and the agent's sandbox bind directories within a disk, and these mounts come and go.
    let points = above.iter().filter(|(device, ..)| device == disk).map(|(_, point, _)| point);
    points.min_by_key(|point| point.len()).filter(|_| *kind != "autofs").cloned()
}

#[cfg(test)]
mod tests {
    use super::{MountVerdict::*, *};

    #[test]
    fn only_a_disk_that_has_disappeared_is_missing() {
        let (disk, auto) = ("/dev/vdb /mnt ext4\n", "systemd-1 /mnt autofs\n");
        let record = |point: &str| Record(point.to_owned());
        for (others, recorded, expected) in [
            (String::new(), ROOT, Unchanged),
            (String::new(), "/mnt", Missing),
            (disk.to_owned(), ROOT, record("/mnt")),
            (disk.to_owned(), "/mnt", Unchanged),
            (disk.to_owned(), "/mnt/my db", Missing),
            (format!("{disk}nas:/db /mnt/my\\040db nfs"), "/mnt", record("/mnt/my db")),
            ("none /mnt tmpfs".to_owned(), ROOT, Unchanged),
            ("/dev/vda /mnt ext4".to_owned(), ROOT, Unchanged),
            (format!("{disk}/dev/vdb /mnt/my\\040db ext4"), "/mnt", Unchanged),
            (format!("{auto}{disk}"), ROOT, record("/mnt")),
            (auto.to_owned(), "/mnt", Unchanged),
        ] {
            let mounts = format!("/dev/vda / ext4 rw 0 0\n{others}");
            assert_eq!(
                judge(&mounts, Path::new("/mnt/my db/rows"), recorded),
                expected,
                "{others} {recorded}"
            );
        }
    }
}
