//! Runs commands in instances through any master, and tests output, input, terminal sizes, exit codes and
//! interruptions.
//!
//! Invariant tested: a call finishes in bounded time, with its exit code or with a reason. If the caller disconnects,
//! the command is terminated. A slow reader causes no unbounded buffers.
//! See `agent/tests/docker/exec.rs` for real containers and terminals.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use skein_proto::v1::{
    self, exec_request::Message as Input, exec_response::Message as Said, exec_start::ConnectTo,
    instance_service_client::InstanceServiceClient,
};
use skein_tests::{
    client::{reason, spec::service, status::show_instances, watch::is_ready},
    cluster::InProcessCluster,
    wait,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming, transport::Channel};

const LIMIT: Duration = Duration::from_secs(20);

struct OpenExecCall {
    requests: mpsc::Sender<v1::ExecRequest>,
    answers: Streaming<v1::ExecResponse>,
}

async fn call(
    cluster: &InProcessCluster,
    master: usize,
    target: &str,
    command: &[&str],
) -> Result<OpenExecCall, Status> {
    start(cluster.client.instances_of(master), target, command).await
}

/// Starts a command over its own connection. Output that is not read stays in the flow-control window of that
/// connection.
async fn call_apart(cluster: &InProcessCluster, master: usize, command: &[&str]) -> Result<OpenExecCall> {
    Ok(start(cluster.client_of(master).instances_of(0), "web", command).await?)
}

async fn start(
    mut client: InstanceServiceClient<Channel>,
    target: &str,
    command: &[&str],
) -> Result<OpenExecCall, Status> {
    let (requests, stream) = mpsc::channel(4);
    let start = v1::ExecStart {
        target: target.to_owned(),
        command: command.iter().map(ToString::to_string).collect(),
        stdin: true,
        tty: true,
        size: Some(v1::TerminalSize { columns: 80, rows: 24 }),
        ..Default::default()
    };
    requests.try_send(v1::ExecRequest { message: Some(Input::Start(start)) }).expect("room");
    let mut answers = client.exec(ReceiverStream::new(stream)).await?.into_inner();
    let first = answers.message().await?.and_then(|answer| answer.message);
    assert!(matches!(first, Some(Said::Started(_))), "{first:?}");
    Ok(OpenExecCall { requests, answers })
}

impl OpenExecCall {
    async fn say(&self, wish: Input) -> Result<()> {
        let sent = self.requests.send(v1::ExecRequest { message: Some(wish) });
        tokio::time::timeout(LIMIT, sent).await?.ok().context("the call has ended")
    }

    async fn next(&mut self) -> Result<Option<Said>, Status> {
        let next = tokio::time::timeout(LIMIT, self.answers.message()).await;
        let next = next.map_err(|_| Status::deadline_exceeded("the test's limit"))?;
        Ok(next?.and_then(|answer| answer.message))
    }

    /// Returns the output of the command and its exit code.
    async fn end(&mut self) -> Result<(Vec<u8>, i32), Status> {
        let mut out = Vec::new();
        loop {
            match self.next().await? {
                Some(Said::Stdout(bytes)) => out.extend_from_slice(&bytes),
                Some(Said::Exit(exit)) => return Ok((out, exit.code)),
                Some(Said::StdinTaken(_)) => {}
                other => return Err(Status::internal(format!("{other:?}"))),
            }
        }
    }
}

async fn commands_running(cluster: &InProcessCluster, count: usize) -> Result<()> {
    wait::until("commands", LIMIT, async || {
        let running = cluster.engine("n1").map_err(|error| error.to_string())?.commands();
        wait::expect(running == count, || running.to_string())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_works_through_every_master() -> Result<()> {
    let cluster = InProcessCluster::start(3, 1).await?;
    cluster.client.apply(service("web").replicas(2)).await?;
    let instances = cluster.ready("web", 2).await?;
    for master in 0..3 {
        for target in ["web", "web.2", instances[0].id.as_str()] {
            let (out, code) = call(&cluster, master, target, &["echo", "a", "b"]).await?.end().await?;
            ensure!((out.as_slice(), code) == (b"a b\n".as_slice(), 0), "{master} {target}: {out:?} {code}");
        }
    }
    let master = cluster.follower().await?;
    ensure!(call(&cluster, master, "web", &["false"]).await?.end().await?.1 == 1);

    let mut sizes = call(&cluster, master, "web", &["size"]).await?;
    for size in ["80x24", "132x50"] {
        loop {
            let Some(Said::Stdout(line)) = sizes.next().await? else { anyhow::bail!("no line") };
            if line.trim_ascii() == size.as_bytes() {
                break;
            }
        }
        sizes.say(Input::Resize(v1::TerminalSize { columns: 132, rows: 50 })).await?;
    }
    drop(sizes);
    commands_running(&cluster, 0).await?;

    for (target, command, code, why) in [
        ("nobody", "echo", Code::NotFound, "NOT_FOUND"),
        ("web.7", "echo", Code::NotFound, "NOT_FOUND"),
        ("web", "", Code::InvalidArgument, "INVALID_FIELDS"),
    ] {
        let refused = call(&cluster, master, target, &[command]).await.err().context("refused")?;
        ensure!((refused.code(), reason(&refused).as_deref()) == (code, Some(why)), "{target}: {refused:?}");
    }
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_streams_bulk_data_and_isolates_slow_readers() -> Result<()> {
    let cluster = InProcessCluster::start(3, 1).await?;
    cluster.client.apply(service("web")).await?;
    cluster.ready("web", 1).await?;
    let master = cluster.follower().await?;

    // The test does not read the output of the first commands, and the others do not read their input.
    let mut slow = Vec::new();
    for _ in 0..8 {
        slow.push(call_apart(&cluster, master, &["yes"]).await?);
    }
    let deaf = call_apart(&cluster, master, &["hang"]).await?;
    deaf.say(Input::Stdin(vec![7; skein_proto::STDIN_WINDOW].into())).await?;
    let flooding = call_apart(&cluster, master, &["hang"]).await?;
    let piece = vec![7u8; 64 * 1024];
    let mut sent = 0;
    while let Ok(Ok(())) = tokio::time::timeout(
        Duration::from_millis(500),
        flooding.requests.send(v1::ExecRequest { message: Some(Input::Stdin(piece.clone().into())) }),
    )
    .await
    {
        sent += piece.len();
        ensure!(sent < 64 << 20, "nothing holds up a caller whose command does not read");
    }

    // At the same time 10 MB are sent and returned by another command, and the cluster keeps working.
    let mut cat = call(&cluster, master, "web", &["cat"]).await?;
    let requests = cat.requests.clone();
    let all: Vec<u8> = (0..10_000_000u32).map(|number| (number % 251) as u8).collect();
    let feed = all.clone();
    let feeder = tokio::spawn(async move {
        for piece in feed.chunks(50_000) {
            let message = Some(Input::Stdin(piece.to_vec().into()));
            if requests.send(v1::ExecRequest { message }).await.is_err() {
                return;
            }
        }
        let _ = requests.send(v1::ExecRequest { message: Some(Input::StdinEnd(v1::StdinEnd {})) }).await;
    });
    // A terminal turns the end of the input into a control character, which the fake `cat` returns.
    let mut seen = Vec::new();
    while seen.len() < all.len() {
        match cat.next().await? {
            Some(Said::Stdout(bytes)) => seen.extend_from_slice(&bytes),
            Some(Said::StdinTaken(_)) => {}
            other => anyhow::bail!("ended early: {other:?}"),
        }
    }
    feeder.await?;
    ensure!(seen[..all.len()] == all, "what went in came out otherwise");
    drop(cat);
    cluster.client.scale("web", 2).await?;
    cluster.ready("web", 2).await?;
    ensure!(cluster.client.nodes().await?.iter().all(|node| node.liveness() == v1::Liveness::Ready));
    commands_running(&cluster, 10).await?;

    // A command is terminated when its caller disconnects, even if it never read its input.
    drop((slow, deaf));
    commands_running(&cluster, 1).await?;
    drop(flooding);
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_reports_the_reason_for_every_interruption() -> Result<()> {
    let mut cluster = InProcessCluster::start(3, 2).await?;
    cluster.client.apply(service("web").replicas(2)).await?;
    let instances = cluster.ready("web", 2).await?;
    let on_first = instances.iter().find(|one| one.node_name == "n1").context("one on n1")?;
    let on_second = instances.iter().find(|one| one.node_name == "n2").context("one on n2")?;

    // The container is killed.
    let master = cluster.follower().await?;
    let mut killed = call(&cluster, master, &on_first.name, &["hang"]).await?;
    cluster.end_container(on_first, 137).await?;
    ensure!(killed.end().await?.1 == 137);

    // The agent stops.
    let mut orphan = call(&cluster, master, &on_second.id, &["hang"]).await?;
    cluster.stop_agent("n2").await?;
    let lost = orphan.end().await.expect_err("an error");
    ensure!(reason(&lost).as_deref() == Some("EXEC_LOST"), "{lost:?}");
    let refused = call(&cluster, master, &on_second.id, &["echo"]).await.err().context("refused")?;
    ensure!(refused.code() == Code::Unavailable, "{refused:?}");
    ensure!(reason(&refused).as_deref() == Some("NODE_UNREACHABLE"), "{refused:?}");

    // The instance with the killed container restarts. No other instance of `web` is reachable.
    wait::until("the second attempt is ready", LIMIT, async || {
        let instances = cluster.client.instances("web").await.map_err(|status| status.to_string())?;
        let again = instances.iter().find(|one| one.id == on_first.id).filter(|one| is_ready(one));
        let attempt = again.and_then(|one| one.observed.as_ref()).map(|observed| observed.attempt);
        wait::expect(attempt == Some(2), || show_instances(&instances))
    })
    .await?;

    // The leader is killed during a call through a follower and a call through the leader itself.
    let leader = cluster.leader().await?;
    let master = (0..3).find(|index| *index != leader).context("another")?;
    let mut through_follower = call(&cluster, master, "web", &["hang"]).await?;
    let mut of_leader = call(&cluster, leader, "web", &["hang"]).await?;
    cluster.kill_master(leader).await?;
    for call in [&mut through_follower, &mut of_leader] {
        let lost = call.end().await.expect_err("an error");
        ensure!(lost.code() != Code::DeadlineExceeded, "{lost:?}");
    }
    commands_running(&cluster, 0).await?;
    cluster.leader().await?;
    wait::until("a command runs again", LIMIT, async || {
        let echo = call(&cluster, master, "web", &["echo"]).await;
        let (_, code) = echo.map_err(|error| error.to_string())?.end().await.map_err(|e| e.to_string())?;
        wait::expect(code == 0, || code.to_string())
    })
    .await?;
    cluster.stop().await
}

/// Connects to a target other than a command. Returns the response to these bytes.
async fn connect(
    cluster: &InProcessCluster,
    master: usize,
    to: ConnectTo,
    bytes: &[u8],
) -> Result<Vec<u8>, Status> {
    let (requests, stream) = mpsc::channel(4);
    let start = v1::ExecStart { target: "web".to_owned(), connect_to: Some(to), ..Default::default() };
    let messages =
        [Input::Start(start), Input::Stdin(bytes.to_vec().into()), Input::StdinEnd(v1::StdinEnd {})];
    for message in messages {
        requests.try_send(v1::ExecRequest { message: Some(message) }).expect("room");
    }
    let answers = cluster.client.instances_of(master).exec(ReceiverStream::new(stream)).await?.into_inner();
    let mut call = OpenExecCall { requests, answers };
    let first = call.next().await?;
    assert!(matches!(first, Some(Said::Started(_))), "{first:?}");
    let (out, code) = call.end().await?;
    assert_eq!(code, 0);
    Ok(out)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ports_and_files_are_reached_through_every_master() -> Result<()> {
    let cluster = InProcessCluster::start(3, 1).await?;
    cluster.client.apply(service("web")).await?;
    cluster.ready("web", 1).await?;
    for master in 0..3 {
        let path = "/srv".to_owned();
        for to in [
            ConnectTo::Port(80),
            ConnectTo::ReadPath(path.clone()),
            ConnectTo::WritePath(path.clone()),
            ConnectTo::MainProcess(v1::MainProcess::default()),
        ] {
            let answer = connect(&cluster, master, to, b"hello").await?;
            ensure!(answer == b"hello", "{answer:?}");
        }
    }
    let master = cluster.follower().await?;
    for (to, why) in [
        (ConnectTo::Port(1), "EXEC_REFUSED"),
        (ConnectTo::Port(0), "INVALID_FIELDS"),
        (ConnectTo::Port(70_000), "INVALID_FIELDS"),
        (ConnectTo::ReadPath(String::new()), "INVALID_FIELDS"),
    ] {
        let refused = connect(&cluster, master, to.clone(), b"").await.err().context("refused")?;
        ensure!(reason(&refused).as_deref() == Some(why), "{to:?}: {refused:?}");
    }
    commands_running(&cluster, 0).await?;
    cluster.stop().await
}
