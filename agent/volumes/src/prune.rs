//! Deletes expired snapshots and the data that only they used.
//!
//! Invariant: unused packs are first marked, and deleted by a prune at least 23 hours later. So backups and restores
//! that are in progress keep working, and do not need a lock. See `budget` for the repository in the cluster.

use rustic_core::{
    PruneOptions, RusticError, RusticResult,
    jiff::{Span, Zoned},
    repofile::{SnapshotFile, SnapshotId},
};
use skein_volumes_protocol::{Backup, BackupScope};

use crate::{
    budget,
    explain::is_unavailable,
    index,
    repository::{Repository, RepositoryOpener},
    retention::{RetentionPolicy, ended_copies},
    snapshots,
    verify::{self, Damage},
};

/// How many hours unreferenced data stays reusable, because copies and failed backups are often retried.
const REUSED_WITHIN: i64 = 24;
/// Planning fails if another node saves a backup between the reads of the index and the snapshots.
const PLAN_ATTEMPTS: u32 = 5;

/// Applies the retention policy, and returns the service's remaining backups. In the cluster, it returns those that
/// the budget has deleted instead.
pub(crate) fn prune(access: &RepositoryOpener, policy: &RetentionPolicy) -> Result<Vec<Backup>, String> {
    let explain = |error: Box<RusticError>| access.explain(&error);
    let repositories: Vec<_> = access.all_existing().collect::<Result<_, _>>()?;
    if repositories.is_empty() {
        return Ok(Vec::new());
    }
    let _turn = access.lock()?;
    // The backups of an old key expire only in favor of those that have just been found complete.
    let mut kept = Vec::new();
    for (access, repository) in &repositories {
        let damage = delete_expired(access, repository, policy, &kept).map_err(explain)?;
        if !damage.is_empty() {
            return Err(format!("no space was freed because {}", verify::report(&access.location, &damage)));
        }
        kept.extend(snapshots::all(repository).map_err(explain)?);
    }
    if let Some(cluster) = access.cluster() {
        let repositories: Vec<_> = repositories.into_iter().map(|(_, repository)| repository).collect();
        return budget::enforce(cluster, &repositories, policy).map_err(explain);
    }
    access.remove_abandoned();
    let mut left = snapshots::list(&kept, Some(&policy.service), None);
    left.retain(|backup| policy.scope.contains(backup));
    Ok(left)
}

pub(crate) fn forget(
    access: &RepositoryOpener,
    service: &str,
    scope: BackupScope,
) -> Result<Vec<Backup>, String> {
    let is_own = |backup: Backup| backup.replica.service == service && scope.contains(&backup);
    delete_selected(access, |all| {
        all.iter().filter(|one| snapshots::describe(one).is_some_and(is_own)).map(|one| one.id).collect()
    })?;
    prune(access, &RetentionPolicy { scope, ..RetentionPolicy::default() })
}

/// Returns the damaged snapshots that remain. While there are any, it is unknown which data is unused. The retention
/// rules also count the `complete` snapshots of other repositories.
fn delete_expired(
    access: &RepositoryOpener,
    repository: &Repository,
    policy: &RetentionPolicy,
    complete: &[SnapshotFile],
) -> RusticResult<Damage> {
    let mut options = match access.cluster() {
        Some(cluster) => budget::prune_options(cluster.space()?)?,
        None => PruneOptions::default().keep_pack(Span::new().hours(REUSED_WITHIN)),
    };
    let mut attempts = 1..PLAN_ATTEMPTS;
    loop {
        let all = snapshots::all(repository)?;
        let judged = [&all[..], complete].concat();
        options.ignore_snaps = snapshots::among(&all, &policy.expired(&judged, |_| false, &Zoned::now())?);
        let error = match repository.prune_plan(&options) {
            // Planning succeeds only if every remaining snapshot is complete.
            Ok(plan) => {
                repository.delete_snapshots(&options.ignore_snaps)?;
                return repository.prune(&options, plan).map(|()| Damage::new());
            }
            Err(error) => error,
        };
        if is_unavailable(&error) || attempts.next().is_none() {
            return Err(error);
        }
        let mut damage = verify::incomplete(&index::for_reading(access, repository)?, &all)?;
        let expired = policy.expired(&judged, |id| damage.contains_key(id), &Zoned::now())?;
        let expired = snapshots::among(&all, &expired);
        repository.delete_snapshots(&expired)?;
        damage.retain(|id, _| !expired.contains(id));
        if !damage.is_empty() {
            return Ok(damage);
        }
    }
}

/// Deletes the content of a finished copy, and any left over from earlier copies.
pub(crate) fn delete_copy(access: &RepositoryOpener, id: &str) -> Result<(), String> {
    delete_selected(access, |all| ended_copies(all, Some(id), &Zoned::now()))
}

fn delete_selected(
    access: &RepositoryOpener,
    select: impl Fn(&[SnapshotFile]) -> Vec<SnapshotId>,
) -> Result<(), String> {
    for found in access.all_existing() {
        let (_, repository) = found?;
        let deleted = snapshots::all(&repository).and_then(|all| repository.delete_snapshots(&select(&all)));
        deleted.map_err(|error| access.explain(&error))?;
    }
    Ok(())
}
