//! The files and directories that a Compose project mounts: how the CLI packs them, how a node updates its copy, and
//! which of them are source or data.
//!
//! Invariant: an update changes source files and never data. All functions block.
//!
//! The packed files travel as an image; see `skein-images`.

#![cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "only nodes unpack files"))]

mod database_files;
mod ignore_rules;
mod pack_cache;
mod packed_files;
// Only nodes unpack files.
#[cfg(target_os = "linux")]
mod unpacked_files;

pub use database_files::is_database;
pub use ignore_rules::{PathRole, lacks_ignored_content, role_of_path};
pub use pack_cache::PackCache;
pub use packed_files::{MAX_PROJECT_BYTES, PackedFiles, VOLUME_RECORD, WritableMount, pack_files};
#[cfg(target_os = "linux")]
pub use unpacked_files::{
    ProjectCopy, SINGLE_FILE, UnpackedVersion, expire_removed_files, has_written_files, last_modified,
};
