//! Conversions of alerting configurations (both ways), and of alerts and silences (outgoing only).

use std::{collections::BTreeMap, time::Duration};

use skein_common::{
    Violations,
    alert::{
        Alert, AlertConfig, AlertPhase, AlertReceiverSpec, AlertRouteSpec, AlertRule, ChatFormat,
        EmailSecurity, EmailTarget, InhibitionRule, ReceiverKind, Silence,
    },
};

use super::{duration_to_wire, field_reader::FieldReader, mirrored::WireEnum as _, time::unless_zero};
use crate::v1;

/// Bounds the recursion. Validation rejects such deep routes anyway.
const MAX_DEPTH: usize = 16;

mirror!(InhibitionRule <=> v1::AlertInhibition { source, target, equal });
mirror_enum!(AlertPhase <=> v1::AlertPhase { Pending, Firing, Resolved });
mirror_enum!(ChatFormat <=> v1::ChatFormat { Slack, Discord, Telegram, Ntfy });
mirror_enum!(EmailSecurity <=> v1::EmailSecurity { StartTls as Starttls, Tls, None });

/// Reports all structural errors. The masters check the content (`master/metrics`).
impl TryFrom<v1::AlertConfig> for AlertConfig {
    type Error = Violations;

    fn try_from(wire: v1::AlertConfig) -> Result<Self, Violations> {
        let mut found = Violations::default();
        let rules = wire.rules.into_iter().enumerate();
        let rules = rules.map(|(at, wire)| rule(wire, &format!("rules[{at}]"), &mut found)).collect();
        let receivers = wire.receivers.into_iter().enumerate();
        let receivers = receivers
            .filter_map(|(at, wire)| receiver(wire, &format!("receivers[{at}]"), &mut found))
            .collect();
        let route = route(wire.route.unwrap_or_default(), "route", 0, &mut found);
        let config =
            incoming!(wire => AlertConfig { labels, disabled, inhibit } with { rules, route, receivers });
        found.into_result(config)
    }
}

fn duration(wire: Option<prost_types::Duration>, field: String, found: &mut Violations) -> Option<Duration> {
    FieldReader { found }.duration(&field, wire)
}

fn rule(wire: v1::AlertRule, field: &str, found: &mut Violations) -> AlertRule {
    let hold = duration(wire.hold, format!("{field}.for"), found).unwrap_or_default();
    let keep_firing =
        duration(wire.keep_firing, format!("{field}.keep_firing_for"), found).unwrap_or_default();
    incoming!(wire => AlertRule { name, expr, severity, labels, annotations } with { hold, keep_firing })
}

fn route(wire: v1::AlertRoute, field: &str, depth: usize, found: &mut Violations) -> AlertRouteSpec {
    if depth > MAX_DEPTH {
        found.add(field, format!("routes are nested more than {MAX_DEPTH} deep"));
        return AlertRouteSpec::default();
    }
    let children = wire.routes.into_iter().enumerate();
    let routes =
        children.map(|(at, wire)| route(wire, &format!("{field}.routes[{at}]"), depth + 1, found)).collect();
    AlertRouteSpec {
        matchers: wire.matchers,
        receiver: wire.receiver,
        group_by: wire.group_by.map(|by| by.labels),
        group_wait: duration(wire.group_wait, format!("{field}.group_wait"), found),
        group_interval: duration(wire.group_interval, format!("{field}.group_interval"), found),
        repeat_interval: duration(wire.repeat_interval, format!("{field}.repeat_interval"), found),
        goes_on: wire.goes_on,
        routes,
    }
}

fn receiver(wire: v1::AlertReceiver, field: &str, found: &mut Violations) -> Option<AlertReceiverSpec> {
    use v1::alert_receiver::Kind;
    let timeout = duration(wire.timeout, format!("{field}.timeout"), found);
    let kind = match wire.kind {
        Some(Kind::Webhook(one)) => {
            let format = ChatFormat::from_number(one.format);
            let format =
                FieldReader { found }.known(&format!("{field}.webhook.format"), one.format, format)?;
            ReceiverKind::Webhook { url: one.url, headers: one.headers.into_iter().collect(), format }
        }
        Some(Kind::Alertmanager(one)) => {
            ReceiverKind::Alertmanager { urls: one.urls, headers: one.headers.into_iter().collect() }
        }
        Some(Kind::Email(one)) => ReceiverKind::Email(email(one, &format!("{field}.email"), found)),
        Some(Kind::Exec(one)) => ReceiverKind::Exec { command: one.command },
        None => {
            found.add(field, "one of webhook, alertmanager, email, exec is required");
            return None;
        }
    };
    Some(AlertReceiverSpec {
        name: wire.name,
        kind,
        send_resolved: wire.send_resolved.unwrap_or(true),
        timeout,
    })
}

fn email(wire: v1::EmailReceiver, field: &str, found: &mut Violations) -> EmailTarget {
    let security = Option::<EmailSecurity>::from(wire.security()).unwrap_or(EmailSecurity::StartTls);
    let port = FieldReader { found }.port(&format!("{field}.port"), wire.port);
    incoming!(wire => EmailTarget { host, from, to, username, password_file, password_secret } with {
        port,
        security,
    })
}

outgoing! {
    AlertConfig => v1::AlertConfig { labels, disabled, inhibit }
    to_wire(config) {
        rules: config.rules.iter().map(Into::into).collect(),
        route: Some((&config.route).into()),
        receivers: config.receivers.iter().map(Into::into).collect(),
    }
}

outgoing! {
    AlertRule => v1::AlertRule { name, expr, severity, labels, annotations }
    to_wire(rule) { hold: unless_zero(rule.hold), keep_firing: unless_zero(rule.keep_firing) }
}

outgoing! {
    AlertRouteSpec => v1::AlertRoute {
        matchers, receiver, group_wait, group_interval, repeat_interval, goes_on,
    }
    to_wire(route) {
        group_by: route.group_by.clone().map(|labels| v1::AlertGroupBy { labels }),
        routes: route.routes.iter().map(Into::into).collect(),
    }
}

impl From<&AlertReceiverSpec> for v1::AlertReceiver {
    fn from(receiver: &AlertReceiverSpec) -> Self {
        use v1::alert_receiver::Kind;
        let unordered = |headers: &BTreeMap<String, String>| headers.clone().into_iter().collect();
        let kind = match &receiver.kind {
            ReceiverKind::Webhook { url, headers, format } => Kind::Webhook(v1::WebhookReceiver {
                url: url.clone(),
                headers: unordered(headers),
                format: format.map_or(0, ChatFormat::number),
            }),
            ReceiverKind::Alertmanager { urls, headers } => Kind::Alertmanager(v1::AlertmanagerReceiver {
                urls: urls.clone(),
                headers: unordered(headers),
            }),
            ReceiverKind::Email(target) => Kind::Email(target.into()),
            ReceiverKind::Exec { command } => Kind::Exec(v1::ExecReceiver { command: command.clone() }),
        };
        Self {
            name: receiver.name.clone(),
            kind: Some(kind),
            send_resolved: (!receiver.send_resolved).then_some(false),
            timeout: receiver.timeout.map(duration_to_wire),
        }
    }
}

outgoing!(EmailTarget => v1::EmailReceiver {
    host, port, security, from, to, username, password_file, password_secret,
});

// Without the receivers of the alert.
outgoing! {
    Alert => v1::Alert { labels, annotations, phase, value, since, fired_at, resolved_at }
    to_wire(alert) { ..Self::default() }
}

outgoing! {
    Silence => v1::Silence { matchers, starts_at, ends_at, author, comment }
    to_wire(silence) { id: silence.id.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full() -> AlertConfig {
        let headers = BTreeMap::from([("Authorization".to_owned(), "Bearer x".to_owned())]);
        let receiver = |name: &str, kind, send_resolved| AlertReceiverSpec {
            name: name.to_owned(),
            kind,
            send_resolved,
            timeout: (!send_resolved).then_some(Duration::from_secs(3)),
        };
        let rule = AlertRule {
            name: "High".to_owned(),
            expr: "up > 1".to_owned(),
            hold: Duration::from_mins(5),
            keep_firing: Duration::from_secs(10),
            severity: "critical".to_owned(),
            labels: [("a".to_owned(), "b".to_owned())].into(),
            annotations: [("c".to_owned(), "d".to_owned())].into(),
        };
        let child = AlertRouteSpec {
            matchers: vec!["a=b".to_owned()],
            receiver: "mail".to_owned(),
            group_by: Some(Vec::new()),
            goes_on: true,
            ..AlertRouteSpec::default()
        };
        AlertConfig {
            labels: [("cluster".to_owned(), "x".to_owned())].into(),
            disabled: vec!["Heartbeat".to_owned()],
            rules: vec![rule],
            route: AlertRouteSpec {
                receiver: "hook".to_owned(),
                group_wait: Some(Duration::ZERO),
                group_interval: Some(Duration::from_secs(1)),
                repeat_interval: Some(Duration::from_mins(1)),
                routes: vec![child],
                ..AlertRouteSpec::default()
            },
            receivers: vec![
                receiver(
                    "hook",
                    ReceiverKind::Webhook {
                        url: "http://a".to_owned(),
                        headers: headers.clone(),
                        format: Some(ChatFormat::Ntfy),
                    },
                    true,
                ),
                receiver(
                    "am",
                    ReceiverKind::Alertmanager { urls: vec!["http://b".to_owned()], headers },
                    false,
                ),
                receiver(
                    "mail",
                    ReceiverKind::Email(EmailTarget {
                        host: "h".to_owned(),
                        port: 25,
                        security: EmailSecurity::None,
                        from: "a@b".to_owned(),
                        to: vec!["c@d".to_owned()],
                        ..EmailTarget::default()
                    }),
                    true,
                ),
                receiver("run", ReceiverKind::Exec { command: vec!["/bin/x".to_owned()] }, true),
            ],
            inhibit: vec![InhibitionRule {
                source: vec!["a=b".to_owned()],
                target: vec!["c=d".to_owned()],
                equal: vec!["e".to_owned()],
            }],
        }
    }

    #[test]
    fn alert_config_round_trips() {
        let config = full();
        assert_eq!(AlertConfig::try_from(v1::AlertConfig::from(&config)), Ok(config));
        assert_eq!(AlertConfig::try_from(v1::AlertConfig::default()), Ok(AlertConfig::default()));
    }

    #[test]
    fn malformed_fields_are_reported() {
        let mut wire = v1::AlertConfig::from(&full());
        wire.rules[0].hold = Some(prost_types::Duration { seconds: -1, nanos: 0 });
        wire.receivers[0].kind = None;
        let Some(v1::alert_receiver::Kind::Email(mail)) = &mut wire.receivers[2].kind else { panic!() };
        mail.port = 70_000;
        let found = AlertConfig::try_from(wire).unwrap_err();
        let fields: Vec<_> = found.0.iter().map(|one| one.field.as_str()).collect();
        assert_eq!(fields, ["rules[0].for", "receivers[0]", "receivers[2].email.port"]);
    }
}
