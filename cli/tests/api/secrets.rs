//! Tests how stacks with secrets are deployed, planned and removed.

use std::path::Path;

use skein_proto::v1::{self, secret_service_server::SecretService};
use tonic::{Code, Request, Response, Status};

use super::{
    CliOutput,
    fake::{FakeMasterServer, not_found, serve, status},
    skein_in, world,
};

#[tonic::async_trait]
impl SecretService for FakeMasterServer {
    async fn set_secret(
        &self,
        request: Request<v1::SetSecretRequest>,
    ) -> Result<Response<v1::SetSecretResponse>, Status> {
        let request = request.into_inner();
        let mut world = self.call("set_secret", &request.name)?;
        let defers = world.defers_rollouts && request.defer_rollout;
        let (secret, content) = world.secrets.entry(request.name.clone()).or_default();
        let changed = *content != request.content;
        if changed {
            *content = request.content.to_vec();
            *secret = v1::Secret {
                name: request.name,
                labels: request.labels,
                version: secret.version + 1,
                ..Default::default()
            };
        }
        secret.rollout_pending = defers && (changed || secret.rollout_pending);
        let secret = Some(secret.clone());
        // The services that use the secret have also changed.
        for service in world.services.values_mut().filter(|_| changed && !defers) {
            "after the secret".clone_into(&mut service.etag);
        }
        Ok(Response::new(v1::SetSecretResponse { secret, changed }))
    }

    async fn list_secrets(
        &self,
        _: Request<v1::ListSecretsRequest>,
    ) -> Result<Response<v1::ListSecretsResponse>, Status> {
        let secrets =
            self.call("list_secrets", "")?.secrets.values().map(|(secret, _)| secret.clone()).collect();
        Ok(Response::new(v1::ListSecretsResponse { secrets, ..Default::default() }))
    }

    async fn delete_secret(
        &self,
        request: Request<v1::DeleteSecretRequest>,
    ) -> Result<Response<v1::DeleteSecretResponse>, Status> {
        let name = request.into_inner().name;
        match self.call("delete_secret", &name)?.secrets.remove(&name) {
            Some(_) => Ok(Response::new(v1::DeleteSecretResponse {})),
            None => Err(not_found("secret", &name)),
        }
    }
}

const WITH_SECRET: &str = "\
services:
  db: { image: postgres, secrets: [password] }
  web: { image: nginx }
secrets: { password: { file: password.txt } }
";

fn write(folder: &Path, compose: &str, password: &str) {
    std::fs::write(folder.join("compose.yaml"), compose).expect("a file");
    std::fs::write(folder.join("password.txt"), password).expect("a file");
}

async fn run(folder: &Path, address: &str, line: &str) -> CliOutput {
    let ended = skein_in(folder, &[address], line, std::future::pending()).await;
    assert!(!format!("{ended:?}").contains("hunter"), "{ended:?}");
    ended
}

#[tokio::test]
async fn stack_deploy_manages_its_secrets() {
    let world = world();
    let a = serve("a", &world).await;
    let folder = tempfile::tempdir().expect("a folder");
    let deploy = "stack deploy -c compose.yaml shop --detach";
    write(folder.path(), WITH_SECRET, "hunter1");
    let ended = run(folder.path(), &a, &format!("{deploy} --dry-run")).await;
    assert!(ended.out.ends_with("\nsecret shop_password would be created\n"), "{ended:?}");
    assert!(world.lock().unwrap().secrets.is_empty());

    let ended = run(folder.path(), &a, deploy).await;
    assert_eq!(
        (ended.code, ended.out.lines().next()),
        (0, Some("secret shop_password created")),
        "{ended:?}"
    );
    let mount =
        world.lock().unwrap().services["shop_db"].spec.clone().unwrap().container.unwrap().configs.remove(0);
    assert_eq!(
        (mount.config.as_str(), mount.target.as_str(), mount.secret),
        ("shop_password", "/run/secrets/password", true)
    );
    let order: Vec<&str> = world.lock().unwrap().calls.iter().map(|call| call.method).collect();
    let first = |method: &str| order.iter().position(|called| *called == method);
    assert!(first("set_secret") < first("apply_service"), "{order:?}");

    let ended = run(folder.path(), &a, deploy).await;
    assert!(!ended.out.contains("secret"), "the content is the same: {ended:?}");
    write(folder.path(), WITH_SECRET, "hunter2");
    let ended = run(folder.path(), &a, &format!("{deploy} --dry-run")).await;
    let last = "\nsecret shop_password would get a new version if its content has changed\n";
    assert!(ended.out.ends_with(last), "{ended:?}");
    let ended = run(folder.path(), &a, deploy).await;
    assert!(ended.out.starts_with("secret shop_password updated to version 2\n"), "{ended:?}");

    write(folder.path(), "services: { db: { image: postgres } }", "");
    run(folder.path(), &a, deploy).await;
    assert_eq!(world.lock().unwrap().secrets.len(), 1, "the masters do not report who has set it");
    world.lock().unwrap().secrets.values_mut().for_each(|(secret, _)| secret.deployed = true);
    let ended = run(folder.path(), &a, deploy).await;
    assert!(ended.out.ends_with("secret shop_password removed\n"), "{ended:?}");
    assert!(world.lock().unwrap().secrets.is_empty());
}

#[tokio::test]
async fn removing_a_stack_removes_its_secrets_and_no_others() {
    let world = world();
    let a = serve("a", &world).await;
    let folder = tempfile::tempdir().expect("a folder");
    write(folder.path(), WITH_SECRET, "hunter1");
    for stack in ["shop", "blog"] {
        let ended = run(folder.path(), &a, &format!("stack deploy -c compose.yaml {stack} --detach")).await;
        assert_eq!(ended.code, 0, "{ended:?}");
    }
    world.lock().unwrap().secrets.values_mut().for_each(|(secret, _)| secret.deployed = true);
    let ended = run(folder.path(), &a, "stack rm shop --detach").await;
    assert!(ended.out.ends_with("secret shop_password removed\n"), "{ended:?}");
    assert_eq!(world.lock().unwrap().secrets.keys().collect::<Vec<_>>(), ["blog_password"]);
}

#[tokio::test]
async fn unsupported_secrets_are_reported_before_any_change() {
    let world = world();
    let a = serve("a", &world).await;
    let folder = tempfile::tempdir().expect("a folder");
    write(folder.path(), WITH_SECRET, "hunter1");
    let refusal = status(Code::FailedPrecondition, "", "secrets need a cluster key: skein cluster secure");
    world.lock().unwrap().refusals.insert("set_secret", vec![refusal; 2].into());
    let apply = "apply -f compose.yaml --name shop --detach";
    let ended = run(folder.path(), &a, apply).await;
    assert_eq!(ended.code, 1);
    assert!(ended.err.contains("secrets need a cluster key: skein cluster secure"), "{ended:?}");
    assert!(world.lock().unwrap().keys("apply_service").is_empty());

    write(folder.path(), &WITH_SECRET.replace(", secrets: [password]", ""), "hunter1");
    let ended = run(folder.path(), &a, apply).await;
    let warning =
        "warning: failed to create secret shop_password: secrets need a cluster key: skein cluster secure";
    assert!(ended.code == 0 && ended.err.contains(warning), "no service uses it: {ended:?}");
    assert_eq!(world.lock().unwrap().keys("apply_service").len(), 2);
}

#[tokio::test]
async fn planned_deploy_refreshes_etags_after_a_secret_change() {
    let world = world();
    let a = serve("a", &world).await;
    let folder = tempfile::tempdir().expect("a folder");
    write(folder.path(), WITH_SECRET, "hunter1");
    let apply = "apply -f compose.yaml --name shop --detach";
    assert_eq!(run(folder.path(), &a, apply).await.code, 0);
    write(folder.path(), WITH_SECRET, "hunter2");
    world.lock().unwrap().applied_at.clear();
    assert_eq!(run(folder.path(), &a, &format!("{apply} --plan-etag p1")).await.code, 0);
    let mut applied = world.lock().unwrap().applied_at.clone();
    applied.sort();
    let expected = [("shop_db", "after the secret"), ("shop_web", "3")];
    assert_eq!(applied, expected.map(|(name, etag)| (name.to_owned(), etag.to_owned())));
}

#[tokio::test]
async fn secrets_are_rolled_out_after_the_services_are_applied() {
    let world = world();
    world.lock().unwrap().defers_rollouts = true;
    let a = serve("a", &world).await;
    let folder = tempfile::tempdir().expect("a folder");
    write(folder.path(), WITH_SECRET, "hunter1");
    assert_eq!(run(folder.path(), &a, "apply -f compose.yaml --name shop --detach").await.code, 0);
    let world = world.lock().unwrap();
    let mut writes: Vec<_> = world.calls.iter().map(|call| call.method).collect();
    writes.retain(|method| ["set_secret", "apply_service"].contains(method));
    assert_eq!(writes, ["set_secret", "apply_service", "apply_service", "set_secret"]);
    assert!(!world.secrets["shop_password"].0.rollout_pending);
}
