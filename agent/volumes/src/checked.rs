//! Keeps incomplete backups out of a repository.
//!
//! rustic skips files that it cannot read, and even files whose content it cannot store, and then saves the backup
//! without them. A backup exists once its snapshot file is written, so this module rejects that write.
//!
//! Invariant: a snapshot is never written after an error, or without the agent's confirmation.

use std::sync::Arc;

use bytes::Bytes;
use rustic_core::{ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend};

use crate::{explain::explain, problems::BackupErrors};

/// Blocks until the agent confirms that the backup may be saved, or returns why it may not.
pub(crate) type SaveConfirmation = Box<dyn Fn() -> Result<(), String> + Send + Sync>;

pub(crate) struct CheckedBackend {
    pub(crate) files: Arc<dyn WriteBackend>,
    pub(crate) problems: BackupErrors,
    pub(crate) consent: SaveConfirmation,
}

impl CheckedBackend {
    fn record_error<T>(&self, done: RusticResult<T>) -> RusticResult<T> {
        done.inspect_err(|error| self.problems.note(explain(&self.files.location(), error)))
    }

    fn confirm_save(&self) -> Result<(), String> {
        self.problems.check()?;
        (self.consent)()
    }
}

impl ReadBackend for CheckedBackend {
    fn location(&self) -> String {
        self.files.location()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        self.files.list_with_size(kind)
    }

    fn list(&self, kind: FileType) -> RusticResult<Vec<Id>> {
        self.files.list(kind)
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        self.files.read_full(kind, id)
    }

    fn read_partial(
        &self,
        kind: FileType,
        id: &Id,
        cacheable: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        self.files.read_partial(kind, id, cacheable, offset, length)
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        self.files.warmup_path(kind, id)
    }
}

impl WriteBackend for CheckedBackend {
    fn create(&self) -> RusticResult<()> {
        self.record_error(self.files.create())
    }

    fn write_bytes(&self, kind: FileType, id: &Id, cacheable: bool, bytes: Bytes) -> RusticResult<()> {
        if kind == FileType::Snapshot {
            self.confirm_save().map_err(|reason| {
                self.problems.note(reason.clone());
                RusticError::new(ErrorKind::Other, reason)
            })?;
        }
        let written = self.files.write_bytes(kind, id, cacheable, bytes);
        // If writing the config fails, another node may have created the repository, which is harmless.
        if kind == FileType::Config { written } else { self.record_error(written) }
    }

    fn remove(&self, kind: FileType, id: &Id, cacheable: bool) -> RusticResult<()> {
        self.record_error(self.files.remove(kind, id, cacheable))
    }
}
