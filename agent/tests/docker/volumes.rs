//! Tests of named volumes and paused containers.

use std::time::Duration;

use skein_agent::runtime::{ContainerHealth, ContainerRuntime, VolumeRuntime, VolumeView};
use skein_common::service::{Mount, MountKind, MountOptions};

use super::sandbox::{Sandbox, daemon, published, sample, try_http_get, wait_for, wait_for_http_ok};

async fn find(sandbox: &Sandbox, name: &str) -> Option<VolumeView> {
    let volumes = sandbox.runtime.volumes(sandbox.owner).await.expect("a list");
    volumes.into_iter().find(|volume| volume.name == name)
}

#[tokio::test]
#[ignore = "needs Docker"]
async fn volume_lists_its_users_and_outlives_its_container() {
    let sandbox = Sandbox::new().await;
    let (mut config, port) = published(sample());
    let name = format!("skein-test-{}", sandbox.owner.node);
    config.container.mounts = vec![Mount {
        kind: MountKind::Volume,
        source: name.clone(),
        target: "/data".to_owned(),
        read_only: false,
        options: MountOptions::default(),
    }];
    let id = sandbox.run(&config).await;
    wait_for_http_ok(port, "/").await;
    let used = find(&sandbox, &name).await.expect("the volume");
    assert_eq!((used.owner, &used.mounts, &used.moved_from), (Some(sandbox.owner), &None, &None));
    assert!(used.created_at.is_some() && used.folder.ends_with("_data"), "{used:?}");
    let users: Vec<_> = used.users.iter().map(|user| (user.instance.clone(), user.is_running)).collect();
    assert_eq!(users, [(Some(config.identity.clone()), true)]);
    assert!(sandbox.runtime.remove_volume(&name).await.is_err(), "it is in use");

    sandbox.runtime.pause(&id).await.expect("paused");
    assert!(sandbox.runtime.is_paused(&id) && sandbox.status(&id).await.is_running());
    assert!(find(&sandbox, &name).await.expect("the volume").users[0].is_running);
    for _ in 0..2 {
        sandbox.runtime.unpause(&id).await.expect("it continues");
    }
    assert!(!sandbox.runtime.is_paused(&id) && try_http_get(port, "/").is_some());

    sandbox.runtime.remove(&id).await.expect("removed");
    assert_eq!(find(&sandbox, &name).await.expect("the volume").users, []);
    let aside = format!("{name}.before-restore");
    let folder = sandbox.runtime.create_volume(sandbox.owner, &aside, Some(&name)).await.expect("created");
    let made = find(&sandbox, &aside).await.expect("the volume");
    assert_eq!((made.folder, made.moved_from.as_deref()), (folder, Some(name.as_str())));
    for volume in [&name, &aside, &aside] {
        sandbox.runtime.remove_volume(volume).await.expect("removed, or gone");
    }
    assert_eq!(find(&sandbox, &name).await, None);
}

#[tokio::test]
#[ignore = "needs Docker"]
async fn pause_does_not_freeze_an_exec_that_is_starting() {
    let sandbox = Sandbox::new().await;
    let (id, runtime) = (sandbox.run(&sample()).await, &sandbox.runtime);
    let words = ["/skein-sample", "exit", "0"].map(str::to_owned);
    for delay in 0..10 {
        let exec = runtime.prepare_exec(&id, &words).await.expect("created");
        let pause = async {
            // Varies how far the exec has come.
            for _ in 0..delay {
                runtime.exec_runs(&exec).await.expect("its state");
            }
            runtime.pause(&id).await.expect("paused");
            let rejected = runtime.prepare_exec(&id, &words).await.expect_err("rejected");
            assert!(rejected.to_string().contains("paused for a backup"), "{rejected}");
            runtime.unpause(&id).await.expect("resumed");
        };
        let (ended, ()) = tokio::join!(runtime.run_exec(&exec), pause);
        assert_eq!(ended.expect("it runs").exit_code, 0);
        // Like a probe after a backup. Docker handles its exit after the events of this pause, so none of them can
        // affect the next pause.
        let probe = runtime.prepare_exec(&id, &words).await.expect("created after the pause");
        assert_eq!(runtime.run_exec(&probe).await.expect("it runs after the pause").exit_code, 0);
    }
}

#[tokio::test]
#[ignore = "needs Docker"]
async fn pause_does_not_make_a_container_unhealthy() {
    let (sandbox, mut config) = (Sandbox::new().await, super::lifecycle::with_health(sample()));
    config.container.healthcheck.as_mut().expect("a check").interval = Duration::from_hours(1);
    let id = sandbox.run(&config).await;
    sandbox.runtime.pause(&id).await.expect("paused");
    sandbox.runtime.unpause(&id).await.expect("resumed");
    assert_eq!(sandbox.health(&id).await, Some(ContainerHealth::Starting));
}

#[tokio::test]
#[ignore = "needs Docker"]
async fn a_freeze_delays_execs_fails_no_health_check_and_keeps_a_users_pause() {
    let (sandbox, docker) = (Sandbox::new().await, daemon().await);
    let (id, runtime) = (sandbox.run(&super::lifecycle::with_health(sample())).await, &sandbox.runtime);
    let is_healthy = || async { (sandbox.health(&id).await? == ContainerHealth::Healthy).then_some(()) };
    wait_for("a passed check", is_healthy).await;
    runtime.freeze(&id).await.expect("frozen");
    let thaw = async {
        wait_for("rejected checks", || async {
            let state = docker.inspect_container(&id, None).await.ok()?.state?;
            (state.health?.failing_streak? > 2).then_some(())
        })
        .await;
        let health = sandbox.health(&id).await;
        runtime.thaw(&id);
        assert_eq!(health, Some(ContainerHealth::Healthy));
    };
    let words = ["/skein-sample", "exit", "0"].map(str::to_owned);
    let exec = async { runtime.run_exec(&runtime.prepare_exec(&id, &words).await?).await };
    assert_eq!(tokio::join!(exec, thaw).0.expect("it runs").exit_code, 0);
    wait_for("a passed check", is_healthy).await;

    let id = sandbox.run(&sample()).await;
    docker.pause_container(&id).await.expect("paused");
    runtime.freeze(&id).await.expect("frozen");
    runtime.thaw(&id);
    runtime.pause(&id).await.expect_err("the user was first");
    runtime.unpause(&id).await.expect("the backup has ended");
    assert_eq!(sandbox.health(&id).await, Some(ContainerHealth::Paused));
    docker.unpause_container(&id).await.expect("it was still paused");
}
