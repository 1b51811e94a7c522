//! The destination of scheduled backups: a local directory or a prefix in a bucket.

use std::{
    fmt, fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use tokio::task::spawn_blocking;

use super::{
    bucket::{BucketError, BucketPrefix, BucketSettings, bucket_url},
    folder,
    stored::StoredBackup,
};

/// A storage location for backups.
#[derive(Debug, Clone)]
pub enum BackupTarget {
    Folder(PathBuf),
    Bucket(Arc<BucketPrefix>),
}

/// Why the backups in a location cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("cannot read {}", folder.display())]
    Folder { folder: PathBuf, source: io::Error },
    #[error(transparent)]
    Bucket(#[from] BucketError),
}

impl From<PathBuf> for BackupTarget {
    fn from(folder: PathBuf) -> Self {
        Self::Folder(folder)
    }
}

impl From<BucketPrefix> for BackupTarget {
    fn from(folder: BucketPrefix) -> Self {
        Self::Bucket(Arc::new(folder))
    }
}

impl fmt::Display for BackupTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Folder(folder) => folder.display().fmt(f),
            Self::Bucket(folder) => folder.fmt(f),
        }
    }
}

impl BackupTarget {
    /// Returns the location that the `backup-dir` setting specifies.
    ///
    /// # Errors
    /// Lists the invalid settings by name.
    pub fn of_setting(path: &Path, bucket: &BucketSettings) -> Result<Self, Vec<String>> {
        if let Some(url) = bucket_url(path) {
            return BucketPrefix::new(url, bucket).map(Self::from);
        }
        if path.to_string_lossy().contains("://") {
            return Err(vec![format!(
                "backup-dir: {} is neither a directory nor s3://BUCKET/PREFIX",
                path.display()
            )]);
        }
        let needless: Vec<String> = bucket
            .names()
            .map(|name| format!("{name}: requires a bucket: set --backup-dir s3://BUCKET/PREFIX"))
            .collect();
        if needless.is_empty() { Ok(Self::Folder(path.to_owned())) } else { Err(needless) }
    }

    /// Returns all backups, newest first, including backups of other clusters and copies added manually.
    ///
    /// # Errors
    /// When the location cannot be read.
    pub async fn list(&self) -> Result<Vec<StoredBackup>, ReadError> {
        match self {
            Self::Folder(folder) => read_blocking(folder, folder::list).await,
            Self::Bucket(folder) => Ok(folder.list().await?),
        }
    }

    /// Like [`Self::list`], but without retries, because a user is waiting.
    ///
    /// # Errors
    /// When the location cannot be read.
    pub async fn list_once(&self) -> Result<Vec<StoredBackup>, ReadError> {
        match self {
            Self::Folder(_) => self.list().await,
            Self::Bucket(folder) => Ok(BucketPrefix::clone(folder).with_retry_delays(&[]).list().await?),
        }
    }

    /// Reads a whole backup without parsing it.
    pub(super) async fn read(&self, backup: &StoredBackup) -> Result<Bytes, ReadError> {
        match self {
            Self::Folder(folder) => {
                let file = backup.file.clone();
                read_blocking(folder, move |folder| fs::read(folder.join(file)).map(Bytes::from)).await
            }
            Self::Bucket(folder) => Ok(folder.read_all(&backup.file, backup.bytes).await?),
        }
    }
}

/// Runs `read` on a blocking thread, because the disk may be slow or network-mounted.
async fn read_blocking<T: Send + 'static>(
    folder: &Path,
    read: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T, ReadError> {
    let path = folder.to_owned();
    let done = spawn_blocking(move || read(&path)).await.map_err(io::Error::from).flatten();
    done.map_err(|source| ReadError::Folder { folder: folder.to_owned(), source })
}
