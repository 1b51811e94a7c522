//! `skein image updates` and `skein image update`. The masters decide and perform each update.

use std::collections::BTreeSet;

use clap_complete::ArgValueCompleter;
use skein_common::image::with_tag;
use skein_output::{operation::unsuccessful, text::printable};
use skein_proto::v1::ImageUpdateState::{Applied, Paused};
use skein_proto::v1::{FollowedImage, UpdateImagesRequest};

use crate::{app::App, completion, failure::Result, progress::moves};

/// List the new digests of the tags that x-skein.updates follows, and what became of them
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  skein image updates\n  skein image updates shop --check")]
pub struct ListArgs {
    /// Stack or Compose project [default: all]
    #[arg(add = ArgValueCompleter::new(completion::stacks))]
    stack: Option<String>,
    /// First look up the tags in their registries, and exit with code 1 if that fails
    #[arg(long)]
    check: bool,
}

/// Update the followed tags of a stack now, regardless of their minimum age and schedule
///
/// A stack with data is first rehearsed and backed up. Exits with code 1 unless each tag then runs its latest digest.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  skein image update shop\n  skein image update shop postgres:17 --retry")]
pub struct UpdateArgs {
    /// Stack or Compose project
    #[arg(add = ArgValueCompleter::new(completion::stacks))]
    stack: String,
    /// Update only this tag
    #[arg(value_name = "NAME[:TAG]")]
    image: Option<String>,
    /// Also try a digest that was rejected
    #[arg(long)]
    retry: bool,
    /// Deploy without a rehearsal, even if the stack has data
    #[arg(long)]
    skip_rehearsal: bool,
}

pub(super) async fn list(app: &App, ListArgs { stack, check }: ListArgs) -> Result<()> {
    let name = stack.unwrap_or_default();
    let mut found = app.api.image_updates(&name).await?;
    for stack in BTreeSet::from_iter(found.images.iter().filter(|_| check).map(|tag| tag.stack.clone())) {
        let request = UpdateImagesRequest { stack, look_up_only: true, ..Default::default() };
        app.api.update_images(request).await?;
        found = app.api.image_updates(&name).await?;
    }
    let errors = Vec::from_iter(found.images.iter().filter_map(lookup_error));
    found.warnings.iter().chain(&errors).for_each(|warning| app.warn(&printable(warning)));
    // A table has a row for each digest.
    let rows = found.images.iter().flat_map(|tag| {
        let count = if app.is_table() && !app.terminal.quiet { tag.updates.len().max(1) } else { 1 };
        (0..count).map(|first| FollowedImage { updates: tag.updates[first..].to_vec(), ..tag.clone() })
    });
    app.print_list(&Vec::from_iter(rows))?;
    // The table may cut off the commands that a paused update needs.
    let updates = found.images.iter().flat_map(|tag| &tag.updates);
    updates.filter(|one| one.state() == Paused).for_each(|one| app.warn(&printable(&one.reason)));
    if check && !errors.is_empty() { Err(failed!("some tags could not be looked up")) } else { Ok(()) }
}

pub(super) async fn update(app: &App, args: UpdateArgs) -> Result<()> {
    let UpdateArgs { stack, image, retry: retry_rejected, skip_rehearsal } = args;
    let image = image.as_deref().map(with_tag).unwrap_or_default();
    let request = UpdateImagesRequest { stack, image, retry_rejected, skip_rehearsal, ..Default::default() };
    while let Some(operation) = app.api.update_images(request.clone()).await?.operation {
        let operation = moves::wait(app, operation, "the update").await?;
        if let Some(step) = unsuccessful(&operation).next() {
            let log = String::from_iter(step.log.iter().map(|line| format!("\n  | {}", printable(line))));
            return Err(failed!(
                "the update to {} failed: {}{log}",
                operation.image,
                printable(&step.message)
            ));
        }
        app.print_done(&operation, &format!("{} now runs {}", operation.target, operation.image))?;
    }
    let tags = app.api.image_updates(&request.stack).await?.images;
    let mut tags = tags.iter().filter(|tag| request.image.is_empty() || tag.image == request.image);
    let problem = tags.find_map(|tag| {
        let latest = tag.updates.first().filter(|one| one.state() != Applied);
        lookup_error(tag)
            .or_else(|| latest.map(|one| format!("{} is not deployed: {}", one.reference, one.reason)))
    });
    problem.map_or(Ok(()), |problem| Err(failed!("{}", printable(&problem))))?;
    app.terminal.note(&format!("{} is up to date", request.stack));
    Ok(())
}

fn lookup_error(tag: &FollowedImage) -> Option<String> {
    (!tag.error.is_empty()).then(|| format!("cannot look up {}: {}", tag.image, tag.error))
}
