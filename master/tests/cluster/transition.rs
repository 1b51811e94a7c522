//! Migrating a plaintext cluster to a cluster key, one master at a time, until it rejects plaintext connections.

use skein_master::server::{Master, MasterConfig, MasterHandle};
use skein_proto::v1::{
    self, access_service_client::AccessServiceClient, cluster_service_client::ClusterServiceClient,
    join_service_client::JoinServiceClient, session_response::Message,
};
use skein_security::{ClusterKey, ConnectionTrust, key_pair::new_key};
use tonic::{Code, Status, transport::Endpoint};

use super::{
    agent::{ScriptedAgent, hello},
    harness::{eventually, restartable},
};

fn endpoint(master: &MasterHandle) -> Endpoint {
    Endpoint::from_shared(format!("http://{}", master.api_address())).unwrap()
}

async fn require_tls(master: &MasterHandle) -> Result<(), Status> {
    let mut access = AccessServiceClient::new(endpoint(master).connect_lazy());
    access.require_tls(v1::RequireTlsRequest::default()).await.map(drop)
}

/// The Welcome of an agent that can take a token.
async fn welcome(masters: &[MasterHandle]) -> Option<v1::Welcome> {
    let hello = skein_proto::convert::Hello { takes_token: true, ..hello(1) };
    for master in masters {
        if let Ok(Message::Welcome(welcome)) =
            ScriptedAgent::connect(master.api_address(), hello.clone()).await.next().await
        {
            return Some(welcome);
        }
    }
    None
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plaintext_cluster_migrates_to_tls_without_downtime() {
    let folder = tempfile::tempdir().unwrap();
    let mut bound = Vec::new();
    for name in ["m1", "m2", "m3"] {
        bound.push(Master::bind(restartable(name, &folder.path().join(name))).await.unwrap());
    }
    let initial: Vec<_> = ["m1", "m2", "m3"]
        .iter()
        .zip(&bound)
        .map(|(name, one)| ((*name).to_owned(), one.cluster_address().to_string()))
        .collect();
    let starts = bound.into_iter().map(|one| one.with_initial_masters(initial.clone()).start());
    let mut masters: Vec<MasterHandle> = futures_util::future::try_join_all(starts).await.unwrap();
    let plain = eventually(async || welcome(&masters).await).await;
    assert_eq!(plain.join_token, "", "there is no cluster key yet");

    // Rolling restart: each master gets the key while the others keep running.
    let key = ClusterKey::generate();
    for at in 0..3 {
        let master = masters.remove(at);
        let (api_address, cluster_address) = (master.api_address(), master.cluster_address());
        let name = master.name().to_owned();
        let data = folder.path().join(&name);
        master.stop().await;
        key.save(&data.join("cluster.key")).unwrap();
        let config = MasterConfig { api_address, cluster_address, ..MasterConfig::new(name, data) };
        masters.insert(at, Master::start(config).await.unwrap());
        if at == 1 {
            let early = require_tls(&masters[0]).await.unwrap_err();
            assert!(early.message().contains("would be disconnected: m3."), "{early}");
        }
        for one in &masters {
            let mut client = ClusterServiceClient::new(endpoint(one).connect_lazy());
            eventually(async || {
                client.rebalance(v1::RebalanceRequest { dry_run: true, ..Default::default() }).await.ok()
            })
            .await;
        }
    }

    // Agents receive a token over their existing session, and use it to register a key.
    let welcome =
        eventually(async || welcome(&masters).await.filter(|welcome| !welcome.join_token.is_empty())).await;
    let mut access = AccessServiceClient::new(endpoint(&masters[0]).connect_lazy());
    let early = require_tls(&masters[0]).await.unwrap_err();
    assert_eq!(early.code(), Code::FailedPrecondition, "{early}");
    let channel = ConnectionTrust::node(key.pin(), &new_key()).unwrap().connect_lazy(&endpoint(&masters[1]));
    let request = v1::JoinNodeRequest {
        token: welcome.join_token,
        node_id: hello(1).node_id.to_string(),
        node_name: "n1".to_owned(),
    };
    JoinServiceClient::new(channel).join_node(request).await.unwrap();
    let security = eventually(async || {
        let seen = access.get_security(v1::GetSecurityRequest {}).await.ok()?.into_inner();
        seen.nodes_without_key.is_empty().then_some(seen)
    })
    .await;
    assert!(security.has_cluster_key && !security.requires_tls);
    assert_eq!(security.plain_clients[0].address, "127.0.0.1");

    require_tls(&masters[0]).await.unwrap();
    for master in &masters {
        let mut client = ClusterServiceClient::new(endpoint(master).connect_lazy());
        let refused = eventually(async || client.get_status(v1::GetStatusRequest {}).await.err()).await;
        assert_eq!(refused.code(), Code::Unauthenticated, "{refused}");
    }
    for master in masters {
        master.halt().await;
    }
    for name in ["m1", "m2", "m3"] {
        assert!(
            folder.path().join(name).join("tls-only").exists(),
            "{name} also refuses plain text after a restart"
        );
    }
}
