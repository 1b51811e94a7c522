//! Counts how often each promise was checked, and how often an excuse applied.
//!
//! A promise that is never checked, or nearly always excused, finds no faults.

use std::{cell::RefCell, collections::BTreeMap, fmt};

use crate::promise::Promise;

/// Why a finding does not break its promise. Each applies to one service or machine, and only for a period.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Excuse {
    /// The user has stopped, removed, scaled down, backed up or restored the service, or drained the node.
    Requested,
    /// The user has requested a reboot or replacement of the machine, and the service may not run twice.
    Maintenance,
    /// The container is outdated, and its service does not declare `start-first`.
    StopFirstUpdate,
    /// The container has not served, and is outdated or was started next to one that serves.
    NeverServed,
    /// The node would run out of memory, and kill this container.
    OutOfMemory,
    /// The instance was created while the service could run as several containers.
    Replicated,
    /// The version has a bad image or a failing migration.
    Defect,
    /// A container of this version has failed or met an engine error, and has not been working again for a minute.
    ContainerFailed,
    /// No node that may take an instance of the service has room for it.
    NoRoom,
    /// The instance would repeat work that must run once, or be the second writer of a share, while a node is down.
    RunsOnce,
    /// The machine has an outage, or has just recovered from one.
    NodeOutage,
    /// The replica runs on a machine that a pool has added since the forecast.
    AddedMachine,
    /// The container has just started.
    NewContainer,
    /// The disk with the data no longer exists.
    DiskDestroyed,
    /// The machine has returned to a snapshot from before the data was written, or in which the container existed.
    DiskReverted,
    /// The machine has returned to a snapshot that is too recent to be noticed.
    RecentSnapshot,
    /// The user has deployed the directory with `--accept-storage-change`.
    AcceptedChange,

    /// The standby has taken over the replicated volume that the container uses.
    FormerPrimary,
    /// The machine has data or a master.
    PreciousMachine,
    /// The provider has omitted the machine from its list, so the cluster may have lost its record of it.
    Unlisted,
    /// So many machines are silent that the leader cannot tell them from a partition.
    MassOutage,
    /// The containers on the node really use nearly all of its memory.
    Overload,
    /// Another replica of the service runs on the same node.
    SharedNode,
    /// The user has requested or enabled rebalancing, and a run is in progress.
    Rebalancing,
    /// A pool drains one of its machines.
    PoolDrain,
    /// The replica replaces one that was lost with its node.
    LostReplica,
    /// The instance is outdated, or the other one in its slot takes over.
    Replaced,
    /// A pending instance of a higher priority fits only without this one.
    Preempted,
    /// The masters have no majority, or cannot reach the provider.
    MastersOut,
    /// The rollout, migration or restore waits for the user, after a failure that `FailuresHaveCauses` has judged.
    GivenUp,
    /// The service waits for a dependency, a migration or the receiver of its traffic, which is judged on its own.
    Dependency,
    /// An engine refuses to stop or remove the container for which the replica, rollout or removal waits.
    BrokenEngine,
    /// An engine has not responded to a call for this instance, and a late start cannot create a second writer.
    StalledStart,
    /// Three machines have been lost within an hour, so the pool takes it for a common cause.
    RepairLimit,
}

/// The counts of one run, or of many.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Coverage(RefCell<BTreeMap<Promise, Counts>>);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Counts {
    checked: u64,
    excused: BTreeMap<Excuse, u64>,
}

impl Coverage {
    /// Counts a situation in which the promise could be broken.
    pub(crate) fn check(&self, promise: Promise) {
        self.0.borrow_mut().entry(promise).or_default().checked += 1;
    }

    /// Counts the excuse for a finding, and returns whether there is one.
    pub(crate) fn excuses(&self, promise: Promise, excuse: Option<Excuse>) -> bool {
        let Some(excuse) = excuse else { return false };
        *self.0.borrow_mut().entry(promise).or_default().excused.entry(excuse).or_default() += 1;
        true
    }

    pub(crate) fn add(&mut self, other: Self) {
        for (promise, counts) in other.0.into_inner() {
            let total = self.0.get_mut().entry(promise).or_default();
            total.checked += counts.checked;
            for (excuse, count) in counts.excused {
                *total.excused.entry(excuse).or_default() += count;
            }
        }
    }

    /// Whether a promise of this name was checked, or an excuse of this name has applied.
    pub(crate) fn mentions(&self, name: &str) -> bool {
        self.0.borrow().iter().any(|(promise, counts)| {
            format!("{promise:?}") == name
                || counts.excused.keys().any(|excuse| format!("{excuse:?}") == name)
        })
    }

    #[must_use]
    pub fn checked(&self, promise: Promise) -> u64 {
        self.0.borrow().get(&promise).map_or(0, |counts| counts.checked)
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:<28}{:>10}{:>10}", "PROMISE", "CHECKED", "EXCUSED")?;
        for promise in <Promise as clap::ValueEnum>::value_variants() {
            let Counts { checked, excused } = self.0.borrow().get(promise).cloned().unwrap_or_default();
            let (name, total) = (format!("{promise:?}"), excused.values().sum::<u64>());
            write!(f, "{name:<28}{checked:>10}{total:>10}")?;
            excused.iter().try_for_each(|(excuse, count)| write!(f, "  {excuse:?} {count}"))?;
            writeln!(f)?;
        }
        Ok(())
    }
}
