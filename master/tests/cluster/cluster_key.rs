//! Rotating the cluster key while masters, nodes and users are active, and locking masters.

use std::{
    fs,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};

use arc_swap::ArcSwap;
use skein_common::access::Digest;
use skein_master::server::{Master, MasterConfig, MasterHandle, StartError};
use skein_proto::v1::{
    self, access_service_client::AccessServiceClient, backup_service_client::BackupServiceClient,
    cluster_key_service_client::ClusterKeyServiceClient, cluster_service_client::ClusterServiceClient,
    secret_service_client::SecretServiceClient, session_response::Message,
};
use skein_security::{
    ClusterKey, ConnectionTrust, TokenText,
    cluster_key::{ClusterKeyError, LockedKey},
    key_pair::new_key,
    sealing,
    tls::MasterPeerTls,
};
use tokio_util::sync::CancellationToken;
use tonic::{
    Code, Status,
    transport::{Channel, Endpoint},
};

use super::{
    harness::{until, within_timeout},
    security::{AuthenticatedChannel, NodeTestClient, SecuredCluster, reason},
};

fn secret(name: &str, content: &str) -> v1::SetSecretRequest {
    v1::SetSecretRequest {
        name: name.to_owned(),
        content: content.as_bytes().to_vec().into(),
        ..Default::default()
    }
}

async fn replace(cluster: &SecuredCluster) -> Result<Digest, Status> {
    let mut keys = ClusterKeyServiceClient::new(cluster.root());
    let replaced = keys.replace_cluster_key(v1::ReplaceClusterKeyRequest {}).await?.into_inner();
    assert_eq!(replaced.outdated_files, []);
    Ok(replaced.cluster_pin.parse().unwrap())
}

/// Writes through one master, and reads what only the leader knows. Each call has to succeed.
async fn work(caller: AuthenticatedChannel, name: String, done: Arc<AtomicU32>, stop: CancellationToken) {
    while !stop.is_cancelled() {
        let content = done.load(Ordering::Relaxed).to_string();
        let mut secrets = SecretServiceClient::new(caller.clone());
        let set = secrets.set_secret(secret(&name, &content)).await;
        assert!(set.unwrap().into_inner().changed);
        let mut backups = BackupServiceClient::new(caller.clone());
        backups.list_backups(v1::ListBackupsRequest::default()).await.unwrap();
        done.fetch_add(1, Ordering::Relaxed);
    }
}

/// Connects to a master as a peer that has this key.
async fn connect(master: &MasterHandle, key: &ClusterKey) -> Result<Channel, tonic::transport::Error> {
    let clients = Arc::new(ArcSwap::from_pointee(vec![MasterPeerTls::new(key).unwrap().client]));
    let endpoint = Endpoint::from_shared(format!("http://{}", master.cluster_address())).unwrap();
    ConnectionTrust::masters(clients, Arc::default()).connect(&endpoint).await
}

/// Whether calls over this connection get a response, even if it is an error.
async fn is_open(channel: &Channel) -> bool {
    let answer = ClusterServiceClient::new(channel.clone()).get_status(v1::GetStatusRequest {}).await;
    answer.is_err_and(|refused| reason(&refused) == "NO_TOKEN")
}

fn leader(cluster: &SecuredCluster) -> Option<usize> {
    cluster.masters.iter().position(|master| master.store().leadership().borrow().is_self)
}

/// A node with a session, which must be with the leader.
async fn node(cluster: &SecuredCluster) -> (NodeTestClient, tonic::Streaming<v1::SessionResponse>) {
    let request = v1::CreateTokenRequest { kind: v1::TokenKind::Node.into(), ..Default::default() };
    let token =
        AccessServiceClient::new(cluster.root()).create_token(request).await.unwrap().into_inner().token;
    let key = new_key();
    let pin = cluster.key().pin();
    until("a session with the leader", async || {
        let endpoint = cluster.endpoint(leader(cluster)?);
        let node = NodeTestClient {
            channel: ConnectionTrust::node(pin, &key).unwrap().connect_lazy(&endpoint),
            key: key.clone(),
        };
        node.join(&token, 1).await.ok()?;
        let mut session = node.session(1).await.ok()?;
        matches!(session.message().await.ok()??.message?, Message::Set(_)).then_some((node, session))
    })
    .await
}

/// Restarts the last master on the same ports.
pub async fn restart_last(cluster: &mut SecuredCluster, change: impl AsyncFnOnce(&SecuredCluster)) {
    let master = cluster.masters.pop().unwrap();
    let (api_address, cluster_address) = (master.api_address(), master.cluster_address());
    master.halt().await;
    change(cluster).await;
    let number = cluster.masters.len() + 1;
    let config = MasterConfig { api_address, cluster_address, ..cluster.config(number) };
    cluster.masters.push(Master::start(config).await.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[allow(clippy::too_many_lines)] // Each step needs the one before.
async fn cluster_key_rotates_without_downtime() {
    let mut cluster = SecuredCluster::start().await;
    cluster.add().await;
    cluster.add().await;
    let token = cluster.user("anna", v1::Role::Admin, &[]).await;
    let first = cluster.key();
    SecretServiceClient::new(cluster.root()).set_secret(secret("db", "correct horse")).await.unwrap();

    // Rotation is rejected while m3 is down, because m3 would be left with the old key.
    restart_last(&mut cluster, async |cluster| {
        let refused = replace(cluster).await.unwrap_err();
        assert_eq!(
            (refused.code(), reason(&refused).as_str()),
            (Code::FailedPrecondition, "MASTERS_WITHOUT_KEY")
        );
        assert!(refused.message().contains("m3"), "{refused}");
    })
    .await;
    until("m3 is back", async || {
        let status = ClusterServiceClient::new(cluster.channel(2, &token));
        let status = status.clone().get_status(v1::GetStatusRequest {}).await.ok()?.into_inner();
        (!status.leader.is_empty()).then_some(())
    })
    .await;
    assert_eq!(cluster.key(), first);

    let (node, mut session) = node(&cluster).await;
    let stop = CancellationToken::new();
    let work: Vec<_> = (0..3)
        .map(|master| {
            let done = Arc::new(AtomicU32::new(0));
            let caller = cluster.channel(master, &token);
            (done.clone(), tokio::spawn(work(caller, format!("work{master}"), done, stop.clone())))
        })
        .collect();
    let goes_on = async |what: &str| {
        let until_now: Vec<_> = work.iter().map(|(done, _)| done.load(Ordering::Relaxed)).collect();
        until(what, async || {
            let mut all = work.iter().zip(&until_now);
            all.all(|((done, task), before)| task.is_finished() || done.load(Ordering::Relaxed) > before + 5)
                .then_some(())
        })
        .await;
    };
    goes_on("calls before").await;
    let former = connect(&cluster.masters[0], &first).await.unwrap();
    assert!(is_open(&former).await);
    let pin = replace(&cluster).await.unwrap();
    goes_on("calls after").await;
    until("connections of the former key end", async || (!is_open(&former).await).then_some(())).await;
    goes_on("calls after the end of these connections").await;
    stop.cancel();
    for (_, task) in work {
        task.await.expect("no call fails");
    }

    let second =
        until("m1 saves the new key", async || Some(cluster.key()).filter(|key| key.pin() == pin)).await;
    for master in &cluster.masters {
        until("only the new key is accepted", async || {
            (connect(master, &first).await.is_err() && connect(master, &second).await.is_ok()).then_some(())
        })
        .await;
        let file = cluster.folder.path().join(master.name()).join("cluster.key");
        until("the new key is saved", async || (ClusterKey::load(&file).ok()? == second).then_some(())).await;
    }
    let state = cluster.masters[1].store().snapshot();
    for secret in state.access().secrets.values() {
        let newest = secret.newest().unwrap();
        let content = sealing::open(&second, &secret.name, &newest.sealed).unwrap();
        assert_eq!(
            newest.fingerprint,
            sealing::fingerprint(&second, &secret.name, &content),
            "{}",
            secret.name
        );
    }

    // The agent is redirected, reconnects and learns the new pin.
    let redirected = async {
        while !matches!(session.message().await.unwrap().unwrap().message, Some(Message::Redirect(_))) {}
    };
    within_timeout("a redirect", redirected).await;
    let trust = ConnectionTrust::node(first.pin(), &node.key).unwrap();
    let again = NodeTestClient {
        channel: trust.connect_lazy(&cluster.endpoint(leader(&cluster).unwrap())),
        key: Vec::new(),
    };
    again.session(1).await.unwrap();
    assert_eq!(trust.successor(), Some(pin));

    restart_last(&mut cluster, async |_| {}).await;
    until("m3 works with the new key", async || {
        let mut secrets = SecretServiceClient::new(cluster.channel(2, &token));
        let set = secrets.set_secret(secret("db", "correct horse")).await.ok()?.into_inner();
        assert!(!set.changed, "the content is recognized");
        Some(())
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_locked_master_starts_only_with_the_unlock_key() {
    let mut cluster = SecuredCluster::start().await;
    let file = cluster.folder.path().join("m1/cluster.key");
    let mut keys = ClusterKeyServiceClient::new(cluster.root());
    let locked = until("a leader", async || {
        keys.clone().lock_masters(v1::LockMastersRequest { off: false }).await.ok()
    })
    .await;
    let unlock: TokenText = locked.into_inner().unlock_key.parse().unwrap();
    SecretServiceClient::new(cluster.root()).set_secret(secret("db", "correct horse")).await.unwrap();
    let pin = replace(&cluster).await.unwrap();
    until("the new key is locked, too", async || {
        (LockedKey::parse(&fs::read_to_string(&file).ok()?)?.pin == pin).then_some(())
    })
    .await;
    let not_locked = keys.unlock_master(v1::UnlockMasterRequest::default()).await.unwrap_err();
    assert_eq!(reason(&not_locked), "NOT_LOCKED");

    let master = cluster.masters.pop().unwrap();
    let (api_address, cluster_address) = (master.api_address(), master.cluster_address());
    master.halt().await;
    let config = MasterConfig { api_address, cluster_address, ..cluster.config(1) };
    let refused = Master::start(config.clone()).await.unwrap_err();
    assert!(matches!(refused, StartError::ClusterKey(ClusterKeyError::Locked { .. })), "{refused}");

    let waiting = tokio::spawn(Master::unlock(config));
    let call = async |unlock_key: &str| {
        let request = v1::UnlockMasterRequest { unlock_key: unlock_key.to_owned() };
        ClusterKeyServiceClient::new(cluster.root()).unlock_master(request).await
    };
    let other = TokenText::generate(skein_security::TokenPurpose::Unlock, pin).to_string();
    until("the wrong key is refused", async || {
        (reason(&call(&other).await.unwrap_err()) == "WRONG_UNLOCK_KEY").then_some(())
    })
    .await;
    let status = ClusterServiceClient::new(cluster.root()).get_status(v1::GetStatusRequest {}).await;
    let status = status.unwrap_err();
    assert!(
        reason(&status) == "MASTER_LOCKED" && status.message().contains("skein cluster unlock"),
        "{status}"
    );
    call(&unlock.to_string()).await.unwrap();
    let config = within_timeout("the unlock key arrives", waiting).await.unwrap().unwrap();
    cluster.masters.push(Master::start(config).await.unwrap());
    until("the secrets can be read", async || {
        let mut secrets = SecretServiceClient::new(cluster.root());
        let set = secrets.set_secret(secret("db", "correct horse")).await.ok()?;
        assert!(!set.into_inner().changed);
        Some(())
    })
    .await;

    let mut keys = ClusterKeyServiceClient::new(cluster.root());
    keys.lock_masters(v1::LockMastersRequest { off: true }).await.unwrap();
    until("the key is in plain text", async || (ClusterKey::load(&file).ok()?.pin() == pin).then_some(()))
        .await;
    cluster.stop().await;
}
