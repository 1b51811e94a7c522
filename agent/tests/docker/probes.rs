//! Tests of a complete agent that probes containers of the sample image, controlled by a scripted master.

use std::{path::Path, time::Duration};

use skein_agent::agent::AgentHandle;
use skein_common::{
    InstanceId,
    instance::{DesiredState, InstancePhase, ObservedState, ReportedStatus, assignment::Assignment},
    service::{ContainerSpec, Probe, ProbeTest, Probes},
};

use super::sandbox::{IMAGE, PORT, Sandbox, free_port, published, sample, try_http_get, wait_for_http_ok};
use crate::scripted::{MockMasterHandle, ScriptedSession, agent_on, assignment, cluster, within};

struct ProbeFixture {
    sandbox: Sandbox,
    /// Random, because container names include it and all tests share one engine.
    instance: InstanceId,
    agent: AgentHandle,
    _master: MockMasterHandle,
    session: ScriptedSession,
    _folder: tempfile::TempDir,
}

impl ProbeFixture {
    async fn start() -> Self {
        let mut sandbox = Sandbox::new().await;
        let (mut master, folder) = (MockMasterHandle::start().await, tempfile::tempdir().expect("a folder"));
        let agent = Self::agent(&sandbox, &master, folder.path()).await;
        sandbox.owner.cluster = cluster();
        sandbox.owner.node = agent.node();
        let session = master.accept_and_welcome(3).await;
        let instance = InstanceId::from_random(rand::random());
        Self { sandbox, instance, agent, _master: master, session, _folder: folder }
    }

    async fn agent(sandbox: &Sandbox, master: &MockMasterHandle, folder: &Path) -> AgentHandle {
        agent_on(&[master], folder, sandbox.runtime.clone()).await
    }

    async fn run(&mut self, given: &Assignment) {
        self.session.set(vec![Assignment { instance: self.instance, ..given.clone() }]).await;
    }

    /// Waits until the instance's observed state satisfies `is_so`, and returns it.
    async fn wait(&self, what: &str, is_so: impl Fn(&ObservedState) -> bool) -> ObservedState {
        let mut holdings = self.agent.holdings();
        let found = within(
            what,
            holdings.wait_for(
                |held| matches!(held.news.get(&self.instance), Some(ReportedStatus::Observed(observed)) if is_so(observed)),
            ),
        );
        match found.await.expect("the agent goes on").news.get(&self.instance) {
            Some(ReportedStatus::Observed(observed)) => observed.clone(),
            _ => unreachable!("it was there"),
        }
    }

    async fn containers(&self) -> Vec<String> {
        use skein_agent::runtime::ContainerRuntime;
        let listed = self.sandbox.runtime.list(self.sandbox.owner, None).await.expect("a list");
        listed.into_iter().map(|view| view.id).collect()
    }
}

/// A probe that runs five times per second, fails after two failed checks, and has a generous timeout.
fn quick(test: ProbeTest) -> Probe {
    let often = Duration::from_millis(200);
    let timeout = Duration::from_secs(10);
    Probe { interval: often, start_interval: often, timeout, retries: 2, ..Probe::new(test) }
}

fn http(path: &str) -> ProbeTest {
    ProbeTest::Http { port: PORT, path: path.to_owned(), headers: std::collections::BTreeMap::new() }
}

fn exec(words: &[&str]) -> ProbeTest {
    ProbeTest::Exec(words.iter().map(|word| (*word).to_owned()).collect())
}

/// Returns an assignment of the sample image with these probes, and its host port.
fn probed(probes: Probes, environment: &[(&str, &str)]) -> (Assignment, u16) {
    let (config, port) = published(sample());
    let environment = environment.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    let container = ContainerSpec {
        probes,
        environment: environment.collect(),
        stop_grace: Duration::from_secs(5),
        ..ContainerSpec::new(IMAGE)
    };
    (Assignment { container, ports: config.ports, ..assignment(1, DesiredState::Run) }, port)
}

#[tokio::test]
#[ignore = "needs Docker"]
async fn readiness_follows_the_probe_without_a_restart() {
    for test in [http("/healthz"), exec(&["/skein-sample", "--healthcheck"])] {
        let mut node = ProbeFixture::start().await;
        let (given, port) =
            probed(Probes { readiness: Some(Box::new(quick(test))), ..Probes::default() }, &[]);
        node.run(&given).await;
        let first = node.wait("ready", ObservedState::is_ready).await;
        wait_for_http_ok(port, "/health?set=fail").await;
        let off = node.wait("not ready", |observed| !observed.is_ready()).await;
        assert_eq!((off.progress, off.readiness.0), (first.progress, 1));
        assert!(off.message.starts_with("readiness probe: "), "{}", off.message);
        assert!(off.message.contains("503"), "{}", off.message);
        wait_for_http_ok(port, "/health?set=ok").await;
        let on = node.wait("ready again", ObservedState::is_ready).await;
        assert_eq!((on.readiness.0, on.message.as_str()), (2, ""));
        assert_eq!(on.container_id, first.container_id);
        assert_eq!(node.containers().await, [first.container_id]);
        node.agent.stop().await;
    }
}

#[tokio::test]
#[ignore = "needs Docker"]
async fn failed_liveness_probe_restarts_gracefully() {
    let mut node = ProbeFixture::start().await;
    let (given, port) =
        probed(Probes { liveness: Some(Box::new(quick(http("/healthz")))), ..Probes::default() }, &[]);
    node.run(&given).await;
    let first = node.wait("ready", ObservedState::is_ready).await;
    wait_for_http_ok(port, "/health?set=fail").await;
    let second = node.wait("the next attempt", |observed| observed.progress.attempt == 2).await;
    assert!(second.message.contains("liveness probe: HTTP status 503"), "{}", second.message);
    // The container stopped gracefully. A kill would yield 137.
    assert_eq!(second.exit_code, Some(0));
    node.wait("ready", |observed| observed.progress.attempt == 2 && observed.is_ready()).await;
    assert_eq!(node.sandbox.wait_for_exit(&first.container_id).await.0, 0);
    node.agent.stop().await;
}

#[tokio::test]
#[ignore = "needs Docker"]
async fn startup_probe_restarts_only_after_the_start_period() {
    let tcp = |start_period| Probe { start_period, ..quick(ProbeTest::Tcp { port: PORT }) };
    let liveness = Some(quick(http("/healthz")));
    let startup = Some(tcp(Duration::from_secs(20)));
    let mut node = ProbeFixture::start().await;
    let probes = Probes { startup: startup.map(Box::new), liveness: liveness.map(Box::new), readiness: None };
    let (given, port) = probed(probes, &[("SAMPLE_START_AFTER_MS", "2500")]);
    node.run(&given).await;
    let waiting = node.wait("a first failure", |observed| !observed.message.is_empty()).await;
    assert_eq!(waiting.progress.phase, InstancePhase::Running);
    assert!(
        waiting.message.contains("startup probe") && waiting.message.contains("refused"),
        "{}",
        waiting.message
    );
    assert_eq!(try_http_get(port, "/healthz"), None, "it does not listen yet");
    let ready = node.wait("ready", ObservedState::is_ready).await;
    assert_eq!((ready.progress.attempt, ready.message.as_str()), (1, ""));
    node.agent.stop().await;

    let mut node = ProbeFixture::start().await;
    let (given, _) = probed(
        Probes { startup: Some(Box::new(tcp(Duration::ZERO))), ..Probes::default() },
        &[("SAMPLE_START_AFTER_MS", "600000")],
    );
    node.run(&given).await;
    let second = node.wait("the next attempt", |observed| observed.progress.attempt == 2).await;
    assert!(second.message.contains("startup probe"), "{}", second.message);
    node.agent.stop().await;
}

/// A hung exec probe does not delay anything else. A published port without a listener refuses the probe, because
/// probes bypass the engine's proxy.
#[tokio::test]
#[ignore = "needs Docker"]
async fn hung_exec_probe_times_out_and_tcp_probe_bypasses_the_proxy() {
    let mut node = ProbeFixture::start().await;
    let hanging =
        Probe { timeout: Duration::from_millis(300), ..quick(exec(&["/skein-sample", "--port", "9"])) };
    let refused = quick(ProbeTest::Tcp { port: PORT + 1 });
    let (mut given, port) = probed(Probes { readiness: Some(Box::new(hanging)), ..Probes::default() }, &[]);
    node.run(&given).await;
    let waiting =
        node.wait("the hanging program", |observed| observed.message.contains("timed out after 300ms")).await;
    assert_eq!((waiting.progress.attempt, waiting.progress.phase), (1, InstancePhase::Running));
    wait_for_http_ok(port, "/").await;
    node.agent.stop().await;

    let mut node = ProbeFixture::start().await;
    given.container.probes = Probes { readiness: Some(Box::new(refused)), ..Probes::default() };
    given.ports[0].container_port = PORT + 1;
    given.ports[0].host_port = free_port();
    node.run(&given).await;
    let waiting = node.wait("a refusal", |observed| observed.message.contains("refused")).await;
    assert_eq!(waiting.progress.phase, InstancePhase::Running);
    node.agent.stop().await;
}
