//! Copies the backups in the cluster to the outside location.
//!
//! Invariant: a copy keeps the ID of its original, and exists only once all its data does.

use std::collections::BTreeSet;

use rustic_core::{RusticError, RusticResult, repofile::SnapshotFile};
use skein_volumes_protocol::BackupScope;

use crate::{
    index::{self, Indexed},
    repository::{Repository, RepositoryOpener},
    retention, snapshots, verify,
};

/// Each replica's latest backup goes first and alone, so that neither history nor another's damage holds it up.
pub(crate) fn run(from: &RepositoryOpener, to: &RepositoryOpener, scope: &BackupScope) -> Result<(), String> {
    let (target, explain) = (to.writable()?, |error: Box<RusticError>| to.explain(&error));
    let present: BTreeSet<_> = snapshots::all(&target).map_err(explain)?.iter().map(snapshots::id).collect();
    let mut outcome = Ok(());
    for found in from.all_existing() {
        let (from, source) = found?;
        let mut series =
            retention::series(&snapshots::all(&source).map_err(|error| from.explain(&error))?, scope);
        let mut batches: Vec<_> = series.iter_mut().map(|own| vec![own.remove(0)]).collect();
        batches.push(series.concat());
        let source = index::for_reading(&from, &source).map_err(|error| from.explain(&error))?;
        for mut batch in batches {
            batch.retain(|one| !present.contains(&snapshots::id(one)));
            // The library would skip the blobs that the source lacks.
            let damage = verify::incomplete(&source, &batch).map_err(|error| from.explain(&error))?;
            batch.retain(|one| !damage.contains_key(&one.id));
            if !damage.is_empty() {
                outcome = outcome.and(Err(verify::report(&from.location, &damage)));
            }
            outcome = outcome.and(copy(&source, to, &target, &batch).map_err(explain));
            to.problems.check()?;
        }
    }
    outcome
}

fn copy(
    from: &Indexed,
    to: &RepositoryOpener,
    target: &Repository,
    batch: &[SnapshotFile],
) -> RusticResult<()> {
    if batch.is_empty() { Ok(()) } else { from.copy(&index::for_backup(to, target)?.0, batch) }
}
