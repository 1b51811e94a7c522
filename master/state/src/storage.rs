//! The records and commands about data on nodes. See `state::volumes` for the index that reads them.

pub mod backup_holders;
pub mod copies;
pub mod data_locations;
pub mod mirrors;
pub mod operations;
pub mod volume_backups;
pub mod volume_tasks;
