//! Tests of the engine's event stream.

use std::time::Duration;

use bollard::query_parameters::KillContainerOptionsBuilder;
use futures_util::{StreamExt, stream::BoxStream};
use skein_agent::runtime::{ContainerHealth, ContainerRuntime, ContainerStatus, RuntimeEvent};
use tokio::time::timeout;

use super::{
    lifecycle::with_health,
    sandbox::{Sandbox, daemon, sample},
};

const TEST_TIMEOUT: Duration = Duration::from_secs(30);

async fn next(events: &mut BoxStream<'static, RuntimeEvent>) -> RuntimeEvent {
    timeout(TEST_TIMEOUT, events.next()).await.expect("an event in time").expect("no end")
}

#[tokio::test]
#[ignore = "needs Docker"]
async fn external_kill_and_removal_produce_events() {
    let sandbox = Sandbox::new().await;
    let mut events = sandbox.runtime.events(sandbox.owner);
    assert_eq!(next(&mut events).await, RuntimeEvent::Reconnected);

    // Containers of another owner are ignored.
    let other = Sandbox::new().await;
    other.run(&sample()).await;

    let config = sample();
    let id = sandbox.run(&config).await;
    let changed = RuntimeEvent::Changed { instance: config.identity.instance, container: id.clone() };
    assert_eq!(next(&mut events).await, changed, "started");

    let docker = daemon().await;
    let options = KillContainerOptionsBuilder::new().signal("SIGKILL").build();
    docker.kill_container(&id, Some(options)).await.expect("killed");
    assert_eq!(next(&mut events).await, changed, "died");
    let status = sandbox.status(&id).await;
    assert!(
        matches!(status, ContainerStatus::Exited { exit_code: 137, oom_killed: false, .. }),
        "{status:?}"
    );

    docker.remove_container(&id, None).await.expect("removed");
    assert_eq!(next(&mut events).await, changed, "destroyed");
    assert_eq!(sandbox.view(&id).await, None);
}

#[tokio::test]
#[ignore = "needs Docker"]
async fn health_changes_produce_events_but_checks_do_not() {
    let sandbox = Sandbox::new().await;
    let mut events = sandbox.runtime.events(sandbox.owner);
    assert_eq!(next(&mut events).await, RuntimeEvent::Reconnected);
    let config = with_health(sample());
    let id = sandbox.run(&config).await;
    let changed = RuntimeEvent::Changed { instance: config.identity.instance, container: id.clone() };
    assert_eq!(next(&mut events).await, changed, "started");
    assert_eq!(next(&mut events).await, changed, "healthy");
    assert_eq!(sandbox.health(&id).await, Some(ContainerHealth::Healthy), "the second event was the health");
}
