//! Checks the promises about data. Each container that receives traffic looks for the row that its predecessor wrote,
//! and then writes its own.
//!
//! Invariant: the ledger knows data only from the simulated disks, never from the masters' records.

use std::collections::{BTreeMap, BTreeSet};

use skein_common::{
    ServiceId,
    instance::{Instance, assignment::Assignment},
};
use skein_master_state::workloads::lifecycle::StackAction;

use crate::{
    cluster::{
        SimCluster,
        engine::{Directory, DirectoryKind, Rows},
    },
    coverage::Excuse,
    promise::Promise,
};

#[derive(Debug, Default)]
pub struct DataLedger {
    /// The latest row of each data set, by the set's name and the replica's number.
    latest: BTreeMap<(String, u32), WrittenRow>,
    /// The containers that have written.
    writers: BTreeSet<String>,
    /// The node on which each service has last written to each directory.
    used: BTreeMap<(String, String), usize>,

    /// The volumes that the user has asked to delete, until the project is deployed again.
    doomed: BTreeSet<String>,
    /// The replicas whose next backup the user has requested with `--fresh-start`.
    pub(in crate::cluster) fresh_starts: BTreeSet<String>,
    /// The volumes that may lack rows of their latest backup without a warning, why, and the replicas that
    /// have been backed up since.
    rewound: BTreeMap<(usize, String), (Excuse, BTreeSet<String>)>,
}

#[derive(Debug, Clone)]
struct WrittenRow {
    row: usize,
    node: usize,
    directory: Directory,

    /// `None` = a container outside the cluster.
    service: Option<ServiceId>,
    writer: String,
    /// Why the next reader may miss the row.
    given_up: Option<Excuse>,
}

impl DataLedger {
    /// The user has replaced the volume on this node with a backup of the first replica. Replicas that used the same
    /// directory as the first one move with it.
    pub fn record_restore(&mut self, from: Option<usize>, node: usize, volume: &str, rows: &Rows) {
        let key = (volume.to_owned(), 1);
        let first = self.latest.remove(&key).zip(rows.last());
        self.latest
            .retain(|(name, _), written| name != volume || ![from, Some(node)].contains(&Some(written.node)));
        self.latest.extend(
            first.map(|(written, row)| (key, WrittenRow { row: *row, node, given_up: None, ..written })),
        );
        self.rewound.insert((node, volume.to_owned()), (Excuse::Requested, BTreeSet::new()));
    }

    /// The rows of an image's volume belong to its replica, whatever the restored volume is called.
    pub fn record_image_restore(
        &mut self,
        (service, slot): (ServiceId, u32),
        node: usize,
        volume: &str,
        rows: &Rows,
    ) {
        let key = (service.to_string(), slot);
        if let Some((mut written, row)) = self.latest.remove(&key).zip(rows.last()) {
            volume.clone_into(&mut written.directory.name);
            self.latest.insert(key, WrittenRow { row: *row, node, given_up: None, ..written });
        }
    }

    /// Every row must be found on the other node.
    pub fn record_move(&mut self, from: usize, to: usize, volume: &str) {
        let moved = self.latest.values_mut().filter(|one| one.node == from && one.directory.name == volume);
        moved.for_each(|one| one.node = to);
        let users = self.used.iter_mut().filter(|((_, name), node)| name == volume && **node == from);
        users.for_each(|(_, node)| *node = to);
        // The copy lacks the same rows as its original.
        self.rewound.remove(&(to, volume.to_owned()));
        if let Some(rewound) = self.rewound.remove(&(from, volume.to_owned())) {
            self.rewound.insert((to, volume.to_owned()), rewound);
        }
    }

    fn give_up(&mut self, excuse: Excuse, matches: impl Fn(&WrittenRow) -> bool) {
        self.latest.values_mut().filter(|one| matches(one)).for_each(|one| one.given_up = Some(excuse));
    }
}

/// All replicas in a project use one copy of a directory. An image volume belongs to one replica of one service.
fn data_set(process: &Assignment, directory: &Directory) -> (String, u32) {
    match directory.kind {
        DirectoryKind::ImageVolume => (process.service.to_string(), process.slot),
        _ => (directory.name.clone(), if process.container.is_in_project() { 1 } else { process.slot }),
    }
}

impl SimCluster {
    pub(in crate::cluster) fn record_doomed_volumes(&mut self, action: &StackAction) {
        if let StackAction::Remove(options) = action {
            self.data.doomed.extend(options.volumes.iter().cloned());
        }
    }

    pub(in crate::cluster) fn record_reverted_disk(&mut self, node: usize, is_recent: bool) {
        let disk = &self.nodes[node].engine.disk;
        let is_present =
            |one: &WrittenRow| disk.get(&one.directory.name).is_some_and(|rows| rows.contains(&one.row));
        self.data.give_up(Excuse::DiskReverted, |one| one.node == node && !is_present(one));
        let volumes = self.nodes[node].stored.iter().filter(|_| is_recent);
        self.data.rewound.extend(
            volumes.map(|volume| ((node, volume.clone()), (Excuse::RecentSnapshot, BTreeSet::new()))),
        );
    }

    /// Returns `None` if the cluster has already used a directory of that name.
    pub(in crate::cluster) fn write_foreign_row(&mut self, node: usize, name: &str) -> Option<()> {
        self.nodes.iter().all(|one| !one.stored.contains(name)).then_some(())?;
        let kind = if name.starts_with('/') { DirectoryKind::BindMount } else { DirectoryKind::Volume };
        self.nodes[node].stored.insert(name.to_owned());
        self.bindings.record_restore(None, node, name);
        self.data.writers.insert(format!("foreign {name}"));
        let directory = Directory { kind, name: name.to_owned(), is_read_only: false };
        self.write_row(node, (name.to_owned(), 1), directory, None);
        Some(())
    }

    fn write_row(
        &mut self,
        node: usize,
        key: (String, u32),
        directory: Directory,
        process: Option<&Assignment>,
    ) {
        let row = self.data.writers.len();
        let writer = process.map_or("Docker Compose", |one| &one.service_name).to_owned();
        self.nodes[node].engine.disk.entry(directory.name.clone()).or_default().insert(row);
        self.data.used.insert((writer.clone(), directory.name.clone()), node);
        let service = process.map(|one| one.service);
        let written = WrittenRow { row, node, directory, service, writer, given_up: None };
        self.data.latest.insert(key, written);
    }

    /// Containers also write while nothing happens, which makes backups differ.
    pub(in crate::cluster) fn write_routine_rows(&mut self) {
        let now = self.calendar();
        self.data.writers.insert(format!("routine {now}"));
        for engine in self.nodes.iter_mut().map(|node| &mut node.engine) {
            let directories: Vec<_> = engine.processes().filter_map(|(id, _)| engine.directory(id)).collect();
            for directory in directories.into_iter().filter(|one| !one.is_read_only) {
                engine.disk.entry(directory.name).or_default().insert(self.data.writers.len());
            }
        }
    }

    pub(in crate::cluster) fn read_and_write(&mut self) {
        let (state, mut due) = (&self.raft.state, Vec::new());
        for (index, node) in self.nodes.iter().enumerate().filter(|(_, node)| node.is_connected()) {
            for (id, process) in node.engine.processes().filter(|(id, _)| !self.data.writers.contains(*id)) {
                let works = |instance: &Instance| match process.is_named {
                    true => state.is_serving(instance),
                    false => process.container.is_in_project() && instance.is_live() && instance.is_ready(),
                };
                let directory = node
                    .engine
                    .directory(id)
                    .filter(|_| state.instance(process.instance).is_some_and(|one| works(one)));
                due.extend(directory.map(|directory| (index, id.clone(), process.clone(), directory)));
            }
        }
        for (node, container, process, directory) in due {
            let key = data_set(&process, &directory);
            if let Some(written) = self.data.latest.get(&key).cloned() {
                self.check_row(node, &process, &directory, &written);
            }
            self.data.writers.insert(container);
            if !directory.is_read_only {
                self.write_row(node, key, directory, Some(&process));
            }
        }
    }

    fn check_row(&mut self, node: usize, reader: &Assignment, directory: &Directory, written: &WrittenRow) {
        let (here, there) = (&self.nodes[node], &self.nodes[written.node]);
        let rows = here.engine.disk.get(&directory.name).filter(|_| directory.kind != DirectoryKind::Copy);
        let is_present = rows.is_some_and(|rows| rows.contains(&written.row));
        let is_own = reader.service_name == written.writer || written.service.is_none();
        let promise = if is_own { Promise::DataStaysWithReplica } else { Promise::VolumesAreShared };
        // The user accepts empty volumes only at the end of the story.
        let must_wait = written.service == Some(reader.service) && !self.calm;
        let excuse = || match there.destroyed_at {
            Some(_) if !must_wait => Some(Excuse::DiskDestroyed),
            _ => written.given_up,
        };
        self.coverage.check(promise);
        if is_present || self.coverage.excuses(promise, excuse()) {
            return;
        }
        let message = format!(
            "{}.{} runs on {} without what {} wrote to {} on {}",
            reader.service_name, reader.slot, here.name, written.writer, directory.name, there.name
        );
        self.violate(promise, message);
    }

    /// A deployment gives the service the directory `new` instead of `old`, which may be the same.
    pub(in crate::cluster) fn check_storage_change(
        &mut self,
        service: &str,
        old: &str,
        new: &str,
        is_accepted: bool,
    ) {
        self.data.doomed.remove(new);
        if is_accepted {
            self.data
                .give_up(Excuse::AcceptedChange, |one| [old, new].contains(&one.directory.name.as_str()));
        }
        let used =
            (old != new).then(|| self.data.used.remove(&(service.to_owned(), old.to_owned()))).flatten();
        let Some(node) = used.filter(|node| self.nodes[*node].engine.disk.contains_key(old)) else { return };
        self.coverage.check(Promise::DataStaysWithReplica);
        if !self
            .coverage
            .excuses(Promise::DataStaysWithReplica, is_accepted.then_some(Excuse::AcceptedChange))
        {
            let message =
                format!("{service} gets {new} instead of its data in {old} on {}", self.nodes[node].name);
            self.violate(Promise::DataStaysWithReplica, message);
        }
    }

    /// Checks a new backup against the replica's previous one.
    pub(in crate::cluster) fn check_backup(
        &mut self,
        node: usize,
        (replica, volume): (&str, &str),
        previous: Option<&Rows>,
        rows: &Rows,
    ) {
        let rewound = self.data.rewound.get_mut(&(node, volume.to_owned()));
        let excuse = rewound.and_then(|(excuse, saved)| saved.insert(replica.to_owned()).then_some(*excuse));
        let excuse = excuse.or(self.data.fresh_starts.remove(replica).then_some(Excuse::Requested));
        let Some(previous) = previous else { return };
        let promise = Promise::BackupsAreNotSuperseded;
        self.coverage.check(promise);
        if !previous.is_subset(rows) && !self.coverage.excuses(promise, excuse) {
            let name = &self.nodes[node].name;
            self.violate(promise, format!("a backup of {volume} on {name} lacks rows of the previous one"));
        }
    }

    pub(in crate::cluster) fn check_volume_is_unused(&mut self, node: usize, volume: &str) {
        self.coverage.check(Promise::DataIsKept);
        self.data.used.retain(|(_, name), at| (*at, name.as_str()) != (node, volume));
        let deleted =
            self.data.latest.extract_if(.., |_, one| one.node == node && one.directory.name == volume);
        let Some((_, written)) = deleted.last() else { return };
        let excuse = self.data.doomed.contains(volume).then_some(Excuse::Requested);
        if !self.coverage.excuses(Promise::DataIsKept, excuse) {
            self.violate(Promise::DataIsKept, format!("{volume} had the data of {}", written.writer));
        }
    }

    /// The rows that containers of the cluster have written there.
    fn rows_on(&self, node: usize) -> impl Iterator<Item = (&(String, u32), &WrittenRow)> {
        self.data.latest.iter().filter(move |(_, one)| one.node == node && one.service.is_some())
    }

    pub(in crate::cluster) fn check_disk_is_unused(&mut self, node: usize) {
        self.coverage.check(Promise::DataIsKept);
        let found = self.rows_on(node).next().map(|((_, slot), one)| format!("{}.{slot}", one.writer));
        if let Some(replica) = found {
            self.violate(Promise::DataIsKept, format!("{} had the data of {replica}", self.nodes[node].name));
        }
    }

    /// `skein node rm` would not have needed `--force`.
    pub(in crate::cluster) fn check_node_has_only_stale_data(&mut self, node: usize) {
        self.coverage.check(Promise::DataIsKept);
        let mut rows = self.rows_on(node).map(|(_, one)| one);
        let found = rows.find(|one| one.directory.kind == DirectoryKind::Volume).cloned();
        drop(rows);
        if let Some(written) = found {
            let (name, volume) = (&self.nodes[node].name, written.directory.name);
            self.violate(
                Promise::DataIsKept,
                format!("{name} can be removed without force, but has {volume}"),
            );
        }
    }
}
