//! The changes of the view since the checkpoint. After a crash, the checkpoint alone would undo them in the kernel.
//!
//! Invariant: a record applies only to the checkpoint with its id, and only after all earlier records. The file is not
//! synced, because the kernel's state does not survive a power loss either.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use serde::{Deserialize, Serialize};
use skein_common::routed::{NetworkChange, NetworkEntry, NetworkUpdate, NetworkView};
use skein_os::durable_file::FileFormat;

const FILE: &str = "network.journal";
const FORMAT: FileFormat = FileFormat { mark: *b"SKEINJNL", version: 1 };

#[derive(Debug)]
pub(crate) struct Journal {
    file: File,
    checkpoint: u64,
}

/// The changes of one step. Removals apply first.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ViewChanges {
    removed: NetworkView,
    written: NetworkView,
}

impl ViewChanges {
    pub(crate) fn add(&mut self, NetworkChange { before, after }: NetworkChange) {
        let write = |entry: NetworkEntry| NetworkUpdate { entries: vec![entry], ..NetworkUpdate::default() };
        if let Some(entry) = after {
            self.written.apply(write(entry));
        } else if let Some(entry) = before {
            self.written.apply(NetworkUpdate { removals: vec![entry.key()], ..NetworkUpdate::default() });
            self.removed.apply(write(entry));
        }
    }

    fn apply_to(self, view: &mut NetworkView) {
        let removals = entries(self.removed).map(|entry| entry.key()).collect();
        view.apply(NetworkUpdate { complete: false, entries: entries(self.written).collect(), removals });
    }
}

fn entries(view: NetworkView) -> impl Iterator<Item = NetworkEntry> {
    let NetworkView { settings, nodes, peers, services, members } = view;
    (settings.into_iter().map(NetworkEntry::Settings))
        .chain(nodes.into_iter().map(|(_, one)| NetworkEntry::Node(one)))
        .chain(peers.into_iter().map(|(_, one)| NetworkEntry::Peer(one)))
        .chain(services.into_iter().map(|(_, one)| NetworkEntry::Service(one)))
        .chain(members.into_iter().map(|(_, one)| NetworkEntry::Member(one)))
}

impl Journal {
    /// Replaces the journal of the previous checkpoint.
    pub(crate) fn begin(directory: &Path, checkpoint: u64) -> io::Result<Self> {
        let file =
            File::options().write(true).create(true).truncate(true).mode(0o600).open(directory.join(FILE))?;
        Ok(Self { file, checkpoint })
    }

    /// Consumes the journal if it fails, because later records would follow a gap.
    pub(crate) fn append(mut self, changes: &ViewChanges) -> io::Result<Self> {
        let record =
            FORMAT.encode(&skein_msgpack::to_vec(&(self.checkpoint, changes)).map_err(io::Error::other)?);
        let length = u32::try_from(record.len()).map_err(io::Error::other)?;
        self.file.write_all(&[&length.to_le_bytes()[..], &record].concat())?;
        Ok(self)
    }
}

/// Applies the records of this checkpoint, up to the first that is incomplete.
pub(crate) fn replay(directory: &Path, checkpoint: u64, view: &mut NetworkView) {
    let bytes = fs::read(directory.join(FILE)).unwrap_or_default();
    let mut rest = bytes.as_slice();
    while let Some(((id, changes), next)) = first_record(rest)
        && id == checkpoint
    {
        changes.apply_to(view);
        rest = next;
    }
}

fn first_record(bytes: &[u8]) -> Option<((u64, ViewChanges), &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (record, rest) = rest.split_at_checked(u32::from_le_bytes(*length).try_into().ok()?)?;
    Some((skein_msgpack::from_slice(FORMAT.decode(record).ok()?).ok()?, rest))
}

#[cfg(test)]
mod tests {
    use skein_common::routed::NetworkKey;

    use super::*;
    use crate::{
        fixtures::{add_member, address, view},
        keys::TunnelKeys,
        saved::SavedNetwork,
    };

    #[test]
    fn changes_after_the_checkpoint_survive_a_crash() {
        let directory = tempfile::tempdir().unwrap();
        let (path, load) =
            (directory.path().join(FILE), || SavedNetwork::load(directory.path()).unwrap().unwrap().view);
        let mut saved =
            SavedNetwork { keys: TunnelKeys::generate().unwrap(), view: view(), hosts: [].into() };
        let member = add_member(&mut saved.view, (2, 2), 1, "front").clone();
        let (mut journal, mut current) = (saved.save(directory.path()).unwrap(), saved.view.clone());
        let remove =
            NetworkUpdate { removals: vec![NetworkKey::Member(address(2, 2))], ..NetworkUpdate::default() };
        let add = NetworkUpdate { entries: vec![NetworkEntry::Member(member)], ..NetworkUpdate::default() };
        for step in [vec![&remove], vec![&add, &remove], vec![&add], vec![&remove, &add], vec![&remove]] {
            let mut changes = ViewChanges::default();
            for update in step {
                current.apply_with(update.clone(), |change| changes.add(change));
            }
            journal = journal.append(&changes).unwrap();
            assert_eq!(load(), current);
        }
        let bytes = fs::read(&path).unwrap();
        fs::write(&path, &bytes[..bytes.len() - 1]).unwrap();
        assert_eq!(load(), saved.view, "the last record is incomplete");
        saved.save(directory.path()).unwrap();
        fs::write(&path, bytes).unwrap();
        assert_eq!(load(), saved.view, "the journal belongs to an earlier checkpoint");
    }
}
