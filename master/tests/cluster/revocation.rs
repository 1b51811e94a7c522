//! Tokens on a master whose state lags.

use skein_master_planner::testing::replicated;
use skein_proto::v1::{
    self, access_service_client::AccessServiceClient, backup_service_client::BackupServiceClient,
    join_service_client::JoinServiceClient, service_service_client::ServiceServiceClient,
};
use skein_security::{TokenPurpose, TokenText};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, client::Grpc, codegen::http::uri::PathAndQuery};
use tonic_prost::ProstCodec;

use super::{
    cluster_key::restart_last,
    harness::{apply_request, until},
    security::{SecuredCluster, reason},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_that_missed_a_revocation_rejects_the_token() {
    let mut cluster = SecuredCluster::start().await;
    let token = cluster.user("anna", v1::Role::Admin, &[]).await;
    cluster.add().await;
    cluster.add().await;
    restart_last(&mut cluster, async |cluster| {
        let request = v1::DeleteUserRequest { name: "anna".to_owned() };
        AccessServiceClient::new(cluster.root()).delete_user(request).await.unwrap();
    })
    .await;
    let refused = until("the master responds", async || {
        let user = v1::User { name: "ben".to_owned(), role: v1::Role::Admin.into(), ..Default::default() };
        let mut client = AccessServiceClient::new(cluster.channel(2, &token));
        let error =
            client.set_user(v1::SetUserRequest { user: Some(user), ..Default::default() }).await.unwrap_err();
        (error.code() != Code::Unavailable).then_some(error)
    })
    .await;
    assert_eq!(reason(&refused), "INVALID_TOKEN");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_without_a_leader_neither_confirms_nor_rejects_a_token() {
    let mut cluster = SecuredCluster::start().await;
    let known = cluster.user("anna", v1::Role::Admin, &[]).await;
    let unknown = TokenText::generate(TokenPurpose::Api, cluster.key().pin()).to_string();
    let request = v1::CreateTokenRequest { kind: v1::TokenKind::Master.into(), ..Default::default() };
    let join = AccessServiceClient::new(cluster.root()).create_token(request).await.unwrap().into_inner();
    cluster.add().await;
    cluster.masters.pop().unwrap().halt().await;
    until("the quorum is lost", async || {
        AccessServiceClient::new(cluster.root()).list_users(v1::ListUsersRequest::default()).await.err()
    })
    .await;

    let mut client = AccessServiceClient::new(cluster.channel(0, &unknown));
    assert_eq!(reason(&client.get_caller(v1::GetCallerRequest {}).await.unwrap_err()), "NO_LEADER");
    let request = v1::JoinMasterRequest { token: join.token, name: "m3".to_owned() };
    let refused = JoinServiceClient::new(cluster.channel(0, "")).join_master(request).await.unwrap_err();
    assert_eq!(reason(&refused), "NO_LEADER", "the token may have been revoked");

    let request = v1::SaveBackupRequest { consistency: v1::Consistency::Stale.into() };
    BackupServiceClient::new(cluster.channel(0, &known)).save_backup(request).await.unwrap();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_with_a_token_takes_no_extra_round_trip() {
    const WRITES: u64 = 40;
    let cluster = SecuredCluster::start().await;
    let token = cluster.user("anna", v1::Role::Operator, &[]).await;
    let mut client = ServiceServiceClient::new(cluster.channel(0, &token));
    let store = cluster.masters[0].store();
    let before = store.quorum_reads().count;
    for number in 0..WRITES {
        client.apply_service(apply_request(&replicated(&format!("web-{number}"), 0))).await.unwrap();
    }
    // The leader's controllers make a few reads of their own.
    let reads = store.quorum_reads().count - before;
    assert!(reads < WRITES / 2, "{reads} linearizable reads");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revocation_stops_a_write_that_has_passed_the_access_check() {
    let cluster = SecuredCluster::start().await;
    let channel = cluster.channel(0, &cluster.user("anna", v1::Role::Operator, &[]).await);
    let mut client = Grpc::new(channel.clone());
    client.ready().await.unwrap();
    // The master checks the headers, and then waits for the body.
    let (body, messages) = tokio::sync::mpsc::channel(1);
    let write = client.client_streaming(
        Request::new(ReceiverStream::new(messages)),
        PathAndQuery::from_static("/skein.v1.ServiceService/ApplyService"),
        ProstCodec::<v1::ApplyServiceRequest, v1::ApplyServiceResponse>::default(),
    );
    let mut root = AccessServiceClient::new(cluster.root());
    let revoke = async move {
        ServiceServiceClient::new(channel)
            .apply_service(apply_request(&replicated("early", 0)))
            .await
            .unwrap();
        root.delete_user(v1::DeleteUserRequest { name: "anna".to_owned() }).await.unwrap();
        let _may_be_rejected_already = body.send(apply_request(&replicated("late", 0))).await;
    };
    let (written, ()) = tokio::join!(write, revoke);
    assert_eq!(written.unwrap_err().code(), Code::Unauthenticated);
    assert!(cluster.masters[0].store().snapshot().service_by_name("late").is_none());
    cluster.stop().await;
}
