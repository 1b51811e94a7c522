//! Backups of the replicated state: the file format, the changes that need one, and the retention policy.
//!
//! Invariant: a file that is truncated, modified or encrypted with another key is rejected, never partially read. File
//! access and clocks are left to the callers (`master`, `cli`).

pub mod changes;
mod cipher;
pub mod file;
pub mod retention;

pub use cipher::FileKey;
pub use file::{Backup, BackupError, Header, Master};
