//! Tests that names, ports, paths and containers that belong to other users of this machine are left alone.

use std::{collections::HashMap, net::TcpListener};

use bollard::{models::ContainerCreateBody, query_parameters::CreateContainerOptionsBuilder};
use skein_agent::runtime::{ContainerRuntime, Owner, RuntimeError, container_name};
use skein_common::{
    NodeId,
    instance::PortBinding,
    service::{Mount, MountKind, MountOptions, Protocol},
};

use super::sandbox::{FOREIGN_LABEL, IMAGE, PORT, Sandbox, daemon, published, sample};

fn rejected(error: &RuntimeError, part: &str) -> bool {
    matches!(error, RuntimeError::Rejected(why) if why.contains(part))
}

#[tokio::test]
#[ignore = "needs Docker"]
async fn foreign_container_with_the_same_name_is_left_untouched() {
    let sandbox = Sandbox::new().await;
    let config = sample();
    let name = container_name(&config.identity);
    let docker = daemon().await;
    let foreign = docker
        .create_container(
            Some(CreateContainerOptionsBuilder::new().name(&name).build()),
            ContainerCreateBody {
                image: Some(IMAGE.to_owned()),
                labels: Some(HashMap::from([(FOREIGN_LABEL.to_owned(), sandbox.owner.cluster.to_string())])),
                ..ContainerCreateBody::default()
            },
        )
        .await
        .expect("made")
        .id;
    let before = docker.inspect_container(&foreign, None).await.expect("it is there");

    let error = sandbox.runtime.create(sandbox.owner, &config).await.expect_err("the name is taken");
    assert!(rejected(&error, &foreign[..12]), "{error}");
    assert_eq!(docker.inspect_container(&foreign, None).await.expect("still there"), before);
    assert_eq!(sandbox.view(&foreign).await, None);
    assert!(sandbox.runtime.list(sandbox.owner, None).await.expect("a list").is_empty());
}

#[tokio::test]
#[ignore = "needs Docker"]
async fn a_container_of_a_committed_image_is_foreign_but_a_renamed_one_is_not() {
    let docker = |arguments: &[&str]| {
        let output = std::process::Command::new("docker").args(arguments).output().expect("docker");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    };
    let sandbox = Sandbox::new().await;
    let id = sandbox.create(&sample()).await;
    let image = docker(&["commit", &id]);
    let copy = docker(&["create", &image]);
    docker(&["rename", &id, &format!("renamed-{id}")]);
    let listed = sandbox.runtime.list(sandbox.owner, None).await;
    docker(&["rm", "--volumes", &copy]);
    docker(&["rmi", "--no-prune", &image]);
    assert_eq!(Vec::from_iter(listed.expect("a list").into_iter().map(|view| view.id)), [id]);
}

#[tokio::test]
#[ignore = "needs Docker"]
async fn another_nodes_container_is_foreign() {
    let sandbox = Sandbox::new().await;
    let config = sample();
    let id = sandbox.create(&config).await;
    let other = Owner { node: NodeId::from_random(rand::random()), ..sandbox.owner };
    assert_eq!(sandbox.runtime.inspect(other, &id).await, Ok(None));
    assert_eq!(sandbox.runtime.list(other, None).await, Ok(Vec::new()));
    let error = sandbox.runtime.create(other, &config).await.expect_err("the name is taken");
    assert!(rejected(&error, "which this agent did not create"), "{error}");
}

#[tokio::test]
#[ignore = "needs Docker"]
async fn port_conflict_with_a_container_is_rejected_and_cleaned_up() {
    let sandbox = Sandbox::new().await;
    let (holder, port) = published(sample());
    sandbox.run(&holder).await;
    let mut config = sample();
    config.ports = holder.ports;
    let id = sandbox.create(&config).await;
    let error = sandbox.runtime.start(&id).await.expect_err("the port is taken");
    assert!(rejected(&error, &port.to_string()), "{error}");
    assert_eq!(sandbox.view(&id).await, None, "it would keep its name for nothing");
}

#[tokio::test]
#[ignore = "needs Docker"]
async fn port_conflict_with_a_process_is_rejected_and_cleaned_up() {
    let sandbox = Sandbox::new().await;
    let process = TcpListener::bind("0.0.0.0:0").expect("a port");
    let host_port = process.local_addr().expect("its number").port();
    let mut config = sample();
    config.ports =
        vec![PortBinding { container_port: PORT, host_port, protocol: Protocol::Tcp, public: false }];
    let id = sandbox.create(&config).await;
    let error = sandbox.runtime.start(&id).await.expect_err("the port is taken");
    assert!(rejected(&error, &host_port.to_string()), "{error}");
    assert_eq!(sandbox.view(&id).await, None);
}

#[tokio::test]
#[ignore = "needs Docker"]
async fn invalid_bind_mounts_are_rejected() {
    let sandbox = Sandbox::new().await;
    let bind = |source: &str, target: &str| Mount {
        kind: MountKind::Bind,
        source: source.to_owned(),
        target: target.to_owned(),
        read_only: true,
        options: MountOptions::default(),
    };
    let mut config = sample();
    config.container.mounts = vec![bind("/no/such/path", "/data")];
    let error = sandbox.runtime.create(sandbox.owner, &config).await.expect_err("nothing to mount");
    assert!(rejected(&error, "/no/such/path"), "{error}");

    // Mounting a directory over a file fails only when the container starts.
    config.container.mounts = vec![bind("/etc", "/skein-sample")];
    let id = sandbox.create(&config).await;
    let error = sandbox.runtime.start(&id).await.expect_err("cannot be mounted");
    assert!(rejected(&error, "not a directory"), "{error}");
    assert_eq!(sandbox.view(&id).await, None);
}

#[tokio::test]
#[ignore = "needs Docker"]
async fn missing_image_yields_an_image_error() {
    let sandbox = Sandbox::new().await;
    // No server listens there, so the daemon's connection is refused immediately.
    let image = "127.0.0.1:1/no/such:image";
    let mut config = sample();
    config.container.image = image.to_owned();
    assert_eq!(sandbox.runtime.has_image(image).await, Ok(false));
    let is_image =
        |error: &RuntimeError| matches!(error, RuntimeError::Image { image: named, .. } if named == image);
    let error = sandbox.runtime.create(sandbox.owner, &config).await.expect_err("no image");
    assert!(is_image(&error), "{error}");
    let error = sandbox.runtime.pull(image).await.expect_err("no registry");
    assert!(is_image(&error), "{error}");
}
