//! The alerting loop: evaluates the rules after each recording, sends the notifications that are due, and records the
//! results in the log.
//!
//! Invariant: `skein-master-metrics` makes the decisions. They are proposed as one command per pass, and only if
//! something changed. A group has at most one notification in flight. It is logged before it is sent, and the next one
//! waits until its result is logged. If the leader fails in between, the next leader resends the notification, so
//! receivers may see duplicates but miss nothing.
//!
//! See `notify` for delivery to receivers.

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    sync::Arc,
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use skein_common::{
    Revision, SilenceId, Timestamp,
    alert::{GroupKey, ReceiverKind},
    batches::by_size,
    time::backoff::Backoff,
};
use skein_master_consensus::store::{MAX_COMMAND_BYTES, Store};
use skein_master_metrics::alerting::{
    self, AlertFacts, DueNotification, ReceiverTally, RecordingSince, RuleSet,
};
use skein_master_state::{
    Command, CommandKind,
    alerts::{AlertPass, AlertStep, AlertingState, NotificationLogEntry},
    command::Actor,
};
use tokio::{
    sync::mpsc,
    time::{Instant, MissedTickBehavior, interval},
};

use crate::{
    blocking,
    measurements::MetricHistory,
    notify::{self, Notifier, NotifyError},
    term_task_group::TermTaskGroup,
};

/// Interval between checks for due notifications.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Maximum number of notifications in flight.
const MOST_AT_ONCE: usize = 32;
/// Exponential backoff for a group whose notification failed, from `RETRY_FIRST` to `RETRY_MOST`.
const RETRY: Backoff = Backoff { initial: Duration::from_secs(2), max: Duration::from_mins(2) };
/// How long expired silences are retained.
const KEEP_SILENCES: Duration = Duration::from_hours(24 * 5);

/// What the leader knows about alerting in addition to the replicated state.
#[derive(Debug, Default)]
pub struct LeaderAlerts {
    pub notifier: Notifier,
    facts: Mutex<AlertFacts>,
}

impl LeaderAlerts {
    #[must_use]
    pub fn new(notifier: Notifier) -> Self {
        Self { notifier, facts: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, AlertFacts> {
        self.facts.lock()
    }

    #[must_use]
    pub fn facts(&self) -> AlertFacts {
        self.lock().clone()
    }
}

/// The result of one notification.
struct DeliveryResult {
    notice: DueNotification,
    result: Result<(), NotifyError>,
}

/// The backoff of a group whose notification failed.
struct DeliveryBackoff {
    after: Instant,
    failures: u32,
}

/// The leader's alerting loop.
struct AlertController {
    store: Store,
    history: Arc<MetricHistory>,
    /// Shared with the API.
    shared: Arc<LeaderAlerts>,
    tasks: TermTaskGroup,
    /// The compiled rules, with the configuration revision that they were compiled from.
    rules: Option<(Revision, Arc<RuleSet>)>,
    /// Groups whose notification is in flight, or whose result is not in the log yet.
    under_way: BTreeSet<GroupKey>,
    /// Results that are not in the log yet.
    unlogged: Vec<NotificationLogEntry>,
    /// When each group was last resent to Alertmanager. Resends are more frequent than their log entries.
    repeated: BTreeMap<GroupKey, Timestamp>,
    retries: BTreeMap<GroupKey, DeliveryBackoff>,
    went: mpsc::Sender<DeliveryResult>,
}

/// Runs until this master loses leadership. Notifications are sent from separate tasks.
pub async fn run(store: Store, history: Arc<MetricHistory>, shared: Arc<LeaderAlerts>, tasks: TermTaskGroup) {
    tokio::select! {
        () = watch(store, history, shared, tasks.clone()) => {}
        () = tasks.stopped() => {}
    }
}

async fn watch(store: Store, history: Arc<MetricHistory>, shared: Arc<LeaderAlerts>, tasks: TermTaskGroup) {
    let mut recorded = history.recorded();
    let mut ticks = interval(LOOK_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (sender, mut went) = mpsc::channel(MOST_AT_ONCE);
    let mut alarms = AlertController {
        store,
        history,
        shared,
        tasks,
        rules: None,
        under_way: BTreeSet::new(),
        unlogged: Vec::new(),
        repeated: BTreeMap::new(),
        retries: BTreeMap::new(),
        went: sender,
    };
    loop {
        tokio::select! {
            biased;
            Some(one) = went.recv() => {
                alarms.handle_delivery_result(one);
                // Batch all results that are already waiting into the same command.
                while let Ok(one) = went.try_recv() {
                    alarms.handle_delivery_result(one);
                }
                alarms.propose(AlertPass::default()).await;
            }
            changed = recorded.changed() => {
                if changed.is_err() {
                    return;
                }
                let at = *recorded.borrow_and_update();
                alarms.evaluate_rules(at).await;
            }
            _ = ticks.tick() => alarms.send_due_notifications().await,
        }
    }
}

impl AlertController {
    fn alerts(&self) -> Arc<AlertingState> {
        self.store.snapshot().alerts().clone()
    }

    fn rules(&mut self, alerts: &AlertingState) -> Arc<RuleSet> {
        let revision = alerts.modified_revision();
        match &self.rules {
            Some((of, rules)) if *of == revision => rules.clone(),
            _ => {
                let rules = Arc::new(RuleSet::of(alerts.config()));
                self.rules = Some((revision, rules.clone()));
                rules
            }
        }
    }

    /// Evaluates the rules with the samples recorded at `now`.
    async fn evaluate_rules(&mut self, now: Timestamp) {
        let alerts = self.alerts();
        let rules = self.rules(&alerts);
        let history = self.history.clone();
        let warmth = RecordingSince { recording_since: now - history.recording_for() };
        // This takes several milliseconds with many series, so it runs on a blocking thread.
        let judgement =
            blocking::run(move || alerting::evaluate_rules(&alerts, &rules, &*history.lock(), now, warmth))
                .await;
        self.note_problems(judgement.problems);
        // Split by size: annotations may be long, and a large outage fires thousands of alerts together.
        let weight = |step: &AlertStep| rmp_serde::to_vec_named(step).map_or(0, |bytes| bytes.len());
        for steps in by_size(judgement.steps, MAX_COMMAND_BYTES / 4, weight) {
            self.propose(AlertPass { steps, ..AlertPass::default() }).await;
        }
        self.send_due_notifications().await;
    }

    fn note_problems(&self, problems: Vec<alerting::RuleProblem>) {
        let problems: BTreeMap<String, String> =
            problems.into_iter().map(|one| (one.rule, one.problem)).collect();
        let mut facts = self.shared.lock();
        for (rule, problem) in problems.iter().filter(|(rule, _)| !facts.problems.contains_key(*rule)) {
            tracing::warn!(rule, problem, "failed to evaluate an alert rule; its alerts keep their state");
        }
        facts.problems = problems;
    }

    /// Starts every notification that is due and not in flight.
    async fn send_due_notifications(&mut self) {
        let (alerts, now) = (self.alerts(), self.store.now());
        let (notices, drop_groups) = alerting::due_notifications(&alerts, now, &self.repeated);
        let due: BTreeSet<GroupKey> = notices.iter().map(|notice| notice.group.clone()).collect();
        self.retries.retain(|group, _| due.contains(group));
        self.repeated.retain(|group, _| alerts.notification_log().any(|(known, _)| known == group));
        self.clear_receiver_problems(&alerts);
        let mut begun = Vec::new();
        for notice in notices {
            let waits = self.retries.get(&notice.group).is_some_and(|retry| Instant::now() < retry.after);
            if waits || self.under_way.len() >= MOST_AT_ONCE || self.under_way.contains(&notice.group) {
                continue;
            }
            self.under_way.insert(notice.group.clone());
            begun.push(notice);
        }
        // A group with a notification in flight will be written to the log again.
        let drop_groups = drop_groups.into_iter().filter(|group| !self.under_way.contains(group)).collect();
        let sent = begun.iter().filter_map(DueNotification::intent).collect();
        let is_logged = self.propose(AlertPass { sent, drop_groups, ..AlertPass::default() }).await;
        for notice in begun {
            if is_logged {
                self.spawn_delivery(notice, now);
            } else {
                self.under_way.remove(&notice.group);
            }
        }
    }

    fn spawn_delivery(&self, notice: DueNotification, now: Timestamp) {
        let (shared, tasks, went) = (self.shared.clone(), self.tasks.clone(), self.went.clone());
        self.tasks.spawn(async move {
            tokio::select! {
                result = shared.notifier.send_notification(&notice, now) => {
                    let _ = went.send(DeliveryResult { notice, result }).await;
                }
                // A slow receiver must not delay the next leader.
                () = tasks.stopped() => {}
            }
        });
    }

    /// Clears the problem of receivers without pending retries, and drops receivers that no longer exist.
    fn clear_receiver_problems(&self, alerts: &AlertingState) {
        let mut facts = self.shared.lock();
        let waiting: BTreeSet<&String> = self.retries.keys().map(|group| &group.receiver).collect();
        facts.receivers.retain(|name, _| alerts.config().receivers.iter().any(|one| one.name == *name));
        for (name, tally) in &mut facts.receivers {
            if !waiting.contains(name) {
                tally.problem = None;
            }
        }
    }

    /// Handles the result of a notification.
    fn handle_delivery_result(&mut self, DeliveryResult { notice, result }: DeliveryResult) {
        let (group, name) = (notice.group.clone(), notice.receiver.name.clone());
        let is_alertmanager = matches!(notice.receiver.kind, ReceiverKind::Alertmanager { .. });
        let outcome = match &result {
            Ok(()) if notice.is_repeat && is_alertmanager => {
                self.repeated.insert(group.clone(), notice.after.at);
                None
            }
            Ok(()) => Some(notice.entry_after_delivery()),
            Err(error) if error.may_have_been_delivered() => None,
            Err(_) => notice.entry_after_rejection(),
        };
        match outcome {
            Some(sent) => self.unlogged.push(sent),
            None => drop(self.under_way.remove(&group)),
        }
        let problem = result.err().map(|error| notify::chain(&error));
        if problem.is_some() {
            let failures = self.retries.get(&group).map_or(0, |retry| retry.failures) + 1;
            let wait = RETRY.after(failures);
            self.retries.insert(group, DeliveryBackoff { after: Instant::now() + wait, failures });
        } else {
            self.retries.remove(&group);
        }
        self.count(name, !notice.alerts.is_empty(), problem);
    }

    /// Counts successes and failures of a receiver, for status queries.
    fn count(&self, receiver: String, says_something: bool, problem: Option<String>) {
        let mut facts = self.shared.lock();
        let tally: &mut ReceiverTally = facts.receivers.entry(receiver.clone()).or_default();
        match &problem {
            None => tally.sent += u64::from(says_something),
            Some(problem) => {
                tally.failed += 1;
                if tally.problem.is_none() {
                    tracing::info!(receiver, problem, "notification failed; retrying");
                }
            }
        }
        tally.problem = problem;
    }

    /// Proposes the pass and any new results as one command, unless it is empty. Returns `false` if the command was not
    /// committed.
    async fn propose(&mut self, mut pass: AlertPass) -> bool {
        pass.sent.extend(self.unlogged.iter().cloned());
        pass.drop_silences = stale_silences(&self.alerts(), self.store.now());
        if pass.is_empty() {
            return true;
        }
        let actor = Actor::Controller("alerts".to_owned());
        let command = Command::by(actor, CommandKind::Alerts(pass));
        match self.store.propose(command).await {
            Ok(_) => {
                for sent in std::mem::take(&mut self.unlogged) {
                    self.under_way.remove(&sent.group);
                }
                true
            }
            Err(error) => {
                let error = &error as &dyn Error;
                tracing::warn!(error, "alerts not committed; retrying");
                false
            }
        }
    }
}

fn stale_silences(alerts: &AlertingState, now: Timestamp) -> Vec<SilenceId> {
    let old = now - KEEP_SILENCES;
    alerts.silences().filter(|silence| silence.ends_at < old).map(|silence| silence.id).collect()
}
