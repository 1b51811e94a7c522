//! Restores a backup, or one path in it, into new directories, or streams its content to the agent.
//!
//! Invariant: nothing is written or sent unless the repository has all the requested data.
//!
//! See `agent/src/volume_tasks` for what happens to a volume's previous content.

use std::path::{Component, Path, PathBuf};

use rustic_core::{
    LsOptions, RusticError,
    repofile::{Node, SnapshotFile},
};
use skein_volumes_protocol::{Backup, RestoreOptions, VolumeDirectory};

use crate::{
    completeness::CompletenessCheck,
    index::{self, Indexed},
    pipe::{AgentDataWriter, AgentSignals},
    repository::RepositoryOpener,
    snapshots,
    tree_writer::{self, ProgressWriter},
    verify,
};

/// What is restored from one volume, or the dump.
struct Selection {
    root: Node,
    /// The entries from below the root down to the requested path; empty if everything is restored.
    descent: Vec<(PathBuf, Node)>,
}

impl Selection {
    fn target(&self) -> (&Path, &Node) {
        self.descent.last().map_or((Path::new(""), &self.root), |(path, node)| (path, node))
    }
}

struct OpenBackup<'a> {
    access: &'a RepositoryOpener,
    repository: Indexed,
    snapshot: SnapshotFile,
}

/// Restores the volumes or, if there are none, sends the saved output of a command to the agent.
pub(crate) fn run(
    access: &RepositoryOpener,
    agent: &AgentSignals,
    id: &str,
    volumes: &[VolumeDirectory],
    options: &RestoreOptions,
) -> Result<Backup, String> {
    let (repository, snapshot) = find(access, id)?;
    let replica = snapshots::describe(&snapshot).map(|backup| backup.replica).unwrap_or_default();
    let described = snapshots::describe_as(replica, &snapshot);
    let backup = OpenBackup { access, repository, snapshot };
    let path = options.path.as_deref().unwrap_or(Path::new(""));
    if options.path.is_none() {
        access.progress.set_total_bytes(described.size_bytes);
    }
    let start = || if options.waits_for_start { agent.wait_for_start() } else { Ok(()) };
    match (snapshots::dump_name(&backup.snapshot), volumes) {
        (Some(name), []) => {
            let dump = backup.select(name, path)?;
            start()?;
            let mut output = ProgressWriter { writer: AgentDataWriter, progress: &access.progress };
            backup.repository.dump(&dump.root, &mut output).map_err(|error| access.explain(&error))?;
        }
        (Some(_), _) => {
            return Err(format!("backup {id} is the output of a command: restore it with `load`"));
        }
        (None, []) => return Err(format!("backup {id} consists of volumes: restore it without `load`")),
        (None, _) => {
            let selections = volumes.iter().map(|volume| backup.select(&volume.name, path));
            let selections = selections.collect::<Result<Vec<_>, _>>()?;
            start()?;
            for (volume, selection) in volumes.iter().zip(&selections) {
                backup.write(selection, &volume.folder)?;
            }
        }
    }
    Ok(Backup { warnings: access.problems.warnings(), ..described })
}

fn find(access: &RepositoryOpener, backup: &str) -> Result<(Indexed, SnapshotFile), String> {
    for found in access.all_existing() {
        let (access, repository) = found?;
        let snapshots = snapshots::all(&repository).map_err(|error| access.explain(&error))?;
        if let Some(snapshot) = snapshots.into_iter().find(|one| one.id.to_hex().as_str() == backup) {
            let indexed = index::for_reading(&access, &repository).map_err(|error| access.explain(&error))?;
            return Ok((indexed, snapshot));
        }
    }
    let location = &access.location;
    Err(format!("repository {location} has no backup {backup}: list its backups with `skein volume backups`"))
}

impl OpenBackup<'_> {
    /// Looks up a path in a volume, and checks that its data is complete.
    fn select(&self, volume: &str, path: &Path) -> Result<Selection, String> {
        let Self { access, repository, snapshot } = self;
        let explain = |error: Box<RusticError>| access.explain(&error);
        let child = |tree, name: &Path| {
            let Some(tree) = tree else { return Ok(None) };
            let tree = repository.get_tree(&tree).map_err(explain);
            tree.map(|tree| tree.nodes.into_iter().find(|node| node.name() == name))
        };
        let id = snapshot.id.to_hex();
        let id = id.as_str();
        let root = child(Some(snapshot.tree), Path::new(volume))?.ok_or_else(|| {
            format!(
                "backup {id} has no volume {volume}; it has {}",
                snapshot.paths.to_string().replace('/', "")
            )
        })?;
        let mut selection = Selection { root, descent: Vec::new() };
        for name in path.components().filter(|part| !matches!(part, Component::RootDir | Component::CurDir)) {
            let (above, directory) = selection.target();
            let node = child(directory.subtree, name.as_ref())?.ok_or_else(|| {
                format!(
                    "backup {id} has no {path:?} in {volume}: specify a path relative to the volume's root"
                )
            })?;
            selection.descent.push((above.join(name), node));
        }
        let (path, node) = selection.target();
        let path = Path::new("/").join(volume).join(path);
        match CompletenessCheck::new(repository)
            .in_node(path.components().as_path(), node)
            .map_err(explain)?
        {
            None => Ok(selection),
            Some(missing) => Err(format!(
                "repository {} is damaged: {}; choose another backup from `skein volume backups`",
                access.location,
                verify::lacks(snapshot, &missing)
            )),
        }
    }

    fn write(&self, selection: &Selection, directory: &Path) -> Result<(), String> {
        let ((base, target), options) = (selection.target(), LsOptions::default());
        let below = target.is_dir().then(|| self.repository.ls(target, &options)).transpose();
        let below = below.map_err(|error| self.access.explain(&error))?.into_iter().flatten();
        let below = below.map(|entry| entry.map(|(path, node)| (base.join(path), node)));
        let entries = selection.descent.iter().cloned().map(Ok).chain(below);
        tree_writer::restore(&self.repository, self.access, directory, &selection.root, entries)
    }
}
