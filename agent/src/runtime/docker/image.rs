//! Chooses the image that a container is created from.
//!
//! Invariant: a restart uses the same image as before, even if its tag has since been moved or removed. The name is
//! resolved again only if that image is no longer on the node.
//!
//! See `pull` for pulling images and `images` for removing them.

use std::collections::{BTreeSet, HashSet};

use bollard::{
    models::ImageInspect,
    query_parameters::{ListContainersOptions, ListImagesOptions, RemoveImageOptions},
};

use super::{
    super::{ContainerConfig, ImageStore, RuntimeError, StoredImage},
    connection::EngineConnection,
};

/// The name that engines before API 1.43 report for an untagged image.
const NAMELESS: &str = "<none>:<none>";

/// An image on this node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct SelectedImage {
    /// The name or id to pass to the engine.
    pub reference: String,
    /// The exposed ports in the engine's format, such as `5432/tcp`.
    pub exposed: Vec<String>,
}

/// Chooses the image for the next container. A missing image is still returned, because the engine's error on create is
/// the most informative.
pub(super) async fn choose(
    connection: &EngineConnection,
    config: &ContainerConfig,
) -> Result<SelectedImage, RuntimeError> {
    let name = config.container.image.as_str();
    if config.exposed.is_none() && config.image.is_empty() {
        return Ok(SelectedImage { reference: name.to_owned(), exposed: Vec::new() });
    }
    let by_name = inspect(connection, name).await?;
    let is_same = by_name.as_ref().is_some_and(|found| found.id.as_deref() == Some(&config.image));
    if !config.image.is_empty()
        && !is_same
        && let Some(found) = inspect(connection, &config.image).await?
    {
        return Ok(chosen(&config.image, Some(found)));
    }
    Ok(chosen(name, by_name))
}

fn chosen(reference: &str, found: Option<ImageInspect>) -> SelectedImage {
    let exposed = found.and_then(|found| found.config?.exposed_ports).unwrap_or_default();
    SelectedImage { reference: reference.to_owned(), exposed }
}

/// Returns `None` if the image is not on this node.
pub(super) async fn inspect(
    connection: &EngineConnection,
    image: &str,
) -> Result<Option<ImageInspect>, RuntimeError> {
    let limit = connection.limits.read;
    let answer = connection.call(limit, |docker| async move { docker.inspect_image(image).await }).await;
    match answer {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.is(404) => Ok(None),
        Err(error) => Err(error.on_read(image)),
    }
}

/// Returns all images and the engine's directory.
pub(super) async fn list(connection: &EngineConnection) -> Result<ImageStore, RuntimeError> {
    let limit = connection.limits.read;
    let answer = connection
        .call(limit, |docker| async move {
            let of_all = ListContainersOptions { all: true, ..ListContainersOptions::default() };
            let containers = docker.list_containers(Some(of_all)).await?;
            let images = docker.list_images(None::<ListImagesOptions>).await?;
            Ok((docker.info().await?, containers, images))
        })
        .await;
    let (info, containers, images) = answer.map_err(|error| error.on_read("images"))?;
    let used: HashSet<String> = containers.into_iter().filter_map(|container| container.image_id).collect();
    let images = images.into_iter().map(|image| StoredImage {
        is_used: used.contains(&image.id),
        names: image.repo_tags.into_iter().filter(|name| name != NAMELESS).collect::<BTreeSet<_>>(),
        id: image.id,
    });
    Ok(ImageStore { folder: info.docker_root_dir.unwrap_or_default().into(), images: images.collect() })
}

/// Removes an image without force, so it is kept if a container uses it or it has other tags.
pub(super) async fn delete(connection: &EngineConnection, image: &str) -> Result<(), RuntimeError> {
    let limit = connection.limits.change;
    let answer = connection
        .call(
            limit,
            |docker| async move { docker.remove_image(image, None::<RemoveImageOptions>, None).await },
        )
        .await;
    match answer {
        Err(error) if !error.is(404) => Err(error.on_change(image)),
        _ => Ok(()),
    }
}
