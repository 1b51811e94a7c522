//! Keeps the repository in the cluster small enough that the next backups fit.
//!
//! Invariant: the latest backup of each replica stays, as does the latest one in which each volume had data. The last
//! one before a loss is deleted only if nothing else makes room for the next backups.

use rustic_core::{
    LimitOption, PruneOptions, RusticResult,
    jiff::Zoned,
    repofile::{SnapshotFile, SnapshotId},
};
use skein_volumes_protocol::{Backup, BackupRetentionRules};

use crate::{
    cluster::{ClusterBackend, Space},
    repository::Repository,
    retention::{RetentionPolicy, series},
    snapshots,
};

/// The masters run nothing else during this prune, so it deletes unused data immediately.
pub(crate) fn prune_options(space: Space) -> RusticResult<PruneOptions> {
    // Repacked data exists twice until the prune ends.
    let repack: LimitOption = (space.limit.saturating_sub(space.used) / 2).to_string().parse()?;
    let options = PruneOptions::default().instant_delete(true).fast_repack(true);
    Ok(options.max_repack(repack).max_unused(LimitOption::Percentage(10)))
}

/// Deletes backups that the retention rules would keep, until the repositories are small enough, and returns them.
pub(crate) fn enforce(
    cluster: &ClusterBackend,
    repositories: &[Repository],
    policy: &RetentionPolicy,
) -> RusticResult<Vec<Backup>> {
    let (mut before, mut deleted) = (u64::MAX, Vec::new());
    loop {
        let space = cluster.space()?;
        if space.used <= space.limit / 2 || space.used >= before {
            return Ok(deleted);
        }
        let options = prune_options(space)?;
        // Planning succeeds only if every snapshot is complete.
        let plans: Vec<_> =
            repositories.iter().map(|one| one.prune_plan(&options)).collect::<RusticResult<_>>()?;
        let needed = Space { used: plans.iter().map(|plan| plan.stats.size_sum().used).sum(), ..space };
        let stored: Vec<_> = repositories.iter().map(snapshots::all).collect::<RusticResult<_>>()?;
        let all = stored.concat();
        let surplus = surplus(&all, policy, needed)?;
        if surplus.is_empty() {
            for (repository, plan) in repositories.iter().zip(plans) {
                repository.prune(&options, plan)?;
            }
            before = space.used;
        } else {
            for (repository, own) in repositories.iter().zip(&stored) {
                repository.delete_snapshots(&snapshots::among(own, &surplus))?;
            }
            deleted
                .extend(all.iter().filter(|one| surplus.contains(&one.id)).filter_map(snapshots::describe));
        }
    }
}

/// Selects the oldest backups of the replicas whose history takes the most space. A history below 1% of the limit stays.
fn surplus(all: &[SnapshotFile], policy: &RetentionPolicy, space: Space) -> RusticResult<Vec<SnapshotId>> {
    let (mut histories, mut growth) = (Vec::new(), 0);
    for latest_first in series(all, &policy.scope) {
        let backups: Vec<_> = latest_first.iter().filter_map(snapshots::describe).collect();
        let Some(service) = backups.first().map(|backup| backup.replica.service.clone()) else { continue };
        growth += backups.first_chunk().map_or(0, |[latest, _]| latest.added_bytes);
        let keep = BackupRetentionRules { last: 1, ..BackupRetentionRules::default() };
        let minimum = RetentionPolicy { service, keep, ..policy.clone() };
        let expendable = minimum.expired(&latest_first, |_| false, &Zoned::now())?;
        // Deleting a backup frees about as much as its successor has replaced or dropped.
        let freed = backups
            .array_windows()
            .map(|[next, own]| next.added_bytes.max(own.size_bytes.saturating_sub(next.size_bytes)));
        let history = latest_first.iter().skip(1).map(|one| one.id).zip(freed);
        histories.push(history.filter(|(id, _)| expendable.contains(id)).collect::<Vec<_>>());
    }
    let weight = |history: &[(SnapshotId, u64)]| history.iter().map(|(_, freed)| freed).sum::<u64>();
    let essential = space.used.saturating_sub(histories.iter().map(|history| weight(history)).sum());
    // History gets half of the remaining space, or less if the next backups would not fit at the current growth.
    let ceiling = space.limit / 5 * 4;
    let share = essential.midpoint(space.limit).min(ceiling.saturating_sub(growth)).max(space.limit / 2);
    let target = if policy.ignores_losses { ceiling } else { share };
    let (mut used, mut selected) = (space.used, Vec::new());
    while used > target
        && let Some(largest) = histories.iter_mut().max_by_key(|history| weight(history))
        && weight(largest) > space.limit / 100
        && let Some((id, freed)) = largest.pop()
    {
        used = used.saturating_sub(freed);
        selected.push(id);
    }
    if selected.is_empty() && !policy.ignores_losses {
        return surplus(all, &RetentionPolicy { ignores_losses: true, ..policy.clone() }, space);
    }
    Ok(selected)
}
