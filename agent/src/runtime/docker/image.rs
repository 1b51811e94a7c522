//! Chooses the image that a container is created from.
//!
//! Invariant: a restart uses the same image as before, even if its tag has since been moved or removed. The name is
//! resolved again only if that image is no longer on the node.
//!
//! See `pull` for pulling images and `images` for removing them.

use std::collections::{BTreeMap, HashSet};

use bollard::query_parameters::RemoveImageOptions;
use serde::{Deserialize, de::IgnoredAny};

use super::{
    super::{ContainerConfig, RuntimeError, StoredImage},
    connection::EngineConnection,
};

/// The name that engines before API 1.43 report for an untagged image.
const NAMELESS: &str = "<none>:<none>";

/// An image as the engine lists or inspects it.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ImageInspect {
    pub id: Option<String>,
    repo_tags: Option<Vec<String>>,
    config: Option<ImageConfig>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ImageConfig {
    exposed_ports: Option<BTreeMap<String, IgnoredAny>>,
}

#[derive(Debug, Deserialize)]
struct ImageUser {
    #[serde(rename = "ImageID")]
    image_id: Option<String>,
}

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
    SelectedImage { reference: reference.to_owned(), exposed: exposed.into_keys().collect() }
}

/// Returns `None` if the image is not on this node.
pub(super) async fn inspect(
    connection: &EngineConnection,
    image: &str,
) -> Result<Option<ImageInspect>, RuntimeError> {
    match connection.get(&format!("images/{image}/json")).await {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.is(404) => Ok(None),
        Err(error) => Err(error.on_read(image)),
    }
}

pub(super) async fn list(connection: &EngineConnection) -> Result<Vec<StoredImage>, RuntimeError> {
    let containers: Vec<ImageUser> =
        connection.get("containers/json?all=true").await.map_err(|error| error.on_read("containers"))?;
    let images: Vec<ImageInspect> =
        connection.get("images/json").await.map_err(|error| error.on_read("images"))?;
    let used: HashSet<String> = containers.into_iter().filter_map(|container| container.image_id).collect();
    let images = images.into_iter().filter_map(|image| {
        let names = image.repo_tags.into_iter().flatten().filter(|name| name != NAMELESS).collect();
        image.id.map(|id| StoredImage { is_used: used.contains(&id), names, id })
    });
    Ok(images.collect())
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
