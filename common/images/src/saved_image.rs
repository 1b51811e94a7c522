//! Reads an archive of `docker save` in place. Every version of Docker writes `manifest.json`, also in an OCI layout.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Seek as _},
    ops::Range,
    os::unix::fs::FileExt as _,
};

use serde::{Deserialize, de::DeserializeOwned};
use skein_common::image::{ImageBlob, ImageManifest, MAX_CONFIG_BYTES};

use crate::digest::{digest_of, read_chunk};

#[derive(Debug)]
pub struct SavedImage {
    pub manifest: ImageManifest,
    pub(crate) file: File,
    /// Where each blob starts in the file.
    pub(crate) starts: BTreeMap<ImageBlob, u64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ManifestEntry {
    config: String,
    layers: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct ImageConfig {
    os: String,
    architecture: String,
}

impl SavedImage {
    /// # Errors
    /// When the archive does not contain exactly one complete image.
    pub fn open(file: File) -> io::Result<Self> {
        let entries = entries(&file)?;
        let find = |path: &str| {
            entries.get(path).cloned().ok_or_else(|| io::Error::other(format!("the archive lacks {path:?}")))
        };
        let [entry]: [ManifestEntry; 1] = read_json(&file, find("manifest.json")?)?;
        let ImageConfig { os, architecture } = read_json(&file, find(&entry.config)?)?;
        let mut starts = BTreeMap::new();
        let mut blob = |path: &String| {
            let range = find(path)?;
            let blob = ImageBlob { digest: digest_of(&file, range.clone())?, size: range.end - range.start };
            starts.insert(blob.clone(), range.start);
            io::Result::Ok(blob)
        };
        let manifest = ImageManifest {
            config: blob(&entry.config)?,
            layers: entry.layers.iter().flatten().map(blob).collect::<io::Result<_>>()?,
            platform: format!("{os}/{architecture}"),
        };
        Ok(Self { manifest, file, starts })
    }

    /// Reads one chunk.
    ///
    /// # Errors
    /// When the blob is not part of the image.
    pub fn read(&self, blob: &ImageBlob, offset: u64) -> io::Result<Vec<u8>> {
        let start = self.starts.get(blob).ok_or(io::ErrorKind::NotFound)?;
        read_chunk(&self.file, start.saturating_add(offset)..start + blob.size)
    }
}

/// The position of each file's content.
fn entries(mut file: &File) -> io::Result<BTreeMap<String, Range<u64>>> {
    file.rewind()?;
    let (mut files, mut links) = (BTreeMap::new(), Vec::new());
    for entry in tar::Archive::new(file).entries_with_seek()? {
        let entry = entry?;
        let (path, start) = (entry.path()?.to_string_lossy().into_owned(), entry.raw_file_position());
        match entry.link_name()? {
            Some(target) => links.push((path, target.to_string_lossy().into_owned())),
            None => drop(files.insert(path, start..start.saturating_add(entry.size()))),
        }
    }
    // Before version 25, Docker saves a repeated layer as a link to `../ID/layer.tar`.
    for (path, target) in links {
        let content = files.get(target.trim_start_matches("../")).cloned();
        files.extend(content.map(|content| (path, content)));
    }
    Ok(files)
}

fn read_json<T: DeserializeOwned>(file: &File, range: Range<u64>) -> io::Result<T> {
    let size = range.end - range.start;
    if size > MAX_CONFIG_BYTES {
        return Err(io::Error::other(format!("the image's metadata exceeds {MAX_CONFIG_BYTES} bytes")));
    }
    let mut bytes = vec![0; usize::try_from(size).map_err(io::Error::other)?];
    file.read_exact_at(&mut bytes, range.start)?;
    Ok(serde_json::from_slice(&bytes)?)
}
