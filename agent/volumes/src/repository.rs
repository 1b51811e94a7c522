//! Opens a repository, creating it for the first backup.
//!
//! Invariant: if several nodes try to create a repository concurrently, one succeeds and the others use its repository.
//! With two keys, each node could read only its own backups.

use std::{fs::File, sync::Arc, thread, time::Duration};

use rustic_core::{
    ConfigOptions, Credentials, FileType, KeyOptions, OpenStatus, ReadBackend, RepositoryBackends,
    RepositoryOptions, RusticError, RusticResult, WriteBackend,
};
use skein_volumes_protocol::{RepositoryConfig as Location, S3Access};

use crate::{
    bucket::{S3Backend, SCHEME},
    checked::{CheckedBackend, SaveConfirmation},
    directory::DirectoryBackend,
    explain::explain,
    problems::BackupErrors,
    progress::ProgressReporter,
};

pub(crate) type Repository<S = OpenStatus> = rustic_core::Repository<S>;

/// The time that a node may take to finish creating a repository in a bucket after it has written its key.
const CREATED_WITHIN: Duration = Duration::from_secs(30);

/// A repository that may not exist yet.
pub(crate) struct RepositoryOpener {
    pub(crate) location: String,
    pub(crate) problems: BackupErrors,
    pub(crate) progress: ProgressReporter,
    credentials: Credentials,
    place: RepositoryStorage,
    files: Arc<dyn WriteBackend>,
}

/// Where a repository is stored.
enum RepositoryStorage {
    Folder(DirectoryBackend),
    Bucket(S3Backend),
}

impl RepositoryStorage {
    fn new(location: &str, s3: Option<S3Access>) -> Result<Self, String> {
        if location.starts_with(SCHEME) {
            S3Backend::new(location, s3).map(Self::Bucket)
        } else {
            DirectoryBackend::open(location).map(Self::Folder)
        }
    }

    fn files(&self) -> Arc<dyn WriteBackend> {
        match self {
            Self::Folder(folder) => Arc::new(folder.clone()),
            Self::Bucket(bucket) => Arc::new(bucket.clone()),
        }
    }
}

impl RepositoryOpener {
    pub(crate) fn new(location: Location, consent: SaveConfirmation) -> Result<Self, String> {
        let Location { location, password, s3 } = location;
        let place = RepositoryStorage::new(&location, s3)?;
        let problems = BackupErrors::default();
        let files = CheckedBackend { files: place.files(), problems: problems.clone(), consent };
        Ok(Self {
            credentials: Credentials::Password(password),
            files: Arc::new(files),
            progress: ProgressReporter::report(),
            location,
            problems,
            place,
        })
    }

    /// Formats an error. If rustic continued after an earlier error, that one is reported as the cause.
    pub(crate) fn explain(&self, error: &RusticError) -> String {
        self.problems.check().err().unwrap_or_else(|| explain(&self.location, error))
    }

    /// Returns the repository; `None` = nothing has been saved there yet.
    pub(crate) fn existing(&self) -> Result<Option<Repository>, String> {
        self.find().map_err(|error| self.explain(&error))
    }

    /// Returns the repository, and creates it if necessary.
    pub(crate) fn existing_or_new(&self) -> Result<Repository, String> {
        if let Some(found) = self.existing()? {
            return Ok(found);
        }
        let _turn = self.lock()?;
        match self.existing()? {
            Some(found) => Ok(found),
            None => self.create().map_err(|error| self.explain(&error)),
        }
    }

    /// Waits until no other node creates or prunes the repository. A bucket has no locks.
    pub(crate) fn lock(&self) -> Result<Option<File>, String> {
        let RepositoryStorage::Folder(folder) = &self.place else { return Ok(None) };
        let locked = folder.lock().map(Some);
        locked.map_err(|error| {
            self.explain(&RusticError::with_source(
                rustic_core::ErrorKind::Backend,
                "failed to lock the repository",
                error,
            ))
        })
    }

    /// Removes temporary files that killed processes left behind. A failure does not affect other operations.
    pub(crate) fn remove_abandoned(&self) {
        let RepositoryStorage::Folder(folder) = &self.place else { return };
        if let Err(error) = folder.remove_abandoned() {
            eprintln!("incomplete files remain in {}: {error}", self.location);
        }
    }

    fn closed(&self) -> RusticResult<Repository<()>> {
        let backends = RepositoryBackends::new(Arc::clone(&self.files), None);
        let options = RepositoryOptions::default().no_cache(true);
        Repository::new_with_progress(&options, &backends, self.progress.clone())
    }

    fn find(&self) -> RusticResult<Option<Repository>> {
        let closed = self.closed()?;
        match closed.config_id()? {
            Some(_) => closed.open(&self.credentials).map(Some),
            None => Ok(None),
        }
    }

    fn create(&self) -> RusticResult<Repository> {
        self.files.create()?;
        if !self.files.list(FileType::Pack)?.is_empty() {
            let reason = "it has data but no `config` file; restore that file, or use another directory";
            return Err(RusticError::new(rustic_core::ErrorKind::Repository, reason));
        }
        let keys = self.files.list(FileType::Key)?;
        if !keys.is_empty() && matches!(self.place, RepositoryStorage::Bucket(_)) {
            thread::sleep(CREATED_WITHIN);
            if let Some(found) = self.find()? {
                return Ok(found);
            }
        }
        // These keys are useless: they were left by a process that was killed while creating the repository.
        for key in keys {
            self.files.remove(FileType::Key, &key, false)?;
        }
        let created =
            self.closed()?.init(&self.credentials, &KeyOptions::default(), &ConfigOptions::default());
        match created {
            // In a bucket, another node may have won the race.
            Err(error) => self.find()?.ok_or(error),
            created => created,
        }
    }
}
