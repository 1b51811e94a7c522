//! Sends an image from the local Docker to the cluster.
//!
//! Invariant: the cluster reports what is missing, so a retry and a second run resume in the same way.

use std::time::{Duration, Instant};

use skein_images::SavedImage;
use skein_output::text::bytes;
use skein_proto::v1;
use tokio::time::sleep;

use super::{docker, platform};
use crate::{app::App, failure::Failure, meter::ProgressMeter};

/// After a node has failed, the cluster chooses another one.
const MAX_RETRIES: u32 = 8;
const RETRY_AFTER: Duration = Duration::from_secs(1);

struct ImagePush<'a> {
    app: &'a App,
    label: &'a str,
    saved: SavedImage,
    request: v1::PushImageRequest,
    meter: ProgressMeter<'a>,
    sent: u64,
}

/// Returns the reference of the local image with this `id`. Exporting an image takes seconds, so that is skipped if the
/// stack already runs it. The IDs of the containerd image store never match.
///
/// # Errors
/// As [`push`].
pub async fn push_if_changed(app: &App, stack: &str, name: &str, id: &str) -> Result<String, Failure> {
    match unchanged(app, stack, name, id).await {
        Some(reference) => Ok(reference),
        None => Ok(push(app, stack, name).await?.reference),
    }
}

/// The pushed image that the name refers to now.
pub(super) async fn current(app: &App, stack: &str, name: &str) -> Option<v1::Image> {
    let request = v1::ResolveImageRequest {
        image: name.to_owned(),
        stack: stack.to_owned(),
        pushed_only: true,
        ..Default::default()
    };
    // A push reports why these calls fail.
    let reference = app.api.resolve_image(request).await.ok()?.reference;
    app.api.images(Some(stack)).await.ok()?.into_iter().find(|image| image.reference == reference)
}

/// The reference under which the stack already runs the image with this `id`.
pub(super) async fn unchanged(app: &App, stack: &str, name: &str, id: &str) -> Option<String> {
    let latest = current(app, stack, name).await;
    let image =
        latest.filter(|image| image.id == id && !image.nodes.is_empty() && !image.services.is_empty())?;
    app.terminal.note(&format!("{name}: unchanged"));
    Some(image.reference)
}

/// # Errors
/// When Docker does not have the image, or the cluster cannot store it.
pub async fn push(app: &App, stack: &str, name: &str) -> Result<v1::Image, Failure> {
    let platforms = platform::of_nodes(app).await?;
    let saved = docker::save(app, name, &platforms).await?;
    let built_for = &saved.manifest.platform;
    if let Some(other) = platforms.first().filter(|_| !platforms.contains(built_for)) {
        app.terminal.print_stderr(&format!(
            "warning: {name} is built for {built_for:?}, which no node runs: build it with --platform {other}"
        ));
    }
    push_saved(app, stack, name, saved).await
}

pub(super) async fn push_saved(
    app: &App,
    stack: &str,
    name: &str,
    saved: SavedImage,
) -> Result<v1::Image, Failure> {
    let (image, sent) = send(app, stack, name, name, saved).await?;
    let (sent, size) = (bytes(sent), bytes(image.size_bytes));
    let only = if image.nodes.len() == 1 { "only " } else { "" };
    app.terminal.note(&format!("{name}: sent {sent} of {size}; stored {only}on {}", image.nodes.join(", ")));
    Ok(image)
}

/// Also returns the number of bytes that were sent. `label` is the name in messages.
///
/// # Errors
/// When the cluster cannot store it.
pub async fn send(
    app: &App,
    stack: &str,
    name: &str,
    label: &str,
    saved: SavedImage,
) -> Result<(v1::Image, u64), Failure> {
    let manifest = Some((&saved.manifest).into());
    let request = v1::PushImageRequest { stack: stack.to_owned(), name: name.to_owned(), manifest };
    let mut push =
        ImagePush { app, label, saved, request, meter: ProgressMeter::new(&app.terminal), sent: 0 };
    app.on_interrupt(format!("run the command again to resume the push of {label}"));
    let mut retries = 0;
    let image = loop {
        let result = push.attempt().await;
        push.meter.clear();
        match result {
            Err(Failure::Refused(error))
                if error.reason == "IMAGE_TRANSFER_FAILED" && retries < MAX_RETRIES =>
            {
                retries += 1;
                sleep(RETRY_AFTER).await;
            }
            result => break result?,
        }
    };
    app.on_interrupt(String::new());
    Ok((image, push.sent))
}

impl ImagePush<'_> {
    async fn attempt(&mut self) -> Result<v1::Image, Failure> {
        let mut copy = None;
        loop {
            let step = self.app.api.push_image(&self.request).await?;
            if let Some(image) = step.image {
                return Ok(image);
            }
            if step.missing.is_empty() {
                let (total, began) = *copy.get_or_insert_with(|| (step.uncopied_bytes, Instant::now()));
                let done = total.saturating_sub(step.uncopied_bytes);
                self.meter.show_bar("copying to a second node", done, total, began.elapsed());
            } else {
                self.upload(step).await?;
                self.meter.clear();
            }
        }
    }

    async fn upload(&mut self, step: v1::PushImageResponse) -> Result<(), Failure> {
        let (stack, name) = (&self.request.stack, self.label);
        let failed = |error: &dyn std::error::Error| Failure::Failed(format!("cannot push {name}: {error}"));
        let missing: Result<Vec<_>, _> = step.missing.into_iter().map(v1::BlobOffset::into_parts).collect();
        let missing = missing.map_err(|error| failed(&error))?;
        let total = missing.iter().map(|(blob, offset)| blob.size - offset).sum();
        let (label, began, before) = (format!("sending {name}"), Instant::now(), self.sent);
        for (blob, mut offset) in missing {
            while offset < blob.size {
                let data = self.saved.read(&blob, offset).map_err(|error| failed(&error))?;
                self.sent += data.len() as u64;
                let chunk = Some(v1::BlobChunk {
                    start: Some(v1::BlobOffset::new(&blob, offset)),
                    data: data.into(),
                });
                let request =
                    v1::WriteImageBlobRequest { stack: stack.clone(), node_id: step.node_id.clone(), chunk };
                offset = self.app.api.write_image_blob(request).await?;
                self.meter.show_bar(&label, self.sent - before, total, began.elapsed());
            }
        }
        Ok(())
    }
}
