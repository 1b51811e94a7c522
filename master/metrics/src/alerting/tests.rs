//! Simulates metrics, controller passes, receivers and leader changes.

mod chaos;
mod defaults;
mod limits;
mod monitored;
mod scenarios;
mod violations;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use skein_common::{
    Timestamp,
    alert::{
        Alert, AlertConfig, AlertPhase, AlertReceiverSpec, AlertRouteSpec, AlertRule, GroupKey, LabelSet,
        ReceiverKind,
    },
};
use skein_master_planner::testing::Cluster;
use skein_master_state::{CommandKind, alerts::AlertPass};

use super::*;
use crate::series::{Sample, SeriesStore};

pub(super) fn set(labels: &[(&str, &str)]) -> LabelSet {
    labels.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

pub(super) fn rule(name: &str, expr: &str, hold: u64) -> AlertRule {
    AlertRule {
        name: name.to_owned(),
        expr: expr.to_owned(),
        hold: Duration::from_secs(hold),
        severity: "warning".to_owned(),
        annotations: set(&[("summary", "{{ $labels.node }} at {{ $value }}")]),
        ..AlertRule::default()
    }
}

pub(super) fn webhook(name: &str) -> AlertReceiverSpec {
    let kind =
        ReceiverKind::Webhook { format: None, url: format!("http://{name}/"), headers: BTreeMap::new() };
    AlertReceiverSpec { name: name.to_owned(), kind, send_resolved: true, timeout: None }
}

pub(super) fn alertmanager(name: &str) -> AlertReceiverSpec {
    let kind = ReceiverKind::Alertmanager { urls: vec![format!("http://{name}/")], headers: BTreeMap::new() };
    AlertReceiverSpec { kind, ..webhook(name) }
}

/// The default rules are off. All alerts go to `hook` immediately and are repeated every hour.
pub(super) fn config(rules: Vec<AlertRule>) -> AlertConfig {
    AlertConfig {
        disabled: vec!["*".to_owned()],
        rules,
        route: AlertRouteSpec {
            receiver: "hook".to_owned(),
            group_wait: Some(Duration::ZERO),
            group_interval: Some(Duration::from_mins(1)),
            repeat_interval: Some(Duration::from_hours(1)),
            ..AlertRouteSpec::default()
        },
        receivers: vec![webhook("hook")],
        ..AlertConfig::default()
    }
}

/// The masters, their metrics, and the receivers.
pub(super) struct AlertingFixture {
    pub(super) cluster: Cluster,
    store: SeriesStore,
    recording_since: Timestamp,
    /// Exists only in the leader's memory.
    repeated: BTreeMap<GroupKey, Timestamp>,
    /// The values that every pass records.
    pub(super) figures: BTreeMap<String, f64>,
    /// Receivers reject all notifications.
    pub(super) deaf: bool,
    /// Receivers accept notifications, but their responses get lost.
    pub(super) dumb: bool,
    told: Vec<String>,
    commands: usize,
}

impl AlertingFixture {
    pub(super) fn new(config: AlertConfig) -> Self {
        let mut cluster = Cluster::new(2);
        cluster.accept(CommandKind::ConfigureAlerts { expected: None, config: Arc::new(config) });
        Self {
            recording_since: cluster.now,
            cluster,
            store: SeriesStore::default(),
            repeated: BTreeMap::new(),
            figures: BTreeMap::new(),
            deaf: false,
            dumb: false,
            told: Vec::new(),
            commands: 0,
        }
    }

    pub(super) fn measure(&mut self, node: &str, value: f64) {
        self.figures.insert(node.to_owned(), value);
    }

    /// A new leader takes over. It has only the replicated state.
    pub(super) fn fail_over(&mut self) {
        self.cluster.state = self.cluster.state.reloaded();
        self.store = SeriesStore::default();
        self.repeated.clear();
        self.recording_since = self.cluster.now;
    }

    /// Advances time by 15 s, then records metrics, evaluates rules and sends notifications.
    pub(super) fn pass(&mut self) {
        self.cluster.pass(Duration::from_secs(15));
        self.pass_now();
    }

    pub(super) fn pass_now(&mut self) {
        let judged = self.judge();
        self.propose(judged);
        let (notices, intents) = self.begin();
        self.propose(intents);
        let told = self.deliver_notifications(notices);
        self.propose(told);
    }

    /// Records the metrics and evaluates the rules.
    fn judge(&mut self) -> AlertPass {
        let now = self.cluster.now;
        let samples = self.figures.iter().map(|(node, value)| Sample {
            name: "figure",
            labels: [("node", node.as_str())].into(),
            value: *value,
        });
        self.store.record(now, samples);
        let alerts = self.cluster.state.alerts().clone();
        let rules = RuleSet::of(alerts.config());
        let warmth = RecordingSince { recording_since: self.recording_since };
        let judgement = evaluate_rules(&alerts, &rules, &self.store, now, warmth);
        assert_eq!(judgement.problems, []);
        AlertPass { steps: judgement.steps, ..AlertPass::default() }
    }

    /// The notifications that are due, and the log entries to write before sending them.
    fn begin(&self) -> (Vec<DueNotification>, AlertPass) {
        let (notices, mut log) =
            due_notifications(self.cluster.state.alerts(), self.cluster.now, &self.repeated);
        log.sent.extend(notices.iter().filter_map(DueNotification::intent));
        (notices, log)
    }

    /// Sends the notifications. Returns the log entries to write afterwards.
    fn deliver_notifications(&mut self, notices: Vec<DueNotification>) -> AlertPass {
        let mut pass = AlertPass::default();
        for notice in notices {
            if self.deaf {
                continue;
            }
            self.told.push(shown(&notice));
            if self.dumb {
                continue;
            }
            let is_alertmanager = matches!(notice.receiver.kind, ReceiverKind::Alertmanager { .. });
            if notice.is_repeat && is_alertmanager {
                self.repeated.insert(notice.group.clone(), notice.after.at);
            } else {
                pass.sent.push(notice.entry_after_delivery());
            }
        }
        pass
    }

    fn propose(&mut self, pass: AlertPass) {
        if !pass.is_empty() {
            self.commands += 1;
            self.cluster.accept(CommandKind::Alerts(pass));
            assert_eq!(self.cluster.state.reloaded(), self.cluster.state);
        }
    }

    pub(super) fn passes(&mut self, count: usize) {
        (0..count).for_each(|_| self.pass());
    }

    /// The notifications that were received since the last call.
    pub(super) fn take_received(&mut self) -> Vec<String> {
        std::mem::take(&mut self.told)
    }

    /// The number of commands that were proposed since the last call.
    pub(super) fn commands(&mut self) -> usize {
        std::mem::take(&mut self.commands)
    }

    pub(super) fn phases(&self) -> Vec<String> {
        let shown = |alert: &Arc<Alert>| {
            format!("{} {}", alert.labels.get("node").map_or(alert.rule(), String::as_str), alert.phase)
        };
        self.cluster.state.alerts().alerts().map(shown).collect()
    }

    pub(super) fn is_firing(&self) -> bool {
        self.cluster.state.alerts().alerts().any(|alert| alert.phase == AlertPhase::Firing)
    }

    pub(super) fn reasons(&self) -> Vec<String> {
        let events = self.cluster.state.events();
        events
            .filter(|event| event.reason.as_str().starts_with("Alert"))
            .map(|event| event.reason.to_string())
            .collect()
    }
}

/// `hook: +n1 -n2`: + is firing, - is resolved.
fn shown(notice: &DueNotification) -> String {
    let alerts: Vec<String> = notice
        .alerts
        .iter()
        .map(|one| {
            let sign = if one.is_firing { '+' } else { '-' };
            format!("{sign}{}", one.alert.labels.get("node").map_or("?", String::as_str))
        })
        .collect();
    format!("{}: {}", notice.group.receiver, alerts.join(" "))
}
