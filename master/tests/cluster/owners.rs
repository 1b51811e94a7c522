//! The boundaries between stacks, and between services and masters, through the API.

use skein_common::{
    config::ConfigMount,
    service::{Mount, MountKind, MountOptions, PortPublishing, STACK_LABEL, ServiceSpec},
};
use skein_master_planner::testing::{publishing, spec, with_image};
use skein_proto::v1::{
    self, owner_service_client::OwnerServiceClient, secret_service_client::SecretServiceClient,
    service_service_client::ServiceServiceClient,
};
use tonic::{Code, Status};

use super::{
    harness::apply_request,
    security::{AuthenticatedChannel, SecuredCluster},
};

pub async fn log_in(cluster: &SecuredCluster, role: v1::Role) -> AuthenticatedChannel {
    let stacks = if role == v1::Role::Deployer { &["shop"][..] } else { &[] };
    cluster.channel(0, &cluster.user(role.as_str_name(), role, stacks).await)
}

pub fn in_shop(name: &str) -> ServiceSpec {
    ServiceSpec { labels: [(STACK_LABEL.to_owned(), "shop".to_owned())].into(), ..spec(name) }
}

fn mounting(kind: MountKind, source: &str) -> ServiceSpec {
    let (mut spec, source, target) = (in_shop("shop_web"), source.to_owned(), "/data".to_owned());
    spec.container.mounts.push(Mount {
        kind,
        source,
        target,
        read_only: false,
        options: MountOptions::default(),
    });
    spec
}

/// Returns the warnings.
pub async fn apply(channel: &AuthenticatedChannel, spec: ServiceSpec) -> Result<String, Status> {
    let response = ServiceServiceClient::new(channel.clone()).apply_service(apply_request(&spec)).await?;
    Ok(response.into_inner().warnings.concat())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operators_assign_list_and_release_names() {
    let cluster = SecuredCluster::start().await;
    let deployer = log_in(&cluster, v1::Role::Deployer).await;
    let unlabeled = apply(&deployer, spec("shop_web")).await.unwrap_err();
    assert!(unlabeled.message().contains("skein.stack label"), "{unlabeled}");
    let web = mounting(MountKind::Volume, "pgdata");
    assert_eq!(apply(&deployer, web.clone()).await.unwrap_err().code(), Code::PermissionDenied);

    let mut owners = OwnerServiceClient::new(log_in(&cluster, v1::Role::Operator).await);
    let (kind, name) = (v1::NameKind::Volume.into(), "pgdata".to_owned());
    let owner = v1::Owner { kind, name: name.clone(), stacks: vec!["shop".to_owned()], retained: true };
    let set = |owner| v1::SetOwnerRequest { owner: Some(owner), ..Default::default() };
    let invalid = owners.set_owner(set(v1::Owner { name: "a b".to_owned(), ..owner.clone() })).await;
    assert_eq!(invalid.unwrap_err().code(), Code::InvalidArgument);
    owners.set_owner(set(owner.clone())).await.unwrap();
    apply(&deployer, web.clone()).await.unwrap();

    let page = |page_token| v1::ListOwnersRequest { page_size: 2, page_token };
    let first = owners.list_owners(page(String::new())).await.unwrap().into_inner();
    let second = owners.list_owners(page(first.next_page_token)).await.unwrap().into_inner();
    let listed = [first.owners, second.owners].concat();
    assert!(listed.len() == 3 && listed.contains(&owner), "{listed:?}");

    owners.delete_owner(v1::DeleteOwnerRequest { kind, name, ..Default::default() }).await.unwrap();
    let kept =
        owners.list_exemptions(v1::ListExemptionsRequest::default()).await.unwrap().into_inner().exemptions;
    assert!(kept.len() == 1 && kept[0].denial.contains("volume pgdata"), "{kept:?}");
    // Concurrent updates outdate each other's authorization, which the callers do not notice.
    let updates = (0..8).map(|tag| apply(&deployer, with_image(web.clone(), &format!("web:{tag}"))));
    futures_util::future::try_join_all(updates).await.unwrap();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ports_of_masters_and_agents_cannot_be_published() {
    let cluster = SecuredCluster::start().await;
    let admin = log_in(&cluster, v1::Role::Admin).await;
    let master = &cluster.masters[0];
    for port in [7060, 7070, master.api_address().port(), master.cluster_address().port()] {
        for publish in [PortPublishing::Ingress { port: Some(port) }, PortPublishing::Host { port }] {
            let rejected = apply(&admin, publishing(spec("web"), 80, publish)).await.unwrap_err();
            assert!(rejected.message().contains("is reserved for"), "{rejected}");
        }
    }
    let mut tunnel = publishing(spec("web"), 80, PortPublishing::Ingress { port: Some(7072) });
    tunnel.ports[0].protocol = skein_common::service::Protocol::Udp;
    assert!(apply(&admin, tunnel).await.unwrap_err().message().contains("reserved for the tunnel"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mounts_of_a_masters_data_are_denied_or_reported() {
    let cluster = SecuredCluster::start().await;
    let (operator, admin) =
        (log_in(&cluster, v1::Role::Operator).await, log_in(&cluster, v1::Role::Admin).await);
    let parent = cluster.folder.path().canonicalize().unwrap();
    let bind = |path: &str| mounting(MountKind::Bind, &format!("{}{path}", parent.display()));
    for path in ["/m1", "/x/../m1//cluster.key"] {
        assert_eq!(apply(&operator, bind(path)).await.unwrap_err().code(), Code::PermissionDenied);
    }
    for (user, path, warns) in
        [(&operator, "/m10", false), (&operator, "", true), (&admin, "/m1", true), (&operator, "/m1", true)]
    {
        assert_eq!(
            apply(user, bind(path)).await.unwrap().contains("exposes the data directory"),
            warns,
            "{path}"
        );
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deferred_secrets_change_in_one_generation() {
    let cluster = SecuredCluster::start().await;
    let deployer = log_in(&cluster, v1::Role::Deployer).await;
    let names = ["shop_cert", "shop_key"];
    let set_both = async |content: &'static str, defer_rollout| {
        for name in names.map(str::to_owned) {
            let request =
                v1::SetSecretRequest { name, content: content.into(), defer_rollout, ..Default::default() };
            let set = SecretServiceClient::new(deployer.clone()).set_secret(request).await.unwrap();
            assert_eq!(set.into_inner().secret.unwrap().rollout_pending, defer_rollout);
        }
    };
    let using_both = |name| {
        let mount = |config| ConfigMount {
            config,
            id: None,
            target: String::new(),
            uid: 0,
            gid: 0,
            mode: None,
            template: false,
            secret: true,
        };
        let mut spec = in_shop(name);
        spec.container.configs = names.map(str::to_owned).map(mount).into();
        spec
    };
    // The generation, followed by the version of each secret.
    let versions = |name| {
        let state = cluster.masters[0].store().snapshot();
        let service = state.service_by_name(name).unwrap();
        let version =
            |file: &ConfigMount| state.secret_version(&file.config, file.id.unwrap()).unwrap().number;
        [service.generation.0]
            .into_iter()
            .chain(service.spec.container.configs.iter().map(version))
            .collect::<Vec<_>>()
    };
    set_both("old", false).await;
    apply(&deployer, using_both("shop_web")).await.unwrap();
    apply(&deployer, using_both("shop_other")).await.unwrap();
    // The first deployment is interrupted after it has sent the secrets.
    set_both("new", true).await;
    set_both("new", true).await;
    assert_eq!(versions("shop_web"), [1, 1, 1]);
    apply(&deployer, with_image(using_both("shop_web"), "web:2")).await.unwrap();
    set_both("new", false).await;
    assert_eq!([versions("shop_web"), versions("shop_other")], [[2, 2, 2]; 2]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_retry_of_a_rollback_is_not_denied_because_of_its_own_effect() {
    let cluster = SecuredCluster::start().await;
    let operator = log_in(&cluster, v1::Role::Operator).await;
    for mut spec in [in_shop("shop_web"), mounting(MountKind::Bind, "/srv")] {
        spec.mode = skein_common::service::ServiceMode::Replicated { replicas: 0 };
        apply(&operator, spec).await.unwrap();
    }
    let mut client = ServiceServiceClient::new(log_in(&cluster, v1::Role::Deployer).await);
    let undo = v1::ControlRolloutRequest {
        service: "shop_web".to_owned(),
        control: v1::RolloutControl::Undo.into(),
        request_id: "once".to_owned(),
        ..Default::default()
    };
    for _ in 0..2 {
        let response = client.control_rollout(undo.clone()).await.unwrap().into_inner();
        assert_eq!(response.service.unwrap().generation, 3);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deployers_config_belongs_to_the_stack_in_its_name() {
    let cluster = SecuredCluster::start().await;
    let deployer = log_in(&cluster, v1::Role::Deployer).await;
    let mut client = v1::config_service_client::ConfigServiceClient::new(deployer);
    let spec = v1::ConfigSpec { name: "shop_site".to_owned(), content: "x".into(), ..Default::default() };
    let request = v1::CreateConfigRequest { spec: Some(spec), ..Default::default() };
    let config = client.create_config(request).await.unwrap().into_inner().config.unwrap();
    assert_eq!(config.spec.unwrap().labels[STACK_LABEL], "shop");
    cluster.stop().await;
}
