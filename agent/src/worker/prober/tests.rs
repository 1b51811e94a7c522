//! Tests each kind of probe against in-process servers, and against commands of the in-memory engine.

#![allow(clippy::unwrap_used)]

use std::time::Duration;

use skein_agent_core::EngineAction;
use skein_common::{
    ClusterId, NodeId, ServiceId,
    instance::{
        DesiredState,
        assignment::{Assignment, ReportedFacts},
    },
    service::{ContainerSpec, Generation, Probes, ResourceRequirements, RestartPolicy},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

use super::*;
use crate::{
    images::{PulledImageTracker, puller::ImagePuller},
    runtime::{ExecCompletion, Owner, fake::FakeRuntime},
    worker::executor::Executor,
};

/// Every response arrives within this time, even on a busy machine.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);

fn assignment(test: ProbeTest, timeout: Duration) -> Arc<Assignment> {
    let probe = Probe { timeout, ..Probe::new(test) };
    let probes = Probes { liveness: Some(Box::new(probe)), ..Probes::default() };
    Arc::new(Assignment {
        instance: InstanceId::from_random(1),
        service: ServiceId::from_random(2),
        depends_on: Vec::new(),
        service_name: "web".to_owned(),
        stack: String::new(),
        slot: 1,
        generation: Generation(1),
        desired: DesiredState::Run,
        container: ContainerSpec { probes, ..ContainerSpec::new("web:1") },
        resources: ResourceRequirements::default(),
        restart: RestartPolicy::default(),
        ports: Vec::new(),
        network: Default::default(),
        awaited_ports: None,
        must_listen: false,
        route_ports: Vec::new(),
        anonymous_volumes: [].into(),
        declared_ports: Vec::new(),
        priority: None,
        is_named: false,
        resizable: false,
        may_sleep: false,
        lineage: None,
        never_starts: false,
        awaits_creation: false,
        container_name: None,
        fenced: false,
        replaceable: false,
        expected_volumes: Vec::new(),
        exclusive_sources: Vec::new(),
        devices: Vec::new(),
        attempt: 1,
        known: ReportedFacts::default(),
    })
}

fn run_of(test: ProbeTest, target: Option<SocketAddr>, container: &str) -> ProbeRun {
    ProbeRun {
        attempt: 1,
        uptime: Duration::ZERO,
        has_served: false,
        instance: InstanceId::from_random(1),
        container: container.to_owned(),
        kind: ProbeKind::Liveness,
        assignment: assignment(test, TEST_TIMEOUT),
        target,
    }
}

async fn ask_at(test: ProbeTest, target: Option<SocketAddr>) -> ProbeOutcome {
    ask_within(TEST_TIMEOUT, test, target).await
}

async fn ask_within(timeout: Duration, test: ProbeTest, target: Option<SocketAddr>) -> ProbeOutcome {
    let prober = Prober::new(Arc::new(FakeRuntime::new()));
    let run = ProbeRun { assignment: assignment(test.clone(), timeout), ..run_of(test, target, "c") };
    prober.run(run).await.outcome
}

/// Starts a server that reads the request on each connection and sends this response.
async fn server(answer: &'static str) -> (SocketAddr, tokio::sync::mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (asked, heard) = tokio::sync::mpsc::channel(8);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut bytes = vec![0; 4096];
            let read = stream.read(&mut bytes).await.unwrap();
            asked.send(String::from_utf8_lossy(&bytes[..read]).into_owned()).await.ok();
            stream.write_all(answer.as_bytes()).await.ok();
        }
    });
    (address, heard)
}

async fn nobody() -> SocketAddr {
    TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap()
}

fn http(path: &str) -> ProbeTest {
    let headers = [("host", "shop"), ("X-Key", "k")].map(|(name, value)| (name.to_owned(), value.to_owned()));
    ProbeTest::Http { port: 80, path: path.to_owned(), headers: headers.into() }
}

fn failed(outcome: ProbeOutcome) -> String {
    match outcome {
        ProbeOutcome::Failed(cause) => cause,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn http_probe_result_depends_on_the_status_code() {
    for (answer, expected) in [
        ("HTTP/1.1 200 OK\r\n\r\nfine", None),
        ("HTTP/1.0 302 Found\r\nLocation: /x\r\n\r\n", None),
        ("HTTP/1.1 503 Service Unavailable\r\n\r\nno database\nmore", Some("HTTP status 503: no database")),
        ("HTTP/1.1 404 Not Found\r\n\r\n", Some("HTTP status 404")),
        ("SSH-2.0-OpenSSH_9\r\n", Some("did not send an HTTP response")),
        ("", Some("did not send an HTTP response")),
    ] {
        let (address, mut heard) = server(answer).await;
        let outcome = ask_at(http("/x?y=1"), Some(address)).await;
        match expected {
            None => assert_eq!(outcome, ProbeOutcome::Passed, "{answer}"),
            Some(expected) => assert!(failed(outcome).contains(expected), "{answer}"),
        }
        let asked = heard.recv().await.unwrap();
        assert!(asked.starts_with("GET /x?y=1 HTTP/1.1\r\n") && asked.ends_with("\r\n\r\n"), "{asked}");
        assert!(asked.contains("Host: shop\r\n") && asked.contains("X-Key: k\r\n"), "{asked}");
        assert_eq!(asked.matches("Host:").count(), 1, "the given one counts: {asked}");
    }
}

#[tokio::test]
async fn probe_of_an_unresponsive_server_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let short = Duration::from_millis(300);
    let cause = failed(ask_within(short, http("/"), Some(address)).await);
    assert_eq!(cause, "no response within 300ms");
    let (connects, _) = tokio::join!(ask_at(ProbeTest::Tcp { port: 80 }, Some(address)), listener.accept());
    assert_eq!(connects, ProbeOutcome::Passed);
    let grpc = ProbeTest::Grpc { port: 80, service: String::new() };
    assert_eq!(failed(ask_within(short, grpc, Some(address)).await), "no response within 300ms");
}

#[tokio::test]
async fn probe_of_a_closed_port_fails() {
    let grpc = ProbeTest::Grpc { port: 80, service: String::new() };
    for test in [http("/"), ProbeTest::Tcp { port: 80 }, grpc] {
        let address = nobody().await;
        assert_eq!(failed(ask_at(test, Some(address)).await), format!("{address} refused the connection"));
    }
    let cause = failed(ask_at(ProbeTest::Tcp { port: 80 }, None).await);
    assert_eq!(cause, "no route to container port 80");
}

#[tokio::test]
async fn grpc_probe_checks_the_named_service() {
    let (reporter, service) = tonic_health::server::health_reporter();
    reporter.set_service_status("shop.Cart", tonic_health::ServingStatus::NotServing).await;
    let address = nobody().await;
    tokio::spawn(tonic::transport::Server::builder().add_service(service).serve(address));
    let ask =
        |service: &str| ask_at(ProbeTest::Grpc { port: 80, service: service.to_owned() }, Some(address));
    while ask("").await != ProbeOutcome::Passed {
        tokio::task::yield_now().await;
    }
    assert_eq!(failed(ask("shop.Cart").await), "NOT_SERVING");
    assert!(failed(ask("shop.Nothing").await).starts_with("NotFound"));
    reporter.set_service_status("shop.Cart", tonic_health::ServingStatus::Serving).await;
    assert_eq!(ask("shop.Cart").await, ProbeOutcome::Passed);
    let (http, _heard) = server("HTTP/1.1 200 OK\r\n\r\n").await;
    failed(ask_at(ProbeTest::Grpc { port: 80, service: String::new() }, Some(http)).await);
}

#[tokio::test(start_paused = true)]
async fn exec_probes_report_failures_time_out_and_never_overlap() {
    let engine = FakeRuntime::new();
    let owner = Owner { cluster: ClusterId::from_random(1), node: NodeId::from_random(1) };
    let (_connection, leader) =
        tokio::sync::watch::channel(crate::connection::LeaderSessionStatus::default());
    let puller = ImagePuller::new(PulledImageTracker::default(), None, owner.node, leader.clone());
    let files = crate::configs_and_secrets::MountedFiles::new(None, None, owner.node, leader);
    let archive = crate::log_archive::LogArchive::open(None, "n1", Default::default());
    let executor = Executor::new(Arc::new(engine.clone()), owner, files, puller, archive);
    let test = || ProbeTest::Exec(vec!["check".to_owned()]);
    let create = EngineAction::Create {
        kept: None,
        assignment: assignment(test(), TEST_TIMEOUT),
        attempt: 1,
        image: String::new(),
        exposed: Vec::new(),
    };
    executor.clone().execute(create).await;
    let container = engine.containers()[0].id.clone();
    let instance = InstanceId::from_random(1);
    executor.execute(EngineAction::Start { instance, container: container.clone() }).await;
    let prober = Prober::new(Arc::new(engine.clone()));
    let ask = || async { prober.clone().run(run_of(test(), None, &container)).await.outcome };
    assert_eq!(ask().await, ProbeOutcome::Passed);

    let said = format!("no\nanswer {}", "x".repeat(1000));
    engine.set_faults(|faults| faults.exec = Some(ExecCompletion { exit_code: 2, output: said }));
    let cause = failed(ask().await);
    assert!(cause.starts_with("exit code 2: no answer xxx") && cause.len() <= LONGEST_CAUSE, "{cause}");

    engine.set_faults(|faults| faults.exec_hangs = true);
    assert_eq!(failed(ask().await), "timed out after 20s");
    assert_eq!(failed(ask().await), "the previous probe command is still running");
    engine.set_faults(|faults| *faults = crate::runtime::fake::Faults::default());
    assert_eq!(ask().await, ProbeOutcome::Passed);

    engine.set_faults(|faults| faults.unavailable = Some("restarting".to_owned()));
    assert_eq!(ask().await, ProbeOutcome::Unknown, "says nothing of the container");
    engine.set_faults(|faults| faults.unavailable = None);
    engine.remove_externally(instance);
    assert_eq!(ask().await, ProbeOutcome::Unknown);
}
