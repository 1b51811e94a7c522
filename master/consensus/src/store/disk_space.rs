//! Monitors free space in the data directory, and reserves space for when the disk fills up.
//!
//! A master exits when it cannot write, and after that nothing can be deleted. While free space is low, a file
//! therefore holds a reserve. When the remaining space runs out, the file is deleted and only commands that add no new
//! work are accepted: users can delete objects, agents can report, and the log can be compacted.
//!
//! Invariant: the reserve file does not exist on a disk with enough free space.
//!
//! See `skein-master-state` for which commands add new work.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::{MembershipChange, Store};

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Disks can fill up again and again, for example while a large image is pulled, and each transfer reconnects all agents.
const BETWEEN_TRANSFERS: Duration = Duration::from_mins(10);
/// A new leader waits this long before a transfer. Its predecessor may be shutting down, and still counts as reachable.
const AFTER_ELECTION: Duration = Duration::from_secs(10);
/// Name of the reserve file.
const FILE: &str = "reserve";
/// Two segments of the log and a small snapshot.
const RESERVE: u64 = 64 << 20;
/// New work is rejected when less than this is free, not counting the reserve.
const LOWEST: u64 = 32 << 20;
/// New work is accepted again when this much is free, not counting the reserve.
const ENOUGH: u64 = 64 << 20;
/// Above this no reserve is needed.
const PLENTY: u64 = 1 << 30;

/// How much space there is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum DiskSpaceLevel {
    #[default]
    Plenty,
    /// The reserve file is allocated.
    Scarce,
    /// The reserve has been released for use.
    Full,
}

impl DiskSpaceLevel {
    /// `free` excludes the reserve while it is allocated, and includes it once it has been released.
    const fn next(self, free: u64) -> Self {
        let room = if matches!(self, Self::Scarce) { free.saturating_add(RESERVE) } else { free };
        let least = if matches!(self, Self::Full) { ENOUGH } else { LOWEST };
        if room >= PLENTY {
            Self::Plenty
        } else if room >= RESERVE + least {
            Self::Scarce
        } else {
            Self::Full
        }
    }
}

/// The disk space of one data directory.
#[derive(Debug)]
pub(crate) struct DiskSpace {
    folder: PathBuf,
    space: Mutex<DiskSpaceLevel>,
}

impl DiskSpace {
    /// Deletes any reserve file left by an earlier run, so that this run has enough space to start.
    pub(crate) fn new(folder: &Path) -> Self {
        let _ = remove(&folder.join(FILE));
        Self { folder: folder.to_owned(), space: Mutex::default() }
    }

    /// Whether new work must be rejected.
    pub(crate) fn is_full(&self) -> bool {
        *self.space.lock() == DiskSpaceLevel::Full
    }

    fn check(&self) -> io::Result<()> {
        let found = statvfs(&self.folder)?;
        let free = found.f_bavail.saturating_mul(found.f_frsize);
        let before = *self.space.lock();
        let now = before.next(free);
        if now == before {
            return Ok(());
        }
        let (folder, file) = (self.folder.display(), self.folder.join(FILE));
        if now == DiskSpaceLevel::Scarce {
            allocate(&file)?;
        } else {
            remove(&file)?;
        }
        *self.space.lock() = now;
        match (before, now) {
            (_, DiskSpaceLevel::Full) => tracing::error!(
                %folder,
                free_bytes = free,
                "the disk is full: new work is rejected until space is freed; deletions are still accepted"
            ),
            (DiskSpaceLevel::Full, _) => {
                tracing::info!(%folder, free_bytes = free, "space was freed: accepting new work again");
            }
            _ => {}
        }
        Ok(())
    }
}

/// Decides when a leader with a full disk transfers leadership: when the disk fills up, or when it is elected. It tries
/// only once, because the other masters' disks may also be full.
#[derive(Debug, Default)]
struct LeadershipTransfers {
    leads_since: Option<Instant>,
    was_full_leader: bool,
    last: Option<Instant>,
}

impl LeadershipTransfers {
    fn is_due(&mut self, is_leader: bool, is_full: bool, now: Instant) -> bool {
        self.leads_since = is_leader.then_some(self.leads_since.unwrap_or(now));
        let is_full_leader = is_full && self.leads_since.is_some_and(|since| now >= since + AFTER_ELECTION);
        let was_full_leader = std::mem::replace(&mut self.was_full_leader, is_full_leader);
        let is_due = is_full_leader
            && !was_full_leader
            && self.last.is_none_or(|last| now >= last + BETWEEN_TRANSFERS);
        if is_due {
            self.last = Some(now);
        }
        is_due
    }
}

impl Store {
    /// Checks the disk until the store is closed.
    pub(super) async fn watch_disk(self) {
        let (disk, stop) = (&self.0.disk, &self.0.stop);
        let mut ticks = interval(CHECK_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut transfers = LeadershipTransfers::default();
        while stop.run_until_cancelled(ticks.tick()).await.is_some() {
            // A few system calls; the reserve is allocated without writing it.
            if let Err(error) = disk.check() {
                let error = &error as &dyn std::error::Error;
                tracing::debug!(folder = %disk.folder.display(), error, "cannot determine free disk space");
            }
            let is_leader = self.0.leadership.borrow().is_self;
            if transfers.is_due(is_leader, disk.is_full(), Instant::now()) {
                let _ = stop.run_until_cancelled(self.0.change_here(MembershipChange::Lead(None))).await;
            }
        }
    }
}

fn allocate(file: &Path) -> io::Result<()> {
    let allocated =
        File::create(file).and_then(|out| Ok(fallocate(&out, FallocateFlags::empty(), 0, RESERVE)?));
    if allocated.is_err() {
        // The file may be partially allocated.
        remove(file)?;
    }
    allocated
}

fn remove(file: &Path) -> io::Result<()> {
    match fs::remove_file(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_reserve_exists_only_while_space_is_scarce() {
        for (before, free_mib, after) in [
            (DiskSpaceLevel::Plenty, 2000, DiskSpaceLevel::Plenty),
            (DiskSpaceLevel::Plenty, 500, DiskSpaceLevel::Scarce),
            (DiskSpaceLevel::Plenty, 95, DiskSpaceLevel::Full),
            // The reserve of 64 MiB is not free.
            (DiskSpaceLevel::Scarce, 961, DiskSpaceLevel::Plenty),
            (DiskSpaceLevel::Scarce, 32, DiskSpaceLevel::Scarce),
            (DiskSpaceLevel::Scarce, 31, DiskSpaceLevel::Full),
            // Releasing the reserve is not enough to accept new work again.
            (DiskSpaceLevel::Full, 95, DiskSpaceLevel::Full),
            (DiskSpaceLevel::Full, 127, DiskSpaceLevel::Full),
            (DiskSpaceLevel::Full, 128, DiskSpaceLevel::Scarce),
            (DiskSpaceLevel::Full, 2000, DiskSpaceLevel::Plenty),
        ] {
            assert_eq!(before.next(free_mib * MIB), after, "{before:?} {free_mib}");
        }
    }

    #[test]
    fn reserve_file_is_allocated_and_removed() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join(FILE);
        allocate(&file).unwrap();
        assert_eq!(fs::metadata(&file).unwrap().len(), RESERVE);
        remove(&file).unwrap();
        remove(&file).unwrap();
        assert!(!file.exists());
    }

    #[test]
    fn a_full_master_transfers_leadership_once_after_its_election() {
        let (mut transfers, start) = (LeadershipTransfers::default(), Instant::now());
        for (minute, is_leader, expected) in [
            // The previous leader may still be shutting down.
            (0, true, false),
            (1, true, true),
            (2, false, false),
            // The others are also full, and have returned the leadership.
            (3, true, false),
            (4, true, false),
            (30, true, false),
            (31, false, false),
            (32, true, false),
            (33, true, true),
        ] {
            assert_eq!(
                transfers.is_due(is_leader, true, start + Duration::from_mins(minute)),
                expected,
                "{minute}"
            );
        }
    }
}
