//! The alert for a cluster without a leader. Every master that sees no leader sends it, because rules are evaluated
//! only by a leader.
//!
//! Invariant: none of this is replicated, because replication requires a leader. While a master sees no leader, it
//! sends its own notifications with its name in the labels. It sends the resolution to every receiver that was notified
//! of the alert, even after a restart. Alertmanager is notified repeatedly, because it resolves alerts that are not refreshed.

use std::{collections::BTreeMap, error::Error, fs, io, path::Path, sync::Arc, time::Duration};

use futures_util::future::join_all;
use skein_common::{
    Timestamp,
    alert::{ALERT_NAME, Alert, AlertPhase, AlertReceiverSpec, GroupKey, LabelSet, ReceiverKind, SEVERITY},
};
use skein_master_consensus::store::Store;
use skein_master_metrics::alerting::{
    ALERTMANAGER_REPEAT, DueNotification, NO_LEADER, NotificationAlert, is_silenced, receivers_of,
};
use skein_master_state::alerts::AlertingState;
use skein_os::{clock, durable_file};
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::Notifier;
use crate::blocking;

/// Delay before the first notification; an election takes only a second or two.
const TOLD_AFTER: Duration = Duration::from_secs(60);
/// How long the resolution is retried for an unreachable receiver.
const OWED_FOR: Duration = Duration::from_hours(24);
/// Interval between checks, and between retries.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// Holds the [`Unresolved`] alert in the data directory.
const FILE: &str = "no-leader.json";

/// When the alert started, and the receivers that await its resolution.
type Unresolved = Option<(Timestamp, Vec<String>)>;

pub async fn run(store: Store, notifier: Notifier) {
    let mut ticks = interval(LOOK_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let directory = store.data_dir().to_owned();
    let mut saved = blocking::run(move || load(&directory)).await;
    let mut outage = Outage::resume(saved.clone(), Instant::now());
    loop {
        ticks.tick().await;
        let has_leader = store.leadership().borrow().leader_id.is_some();
        let now = ClockReading { instant: Instant::now(), time: clock::now() };
        // The leader does not contact a master that was removed.
        outage = Outage::after(outage, has_leader || store.is_removed(), now);
        if let Some(outage) = &mut outage {
            notify(&store, &notifier, outage, now).await;
        }
        let unresolved = outage.as_ref().and_then(Outage::unresolved);
        if unresolved != saved {
            saved.clone_from(&unresolved);
            let directory = store.data_dir().to_owned();
            if let Err(error) = blocking::run(move || save(&directory, unresolved.as_ref())).await {
                let error = &error as &dyn Error;
                tracing::warn!(error, "failed to save the state of the no-leader alert");
            }
        }
    }
}

async fn notify(store: &Store, notifier: &Notifier, outage: &mut Outage, now: ClockReading) {
    let notices = outage.notices(store.snapshot().alerts(), &store.status().name, now);
    // Notify all receivers concurrently, so that a slow one does not delay the others.
    let told = join_all(notices.iter().map(|notice| notifier.send_notification(notice, now.time))).await;
    for (notice, result) in notices.iter().zip(told) {
        match result {
            Ok(()) => outage.note(notice, now),
            Err(error) => {
                let (error, receiver) = (&error as &dyn Error, &notice.receiver.name);
                tracing::warn!(error, receiver, "no-leader notification failed; retrying");
            }
        }
    }
}

fn load(directory: &Path) -> Unresolved {
    serde_json::from_slice(&fs::read(directory.join(FILE)).ok()?).ok()
}

fn save(directory: &Path, unresolved: Option<&(Timestamp, Vec<String>)>) -> io::Result<()> {
    durable_file::replace(directory, FILE, &serde_json::to_vec(&unresolved)?)
}

/// A point in time on both the monotonic clock, for durations, and the wall clock, for display.
#[derive(Debug, Clone, Copy)]
struct ClockReading {
    instant: Instant,
    time: Timestamp,
}

/// A period without a leader. It is retained until every notified receiver has received the resolution.
#[derive(Debug)]
struct Outage {
    since: ClockReading,
    ended: Option<ClockReading>,
    /// Receivers that were sent the alert but not its resolution, with the time of their last notification.
    told: BTreeMap<String, Instant>,
}

impl Outage {
    fn resume(unresolved: Unresolved, instant: Instant) -> Option<Self> {
        let (time, receivers) = unresolved?;
        let told = receivers.into_iter().map(|name| (name, instant)).collect();
        Some(Self { since: ClockReading { instant, time }, ended: None, told })
    }

    fn unresolved(&self) -> Unresolved {
        (!self.told.is_empty()).then(|| (self.since.time, self.told.keys().cloned().collect()))
    }

    fn after(before: Option<Self>, has_leader: bool, now: ClockReading) -> Option<Self> {
        match before {
            None => (!has_leader).then(|| Self { since: now, ended: None, told: BTreeMap::new() }),
            Some(mut outage) if has_leader => {
                let ended = outage.ended.get_or_insert(now).instant;
                let is_owed = !outage.told.is_empty() && now.instant - ended < OWED_FOR;
                is_owed.then_some(outage)
            }
            // A new outage. Receivers that missed the previous resolution still consider the alert to be firing.
            Some(outage) if outage.ended.is_some() => Some(Self { since: now, ended: None, ..outage }),
            goes_on => goes_on,
        }
    }

    /// The notifications that are due now, according to the routes.
    fn notices(&self, alerts: &AlertingState, master: &str, now: ClockReading) -> Vec<DueNotification> {
        if self.ended.is_none() && now.instant - self.since.instant < TOLD_AFTER {
            return Vec::new();
        }
        let (alert, config) = (self.alert(master, alerts), alerts.config());
        let is_off = config.disabled.iter().any(|name| name == "*" || name == NO_LEADER);
        let is_quiet = is_off || is_silenced(alerts, &alert.labels, now.time);
        let names = receivers_of(config, &alert.labels);
        let is_due = |receiver: &&AlertReceiverSpec| match self.told.get(&receiver.name) {
            None => self.ended.is_none() && !is_quiet && names.contains(&receiver.name),
            // The resolution is sent even if the alert has since been silenced.
            Some(_) if self.ended.is_some() => true,
            Some(last) => {
                let forgets = matches!(receiver.kind, ReceiverKind::Alertmanager { .. });
                forgets && now.instant - *last >= ALERTMANAGER_REPEAT
            }
        };
        config.receivers.iter().filter(is_due).map(|receiver| notice(receiver, &alert)).collect()
    }

    /// Records that a notification was delivered.
    fn note(&mut self, notice: &DueNotification, now: ClockReading) {
        let name = &notice.receiver.name;
        match self.ended {
            None => drop(self.told.insert(name.clone(), now.instant)),
            Some(_) => drop(self.told.remove(name)),
        }
    }

    fn alert(&self, master: &str, alerts: &AlertingState) -> Alert {
        let mut labels: LabelSet = alerts.config().labels.clone();
        labels.extend(
            [(ALERT_NAME, NO_LEADER), (SEVERITY, "critical"), ("master", master)]
                .map(|(name, value)| (name.to_owned(), value.to_owned())),
        );
        let summary = format!("Master {master} has no leader");
        let description = "Without a leader, no changes are accepted and nothing is rescheduled; containers \
                           keep running. Run skein cluster status --stale for details.";
        let annotations = [("summary", summary.as_str()), ("description", description)];
        Alert {
            labels,
            annotations: annotations.map(|(name, text)| (name.to_owned(), text.to_owned())).into(),
            phase: if self.ended.is_some() { AlertPhase::Resolved } else { AlertPhase::Firing },
            value: "1".to_owned(),
            since: self.since.time,
            fired_at: Some(self.since.time),
            resolved_at: self.ended.map(|ended| ended.time),
            quiet_since: None,
        }
    }
}

/// Builds a notification. If the receiver does not want resolved alerts, the resolution is an empty notice, which sends
/// nothing.
fn notice(receiver: &AlertReceiverSpec, alert: &Alert) -> DueNotification {
    let is_firing = alert.phase == AlertPhase::Firing;
    let alerts = (is_firing || receiver.send_resolved)
        .then(|| NotificationAlert { alert: Arc::new(alert.clone()), is_firing })
        .into_iter()
        .collect();
    let group = GroupKey {
        route: NO_LEADER.to_owned(),
        receiver: receiver.name.clone(),
        labels: alert.labels.clone(),
    };
    DueNotification::unlogged(group, receiver.clone(), alerts)
}

#[cfg(test)]
mod tests;
