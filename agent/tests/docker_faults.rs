//! Tests of the Docker runtime against a daemon that hangs, fails, returns wrong data or disappears.
//!
//! The daemon is a mock behind a Unix socket, and each test scripts its responses. See `docker/` for the tests that
//! need a real Docker daemon.

use std::{
    process::{Command, Stdio},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use base64::{
    Engine,
    engine::general_purpose::{STANDARD, URL_SAFE},
};
use futures_util::{StreamExt, TryStreamExt, stream::BoxStream};
use skein_agent::runtime::{
    ContainerConfig, ContainerIdentity, ContainerResolver, ContainerRuntime, ContainerStatus, LogQuery,
    Owner, RuntimeError, RuntimeEvent,
    docker::{DockerCredentialStore, DockerRuntime, EngineTimeouts},
};
use skein_common::{
    ClusterId, InstanceId, NodeId, ServiceId,
    service::{ContainerSpec, Generation, ResourceRequirements},
};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{UnixListener, UnixStream},
    task::JoinHandle,
    time::{Instant, timeout},
};

const ID: &str = "6770164fe1d849719d72ce742727a8eba672f75ab49336f907e764233707bdb8";
/// A test that takes longer than this has hung.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeouts for a responsive daemon, long enough for a busy machine.
const CALM: EngineTimeouts = limits(Duration::from_secs(10));
/// Timeouts for a daemon that responds at first and hangs later.
const TIGHT: EngineTimeouts = limits(Duration::from_secs(2));
/// Timeouts for a daemon that is not expected to respond.
const SHORT: EngineTimeouts = limits(Duration::from_millis(300));

const fn limits(of_calls: Duration) -> EngineTimeouts {
    EngineTimeouts {
        read: of_calls,
        change: of_calls,
        start: of_calls,
        pull_idle: of_calls,
        ping_every: Duration::from_millis(50),
        reconnect: Duration::from_millis(50),
    }
}

/// The scripted response to one request.
#[derive(Clone)]
enum ScriptedResponse {
    Json(u16, String),
    /// Sends these chunks, each after its delay, then closes the connection.
    Stream(Vec<(Duration, Vec<u8>)>),
    /// Sends the headers and these bytes, then hangs.
    Stall(Vec<u8>),
    Hang,
    Close,
    Bytes(&'static [u8]),
}

type Script = Arc<dyn Fn(&str) -> ScriptedResponse + Send + Sync>;

struct MockDockerDaemon {
    folder: TempDir,
    /// The request line of every request, such as `GET /v1.41/…`.
    asked: Arc<Mutex<Vec<String>>>,
    /// The most recently received credentials.
    credentials: Arc<Mutex<Option<String>>>,
    server: Option<JoinHandle<()>>,
    limits: EngineTimeouts,
}

impl MockDockerDaemon {
    /// Creates a daemon that is not listening yet.
    fn new() -> Self {
        Self {
            folder: tempfile::tempdir().expect("a folder"),
            asked: Arc::default(),
            credentials: Arc::default(),
            server: None,
            limits: CALM,
        }
    }

    /// Sets the timeouts of its clients.
    fn limited(self, limits: EngineTimeouts) -> Self {
        Self { limits, ..self }
    }

    fn with(script: impl Fn(&str) -> ScriptedResponse + Send + Sync + 'static) -> Self {
        let mut daemon = Self::new();
        daemon.start(script);
        daemon
    }

    fn start(&mut self, script: impl Fn(&str) -> ScriptedResponse + Send + Sync + 'static) {
        let listener = UnixListener::bind(self.folder.path().join("docker.sock")).expect("a socket");
        let script: Script = Arc::new(script);
        let (asked, credentials) = (self.asked.clone(), self.credentials.clone());
        self.server = Some(tokio::spawn(async move {
            let mut connections = tokio::task::JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections.spawn(serve(stream, script.clone(), asked.clone(), credentials.clone()));
            }
        }));
    }

    /// Closes every connection and stops listening.
    async fn stop(&mut self) {
        if let Some(server) = self.server.take() {
            server.abort();
            let _cancelled = server.await;
        }
    }

    /// Like `stop`, but also removes the socket file.
    async fn kill(&mut self) {
        self.stop().await;
        std::fs::remove_file(self.folder.path().join("docker.sock")).expect("removed");
    }

    fn runtime(&self) -> DockerRuntime {
        let host = format!("unix://{}/docker.sock", self.folder.path().display());
        DockerRuntime::with_limits(&host, self.limits).expect("a host")
    }

    fn asked(&self) -> Vec<String> {
        self.asked.lock().expect("not poisoned").clone()
    }
}

async fn serve(
    mut stream: UnixStream,
    script: Script,
    asked: Arc<Mutex<Vec<String>>>,
    credentials: Arc<Mutex<Option<String>>>,
) {
    let mut head = Vec::new();
    while !head.windows(4).any(|window| window == b"\r\n\r\n") {
        let mut chunk = [0; 4096];
        match stream.read(&mut chunk).await {
            Ok(0) | Err(_) => return,
            Ok(length) => head.extend_from_slice(&chunk[..length]),
        }
    }
    let head = String::from_utf8_lossy(&head).into_owned();
    let sent = head.lines().find_map(|line| line.strip_prefix("x-registry-auth: "));
    if let Some(sent) = sent {
        *credentials.lock().expect("not poisoned") = Some(sent.to_owned());
    }
    let request = head.rsplit_once(" HTTP/1.1").map_or("", |(line, _)| line).to_owned();
    asked.lock().expect("not poisoned").push(request.clone());
    // Ignore clients that have disconnected.
    let _gone = answer(&mut stream, script(&request)).await;
}

async fn answer(stream: &mut UnixStream, answer: ScriptedResponse) -> std::io::Result<()> {
    const OPEN: &[u8] = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
    match answer {
        ScriptedResponse::Json(status, body) => {
            let head = format!("HTTP/1.1 {status} x\r\nContent-Length: {}\r\n\r\n", body.len());
            stream.write_all(head.as_bytes()).await?;
            stream.write_all(body.as_bytes()).await
        }
        ScriptedResponse::Stream(parts) => {
            stream.write_all(OPEN).await?;
            for (pause, part) in parts {
                tokio::time::sleep(pause).await; // polls: nothing, it is the daemon that is slow
                chunk(stream, &part).await?;
            }
            stream.write_all(b"0\r\n\r\n").await
        }
        ScriptedResponse::Stall(part) => {
            stream.write_all(OPEN).await?;
            chunk(stream, &part).await?;
            std::future::pending().await
        }
        ScriptedResponse::Hang => std::future::pending().await,
        ScriptedResponse::Close => Ok(()),
        ScriptedResponse::Bytes(bytes) => stream.write_all(bytes).await,
    }
}

async fn chunk(stream: &mut UnixStream, part: &[u8]) -> std::io::Result<()> {
    if part.is_empty() {
        return Ok(());
    }
    stream.write_all(format!("{:x}\r\n", part.len()).as_bytes()).await?;
    stream.write_all(part).await?;
    stream.write_all(b"\r\n").await
}

fn json(body: &str) -> ScriptedResponse {
    ScriptedResponse::Json(200, body.to_owned())
}

fn failure(status: u16, message: &str) -> ScriptedResponse {
    ScriptedResponse::Json(status, format!("{{\"message\":{message:?}}}"))
}

/// Starts a daemon that negotiates a version and passes all other requests to `rest`.
fn healthy_but(rest: impl Fn(&str) -> ScriptedResponse + Send + Sync + 'static) -> MockDockerDaemon {
    MockDockerDaemon::with(move |request| match request {
        "GET /version" => json(r#"{"Version":"20.10.24","ApiVersion":"1.41"}"#),
        other => rest(other),
    })
}

fn owner() -> Owner {
    Owner { cluster: ClusterId::from_random(1), node: NodeId::from_random(2) }
}

fn config() -> ContainerConfig {
    ContainerConfig {
        stack: String::new(),
        identity: ContainerIdentity {
            instance: InstanceId::from_random(3),
            attempt: 1,
            service: ServiceId::from_random(4),
            service_name: "web".to_owned(),
            slot: 1,
            generation: Generation(1),
        },
        image: String::new(),
        container: ContainerSpec { stop_grace: Duration::from_secs(10), ..ContainerSpec::new("web:1") },
        resources: ResourceRequirements::default(),
        ports: Vec::new(),
        network: Default::default(),
        exposed: None,
        devices: Vec::new(),
        files: Vec::new(),
        anonymous_volumes: [].into(),
        declared_ports: Vec::new(),
    }
}

/// Makes every kind of call, and returns the errors.
async fn every_error(runtime: &DockerRuntime) -> Vec<(&'static str, RuntimeError)> {
    let mut logs = runtime.logs(ID, LogQuery::default());
    vec![
        ("version", runtime.version().await.expect_err("no version")),
        ("list", runtime.list(owner(), None).await.expect_err("no list")),
        ("inspect", runtime.inspect(owner(), ID).await.expect_err("no container")),
        ("has_image", runtime.has_image("web:1").await.expect_err("no image")),
        ("pull", runtime.pull("web:1").await.expect_err("no pull")),
        ("create", runtime.create(owner(), &config()).await.expect_err("not created")),
        ("start", runtime.start(ID).await.expect_err("not started")),
        ("stop", runtime.stop(ID, Duration::ZERO).await.expect_err("not stopped")),
        ("remove", runtime.remove(ID).await.expect_err("not removed")),
        ("sample", runtime.sample(ID).await.expect_err("no sample")),
        ("logs", logs.next().await.expect("a line").expect_err("no logs")),
    ]
}

async fn all_are_unavailable(daemon: &MockDockerDaemon, why: &str) {
    let errors = timeout(TEST_TIMEOUT, every_error(&daemon.runtime())).await.expect("every call ends");
    for (call, error) in errors {
        assert!(matches!(error, RuntimeError::Unavailable(_)), "{why}: {call}: {error:?}");
    }
}

#[tokio::test]
async fn missing_daemon_is_unavailable() {
    let mut daemon = MockDockerDaemon::new();
    all_are_unavailable(&daemon, "no socket").await;

    // A socket whose daemon died.
    daemon.start(|_| ScriptedResponse::Close);
    daemon.stop().await;
    all_are_unavailable(&daemon, "nobody listens").await;
    let error = daemon.runtime().version().await.expect_err("nobody listens").to_string();
    assert_eq!(error, "the container engine is not responding: Connection refused (os error 111)");
}

#[tokio::test]
async fn calls_to_a_hung_daemon_time_out() {
    all_are_unavailable(
        &MockDockerDaemon::with(|_| ScriptedResponse::Hang).limited(SHORT),
        "hangs from the start",
    )
    .await;
    let begun = Instant::now();
    let later = healthy_but(|request| match request {
        // A pull is limited by its progress rather than by a timeout, and reports a different error.
        pull if pull.contains("/images/create") => failure(503, "busy"),
        _ => ScriptedResponse::Hang,
    })
    .limited(SHORT);
    all_are_unavailable(&later, "hangs later").await;
    let half = healthy_but(|request| match request {
        pull if pull.contains("/images/create") => failure(503, "busy"),
        _ => ScriptedResponse::Stall(b"{".to_vec()),
    })
    .limited(SHORT);
    let runtime = half.runtime();
    let error = timeout(TEST_TIMEOUT, runtime.inspect(owner(), ID)).await.expect("it ends");
    assert!(matches!(error, Err(RuntimeError::Unavailable(_))), "half an answer: {error:?}");
    assert!(begun.elapsed() < TEST_TIMEOUT);
}

/// While the engine starts a container, calls about that container block. This does not mean that the engine is
/// unavailable.
#[tokio::test]
async fn inspect_uses_the_start_timeout() {
    let started = (Duration::from_millis(100), b"{}".to_vec());
    let daemon = healthy_but(move |_| ScriptedResponse::Stream(vec![started.clone()]))
        .limited(EngineTimeouts { read: Duration::ZERO, ..CALM });
    assert_eq!(daemon.runtime().inspect(owner(), ID).await, Ok(None));
}

#[tokio::test]
async fn a_connection_that_breaks_is_unavailable() {
    all_are_unavailable(&MockDockerDaemon::with(|_| ScriptedResponse::Close), "closed").await;
    all_are_unavailable(&healthy_but(|_| ScriptedResponse::Close), "closed later").await;
    all_are_unavailable(&healthy_but(|_| ScriptedResponse::Bytes(b"SSH-2.0-OpenSSH\r\n\r\n")), "not HTTP")
        .await;
    all_are_unavailable(&healthy_but(|_| failure(503, "restarting")), "503").await;

    let cut = healthy_but(|_| ScriptedResponse::Bytes(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n{"));
    let error = cut.runtime().inspect(owner(), ID).await;
    assert!(matches!(error, Err(RuntimeError::Unavailable(_))), "{error:?}");
}

#[tokio::test]
async fn server_errors_are_classified_by_call() {
    let daemon = healthy_but(|_| failure(500, "layer does not exist"));
    for (call, error) in every_error(&daemon.runtime()).await {
        let expected = match call {
            "create" | "start" | "stop" | "remove" => matches!(error, RuntimeError::Failed(_)),
            "pull" => matches!(error, RuntimeError::Image { .. }),
            // A failed read leaves the state unknown.
            _ => matches!(error, RuntimeError::Unavailable(_)),
        };
        assert!(expected && error.to_string().contains("layer does not exist"), "{call}: {error:?}");
    }
}

#[tokio::test]
async fn malformed_engine_responses_do_not_panic() {
    for body in ["", "[", "null", "{\"Id\":7}", "[[[[", "\u{1F986}"] {
        let daemon = healthy_but(move |_| json(body));
        let runtime = daemon.runtime();
        let inspected = runtime.inspect(owner(), ID).await;
        assert!(!matches!(inspected, Ok(Some(_))), "{body}: {inspected:?}");
        let created = runtime.create(owner(), &config()).await;
        assert!(created.is_err(), "{body}: {created:?}");
        let listed = runtime.list(owner(), None).await;
        assert!(!listed.is_ok_and(|list| !list.is_empty()), "{body}");
    }
}

#[tokio::test]
async fn api_version_is_renegotiated_after_an_upgrade() {
    let mut daemon = healthy_but(|_| failure(404, "no such container"));
    let runtime = daemon.runtime();
    assert_eq!(runtime.inspect(owner(), ID).await, Ok(None));
    assert_eq!(daemon.asked().last(), Some(&format!("GET /v1.41/containers/{ID}/json")));

    daemon.kill().await;
    daemon.start(|request| match request {
        "GET /version" => json(r#"{"Version":"29.0","ApiVersion":"1.52"}"#),
        old if old.starts_with("GET /v1.41/") => {
            failure(400, "client version 1.41 is too old. Minimum supported API version is 1.44")
        }
        _ => failure(404, "no such container"),
    });
    let error = runtime.inspect(owner(), ID).await;
    assert!(matches!(error, Err(RuntimeError::Unavailable(_))), "{error:?}");
    assert_eq!(runtime.inspect(owner(), ID).await, Ok(None));
    assert_eq!(daemon.asked().last(), Some(&format!("GET /v1.52/containers/{ID}/json")));
}

#[tokio::test]
async fn pull_times_out_only_without_progress() {
    let step = || (Duration::from_millis(300), b"{\"status\":\"Downloading\"}\r\n".to_vec());
    let slow =
        healthy_but(move |_| ScriptedResponse::Stream((0..8).map(|_| step()).collect())).limited(TIGHT);
    assert_eq!(slow.runtime().pull("web:1").await, Ok(()), "longer than the limit, but it moved");
    assert!(
        slow.asked().last().is_some_and(|asked| asked.contains("fromImage=web%3A1")),
        "{:?}",
        slow.asked()
    );

    let stuck = healthy_but(move |_| ScriptedResponse::Stall(step().1)).limited(TIGHT);
    let error = timeout(TEST_TIMEOUT, stuck.runtime().pull("web:1")).await.expect("it ends");
    assert!(
        matches!(&error, Err(RuntimeError::Image { reason, .. }) if reason.contains("no progress")),
        "{error:?}"
    );

    let gone = b"{\"errorDetail\":{\"message\":\"manifest unknown\"},\"error\":\"manifest unknown\"}\r\n";
    let missing = healthy_but(|_| ScriptedResponse::Stream(vec![(Duration::ZERO, gone.to_vec())]));
    let error = missing.runtime().pull("web:1").await;
    assert!(
        matches!(&error, Err(RuntimeError::Image { reason, .. }) if reason == "manifest unknown"),
        "{error:?}"
    );
}

#[tokio::test]
async fn a_repeated_byte_count_is_not_progress() {
    let pull = async |bytes_per_step: u32| {
        let step = move |number: u32| {
            let detail = serde_json::json!({ "current": 1 + number * bytes_per_step });
            let line = serde_json::json!({ "id": "a", "status": "Downloading", "progressDetail": detail });
            (Duration::from_millis(100), format!("{line}\r\n").into_bytes())
        };
        let daemon =
            healthy_but(move |_| ScriptedResponse::Stream((0..30).map(step).collect())).limited(TIGHT);
        daemon.runtime().pull("web:1").await
    };
    let (stalled, slow) = tokio::join!(pull(0), pull(1));
    assert!(stalled.expect_err("it is abandoned").to_string().contains("no progress"));
    assert_eq!(slow, Ok(()));
}

#[tokio::test]
async fn images_are_read_without_the_fields_that_the_agent_does_not_need() {
    let daemon = healthy_but(|request| match request {
        "GET /v1.41/images/web:1/json" => json(r#"{"Id":"sha256:1","RootFS":{},"Config":null}"#),
        "GET /v1.41/info" => json("{}"),
        _ => json(r#"[{"Id":"sha256:1","ImageID":"sha256:1","RepoTags":null}]"#),
    });
    assert_eq!(daemon.runtime().image_id("web:1").await, Ok(Some("sha256:1".to_owned())));
    assert!(daemon.runtime().images().await.expect("a list").images[0].is_used);
}

#[tokio::test]
async fn pull_uses_the_registry_credentials_of_the_node() {
    let denied = "pull access denied for web";
    let refusal =
        format!("{{\"errorDetail\":{{\"message\":{denied:?}}},\"error\":{denied:?}}}\r\n").into_bytes();
    let daemon = healthy_but(move |_| ScriptedResponse::Stream(vec![(Duration::ZERO, refusal.clone())]));
    let sent = || daemon.credentials.lock().expect("not poisoned").take();
    let home = tempfile::tempdir().expect("a folder");
    let runtime = daemon.runtime().with_logins(DockerCredentialStore::in_folder(home.path()));
    let image = "registry.example.com/team/web:1";
    let said = runtime.pull(image).await.expect_err("it is private").to_string();
    assert_eq!(sent(), None);
    assert!(said.contains("docker login registry.example.com"), "{said}");

    // The base64 encoding of these passwords contains the two characters that differ in the URL-safe alphabet.
    for password in ["s?>~?>~?>~", "ss?>~?>~?>~", "sss?>~?>~?>~"] {
        let pair = STANDARD.encode(format!("ann:{password}"));
        let auths = serde_json::json!({ "auths": { "registry.example.com": { "auth": pair } } });
        std::fs::write(home.path().join("config.json"), auths.to_string()).expect("written");
        let refused = runtime.pull(image).await.expect_err("refused").to_string();
        assert!(refused.contains("this node's registry credentials were rejected"), "{refused}");
        let header = URL_SAFE.decode(sent().expect("credentials")).expect("as the engine reads it");
        let header: serde_json::Value = serde_json::from_slice(&header).expect("JSON");
        assert_eq!((&header["username"], &header["password"]), (&"ann".into(), &password.into()));
        assert!(runtime.pull("other.example.com/web").await.is_err());
        assert_eq!(sent(), None, "they are for nobody else");
    }
    // A file that cannot be read does not prevent a pull.
    std::fs::write(home.path().join("config.json"), "{").expect("written");
    assert!(matches!(runtime.pull(image).await, Err(RuntimeError::Image { .. })));
    assert_eq!(sent(), None);
}

#[tokio::test]
async fn name_conflict_without_a_container_is_retryable() {
    let daemon = healthy_but(|request| match request {
        create if create.contains("/create") => {
            failure(409, "Conflict. The container name is already in use")
        }
        _ => failure(404, "no such container"),
    });
    let error = daemon.runtime().create(owner(), &config()).await;
    assert!(matches!(error, Err(RuntimeError::Unavailable(_))), "{error:?}");
}

/// When a cluster returns to host ports, an assignment can arrive long before the settings that start the name server.
#[tokio::test]
async fn no_container_is_created_before_its_name_server_listens() {
    let daemon = healthy_but(|_| json(&format!(r#"{{"Id":"{ID}","Warnings":[]}}"#)));
    let runtime = daemon.runtime();
    runtime.resolve_with(ContainerResolver::Expected);
    let early = runtime.create(owner(), &config()).await;
    assert!(matches!(early, Err(RuntimeError::NetworkPending(_))), "{early:?}");
    assert!(!daemon.asked().iter().any(|request| request.contains("/create")), "{:?}", daemon.asked());

    runtime.resolve_with(ContainerResolver::Agent(std::net::Ipv4Addr::LOCALHOST));
    assert_eq!(runtime.create(owner(), &config()).await.expect("created"), ID);
}

#[tokio::test]
async fn remove_waits_for_a_removal_in_progress() {
    let looks = Arc::new(Mutex::new(0));
    let daemon = healthy_but(move |request| {
        let mut looks = looks.lock().expect("not poisoned");
        *looks += 1;
        match request {
            remove if remove.starts_with("DELETE") => {
                failure(409, "removal of container x is already in progress")
            }
            _ if *looks < 3 => json("{}"),
            _ => failure(404, "no such container"),
        }
    });
    assert_eq!(daemon.runtime().remove(ID).await, Ok(()));

    let endless = healthy_but(|request| match request {
        remove if remove.starts_with("DELETE") => {
            failure(409, "removal of container x is already in progress")
        }
        _ => json("{}"),
    })
    .limited(TIGHT);
    let error = timeout(TEST_TIMEOUT, endless.runtime().remove(ID)).await.expect("it ends");
    assert!(matches!(error, Err(RuntimeError::Failed(_))), "{error:?}");
}

async fn next(events: &mut BoxStream<'static, RuntimeEvent>) -> RuntimeEvent {
    timeout(TEST_TIMEOUT, events.next()).await.expect("an event in time").expect("no end")
}

/// A daemon with one event, which keeps the stream open.
fn eventful(request: &str) -> ScriptedResponse {
    let instance = config().identity.instance;
    match request {
        "GET /version" => json(r#"{"Version":"20.10.24","ApiVersion":"1.41"}"#),
        ping if ping.ends_with("/_ping") => json("OK"),
        _ => ScriptedResponse::Stall(
            format!(
                "{{\"Type\":\"container\",\"Action\":\"die\",\"Actor\":{{\"ID\":\"{ID}\",\"Attributes\":\
                 {{\"io.skein.instance\":\"{instance}\"}}}}}}\n"
            )
            .into_bytes(),
        ),
    }
}

#[tokio::test]
async fn event_stream_reports_each_outage_once() {
    let mut daemon = MockDockerDaemon::new();
    let mut events = daemon.runtime().events(owner());
    let changed = RuntimeEvent::Changed { instance: config().identity.instance, container: ID.to_owned() };
    for _ in 0..2 {
        let away = next(&mut events).await;
        assert!(matches!(away, RuntimeEvent::Unavailable { .. }), "{away:?}");
        // Several reconnect attempts fail in the meantime, without producing events.
        let silent = timeout(Duration::from_millis(300), events.next()).await;
        assert!(silent.is_err(), "{silent:?}");
        daemon.start(eventful);
        assert_eq!(next(&mut events).await, RuntimeEvent::Reconnected);
        assert_eq!(next(&mut events).await, changed);
        daemon.kill().await;
    }
}

#[tokio::test]
async fn event_stream_detects_a_hung_daemon() {
    let hangs = Arc::new(AtomicBool::new(false));
    let told = Arc::clone(&hangs);
    let script = move |request: &str| {
        if told.load(Ordering::Relaxed) { ScriptedResponse::Hang } else { eventful(request) }
    };
    let daemon = MockDockerDaemon::with(script).limited(TIGHT);
    let mut events = daemon.runtime().events(owner());
    assert_eq!(next(&mut events).await, RuntimeEvent::Reconnected);
    assert!(matches!(next(&mut events).await, RuntimeEvent::Changed { .. }));
    hangs.store(true, Ordering::Relaxed);
    assert!(matches!(next(&mut events).await, RuntimeEvent::Unavailable { .. }));
    let filter = daemon.asked().into_iter().find(|asked| asked.contains("/events")).expect("a subscription");
    assert!(filter.contains("since=") && filter.contains("io.skein.cluster"), "{filter}");
}

#[tokio::test]
async fn log_stream_tolerates_a_truncated_frame() {
    let frame = |text: &str| {
        let mut frame = vec![1, 0, 0, 0];
        frame.extend(u32::try_from(text.len()).expect("short").to_be_bytes());
        frame.extend_from_slice(text.as_bytes());
        frame
    };
    let whole = frame("2026-11-23T15:01:01.007Z one\n");
    let daemon = healthy_but(move |_| ScriptedResponse::Stall(whole.clone()));
    let mut lines = daemon.runtime().logs(ID, LogQuery { follow: true, ..LogQuery::default() });
    let first = timeout(TEST_TIMEOUT, lines.next()).await.expect("in time").expect("no end").expect("a line");
    assert_eq!(first.line, "one");
    drop(daemon);

    let cut = frame("2026-11-23T15:01:01.007Z two\n");
    let daemon =
        healthy_but(move |_| ScriptedResponse::Stream(vec![(Duration::ZERO, cut[..cut.len() - 2].to_vec())]));
    let rest: Result<Vec<_>, _> = daemon.runtime().logs(ID, LogQuery::default()).try_collect().await;
    // The daemon exited in the middle of a frame. The partial frame is not lost, and nothing panics.
    assert!(rest.is_ok_and(|lines| lines.len() <= 1));
}

/// Docker 20.10 never sets `OOMKilled` if containerd reports the exit first.
#[tokio::test]
async fn an_oom_event_after_the_exit_still_counts() {
    const STARTED: u64 = 1_700_000_000;
    for (event_at, expected) in [(STARTED + 60, true), (STARTED - 60, false)] {
        let daemon = healthy_but(move |request| {
            let ContainerIdentity { instance, service, .. } = config().identity;
            let container = serde_json::json!({
                "Id": ID,
                "State": {
                    "Status": "exited", "ExitCode": 137, "OOMKilled": false,
                    "StartedAt": "2023-11-14T22:13:20Z", "FinishedAt": "2023-11-14T22:14:20Z",
                },
                "Config": { "Labels": {
                    "io.skein.cluster": owner().cluster.to_string(), "io.skein.node": owner().node.to_string(),
                    "io.skein.instance": instance.to_string(), "io.skein.service": service.to_string(),
                    "io.skein.service-name": "web", "io.skein.slot": "1", "io.skein.attempt": "1",
                    "io.skein.generation": "1",
                } },
            });
            match request {
                events if events.contains("/events") && events.contains("oom") => {
                    json(&format!("{{\"Action\":\"oom\",\"timeNano\":{event_at}000000000}}\n"))
                }
                events if events.contains("/events") => json(""),
                network if network.contains("/networks/") => json(r#"{"Created":"2023-01-01T00:00:00Z"}"#),
                _ => json(&container.to_string()),
            }
        });
        let runtime = daemon.runtime();
        for look in ["first", "second"] {
            let status = runtime.inspect(owner(), ID).await.expect("a response").expect("a container").status;
            let is_right =
                matches!(status, ContainerStatus::Exited { oom_killed, .. } if oom_killed == expected);
            assert!(is_right, "{look} look: {status:?}");
        }
    }
}

/// The engine confirms the start of a command first, and reports it as running only later.
#[tokio::test]
async fn a_command_that_is_abandoned_before_it_runs_is_terminated() {
    let child = Command::new("cat").stdin(Stdio::piped()).spawn().expect("a process");
    let (child, is_first) = (Arc::new(Mutex::new(child)), AtomicBool::new(true));
    let process = child.clone();
    let daemon = healthy_but(move |_| {
        let mut process = process.lock().expect("not poisoned");
        let (running, code, pid) = match process.try_wait().expect("its state") {
            _ if is_first.swap(false, Ordering::Relaxed) => (false, None, 0),
            None => (true, None, process.id()),
            Some(_) => (false, Some(129), process.id()),
        };
        // Every line of /proc/PID/cgroup contains a slash.
        json(
            &serde_json::json!({ "Running": running, "ExitCode": code, "Pid": pid, "ContainerID": "/" })
                .to_string(),
        )
    });
    daemon.runtime().end_exec(ID).await.expect("ended");
    assert!(child.lock().expect("not poisoned").try_wait().expect("its state").is_some(), "it still runs");
}
