//! Saves volumes, or data streamed by the agent, as one backup.
//!
//! rustic skips files that it cannot read, and even files whose content it cannot store. A backup exists once its
//! snapshot file is written, so this module decides about that write.
//!
//! Invariant: a snapshot is written only if there was no error, the agent has confirmed it, and all its data is in the
//! repository. The data of a failed backup stays there, so the next backup does not have to write it again.
//!
//! See `volume_source` for how files are read.

use std::{
    fs,
    iter::{Once, once},
    path::{Path, PathBuf},
};

use rayon::ThreadPool;
use rustic_core::{
    BlobId, ErrorKind, ParentOptions, ReadSource, ReadSourceEntry, RusticError, RusticResult,
    SnapshotOptions, StringList,
    jiff::Timestamp,
    repofile::{BlobType, Metadata, Node, NodeType, SnapshotFile},
};
use skein_volumes_protocol::{Backup, BackupOptions, Replica, VolumeDirectory};

use crate::{
    completeness, file_metadata,
    index::{self, Inventory},
    pipe::{AgentDataReader, AgentSignals},
    problems::BackupErrors,
    repository::{Repository, RepositoryOpener},
    snapshots,
    staging::{BackupTimes, StagingCopy},
    volume_source::{ErrorRecordingReader, VolumeSource},
};

/// A backup that is about to be taken.
pub(crate) struct NewBackup {
    pub(crate) access: RepositoryOpener,
    pub(crate) agent: AgentSignals,
    pub(crate) tags: StringList,
    pub(crate) replica: Replica,
    pub(crate) options: BackupOptions,
    /// A thread with the normal priority, for the work that a paused service waits for.
    pub(crate) urgent: ThreadPool,
}

impl NewBackup {
    /// Saves the current content of the volumes' directories.
    pub(crate) fn save_volumes(self, mut volumes: Vec<VolumeDirectory>) -> Result<Backup, String> {
        volumes.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        volumes.dedup();
        for VolumeDirectory { name, folder } in volumes.iter().filter(|one| !one.folder.is_file()) {
            fs::read_dir(folder)
                .map_err(|error| format!("volume {name}: cannot read {}: {error}", folder.display()))?;
        }
        let (problems, progress) = (self.access.problems.clone(), self.access.progress.clone());
        if file_metadata::are_trusted_attributes_hidden() {
            problems.warn(
                "trusted.* attributes, if any, were not saved: skein-agent lacks CAP_SYS_ADMIN".to_owned(),
            );
        }
        let paths: Vec<_> = volumes.iter().map(|volume| Path::new("/").join(&volume.name)).collect();
        let mut source = VolumeSource::new(volumes, &self.options.excludes, problems, progress)?;
        source.source_records = self.options.source_records.clone();
        if self.options.staging.is_empty() {
            return self.save(&paths, ParentOptions::default(), |this, _, _| this.start(source));
        }
        self.save(&paths, ParentOptions::default(), |this, repository, current| {
            let previous = snapshots::latest_start(repository, &this.replica.node, &paths, current);
            let times =
                BackupTimes { previous: previous.map_err(|error| this.access.explain(&error))?, current };
            let copy = StagingCopy::prepare(source, &this.options, times)?;
            this.urgent.install(|| {
                let staged = this.start(copy)?.refresh(&this.access.problems)?;
                this.agent.wait_for_end().map(|()| staged)
            })
        })
    }

    /// Returns the source once it may be read.
    fn start<S>(&self, source: S) -> Result<S, String> {
        if self.options.waits_for_start {
            self.agent.wait_for_start()?;
        }
        Ok(source)
    }

    /// Saves the data that the agent streams as a single file.
    pub(crate) fn save_content(mut self) -> Result<Backup, String> {
        self.tags.add(snapshots::CONTENT.to_owned());
        let path = snapshots::content_path(&self.replica);
        let source = ContentSource { path: path.clone(), problems: self.access.problems.clone() };
        // Do not use a parent snapshot: rustic detects changes by size and timestamps, and streamed data has neither.
        self.save(&[path], ParentOptions::default().force(true), |this, _, _| this.start(source))
    }

    /// `open` receives the open repository and the time of the backup.
    fn save<S>(
        self,
        paths: &[PathBuf],
        parent: ParentOptions,
        open: impl FnOnce(&Self, &Repository, Timestamp) -> Result<S, String>,
    ) -> Result<Backup, String>
    where
        S: ReadSource<Open: Send, Iter: Send> + 'static,
    {
        let access = self.access.clone();
        let explain = |error: Box<RusticError>| access.explain(&error);
        let repository = access.writable()?;
        let (indexed, before) = index::for_backup(&access, &repository).map_err(explain)?;
        let snapshot =
            SnapshotOptions::default().host(self.replica.node.clone()).command("skein-volumes".to_owned());
        let snapshot = SnapshotFile { tags: self.tags.clone(), ..snapshot.to_snapshot().map_err(explain)? };
        let source = open(&self, &repository, snapshot.time.timestamp())?;
        let agent = self.options.staging.is_empty().then_some(self.agent);
        let source = CheckedSource { source, access: access.clone(), agent, repository, before };
        let options = rustic_core::BackupOptions::default().parent_opts(parent);
        let saved = indexed.archive(&options, &source, snapshot, paths).map_err(explain)?;
        Ok(snapshots::describe_as(self.replica, &saved))
    }
}

/// Adds the checks before a snapshot is written to a source.
struct CheckedSource<S> {
    source: S,
    access: RepositoryOpener,
    /// `None` = it has already confirmed the backup.
    agent: Option<AgentSignals>,
    repository: Repository,
    before: Inventory,
}

impl<S: ReadSource> ReadSource for CheckedSource<S> {
    type Open = S::Open;
    type Iter = S::Iter;

    fn size(&self) -> RusticResult<Option<u64>> {
        self.source.size()
    }

    fn entries(&self) -> Self::Iter {
        self.source.entries()
    }

    fn before_save(
        &self,
        snapshot: &mut SnapshotFile,
        new_blobs: Vec<(BlobType, BlobId)>,
    ) -> RusticResult<()> {
        let Self { source, access, agent, repository, before } = self;
        let reject = |reason: String| {
            access.problems.note(reason.clone());
            RusticError::new(ErrorKind::Other, reason)
        };
        access.problems.check().map_err(reject)?;
        source.before_save(snapshot, Vec::new())?;
        // The container resumes here, so that it does not wait for the check.
        agent.iter().try_for_each(AgentSignals::wait_for_end).map_err(reject)?;
        if let Some(path) =
            completeness::first_missing_in_new(access, repository, snapshot.tree, before, new_blobs)?
        {
            return Err(reject(format!(
                "no backup was saved because repository {} lost the data of {path:?}: check its storage, then retry",
                access.location
            )));
        }
        if let Some(point) = crate::pipe::POINT.get() {
            snapshots::set_point(snapshot, point);
        }
        snapshots::set_warnings(snapshot, &access.problems.warnings());
        Ok(())
    }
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
