//! Applies backups, restores, moves and losses of volumes.

mod copies;
pub(super) mod data_locations;
mod image_updates;
pub(super) mod lost_data;
pub(super) mod mirrors;
pub(super) mod volume_backups;
pub(super) mod volume_tasks;
