//! Reads one version of a project's files from its layers.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    io,
    path::{Component, Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use skein_common::image::{BlobDigest, ImageBlob, ImageManifest};

use crate::{
    digest::digest_of,
    packed_files::{CheckoutDetails, MAX_PROJECT_FILES, ROOT},
    store::BlobStore,
};

/// By the path in the archives. A directory comes before its content.
pub(super) type Entries = BTreeMap<OsString, Entry>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub kind: EntryKind,
    pub mode: u32,
    pub owner: (u32, u32),
    /// Of a file's content, or a link's target.
    pub digest: BlobDigest,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum EntryKind {
    Directory,
    File,
    Link,
}

/// Where the content of an entry is.
pub(super) struct Content<'a> {
    pub layer: &'a ImageBlob,
    pub start: u64,
    pub size: u64,
    /// In the checkout, as Unix time.
    pub modified: Option<i64>,
}

#[derive(Default)]
pub(super) struct Version<'a> {
    pub entries: Entries,
    pub contents: BTreeMap<OsString, Content<'a>>,
    pub checkout: CheckoutDetails,
}

/// The directories around a path, innermost first.
pub(super) fn parents(path: &OsStr) -> impl Iterator<Item = &OsStr> {
    Path::new(path).ancestors().skip(1).map(Path::as_os_str).filter(|parent| !parent.is_empty())
}

pub(super) fn is_inside(path: &Path) -> bool {
    path.starts_with(ROOT) && path.components().all(|part| matches!(part, Component::Normal(_)))
}

impl Entry {
    pub fn is_directory(&self) -> bool {
        self.kind == EntryKind::Directory
    }

    pub fn has_content_of(&self, other: &Self) -> bool {
        self.kind == other.kind && self.digest == other.digest
    }
}

impl<'a> Version<'a> {
    /// Without a manifest, there are no files.
    pub fn read(store: &BlobStore, manifest: Option<&'a ImageManifest>) -> io::Result<Self> {
        let mut version = Self::default();
        for layer in manifest.into_iter().flat_map(|manifest| &manifest.layers) {
            store.verify(layer)?;
            match CheckoutDetails::read(&store.open(layer)?)? {
                Some(checkout) => version.checkout = checkout,
                None => version.add(store, layer)?,
            }
        }
        for (content, time) in version.contents.values_mut().zip(&version.checkout.times) {
            content.modified = *time;
        }
        if let Some(owner) = version.checkout.owner {
            version.entries.values_mut().for_each(|entry| entry.owner = owner);
        }
        Ok(version)
    }

    fn add(&mut self, store: &BlobStore, layer: &'a ImageBlob) -> io::Result<()> {
        let file = store.open(layer)?;
        for entry in tar::Archive::new(&file).entries_with_seek()? {
            let entry = entry?;
            let (path, header): (PathBuf, _) = (entry.path()?.components().collect(), entry.header());
            let kind = match header.entry_type() {
                tar::EntryType::Directory => EntryKind::Directory,
                tar::EntryType::Symlink => EntryKind::Link,
                _ => EntryKind::File,
            };
            // The engine would follow a link that is mounted itself.
            if !is_inside(&path)
                || (kind == EntryKind::Link && path == Path::new(ROOT))
                || self.entries.len() > MAX_PROJECT_FILES
            {
                return Err(io::Error::other(format!(
                    "the archive has the invalid entry {}",
                    path.display()
                )));
            }
            let (start, size) = (entry.raw_file_position(), entry.size());
            let id = |id: u64| u32::try_from(id).unwrap_or_default();
            let owner = (id(header.uid()?), id(header.gid()?));
            let digest = digest_of(&file, start..start.saturating_add(size))?;
            self.entries
                .insert(path.clone().into(), Entry { kind, mode: header.mode()? & 0o7777, owner, digest });
            self.contents.insert(path.into(), Content { layer, start, size, modified: None });
        }
        Ok(())
    }
}
