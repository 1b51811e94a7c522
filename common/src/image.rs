//! Container image names, and the secrets that hold registry credentials.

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

/// Name of the secret that holds a registry's credentials as `NAME:PASSWORD`. Secret names cannot contain a colon.
#[must_use]
pub fn login_secret(registry: &str) -> String {
    format!("registry.{}", registry.replace(':', "_"))
}

#[cfg(test)]
mod tests {
    use super::*;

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
