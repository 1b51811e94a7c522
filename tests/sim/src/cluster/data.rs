//! Checks the promises about data. Each container that receives traffic looks for the row that its predecessor wrote,
//! and then writes its own.
//!
//! Invariant: the ledger knows data only from the simulated disks, never from the masters' records.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use skein_common::{
    Revision,
    event::{Event, EventSeverity, EventSubject},
    instance::assignment::Assignment,
    node::Liveness,
};
use skein_master_state::ClusterState;

use super::{
    SimCluster,
    engine::{Directory, DirectoryKind, Rows},
};
use crate::{coverage::Excuse, promise::Promise};

#[derive(Debug, Default)]
pub struct DataLedger {
    /// The latest row of each data set, by the set's name and the replica's number.
    latest: BTreeMap<(String, u32), WrittenRow>,
    /// The containers that have written.
    writers: BTreeSet<String>,
}

#[derive(Debug)]
struct WrittenRow {
    row: usize,
    node: usize,
    at: u64,
    revision: Revision,
    writer: Arc<Assignment>,
}

impl DataLedger {
    /// The user has replaced the volume on this node with a backup of the first replica. Replicas that used the same
    /// directory as the first one move with it.
    pub fn record_restore(&mut self, from: Option<usize>, node: usize, volume: &str, rows: &Rows) {
        let key = (volume.to_owned(), 1);
        let first = self.latest.remove(&key).zip(rows.last());
        self.latest
            .retain(|(name, _), written| name != volume || ![from, Some(node)].contains(&Some(written.node)));
        self.latest.extend(first.map(|(written, row)| (key, WrittenRow { row: *row, node, ..written })));
    }
}

impl SimCluster {
    pub(super) fn record_unavailable_nodes(&mut self, state: &ClusterState) {
        for node in &mut self.nodes {
            let is_down = state.node(node.id).is_some_and(|node| node.liveness == Liveness::Down);
            if is_down || self.user.has_drained(node.id) {
                node.unavailable_until = self.now;
            }
        }
    }

    pub(super) fn read_and_write(&mut self) {
        let (state, mut due) = (&self.raft.state, Vec::new());
        for (index, node) in self.nodes.iter().enumerate().filter(|(_, node)| node.is_connected()) {
            for (id, process) in node.engine.processes().filter(|(id, _)| !self.data.writers.contains(*id)) {
                let serves =
                    state.instance(process.instance).is_some_and(|instance| state.is_serving(instance));
                let directory = node.engine.directory(id).filter(|_| serves && process.is_named);
                due.extend(directory.map(|directory| (index, id.clone(), process.clone(), directory)));
            }
        }
        for (node, container, writer, directory) in due {
            let name = match directory.kind {
                // Each version starts with a new volume.
                DirectoryKind::ImageVolume => format!("{} {}", writer.service, writer.generation),
                DirectoryKind::Volume | DirectoryKind::BindMount => directory.name.clone(),
            };
            let (key, row) = ((name, writer.slot), self.data.writers.len());
            if let Some(written) = self.data.latest.remove(&key) {
                self.check_row(node, &writer, &directory, &written);
            }
            self.nodes[node].engine.disk.entry(directory.name).or_default().insert(row);
            self.data.writers.insert(container);
            self.data.latest.insert(
                key,
                WrittenRow { row, node, at: self.now, revision: self.raft.state.revision(), writer },
            );
        }
    }

    fn check_row(&mut self, node: usize, reader: &Assignment, directory: &Directory, written: &WrittenRow) {
        let (here, there) = (&self.nodes[node], &self.nodes[written.node]);
        let is_present =
            here.engine.disk.get(&directory.name).is_some_and(|rows| rows.contains(&written.row));
        let had_to_leave =
            node != written.node && (there.is_interrupted || there.unavailable_until >= written.at);
        let is_warning = |event: &Event| {
            event.severity == EventSeverity::Warning
                && matches!(event.subject, EventSubject::Instance { service, .. } if service == reader.service)
                && event.message.contains(&directory.name)
                && event.message.contains(&there.name)
        };
        let was_warned =
            || self.raft.state.events().any(|event| event.revision > written.revision && is_warning(event));
        let may_leave = directory.kind != DirectoryKind::Volume && had_to_leave;
        let is_own = reader.service_name == written.writer.service_name;
        let promise = if is_own { Promise::DataStaysWithReplica } else { Promise::VolumesAreShared };
        let excuse = || match there.destroyed_at {
            Some(_) => Some(Excuse::DiskDestroyed),
            None => (may_leave && was_warned()).then_some(Excuse::WarnedDeparture),
        };
        self.coverage.check(promise);
        if is_present || self.coverage.excuses(promise, excuse()) {
            return;
        }
        let (name, writer) = (&reader.service_name, &written.writer.service_name);
        let message = format!(
            "{name}.{} runs on {} without what {writer} wrote to {} on {}",
            reader.slot, here.name, directory.name, there.name
        );
        self.violate(promise, message);
    }

    pub(super) fn check_disk_is_unused(&mut self, node: usize) {
        self.coverage.check(Promise::DataIsKept);
        if let Some(written) = self.data.latest.values().find(|written| written.node == node) {
            let (name, writer) = (&self.nodes[node].name, &written.writer);
            let message = format!("{name} had the data of {}.{}", writer.service_name, writer.slot);
            self.violate(Promise::DataIsKept, message);
        }
    }
}
