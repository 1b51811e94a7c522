//! Tests rollouts on three real masters and in-memory engines: a new leader continues them, a bad spec is rolled back
//! automatically, and users pause, promote and roll back.
//!
//! Invariant tested throughout: a rollout keeps as many instances Ready as its policy requires.

use std::time::Duration;

use anyhow::{Result, ensure};
use skein_proto::convert::duration_to_wire;
use skein_proto::v1::{
    CommandLine, FailureAction, Phase, Probe, Probes, RolloutControl, RolloutPhase, UpdateOrder,
    UpdatePolicy, probe::Test, service_spec::Disruption,
};
use skein_tests::{
    client::{
        RetryingClient,
        spec::{SAMPLE_IMAGE, SAMPLE_IMAGE_NEXT, TestSpecBuilder, service},
        watch::{Watcher, is_ready},
    },
    cluster::InProcessCluster,
    wait,
};

const LIMIT: Duration = Duration::from_secs(30);

fn policy() -> UpdatePolicy {
    // Monitoring takes the most time, so it is short here. The tests of the core cover longer times.
    UpdatePolicy { monitor: Some(duration_to_wire(Duration::from_millis(300))), ..Default::default() }
}

async fn seen(watcher: &Watcher, count: usize) -> Result<()> {
    wait::until("the watch has begun", LIMIT, async || {
        let ready = watcher.instances().values().filter(|instance| is_ready(instance)).count();
        wait::expect(ready == count, || format!("{ready} of {count} ready"))
    })
    .await
}

async fn phase(client: &RetryingClient, wanted: RolloutPhase) -> Result<()> {
    wait::until("the rollout gets there", LIMIT, async || {
        let service = client.service("web").await.map_err(|status| status.to_string())?;
        let rollout = service.rollout.unwrap_or_default();
        wait::expect(rollout.phase() == wanted, || format!("{rollout:?}"))
    })
    .await
}

async fn current(client: &RetryingClient) -> Result<usize> {
    let service = client.service("web").await?;
    let instances = client.instances("web").await?;
    let ready = instances.iter().filter(|instance| is_ready(instance));
    Ok(ready.filter(|instance| service.current_generations.contains(&instance.generation)).count())
}

fn web(image: &str, update: UpdatePolicy) -> TestSpecBuilder {
    service("web").replicas(6).image(image).update(update)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_first_keeps_all_replicas_ready_across_failover() -> Result<()> {
    let mut cluster = InProcessCluster::start(3, 3).await?;
    let update = UpdatePolicy { order: UpdateOrder::StartFirst.into(), parallelism: Some(2), ..policy() };
    cluster.client.apply(web(SAMPLE_IMAGE, update)).await?;
    cluster.ready("web", 6).await?;
    let watcher = cluster.watch("web");
    seen(&watcher, 6).await?;
    cluster.client.apply(web(SAMPLE_IMAGE_NEXT, update)).await?;
    wait::until("the rollout has begun", LIMIT, async || {
        let new = watcher.instances().values().filter(|i| i.generation == 2 && is_ready(i)).count();
        wait::expect(new >= 1, || format!("{new} new ones"))
    })
    .await?;
    let leader = cluster.leader().await?;
    cluster.kill_master(leader).await?;
    phase(&cluster.client, RolloutPhase::Completed).await?;
    ensure!(current(&cluster.client).await? == 6);
    cluster.containers_running(6).await?;
    ensure!(watcher.fewest_ready(6) == 6, "never fewer than six, saw {}", watcher.fewest_ready(6));
    cluster.stop().await
}

/// Returns a probe that runs a program in the container repeatedly.
fn check() -> Probe {
    let words = vec!["healthy".to_owned()];
    let interval = Some(duration_to_wire(Duration::from_millis(500)));
    Probe { test: Some(Test::Exec(CommandLine { words })), interval, ..Probe::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_rollout_with_probes_respects_max_unavailable() -> Result<()> {
    const REPLICAS: u32 = 50;
    const MAX_UNAVAILABLE: u32 = 2;
    let cluster = InProcessCluster::start(3, 3).await?;
    let update = UpdatePolicy { order: UpdateOrder::StartFirst.into(), parallelism: Some(5), ..policy() };
    let web = |image| {
        let mut spec = service("web").replicas(REPLICAS).image(image).update(update).build();
        spec.disruption = Some(Disruption::MaxUnavailable(MAX_UNAVAILABLE));
        let container = spec.container.get_or_insert_default();
        let probes = Probes { readiness: Some(check()), liveness: Some(check()), startup: None };
        container.probes = Some(probes.into());
        spec
    };
    cluster.client.apply(web(SAMPLE_IMAGE)).await?;
    cluster.ready("web", REPLICAS as usize).await?;
    let watcher = cluster.watch("web");
    seen(&watcher, REPLICAS as usize).await?;
    cluster.client.apply(web(SAMPLE_IMAGE_NEXT)).await?;
    phase(&cluster.client, RolloutPhase::Completed).await?;
    ensure!(current(&cluster.client).await? == REPLICAS as usize);
    let fewest = watcher.fewest_ready(REPLICAS as usize);
    ensure!(fewest >= (REPLICAS - MAX_UNAVAILABLE) as usize, "only {fewest} were ready at a time");
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bad_spec_is_rolled_back_automatically() -> Result<()> {
    let cluster = InProcessCluster::start(3, 3).await?;
    let update = UpdatePolicy { failure_action: FailureAction::Rollback.into(), ..policy() };
    cluster.client.apply(web(SAMPLE_IMAGE, update)).await?;
    let before = cluster.ready("web", 6).await?;
    // There is a long delay between two replacements, so the first new instance can fail in between.
    let slow = UpdatePolicy { delay: Some(duration_to_wire(Duration::from_secs(3600))), ..update };
    cluster.client.apply(web(SAMPLE_IMAGE_NEXT, slow)).await?;
    let mut victim = None;
    wait::until("one new instance runs", LIMIT, async || {
        let instances = cluster.client.instances("web").await.map_err(|status| status.to_string())?;
        victim = instances.into_iter().find(|i| i.generation == 2 && is_ready(i));
        wait::expect(victim.is_some(), || "none".to_owned())
    })
    .await?;
    cluster.end_container(&victim.expect("found"), 3).await?;
    wait::until("the service went back", LIMIT, async || {
        let service = cluster.client.service("web").await.map_err(|status| status.to_string())?;
        let rollout = service.rollout.unwrap_or_default();
        let done = rollout.is_rollback && rollout.phase() == RolloutPhase::Completed;
        wait::expect(done, || format!("{rollout:?}"))
    })
    .await?;
    let after = cluster.ready("web", 6).await?;
    let kept = before.iter().filter(|old| after.iter().any(|new| new.id == old.id)).count();
    ensure!(kept == 5, "only the one that was replaced is new: {kept} kept");
    ensure!(after.iter().all(|instance| instance.image == SAMPLE_IMAGE));
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_can_pause_promote_and_roll_back() -> Result<()> {
    let cluster = InProcessCluster::start(3, 3).await?;
    let update = UpdatePolicy { canary: 1, ..policy() };
    cluster.client.apply(web(SAMPLE_IMAGE, update)).await?;
    cluster.ready("web", 6).await?;
    let refused = cluster.client.control("web", RolloutControl::Pause).await.expect_err("nothing rolls");
    ensure!(refused.code() == tonic::Code::FailedPrecondition, "{refused}");

    cluster.client.apply(web(SAMPLE_IMAGE_NEXT, update)).await?;
    phase(&cluster.client, RolloutPhase::AwaitingPromotion).await?;
    ensure!(current(&cluster.client).await? == 1, "one canary");
    cluster.client.control("web", RolloutControl::Promote).await?;
    phase(&cluster.client, RolloutPhase::Completed).await?;
    ensure!(current(&cluster.client).await? == 6);

    let back = cluster.client.control("web", RolloutControl::Undo).await?;
    ensure!(back.generation == 3 && back.current_generations == [1, 3], "{back:?}");
    phase(&cluster.client, RolloutPhase::Completed).await?;
    let instances = cluster.ready("web", 6).await?;
    ensure!(
        instances
            .iter()
            .all(|i| i.image == SAMPLE_IMAGE && i.observed.as_ref().unwrap().phase() == Phase::Ready)
    );
    cluster.stop().await
}
