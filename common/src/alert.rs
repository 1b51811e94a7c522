//! Alerts: rules, routes, receivers, silences, and the state of each alert.
//!
//! Invariant: the masters can compile any configuration that has no violations. The timestamps and messages of alerts
//! are chosen by the proposer of a command and stored unchanged.
//!
//! See `master/metrics` for the expression language, and for when a receiver is notified.

mod check;
mod edit;

use std::{collections::BTreeMap, fmt, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{
    SilenceId, Timestamp,
    access::credential::{CredentialField, HasCredentials},
};

pub use self::check::{MAX_RECEIVERS, MAX_ROUTES, MAX_RULES, matcher, wrong_label};
pub use self::edit::{AlertEdit, AlertEditError};

/// Label names and values. They identify an alert.
pub type LabelSet = BTreeMap<String, String>;

/// The label that holds the name of the rule.
pub const ALERT_NAME: &str = "alertname";
/// The label with the severity of the alert.
pub const SEVERITY: &str = "severity";
/// Severity of alerts that need no attention. They are sent only to routes that match them explicitly.
pub const NO_SEVERITY: &str = "none";

/// The alerting configuration of the cluster: rules, routes and receivers.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AlertConfig {
    /// Added to every alert, so that receivers can distinguish clusters.
    pub labels: LabelSet,
    /// Default rules that are switched off; `*` = all of them.
    pub disabled: Vec<String>,
    /// A rule with the name of a default rule replaces it.
    pub rules: Vec<AlertRule>,
    pub route: AlertRouteSpec,
    pub receivers: Vec<AlertReceiverSpec>,
    pub inhibit: Vec<InhibitionRule>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AlertRule {
    pub name: String,
    /// Each element of the result is an alert.
    pub expr: String,
    /// The expression must hold for this long before the alert fires (`for` in Prometheus).
    pub hold: Duration,
    /// The alert keeps firing for this long after its expression has stopped holding.
    pub keep_firing: Duration,
    /// critical, warning, info, none, or any other word.
    pub severity: String,
    pub labels: LabelSet,
    pub annotations: LabelSet,
}

/// Selects the receiver of an alert. The first matching child route is used, or this route if no child matches.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AlertRouteSpec {
    /// For example `severity="critical"` or `team=~"web|db"`. All must match. The root route has none.
    pub matchers: Vec<String>,
    /// Empty = inherited from the parent route.
    pub receiver: String,
    /// Alerts with equal values of these labels are sent in one notification; `...` = one notification for each alert.
    /// `None` = inherited.
    pub group_by: Option<Vec<String>>,
    /// `None` = inherited.
    pub group_wait: Option<Duration>,
    pub group_interval: Option<Duration>,
    pub repeat_interval: Option<Duration>,
    /// The following sibling routes are tried as well (`continue` in Alertmanager).
    pub goes_on: bool,
    pub routes: Vec<AlertRouteSpec>,
}

impl AlertRouteSpec {
    pub const GROUP_WAIT: Duration = Duration::from_secs(30);
    pub const GROUP_INTERVAL: Duration = Duration::from_mins(5);
    pub const REPEAT_INTERVAL: Duration = Duration::from_hours(4);
}

/// A destination of notifications.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertReceiverSpec {
    pub name: String,
    pub kind: ReceiverKind,
    /// Also notify when an alert is resolved.
    pub send_resolved: bool,
    /// Timeout of one attempt; `None` = 10 s.
    #[serde(default)]
    pub timeout: Option<Duration>,
}

impl AlertReceiverSpec {
    pub const TIMEOUT: Duration = Duration::from_secs(10);
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReceiverKind {
    /// POST of Alertmanager's webhook payload, version 4, or of a chat message.
    Webhook {
        url: String,
        headers: BTreeMap<String, String>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        format: Option<ChatFormat>,
    },
    /// Every alert is sent to all of these Alertmanagers. They do the grouping and repeating.
    Alertmanager {
        urls: Vec<String>,
        headers: BTreeMap<String, String>,
    },
    Email(EmailTarget),
    /// A command that runs on the leader and receives the webhook payload on standard input.
    Exec {
        command: Vec<String>,
    },
}

/// The chat service that a webhook belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChatFormat {
    Slack,
    Discord,
    Telegram,
    Ntfy,
}

impl ChatFormat {
    /// The names in files and on the command line.
    pub const NAMES: [(&str, Self); 4] = [
        ("slack", Self::Slack),
        ("discord", Self::Discord),
        ("telegram", Self::Telegram),
        ("ntfy", Self::Ntfy),
    ];
}

impl HasCredentials for ReceiverKind {
    fn credential_fields(&mut self) -> Vec<CredentialField<'_>> {
        use CredentialField::{Url, Value};
        match self {
            Self::Webhook { url, headers, .. } => headers.values_mut().map(Value).chain([Url(url)]).collect(),
            Self::Alertmanager { urls, headers } => {
                headers.values_mut().map(Value).chain(urls.iter_mut().map(Url)).collect()
            }
            Self::Exec { command } => command.iter_mut().skip(1).map(Value).collect(),
            Self::Email(_) => Vec::new(),
        }
    }

    fn password_secret(&self) -> Option<&str> {
        let Self::Email(target) = self else { return None };
        Some(target.password_secret.as_str()).filter(|name| !name.is_empty())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct EmailTarget {
    pub host: String,
    /// 0 = the default port: 587, 25 without TLS, 465 with TLS from the start.
    pub port: u16,
    pub security: EmailSecurity,
    pub from: String,
    pub to: Vec<String>,
    /// Empty = no authentication.
    pub username: String,
    /// A file in the masters' credentials directory.
    pub password_file: String,
    /// The name of a secret, instead of a file.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub password_secret: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum EmailSecurity {
    #[default]
    StartTls,
    Tls,
    /// Allowed only without authentication.
    None,
}

/// While a source alert fires, no notification is sent for target alerts with the same values of the `equal` labels.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct InhibitionRule {
    pub source: Vec<String>,
    pub target: Vec<String>,
    pub equal: Vec<String>,
}

/// Suppresses notifications for matching alerts for a limited time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Silence {
    pub id: SilenceId,
    pub matchers: Vec<String>,
    pub starts_at: Timestamp,
    pub ends_at: Timestamp,
    /// The person who created the silence, for display.
    pub author: String,
    pub comment: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum AlertPhase {
    /// The expression holds, but not for long enough yet.
    Pending,
    Firing,
    /// The alert has stopped firing. It is kept until all receivers have been notified.
    Resolved,
}

impl fmt::Display for AlertPhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Pending => "pending",
            Self::Firing => "firing",
            Self::Resolved => "resolved",
        })
    }
}

/// An alert as it is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    /// They identify the alert; `alertname` and `severity` are among them.
    pub labels: LabelSet,
    pub annotations: LabelSet,
    pub phase: AlertPhase,
    /// The value of the expression at the last update of a firing alert or, while it is pending, when the expression
    /// became true.
    pub value: String,
    /// The expression has held since then.
    pub since: Timestamp,
    pub fired_at: Option<Timestamp>,
    pub resolved_at: Option<Timestamp>,
    /// The alert still fires, but its expression has not held since then.
    #[serde(default)]
    pub quiet_since: Option<Timestamp>,
}

impl Alert {
    /// The name of the rule that caused the alert.
    #[must_use]
    pub fn rule(&self) -> &str {
        self.labels.get(ALERT_NAME).map_or("", String::as_str)
    }

    #[must_use]
    pub fn severity(&self) -> &str {
        self.labels.get(SEVERITY).map_or("", String::as_str)
    }
}

/// Identifies a group of alerts that one receiver gets in one notification.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct GroupKey {
    /// The matchers of the route and its parents. They stay the same when other routes are added.
    pub route: String,
    pub receiver: String,
    /// The labels that the alerts of the group have in common.
    pub labels: LabelSet,
}

impl fmt::Display for GroupKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let labels = Vec::from_iter(self.labels.iter().map(|(name, value)| format!("{name}={value:?}")));
        write!(f, "{}:{}{{{}}}", self.route, self.receiver, labels.join(", "))
    }
}

/// The notifications that a receiver has been sent about a group, stored so that a new leader neither misses nor
/// repeats one.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NotifiedState {
    /// Time of the last delivered notification; zero = none yet.
    pub at: Timestamp,
    /// Alerts that the receiver considers firing, or may consider firing.
    pub firing: Vec<LabelSet>,
    /// The alerts in `firing` that the receiver may also consider resolved: the leader started to send a notification
    /// about them, and the outcome is unknown.
    #[serde(default)]
    pub unsure: Vec<LabelSet>,
}
