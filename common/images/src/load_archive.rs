//! Writes an archive that `docker load` accepts with both the classic and the containerd image store.
//!
//! Invariant: the only tag in the archive is the given reference, so an upload cannot replace another image.

use std::{
    collections::BTreeSet,
    io::{self, Write},
};

use serde_json::json;
use skein_common::image::{BlobDigest, ImageBlob, ImageManifest, MAX_CONFIG_BYTES};

use crate::{image_config::ImageConfig, store::BlobStore};

/// Returns how many of the image's lowest layers the engine has, as far as the store knows the images with these IDs.
///
/// Only the classic image store uses the digest of a configuration as the ID. It does not open the layers that it has,
/// whereas the containerd image store rejects an archive without them.
#[must_use]
pub fn loaded_layers(store: &BlobStore, manifest: &ImageManifest, ids: &BTreeSet<BlobDigest>) -> usize {
    let layers = |config: &ImageBlob| {
        let file = io::BufReader::new(store.open(config).ok()?);
        serde_json::from_reader::<_, ImageConfig>(file).ok()?.layers()
    };
    let own = layers(&manifest.config).unwrap_or_default();
    let blobs = store.list().into_iter().flatten().map(|one| one.blob);
    let configs = blobs.filter(|blob| blob.size <= MAX_CONFIG_BYTES && ids.contains(&blob.digest));
    let shared = |other: Vec<_>| own.iter().zip(&other).take_while(|(own, other)| own == other).count();
    configs.filter_map(|config| layers(&config)).map(shared).max().unwrap_or_default()
}

/// Omits the content of the lowest `loaded` layers.
///
/// # Errors
/// When a blob is missing or corrupt, or `out` fails. The output then has no manifest, so Docker rejects it.
pub fn write_load_archive(
    store: &BlobStore,
    manifest: &ImageManifest,
    reference: &str,
    loaded: usize,
    out: impl Write,
) -> io::Result<()> {
    let mut archive = tar::Builder::new(out);
    for blob in manifest.layers.iter().skip(loaded).chain([&manifest.config]).collect::<BTreeSet<_>>() {
        store.verify(blob)?;
        archive.append_data(&mut header(blob.size), blob.digest.hex(), store.open(blob)?)?;
    }
    let layers: Vec<_> = manifest.layers.iter().map(|layer| layer.digest.hex()).collect();
    let index =
        json!([{ "Config": manifest.config.digest.hex(), "RepoTags": [reference], "Layers": layers }]);
    let index = index.to_string();
    archive.append_data(&mut header(index.len() as u64), "manifest.json", index.as_bytes())?;
    archive.into_inner()?.flush()
}

pub(crate) fn header(size: u64) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_size(size);
    header.set_mode(0o600);
    header
}
