//! The files and directories that a Compose project mounts: how the CLI packs them, how a node updates its copy, and
//! which of them are source or data. For a project that stays at its home: where a path really is, and how it is restored.
//!
//! Invariant: an update changes source files and never data. All functions block.
//!
//! The packed files travel as an image; see `skein-images`.

#![cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "only nodes unpack files"))]

mod git;
mod home_restore;
mod ignore_rules;
mod pack_cache;
mod packed_files;
mod physical_path;
// Only nodes unpack files.
#[cfg(target_os = "linux")]
mod unpacked_files;

pub use git::{commit_of, tracked_digest};
pub use home_restore::{HomeRestore, Rename, SOURCE_RECORD, source_record};
pub use ignore_rules::{PathRole, lacks_ignored_content, role_of_path};
pub use pack_cache::PackCache;
pub use packed_files::{
    MAX_PROJECT_BYTES, PackedFiles, SINGLE_FILE, VOLUME_RECORD, WritableMount, pack_files,
};
pub use physical_path::{PhysicalPath, file_identity};
#[cfg(target_os = "linux")]
pub use unpacked_files::{
    ProjectCopy, UnpackedVersion, expire_removed_files, has_written_files, last_modified,
};
