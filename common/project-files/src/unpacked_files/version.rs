//! Reads one version of a project's files from its layers.
//!
//! Invariant: a layer's index is derived from verified content. A layer with an index is verified again only if an
//! update takes files from it.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::{OsStr, OsString},
    io,
    path::{Component, Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use skein_common::image::{BlobDigest, ImageBlob, ImageManifest};
use skein_images::{BlobStore, digest::digest_of};
use skein_os::durable_file::FileFormat;

use crate::packed_files::{CheckoutDetails, MAX_PROJECT_FILES, ROOT};

const INDEX_FORMAT: FileFormat = FileFormat { mark: *b"SKEINIDX", version: 1 };

/// The path, entry, start and size of each file in a layer.
type LayerIndex = Vec<(OsString, Entry, u64, u64)>;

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
    /// The layers of which only the index has been read.
    unverified: BTreeSet<&'a ImageBlob>,
}

/// The directories around a path, innermost first.
pub(super) fn parents(path: &OsStr) -> impl Iterator<Item = &OsStr> {
    Path::new(path).ancestors().skip(1).map(Path::as_os_str).filter(|parent| !parent.is_empty())
}

pub(super) fn is_inside(path: &Path) -> bool {
    path.starts_with(ROOT) && path.components().all(|part| matches!(part, Component::Normal(_)))
}

/// The time of the last edit in the checkout that a writable path came from; `None` = version 0.4 sent it.
///
/// # Errors
/// When a layer is missing or invalid.
pub fn last_modified(store: &BlobStore, manifest: &ImageManifest) -> io::Result<Option<i64>> {
    let Some(layer) = manifest.layers.last() else { return Ok(None) };
    let checkout = CheckoutDetails::read(&store.open(layer)?)?;
    Ok(checkout.and_then(|checkout| checkout.times.into_iter().flatten().max()))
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
            if let Some(index) = stored_index(store, layer) {
                version.unverified.insert(layer);
                version.add(layer, index)?;
                continue;
            }
            store.verify(layer)?;
            match CheckoutDetails::read(&store.open(layer)?)? {
                Some(checkout) => version.checkout = checkout,
                None => version.add(layer, create_index(store, layer)?)?,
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

    /// The entries that Git tracks.
    pub fn tracked(&self) -> BTreeSet<&OsStr> {
        let all = self.entries.keys().zip(&self.checkout.tracked);
        all.filter(|(_, is_tracked)| **is_tracked).map(|(path, _)| path.as_os_str()).collect()
    }

    /// Verifies the layers that have the content of these paths.
    pub fn verify<'p>(&self, store: &BlobStore, paths: impl Iterator<Item = &'p OsString>) -> io::Result<()> {
        let layers: BTreeSet<_> = paths.filter_map(|path| Some(self.contents.get(path)?.layer)).collect();
        layers.intersection(&self.unverified).try_for_each(|layer| store.verify(layer))
    }

    fn add(&mut self, layer: &'a ImageBlob, index: LayerIndex) -> io::Result<()> {
        for (path, entry, start, size) in index {
            if self.entries.len() > MAX_PROJECT_FILES {
                return Err(invalid_entry(path.as_ref()));
            }
            self.entries.insert(path.clone(), entry);
            self.contents.insert(path, Content { layer, start, size, modified: None });
        }
        Ok(())
    }
}

fn invalid_entry(path: &Path) -> io::Error {
    io::Error::other(format!("the archive has the invalid entry {}", path.display()))
}

fn stored_index(store: &BlobStore, layer: &ImageBlob) -> Option<LayerIndex> {
    let bytes = store.read_index(layer)?;
    let (of, index): (ImageBlob, _) = rmp_serde::from_slice(INDEX_FORMAT.decode(&bytes).ok()?).ok()?;
    (of == *layer).then_some(index)
}

fn create_index(store: &BlobStore, layer: &ImageBlob) -> io::Result<LayerIndex> {
    let (file, mut index) = (store.open(layer)?, LayerIndex::new());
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
            || index.len() > MAX_PROJECT_FILES
        {
            return Err(invalid_entry(&path));
        }
        let (start, size) = (entry.raw_file_position(), entry.size());
        let id = |id: u64| u32::try_from(id).unwrap_or_default();
        let owner = (id(header.uid()?), id(header.gid()?));
        let digest = digest_of(&file, start..start.saturating_add(size))?;
        index.push((path.into(), Entry { kind, mode: header.mode()? & 0o7777, owner, digest }, start, size));
    }
    let bytes = rmp_serde::to_vec(&(layer, &index)).map_err(io::Error::other)?;
    store.write_index(layer, &INDEX_FORMAT.encode(&bytes));
    Ok(index)
}
