//! Sends an image of the local Docker that a project names without building it.
//!
//! Invariant: a pushed image hides the registry's until the next pull, so this pushes only on evidence that no registry
//! provides the image, and only for a platform that the service can run on.

use skein_common::{
    cause::EngineCause,
    image::{is_pushed, with_tag},
    service::{PullPolicy, ServiceSpec},
};
use skein_compose::stack::image_pins::{DeployedSpecs, ResolvedImage};
use skein_output::{
    service::{is_run, state},
    text::printable,
};
use skein_proto::v1::{Instance, ResolveImageRequest, ResolveImageResponse, RunState, Service};

use super::{docker, platform, push, spec_of};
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
    /// The stack runs a digest of this repository, whose registry now fails or denies access, as after a token expires.
    Unavailable,
    /// `pull_policy: never` rules out the registry, and a node lacks the image.
    NeverPulled,
}

fn repository(image: &str) -> String {
    let name = with_tag(image.split_once('@').map_or(image, |(name, _)| name));
    name.rsplit_once(':').map_or(&*name, |(repository, _)| repository).to_owned()
}

impl Unresolved {
    /// `image` is what the service has after pinning. `None` = the nodes can get it on their own.
    pub fn of(image: &str, lookup: &ResolvedImage, deployed: &DeployedSpecs) -> Option<Self> {
        let mut running = deployed.values().map(|spec| &spec.container.image);
        let was_available =
            running.any(|other| other.contains('@') && repository(other) == repository(image));
        let is_unknown = EngineCause::UnknownImage.matches(&lookup.error);
        let is_absent = is_unknown && !EngineCause::AccessDenied.matches(&lookup.error);
        match (lookup.on_nodes, lookup.error.as_str()) {
            _ if is_pushed(image) => Some(Self::Pushed),
            _ if image.contains('@') => None,
            (true, "") => Some(Self::OnNode),
            (_, error) if was_available && !error.is_empty() && !is_absent => Some(Self::Unavailable),
            (true, _) | (false, "") => None,
            (false, _) if is_unknown => Some(Self::NotInRegistry),
            (false, _) => Some(Self::LookupFailed),
        }
    }

    /// `is_published` tells whether the local image came from the registry, if Docker knows.
    fn allows_push(self, name: &str, is_published: Option<bool>) -> bool {
        match self {
            Self::Pushed | Self::NotInRegistry | Self::NeverPulled => true,
            Self::OnNode => is_published == Some(false),
            // Users cannot publish a name without a namespace, so their own build of it exists nowhere else. This keeps
            // a cluster without internet access working.
            Self::LookupFailed => is_published == Some(false) && !name.contains('/'),
            Self::Unavailable => false,
        }
    }
}

/// Why a node cannot get the image of a service with `pull_policy: never`. `known` are the stack's deployed services.
///
/// # Errors
/// When no master responds.
pub async fn never_pulled(
    app: &App,
    service: &ServiceSpec,
    known: &[Service],
) -> Result<Option<Unresolved>, Failure> {
    let image = &service.container.image;
    if service.container.pull != PullPolicy::Never
        || image.contains('@')
        || has_run(app, image, known).await?
        || docker::inspect(&with_tag(image)).await.is_none()
    {
        return Ok(None);
    }
    let constraints = service.placement.constraints.iter().map(ToString::to_string).collect();
    let request = ResolveImageRequest {
        image: image.clone(),
        stack: service.stack().to_owned(),
        constraints,
        ..Default::default()
    };
    Ok(lack_on_nodes(&app.api.resolve_image(request).await?))
}

/// Whether a service works with its node's image of this name, from which the local one may differ.
async fn has_run(app: &App, image: &str, known: &[Service]) -> Result<bool, Failure> {
    let uses_image = |one: &&Service| spec_of(one).is_some_and(|spec| spec.container.image == image);
    let had_container = |one: &Instance| {
        one.image == image && one.observed.as_ref().is_some_and(|observed| !observed.container_id.is_empty())
    };
    for service in known.iter().filter(uses_image).filter(|one| !is_run(one)) {
        let works = match state(service) {
            RunState::Failing => false,
            RunState::Ready | RunState::Completed | RunState::Scheduled => true,
            _ => app.api.instances(&service.id, "").await?.iter().any(had_container),
        };
        if works {
            return Ok(true);
        }
    }
    Ok(false)
}

fn lack_on_nodes(lookup: &ResolveImageResponse) -> Option<Unresolved> {
    let is_built_on_node = lookup.on_nodes && lookup.reference.is_empty() && lookup.error.is_empty();
    lookup.missing_on_nodes.then_some(if is_built_on_node {
        Unresolved::OnNode
    } else {
        Unresolved::NeverPulled
    })
}

/// Returns the reference of the pushed image; `None` = the local Docker has none that may be used.
///
/// # Errors
/// When the push fails.
pub async fn offer(
    app: &App,
    service: &ServiceSpec,
    name: &str,
    cause: Unresolved,
) -> Result<Option<String>, Failure> {
    let stack = service.stack();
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
    if let Some(reference) = push::unchanged(app, stack, name, local.id.as_deref().unwrap_or_default()).await
    {
        return Ok(Some(reference));
    }
    let mut platforms = platform::of_eligible(&app.api.nodes().await?, &service.placement.constraints);
    // In a cluster with several platforms, the service's data may be on a node of the current one.
    if let Some(current) =
        push::current(app, stack, name).await.filter(|one| platforms.contains(&one.platform))
    {
        platforms = [current.platform].into();
    }
    // Only the export shows which variants the containerd image store has.
    let saved = docker::open(app, name, Some(local), &platforms).await?;
    if !platforms.contains(&saved.manifest.platform) {
        decline(&format!("the nodes of {} do not run {}", service.name, saved.manifest.platform));
        return Ok(None);
    }
    Ok(Some(push::push_saved(app, stack, name, saved).await?.reference))
}

#[cfg(test)]
mod tests {
    use skein_common::service::ContainerSpec;

    use super::*;

    #[test]
    fn an_image_that_is_never_pulled_is_offered_only_if_a_node_lacks_it() {
        for (reference, error, on_nodes, missing_on_nodes, expected) in [
            ("", "pull access denied", false, true, Some(Unresolved::NeverPulled)),
            ("app:1@sha256:0", "", true, true, Some(Unresolved::NeverPulled)),
            ("app:1@sha256:0", "", true, false, None),
            ("", "", true, true, Some(Unresolved::OnNode)),
            ("", "", true, false, None),
        ] {
            let lookup = ResolveImageResponse {
                reference: reference.into(),
                error: error.into(),
                on_nodes,
                missing_on_nodes,
                ..Default::default()
            };
            assert_eq!(lack_on_nodes(&lookup), expected, "{lookup:?}");
        }
    }

    #[test]
    fn a_repository_that_the_stack_runs_is_not_replaced_during_an_outage() {
        let spec = ServiceSpec::new("web", ContainerSpec::new("host:5000/app:1@sha256:0"));
        let deployed = [(spec.name.clone(), spec)].into();
        for (image, error, expected) in [
            ("host:5000/app:2", "pull access denied: the token has expired", Unresolved::Unavailable),
            ("host:5000/app", "503 Service Unavailable", Unresolved::Unavailable),
            ("host:5000/app:2", "manifest unknown", Unresolved::NotInRegistry),
            ("host:5000/other:2", "pull access denied", Unresolved::NotInRegistry),
        ] {
            let lookup = ResolvedImage { error: error.to_owned(), ..ResolvedImage::default() };
            assert_eq!(Unresolved::of(image, &lookup, &deployed), Some(expected), "{image}, {error}");
        }
    }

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
            let is_sent = Unresolved::of(image, &lookup, &DeployedSpecs::new())
                .is_some_and(|cause| cause.allows_push(image, local));
            assert_eq!(is_sent, expected, "{image}, {error}, {local:?}");
        }
    }
}
