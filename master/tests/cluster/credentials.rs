//! Credentials of alert receivers and pool providers.

use std::{fs, os::unix::fs::symlink};

use skein_common::{
    alert::{AlertConfig, AlertReceiverSpec, EmailTarget, ReceiverKind},
    service::STACK_LABEL,
};
use skein_master::security::{Security, credentials::CredentialReader};
use skein_master_state::{Command, CommandKind, command::Actor};
use skein_proto::v1::{
    self, alert_service_client::AlertServiceClient, pool_service_client::PoolServiceClient,
    secret_service_client::SecretServiceClient,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};
use tonic::Status;

use super::{
    harness::{until, within_timeout},
    security::SecuredCluster,
};

/// Starts a cluster with the secrets `key` and `shop_key`, and returns it with a viewer's token.
async fn start() -> (SecuredCluster, String) {
    let cluster = SecuredCluster::start().await;
    let viewer = cluster.user("vera", v1::Role::Viewer, &[]).await;
    for (name, stack) in [("key", None), ("shop_key", Some("shop"))] {
        let labels = stack.map(|stack| (STACK_LABEL.to_owned(), stack.to_owned())).into_iter().collect();
        let request = v1::SetSecretRequest {
            name: name.to_owned(),
            labels,
            content: "stored-marker\n".into(),
            ..Default::default()
        };
        SecretServiceClient::new(cluster.root()).set_secret(request).await.unwrap();
    }
    (cluster, viewer)
}

async fn set_receiver(cluster: &SecuredCluster, kind: ReceiverKind) -> Result<(), Status> {
    let receivers =
        vec![AlertReceiverSpec { name: "team".to_owned(), kind, send_resolved: true, timeout: None }];
    let mut config = AlertConfig { receivers, disabled: vec!["*".to_owned()], ..AlertConfig::default() };
    config.route.receiver = "team".to_owned();
    let request = v1::SetAlertConfigRequest { config: Some((&config).into()), ..Default::default() };
    AlertServiceClient::new(cluster.root()).set_alert_config(request).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn receivers_use_secrets_and_viewers_see_no_credentials() {
    let (cluster, viewer) = start().await;
    let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let webhook = |value: &str| ReceiverKind::Webhook {
        format: None,
        url: format!("http://{}/inline-marker", server.local_addr().unwrap()),
        headers: [("x-key".to_owned(), format!("inline-marker {value}"))].into(),
    };
    let email = EmailTarget {
        host: "localhost".to_owned(),
        from: "a@b".to_owned(),
        to: vec!["c@d".to_owned()],
        username: "u".to_owned(),
        password_file: cluster.folder.path().join("m1/marker").display().to_string(),
        ..EmailTarget::default()
    };
    for (kind, expected) in [
        (webhook("{{secret:missing}}"), "does not exist"),
        (webhook("{{secret:shop_key}}"), "belongs to a stack"),
        (webhook("<redacted>"), "restore the value"),
        (ReceiverKind::Email(email), "--credentials-dir"),
    ] {
        let rejected = set_receiver(&cluster, kind).await.unwrap_err();
        assert!(rejected.message().contains(expected), "{rejected}");
    }
    set_receiver(&cluster, webhook("{{secret:key}}")).await.unwrap();

    let mut root = AlertServiceClient::new(cluster.root());
    let receive = async {
        let (mut stream, mut request) = (server.accept().await.unwrap().0, Vec::new());
        while !request.ends_with(b"}") {
            assert_ne!(stream.read_buf(&mut request).await.unwrap(), 0);
        }
        stream.write_all(b"HTTP/1.1 401 No\r\ncontent-length: 17\r\n\r\nbad stored-marker").await.unwrap();
        String::from_utf8(request).unwrap()
    };
    let test = root.test_receiver(v1::TestReceiverRequest { receiver: "team".to_owned() });
    let (request, tested) = tokio::join!(within_timeout("a notification", receive), test);
    assert!(request.contains("x-key: inline-marker stored-marker\r\n"), "{request}");
    let problem = tested.unwrap().into_inner().problem;
    assert!(problem.contains("bad <redacted>") && !problem.contains("marker"), "{problem}");

    let get = v1::GetAlertConfigRequest::default();
    let full = format!("{:?}", root.get_alert_config(get).await.unwrap());
    assert!(full.contains("inline-marker {{secret:key}}"), "{full}");
    let seen = format!(
        "{:?}",
        AlertServiceClient::new(cluster.channel(0, &viewer)).get_alert_config(get).await.unwrap()
    );
    assert!(seen.contains("x-key") && !seen.contains("marker"), "{seen}");
    let delete = v1::DeleteSecretRequest { name: "key".to_owned() };
    let in_use = SecretServiceClient::new(cluster.root()).delete_secret(delete).await.unwrap_err();
    assert!(in_use.message().contains("used by receiver team"), "{in_use}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn providers_use_secrets_and_viewers_see_no_credentials() {
    let (cluster, viewer) = start().await;
    symlink("/bin/sh", cluster.folder.path().join("sh")).unwrap();
    let script = r#"echo "$0 $1 $SKEIN_VAR_KEY" >received; echo "bad $1 for $0" >&2; exit 1"#;
    let list = ["sh", "-c", script, "inline-marker", "{{secret:key}}"].map(str::to_owned).to_vec();
    let environment = [("SKEIN_VAR_KEY".to_owned(), "{{secret:key}}".to_owned())].into();
    let exec = v1::ExecProvider { create: list.clone(), delete: list.clone(), list, environment };
    let capacity = Some(v1::Resources { cpu_millis: 1000, memory_bytes: 1 << 30 });
    let spec = v1::PoolSpec {
        name: "burst".to_owned(),
        max: 1,
        provider: Some(v1::PoolProvider { provider: Some(v1::pool_provider::Provider::Exec(exec)) }),
        template: Some(v1::NodeTemplate { capacity, ..Default::default() }),
        ..Default::default()
    };
    PoolServiceClient::new(cluster.root())
        .apply_pool(v1::ApplyPoolRequest { spec: Some(spec), ..Default::default() })
        .await
        .unwrap();
    let client = PoolServiceClient::new(cluster.channel(0, &viewer));
    let seen = until("the provider has failed", async || {
        let received = fs::read_to_string(cluster.folder.path().join("received")).ok()?;
        let seen = format!("{:?}", client.clone().list_pools(v1::ListPoolsRequest::default()).await.ok()?);
        (received == "inline-marker stored-marker stored-marker\n" && seen.contains("failed with"))
            .then_some(seen)
    })
    .await;
    assert!(seen.contains("bad <redacted>") && !seen.contains("marker"), "{seen}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_password_file_from_before_the_upgrade_works_unless_it_belongs_to_the_master() {
    let (cluster, _) = start().await;
    let path = |name: &str| cluster.folder.path().join(name);
    let email = |name: &str| {
        ReceiverKind::Email(EmailTarget {
            host: "localhost".to_owned(),
            from: "a@b".to_owned(),
            to: vec!["c@d".to_owned()],
            username: "u".to_owned(),
            password_file: path(name).display().to_string(),
            ..EmailTarget::default()
        })
    };
    let store = cluster.masters[0].store();
    let reader = CredentialReader::new(store.clone(), Security::default(), path("credentials"));
    for (name, content, expected) in [
        ("m1/marker", "a", None),
        ("master.toml", "a", None),
        ("key", "a\nb", None),
        ("mail", "a\n", Some("a")),
    ] {
        fs::write(path(name), content).unwrap();
        assert!(set_receiver(&cluster, email(name)).await.is_err(), "{name} is new");
        // Version 0.2 proposed this without checking the path.
        let receivers = vec![AlertReceiverSpec {
            name: "team".to_owned(),
            kind: email(name),
            send_resolved: true,
            timeout: None,
        }];
        let mut config = AlertConfig { receivers, disabled: vec!["*".to_owned()], ..AlertConfig::default() };
        config.route.receiver = "team".to_owned();
        let kind = CommandKind::ConfigureAlerts { expected: None, config: config.into() };
        store.propose(Command::by(Actor::User, kind)).await.unwrap().outcome.unwrap();
        set_receiver(&cluster, email(name)).await.unwrap();
        assert_eq!(reader.file(&path(name)).await.ok().as_deref(), expected, "{name}");
    }
    cluster.stop().await;
}
