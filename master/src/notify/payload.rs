//! The JSON that receivers expect: version 4 of Alertmanager's webhook payload, and the input of Alertmanager's API.

use std::{collections::BTreeMap, time::Duration};

use serde::Serialize;
use skein_common::{
    Timestamp,
    alert::{LabelSet, NotifiedState},
};
use skein_master_metrics::alerting::{ALERTMANAGER_FORGETS, DueNotification, NotificationAlert};

/// Go's zero time, used as the end time of an alert that is still firing.
const NO_TIME: &str = "0001-01-01T00:00:00Z";

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct WebhookPayload<'a> {
    version: &'static str,
    group_key: String,
    truncated_alerts: u64,
    status: &'static str,
    receiver: &'a str,
    group_labels: &'a LabelSet,
    common_labels: LabelSet,
    common_annotations: LabelSet,
    #[serde(rename = "externalURL")]
    external_url: &'static str,
    alerts: Vec<WebhookAlert<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct WebhookAlert<'a> {
    status: &'static str,
    labels: &'a LabelSet,
    annotations: &'a LabelSet,
    starts_at: String,
    ends_at: String,
    #[serde(rename = "generatorURL")]
    generator_url: &'static str,
    fingerprint: String,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct PushedAlert<'a> {
    labels: &'a LabelSet,
    annotations: &'a LabelSet,
    starts_at: String,
    ends_at: String,
}

const fn status(is_firing: bool) -> &'static str {
    if is_firing { "firing" } else { "resolved" }
}

/// `firing` if any alert of the notice still fires.
pub(super) fn status_of(notice: &DueNotification) -> &'static str {
    status(notice.alerts.iter().any(|one| one.is_firing))
}

pub(super) fn webhook(notice: &DueNotification) -> Result<Vec<u8>, serde_json::Error> {
    let alerts = notice.alerts.iter().map(|one| WebhookAlert {
        status: status(one.is_firing),
        labels: &one.alert.labels,
        annotations: &one.alert.annotations,
        starts_at: began(one).to_string(),
        ends_at: if one.is_firing { NO_TIME.to_owned() } else { ended(one).to_string() },
        generator_url: "",
        fingerprint: fingerprint(&one.alert.labels),
    });
    serde_json::to_vec(&WebhookPayload {
        version: "4",
        group_key: notice.group.to_string(),
        truncated_alerts: 0,
        status: status_of(notice),
        receiver: &notice.receiver.name,
        group_labels: &notice.group.labels,
        common_labels: common(notice.alerts.iter().map(|one| &one.alert.labels)),
        common_annotations: common(notice.alerts.iter().map(|one| &one.alert.annotations)),
        external_url: "",
        alerts: alerts.collect(),
    })
}

/// The input of Alertmanager's API. A firing alert gets an end time in the near future, at which Alertmanager resolves
/// it unless it is sent again.
pub(super) fn alertmanager(notice: &DueNotification, now: Timestamp) -> Result<Vec<u8>, serde_json::Error> {
    let alerts = notice.alerts.iter().map(|one| PushedAlert {
        labels: &one.alert.labels,
        annotations: &one.alert.annotations,
        starts_at: began(one).to_string(),
        ends_at: if one.is_firing { now + ALERTMANAGER_FORGETS } else { ended(one) }.to_string(),
    });
    serde_json::to_vec(&alerts.collect::<Vec<_>>())
}

fn began(one: &NotificationAlert) -> Timestamp {
    one.alert.fired_at.unwrap_or(one.alert.since)
}

/// Alertmanager rejects an alert that ends before it starts.
fn ended(one: &NotificationAlert) -> Timestamp {
    let began = began(one);
    one.alert.resolved_at.unwrap_or(began).max(began + Duration::from_millis(1))
}

fn common<'a>(mut sets: impl Iterator<Item = &'a LabelSet>) -> LabelSet {
    let mut common: BTreeMap<_, _> = sets.next().cloned().unwrap_or_default();
    for set in sets {
        common.retain(|name, value| set.get(name) == Some(value));
    }
    common
}

/// Hashes names and values, as Prometheus' client library does.
fn fingerprint(labels: &LabelSet) -> String {
    hash(labels.iter().flat_map(|(name, value)| [name.as_str(), value]))
}

/// FNV-1a over words, each followed by 0xff.
fn hash<'a>(words: impl Iterator<Item = &'a str>) -> String {
    const PRIME: u64 = 0x0100_0000_01b3;
    let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
    for byte in words.flat_map(|word| word.bytes().chain([0xff])) {
        hash = (hash ^ u64::from(byte)).wrapping_mul(PRIME);
    }
    format!("{hash:016x}")
}

/// Identifies the content of a notice. A retry has the same id, so that a receiver can drop duplicates.
pub(super) fn id(notice: &DueNotification, now: Timestamp) -> String {
    let is_logged = notice.after != NotifiedState::default();
    let since = if is_logged { notice.before.at } else { now };
    let mut words = vec![notice.group.to_string(), since.to_string()];
    for one in &notice.alerts {
        words.extend([
            status(one.is_firing).to_owned(),
            fingerprint(&one.alert.labels),
            began(one).to_string(),
        ]);
    }
    format!("{}.{}", hash(words.iter().map(String::as_str)), since.unix_ms())
}

/// The subject line, such as `[FIRING:2] NodeDown`.
pub(super) fn subject(notice: &DueNotification) -> String {
    let firing = notice.alerts.iter().filter(|one| one.is_firing).count();
    let common = common(notice.alerts.iter().map(|one| &one.alert.labels));
    let name = common.get(skein_common::alert::ALERT_NAME).map_or("alerts", String::as_str);
    let count = if firing == 0 { String::new() } else { format!(":{firing}") };
    let subject = format!("[{}{count}] {name}", status_of(notice).to_uppercase());
    subject.chars().filter(|c| !c.is_control()).take(200).collect()
}

/// A plain-text body with one paragraph per alert.
pub(super) fn text(notice: &DueNotification) -> String {
    let mut text = String::new();
    for one in &notice.alerts {
        let get = |set: &LabelSet, name: &str| set.get(name).cloned().unwrap_or_default();
        let (state, name) = (status(one.is_firing), one.alert.rule());
        text.push_str(&format!(
            "{} {name}: {}\n",
            state.to_uppercase(),
            get(&one.alert.annotations, "summary")
        ));
        for (name, value) in one.alert.annotations.iter().filter(|(name, _)| *name != "summary") {
            text.push_str(&format!("  {name}: {value}\n"));
        }
        for (name, value) in &one.alert.labels {
            text.push_str(&format!("  {name} = {value}\n"));
        }
        text.push_str(&format!("  since {}\n", began(one)));
        if !one.is_firing {
            text.push_str(&format!("  until {}\n", ended(one)));
        }
        text.push('\n');
    }
    text.push_str(&format!("Sent to receiver {} of a Skein cluster.\n", notice.receiver.name));
    text
}
