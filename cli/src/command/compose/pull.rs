//! `skein compose pull`: records which images the project's tags refer to now.
//!
//! Invariant: no service changes before the next `up`. Nodes download an image when they need it.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use skein_common::{
    image::{is_pushed, with_tag},
    service::PullPolicy,
};
use skein_compose::{
    STACK_LABEL, Stack, StackService,
    stack::image_pins::{self, CONCURRENT_QUERIES, ResolveWhen},
};
use skein_output::text::printable;
use skein_proto::v1::{ResolveImageRequest, ResolveImageResponse};

use crate::{app::App, failure::Failure, images};

/// Look up the current images of the project's tags, for the next up or run
#[derive(Debug, Default, clap::Args)]
#[command(after_help = "Example:\n  skein compose pull web")]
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
    #[arg(long, value_name = "WHEN", value_parser = ["always", "missing"])]
    policy: Option<String>,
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

/// Sends one request for each name.
async fn resolve(
    app: &App,
    mut requests: Vec<ResolveImageRequest>,
) -> Result<Vec<(String, ResolveImageResponse)>, Failure> {
    requests.sort_by(|one, other| one.image.cmp(&other.image));
    requests.dedup_by(|one, other| one.image == other.image);
    let send = async |request: ResolveImageRequest| {
        Ok((request.image.clone(), app.api.resolve_image(request).await?))
    };
    stream::iter(requests).map(send).buffered(CONCURRENT_QUERIES).try_collect().await
}

pub async fn pull(app: &App, stack: &Stack, args: &PullArgs) -> Result<(), Failure> {
    let deployed = images::deployed_specs(&app.api.services(&[(STACK_LABEL, &stack.name)]).await?);
    let is_buildable = |image: &str| {
        stack.services.iter().any(|one| one.build.is_some() && one.spec.container.image == image)
    };
    let is_wanted = |service: &&StackService| {
        let container = &service.spec.container;
        let of_file =
            container.pull == PullPolicy::Missing && !with_tag(&container.image).ends_with(":latest");
        let is_kept = args.policy.as_ref().map_or(of_file, |when| when == "missing")
            && deployed.values().any(|spec| image_pins::pinned_name(spec) == Some(&container.image));
        !(is_kept || (args.ignore_buildable && is_buildable(&container.image)))
    };
    let requests = stack.services.iter().filter(is_wanted).filter_map(request);
    let mut errors = Vec::new();
    for (image, response) in
        resolve(app, requests.map(|one| ResolveImageRequest { remember: true, ..one }).collect()).await?
    {
        match outcome(&response).map_err(|cause| printable(&format!("cannot pull {image}: {cause}"))) {
            Ok(result) => app.terminal.note(&printable(&format!("{image}: {result}"))),
            Err(error) if args.ignore_pull_failures || is_buildable(&image) => {
                app.terminal.print_stderr(&format!("warning: {error}"))
            }
            Err(error) => errors.push(error),
        }
    }
    if errors.is_empty() {
        return Ok(());
    }
    Err(Failure::Failed(format!("{}\nnext: retry, or add --ignore-pull-failures", errors.join("\n"))))
}

fn outcome(response: &ResolveImageResponse) -> Result<&str, &str> {
    match response.reference.split_once('@') {
        Some((_, digest)) if response.remembered == response.reference => Ok(digest),
        Some(_) => Err("the masters are older than 0.5; use skein compose up -d --pull always"),
        None if is_pushed(&response.reference) => Ok("skipped, because it was pushed to the cluster"),
        None if !response.error.is_empty() => Err(&response.error),
        None if response.on_nodes => Ok("skipped, because it was built or loaded on a node"),
        None => Err("no node is ready to query the registry; see skein node ls"),
    }
}

/// Gives the services the images that were pulled for them, unless they are about to be built.
pub async fn pin_pulled(app: &App, stack: &mut Stack, builds: bool) -> Result<(), Failure> {
    let request = |service: &StackService| request(service).filter(|_| !(builds && service.build.is_some()));
    let requests =
        stack.services.iter().filter_map(request).map(|one| ResolveImageRequest { pushed_only: true, ..one });
    let found = resolve(app, requests.collect()).await?;
    for service in stack.services.iter_mut().filter(|service| request(service).is_some()) {
        let own = found.iter().find(|(image, _)| *image == service.spec.container.image);
        if let Some((_, response)) = own.filter(|(_, response)| !response.remembered.is_empty()) {
            image_pins::pin(&mut service.spec, &response.remembered);
        }
    }
    Ok(())
}
