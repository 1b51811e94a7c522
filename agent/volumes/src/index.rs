//! Loads a repository's index, which maps blobs to the pack files that contain them.
//!
//! Invariant: a pack is indexed only if it exists and has the expected size. So a backup stores the content of a lost
//! pack again instead of referring to it.

use std::collections::{HashMap, HashSet};

use rustic_core::{
    FileType, IndexedFullStatus, IndexedIdsStatus, Open, RusticResult,
    repofile::{IndexFile, IndexId, IndexPack, PackId},
};

use crate::repository::{Repository, RepositoryOpener, retry_if_deleted};

pub(crate) type Indexed = Repository<IndexedFullStatus>;

/// The index files and packs in a repository at some moment.
pub(crate) struct Inventory {
    pub(crate) index_files: HashSet<IndexId>,
    pub(crate) pack_sizes: HashMap<PackId, u32>,
}

/// A pack that is both indexed and stored.
pub(crate) struct StoredPack {
    pub(crate) pack: IndexPack,
    /// A prune has marked it for deletion. The next prune removes the mark if a backup needs the pack.
    is_marked: bool,
}

impl Inventory {
    pub(crate) fn list(access: &RepositoryOpener) -> RusticResult<Self> {
        // Listings are not atomic. While a prune replaces an index file, one listing can miss both versions.
        let listings = [access.files.list(FileType::Index)?, access.files.list(FileType::Index)?];
        // Packs are listed last, because they are written before their index files.
        let packs = access.files.list_with_size(FileType::Pack)?;
        Ok(Self {
            index_files: listings.into_iter().flatten().map(IndexId::from).collect(),
            pack_sizes: packs.into_iter().map(|(id, size)| (id.into(), size)).collect(),
        })
    }

    /// Reads the index files.
    pub(crate) fn packs<S: Open>(
        &self,
        repository: &Repository<S>,
    ) -> RusticResult<impl Iterator<Item = RusticResult<StoredPack>>> {
        let files = repository.stream_files_list::<IndexFile>(self.index_files.iter().copied().collect())?;
        Ok(files.flat_map(|file| match file {
            Ok((_, IndexFile { packs, packs_to_delete, .. })) => {
                let live = packs.into_iter().map(|pack| StoredPack { pack, is_marked: false });
                let marked = packs_to_delete.into_iter().map(|pack| StoredPack { pack, is_marked: true });
                let is_stored =
                    |one: &StoredPack| self.pack_sizes.get(&one.pack.id) == Some(&one.pack.pack_size());
                live.chain(marked).filter(is_stored).map(Ok).collect()
            }
            Err(error) => vec![Err(error)],
        }))
    }
}

/// Indexes the packs that a new backup may refer to, and also returns their inventory.
pub(crate) fn for_backup(
    access: &RepositoryOpener,
    repository: &Repository,
) -> RusticResult<(Repository<IndexedIdsStatus>, Inventory)> {
    retry_if_deleted(|| {
        let (inventory, mut pack_sizes) = (Inventory::list(access)?, HashMap::new());
        let live = inventory.packs(repository)?.filter(|one| !matches!(one, Ok(one) if one.is_marked));
        let indexed = access.reopen(repository)?.to_indexed_ids_from(live.map(|one| {
            let pack = one?.pack;
            pack_sizes.insert(pack.id, inventory.pack_sizes[&pack.id]);
            Ok(pack)
        }))?;
        Ok((indexed, Inventory { pack_sizes, ..inventory }))
    })
}

/// Indexes everything that can be read. A backup that ran during a prune may need packs that are marked for deletion.
/// Those are used only for blobs without another copy, because the next prune may delete all others.
pub(crate) fn for_reading<S: Open>(
    access: &RepositoryOpener,
    repository: &Repository<S>,
) -> RusticResult<Indexed> {
    retry_if_deleted(|| {
        let mut packs: Vec<_> = Inventory::list(access)?.packs(repository)?.collect::<RusticResult<_>>()?;
        let blobs = |is_marked| {
            let packs = packs.iter().filter(move |one| one.is_marked == is_marked);
            packs.flat_map(|one| &one.pack.blobs).map(|blob| (blob.tpe, blob.id))
        };
        let mut only_marked: HashSet<_> = blobs(true).collect();
        for blob in blobs(false) {
            only_marked.remove(&blob);
        }
        for marked in packs.iter_mut().filter(|one| one.is_marked) {
            marked.pack.blobs.retain(|blob| only_marked.contains(&(blob.tpe, blob.id)));
        }
        access.reopen(repository)?.to_indexed_from(packs.into_iter().map(|one| Ok(one.pack)))
    })
}
