//! Operating system support shared by masters and agents: settings, logging, the clock, the open file limit, durable
//! files, history directories, matching and merging of container logs, `/metrics` and systemd.
//!
//! Invariant: nothing here depends on the master or the agent. Differences between them are passed as arguments.
//!
//! See `config` in `master` and `agent` for the settings themselves, and `common` for domain types and pure code.

pub mod clock;
pub mod durable_file;
pub mod history_directory;
pub mod line_pattern;
pub mod log_merge;
pub mod logs;
pub mod open_files;
pub mod scrape;
pub mod settings;
pub mod systemd;
