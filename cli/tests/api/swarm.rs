//! Tests commands and options that are familiar to Docker Swarm users.

use std::path::Path;

use super::{CliOutput, add_service, fake::serve, service, skein, skein_in, world};

async fn run_in(folder: &Path, address: &str, line: &str) -> CliOutput {
    skein_in(folder, &[address], line, std::future::pending()).await
}

#[tokio::test]
async fn docker_commands_print_the_skein_equivalent() {
    let world = world();
    let a = serve("a", &world).await;
    let ended = skein(&[&a], "node update --availability drain n1").await;
    assert_eq!(
        (ended.code, ended.err.as_str()),
        (64, "error: unrecognized subcommand 'update'\nnext: skein node drain n1\n")
    );
    let ended = skein(&[&a], "explain shop_web").await;
    assert!(
        ended.err.ends_with("\nnext: skein explain instance shop_web, or shop_web.1 if that is a service\n"),
        "{}",
        ended.err
    );
    let ended = skein(&[&a], "explain instance").await;
    assert!(ended.err.contains("<INSTANCE>"), "{}", ended.err);
    let ended = skein(&[&a], "secret create db_password ./password").await;
    assert!(ended.err.ends_with("\nnext: skein secret set db_password ./password\n"), "{}", ended.err);
    assert!(skein(&[&a], "node drian n1").await.err.contains("'drain'"), "a slip is not Docker's");
}

#[tokio::test]
async fn quiet_lists_print_only_names() {
    let world = world();
    add_service(&world, service("shop_web", 1));
    let a = serve("a", &world).await;
    assert_eq!(skein(&[&a], "service ls -q").await.out, "shop_web\n");
    assert!(skein(&[&a], "service ls -q -o wide").await.out.starts_with("NAME"), "a form that was asked for");
}

#[tokio::test]
async fn import_creates_the_output_directory() {
    let a = serve("a", &world()).await;
    let folder = tempfile::tempdir().unwrap();
    let input = r#"{"Spec": {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "web:1"}}}}"#;
    std::fs::write(folder.path().join("in.json"), input).unwrap();
    let ended = run_in(folder.path(), &a, "stack import in.json --folder new/stacks").await;
    assert!(folder.path().join("new/stacks/services.yaml").exists(), "{}", ended.err);
}
