//! The fields of an image's configuration that a transfer needs.

use serde::Deserialize;
use skein_common::image::BlobDigest;

#[derive(Deserialize)]
pub(crate) struct ImageConfig {
    os: String,
    architecture: String,
    #[serde(default)]
    rootfs: RootFileSystem,
}

#[derive(Default, Deserialize)]
struct RootFileSystem {
    diff_ids: Option<Vec<String>>,
}

impl ImageConfig {
    pub fn platform(&self) -> String {
        format!("{}/{}", self.os, self.architecture)
    }

    /// The digests of the uncompressed layers, lowest first. `None` = one is not a SHA-256 digest.
    pub fn layers(&self) -> Option<Vec<BlobDigest>> {
        self.rootfs.diff_ids.iter().flatten().map(|digest| digest.parse().ok()).collect()
    }
}
