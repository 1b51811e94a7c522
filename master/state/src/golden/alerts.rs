//! Alerting commands, and a state with every kind of alerting data.

use std::{sync::Arc, time::Duration};

use skein_common::{
    Revision, SilenceId,
    alert::{
        AlertConfig, AlertReceiverSpec, AlertRouteSpec, AlertRule, EmailTarget, GroupKey, InhibitionRule,
        LabelSet, ReceiverKind, Silence,
    },
};

use super::golden;
use crate::{
    ClusterState, Command, CommandKind,
    alerts::{AlertChange, AlertPass, AlertStep, AlertingState, NotificationLogEntry},
    command::Actor,
    invariant,
    testing::{Cluster, EPOCH},
};

fn set(labels: &[(&str, &str)]) -> LabelSet {
    labels.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

fn config() -> AlertConfig {
    let receiver = |name: &str, kind| AlertReceiverSpec {
        name: name.to_owned(),
        kind,
        send_resolved: true,
        timeout: Some(Duration::from_secs(3)),
    };
    let headers = set(&[("a", "b")]);
    let email = EmailTarget {
        host: "h".to_owned(),
        from: "a@b".to_owned(),
        to: vec!["c@d".to_owned()],
        ..EmailTarget::default()
    };
    AlertConfig {
        labels: set(&[("cluster", "x")]),
        disabled: vec!["Heartbeat".to_owned()],
        rules: vec![AlertRule {
            name: "High".to_owned(),
            expr: "up > 1".to_owned(),
            hold: Duration::from_mins(1),
            keep_firing: Duration::from_secs(1),
            severity: "critical".to_owned(),
            labels: set(&[("team", "web")]),
            annotations: set(&[("summary", "{{ $value }}")]),
        }],
        route: AlertRouteSpec {
            receiver: "hook".to_owned(),
            group_by: Some(vec!["node".to_owned()]),
            group_wait: Some(Duration::ZERO),
            routes: vec![AlertRouteSpec {
                matchers: vec!["a=b".to_owned()],
                goes_on: true,
                ..AlertRouteSpec::default()
            }],
            ..AlertRouteSpec::default()
        },
        receivers: vec![
            receiver(
                "hook",
                ReceiverKind::Webhook { format: None, url: "http://a".to_owned(), headers: headers.clone() },
            ),
            receiver("am", ReceiverKind::Alertmanager { urls: vec!["http://b".to_owned()], headers }),
            receiver("mail", ReceiverKind::Email(email)),
            receiver("run", ReceiverKind::Exec { command: vec!["/bin/x".to_owned()] }),
        ],
        inhibit: vec![InhibitionRule {
            source: vec!["a=b".to_owned()],
            target: vec!["c=d".to_owned()],
            equal: vec!["node".to_owned()],
        }],
    }
}

fn pass() -> AlertPass {
    let labels = |node: &str| set(&[("alertname", "High"), ("node", node)]);
    let (annotations, value) = (set(&[("summary", "2")]), "2".to_owned());
    let step = |node: &str, change| AlertStep { labels: labels(node), change };
    let begin = |fires| AlertChange::Begin { annotations: annotations.clone(), value: value.clone(), fires };
    let group =
        GroupKey { route: "{}".to_owned(), receiver: "hook".to_owned(), labels: set(&[("node", "n1")]) };
    AlertPass {
        steps: vec![
            step("n1", begin(true)),
            step("n2", begin(false)),
            step("n2", AlertChange::Fire { annotations: annotations.clone(), value: value.clone() }),
            step("n2", AlertChange::Quiet),
            step("n2", AlertChange::Loud),
            step("n2", AlertChange::End { reason: "why".to_owned() }),
            step("n3", begin(true)),
            step("n3", AlertChange::End { reason: "why".to_owned() }),
            step("n3", AlertChange::Forget),
        ],
        sent: vec![NotificationLogEntry {
            group: group.clone(),
            firing: vec![labels("n1")],
            unsure: vec![],
            at: EPOCH,
        }],
        drop_groups: vec![GroupKey { receiver: "gone".to_owned(), ..group }],
        drop_silences: vec![SilenceId::from_random(9)],
    }
}

fn kinds() -> Vec<CommandKind> {
    let id = SilenceId::from_random(7);
    let silence = Silence {
        id,
        matchers: vec!["node=n1".to_owned()],
        starts_at: EPOCH,
        ends_at: EPOCH + Duration::from_mins(9),
        author: "a".to_owned(),
        comment: "b".to_owned(),
    };
    vec![
        CommandKind::ConfigureAlerts { expected: Some(Revision(0)), config: Arc::new(config()) },
        CommandKind::CreateSilence { silence: Arc::new(silence) },
        CommandKind::Alerts(pass()),
        CommandKind::ExpireSilence { id },
    ]
}

fn state() -> ClusterState {
    let mut cluster = Cluster::unformed(1);
    kinds().into_iter().take(3).for_each(|kind| drop(cluster.accept(kind)));
    cluster.state
}

#[test]
fn commands_load() {
    let commands = kinds().into_iter();
    let commands = commands.map(|kind| Command { request: None, at: EPOCH, actor: Actor::User, kind });
    let expected: Vec<Command> = commands.collect();
    let bytes = golden("alert_commands", 1, &skein_msgpack::to_vec(&expected).expect("encodes"));
    let loaded: Vec<Command> = skein_msgpack::from_slice(&bytes).expect("commands load");
    assert_eq!(loaded, expected);
}

/// This field was added later. It lists alerts whose notification may or may not have reached the receiver.
#[test]
fn unconfirmed_notifications_load() {
    let mut pass = pass();
    pass.sent.iter_mut().for_each(|sent| sent.unsure.clone_from(&sent.firing));
    let mut cluster = Cluster::unformed(0);
    cluster.accept(CommandKind::Alerts(pass.clone()));
    let expected = (pass, AlertingState::clone(cluster.state.alerts()));
    let bytes = golden("alert_doubts", 1, &skein_msgpack::to_vec(&expected).expect("encodes"));
    let loaded: (AlertPass, AlertingState) = skein_msgpack::from_slice(&bytes).expect("doubts load");
    assert_eq!(loaded, expected);
}

#[test]
fn a_state_loads() {
    let bytes = golden("alert_state", 1, &skein_msgpack::to_vec(&state()).expect("encodes"));
    let loaded = ClusterState::read_from(&mut bytes.as_slice()).expect("the state loads");
    assert_eq!(invariant::check(&loaded), []);
    assert_eq!(loaded.alerts(), state().alerts());
    assert_eq!(loaded.alerts().alerts().count(), 2);
}
