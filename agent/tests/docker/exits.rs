//! Tests of why a container exited, and of which image it uses when it restarts.

use std::time::Duration;

use bollard::query_parameters::{KillContainerOptions, StopContainerOptions};
use skein_agent::runtime::{ContainerRuntime, ContainerStatus};
use skein_agent_core::Interruption;

use super::sandbox::{Sandbox, daemon, sample};

#[tokio::test]
#[ignore = "needs Docker"]
async fn external_stop_is_distinguished_from_a_normal_exit() {
    let sandbox = Sandbox::new().await;
    let docker = daemon().await;
    for (who, expected) in [
        ("another client stops it", Some(Interruption::Stopped)),
        ("another client kills it", None),
        ("the agent stops it", None),
    ] {
        let id = sandbox.run(&sample()).await;
        match who {
            "another client stops it" => {
                let options = StopContainerOptions { t: Some(10), signal: None };
                docker.stop_container(&id, Some(options)).await.expect("stopped");
            }
            "another client kills it" => {
                docker.kill_container(&id, None::<KillContainerOptions>).await.expect("killed");
            }
            _ => sandbox.runtime.stop(&id, Duration::from_secs(10)).await.expect("stopped"),
        }
        sandbox.wait_for_exit(&id).await;
        for look in ["first", "second"] {
            let ContainerStatus::Exited { interruption, .. } = sandbox.status(&id).await else {
                panic!("{who}: it runs")
            };
            assert_eq!(interruption, expected, "{who}, {look} look");
        }
    }
    let mut config = sample();
    config.container.command = ["--exit-after-ms", "10", "--exit-code", "0"].map(str::to_owned).to_vec();
    let id = sandbox.create(&config).await;
    sandbox.runtime.start(&id).await.expect("started");
    sandbox.wait_for_exit(&id).await;
    let status = sandbox.status(&id).await;
    assert!(matches!(status, ContainerStatus::Exited { exit_code: 0, interruption: None, .. }), "{status:?}");
}

#[tokio::test]
#[ignore = "needs Docker"]
async fn restart_reuses_the_previous_image() {
    let sandbox = Sandbox::new().await;
    let of = async |name: &str| sandbox.runtime.image_id(name).await.expect("an answer").expect("an image");
    let (first, second) = (of("skein-sample:v1").await, of("skein-sample:v2").await);
    for (last, name, expected) in [
        ("", "skein-sample:v2", &second),
        (first.as_str(), "skein-sample:v1", &first),
        // The name refers to another image now, or to none.
        (first.as_str(), "skein-sample:v2", &first),
        (first.as_str(), "skein-sample:none", &first),
        // The image is gone.
        (
            "sha256:0000000000000000000000000000000000000000000000000000000000000000",
            "skein-sample:v2",
            &second,
        ),
    ] {
        let mut config = sample();
        config.container.image = name.to_owned();
        config.image = last.to_owned();
        let id = sandbox.create(&config).await;
        let view = sandbox.view(&id).await.expect("made");
        assert_eq!(&view.image, expected, "{last:?}, {name}");
    }
}
