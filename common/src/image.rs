//! Container image names, and the secrets that hold registry credentials.

mod manifest;

pub use self::manifest::{
    BlobDigest, CHUNK_BYTES, ImageBlob, ImageManifest, MAX_CONFIG_BYTES, MAX_IMAGE_BYTES,
};

/// The registry in the references of pushed images. No such host exists: agents fetch these images from other nodes.
pub const PUSHED_REGISTRY: &str = "skein.internal";
/// The platform in the manifest of a project's files, which are pushed like an image.
pub const FILES_PLATFORM: &str = "files";
/// Docker Hub, as images name it.
pub const HUB: &str = "docker.io";
/// Another name of Docker Hub.
pub const HUB_HOST: &str = "index.docker.io";

/// Returns `registry.example.com:5000` for `registry.example.com:5000/team/web:1`. A name without a host is on Docker Hub.
#[must_use]
pub fn registry(image: &str) -> &str {
    match image.split_once('/') {
        Some((HUB_HOST, _)) => HUB,
        Some((first, _)) if first == "localhost" || first.contains(['.', ':']) => first,
        Some(_) | None => HUB,
    }
}

/// Whether this is the reference of an image that was pushed to the cluster.
#[must_use]
pub fn is_pushed(image: &str) -> bool {
    registry(image) == PUSHED_REGISTRY
}

/// Returns the name as the engine spells it: without a tag or digest it means `latest`.
#[must_use]
pub fn with_tag(image: &str) -> String {
    let name = image.rsplit('/').next().unwrap_or(image);
    if name.contains([':', '@']) { image.to_owned() } else { format!("{image}:latest") }
}

/// Converts any text into a valid path component of an image name. Different texts can have the same result.
#[must_use]
pub fn name_component(text: &str) -> String {
    let words: Vec<_> =
        text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
    if words.is_empty() { "image".to_owned() } else { words.join("-").to_ascii_lowercase() }
}

/// Name of the secret that holds a registry's credentials as `NAME:PASSWORD`. Secret names cannot contain a colon.
#[must_use]
pub fn login_secret(registry: &str) -> String {
    format!("registry.{}", registry.replace(':', "_"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_without_a_tag_means_the_latest() {
        for (image, named) in [
            ("nginx", "nginx:latest"),
            ("nginx:1.27", "nginx:1.27"),
            ("localhost:5000/team/web", "localhost:5000/team/web:latest"),
            ("localhost:5000/web:2", "localhost:5000/web:2"),
            ("web@sha256:0123", "web@sha256:0123"),
        ] {
            assert_eq!(with_tag(image), named);
        }
    }

    #[test]
    fn registry_is_extracted_from_the_image_name() {
        for (image, name, secret) in [
            ("nginx:1.27", HUB, "registry.docker.io"),
            ("team/web@sha256:0123", HUB, "registry.docker.io"),
            ("docker.io/library/nginx", HUB, "registry.docker.io"),
            ("index.docker.io/library/nginx", HUB, "registry.docker.io"),
            ("localhost/web", "localhost", "registry.localhost"),
            ("localhost:5000/team/web:2", "localhost:5000", "registry.localhost_5000"),
            ("ghcr.io/team/web", "ghcr.io", "registry.ghcr.io"),
        ] {
            assert_eq!(registry(image), name, "{image}");
            assert_eq!(login_secret(name), secret, "{image}");
        }
    }
}
