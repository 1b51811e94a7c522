//! What a join token allows after its first use.

use skein_proto::v1::{
    self, access_service_client::AccessServiceClient, join_service_client::JoinServiceClient,
    node_service_client::NodeServiceClient,
};
use tonic::Status;

use super::{
    agent::hello,
    harness::until,
    security::{NodeTestClient, SecuredCluster},
};

async fn token(cluster: &SecuredCluster, name: &str, allow_rename: bool) -> String {
    until("the cluster is formed", async || cluster.masters[0].store().snapshot().cluster_id()).await;
    let (kind, node_name) = (v1::TokenKind::Node.into(), name.to_owned());
    let request = v1::CreateTokenRequest { kind, node_name, allow_rename, ..Default::default() };
    AccessServiceClient::new(cluster.root()).create_token(request).await.unwrap().into_inner().token
}

async fn join_as(node: &NodeTestClient, token: &str, number: u64, name: &str) -> Result<(), Status> {
    let request = v1::JoinNodeRequest {
        token: token.to_owned(),
        node_id: hello(number).node_id.to_string(),
        node_name: name.to_owned(),
    };
    JoinServiceClient::new(node.channel.clone()).join_node(request).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_rejoins_only_with_a_new_token() {
    let cluster = SecuredCluster::start().await;
    let (old, node) = (token(&cluster, "", false).await, NodeTestClient::new(&cluster));
    node.join(&old, 1).await.unwrap();
    node.session(1).await.unwrap();
    let remove = v1::DeleteNodeRequest { node: "n1".to_owned(), force: true, ..Default::default() };
    NodeServiceClient::new(cluster.root()).delete_node(remove).await.unwrap();
    for (number, name) in [(1, "n1"), (1, "renamed"), (9, "n1")] {
        let rejected = join_as(&node, &old, number, name).await.unwrap_err();
        assert!(rejected.message().contains("was removed after this token"), "{rejected}");
    }
    NodeTestClient::new(&cluster).join(&old, 2).await.unwrap();
    node.join(&token(&cluster, "", false).await, 1).await.unwrap();
    node.session(1).await.unwrap();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_for_one_name_allows_only_that_name() {
    let cluster = SecuredCluster::start().await;
    let (named, node) = (token(&cluster, "edge", false).await, NodeTestClient::new(&cluster));
    join_as(&node, &named, 1, "edge").await.unwrap();
    let rejected = node.session(1).await.unwrap_err();
    assert!(rejected.message().contains("cannot use the name n1"), "{rejected}");
    node.join(&named, 1).await.unwrap_err();
    node.join(&token(&cluster, "n1", false).await, 1).await.unwrap();
    node.session(1).await.unwrap();

    let local = NodeTestClient::new(&cluster);
    join_as(&local, &token(&cluster, "local", true).await, 2, "local").await.unwrap();
    local.session(2).await.unwrap();
    cluster.stop().await;
}
