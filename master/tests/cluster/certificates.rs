//! The validation and status of certificates, through the API. No test here agrees to an ACME server's terms.

use skein_common::service::{PortPublishing, Route, RouteTls};
use skein_master_planner::testing::{publishing, spec};
use skein_proto::v1::{
    self, CertificateState, certificate_service_client::CertificateServiceClient,
    cluster_service_client::ClusterServiceClient, secret_service_client::SecretServiceClient,
    service_service_client::ServiceServiceClient,
};
use tonic::Status;

use super::{
    harness::apply_request,
    security::{AuthenticatedChannel, SecuredCluster},
};

const HOST: &str = "shop.example";

struct User(AuthenticatedChannel);

impl User {
    async fn set_secret(&self, content: String) -> Result<(), Status> {
        self.set("auto", content).await.map(drop)
    }

    /// Returns whether the rollout waits.
    async fn set(&self, name: &str, content: String) -> Result<bool, Status> {
        let request =
            v1::SetSecretRequest { name: name.to_owned(), content: content.into(), ..Default::default() };
        let response = SecretServiceClient::new(self.0.clone()).set_secret(request).await?;
        Ok(response.into_inner().secret.unwrap().rollout_pending)
    }

    async fn deploy(&self, host: &str, tls: RouteTls) -> Result<(), Status> {
        let mut spec = publishing(spec("web"), 80, PortPublishing::Ingress { port: None });
        spec.routes.push(Route { listen: 443, tls: Some(tls), ..Route::new(host.to_owned(), "/", 80) });
        ServiceServiceClient::new(self.0.clone()).apply_service(apply_request(&spec)).await.map(drop)
    }

    async fn certificate(&self) -> v1::Certificate {
        let listed = CertificateServiceClient::new(self.0.clone())
            .list_certificates(v1::ListCertificatesRequest::default())
            .await;
        listed.unwrap().into_inner().certificates.remove(0)
    }
}

fn certificate_and_key(last_year: i32) -> [String; 2] {
    let (mut params, key) =
        (rcgen::CertificateParams::new([HOST.to_owned()]).unwrap(), rcgen::KeyPair::generate().unwrap());
    params.not_after = rcgen::date_time_ymd(last_year, 1, 1);
    [params.self_signed(&key).unwrap().pem(), key.serialize_pem()]
}

#[track_caller]
fn assert_rejected<T: std::fmt::Debug>(result: Result<T, Status>, reason: &str) {
    let status = result.unwrap_err();
    assert!(status.message().contains(reason), "{status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unusable_certificates_are_rejected_when_deployed_or_replaced() {
    let cluster = SecuredCluster::start().await;
    let admin = User(cluster.channel(0, &cluster.user("ann", v1::Role::Admin, &[]).await));
    let deployer = User(cluster.channel(0, &cluster.user("bob", v1::Role::Deployer, &["blog"]).await));
    let (valid, expired) = (certificate_and_key(3000), certificate_and_key(2020));
    // In the API, "auto" is an ordinary name.
    let tls = || RouteTls::named("auto", None);
    admin.set_secret(expired.concat()).await.unwrap();
    assert_rejected(admin.deploy(HOST, tls()).await, "expired at 2020");
    assert_eq!(deployer.deploy(HOST, tls()).await.unwrap_err().code(), tonic::Code::PermissionDenied);
    admin.set_secret(valid.concat()).await.unwrap();
    admin.deploy(HOST, tls()).await.unwrap();
    assert_rejected(admin.set_secret(valid[0].clone() + &expired[1]).await, "key does not match");
    let other = rcgen::generate_simple_self_signed(["other.example".to_owned()]).unwrap();
    let other = other.cert.pem() + &other.signing_key.serialize_pem();
    assert_rejected(admin.set_secret(other).await, "does not cover");
    assert_eq!(admin.certificate().await.state(), CertificateState::Valid);
    admin.deploy("blog.example", tls()).await.unwrap();
    assert_eq!(admin.certificate().await.state(), CertificateState::Invalid);

    assert_rejected(admin.deploy("", RouteTls::automatic(None)).await, "requires a host name");
    let mut foreign = RouteTls::automatic(None);
    foreign.certificate.id = Some(skein_common::ConfigId::from_random(1));
    assert_rejected(admin.deploy(HOST, foreign).await, "cannot be combined");
    admin.deploy(HOST, RouteTls::automatic(None)).await.unwrap();
    assert!(admin.certificate().await.last_error.contains("acme.agree"));
    let renew = v1::RenewCertificateRequest { host: "blog.example".to_owned(), ..Default::default() };
    assert_rejected(
        CertificateServiceClient::new(admin.0).renew_certificate(renew).await,
        "no route has tls: auto",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_are_validated_and_survive_a_client_that_does_not_know_them() {
    let cluster = SecuredCluster::start().await;
    let mut client =
        ClusterServiceClient::new(cluster.channel(0, &cluster.user("ann", v1::Role::Admin, &[]).await));
    let mut set = async |acme| {
        let config = Some(v1::ClusterConfig { acme, ..Default::default() });
        let response = client
            .update_cluster_config(v1::UpdateClusterConfigRequest { config, ..Default::default() })
            .await;
        response.map(|response| response.into_inner().config.unwrap().acme)
    };
    assert_rejected(
        set(Some(v1::AcmeConfig { ca: "root".to_owned(), ..Default::default() })).await,
        "config root does not exist",
    );
    let acme = Some(v1::AcmeConfig { email: "ann@shop.example".to_owned(), ..Default::default() });
    set(acme.clone()).await.unwrap();
    assert_eq!(set(None).await.unwrap(), acme);
    assert_eq!(set(Some(v1::AcmeConfig::default())).await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_route_keeps_its_certificate_and_key_until_the_new_ones_match() {
    let cluster = SecuredCluster::start().await;
    let admin = User(cluster.channel(0, &cluster.user("ann", v1::Role::Admin, &[]).await));
    let names = ["chain", "key"];
    for (name, content) in names.into_iter().zip(certificate_and_key(3000)) {
        admin.set(name, content).await.unwrap();
    }
    let key = Some(skein_common::config::ConfigRef::named("key"));
    admin.deploy(HOST, RouteTls { key, ..RouteTls::named("chain", None) }).await.unwrap();
    for [first, second] in [[0, 1], [1, 0]] {
        let (before, renewed) = (admin.certificate().await.fingerprint, certificate_and_key(3000));
        assert!(admin.set(names[first], renewed[first].clone()).await.unwrap());
        let between = admin.certificate().await;
        assert_eq!((between.state(), &between.fingerprint), (CertificateState::Valid, &before));
        assert!(!admin.set(names[second], renewed[second].clone()).await.unwrap());
        let after = admin.certificate().await;
        assert!(after.state() == CertificateState::Valid && after.fingerprint != before);
    }
}
