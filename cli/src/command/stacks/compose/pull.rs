//! `skein compose pull`: records which images the project's tags refer to now.
//!
//! Invariant: no service changes before the next `up`. Nodes download an image when they need it.

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use skein_common::{
    cause::RegistryRefusal,
    image::{is_pushed, with_tag},
    service::{ContainerSpec, PULLED_LABEL, PullPolicy},
};
use skein_compose::{
    Stack, StackService,
    stack::image_pins::{self, CONCURRENT_QUERIES, ResolveWhen},
};
use skein_output::text::printable;
use skein_proto::v1::{ResolveImageRequest, ResolveImageResponse, Service};

use crate::{app::App, failure::Result, images};

/// Look up the current images of the project's tags, for the next up or run
#[derive(Debug, Default, clap::Args)]
#[command(after_help = "Example:\n  skein compose pull web")]
#[expect(clippy::struct_excessive_bools, reason = "the flags of docker compose pull")]
pub struct PullArgs {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    pub names: Vec<String>,
    /// Also pull the images of the dependencies
    #[arg(long)]
    pub include_deps: bool,
    /// Skip the services that have a build section
    #[arg(long)]
    ignore_buildable: bool,
    /// Exit with 0 even if an image cannot be pulled
    #[arg(long)]
    ignore_pull_failures: bool,
    /// With missing, skip the tags that the project already runs
    #[arg(long, value_name = "WHEN", value_parser = ["always", "missing", "if_not_present"])]
    policy: Option<String>,
    // Docker Compose ignores these too.
    #[arg(long, hide = true, alias = "no-parallel")]
    parallel: bool,
}

/// `None` = no deployment would pin this image to a registry's digest.
fn request(service: &StackService) -> Option<ResolveImageRequest> {
    let query = image_pins::query(&service.spec, None, ResolveWhen::Always)?;
    let is_unnamed =
        service.build.as_ref().is_some_and(|build| build.is_unnamed || build.on_every_deployment);
    (!query.pushed_only && !is_unnamed).then(|| ResolveImageRequest {
        image: query.image,
        stack: query.stack,
        constraints: query.constraints,
        ..Default::default()
    })
}

/// `None` = the service does not follow a tag with `pull_policy: always`, or each of its scheduled runs does.
fn request_for_followed_tag(StackService { spec, build, .. }: &StackService) -> Option<ResolveImageRequest> {
    let image = &spec.container.image;
    let is_named = build.as_ref().is_none_or(|build| !build.is_unnamed);
    let follows = spec.container.pull == PullPolicy::Always && is_named && spec.schedule.is_none();
    (follows && !image.contains('@') && !is_pushed(image)).then(|| ResolveImageRequest {
        image: image.clone(),
        stack: spec.stack().to_owned(),
        constraints: spec.placement.constraints.iter().map(ToString::to_string).collect(),
        ..Default::default()
    })
}

/// Sends one request for each name.
async fn resolve(
    app: &App,
    mut requests: Vec<ResolveImageRequest>,
) -> Result<Vec<(String, ResolveImageResponse)>> {
    requests.sort_by(|one, other| one.image.cmp(&other.image));
    requests.dedup_by(|one, other| one.image == other.image);
    let send = async |request: ResolveImageRequest| {
        Ok((request.image.clone(), app.api.resolve_image(request).await?))
    };
    stream::iter(requests).map(send).buffered(CONCURRENT_QUERIES).try_collect().await
}

pub async fn pull(app: &App, stack: &Stack, args: &PullArgs) -> Result<()> {
    let deployed = images::deployed_specs(&app.api.stack_services(&stack.name).await?);
    let is_buildable = |image: &str| {
        stack.services.iter().any(|one| one.build.is_some() && one.spec.container.image == image)
    };
    let is_wanted = |service: &&StackService| {
        let container = &service.spec.container;
        let of_file =
            container.pull == PullPolicy::Missing && !with_tag(&container.image).ends_with(":latest");
        let is_kept = args.policy.as_ref().map_or(of_file, |when| when != "always")
            && deployed.values().any(|spec| image_pins::pinned_name(spec) == Some(&container.image));
        !(is_kept || (args.ignore_buildable && is_buildable(&container.image)))
    };
    let requests = stack
        .services
        .iter()
        .filter(is_wanted)
        .filter_map(|one| request(one).or_else(|| request_for_followed_tag(one)));
    let mut errors = Vec::new();
    for (image, response) in
        resolve(app, requests.map(|one| ResolveImageRequest { remember: true, ..one }).collect()).await?
    {
        match outcome(&response).map_err(|cause| printable(&format!("cannot pull {image}: {cause}"))) {
            Ok(result) => app.terminal.note(&printable(&format!("{image}: {result}"))),
            Err(error)
                if args.ignore_pull_failures || is_buildable(&image) || is_pushed(&response.reference) =>
            {
                app.warn(&error);
            }
            Err(error) => errors.push(error),
        }
    }
    if errors.is_empty() {
        return Ok(());
    }
    Err(failed!("{}\nnext: retry, or add --ignore-pull-failures", errors.join("\n")))
}

fn outcome(response: &ResolveImageResponse) -> Result<&str, &str> {
    match response.reference.split_once('@') {
        Some((_, digest)) => Ok(digest),
        None if is_pushed(&response.reference)
            && (response.error.is_empty() || RegistryRefusal::suggests_absence(&response.error)) =>
        {
            Ok("skipped, because it was pushed to the cluster")
        }
        None if !response.error.is_empty() => Err(&response.error),
        None if response.on_nodes => Ok("skipped, because it was built or loaded on a node"),
        None => Err("no node is ready to query the registry; see skein node ls"),
    }
}

/// Gives the services the images that were pulled for them, unless they are about to be built.
pub async fn pin_pulled(app: &App, stack: &mut Stack, builds: bool) -> Result<()> {
    let found = resolve(app, without_registry(stack, builds)).await?;
    pin(stack, builds, &found.into_iter().map(|(image, response)| (image, response.remembered)).collect());
    Ok(())
}

/// Pulls the names of pushed images, which otherwise hide the registry from `--pull always`.
pub async fn pull_over_pushed(app: &App, stack: &mut Stack, builds: bool, dry_run: bool) -> Result<()> {
    let mut requests = without_registry(stack, builds);
    let buildable = stack.services.iter().filter(|one| !builds && one.build.is_some());
    let followed = buildable.filter_map(request_for_followed_tag);
    requests.extend(followed.map(|one| ResolveImageRequest { pushed_only: true, ..one }));
    let current = resolve(app, requests.clone()).await?;
    requests
        .retain(|one| current.iter().any(|(image, now)| *image == one.image && is_pushed(&now.reference)));
    for request in &mut requests {
        (request.pushed_only, request.remember) = (false, !dry_run);
        // A lookup without a stack skips the pushed images too, and records nothing.
        if dry_run {
            request.stack.clear();
        }
    }
    let mut digests = BTreeMap::new();
    for (image, ResolveImageResponse { reference, error, .. }) in resolve(app, requests).await? {
        if reference.contains('@') {
            digests.insert(image, reference);
        } else if !error.is_empty() && !RegistryRefusal::suggests_absence(&error) {
            app.warn(&printable(&format!("cannot pull {image}: {error}")));
        }
    }
    pin(stack, builds, &digests);
    Ok(())
}

fn request_unless_built(service: &StackService, builds: bool) -> Option<ResolveImageRequest> {
    request(service).filter(|_| !(builds && service.build.is_some()))
}

/// Requests for what the cluster already knows about the names.
fn without_registry(stack: &Stack, builds: bool) -> Vec<ResolveImageRequest> {
    let requests = stack.services.iter().filter_map(|one| request_unless_built(one, builds));
    requests.map(|one| ResolveImageRequest { pushed_only: true, ..one }).collect()
}

fn pin(stack: &mut Stack, builds: bool, references: &BTreeMap<String, String>) {
    for service in stack.services.iter_mut().filter(|one| request_unless_built(one, builds).is_some()) {
        if let Some(reference) = references.get(&service.spec.container.image).filter(|one| !one.is_empty()) {
            image_pins::pin(&mut service.spec, reference);
        }
    }
}

/// Replaces the containers of the services with `pull_policy: always` whose tag has moved. `is_requested` = the user has
/// asked for a pull.
pub async fn follow_tags(app: &App, stack: &mut Stack, known: &[Service], is_requested: bool) -> Result<()> {
    let found = resolve(app, stack.services.iter().filter_map(request_for_followed_tag).collect()).await?;
    let deployed = images::deployed_specs(known);
    for StackService { spec, .. } in
        stack.services.iter_mut().filter(|one| request_for_followed_tag(one).is_some())
    {
        if let Some((_, response)) = found.iter().find(|(image, _)| *image == spec.container.image) {
            record_digest(&mut spec.container, response, is_requested || !deployed.contains_key(&spec.name));
        }
    }
    Ok(())
}

/// A deployed service may have no recorded digest. The first one replaces the containers, so it waits for a pull.
fn record_digest(container: &mut ContainerSpec, response: &ResolveImageResponse, may_be_first: bool) {
    let is_due =
        may_be_first || !response.remembered.is_empty() || container.known_labels().pulled_digest().is_some();
    if let Some((_, digest)) = response.reference.split_once('@').filter(|_| is_due) {
        container.labels.insert(PULLED_LABEL.to_owned(), digest.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_followed_tag_changes_the_containers_only_when_it_is_known_to_have_moved() {
        for (before, reference, remembered, after) in [
            (Some("old"), "web:1@new", "", Some("new")),
            (Some("old"), "", "", Some("old")),
            (None, "web:1@new", "", None),
            (None, "web:1@new", "web:1@new", Some("new")),
        ] {
            let mut container = ContainerSpec::new("web:1");
            container.labels.extend(before.map(|digest| (PULLED_LABEL.to_owned(), String::from(digest))));
            let response = ResolveImageResponse {
                reference: reference.into(),
                remembered: remembered.into(),
                ..Default::default()
            };
            record_digest(&mut container, &response, false);
            assert_eq!(container.labels.get(PULLED_LABEL).map(String::as_str), after);
        }
    }
}
