//! Mixed-version masters: new features are rejected until the last master is upgraded.

use std::path::Path;

use skein_master::server::{Master, MasterConfig, MasterHandle, joining::KeySource};
use skein_master_consensus::store::{FatalHandler, MasterVersion};
use skein_master_state::FeatureLevel;
use skein_proto::v1::{
    self, cluster_service_client::ClusterServiceClient, operation_service_client::OperationServiceClient,
    secret_service_client::SecretServiceClient,
};
use skein_security::ClusterKey;
use tonic::{
    Code, Status,
    transport::{Channel, Endpoint},
};

use super::harness::{eventually, reason, restartable};

const LAST: usize = 2;

fn config(folder: &Path, number: usize) -> MasterConfig {
    let name = format!("m{number}");
    let mut config = restartable(&name, &folder.join(&name));
    config.socket = Some(folder.join(format!("{name}.sock")));
    config.cluster_key = KeySource { file: Some(folder.join("cluster.key")), create: false, unlock: None };
    config.fatal = FatalHandler::new(|reason| panic!("{reason}"));
    config
}

/// Starts three masters. The last one simulates the last release.
async fn start(folder: &Path) -> Vec<MasterHandle> {
    ClusterKey::generate().save(&folder.join("cluster.key")).unwrap();
    let mut bound = Vec::new();
    for number in 1..=3 {
        let mut config = config(folder, number);
        if number == LAST + 1 {
            config.version = MasterVersion { version: "0.7.0".to_owned(), level: FeatureLevel::FLOOR };
        }
        bound.push(Master::bind(config).await.unwrap());
    }
    let initial: Vec<_> = (1..)
        .zip(&bound)
        .map(|(number, one)| (format!("m{number}"), one.cluster_address().to_string()))
        .collect();
    let starts = bound.into_iter().map(|one| one.with_initial_masters(initial.clone()).start());
    futures_util::future::try_join_all(starts).await.unwrap()
}

/// Connects as root to one of the masters.
fn root(folder: &Path, number: usize) -> Channel {
    Endpoint::from_shared(format!("unix:{}/m{number}.sock", folder.display())).unwrap().connect_lazy()
}

async fn set_secret(channel: Channel) -> Result<(), Status> {
    let (name, content) = ("password".to_owned(), b"x".to_vec().into());
    let request = v1::SetSecretRequest { name, content, ..Default::default() };
    SecretServiceClient::new(channel).set_secret(request).await.map(drop)
}

async fn use_new_feature(channel: Channel) -> Result<(), Status> {
    let request = v1::RetireNodeRequest { node: "missing".to_owned(), ..Default::default() };
    OperationServiceClient::new(channel).retire_node(request).await.map(drop)
}

fn check_refusal(refused: &Status) {
    assert_eq!(refused.message(), "this requires all masters to run 0.8 or newer; m3 runs 0.7.0: upgrade it");
    assert_eq!(refused.code(), Code::FailedPrecondition);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_features_require_all_masters_to_be_upgraded() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let mut masters = start(folder).await;
    let is_final = |refused: &Status| reason(refused).1 == "UPGRADE_INCOMPLETE";
    // The rejection persists across leader changes, even when the leader runs the earlier version.
    for leader in ["m3", "m1", "m2"] {
        let request = v1::TransferLeadershipRequest { to: leader.to_owned() };
        eventually(async || {
            let mut cluster = ClusterServiceClient::new(root(folder, 1));
            let answer = cluster.transfer_leadership(request.clone()).await.ok()?;
            (answer.get_ref().leader == leader).then_some(())
        })
        .await;
        for number in [1, 2] {
            eventually(async || set_secret(root(folder, number)).await.ok()).await;
            let refused =
                eventually(async || use_new_feature(root(folder, number)).await.err().filter(is_final)).await;
            check_refusal(&refused);
        }
    }
    let status = async || {
        let mut cluster = ClusterServiceClient::new(root(folder, 1));
        cluster.get_status(v1::GetStatusRequest {}).await.unwrap().into_inner()
    };
    let mixed = status().await;
    assert_eq!((mixed.level, mixed.supported_level), (7, 8));
    assert_eq!(mixed.upgrade_waits_for, "m3 runs 0.7.0: upgrade it");

    let earlier = masters.remove(LAST);
    let (api_address, cluster_address) = (earlier.api_address(), earlier.cluster_address());
    earlier.stop().await;
    let upgraded = MasterConfig { api_address, cluster_address, ..config(folder, LAST + 1) };
    masters.push(Master::start(upgraded).await.unwrap());
    eventually(async || (status().await.level == 8).then_some(())).await;
    assert_eq!(status().await.upgrade_waits_for, "");
    let is_served = |refused: &Status| refused.code() == Code::NotFound;
    eventually(async || use_new_feature(root(folder, 1)).await.err().filter(is_served)).await;
    for master in masters {
        master.halt().await;
    }
}
