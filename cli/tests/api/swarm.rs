//! Tests commands and options that are familiar to Docker Swarm users.

use std::path::Path;

use super::{CliOutput, add_service, fake::serve, service, skein, skein_in, world};

const RESTARTED: &str = "skein.restarted";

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
async fn apply_after_a_restart_does_not_restart_again() {
    let world = world();
    let a = serve("a", &world).await;
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::write(
        folder.path().join("compose.yaml"),
        "services: { web: { image: nginx }, db: { image: x } }",
    )
    .unwrap();
    let label = |name: &str| {
        let spec = world.lock().unwrap().services[name].spec.clone();
        spec.and_then(|spec| spec.container?.labels.get(RESTARTED).cloned())
    };
    let apply = "apply -f compose.yaml --name shop --detach";
    assert_eq!(run_in(folder.path(), &a, apply).await.code, 0);
    assert_eq!(label("shop_web"), None);

    let ended = skein(&[&a], "service restart shop_web --detach").await;
    assert_eq!((ended.code, ended.out.as_str()), (0, "shop_web restarting\n"), "{}", ended.err);
    let restarted = label("shop_web");
    assert!(restarted.is_some());

    assert_eq!(
        run_in(folder.path(), &a, "plan -f compose.yaml --name shop").await.code,
        0,
        "nothing would change"
    );
    assert_eq!(run_in(folder.path(), &a, apply).await.code, 0);
    assert_eq!((label("shop_web"), label("shop_db")), (restarted.clone(), None));

    let ended = skein(&[&a], "service update --force --with-registry-auth --detach=true shop_web").await;
    assert_eq!(
        ended.err,
        "--with-registry-auth has no effect: nodes use the credentials in secret registry.HOST, or their own docker login\n"
    );
    assert!(label("shop_web") > restarted, "once more");
}

#[tokio::test]
async fn variables_from_dotenv_are_reported() {
    let world = world();
    let a = serve("a", &world).await;
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::write(folder.path().join(".env"), "TAG=1.27\nUNUSED=1\n").unwrap();
    std::fs::write(folder.path().join("compose.yaml"), "services: { web: { image: 'nginx:$TAG' } }").unwrap();
    let ended = run_in(folder.path(), &a, "stack deploy -c compose.yaml --detach shop").await;
    let notes = ended.err.replace(super::ONE_BY_ONE, "");
    assert!(notes.starts_with("using TAG from "), "{notes}");
    assert!(notes.ends_with(".env, which docker stack deploy does not read\n"), "{notes}");
    assert_eq!(notes.lines().count(), 1);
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
