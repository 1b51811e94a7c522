//! Tests of each step of the container lifecycle, run twice for idempotence, and of the ways a container exits.

use std::time::Duration;

use skein_agent::runtime::{
    ContainerHealth, ContainerRuntime, ContainerStatus, RuntimeError, container_name,
};
use skein_common::Resources;

use super::sandbox::{PORT, Sandbox, published, sample, try_http_get, wait_for_http_ok, with_environment};

#[tokio::test]
#[ignore = "needs Docker"]
async fn container_is_created_started_stopped_and_removed() {
    let sandbox = Sandbox::new().await;
    let (runtime, owner) = (&sandbox.runtime, sandbox.owner);
    let (config, port) = published(sample());

    let id = sandbox.create(&config).await;
    let view = sandbox.view(&id).await.expect("made");
    assert_eq!(
        (view.id, view.identity, view.status),
        (id.clone(), config.identity.clone(), ContainerStatus::Created)
    );

    runtime.start(&id).await.expect("started");
    let status = sandbox.status(&id).await;
    assert!(
        matches!(status, ContainerStatus::Running { health: ContainerHealth::Unchecked, .. }),
        "{status:?}"
    );
    let page = wait_for_http_ok(port, "/").await;
    assert!(page.contains("\"hostname\":\"web-1\""), "{page}");

    let listed = runtime.list(owner, None).await.expect("a list");
    assert_eq!(listed.iter().map(|view| &view.id).collect::<Vec<_>>(), [&id]);
    assert_eq!(sandbox.view(&container_name(&config.identity)).await.map(|view| view.id), Some(id.clone()));

    runtime.stop(&id, Duration::from_secs(10)).await.expect("stopped");
    assert_eq!(sandbox.wait_for_exit(&id).await, (0, false, String::new()));
    runtime.remove(&id).await.expect("removed");
    assert_eq!(sandbox.view(&id).await, None);
    assert!(runtime.list(owner, None).await.expect("a list").is_empty());
}

#[tokio::test]
#[ignore = "needs Docker"]
async fn exposed_ports_keep_their_host_ports_across_attempts() {
    let sandbox = Sandbox::new().await;
    let mut config = sample();
    config.exposed = Some(Vec::new());
    let id = sandbox.run(&config).await;
    let ports = sandbox.view(&id).await.expect("it is there").ports;
    assert_eq!(ports.iter().map(|port| port.container_port).collect::<Vec<_>>(), [PORT]);
    wait_for_http_ok(ports[0].host_port, "/").await;

    sandbox.runtime.stop(&id, Duration::from_secs(10)).await.expect("stopped");
    config.identity.attempt += 1;
    config.exposed = Some(ports.clone());
    let next = sandbox.run(&config).await;
    assert_eq!(sandbox.view(&next).await.expect("it is there").ports, ports);
    // Another container has the port now.
    let mut other = sample();
    other.exposed = Some(ports);
    let id = sandbox.create(&other).await;
    let refused = sandbox.runtime.start(&id).await;
    assert!(matches!(refused, Err(RuntimeError::Rejected(_))), "{refused:?}");
}

#[tokio::test]
#[ignore = "needs Docker"]
async fn lifecycle_steps_are_idempotent() {
    let sandbox = Sandbox::new().await;
    let runtime = &sandbox.runtime;
    let mut config = sample();
    let id = sandbox.create(&config).await;
    // An in-place update, which does not need a new container.
    config.identity.generation.0 += 1;
    assert_eq!(sandbox.create(&config).await, id);
    runtime.start(&id).await.expect("started");
    let before = sandbox.status(&id).await;
    runtime.start(&id).await.expect("starting what runs is no error");
    assert_eq!(sandbox.create(&config).await, id);
    assert_eq!(sandbox.status(&id).await, before, "not restarted");

    for _ in 0..2 {
        runtime.stop(&id, Duration::from_secs(10)).await.expect("stopped");
    }
    for _ in 0..2 {
        runtime.remove(&id).await.expect("removed");
    }
    runtime.stop(&id, Duration::from_secs(1)).await.expect("stopping what is gone is no error");
    assert_eq!(runtime.start(&id).await, Err(RuntimeError::NotFound(id)));
}

#[tokio::test]
#[ignore = "needs Docker"]
async fn a_running_container_is_removed_with_its_process() {
    let sandbox = Sandbox::new().await;
    let (config, port) = published(sample());
    let id = sandbox.run(&config).await;
    wait_for_http_ok(port, "/").await;
    sandbox.runtime.remove(&id).await.expect("removed");
    assert_eq!((sandbox.view(&id).await, try_http_get(port, "/")), (None, None));
}

#[tokio::test]
#[ignore = "needs Docker"]
async fn one_instance_can_be_listed() {
    let sandbox = Sandbox::new().await;
    let (first, second) = (sample(), sample());
    let (_, id) = (sandbox.create(&first).await, sandbox.create(&second).await);
    let only = Some(second.identity.instance);
    let listed = sandbox.runtime.list(sandbox.owner, only).await.expect("a list");
    assert_eq!(listed.iter().map(|view| &view.id).collect::<Vec<_>>(), [&id]);
}

#[tokio::test]
#[ignore = "needs Docker"]
async fn container_is_killed_after_the_grace_period() {
    let sandbox = Sandbox::new().await;
    let (config, port) = published(with_environment(sample(), &[("SAMPLE_IGNORE_TERM", "1")]));
    let id = sandbox.run(&config).await;
    wait_for_http_ok(port, "/").await;
    let begun = tokio::time::Instant::now();
    sandbox.runtime.stop(&id, Duration::from_millis(900)).await.expect("stopped");
    assert!(begun.elapsed() >= Duration::from_millis(900), "killed after {:?}", begun.elapsed());
    assert_eq!(sandbox.wait_for_exit(&id).await, (137, false, String::new()));
}

#[tokio::test]
#[ignore = "needs Docker"]
async fn container_exit_codes_are_reported() {
    let sandbox = Sandbox::new().await;
    for code in ["0", "7", "255"] {
        let id = sandbox
            .run(&with_environment(sample(), &[("SAMPLE_EXIT_AFTER_MS", "1"), ("SAMPLE_EXIT_CODE", code)]))
            .await;
        let (exit_code, oom_killed, message) = sandbox.wait_for_exit(&id).await;
        assert_eq!((exit_code.to_string().as_str(), oom_killed, message.as_str()), (code, false, ""));
    }
}

#[tokio::test]
#[ignore = "needs Docker"]
async fn oom_kill_is_distinguished_from_other_kills() {
    let sandbox = Sandbox::new().await;
    let (mut config, port) = published(sample());
    config.resources.limit = Resources { cpu_millis: 0, memory_bytes: 32 << 20 };
    let id = sandbox.run(&config).await;
    wait_for_http_ok(port, "/").await;
    assert_eq!(try_http_get(port, "/fill?mib=128"), None);
    // The engine may learn of the exit first, and of the OOM kill afterwards.
    let end = super::sandbox::wait_for("the reason of its end", || async {
        let end = sandbox.wait_for_exit(&id).await;
        end.1.then_some(end)
    });
    assert_eq!(end.await, (137, true, String::new()));
}

#[tokio::test]
#[ignore = "needs Docker"]
async fn missing_entrypoint_fails_with_the_reason() {
    let sandbox = Sandbox::new().await;
    let mut config = sample();
    config.container.entrypoint = vec!["/no/such/program".to_owned()];
    let id = sandbox.create(&config).await;
    let error = sandbox.runtime.start(&id).await.expect_err("nothing to start");
    assert!(matches!(&error, RuntimeError::Failed(why) if why.contains("/no/such/program")), "{error}");
    // An agent that crashes at this point finds the reason after its restart.
    let (exit_code, _, message) = sandbox.wait_for_exit(&id).await;
    assert!(exit_code == 127 && message.contains("/no/such/program"), "{exit_code} {message}");
}

#[tokio::test]
#[ignore = "needs Docker"]
async fn health_follows_the_check() {
    let sandbox = Sandbox::new().await;
    let (config, port) = published(with_health(sample()));
    let id = sandbox.run(&config).await;
    assert_eq!(sandbox.health(&id).await, Some(ContainerHealth::Starting));
    let healthy = super::sandbox::wait_for("health", || async {
        (sandbox.health(&id).await? == ContainerHealth::Healthy).then_some(())
    });
    healthy.await;
    wait_for_http_ok(port, "/health?set=fail").await;
    let output = super::sandbox::wait_for("illness", || async {
        match sandbox.health(&id).await? {
            ContainerHealth::Unhealthy { output } => Some(output),
            _ => None,
        }
    })
    .await;
    assert!(output.contains("503"), "{output}");
}

/// Adds a health check that requests the sample's `/healthz` five times per second. Two failures make it unhealthy.
pub fn with_health(
    mut config: skein_agent::runtime::ContainerConfig,
) -> skein_agent::runtime::ContainerConfig {
    use skein_common::service::{HealthTest, Healthcheck};
    config.container.healthcheck = Some(Box::new(Healthcheck {
        test: HealthTest::Exec(vec!["/skein-sample".to_owned(), "--healthcheck".to_owned()]),
        interval: Duration::from_millis(200),
        timeout: Duration::from_secs(5),
        retries: 2,
        start_period: Duration::ZERO,
        start_interval: Duration::ZERO,
    }));
    with_environment(config, &[("PORT", &PORT.to_string())])
}
