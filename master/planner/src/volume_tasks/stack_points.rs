//! The restore points of a stack: which backups of its replicas belong together, and which ones to restore.
//!
//! See `restore_points` for the choice among those of one replica.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use skein_common::Timestamp;
use skein_master_state::ClusterState;

use super::{catalog::Snapshot, restore_points::left_behind};

/// Follows a service's name in the backups that its restores take, which must not become its latest ones.
pub const BEFORE_RESTORE: &str = ".before-restore";
/// How many of a replica's writes a restore gives up so that it agrees with the others.
const LONGEST_SETBACK: Duration = Duration::from_hours(2);

/// The originals that moves have left of the stack's data, as far as a restore could take them.
#[must_use]
pub fn originals(state: &ClusterState, stack: &str) -> Vec<Snapshot> {
    let slots = |id| state.volumes().known_slots(id).into_iter().map(move |slot| (id, slot));
    let replicas = state.services_of_stack(stack).flat_map(|one| slots(one.id));
    replicas.flat_map(|replica| left_behind(state, replica)).filter(|one| one.obstacle.is_none()).collect()
}

/// The backups that this cluster has taken of the stack, grouped by the operation that took them. Latest first.
#[must_use]
pub fn list<'a>(state: &ClusterState, stack: &str, backups: &'a [Snapshot]) -> Vec<Vec<&'a Snapshot>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for one in backups.iter().filter(|one| one.is_local(state) && one.is_of_stack(state, stack)) {
        if !one.service.ends_with(BEFORE_RESTORE) {
            groups.entry(if one.group.is_empty() { &one.id } else { &one.group }).or_default().push(one);
        }
    }
    let mut groups = Vec::from_iter(groups.into_values());
    groups.sort_by_key(|group| Reverse(time_of(group)));
    groups
}

#[must_use]
pub fn time_of(group: &[&Snapshot]) -> Timestamp {
    group.iter().map(|one| one.created_at).max().unwrap_or_default()
}

/// Whether these backups have all data of their stack, as of one moment.
#[must_use]
pub fn is_simultaneous(backups: &[&Snapshot]) -> bool {
    let count = u32::try_from(backups.len());
    backups.iter().all(|one| Ok(one.simultaneous_count) == count && one.group == backups[0].group)
}

/// One backup of each replica, as of `at`: its latest, unless a slightly earlier one was taken along with the others.
#[must_use]
pub fn choose(
    state: &ClusterState,
    stack: &str,
    backups: &[Snapshot],
    at: Option<Timestamp>,
) -> Vec<Snapshot> {
    let is_removed = state.services_of_stack(stack).next().is_none();
    let is_eligible = |one: &&Snapshot| {
        at.map_or_else(|| !state.is_in_future(one.created_at), |at| one.created_at <= at)
            && one.obstacle.is_none()
            && (is_removed || state.service_by_name(&one.service).is_some())
    };
    let mut groups = list(state, stack, backups);
    groups.iter_mut().for_each(|group| group.retain(is_eligible));
    let mut all = groups.concat();
    all.sort_by_key(|one| one.created_at);
    let mut chosen: BTreeMap<_, _> = all.into_iter().map(|one| (replica_of(one), one)).collect();
    let setback = |one: &&Snapshot| chosen[&replica_of(one)].created_at.since(one.created_at);
    groups.retain(|group| {
        group.iter().map(setback).any(|lost| lost.is_zero())
            && group.iter().map(setback).all(|lost| lost <= LONGEST_SETBACK)
    });
    let largest = groups.into_iter().max_by_key(|group| (group.len(), time_of(group)));
    chosen.extend(largest.into_iter().flatten().map(|one| (replica_of(one), one)));
    chosen.into_values().cloned().collect()
}

pub(super) fn replica_of(backup: &Snapshot) -> (&str, u32, &str) {
    (&backup.service, backup.slot, if backup.slot == 0 { &backup.node } else { "" })
}
