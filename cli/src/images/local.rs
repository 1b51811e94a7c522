//! Sends an image of the local Docker that a project names without building it.
//!
//! Invariant: a pushed image hides the registry's from then on, so this pushes only on evidence that no registry provides
//! the image, and only for a platform of the nodes.

use skein_common::image::{is_pushed, is_unknown_to_registry};
use skein_compose::stack::image_pins::ResolvedImage;
use skein_output::text::printable;

use super::{docker, platform, push};
use crate::{app::App, failure::Failure};

/// Why the cluster has no registry digest for a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unresolved {
    /// The stack uses a pushed image, which may have been built again since.
    Pushed,
    /// The registry lacks the image, or denies the nodes access to it.
    NotInRegistry,
    /// A node has an image of this name that it does not attribute to a registry. Other nodes may lack it.
    OnNode,
    /// The registry did not respond, or failed.
    LookupFailed,
}

impl Unresolved {
    /// `image` is what the service has after pinning. `None` = the nodes can get it on their own.
    pub fn of(image: &str, lookup: &ResolvedImage) -> Option<Self> {
        match (lookup.on_nodes, lookup.error.as_str()) {
            _ if is_pushed(image) => Some(Self::Pushed),
            _ if image.contains('@') => None,
            (true, "") => Some(Self::OnNode),
            (true, _) | (false, "") => None,
            (false, error) if is_unknown_to_registry(error) => Some(Self::NotInRegistry),
            (false, _) => Some(Self::LookupFailed),
        }
    }

    /// `is_published` tells whether the local image came from the registry, if Docker knows.
    fn allows_push(self, name: &str, is_published: Option<bool>) -> bool {
        match self {
            Self::Pushed | Self::NotInRegistry => true,
            Self::OnNode => is_published == Some(false),
            // Users cannot publish a name without a namespace, so their own build of it exists nowhere else. This keeps
            // a cluster without internet access working.
            Self::LookupFailed => is_published == Some(false) && !name.contains('/'),
        }
    }
}

/// Returns the reference of the pushed image; `None` = the local Docker has none that may be used.
///
/// # Errors
/// When the push fails.
pub async fn offer(app: &App, stack: &str, name: &str, cause: Unresolved) -> Result<Option<String>, Failure> {
    let Some(local) = docker::inspect(name).await else { return Ok(None) };
    let decline = |why: &str| {
        app.terminal.print_stderr(&printable(&format!(
            "warning: not sending the local {name}, because {why}; to use it anyway, run: skein image push --stack {stack} {name}"
        )));
    };
    if !cause.allows_push(name, local.is_published(name)) {
        decline("it might replace the registry's image");
        return Ok(None);
    }
    if let Some(reference) = push::unchanged(app, stack, name, &local.id.unwrap_or_default()).await {
        return Ok(Some(reference));
    }
    let platforms = platform::of_nodes(app).await?;
    // Only the export shows which variants the containerd image store has.
    let saved = docker::save(app, name, &platforms).await?;
    if !platforms.contains(&saved.manifest.platform) {
        decline(&format!("no node runs {}", saved.manifest.platform));
        return Ok(None);
    }
    Ok(Some(push::push_saved(app, stack, name, saved).await?.reference))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_image_is_pushed_only_if_no_registry_provides_it() {
        let (pulled, built) = (Some(true), Some(false));
        for (image, on_nodes, error, local, expected) in [
            ("postgres:17", false, "toomanyrequests", pulled, false),
            ("postgres:17", false, "docker.io did not respond within 10s", None, false),
            ("postgres:17", true, "", pulled, false),
            ("postgres:17", true, "", None, false),
            ("team/app:1", false, "503 Service Unavailable", built, false),
            ("team/app:1@sha256:0", false, "manifest unknown", built, false),
            ("team/app:1", false, "pull access denied", pulled, true),
            ("team/app:1", true, "", built, true),
            ("app:1", false, "no such host", built, true),
        ] {
            let lookup = ResolvedImage { error: error.to_owned(), on_nodes, ..ResolvedImage::default() };
            let is_sent = Unresolved::of(image, &lookup).is_some_and(|cause| cause.allows_push(image, local));
            assert_eq!(is_sent, expected, "{image}, {error}, {local:?}");
        }
    }
}
