//! Table rows for pushed images and followed tags, and image references in other tables.

use skein_proto::v1::{FollowedImage, Image};

use super::{TableRow, text};

/// Omits the digest of a tagged image, as `docker service ls` does.
pub fn short(reference: &str) -> String {
    let has_tag = |name: &&str| name.rsplit('/').next().is_some_and(|last| last.contains(':'));
    reference.split('@').next().filter(has_tag).unwrap_or(reference).to_owned()
}

/// The tag of the image's reference.
pub fn version(image: &Image) -> &str {
    image.reference.rsplit(':').next().unwrap_or_default()
}

impl TableRow for Image {
    columns!(|image, now| {
        let nodes = match image.nodes.len() {
            0 => "none".to_owned(),
            1..=4 => image.nodes.join(","),
            count => text::count(count, "node"),
        };
        [
            column("STACK", image.stack.clone()),
            column("NAME", image.name.clone()),
            column("VERSION", version(image).to_owned()),
            column("SIZE", text::bytes(image.size_bytes)),
            wide("PLATFORM", image.platform.clone()),
            column("AGE", text::age(image.pushed_at.as_ref(), now)),
            column("NODES", nodes),
            column("USED BY", image.services.join(",")),
        ]
    });

    name_and_json!(|row| row.reference.clone(), "Image");
}

/// Shows the first of the tag's updates.
impl TableRow for FollowedImage {
    columns!(|tag, now| {
        let update = tag.updates.first().cloned().unwrap_or_default();
        let state = text::enum_word(update.state().as_str_name(), "IMAGE_UPDATE_STATE_");
        [
            column("STACK", tag.stack.clone()),
            column("IMAGE", tag.image.clone()),
            wide("SERVICES", tag.services.join(",")),
            column("CHECKED", text::age(tag.checked_at.as_ref(), now)),
            column("DIGEST", update.reference.rsplit(':').take(1).flat_map(str::chars).take(12).collect()),
            column("STATE", if tag.updates.is_empty() { "no update".to_owned() } else { state }),
            column("REASON", update.reason),
        ]
    });

    name_and_json!(|row| row.image.clone(), "FollowedImage");
}
