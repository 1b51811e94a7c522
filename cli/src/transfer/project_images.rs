//! Decides which of a project's images are built, pushed from the local Docker, or pulled by the nodes.

use std::collections::{BTreeMap, BTreeSet};

use skein_common::{
    image::{is_pushed, with_tag},
    service::PullPolicy,
};
use skein_compose::{
    Stack, StackService,
    stack::image_pins::{DeployedSpecs, ImageQuery, ResolveWhen, ResolvedImage, pinned_name},
};
use skein_output::text::printable;
use skein_proto::v1::Service;

use crate::{
    app::App,
    failure::{Failure, Result},
    images::{
        self,
        local::{self, Unresolved},
    },
};

/// Which images are built.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BuildWhen {
    Always,
    Missing,
    /// Also those whose latest build a rollback has undone.
    MissingOrUndone,
    Never,
}

/// Pins every image. One that does not come from a registry is built, or pushed from the local Docker.
pub async fn images(
    app: &App,
    stack: &mut Stack,
    known: &[Service],
    build: BuildWhen,
    resolve: ResolveWhen,
) -> Result<()> {
    let removed =
        if app.conventions.rebuilds_removed_images { local::removed(app, stack).await } else { Vec::new() };
    let is_forced = |service: &StackService| {
        service.build.as_ref().is_some_and(|one| one.on_every_deployment) || removed.contains(&service.key)
    };
    let is_due =
        |one: &StackService| build == BuildWhen::Always || (build != BuildWhen::Never && is_forced(one));
    images::build(app, stack, is_due, false).await?;
    local::follow_tags(app, stack, false).await?;
    if build == BuildWhen::MissingOrUndone {
        let undone = Box::pin(local::rolled_back(app, stack, known)).await;
        images::build(app, stack, |service| undone.contains(&service.key), false).await?;
    }
    let (mut notices, results) = images::pin(app, stack, known, resolve).await?;
    let deployed = images::deployed_specs(known);
    let unresolved = |service: &StackService| find_unresolved(service, &results, &deployed);
    let always_pulled = Box::pin(local::always_pulled(app, stack, &deployed, resolve)).await?;
    let is_missing = |service: &StackService| {
        let image = &service.spec.container.image;
        !(is_pushed(image)
            || image.contains('@')
            || always_pulled.contains(&service.spec.name)
            || matches!(unresolved(service), Some((Unresolved::Unavailable, _))))
    };
    let cause = |service: &StackService| match build {
        _ if !is_missing(service) => None,
        BuildWhen::Never => unresolved(service).map(|(cause, _)| cause),
        _ => Unresolved::before_build(&service.spec.container.image),
    };
    let existing = Box::pin(send_existing(app, stack, cause)).await?;
    stack.pin_built(&existing);
    images::build(app, stack, |service| build != BuildWhen::Never && is_missing(service), false).await?;
    let pushed = Box::pin(send_unbuilt(app, stack, known, &results, &deployed)).await?;
    stack.pin_built(&pushed);
    let is_sent = |name: &str| {
        stack.services.iter().any(|one| one.spec.name == name && is_pushed(&one.spec.container.image))
    };
    notices.retain(|notice| !is_sent(&notice.service));
    images::check(app, notices)
}

/// Why the service has no registry digest, and the error of the lookup.
fn find_unresolved<'a>(
    service: &StackService,
    results: &'a BTreeMap<ImageQuery, ResolvedImage>,
    deployed: &DeployedSpecs,
) -> Option<(Unresolved, &'a str)> {
    let image = &service.spec.container.image;
    let written = pinned_name(&service.spec).unwrap_or(image);
    let mut lookups = results.iter().filter(|(query, _)| query.image == written);
    lookups.find_map(|(_, lookup)| Some((Unresolved::of(image, lookup, deployed)?, lookup.error.as_str())))
}

/// Offers the local images of the services without `build`. Returns the references by name.
async fn send_unbuilt(
    app: &App,
    stack: &Stack,
    known: &[Service],
    results: &BTreeMap<ImageQuery, ResolvedImage>,
    deployed: &DeployedSpecs,
) -> Result<BTreeMap<String, String>> {
    let mut handled: BTreeSet<_> = stack
        .services
        .iter()
        .filter(|one| one.build.is_some())
        .filter_map(|one| pinned_name(&one.spec))
        .map(with_tag)
        .collect();
    let (mut pushed, mut errors, mut checked) = (BTreeMap::new(), stack.unbuilt_services(), BTreeSet::new());
    for service in stack.services.iter().filter(|service| service.build.is_none()) {
        let image = &service.spec.container.image;
        let name = with_tag(pinned_name(&service.spec).unwrap_or(image));
        let (cause, error) = match find_unresolved(service, results, deployed) {
            _ if handled.contains(&name) => continue,
            Some((cause, error)) => (cause, error),
            None if !checked.insert(format!(
                "{image} {:?} {:?}",
                service.spec.container.pull, service.spec.placement.constraints
            )) =>
            {
                continue;
            }
            None => match Box::pin(local::never_pulled(app, &service.spec, known)).await? {
                Some(cause) => (cause, ""),
                None => continue,
            },
        };
        handled.insert(name.clone());
        if let Some(reference) = Box::pin(local::offer(app, &service.spec, &name, cause)).await? {
            pushed.insert(name, reference);
        } else if cause == Unresolved::NotInRegistry {
            let message = format!(
                "no registry, node or local Docker has {image} for these nodes: {}",
                printable(error)
            );
            errors.push(stack.diagnostic_for_field(service, "spec.container.image", message));
        }
    }
    if !errors.is_empty() {
        return Err(Failure::File(errors));
    }
    Ok(pushed)
}

/// As in Docker Compose, a release is not built if the local Docker has it. Returns the references by name.
async fn send_existing(
    app: &App,
    stack: &Stack,
    cause: impl Fn(&StackService) -> Option<Unresolved>,
) -> Result<BTreeMap<String, String>> {
    let mut sent = BTreeMap::new();
    for service in &stack.services {
        let name = with_tag(&service.spec.container.image);
        if service.build.as_ref().is_some_and(|build| !build.is_unnamed)
            && service.spec.container.pull != PullPolicy::Always
            && !sent.contains_key(&name)
            && let Some(cause) = cause(service)
            && let Some(reference) = Box::pin(local::offer(app, &service.spec, &name, cause)).await?
        {
            app.terminal.note(&format!("using the local {name}; to build it again, add --build"));
            sent.insert(name, reference);
        }
    }
    Ok(sent)
}
