//! Measures the disk usage of volumes, without making a listing wait for a large one.
//!
//! Invariant: a small volume is measured on request. A large one has a thread, whose latest result is returned;
//! a listing waits only for the first.

use std::{
    collections::{BTreeMap, HashSet},
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::mpsc::{Receiver, SyncSender, sync_channel},
    thread,
    time::{Duration, Instant},
};

use parking_lot::{Condvar, Mutex};
use skein_storage_protocol::paths;

use crate::host::if_present;

/// The most entries that a listing reads in one volume.
const SMALL: usize = 2_000;
/// How long a listing waits for the first results of all volumes.
pub(super) const FIRST_WITHIN: Duration = Duration::from_secs(5);
/// A large volume is measured again after each listing, and otherwise after this multiple of the time that it takes.
const REFRESH: u32 = 500;
/// A thread rests for this multiple of the time that it has worked.
const REST: u32 = 20;
/// The unit of the block count in `stat`.
const BLOCK: u64 = 512;

/// A directory and its inode, which a restore replaces.
type Content = (PathBuf, u64);

/// The latest size of a large volume, and the channel that wakes its thread.
type Followed = (Option<u64>, SyncSender<()>);

static LARGE: Mutex<BTreeMap<Content, Followed>> = Mutex::new(BTreeMap::new());
static MEASURED: Condvar = Condvar::new();

/// `None` = it is unreadable, or its first measurement outlasts the deadline. Blocks.
pub(super) fn size(root: &Path, deadline: Instant) -> Option<u64> {
    if let Some(bytes) = measure(root, SMALL).ok()? {
        return Some(bytes);
    }
    // An open directory would keep a replicated volume from being unmounted. Its device reports the usage.
    if paths::split(&root.to_string_lossy()).is_some() {
        return None;
    }
    let (content, mut large) = (content(root)?, LARGE.lock());
    if let Some((_, wake)) = large.get(&content) {
        // If the channel is full, a measurement is already due.
        let _ = wake.try_send(());
    } else {
        let ((wake, woken), own) = (sync_channel(1), content.clone());
        thread::Builder::new().spawn(move || follow(&own, &woken)).ok()?;
        large.insert(content.clone(), (None, wake));
    }
    MEASURED.wait_while_until(&mut large, |all| matches!(all.get(&content), Some((None, _))), deadline);
    large.get(&content)?.0
}

fn content(root: &Path) -> Option<Content> {
    Some((root.to_owned(), root.symlink_metadata().ok()?.ino()))
}

fn follow(own: &Content, woken: &Receiver<()>) {
    while content(&own.0).as_ref() == Some(own) {
        let began = Instant::now();
        let Ok(bytes) = measure(&own.0, usize::MAX) else { break };
        LARGE.lock().entry(own.clone()).and_modify(|(latest, _)| *latest = bytes);
        MEASURED.notify_all();
        let took = began.elapsed();
        thread::sleep(took * REST);
        let _ = woken.recv_timeout((took * REFRESH).clamp(Duration::from_mins(1), Duration::from_hours(1)));
    }
    LARGE.lock().remove(own);
}

/// Counts a file with several names once. `None` = there are more entries than `most`.
fn measure(root: &Path, most: usize) -> io::Result<Option<u64>> {
    if let Some(file) = Some(root.symlink_metadata()?).filter(|found| !found.is_dir()) {
        return Ok(Some(file.blocks() * BLOCK));
    }
    let (mut total, mut count, mut linked, mut pending) = (0, 0, HashSet::new(), vec![root.to_owned()]);
    while let Some(directory) = pending.pop() {
        for entry in if_present(fs::read_dir(directory))?.into_iter().flatten() {
            count += 1;
            if count > most {
                return Ok(None);
            }
            let entry = entry?;
            let Some(found) = if_present(entry.metadata())? else { continue };
            pending.extend(found.is_dir().then(|| entry.path()));
            if found.is_dir() || found.nlink() < 2 || linked.insert((found.dev(), found.ino())) {
                total += found.blocks() * BLOCK;
            }
        }
    }
    Ok(Some(total))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_listing_has_the_size_of_a_large_volume_and_links_count_once() {
        let temporary = tempfile::tempdir().unwrap();
        let (root, file) = (temporary.path(), temporary.path().join("file"));
        fs::write(&file, "data").unwrap();
        let link = |number: usize| fs::hard_link(&file, root.join(number.to_string())).unwrap();
        (1..SMALL).for_each(link);
        let expected = Some(file.metadata().unwrap().blocks() * BLOCK);
        assert_eq!(size(root, Instant::now()), expected);
        link(SMALL);
        assert_eq!(size(root, Instant::now() + Duration::from_mins(1)), expected);
        fs::write(root.join("new"), "data").unwrap();
        assert!(size(root, Instant::now()).is_some());
    }
}
