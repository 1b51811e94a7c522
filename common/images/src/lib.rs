//! Images as files: the archives of `docker save` and `docker load`, a project's packed files, and the blob store of
//! a node.
//!
//! Invariant: no layer is ever held in memory as a whole. All functions block.

#![cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "only nodes unpack files"))]

mod database_files;
mod digest;
mod engine_store;
mod ignore_rules;
mod image_config;
mod load_archive;
mod pack_cache;
mod packed_files;
mod provenance;
mod saved_image;
mod store;
#[cfg(test)]
mod tests;
// Only nodes unpack files.
#[cfg(target_os = "linux")]
mod unpacked_files;

pub use database_files::is_database;
pub use ignore_rules::{PathRole, lacks_ignored_content, role_of_path};
pub use load_archive::{loaded_layers, write_load_archive};
pub use pack_cache::PackCache;
pub use packed_files::{MAX_PROJECT_BYTES, PackedFiles, VOLUME_RECORD, WritableMount, pack_files};
pub use provenance::ImageProvenance;
pub use saved_image::SavedImage;
pub use store::{BlobStatus, BlobStore};
#[cfg(target_os = "linux")]
pub use unpacked_files::{
    ProjectCopy, SINGLE_FILE, UnpackedVersion, expire_removed_files, has_written_files, last_modified,
};
