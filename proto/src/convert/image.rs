//! Conversions of image manifests and blobs.

use skein_common::{
    Violations,
    image::{ImageBlob, ImageManifest, MAX_IMAGE_BYTES},
};

use crate::v1;

impl From<&ImageBlob> for v1::ImageBlob {
    fn from(blob: &ImageBlob) -> Self {
        Self { digest: blob.digest.to_string(), size_bytes: blob.size }
    }
}

impl TryFrom<v1::ImageBlob> for ImageBlob {
    type Error = Violations;

    fn try_from(wire: v1::ImageBlob) -> Result<Self, Violations> {
        let digest = wire.digest.parse().map_err(|error: String| Violations::of("blob.digest", error))?;
        if !(1..=MAX_IMAGE_BYTES).contains(&wire.size_bytes) {
            return Err(Violations::of(
                "blob.size_bytes",
                format!("must be 1 byte to {} GiB", MAX_IMAGE_BYTES >> 30),
            ));
        }
        Ok(Self { digest, size: wire.size_bytes })
    }
}

impl v1::BlobOffset {
    #[must_use]
    pub fn new(blob: &ImageBlob, offset: u64) -> Self {
        Self { blob: Some(blob.into()), offset }
    }

    /// # Errors
    /// When the blob is invalid, or the offset is beyond its end.
    pub fn into_parts(self) -> Result<(ImageBlob, u64), Violations> {
        let blob = ImageBlob::try_from(self.blob.unwrap_or_default())?;
        if self.offset > blob.size {
            return Err(Violations::of("offset", "is beyond the end of the blob"));
        }
        Ok((blob, self.offset))
    }
}

impl From<&ImageManifest> for v1::ImageManifest {
    fn from(manifest: &ImageManifest) -> Self {
        Self {
            config: Some((&manifest.config).into()),
            layers: manifest.layers.iter().map(Into::into).collect(),
            platform: manifest.platform.clone(),
        }
    }
}

impl TryFrom<v1::ImageManifest> for ImageManifest {
    type Error = Violations;

    fn try_from(wire: v1::ImageManifest) -> Result<Self, Violations> {
        let manifest = Self {
            config: wire
                .config
                .ok_or_else(|| Violations::of("manifest.config", "is required"))?
                .try_into()?,
            layers: wire.layers.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
            platform: wire.platform,
        };
        manifest.violations().into_result(manifest)
    }
}
