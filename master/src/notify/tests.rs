//! Checks what receivers are sent, with receivers that record it.

use std::{collections::BTreeMap, os::unix::fs::PermissionsExt as _, sync::Arc, time::Duration};

use skein_common::alert::{Alert, AlertPhase, EmailSecurity, EmailTarget, GroupKey, LabelSet, NotifiedState};
use skein_master_metrics::alerting::NotificationAlert;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpListener,
};

use super::*;

const NOW: Timestamp = Timestamp::from_unix_ms(1_795_446_061_007);

fn set(labels: &[(&str, &str)]) -> LabelSet {
    labels.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

fn alert(node: &str, is_firing: bool) -> NotificationAlert {
    let alert = Alert {
        labels: set(&[("alertname", "NodeDown"), ("node", node), ("severity", "critical")]),
        annotations: set(&[("summary", &format!("Node {node} is down"))]),
        phase: if is_firing { AlertPhase::Firing } else { AlertPhase::Resolved },
        value: "1".to_owned(),
        since: NOW - Duration::from_mins(10),
        fired_at: Some(NOW - Duration::from_mins(5)),
        resolved_at: (!is_firing).then_some(NOW),
        quiet_since: None,
    };
    NotificationAlert { alert: Arc::new(alert), is_firing }
}

fn notice(kind: ReceiverKind) -> DueNotification {
    let receiver = AlertReceiverSpec {
        name: "team".to_owned(),
        kind,
        send_resolved: true,
        timeout: Some(Duration::from_secs(5)),
    };
    let labels = set(&[("alertname", "NodeDown")]);
    let group = GroupKey { route: "{}".to_owned(), receiver: "team".to_owned(), labels };
    DueNotification::unlogged(group, receiver, vec![alert("n1", true), alert("n2", false)])
}

#[test]
fn a_webhook_gets_alertmanagers_payload() {
    let notice = notice(ReceiverKind::Exec { command: Vec::new() });
    let payload: serde_json::Value = serde_json::from_slice(&payload::webhook(&notice).unwrap()).unwrap();
    let expected = serde_json::json!({
        "version": "4",
        "groupKey": "{}:team{alertname=\"NodeDown\"}",
        "truncatedAlerts": 0,
        "status": "firing",
        "receiver": "team",
        "groupLabels": {"alertname": "NodeDown"},
        "commonLabels": {"alertname": "NodeDown", "severity": "critical"},
        "commonAnnotations": {},
        "externalURL": "",
        "alerts": [
            {
                "status": "firing",
                "labels": {"alertname": "NodeDown", "node": "n1", "severity": "critical"},
                "annotations": {"summary": "Node n1 is down"},
                "startsAt": "2026-11-23T14:56:01.007Z",
                "endsAt": "0001-01-01T00:00:00Z",
                "generatorURL": "",
                "fingerprint": payload["alerts"][0]["fingerprint"],
            },
            {
                "status": "resolved",
                "labels": {"alertname": "NodeDown", "node": "n2", "severity": "critical"},
                "annotations": {"summary": "Node n2 is down"},
                "startsAt": "2026-11-23T14:56:01.007Z",
                "endsAt": "2026-11-23T15:01:01.007Z",
                "generatorURL": "",
                "fingerprint": payload["alerts"][1]["fingerprint"],
            },
        ],
    });
    assert_eq!(payload, expected);
    let prints = [0, 1].map(|at| payload["alerts"][at]["fingerprint"].as_str().unwrap().len());
    assert_eq!(prints, [16, 16]);
    assert_ne!(payload["alerts"][0]["fingerprint"], payload["alerts"][1]["fingerprint"]);
    let pushed: serde_json::Value =
        serde_json::from_slice(&payload::alertmanager(&notice, NOW).unwrap()).unwrap();
    assert_eq!(pushed[0]["endsAt"], "2026-11-23T15:06:01.007Z", "unless it is told again");
    assert_eq!(pushed[1]["endsAt"], "2026-11-23T15:01:01.007Z");
    assert_eq!(payload::subject(&notice), "[FIRING:1] NodeDown");
}

/// Creates an executable in `folder` that runs `script`.
fn program(folder: &std::path::Path, script: &str) -> Vec<String> {
    let path = folder.join("page");
    std::fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
    vec![path.display().to_string(), folder.join("out").display().to_string()]
}

#[tokio::test]
async fn exec_receivers_get_the_payload_and_are_restricted() {
    let folder = tempfile::tempdir().unwrap();
    let notifier = Notifier { programs: Some(folder.path().to_owned()), ..Notifier::default() };
    let tell_within = async |timeout: Duration, command: Vec<String>| {
        let mut notice = notice(ReceiverKind::Exec { command });
        Arc::make_mut(&mut notice.receiver).timeout = Some(timeout);
        let told = notifier.send_notification(&notice, NOW).await;
        told.map_err(|error| with_causes(&error))
    };
    let tell = async |command: Vec<String>| tell_within(Duration::from_secs(20), command).await;
    assert_eq!(tell(program(folder.path(), "cat > \"$1\"")).await, Ok(()));
    let taken = std::fs::read(folder.path().join("out")).unwrap();
    let taken: serde_json::Value = serde_json::from_slice(&taken).unwrap();
    assert_eq!(taken["status"], "firing");
    let failed = tell(program(folder.path(), "echo 'no pager' >&2; exit 3")).await.unwrap_err();
    assert!(failed.ends_with("page failed with exit status: 3: no pager"), "{failed}");
    let short = Duration::from_millis(500);
    let late = tell_within(short, program(folder.path(), "sleep 60")).await.unwrap_err();
    assert!(late.contains("after 500ms"), "{late}");
    let outside = tell(vec!["/bin/true".to_owned()]).await.unwrap_err();
    assert!(outside.contains("is not in") && outside.contains("--alert-programs"), "{outside}");
    let nowhere = tell(vec![folder.path().join("none").display().to_string()]).await.unwrap_err();
    assert!(nowhere.contains("failed to run"), "{nowhere}");
    let away = notice(ReceiverKind::Exec { command: vec!["/bin/true".to_owned()] });
    let refused = Notifier::default().send_notification(&away, NOW).await.unwrap_err();
    assert!(refused.to_string().contains("--alert-programs"), "{refused}");
}

#[test]
fn a_notification_id_is_unique_and_stable_across_retries() {
    let first = notice(ReceiverKind::Exec { command: Vec::new() });
    let (before, after) = (
        NotifiedState { at: NOW, ..NotifiedState::default() },
        NotifiedState { at: NOW + Duration::from_mins(1), ..NotifiedState::default() },
    );
    let logged = DueNotification { before, after, ..first.clone() };
    let later = NOW + Duration::from_secs(9);
    assert_eq!(payload::id(&logged, NOW), payload::id(&logged, later));
    let mut over = logged.clone();
    over.alerts[0] = alert("n1", false);
    let repeated = DueNotification { before: logged.after.clone(), ..logged.clone() };
    for other in [over, repeated] {
        assert_ne!(payload::id(&logged, NOW), payload::id(&other, NOW));
    }
    assert_ne!(
        payload::id(&first, NOW),
        payload::id(&first, later),
        "a test is sent as often as it is asked for"
    );
}

/// A mail server that accepts one message.
async fn mail_server(listener: TcpListener) -> String {
    let (stream, _) = listener.accept().await.unwrap();
    let mut stream = BufReader::new(stream);
    stream.write_all(b"220 test\r\n").await.unwrap();
    let (mut said, mut in_body) = (String::new(), false);
    loop {
        let mut line = String::new();
        if stream.read_line(&mut line).await.unwrap() == 0 {
            return said;
        }
        said.push_str(&line);
        let answer: &[u8] = match line.trim_end() {
            "." if in_body => {
                in_body = false;
                b"250 ok\r\n"
            }
            _ if in_body => continue,
            "DATA" => {
                in_body = true;
                b"354 go on\r\n"
            }
            "QUIT" => {
                stream.write_all(b"221 bye\r\n").await.unwrap();
                return said;
            }
            line if line.starts_with("EHLO") => b"250-test\r\n250 8BITMIME\r\n",
            _ => b"250 ok\r\n",
        };
        stream.write_all(answer).await.unwrap();
        if said.contains("\r\n.\r\n") {
            return said;
        }
    }
}

#[tokio::test]
async fn email_is_delivered_unless_required_starttls_is_missing() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let served = tokio::spawn(mail_server(listener));
    let target = EmailTarget {
        host: "127.0.0.1".to_owned(),
        port,
        security: EmailSecurity::None,
        from: "Skein <skein@example.org>".to_owned(),
        to: vec!["a@example.org".to_owned(), "b@example.org".to_owned()],
        ..EmailTarget::default()
    };
    Notifier::default().send_notification(&notice(ReceiverKind::Email(target.clone())), NOW).await.unwrap();
    let said = served.await.unwrap();
    for part in [
        "MAIL FROM:<skein@example.org>",
        "RCPT TO:<a@example.org>",
        "RCPT TO:<b@example.org>",
        "Subject: [FIRING:1] NodeDown",
        "FIRING NodeDown: Node n1 is down",
        "RESOLVED NodeDown: Node n2 is down",
        // Headers from RFC 5322 and RFC 2045, without which large providers reject a message.
        "\r\nFrom: Skein <skein@example.org>\r\n",
        "\r\nTo: a@example.org, b@example.org\r\n",
        "\r\nDate: Mon, 23 Nov 2026 ",
        "\r\nMIME-Version: 1.0\r\n",
        "\r\nContent-Type: text/plain; charset=utf-8\r\n",
        "\r\nAuto-Submitted: auto-generated\r\n",
    ] {
        assert!(said.contains(part), "{part} in {said}");
    }
    let id = said.lines().find_map(|line| line.strip_prefix("Message-ID: ")).unwrap();
    assert!(id.starts_with('<') && id.ends_with("@example.org>"), "{id}");
    // If STARTTLS is required and the server does not support it, nothing is sent.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = EmailTarget {
        port: listener.local_addr().unwrap().port(),
        security: EmailSecurity::StartTls,
        ..target
    };
    let served = tokio::spawn(mail_server(listener));
    let refused =
        Notifier::default().send_notification(&notice(ReceiverKind::Email(target)), NOW).await.unwrap_err();
    assert!(refused.to_string().contains("did not accept the message"), "{refused}");
    assert!(!served.await.unwrap().contains("NodeDown"));
}

#[tokio::test]
async fn delivery_succeeds_if_any_alertmanager_accepts() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let there = format!("http://{}/", listener.local_addr().unwrap());
    let served = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut asked = vec![0; 65_536];
        let mut length = 0;
        while !String::from_utf8_lossy(&asked[..length]).ends_with("]") {
            length += stream.read(&mut asked[length..]).await.unwrap();
        }
        stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").await.unwrap();
        String::from_utf8_lossy(&asked[..length]).into_owned()
    });
    let gone = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    let urls = vec![format!("http://{gone}?secret=1"), there];
    let headers = BTreeMap::from([("Authorization".to_owned(), "Bearer t".to_owned())]);
    let kind = ReceiverKind::Alertmanager { urls: urls.clone(), headers };
    Notifier::default().send_notification(&notice(kind), NOW).await.unwrap();
    let asked = served.await.unwrap();
    assert!(asked.starts_with("POST /api/v2/alerts HTTP/1.1\r\n"), "{asked}");
    assert!(asked.contains("authorization: Bearer t\r\n"), "{asked}");
    let kind = ReceiverKind::Alertmanager { urls: urls[..1].to_vec(), headers: BTreeMap::new() };
    let error = Notifier::default().send_notification(&notice(kind), NOW).await.unwrap_err();
    let refused = with_causes(&error);
    assert!(refused.contains("cannot connect to") && !refused.contains("secret"), "{refused}");
}

#[tokio::test]
async fn only_the_status_of_a_large_response_counts() {
    for status in [200, 500] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let served = tokio::spawn(async move {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            stream.read_line(&mut String::new()).await.unwrap();
            let head = format!("HTTP/1.1 {status} X\r\nContent-Length: 999999\r\n\r\n");
            stream.write_all(head.as_bytes()).await.unwrap();
            let _closed = stream.read_to_end(&mut Vec::new()).await;
        });
        let notice = notice(ReceiverKind::Webhook { format: None, url, headers: BTreeMap::new() });
        assert_eq!(Notifier::default().send_notification(&notice, NOW).await.is_ok(), status == 200);
        served.await.unwrap();
    }
}
