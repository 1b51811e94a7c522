//! Limits for clients without a token.

use futures_util::future::join_all;
use skein_proto::v1::{
    self, access_service_client::AccessServiceClient, secret_service_client::SecretServiceClient,
};
use tokio_stream::StreamExt as _;
use tonic::{Code, Request, client::Grpc, codec::CompressionEncoding};
use tonic_prost::ProstCodec;

use super::{
    harness::within_timeout,
    security::{SecuredCluster, reason},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn anonymous_calls_are_limited_in_size_number_and_duration() {
    let cluster = SecuredCluster::start().await;
    let channel = cluster.channel(0, "");
    let mut client = AccessServiceClient::new(channel.clone()).send_compressed(CompressionEncoding::Gzip);
    let large = client.login(v1::LoginRequest { token: "a".repeat(5000) }).await.unwrap_err();
    assert_eq!(reason(&large), "TOO_LARGE");

    let channel = cluster.channel(0, "");
    let unfinished = (0..70).map(async |_| {
        let mut client = Grpc::new(channel.clone());
        client.ready().await.unwrap();
        let request = Request::new(tokio_stream::once(()).chain(tokio_stream::pending()));
        let path = "/skein.v1.AccessService/Login".parse().unwrap();
        client.client_streaming(request, path, ProstCodec::<(), ()>::default()).await.unwrap_err().code()
    });
    let codes = within_timeout("the calls are closed", join_all(unfinished)).await;
    let count = |code| codes.iter().filter(|one| **one == code).count();
    assert_eq!((count(Code::DeadlineExceeded), count(Code::ResourceExhausted)), (64, 6), "{codes:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_call_of_a_user_may_be_large() {
    let cluster = SecuredCluster::start().await;
    let token = cluster.user("anna", v1::Role::Admin, &[]).await;
    let request =
        v1::SetSecretRequest { name: "a".to_owned(), content: vec![1; 400_000].into(), ..Default::default() };
    let mut client = SecretServiceClient::new(cluster.channel(0, &token));
    within_timeout("a response", client.set_secret(request)).await.unwrap();
    cluster.stop().await;
}
