//! Runs the long-lived clients of `examples/api` over TLS, and freezes the leader that they are connected to.
//!
//! Invariant tested: every call succeeds, and the watch shows every change exactly once.

use std::{ops::RangeInclusive, path::Path, process::Stdio, time::Duration};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use skein_tests::{
    client::spec::service,
    deployment::{Deployment, DeploymentSetup},
    tools,
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines},
    process::{Child, ChildStdout, Command},
    time::timeout,
};

const LIMIT: Duration = Duration::from_secs(60);
const WORKSPACE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// A running example, which scales the service with the name of its language.
struct ScalingClient {
    language: &'static str,
    process: Child,
    output: Lines<BufReader<ChildStdout>>,
}

impl ScalingClient {
    async fn start(language: &'static str, mut command: Command, cluster: &Deployment) -> Result<Self> {
        cluster.client.apply(service(language).replicas(0)).await?;
        let token = cluster.skein(&["token", "create", "robot"]).await?;
        command.arg(cluster.api_addresses().join(",")).arg(language).current_dir(WORKSPACE);
        command.env("SKEIN_CA", cluster.directory().join("ca.pem")).env("SKEIN_TOKEN", token.trim());
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        let output = BufReader::new(process.stdout.take().context("stdout")?).lines();
        let mut client = Self { language, process, output };
        client.shows(0).await?;
        Ok(client)
    }

    async fn shows(&mut self, replicas: u32) -> Result<()> {
        let expected = format!("{} {replicas}", self.language);
        let line = timeout(LIMIT, self.output.next_line()).await.with_context(|| expected.clone())??;
        ensure!(line.as_ref() == Some(&expected), "{line:?} instead of {expected:?}");
        Ok(())
    }

    async fn scale(&mut self, counts: RangeInclusive<u32>) -> Result<()> {
        let input = counts.clone().map(|count| count.to_string()).collect::<Vec<_>>().join("\n") + "\n";
        self.process.stdin.as_mut().context("stdin")?.write_all(input.as_bytes()).await?;
        for count in counts {
            self.shows(count).await?;
        }
        Ok(())
    }
}

async fn examples(stubs: &Path) -> Result<Vec<(&'static str, Command)>> {
    let interpreter = tools::unpacked("python/bin/python", "clients")?;
    let script =
        r#""$0" -m grpc_tools.protoc -I proto --python_out="$1" --grpc_python_out="$1" proto/skein/v1/*"#;
    let mut protoc = Command::new("sh");
    protoc.args(["-c", script]).arg(&interpreter).arg(stubs).current_dir(WORKSPACE);
    ensure!(protoc.status().await?.success(), "protoc failed");

    let mut python = Command::new(interpreter);
    python.args(["-B", "examples/api/scale.py"]).env("PYTHONPATH", stubs);
    let mut node = Command::new(tools::find("node", "clients")?);
    node.arg("examples/api/scale.js").env("PROTO_DIR", "proto");
    node.env("NODE_PATH", tools::unpacked("grpc-js/node_modules", "clients")?);
    Ok(vec![("python", python), ("node", node), ("rust", Command::new(env!("CARGO_BIN_EXE_scale-example")))])
}

pub async fn the_examples_keep_calling_and_watching_through_a_silent_leader() -> Result<()> {
    let cluster = Deployment::start(3, 0, &DeploymentSetup::default()).await?;
    cluster.skein(&["user", "add", "robot", "--role", "operator"]).await?;
    std::fs::write(cluster.directory().join("ca.pem"), cluster.skein(&["cluster", "ca"]).await?)?;
    let stubs = tempfile::tempdir()?;
    let examples = examples(stubs.path()).await?;

    // The followers reject the clients at first, so that each watch starts on the leader.
    let leader = &cluster.masters[cluster.leader().await?];
    let followers = || cluster.masters.iter().filter(|master| master.name() != leader.name());
    let source = cluster.machines.test_address();
    let rule = format!("INPUT -s {source} -p tcp --dport 7070 -j REJECT --reject-with tcp-reset");
    for follower in followers() {
        follower.machine.run(&format!("iptables -I {rule}")).await?;
    }
    let starts = examples.into_iter().map(|(name, command)| ScalingClient::start(name, command, &cluster));
    let mut clients = try_join_all(starts).await?;
    try_join_all(clients.iter_mut().map(|client| client.scale(1..=1))).await?;
    for follower in followers() {
        follower.machine.run(&format!("iptables -D {rule}")).await?;
    }

    leader.pause()?;
    // Twice as many calls as masters, so that round robin cannot miss the silent one.
    try_join_all(clients.iter_mut().map(|client| client.scale(2..=7))).await?;
    for mut client in clients {
        // Waiting closes the input.
        let status = timeout(LIMIT, client.process.wait()).await??;
        ensure!(status.success(), "{}: {status}", client.language);
    }
    cluster.machines.passed();
    Ok(())
}
