//! Deployments of whole stacks through the API: uploaded files, permissions, retries and limits.

use skein_common::service::ServiceSpec;
use skein_proto::{
    MAX_DEPLOYMENT_BYTES,
    v1::{
        self, DeploymentOutcome, console_service_client::ConsoleServiceClient,
        stack_service_client::StackServiceClient,
    },
};
use tonic::{Code, Status};

use super::{
    owners::{apply, in_shop, log_in},
    security::{AuthenticatedChannel, SecuredCluster},
};

const PASSWORD: &str = "opensesame";

fn upload(compose: &str) -> v1::DeployStackRequest {
    let files = [("compose.yaml", compose), ("password.txt", PASSWORD)];
    let compose = v1::ReadComposeRequest {
        files: files.map(|(name, text)| (name.to_owned(), text.as_bytes().to_vec().into())).into(),
        compose_files: vec!["compose.yaml".to_owned()],
        ..Default::default()
    };
    v1::DeployStackRequest { stack: "shop".to_owned(), compose: Some(compose), ..Default::default() }
}

fn web(settings: &str) -> v1::DeployStackRequest {
    upload(&format!(
        "services:\n  web:\n    image: nginx\n    deploy: {{ replicas: 0 }}\n    secrets: [password]\n    {settings}\n\
         secrets: {{ password: {{ file: password.txt }} }}"
    ))
}

/// Returns the finished deployment, with its definition.
async fn deploy(
    channel: &AuthenticatedChannel,
    request: v1::DeployStackRequest,
) -> Result<v1::Deployment, Status> {
    let started = StackServiceClient::new(channel.clone()).deploy_stack(request).await?;
    Ok(get(channel, started.into_inner().deployment.unwrap().number).await)
}

async fn get(channel: &AuthenticatedChannel, number: u64) -> v1::Deployment {
    let request = v1::GetDeploymentRequest {
        stack: "shop".to_owned(),
        number,
        wait: Some(std::time::Duration::from_secs(20).try_into().unwrap()),
        include_definition: true,
        ..Default::default()
    };
    let response = StackServiceClient::new(channel.clone()).get_deployment(request).await.unwrap();
    response.into_inner().deployment.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_retry_of_an_upload_is_recognized_after_the_stack_has_changed() {
    let cluster = SecuredCluster::start().await;
    let mut client = StackServiceClient::new(log_in(&cluster, v1::Role::Deployer).await);
    let file = upload("services: { web: { image: nginx } }");
    let request = v1::DeployStackRequest { request_id: "once".to_owned(), ..file };
    client.deploy_stack(request.clone()).await.unwrap();
    let restart = v1::RestartStackRequest { stack: "shop".to_owned(), ..Default::default() };
    client.restart_stack(restart).await.unwrap();
    assert_eq!(client.deploy_stack(request).await.unwrap().into_inner().deployment.unwrap().number, 1);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_uploaded_file_is_deployed_once_and_can_be_read_back() {
    let cluster = SecuredCluster::start().await;
    let deployer = log_in(&cluster, v1::Role::Deployer).await;
    let request = v1::DeployStackRequest { request_id: "once".to_owned(), ..web("") };
    let first = deploy(&deployer, request.clone()).await.unwrap();
    assert_eq!((first.number, first.outcome()), (1, DeploymentOutcome::Succeeded));
    assert_eq!(deploy(&deployer, request.clone()).await.unwrap(), first);
    let mut other = request;
    other.compose.as_mut().unwrap().files.insert("password.txt".to_owned(), b"other".to_vec().into());
    let reused = deploy(&deployer, other).await.unwrap_err();
    assert!(reused.message().contains("once"), "{reused}");
    assert!(!format!("{first:?}").contains(PASSWORD));

    let again = deploy(&deployer, upload(&first.compose_file)).await.unwrap();
    assert_eq!((again.services[0].change(), again.files), (v1::DeployedChange::Unchanged, Vec::new()));
    assert!(!again.services[0].has_drifted);
    apply(&deployer, in_shop("shop_web")).await.unwrap();
    assert!(get(&deployer, 0).await.services[0].has_drifted);

    let missing = web("configs: [site]\nconfigs: { site: { external: true } }");
    let invalid = deploy(&deployer, missing).await.unwrap_err();
    assert!(invalid.message().contains("compose.yaml:6:"), "{invalid}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deployments_and_rollbacks_need_the_permissions_of_all_their_parts() {
    let cluster = SecuredCluster::start().await;
    let (admin, deployer) =
        (log_in(&cluster, v1::Role::Admin).await, log_in(&cluster, v1::Role::Deployer).await);
    let (privileged, denied) = (web("volumes: ['/etc:/host']"), Err(Code::PermissionDenied));
    let code =
        async |channel, request| deploy(channel, request).await.map(drop).map_err(|status| status.code());
    let viewer = log_in(&cluster, v1::Role::Viewer).await;
    assert_eq!(code(&viewer, web("")).await, denied);
    assert_eq!(code(&deployer, privileged.clone()).await, denied);
    let emptying = v1::DeployStackRequest { stack: "bank".to_owned(), prune: true, ..Default::default() };
    assert_eq!(code(&deployer, emptying).await, denied);

    deploy(&admin, privileged).await.unwrap();
    deploy(&admin, web("")).await.unwrap();
    let rollback = v1::RollBackStackRequest { stack: "shop".to_owned(), ..Default::default() };
    let refused = StackServiceClient::new(deployer).roll_back_stack(rollback.clone()).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    StackServiceClient::new(admin.clone()).roll_back_stack(rollback).await.unwrap();
    assert_eq!(get(&viewer, 2).await.outcome(), DeploymentOutcome::RolledBack);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deployer_removes_only_its_own_stack_and_no_volumes() {
    let cluster = SecuredCluster::start().await;
    let deployer = log_in(&cluster, v1::Role::Deployer).await;
    deploy(&deployer, web("")).await.unwrap();
    let mut client = StackServiceClient::new(deployer);
    for (stack, volume, expected) in [
        ("bank", None, Err(Code::PermissionDenied)),
        ("shop", Some("shop_data"), Err(Code::PermissionDenied)),
        ("", None, Err(Code::InvalidArgument)),
        ("shop", None, Ok(1)),
    ] {
        let (stack, volumes) = (stack.to_owned(), Vec::from_iter(volume.map(str::to_owned)));
        let result =
            client.remove_stack(v1::RemoveStackRequest { stack, volumes, ..Default::default() }).await;
        assert_eq!(
            result.map(|response| response.into_inner().services.len()).map_err(|status| status.code()),
            expected
        );
    }
    let wait = std::time::Duration::from_secs(20).try_into().ok();
    let progress =
        client.get_stack_progress(v1::GetStackProgressRequest { stack: "shop".to_owned(), wait }).await;
    assert_eq!(progress.unwrap().into_inner().removal.unwrap().removed, ["secret shop_password removed"]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_largest_deployment_is_replicated_and_a_larger_one_is_rejected() {
    const SERVICE_BYTES: usize = 32 * 1024;
    let cluster = SecuredCluster::start().await;
    let admin = log_in(&cluster, v1::Role::Admin).await;
    let service = |number| {
        let mut spec: ServiceSpec = in_shop(&format!("shop_{number}"));
        spec.container.environment.insert("PADDING".to_owned(), "x".repeat(SERVICE_BYTES - 512));
        v1::ServiceSpec::from(&spec)
    };
    let mut client = StackServiceClient::new(admin);
    let mut deploy = async |count| {
        let services = (0..count).map(service).collect();
        client
            .deploy_stack(v1::DeployStackRequest { stack: "shop".to_owned(), services, ..Default::default() })
            .await
    };
    let most = MAX_DEPLOYMENT_BYTES / SERVICE_BYTES;
    let rejected = deploy(most + 20).await.unwrap_err();
    assert!(rejected.message().contains(&format!("the limit is {MAX_DEPLOYMENT_BYTES}")), "{rejected}");
    assert_eq!(deploy(most).await.unwrap().into_inner().deployment.unwrap().services.len(), most);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deployment_that_removes_a_route_warns_once() {
    let cluster = SecuredCluster::start().await;
    let mut client = StackServiceClient::new(log_in(&cluster, v1::Role::Admin).await);
    let routed = "x-skein: { routes: [{ host: shop.example, port: 80 }] }";
    for (settings, expected) in [(routed, 0), (routed, 0), ("", 1), ("", 0)] {
        let warnings = client.deploy_stack(web(settings)).await.unwrap().into_inner().warnings;
        let found = warnings.iter().filter(|text| text.contains("removes the route for shop.example/"));
        assert_eq!(found.count(), expected, "{warnings:?}");
    }
    cluster.stop().await;
}

fn in_dialect(dialect: v1::ComposeDialect, compose: &str) -> v1::DeployStackRequest {
    let mut request = upload(&format!("x-a: &a {{ image: nginx, scale: 0 }}\n{compose}"));
    request.compose.as_mut().unwrap().set_dialect(dialect);
    request
}

fn changes(deployment: &v1::Deployment) -> Vec<v1::DeployedChange> {
    deployment.services.iter().map(v1::DeployedService::change).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_project_is_never_read_as_swarm_does() {
    use v1::ComposeDialect::{Project, Swarm, Unspecified};
    let cluster = SecuredCluster::start().await;
    let admin = log_in(&cluster, v1::Role::Admin).await;
    let file = "services: { web: { <<: *a, restart: 'no', environment: [PRICE=5$] } }";
    deploy(&admin, in_dialect(Project, file)).await.unwrap();
    let again = deploy(&admin, in_dialect(Unspecified, file)).await.unwrap();
    assert_eq!((again.dialect(), changes(&again)), (Project, vec![v1::DeployedChange::Unchanged]));

    let services = vec![(&in_shop("shop_web")).into()];
    let with_path = "services: { web: { <<: *a, volumes: ['./password.txt:/p:ro'] } }";
    for (request, error) in [
        (in_dialect(Swarm, file), "is a Compose project"),
        (v1::DeployStackRequest { compose: None, services, ..upload("") }, "is a Compose project"),
        (in_dialect(Unspecified, with_path), "cannot send a path"),
    ] {
        let rejected = deploy(&admin, request).await.unwrap_err();
        assert!(rejected.message().contains(error), "{rejected}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_new_stack_is_read_as_a_project_on_request() {
    use v1::ComposeDialect::{Project, Swarm, Unspecified};
    let cluster = SecuredCluster::start().await;
    let mut client = StackServiceClient::new(log_in(&cluster, v1::Role::Admin).await);
    for (stack, dialect, prefer_project, expected) in [
        ("a", Unspecified, false, (Swarm, true)),
        ("a", Unspecified, true, (Swarm, false)),
        ("b", Swarm, true, (Swarm, false)),
        ("c", Unspecified, true, (Project, false)),
    ] {
        let file = in_dialect(dialect, "services: { seed: { image: nginx } }");
        let mut request = v1::DeployStackRequest { stack: stack.to_owned(), ..file };
        request.compose.as_mut().unwrap().prefer_project = prefer_project;
        let response = client.deploy_stack(request).await.unwrap().into_inner();
        let warns = response.warnings.concat().contains("restart even after they succeed");
        assert_eq!((response.deployment.unwrap().dialect(), warns), expected, "{stack} {prefer_project}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upload_mounts_only_the_paths_that_it_lists_as_empty() {
    let cluster = SecuredCluster::start().await;
    let admin = log_in(&cluster, v1::Role::Admin).await;
    let read = async |mounts: &str, empty: &str| {
        let file = format!("name: shop\nservices: {{ web: {{ <<: *a, volumes: ['{mounts}'] }} }}");
        let mut request = in_dialect(v1::ComposeDialect::Project, &file).compose.unwrap();
        request.empty_directories = empty.split(' ').map(str::to_owned).collect();
        let response = ConsoleServiceClient::new(admin.clone()).read_compose(request).await.unwrap();
        let errors = response.into_inner().findings.into_iter().filter(|one| one.is_error);
        errors.map(|one| one.message).collect::<String>()
    };
    for path in ["./data", "./pg.data", "./Caddyfile", "./.env", "./initdb"] {
        let mount = format!("{path}:/d");
        let errors = read(&mount, "./other").await;
        let expected = format!("an upload cannot send {path}: if it is a directory that may start empty");
        assert!(errors.starts_with(&expected) && errors.contains("empty_directories"), "{errors}");
        assert_eq!(read(&mount, path).await, "");
    }
    assert_eq!(read("./data:/d", "data/").await, "");
    for mounts in ["./data:/d:ro", "./password.txt:/p", ".:/app", "../data:/d", "./a:/a', './a/b:/b"] {
        let errors = read(mounts, "./data ./password.txt . ../data ./a ./a/b").await;
        assert!(errors.contains("cannot send a path"), "{mounts}: {errors}");
    }
    deploy(&admin, web("")).await.unwrap();
    assert!(read("./data:/d", "./data").await.contains("cannot mount ./data"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_file_describes_omitted_services_for_longer_than_the_history() {
    let cluster = SecuredCluster::start().await;
    let admin = log_in(&cluster, v1::Role::Admin).await;
    let project =
        async |file: &str| deploy(&admin, in_dialect(v1::ComposeDialect::Project, file)).await.unwrap();
    project("services: { db: { <<: *a, volumes: ['data:/d'], secrets: [key] } }\nvolumes: { data: }\nsecrets: { key: { file: password.txt } }").await;
    for version in 0..=skein_master_state::workloads::deployments::KEPT_DEPLOYMENTS {
        project(&format!("services: {{ web: {{ <<: *a, user: '{version}' }} }}")).await;
    }
    let export = v1::DeployStackRequest { prune: true, ..upload(&get(&admin, 0).await.compose_file) };
    assert_eq!(changes(&deploy(&admin, export).await.unwrap()), [v1::DeployedChange::Unchanged; 2]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn host_access_applies_only_if_the_caller_may_grant_it() {
    let cluster = SecuredCluster::start().await;
    let (admin, operator) =
        (log_in(&cluster, v1::Role::Admin).await, log_in(&cluster, v1::Role::Operator).await);
    let project = |keys: &str| {
        in_dialect(v1::ComposeDialect::Project, &format!("services: {{ web: {{ <<: *a, {keys} }} }}"))
    };
    let is_rejected = async |channel, request| {
        deploy(channel, request).await.unwrap_err().message().contains("containers.host_access=true")
    };
    assert!(is_rejected(&admin, web("privileged: true")).await, "a stack needs the setting");

    deploy(&operator, project("user: a")).await.unwrap();
    assert!(is_rejected(&operator, project("user: a, privileged: true")).await);
    let granted = deploy(&admin, project("user: a, privileged: true")).await.unwrap();
    assert_ne!(changes(&granted), [v1::DeployedChange::Unchanged]);
    deploy(&operator, project("user: b, privileged: true")).await.unwrap();
    assert!(is_rejected(&operator, project("user: b, privileged: true, pid: host")).await);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_with_host_ports_rejects_internal_networks() {
    let cluster = SecuredCluster::start().await;
    let file = "services: { web: { image: nginx } }\nnetworks: { default: { internal: true } }";
    let rejected = deploy(&log_in(&cluster, v1::Role::Admin).await, upload(file)).await.unwrap_err();
    assert!(rejected.message().contains("internal networks isolate nothing"), "{rejected}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upload_does_not_prune_what_the_request_keeps() {
    let cluster = SecuredCluster::start().await;
    let admin = log_in(&cluster, v1::Role::Admin).await;
    let project = |file| in_dialect(v1::ComposeDialect::Project, file);
    deploy(&admin, project("services: { db: *a, web: *a }")).await.unwrap();
    let keep = vec!["shop_db".to_owned()];
    let request = v1::DeployStackRequest { prune: true, keep, ..project("services: { web: *a }") };
    let found = changes(&deploy(&admin, request).await.unwrap());
    assert!(!found.contains(&v1::DeployedChange::Removed), "{found:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unknown_stack_is_neither_stopped_nor_settled() {
    let cluster = SecuredCluster::start().await;
    let mut client = StackServiceClient::new(log_in(&cluster, v1::Role::Admin).await);
    let stop = v1::StopStackRequest { stack: "shop".to_owned(), ..Default::default() };
    client.stop_stack(v1::StopStackRequest { validate_only: true, ..stop.clone() }).await.unwrap();
    assert_eq!(client.stop_stack(stop).await.unwrap_err().code(), Code::NotFound);
    let progress = v1::GetStackProgressRequest { stack: "shop".to_owned(), wait: None };
    assert_eq!(client.get_stack_progress(progress).await.unwrap_err().code(), Code::NotFound);
    cluster.stop().await;
}
