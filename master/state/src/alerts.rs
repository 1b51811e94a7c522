//! The replicated part of alerting: the configuration, the state of each alert, silences, and the notification log.
//!
//! Invariant: alerts, notifications and silences are replicated; measurements are not. A new leader therefore neither
//! loses an alert nor sends its notification twice.
//!
//! See `skein-master-metrics` for rules, expressions and notifications.

use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use skein_common::{
    Revision, SilenceId, Timestamp,
    alert::{Alert, AlertConfig, AlertPhase, GroupKey, LabelSet, NotifiedState, Silence},
};

/// Maximum number of alerts. Additional alerts are not created.
pub const MAX_ALERTS: usize = 5_000;
/// Maximum number of silences, including expired ones.
pub const MAX_SILENCES: usize = 1_000;

/// The replicated state of alerting.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AlertingState {
    pub(crate) config: Arc<AlertConfig>,
    /// Revision of the last change of the configuration; 0 = never changed.
    pub(crate) modified_revision: Revision,
    pub(crate) alerts: OrdMap<LabelSet, Arc<Alert>>,
    pub(crate) silences: OrdMap<SilenceId, Arc<Silence>>,
    /// The notification log: what has been sent to each receiver about each group.
    pub(crate) told: OrdMap<GroupKey, Arc<NotifiedState>>,
}

impl AlertingState {
    #[must_use]
    pub const fn config(&self) -> &Arc<AlertConfig> {
        &self.config
    }

    #[must_use]
    pub const fn modified_revision(&self) -> Revision {
        self.modified_revision
    }

    /// Ordered by labels.
    pub fn alerts(&self) -> impl Iterator<Item = &Arc<Alert>> {
        self.alerts.values()
    }

    #[must_use]
    pub fn alert_count(&self) -> usize {
        self.alerts.len()
    }

    #[must_use]
    pub fn alert(&self, labels: &LabelSet) -> Option<&Arc<Alert>> {
        self.alerts.get(labels)
    }

    pub fn firing(&self) -> impl Iterator<Item = &Arc<Alert>> {
        self.alerts.values().filter(|alert| alert.phase == AlertPhase::Firing)
    }

    /// Ordered by id. Silences are kept for a while after they expire.
    pub fn silences(&self) -> impl Iterator<Item = &Arc<Silence>> {
        self.silences.values()
    }

    #[must_use]
    pub fn silence(&self, id: SilenceId) -> Option<&Arc<Silence>> {
        self.silences.get(&id)
    }

    /// What has been sent to this group's receiver.
    #[must_use]
    pub fn notified_state(&self, group: &GroupKey) -> Option<&Arc<NotifiedState>> {
        self.told.get(group)
    }

    /// What has been sent to each receiver.
    pub fn notification_log(&self) -> impl Iterator<Item = (&GroupKey, &Arc<NotifiedState>)> {
        self.told.iter()
    }
}

/// A change in the state of one alert.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertStep {
    pub labels: LabelSet,
    pub change: AlertChange,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AlertChange {
    /// The expression is true. The alert fires immediately if its rule has no `for`.
    Begin { annotations: LabelSet, value: String, fires: bool },
    /// The expression has been true for long enough. From feature level 5, this also updates an alert that is firing.
    Fire { annotations: LabelSet, value: String },
    /// The alert is still firing, but its expression is no longer true.
    Quiet,
    /// The expression of a firing alert is true again.
    Loud,
    /// The alert no longer fires. A pending alert is deleted.
    End { reason: String },
    /// All receivers have been notified that the alert is resolved.
    Forget,
}

/// A group's new entry in the notification log ([`NotifiedState`]).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotificationLogEntry {
    pub group: GroupKey,
    pub firing: Vec<LabelSet>,
    #[serde(default)]
    pub unsure: Vec<LabelSet>,
    pub at: Timestamp,
}

/// The results of one pass of the alert controller.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AlertPass {
    pub steps: Vec<AlertStep>,
    pub sent: Vec<NotificationLogEntry>,
    /// Groups that are resolved or whose route no longer exists.
    pub drop_groups: Vec<GroupKey>,
    /// Silences that expired long ago.
    pub drop_silences: Vec<SilenceId>,
}

impl AlertPass {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
