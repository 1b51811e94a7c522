//! Saves volumes, or data streamed by the agent, as one backup.
//!
//! Invariant: a backup is either complete or does not exist. The data of a failed backup stays in the repository, so
//! the next backup does not have to write it again.
//!
//! See `volume_source` for how files are read, and `checked` for how incomplete backups are rejected.

use std::{
    iter::{Once, once},
    path::{Path, PathBuf},
};

use rustic_core::{
    BackupOptions, ErrorKind, ParentOptions, ReadSource, ReadSourceEntry, RusticError, RusticResult,
    SnapshotOptions,
    jiff::Timestamp,
    repofile::{Metadata, Node, NodeType},
};
use skein_volumes_protocol::{Backup, Replica, VolumeDirectory};

use crate::{
    pipe::AgentDataReader,
    problems::BackupErrors,
    repository::RepositoryOpener,
    snapshots,
    volume_source::{ErrorRecordingReader, VolumeSource},
};

/// Saves the current content of the volumes' directories.
pub(crate) fn volumes(
    access: &RepositoryOpener,
    replica: &Replica,
    volumes: Vec<VolumeDirectory>,
) -> Result<Backup, String> {
    folders(access, &snapshots::tags(replica), replica, volumes)
}

/// Saves volumes for a copy. The snapshot does not belong to any replica.
pub(crate) fn copy(
    access: &RepositoryOpener,
    node: String,
    volumes: Vec<VolumeDirectory>,
) -> Result<Backup, String> {
    folders(access, snapshots::COPY, &Replica { node, ..Replica::default() }, volumes)
}

fn folders(
    access: &RepositoryOpener,
    tags: &str,
    replica: &Replica,
    mut volumes: Vec<VolumeDirectory>,
) -> Result<Backup, String> {
    volumes.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    volumes.dedup();
    let paths: Vec<_> = volumes.iter().map(|volume| Path::new("/").join(&volume.name)).collect();
    let (problems, progress) = (access.problems.clone(), access.progress.clone());
    let source = VolumeSource { volumes, problems, progress };
    save(access, tags, replica, &source, &paths, ParentOptions::default())
}

/// Saves the data that the agent streams as a single file.
pub(crate) fn content(access: &RepositoryOpener, replica: &Replica) -> Result<Backup, String> {
    let path = snapshots::content_path(replica);
    let source = ContentSource { path: path.clone(), problems: access.problems.clone() };
    // Do not use a parent snapshot: rustic detects changes by size and timestamps, and streamed data has neither.
    let parent = ParentOptions::default().force(true);
    save(access, &snapshots::content_tags(replica), replica, &source, &[path], parent)
}

fn save<S>(
    access: &RepositoryOpener,
    tags: &str,
    replica: &Replica,
    source: &S,
    paths: &[PathBuf],
    parent: ParentOptions,
) -> Result<Backup, String>
where
    S: ReadSource<Open: Send, Iter: Send> + 'static,
{
    let repository = access.existing_or_new()?;
    let saved = || -> RusticResult<_> {
        let repository = repository.to_indexed_ids()?;
        let options = SnapshotOptions::default()
            .host(replica.node.clone())
            .command("skein-volumes".to_owned())
            .add_tags(tags)?;
        repository.archive(
            &BackupOptions::default().parent_opts(parent),
            source,
            options.to_snapshot()?,
            paths,
        )
    };
    let saved = saved().map_err(|error| access.explain(&error))?;
    Ok(snapshots::describe_as(replica.clone(), &saved))
}

struct ContentSource {
    path: PathBuf,
    problems: BackupErrors,
}

impl ReadSource for ContentSource {
    type Open = ErrorRecordingReader<AgentDataReader>;
    type Iter = Once<RusticResult<ReadSourceEntry<Self::Open>>>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Self::Iter {
        let reader = ErrorRecordingReader {
            reader: AgentDataReader::default(),
            path: self.path.clone(),
            problems: self.problems.clone(),
        };
        let now = Some(Timestamp::now());
        let meta = Metadata { mode: Some(0o600), mtime: now, atime: now, ctime: now, ..Metadata::default() };
        let name = self.path.file_name().ok_or_else(|| RusticError::new(ErrorKind::Internal, "no file name"));
        once(name.map(|name| ReadSourceEntry {
            path: self.path.clone(),
            node: Node::new_node(name, NodeType::File, meta),
            open: Some(reader),
        }))
    }
}
