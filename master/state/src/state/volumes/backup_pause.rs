//! How long a backup may pause a replica's writers. Data that has outgrown the cluster's limit gets one backup a day
//! with a longer pause, in the service's quietest hour.
//!
//! Invariant: everything is derived from the replica's last backup and last failure, so data that shrinks returns to
//! its schedule.

use std::time::Duration;

use skein_common::{
    Timestamp,
    instance::Slot,
    service::{AutoscaleMetric, BackupMethod, BackupPolicy},
};

use super::VolumeIndex;
use crate::{
    state::{BUCKET, DemandHistory, NOT_MEASURED, Service},
    storage::volume_backups::ReplicaBackups,
};

const LONG_PAUSE: Duration = Duration::from_mins(1);
const DAY: Duration = Duration::from_hours(24);

impl ReplicaBackups {
    /// The limit at which the last attempt has failed.
    #[must_use]
    pub fn exceeded_pause(&self) -> Option<Duration> {
        BackupPolicy::exceeded_pause(&self.failure.as_ref()?.reason)
    }

    /// Whether even the long pause was too short for the last attempt.
    #[must_use]
    pub fn has_exceeded_long_pause(&self) -> bool {
        self.exceeded_pause() >= Some(LONG_PAUSE)
    }
}

/// The hour of the day, in UTC, of a bucket of the demand history.
const fn hour_of(bucket: u64) -> u64 {
    bucket * BUCKET.as_secs() / 3600 % 24
}

/// `None` = some hour has never been measured.
fn quietest_hour(history: &DemandHistory) -> Option<u64> {
    let mean = |hour| {
        let buckets = (0..=history.newest).rev().zip(history.needs.iter().rev());
        let needs = buckets.filter(|(bucket, need)| hour_of(*bucket) == hour && **need != NOT_MEASURED);
        let (sum, count) = needs.fold((0, 0), |(sum, count), (_, need)| (sum + u64::from(*need), count + 1));
        Some((u64::checked_div(sum, count)?, hour))
    };
    (0..24).map(mean).collect::<Option<Vec<_>>>()?.into_iter().min().map(|(_, hour)| hour)
}

impl VolumeIndex<'_> {
    fn short_pause(self) -> Duration {
        Duration::from_secs(self.state.settings.config.volume_backups.max_pause_seconds().into())
    }

    /// Whether the replica gets only one backup a day. If that fails too, the next attempt omits its host paths, so that
    /// its volumes can keep their schedule.
    #[must_use]
    pub fn has_outgrown_pause(self, service: &Service, slot: Slot) -> bool {
        let (known, short) = (self.backups_of(service.id, slot), self.short_pause());
        let tries_volumes = known.has_exceeded_long_pause()
            && known.failure.as_ref().is_some_and(|failure| failure.count == 2)
            && service.spec.has_local_volumes()
            && !self.saved_host_paths(service).is_empty();
        *service.spec.backup_method() == BackupMethod::Copy
            && short < LONG_PAUSE
            && !(tries_volumes || known.latest().is_some_and(|last| last.omits_host_paths))
            && (known.exceeded_pause() >= Some(short)
                || known.latest().is_some_and(|last| last.pause > short))
    }

    /// The longest pause of the replica's next backup.
    #[must_use]
    pub fn pause_limit(self, service: &Service, slot: Slot) -> Duration {
        if self.has_outgrown_pause(service, slot) { LONG_PAUSE } else { self.short_pause() }
    }

    /// Whether a replica that has outgrown the pause may have its daily backup now.
    #[must_use]
    pub fn allows_long_pause(self, service: &Service, slot: Slot, now: Timestamp) -> bool {
        let known = self.backups_of(service.id, slot);
        let in_vain = known.failure.as_ref().filter(|_| known.has_exceeded_long_pause()).map(|one| one.at);
        let previous = in_vain.or(known.last);
        let mut histories = [AutoscaleMetric::Requests, AutoscaleMetric::Cpu].into_iter();
        let Some(hour) = histories.find_map(|metric| quietest_hour(self.state.demand(service.id, &metric)?))
        else {
            return previous.is_none_or(|at| at + DAY <= now);
        };
        let was_long =
            in_vain.is_some() || known.latest().is_some_and(|last| last.pause > self.short_pause());
        // The quietest hour can shift, or pass while the node is down.
        let has_paused = was_long && previous.is_some_and(|at| now < at + DAY / 2);
        let since = previous.or(known.failure.map(|failure| failure.since));
        (hour_of(DemandHistory::bucket(now)) == hour && !has_paused)
            || since.is_some_and(|at| at + DAY * 3 / 2 <= now)
    }

    /// When the replica's backup from `last` is too old.
    #[must_use]
    pub fn backup_overdue_at(self, service: &Service, slot: Slot, last: Timestamp) -> Option<Timestamp> {
        let scheduled = self.state.backup_policy(service)?.overdue(last)?;
        Some(if self.has_outgrown_pause(service, slot) { scheduled.max(last + DAY * 2) } else { scheduled })
    }
}
