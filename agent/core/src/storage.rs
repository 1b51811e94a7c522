//! Decisions that protect the data in volumes and host paths.

pub mod anonymous_volumes;
pub mod foreign_writers;
pub mod host_paths;
pub mod leftovers;
pub mod mount_points;
