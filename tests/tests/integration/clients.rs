//! Runs the API examples as users do: programs in Python and Go, with generated code and the default settings of their
//! gRPC libraries, against three masters.
//!
//! Invariant tested: a deployment succeeds although the leader is lost, changes only the image, and is rolled back if
//! the image does not start.
//! See `reflection` for the individual calls.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
    process::Output,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use skein_tests::{client::reflection::ReflectionClient, cluster::InProcessCluster, tools};
use tempfile::TempDir;
use tokio::{process::Command, time::timeout};

/// Timeout of one program: a rollout with an election in between, on a busy machine.
const LIMIT: Duration = Duration::from_secs(60);
const STEP: &str = "clients";
const REFUSED: i32 = 2;

fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// A program, and the arguments that start it.
struct ExampleClient {
    command: Vec<OsString>,
    environment: Vec<(&'static str, OsString)>,
}

impl ExampleClient {
    async fn run(&self, arguments: &[&str]) -> Result<Output> {
        let (program, first) = self.command.split_first().context("a program")?;
        let mut command = Command::new(program);
        command.args(first).args(arguments).envs(self.environment.iter().cloned()).kill_on_drop(true);
        let output = timeout(LIMIT, command.output()).await;
        output.with_context(|| format!("{program:?} {arguments:?} ends"))?.context("it starts")
    }
}

async fn succeed(command: &mut Command) -> Result<()> {
    let output = command.kill_on_drop(true).output().await?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// Runs `protoc` with these options on all files of the API.
async fn generate(options: &[String]) -> Result<()> {
    let protos = workspace().join("proto");
    let mut files = Vec::new();
    for entry in std::fs::read_dir(protos.join("skein/v1"))? {
        files.push(entry?.path());
    }
    let plugins = tools::unpacked("go/usr/bin", STEP)?;
    let mut protoc = Command::new(tools::unpacked("python/bin/python", STEP)?);
    protoc
        .args(["-m", "grpc_tools.protoc", "-I"])
        .arg(&protos)
        .args(options)
        .args(files)
        .env("PATH", plugins);
    succeed(&mut protoc).await
}

async fn python(folder: &Path) -> Result<ExampleClient> {
    let out = folder.display();
    generate(&[format!("--python_out={out}"), format!("--grpc_python_out={out}")]).await?;
    let example = workspace().join("examples/api/deploy.py");
    Ok(ExampleClient {
        command: vec![tools::unpacked("python/bin/python", STEP)?.into(), example.into()],
        environment: vec![("PYTHONPATH", folder.into()), ("PYTHONDONTWRITEBYTECODE", "1".into())],
    })
}

async fn go(folder: &Path) -> Result<ExampleClient> {
    let out = folder.join("src");
    std::fs::create_dir(&out)?;
    generate(&[format!("--go_out={}", out.display()), format!("--go-grpc_out={}", out.display())]).await?;
    let tools = tools::unpacked("go", STEP)?;
    let (root, program) = (tools.join("goroot"), folder.join("deploy"));
    let mut sources = folder.as_os_str().to_owned();
    sources.push(":");
    sources.push(tools.join("usr/share/gocode"));
    let mut build = Command::new(root.join("bin/go"));
    build.current_dir(workspace().join("examples/api")).args(["build", "-o"]).arg(&program).arg("deploy.go");
    build.env("GOROOT", &root).env("GOPATH", sources).env("GOCACHE", tools.join("cache"));
    build.env("GO111MODULE", "off").env("CGO_ENABLED", "0");
    succeed(&mut build).await?;
    Ok(ExampleClient { command: vec![program.into()], environment: Vec::new() })
}

/// Creates a service with fields that the example does not know, and with a short monitoring time.
async fn create(cluster: &InProcessCluster, api: &ReflectionClient) -> Result<()> {
    let spec = json!({
        "name": "web", "aliases": ["www"], "replicated": { "replicas": 2 },
        "container": { "image": "sample:1", "environment": { "COLOUR": "blue" }, "stop_grace": "1s" },
        "update": { "parallelism": 0, "monitor": "0.1s" },
    });
    api.call("ServiceService/CreateService", json!({ "spec": spec })).await?;
    cluster.ready("web", 2).await.map(drop)
}

async fn deploys(program: &ExampleClient) -> Result<()> {
    let mut cluster = InProcessCluster::start(3, 1).await?;
    let masters = (0..3).map(|index| cluster.api_address(index)).collect::<Vec<_>>().join(",");
    create(&cluster, &ReflectionClient::connect(&cluster.api_address(0)).await?).await?;
    let deploy = async |service: &str, image: &str| {
        let output = program.run(&[&masters, service, image]).await?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        anyhow::Ok((output.status.code(), text(&output.stdout), text(&output.stderr)))
    };
    let spec = async |cluster: &InProcessCluster| {
        let service = cluster.client.service("web").await?;
        anyhow::Ok(service.spec.context("a spec")?)
    };

    let new = deploy("new", "sample:1").await?;
    ensure!(new.0 == Some(0) && new.1 == "new runs sample:1\n", "{new:?}");
    let wrong = deploy("web", "not an image").await?;
    ensure!(wrong.0 == Some(REFUSED) && wrong.2.contains("spec.container.image: "), "{wrong:?}");

    // The program must find the new leader automatically.
    let leader = cluster.leader().await?;
    cluster.kill_master(leader).await?;
    let updated = deploy("web", "sample:2").await?;
    ensure!(updated.0 == Some(0) && updated.1 == "web runs sample:2\n", "{updated:?}");
    let now = spec(&cluster).await?;
    let container = now.container.clone().context("a container")?;
    ensure!(container.image == "sample:2" && container.environment["COLOUR"] == "blue", "{container:?}");
    ensure!(now.aliases == ["www"], "the other fields stay: {now:?}");

    cluster.engine("n1")?.set_faults(|faults| faults.reject_create = Some("no such device".to_owned()));
    let failed = deploy("web", "sample:3").await?;
    cluster.engine("n1")?.set_faults(|faults| faults.reject_create = None);
    ensure!(failed.0 == Some(1), "{failed:?}");
    for text in ["no such device", "goes back to sample:2"] {
        ensure!(failed.2.contains(text), "{text}: {failed:?}");
    }
    ensure!(spec(&cluster).await?.container.is_some_and(|one| one.image == "sample:2"));

    // A run that changes nothing must not undo someone else's change.
    cluster.engine("n1")?.set_faults(|faults| faults.reject_create = Some("no such device".to_owned()));
    let api = ReflectionClient::connect(&cluster.api_address((leader + 1) % 3)).await?;
    let other = json!({
        "name": "web", "replicated": { "replicas": 2 }, "container": { "image": "sample:4" },
        "update": { "parallelism": 0, "monitor": "0.1s" },
    });
    api.call("ServiceService/ApplyService", json!({ "spec": other })).await?;
    let repeated = deploy("web", "sample:4").await?;
    ensure!(repeated.0 == Some(1) && !repeated.2.contains("goes back"), "{repeated:?}");
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the tools of `tests/setup.sh clients`"]
async fn the_python_example_deploys_and_rolls_back() -> Result<()> {
    let folder = TempDir::new()?;
    Box::pin(deploys(&python(folder.path()).await?)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the tools of `tests/setup.sh clients`"]
async fn the_go_example_deploys_and_rolls_back() -> Result<()> {
    let folder = TempDir::new()?;
    Box::pin(deploys(&go(folder.path()).await?)).await
}
