//! Validates an alerting configuration, field by field.
//!
//! See `master/metrics` for the syntax check of expressions.

use std::{collections::BTreeSet, time::Duration};

use super::{
    AlertConfig, AlertReceiverSpec, AlertRouteSpec, AlertRule, EmailSecurity, EmailTarget, InhibitionRule,
    LabelSet, ReceiverKind,
};
use crate::{
    Violations,
    access::credential,
    metric::{LabelMatcher, MatchOp},
};

pub const MAX_RULES: usize = 500;
pub const MAX_RECEIVERS: usize = 100;
/// Maximum number of routes on all levels together.
pub const MAX_ROUTES: usize = 200;
const MAX_DEPTH: usize = 8;
const MAX_LABELS: usize = 32;
/// Maximum length of names, labels and matchers.
const MAX_TEXT: usize = 1_024;
/// Maximum length of an annotation.
const MAX_ANNOTATION: usize = 4_096;
const MAX_WORDS: usize = 64;
const LONGEST: Duration = Duration::from_hours(24 * 365);
const SHORTEST_REPEAT: Duration = Duration::from_secs(1);

impl AlertConfig {
    /// All errors of the configuration, except those in expressions.
    #[must_use]
    pub fn violations(&self) -> Violations {
        let mut found = Violations::default();
        check_labels("labels", &self.labels, &mut found);
        if self.rules.len() > MAX_RULES {
            found.add("rules", format!("too many rules: {} (the limit is {MAX_RULES})", self.rules.len()));
        }
        let mut names = BTreeSet::new();
        for (at, rule) in self.rules.iter().enumerate() {
            rule.check(&format!("rules[{at}]"), &mut found);
            if !names.insert(&rule.name) {
                found.add(format!("rules[{at}].name"), format!("{:?} is specified twice", rule.name));
            }
        }
        self.check_receivers(&mut found);
        self.check_routes(&mut found);
        for (at, inhibition) in self.inhibit.iter().enumerate() {
            inhibition.check(&format!("inhibit[{at}]"), &mut found);
        }
        found
    }

    fn check_receivers(&self, found: &mut Violations) {
        found.check_entries("receivers", self.receivers.len(), MAX_RECEIVERS);
        let mut names = BTreeSet::new();
        for (at, receiver) in self.receivers.iter().enumerate() {
            receiver.check(&format!("receivers[{at}]"), found);
            if !names.insert(&receiver.name) {
                found.add(format!("receivers[{at}].name"), format!("{:?} is specified twice", receiver.name));
            }
        }
    }

    fn check_routes(&self, found: &mut Violations) {
        let names: BTreeSet<&str> = self.receivers.iter().map(|one| one.name.as_str()).collect();
        let mut count = 0;
        check_route(&self.route, "route", &names, 0, &mut count, found);
        if count > MAX_ROUTES {
            found.add("route", format!("too many routes: {count} (the limit is {MAX_ROUTES})"));
        }
        if !self.route.matchers.is_empty() {
            found
                .add("route.matchers", "the root route matches every alert; put matchers under route.routes");
        }
        if self.route.receiver.is_empty() && !self.receivers.is_empty() {
            found.add("route.receiver", "is required when there are receivers");
        }
    }
}

fn check_route(
    route: &AlertRouteSpec,
    field: &str,
    receivers: &BTreeSet<&str>,
    depth: usize,
    count: &mut usize,
    found: &mut Violations,
) {
    *count += 1;
    if depth > MAX_DEPTH {
        found.add(field, format!("routes are nested more than {MAX_DEPTH} levels deep"));
        return;
    }
    check_matchers(&format!("{field}.matchers"), &route.matchers, found);
    if depth > 0 && route.matchers.is_empty() {
        found.add(format!("{field}.matchers"), "at least one matcher is required");
    }
    if !route.receiver.is_empty() && !receivers.contains(route.receiver.as_str()) {
        found.add(format!("{field}.receiver"), format!("the receiver {:?} is not defined", route.receiver));
    }
    for (at, label) in route.group_by.iter().flatten().enumerate() {
        if label != "..." && wrong_label(label) {
            found.add(format!("{field}.group_by[{at}]"), format!("{label:?} is not a valid label name"));
        }
    }
    for (name, value, least) in [
        ("group_wait", route.group_wait, Duration::ZERO),
        ("group_interval", route.group_interval, SHORTEST_REPEAT),
        ("repeat_interval", route.repeat_interval, SHORTEST_REPEAT),
    ] {
        if value.is_some_and(|value| value < least || value > LONGEST) {
            found.add(format!("{field}.{name}"), format!("must be between {least:?} and {LONGEST:?}"));
        }
    }
    for (at, child) in route.routes.iter().enumerate() {
        check_route(child, &format!("{field}.routes[{at}]"), receivers, depth + 1, count, found);
    }
}

impl AlertRule {
    fn check(&self, field: &str, found: &mut Violations) {
        let wrong =
            self.name.is_empty() || self.name.len() > MAX_TEXT || self.name.contains(char::is_control);
        if wrong {
            found.add(format!("{field}.name"), "a name of at most 1024 characters is required");
        }
        if self.severity.len() > MAX_TEXT {
            found.add(format!("{field}.severity"), "is too long");
        }
        check_labels(&format!("{field}.labels"), &self.labels, found);
        check_labels(&format!("{field}.annotations"), &self.annotations, found);
        for (name, value) in [("for", self.hold), ("keep_firing_for", self.keep_firing)] {
            if value > LONGEST {
                found.add(format!("{field}.{name}"), format!("must be at most {LONGEST:?}"));
            }
        }
    }
}

impl AlertReceiverSpec {
    fn check(&self, field: &str, found: &mut Violations) {
        if self.name.is_empty() || self.name.len() > MAX_TEXT {
            found.add(format!("{field}.name"), "a name is required");
        }
        if self.timeout.is_some_and(|timeout| timeout.is_zero() || timeout > Duration::from_mins(5)) {
            found.add(format!("{field}.timeout"), "must be between 1ms and 5m");
        }
        match &self.kind {
            ReceiverKind::Webhook { url, .. } => check_url(&format!("{field}.webhook.url"), url, found),
            ReceiverKind::Alertmanager { urls, .. } => {
                if urls.is_empty() || urls.len() > MAX_WORDS {
                    found.add(format!("{field}.alertmanager.urls"), "1 to 64 addresses are required");
                }
                for (at, url) in urls.iter().enumerate() {
                    check_url(&format!("{field}.alertmanager.urls[{at}]"), url, found);
                }
            }
            ReceiverKind::Email(target) => target.check(&format!("{field}.email"), found),
            ReceiverKind::Exec { command } => {
                let field = format!("{field}.exec.command");
                if command.len() > MAX_WORDS || command.iter().any(|word| word.len() > MAX_ANNOTATION) {
                    found.add(&field, "is too long");
                }
                if !command.first().is_some_and(|program| program.starts_with('/')) {
                    found.add(field, "must start with the absolute path of an executable on the masters");
                }
            }
        }
    }
}

/// Checks the syntax of a URL. The masters decide whether they can send requests to it (`http`).
fn check_url(field: &str, url: &str, found: &mut Violations) {
    let is_web = url.starts_with("http://") || url.starts_with("https://") || credential::is_reference(url);
    if !is_web || url.len() > 2_048 || url.contains(|c: char| c.is_whitespace() || c.is_control()) {
        found.add(field, format!("{url:?} is not a valid URL such as http://host:9093/path"));
    }
}

impl EmailTarget {
    fn check(&self, field: &str, found: &mut Violations) {
        if self.host.is_empty() || self.host.len() > 255 || self.host.contains(char::is_whitespace) {
            found.add(format!("{field}.host"), "the host name of a mail server is required");
        }
        if !is_mailbox(&self.from) {
            found.add(format!("{field}.from"), format!("{:?} is not a valid address", self.from));
        }
        if self.to.is_empty() || self.to.len() > MAX_WORDS {
            found.add(format!("{field}.to"), "1 to 64 addresses are required");
        }
        for (at, to) in self.to.iter().enumerate().filter(|(_, to)| !is_mailbox(to)) {
            found.add(format!("{field}.to[{at}]"), format!("{to:?} is not a valid address"));
        }
        if !self.password_secret.is_empty() {
            if self.username.is_empty() || !self.password_file.is_empty() {
                found
                    .add(format!("{field}.password_secret"), "requires username, and excludes password_file");
            }
        } else if self.username.is_empty() != self.password_file.is_empty() {
            found.add(
                format!("{field}.password_file"),
                "username and password_file (or password_secret) must be set together",
            );
        }
        if !self.username.is_empty() && self.security == EmailSecurity::None {
            found.add(format!("{field}.security"), "password authentication requires TLS");
        }
    }
}

/// Checks only the syntax. The mail server decides whether the address exists.
fn is_mailbox(text: &str) -> bool {
    let address = text.split_once('<').map_or(text, |(_, rest)| rest.trim_end_matches('>'));
    let parts = address.split_once('@');
    text.len() <= 320
        && !text.contains(char::is_control)
        && parts.is_some_and(|(local, host)| !local.is_empty() && !host.is_empty() && !host.contains('@'))
}

impl InhibitionRule {
    fn check(&self, field: &str, found: &mut Violations) {
        for (name, matchers) in [("source", &self.source), ("target", &self.target)] {
            let field = format!("{field}.{name}");
            check_matchers(&field, matchers, found);
            found.add_if(matchers.is_empty(), field, "at least one matcher is required");
        }
        for (at, label) in self.equal.iter().enumerate().filter(|(_, label)| wrong_label(label)) {
            found.add(format!("{field}.equal[{at}]"), format!("{label:?} is not a valid label name"));
        }
    }
}

fn check_labels(field: &str, labels: &LabelSet, found: &mut Violations) {
    found.check_entries(field, labels.len(), MAX_LABELS);
    for (name, value) in labels {
        if wrong_label(name) || name.starts_with("__") {
            found.add(
                format!("{field}.{name}"),
                "is not a valid name: use letters, digits and _, and do not start with a digit",
            );
        }
        if value.len() > MAX_ANNOTATION {
            found.add(format!("{field}.{name}"), format!("is longer than {MAX_ANNOTATION} bytes"));
        }
    }
}

pub(super) fn check_matchers(field: &str, matchers: &[String], found: &mut Violations) {
    found.check_entries(field, matchers.len(), MAX_LABELS);
    for (at, text) in matchers.iter().enumerate() {
        if let Err(why) = matcher(text) {
            found.add(format!("{field}[{at}]"), why);
        }
    }
}

#[must_use]
pub fn wrong_label(name: &str) -> bool {
    let fits = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    name.is_empty() || name.len() > MAX_TEXT || !fits || name.starts_with(|c: char| c.is_ascii_digit())
}

/// Parses a matcher such as `severity="critical"` or `team=~"web|db"`. The quotes are optional.
///
/// # Errors
/// A description of the syntax error.
pub fn matcher(text: &str) -> Result<LabelMatcher, String> {
    let wrong = || format!("{text:?} is not a matcher such as severity=\"critical\" or team=~\"web|db\"");
    let at = text.find(['=', '!']).ok_or_else(wrong)?;
    let (label, rest) = text.split_at_checked(at).ok_or_else(wrong)?;
    let parts = MatchOp::ALL.into_iter().find_map(|op| Some((op, rest.strip_prefix(op.name())?)));
    let (op, value) = parts.ok_or_else(wrong)?;
    let (label, value) = (label.trim(), value.trim());
    let value = match value.strip_prefix('"') {
        Some(quoted) => {
            quoted.strip_suffix('"').ok_or_else(wrong)?.replace("\\\"", "\"").replace("\\\\", "\\")
        }
        None => value.to_owned(),
    };
    if wrong_label(label) || value.len() > MAX_TEXT {
        return Err(wrong());
    }
    LabelMatcher::new(label, op, value)
}
