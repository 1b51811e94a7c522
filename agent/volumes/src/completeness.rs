//! Checks that a repository has all the data that a snapshot refers to, without reading the content of files.
//!
//! Invariant: storage that cannot be reached is an error, never a verdict about a snapshot.

use std::{
    collections::HashSet,
    path::{Path, PathBuf},
};

use rustic_core::{
    BlobId, Open, RusticResult, TreeId,
    repofile::{BlobType, Node},
};

use crate::{
    explain::io_cause,
    index::{self, Indexed, Inventory},
    repository::{Repository, RepositoryOpener, retry_if_deleted},
};

/// Reads each directory only once, however many snapshots share it.
pub(crate) struct CompletenessCheck<'a> {
    repository: &'a Indexed,
    complete: HashSet<TreeId>,
}

impl<'a> CompletenessCheck<'a> {
    pub(crate) fn new(repository: &'a Indexed) -> Self {
        Self { repository, complete: HashSet::new() }
    }

    /// Returns the path of a file or directory in a snapshot whose data is missing.
    pub(crate) fn first_missing(&mut self, snapshot: TreeId) -> RusticResult<Option<PathBuf>> {
        self.in_tree(Path::new("/"), snapshot)
    }

    /// Like [`Self::first_missing`], for one file or directory.
    pub(crate) fn in_node(&mut self, path: &Path, node: &Node) -> RusticResult<Option<PathBuf>> {
        match node.subtree {
            Some(tree) => self.in_tree(path, tree),
            None => Ok(self.lacks_content(node).then(|| path.to_owned())),
        }
    }

    fn in_tree(&mut self, path: &Path, root: TreeId) -> RusticResult<Option<PathBuf>> {
        let (mut pending, mut visited) = (vec![(path.to_owned(), root)], HashSet::new());
        while let Some((path, id)) = pending.pop() {
            if self.complete.contains(&id) || !visited.insert(id) {
                continue;
            }
            let tree = match self.repository.get_tree(&id) {
                Ok(tree) => tree,
                Err(error) if io_cause(&error).is_some() => return Err(error),
                // The tree is not in the index, or cannot be decrypted.
                Err(_) => return Ok(Some(path)),
            };
            for node in tree.nodes {
                if self.lacks_content(&node) {
                    return Ok(Some(path.join(node.name())));
                }
                pending.extend(node.subtree.map(|tree| (path.join(node.name()), tree)));
            }
        }
        self.complete.extend(visited);
        Ok(None)
    }

    fn lacks_content(&self, node: &Node) -> bool {
        node.content.iter().flatten().any(|id| self.repository.get_index_entry(id).is_err())
    }
}

/// Like [`CompletenessCheck::first_missing`] for a snapshot that refers only to `new_blobs` and to the packs in `before`.
/// If all of these are stored, which is the usual case, no directory is read.
pub(crate) fn first_missing_in_new<S: Open>(
    access: &RepositoryOpener,
    repository: &Repository<S>,
    snapshot: TreeId,
    before: &Inventory,
    new_blobs: Vec<(BlobType, BlobId)>,
) -> RusticResult<Option<PathBuf>> {
    let mut missing: HashSet<_> = new_blobs.into_iter().collect();
    let old_packs_remain = retry_if_deleted(|| {
        let mut now = Inventory::list(access)?;
        now.index_files.retain(|id| !before.index_files.contains(id));
        for stored in now.packs(repository)? {
            for blob in stored?.pack.blobs {
                missing.remove(&(blob.tpe, blob.id));
            }
        }
        Ok(before.pack_sizes.iter().all(|(id, size)| now.pack_sizes.get(id) == Some(size)))
    })?;
    if old_packs_remain && missing.is_empty() {
        return Ok(None);
    }
    CompletenessCheck::new(&index::for_reading(access, repository)?).first_missing(snapshot)
}
