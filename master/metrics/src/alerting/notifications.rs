//! Uses the routes and the notification log to decide which receivers must be notified of which alerts.
//!
//! A notification is logged both before it is sent ([`DueNotification::intent`]) and afterwards. If the leader fails in between,
//! the next leader resends it. An alert that waits for its group or for a failing receiver is also logged, so that its
//! resolution is sent. Receivers may therefore see duplicates, but never miss an alert that outlasts `group_wait`.
//!
//! Invariant: a notification is sent only if it contains a change for its receiver or its repeat interval has elapsed.
//! Silenced and inhibited alerts do not trigger notifications, but their resolution is sent to every receiver that was
//! notified of them. Alertmanager expires alerts, so all of them are resent to it until they resolve.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use skein_common::{
    Timestamp,
    alert::{
        ALERT_NAME, Alert, AlertConfig, AlertPhase, AlertReceiverSpec, AlertRouteSpec, GroupKey, LabelSet,
        NO_SEVERITY, NotifiedState, ReceiverKind, SEVERITY,
    },
};
use skein_master_state::alerts::{AlertPass, AlertingState, NotificationLogEntry};

use super::{silences::Matchers, suppressed_alerts};

/// Alertmanager considers an alert resolved if it is not resent within this time. Each alert is sent with an end time
/// this far in the future.
pub const ALERTMANAGER_FORGETS: Duration = Duration::from_mins(5);
/// Alerts are therefore resent at this interval, as Prometheus does.
pub const ALERTMANAGER_REPEAT: Duration = Duration::from_mins(1);
/// The default rule whose label `receiver` names a failing receiver.
const RECEIVER_FAILING: &str = "AlertReceiverFailing";

/// A notification that must be sent to a receiver.
#[derive(Debug, Clone, PartialEq)]
pub struct DueNotification {
    pub group: GroupKey,
    pub receiver: Arc<AlertReceiverSpec>,
    /// The alerts of the group that the notification contains: firing ones, and resolved ones that the receiver still
    /// considers firing.
    pub alerts: Vec<NotificationAlert>,
    /// The notification contains no changes.
    pub is_repeat: bool,
    /// The log entry of the group before the notification.
    pub before: NotifiedState,
    /// The log entry of the group after the receiver has accepted the notification.
    pub after: NotifiedState,
}

#[derive(Debug, Clone, PartialEq)]
pub struct NotificationAlert {
    pub alert: Arc<Alert>,
    pub is_firing: bool,
}

impl DueNotification {
    /// A notification that is not recorded in the log.
    #[must_use]
    pub fn unlogged(group: GroupKey, receiver: AlertReceiverSpec, alerts: Vec<NotificationAlert>) -> Self {
        let (before, after) = Default::default();
        Self { group, receiver: Arc::new(receiver), alerts, is_repeat: false, before, after }
    }

    /// The log entry to write before sending. Until the result is known, the receiver may or may not have received the
    /// change. `None` = the log already records this, or the notification contains no change.
    #[must_use]
    pub fn intent(&self) -> Option<NotificationLogEntry> {
        let NotifiedState { at, firing, unsure } = &self.before;
        let (mut firing, mut unsure): (BTreeSet<_>, BTreeSet<_>) =
            (firing.iter().collect(), unsure.iter().collect());
        let is_news = |one: &&NotificationAlert| one.is_firing != firing.contains(&one.alert.labels);
        let news: Vec<_> = self.alerts.iter().filter(is_news).map(|one| &one.alert.labels).collect();
        let doubts = unsure.len();
        unsure.extend(news.iter().copied());
        firing.extend(news);
        let owned = |set: BTreeSet<&LabelSet>| set.into_iter().cloned().collect();
        (unsure.len() > doubts).then(|| NotificationLogEntry {
            group: self.group.clone(),
            firing: owned(firing),
            unsure: owned(unsure),
            at: *at,
        })
    }

    /// The log entry to write when the receiver has accepted the notification.
    #[must_use]
    pub fn entry_after_delivery(&self) -> NotificationLogEntry {
        let NotifiedState { at, firing, unsure } = self.after.clone();
        NotificationLogEntry { group: self.group.clone(), firing, unsure, at }
    }
}

/// How a route sends notifications, with all inherited settings filled in.
#[derive(Debug, Clone)]
struct RouteSettings {
    route: String,
    receiver: String,
    group_by: Vec<String>,
    group_wait: Duration,
    group_interval: Duration,
    repeat_interval: Duration,
    /// The alert matches a route with matchers, not only the root route.
    is_asked_for: bool,
}

/// The alerts of one group.
#[derive(Default)]
struct NotificationGroup {
    firing: Vec<Arc<Alert>>,
    resolved: Vec<Arc<Alert>>,
}

/// Returns the notifications that are due at `now`, and the changes to the log for groups without a notification in
/// flight. `repeated` holds the time of each group's last repeat notification that is not in the log.
#[must_use]
pub fn due_notifications(
    alerts: &AlertingState,
    now: Timestamp,
    repeated: &BTreeMap<GroupKey, Timestamp>,
) -> (Vec<DueNotification>, AlertPass) {
    let config = alerts.config();
    let receivers: BTreeMap<&str, Arc<AlertReceiverSpec>> =
        config.receivers.iter().map(|one| (one.name.as_str(), Arc::new(one.clone()))).collect();
    let muted = suppressed_alerts(alerts, now);
    let mut groups: BTreeMap<GroupKey, (RouteSettings, NotificationGroup)> = BTreeMap::new();
    for alert in alerts.alerts() {
        for manner in matching_routes(config, &alert.labels) {
            let Some(receiver) = receivers.get(manner.receiver.as_str()) else { continue };
            let manner = manner.fit_for(receiver);
            let key = manner.key(&alert.labels);
            let is_known =
                alerts.notified_state(&key).is_some_and(|told| told.firing.contains(&alert.labels));
            let is_muted = muted.get(&alert.labels).is_some_and(super::SuppressionReason::is_muted);
            let repeats = matches!(receiver.kind, ReceiverKind::Alertmanager { .. }) && is_known;
            let (_, group) = groups.entry(key).or_insert_with(|| (manner, NotificationGroup::default()));
            match alert.phase {
                AlertPhase::Firing if !is_muted || repeats => group.firing.push(alert.clone()),
                AlertPhase::Resolved if is_known => group.resolved.push(alert.clone()),
                _ => {}
            }
        }
    }
    let log = AlertPass {
        sent: groups.iter().filter_map(|(key, (_, group))| waiting(alerts, key, group)).collect(),
        drop_groups: unneeded(alerts, &groups),
        ..AlertPass::default()
    };
    let due = groups.into_iter().filter_map(|(key, (manner, group))| {
        let receiver = receivers.get(key.receiver.as_str())?.clone();
        let told = alerts.notified_state(&key).map(AsRef::as_ref);
        due(key, &manner, group, receiver, told, now, repeated)
    });
    (due.collect(), log)
}

/// Adds the alerts that have joined a group since its last notification to its log entry.
fn waiting(
    alerts: &AlertingState,
    key: &GroupKey,
    group: &NotificationGroup,
) -> Option<NotificationLogEntry> {
    let told = alerts.notified_state(key)?;
    let known: BTreeSet<&LabelSet> = told.firing.iter().collect();
    let new: BTreeSet<_> =
        group.firing.iter().map(|alert| &alert.labels).filter(|one| !known.contains(one)).collect();
    let with_new = |old: &[LabelSet]| -> Vec<LabelSet> {
        let all: BTreeSet<&LabelSet> = old.iter().chain(new.iter().copied()).collect();
        all.into_iter().cloned().collect()
    };
    (!new.is_empty()).then(|| NotificationLogEntry {
        group: key.clone(),
        firing: with_new(&told.firing),
        unsure: with_new(&told.unsure),
        at: told.at,
    })
}

/// Log entries without alerts, and those of groups that no longer exist because their route or their alerts are gone.
fn unneeded(
    alerts: &AlertingState,
    groups: &BTreeMap<GroupKey, (RouteSettings, NotificationGroup)>,
) -> Vec<GroupKey> {
    let is_needed = |key: &GroupKey, told: &NotifiedState| {
        groups.get(key).is_some_and(|(_, group)| {
            !group.firing.is_empty()
                || !group.resolved.is_empty()
                // The alert is pending again, and the receiver has not been notified of its previous resolution.
                || told.firing.iter().any(|labels| alerts.alert(labels).is_some())
        })
    };
    alerts
        .notification_log()
        .filter(|(key, told)| !is_needed(key, told))
        .map(|(key, _)| key.clone())
        .collect()
}

fn due(
    key: GroupKey,
    manner: &RouteSettings,
    group: NotificationGroup,
    receiver: Arc<AlertReceiverSpec>,
    told: Option<&NotifiedState>,
    now: Timestamp,
    repeated: &BTreeMap<GroupKey, Timestamp>,
) -> Option<DueNotification> {
    let known: BTreeSet<&LabelSet> = told.iter().flat_map(|told| told.firing.iter()).collect();
    let unsure: BTreeSet<&LabelSet> = told.iter().flat_map(|told| told.unsure.iter()).collect();
    let is_sure = |labels: &LabelSet| known.contains(labels) && !unsure.contains(labels);
    let news = group.firing.iter().any(|alert| !is_sure(&alert.labels));
    let over = !group.resolved.is_empty();
    // Receivers without `send_resolved` are not notified of resolutions; only their log entry is updated.
    let is_due = match told {
        None => {
            let first = group.firing.iter().filter_map(|alert| alert.fired_at).min()?;
            now.since(first) >= manner.group_wait
        }
        Some(told) if news || over => now.since(told.at) >= manner.group_interval,
        Some(told) => {
            let last = repeated.get(&key).copied().unwrap_or(told.at).max(told.at);
            !group.firing.is_empty() && now.since(last) >= manner.repeat_interval
        }
    };
    if !is_due {
        return None;
    }
    let said: BTreeSet<&LabelSet> =
        group.firing.iter().chain(&group.resolved).map(|alert| &alert.labels).collect();
    // Alerts that have been muted since then. The receiver still considers them firing and is notified of their
    // resolution.
    let kept = |known: &BTreeSet<&LabelSet>| -> BTreeSet<LabelSet> {
        known.difference(&said).map(|labels| (*labels).clone()).collect()
    };
    let mut firing = kept(&known);
    firing.extend(group.firing.iter().map(|alert| alert.labels.clone()));
    // Only the log changes, so the other alerts are not repeated early.
    let unannounced = told.filter(|_| over && !news && !receiver.send_resolved);
    let after = NotifiedState {
        at: unannounced.map_or(now, |told| told.at),
        firing: firing.into_iter().collect(),
        unsure: kept(&unsure).into_iter().collect(),
    };
    let told_of = |alert: Arc<Alert>, is_firing| NotificationAlert { alert, is_firing };
    let ends =
        group.resolved.into_iter().filter(|_| receiver.send_resolved).map(|alert| told_of(alert, false));
    let firing = group.firing.into_iter().filter(|_| unannounced.is_none());
    let alerts: Vec<NotificationAlert> = firing.map(|alert| told_of(alert, true)).chain(ends).collect();
    let (is_repeat, before) = (told.is_some() && !news && !over, told.cloned().unwrap_or_default());
    Some(DueNotification { group: key, receiver, alerts, is_repeat, before, after })
}

/// The names of the receivers that are notified of an alert with these labels.
#[must_use]
pub fn receivers_of(config: &AlertConfig, labels: &LabelSet) -> Vec<String> {
    let mut names: Vec<String> =
        matching_routes(config, labels).into_iter().map(|manner| manner.receiver).collect();
    names.retain(|name| !name.is_empty());
    names.sort();
    names.dedup();
    names
}

fn matching_routes(config: &AlertConfig, labels: &LabelSet) -> Vec<RouteSettings> {
    let root = RouteSettings {
        route: String::new(),
        receiver: String::new(),
        group_by: vec![ALERT_NAME.to_owned()],
        group_wait: AlertRouteSpec::GROUP_WAIT,
        group_interval: AlertRouteSpec::GROUP_INTERVAL,
        repeat_interval: AlertRouteSpec::REPEAT_INTERVAL,
        is_asked_for: false,
    };
    let mut found = Vec::new();
    descend(&config.route, &root, labels, &mut found);
    // A receiver cannot report its own failure, so that alert also goes where critical alerts go.
    let is_about_receiver = labels.get(ALERT_NAME).is_some_and(|name| name == RECEIVER_FAILING);
    if let Some(failing) = labels.get("receiver").filter(|_| is_about_receiver)
        && found.iter().all(|manner| manner.receiver == *failing)
    {
        let (mut critical, mut others) = (labels.clone(), Vec::new());
        critical.insert(SEVERITY.to_owned(), "critical".to_owned());
        descend(&config.route, &root, &critical, &mut others);
        found.extend(others.into_iter().filter(|manner| manner.receiver != *failing));
    }
    let alertmanagers = |name: &str| {
        let mut named = config.receivers.iter().filter(|one| one.name == name);
        named.any(|one| matches!(one.kind, ReceiverKind::Alertmanager { .. }))
    };
    // Alerts that need no attention are sent only to receivers of a route that matches them explicitly, and to
    // Alertmanagers, which have their own routes.
    let is_quiet = labels.get(SEVERITY).is_some_and(|severity| severity == NO_SEVERITY);
    found.retain(|manner: &RouteSettings| {
        let is_wanted = !is_quiet || manner.is_asked_for || alertmanagers(&manner.receiver);
        !manner.receiver.is_empty() && is_wanted
    });
    found
}

/// Returns whether the route matched.
fn descend(
    route: &AlertRouteSpec,
    above: &RouteSettings,
    labels: &LabelSet,
    found: &mut Vec<RouteSettings>,
) -> bool {
    if !Matchers::of(&route.matchers).matches_labels(labels) {
        return false;
    }
    let own = above.under(route);
    let mut is_taken = false;
    for child in &route.routes {
        let took = descend(child, &own, labels, found);
        is_taken |= took;
        if took && !child.goes_on {
            break;
        }
    }
    if !is_taken {
        found.push(own);
    }
    true
}

impl RouteSettings {
    fn under(&self, route: &AlertRouteSpec) -> Self {
        let mut matchers = route.matchers.clone();
        matchers.sort();
        let own = format!("{{{}}}", matchers.join(","));
        let inherited = |own: Option<Duration>, above: Duration| own.unwrap_or(above);
        Self {
            route: if self.route.is_empty() { own } else { format!("{}/{own}", self.route) },
            receiver: if route.receiver.is_empty() { self.receiver.clone() } else { route.receiver.clone() },
            group_by: route.group_by.clone().unwrap_or_else(|| self.group_by.clone()),
            group_wait: inherited(route.group_wait, self.group_wait),
            group_interval: inherited(route.group_interval, self.group_interval),
            repeat_interval: inherited(route.repeat_interval, self.repeat_interval),
            is_asked_for: self.is_asked_for || !route.matchers.is_empty(),
        }
    }

    /// Disables grouping for an Alertmanager, which groups alerts itself.
    fn fit_for(mut self, receiver: &AlertReceiverSpec) -> Self {
        if matches!(receiver.kind, ReceiverKind::Alertmanager { .. }) {
            self.group_by.clear();
            (self.group_wait, self.group_interval) = (Duration::ZERO, Duration::ZERO);
            self.repeat_interval = ALERTMANAGER_REPEAT;
        }
        self
    }

    fn key(&self, labels: &LabelSet) -> GroupKey {
        let each = self.group_by.iter().any(|label| label == "...");
        let common = labels.iter().filter(|(name, _)| each || self.group_by.iter().any(|by| by == *name));
        let labels = common.map(|(name, value)| (name.clone(), value.clone())).collect();
        GroupKey { route: self.route.clone(), receiver: self.receiver.clone(), labels }
    }
}
