//! Turns the image names of a deployment into immutable references, by building and pushing or by resolving them.
//!
//! See `image_pins` in `skein-compose` for which names are resolved.

mod build_order;
mod builds;
pub mod docker;
mod dockerfile;
pub mod local;
mod platform;
pub mod push;
mod service_contexts;
mod upload_pace;

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use skein_common::{
    image::is_pushed,
    service::{IMAGE_LABEL, ServiceSpec},
};
use skein_compose::{
    Stack,
    stack::image_pins::{
        self, CONCURRENT_QUERIES, DeployedSpecs, ImageQuery, PinNotice, ResolveWhen, ResolvedImage,
    },
};
use skein_output::text::printable;
use skein_proto::v1;

pub use self::builds::build;
use crate::{
    app::App,
    failure::{Failure, Result},
};

#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub struct ResolveArgs {
    /// When to query the registry for the digest of an image's tag [default: always; changed when deploying a Compose project]
    #[arg(long, value_name = "WHEN", value_enum)]
    resolve_image: Option<ResolveArg>,
    #[arg(long, hide = true)]
    no_resolve_image: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
enum ResolveArg {
    #[default]
    Always,
    Changed,
    Never,
}

impl ResolveArgs {
    fn when(self) -> ResolveWhen {
        match (self.resolve_image.unwrap_or_default(), self.no_resolve_image) {
            (ResolveArg::Never, _) | (_, true) => ResolveWhen::Never,
            (ResolveArg::Changed, false) => ResolveWhen::Changed,
            (ResolveArg::Always, false) => ResolveWhen::Always,
        }
    }
}

/// Pins the images that were not just built. `known` are the stack's deployed services. `builds` = a dry run has skipped
/// the builds.
///
/// # Errors
/// When no master responds, or a name is ambiguous. A registry that does not respond causes a warning at most.
pub async fn pin_stack(
    app: &App,
    stack: &mut Stack,
    known: &[v1::Service],
    args: ResolveArgs,
    builds: bool,
) -> Result<()> {
    let resolve_image = args.resolve_image.or(stack.is_project.then_some(ResolveArg::Changed));
    let args = ResolveArgs { resolve_image, ..args };
    let mut notices = pin(app, stack, known, args.when()).await?.0;
    let is_built =
        |name: &str| builds && stack.services.iter().any(|one| one.build.is_some() && one.spec.name == name);
    notices.retain(|notice| !(notice.is_error && is_built(&notice.service)));
    check(app, notices)
}

pub fn deployed_specs(known: &[v1::Service]) -> DeployedSpecs {
    known.iter().filter_map(spec_of).map(|spec| (spec.name.clone(), spec)).collect()
}

/// Like [`pin_stack`], but returns the notices and what the cluster has found.
///
/// # Errors
/// As [`pin_stack`].
pub async fn pin(
    app: &App,
    stack: &mut Stack,
    known: &[v1::Service],
    when: ResolveWhen,
) -> Result<(Vec<PinNotice>, BTreeMap<ImageQuery, ResolvedImage>)> {
    let deployed = deployed_specs(known);
    let queries = stream::iter(stack.image_queries(&deployed, when));
    let results =
        queries.map(|query| resolve(app, query)).buffer_unordered(CONCURRENT_QUERIES).try_collect().await?;
    Ok((stack.pin_images(&deployed, when, &results), results))
}

/// Pins the image of `skein service update --image`. Otherwise this is a restart, which resolves a registry's `latest`
/// again. It keeps a pushed image, because the most recent push may have been rolled back.
///
/// # Errors
/// As [`pin_stack`].
pub async fn pin_update(
    app: &App,
    wire: &mut v1::ServiceSpec,
    known: &v1::Service,
    has_new_name: bool,
    args: ResolveArgs,
) -> Result<()> {
    // The cluster reports what is wrong with an invalid spec.
    let (Ok(mut spec), deployed) = (ServiceSpec::try_from(wire.clone()), spec_of(known)) else {
        return Ok(());
    };
    if !has_new_name {
        if is_pushed(&spec.container.image) {
            return Ok(());
        }
        let Some(name) = image_pins::pinned_name(&spec) else { return Ok(()) };
        spec.container.image = name.to_owned();
        if !spec.container.is_pulled_per_instance() || image_pins::query(&spec, None, args.when()).is_none() {
            return Ok(());
        }
    }
    spec.labels.remove(IMAGE_LABEL);
    if let Some(query) = image_pins::query(&spec, deployed.as_ref(), args.when()) {
        let (_, result) = resolve(app, query).await?;
        check(app, image_pins::apply(&mut spec, deployed.as_ref(), &result))?;
    }
    wire.labels = spec.labels.into_iter().collect();
    wire.container.get_or_insert_default().image = spec.container.image;
    Ok(())
}

pub fn spec_of(service: &v1::Service) -> Option<ServiceSpec> {
    service.spec.clone()?.try_into().ok()
}

async fn resolve(app: &App, query: ImageQuery) -> Result<(ImageQuery, ResolvedImage)> {
    let ImageQuery { image, stack, pushed_only, reuse_known, constraints } = query.clone();
    let request =
        v1::ResolveImageRequest { image, stack, pushed_only, reuse_known, constraints, remember: false };
    let v1::ResolveImageResponse { reference, error, on_nodes, missing_on_nodes, differs_on_nodes, .. } =
        app.api.resolve_image(request).await?;
    Ok((query, ResolvedImage { reference, error, on_nodes, missing_on_nodes, differs_on_nodes }))
}

/// Like [`report`], for a deployment that is about to be sent.
///
/// # Errors
/// When a notice is an error.
pub fn check(app: &App, notices: impl IntoIterator<Item = PinNotice>) -> Result<()> {
    let (errors, others): (Vec<_>, Vec<_>) = notices.into_iter().partition(|notice| notice.is_error);
    report(app, others);
    let lines: Vec<_> =
        errors.iter().map(|one| printable(&format!("{}: {}", one.service, one.message))).collect();
    if lines.is_empty() { Ok(()) } else { Err(Failure::Failed(lines.join("\n"))) }
}

pub fn report(app: &App, notices: impl IntoIterator<Item = PinNotice>) {
    for PinNotice { service, message, is_warning, .. } in notices {
        let line = printable(&format!("{service}: {message}"));
        if is_warning {
            app.warn(&line);
        } else {
            app.terminal.note(&line);
        }
    }
}
