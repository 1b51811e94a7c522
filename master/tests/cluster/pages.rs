//! Pagination of users, tokens and secrets.

use skein_proto::v1::{
    self, access_service_client::AccessServiceClient, secret_service_client::SecretServiceClient,
};

use super::security::SecuredCluster;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_tokens_and_secrets_are_paged_on_request() {
    let cluster = SecuredCluster::start().await;
    let (mut access, mut secrets) =
        (AccessServiceClient::new(cluster.root()), SecretServiceClient::new(cluster.root()));
    for name in ["b", "ab", "a"] {
        cluster.user(name, v1::Role::Viewer, &[]).await;
        secrets
            .set_secret(v1::SetSecretRequest { name: name.to_owned(), ..Default::default() })
            .await
            .unwrap();
    }
    macro_rules! check {
        ($client:ident.$method:ident($request:ident).$items:ident) => {
            let mut request = v1::$request::default();
            let all = $client.$method(request.clone()).await.unwrap().into_inner().$items;
            assert_eq!(all.len(), 3);
            request.page_size = 2;
            for expected in all.chunks(2) {
                let page = $client.$method(request.clone()).await.unwrap().into_inner();
                assert_eq!(page.$items, expected);
                request.page_token = page.next_page_token;
            }
            assert_eq!(request.page_token, "");
        };
    }
    check!(access.list_users(ListUsersRequest).users);
    check!(access.list_tokens(ListTokensRequest).tokens);
    check!(secrets.list_secrets(ListSecretsRequest).secrets);
    cluster.stop().await;
}
