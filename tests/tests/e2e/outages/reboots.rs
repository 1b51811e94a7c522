//! Tests shutdowns, boots and `/ready` on machines. See `site` for the same behind real load balancers.

use std::time::Duration;

use anyhow::{Result, ensure};
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    http,
    machines::Machine,
    tools, wait,
};

const LIMIT: Duration = Duration::from_secs(90);
const STACK: &str = r#"
services:
  web:
    image: skein-sample:v1
    deploy: { placement: { constraints: [node.hostname == n1] } }
    x-skein: { routes: [{ port: 8080 }] }
  db:
    image: skein-sample:v1
    volumes: ["data:/data"]
    x-skein: { backup: false }
    deploy: { placement: { constraints: [node.hostname == n2] } }
  worker:
    image: skein-sample:v1
    entrypoint: [/app/busybox, sh, /app/main]
    user: "0"
    healthcheck: { disable: true }
    stop_signal: SIGUSR1
    depends_on: [db]
    volumes: ["/root:/app"]
    x-skein: { backup: false }
    deploy: { placement: { constraints: [node.hostname == n2] } }
volumes:
  data:
"#;
/// Needs a service on the other node and one on its own during its grace period.
const WORKER: &str = "
get() { /app/busybox wget -qO /dev/null http://$1:8080/; }
trap 'echo SIGTERM >>/app/log' TERM
trap '/app/busybox sleep 2; get web && get db && echo saved >>/app/log; exit' USR1
while :; do /app/busybox sleep 999 & wait; done
";

pub async fn readiness(node: &Machine, is_ready: bool) -> Result<()> {
    wait::until(&format!("{} is ready: {is_ready}", node.name()), LIMIT, async || {
        let response = http::get(&format!("{}:7061", node.address()), "/ready").await;
        let response = response.unwrap_or_else(|error| error.to_string());
        wait::expect(if is_ready { response == "ready\n" } else { response.contains(" 503 ") }, || {
            response.clone()
        })
    })
    .await
}

/// The first connection that a booting node accepts must be served.
async fn serves_after_boot(node: &Machine) -> Result<()> {
    let request =
        "until curl -s -m 60 -o /dev/null -w '%{http_code}\\n' 127.0.0.1 || [ $? != 7 ]; do sleep 0.05; done";
    let statuses = node.run(request).await?;
    ensure!(statuses.ends_with("200\n"), "{statuses}");
    readiness(node, true).await
}

pub async fn reboots_are_graceful_with_and_without_masters() -> Result<()> {
    let setup = DeploymentSetup { agent: "health-address = '0.0.0.0:7061'", ..DeploymentSetup::default() };
    let cluster = Deployment::start(1, 2, &setup).await?;
    let node = cluster.node("n2")?;
    let busybox = tools::unpacked("bin/busybox", "busybox")
        .or_else(|_| tools::unpacked("usr/bin/busybox", "busybox"))?;
    std::fs::copy(busybox, node.path("busybox"))?;
    node.write("main", WORKER)?;
    node.write("/etc/docker/daemon.json", r#"{"exec-opts": ["native.cgroupdriver=systemd"]}"#)?;
    node.run("touch /run/reboot-required; systemctl restart docker").await?;
    node.load_images("sample").await?;
    cluster.deploy("app", STACK).await?;
    let skein = async |line: &str| cluster.skein(&line.split(' ').collect::<Vec<_>>()).await;
    skein("cluster config --set traffic.leave_delay=2s --set maintenance.settle_time=1s").await?;
    readiness(node, true).await?;

    let plan = skein("node reboot n2 --dry-run").await?;
    ensure!(plan.contains(" skip ") && plan.contains("app_worker would be unavailable"), "{plan}");
    skein("cluster config --set maintenance.allow_interruption=true --set maintenance.schedule=@hourly")
        .await?;
    readiness(node, false).await?;
    cluster.node("n1")?.run(&format!("curl -fsS '{}/slow?ms=5000'", node.address())).await?;
    node.shuts_down(LIMIT).await?;
    node.boot().await?;
    serves_after_boot(node).await?;
    wait::until("the reboot is complete", LIMIT, async || {
        let events = skein("events --subject n2").await.map_err(|error| error.to_string())?;
        wait::expect(events.contains("has rebooted") && events.contains("is shutting down"), || {
            events.clone()
        })
    })
    .await?;

    cluster.masters[0].stop().await?;
    node.reboot().await?;
    serves_after_boot(node).await?;
    let log = node.read("log")?;
    ensure!(log == "saved\nsaved\n", "{log:?}");
    cluster.machines.passed();
    Ok(())
}

/// Its data may have been restored elsewhere, so the writes that it would acknowledge would be lost.
pub async fn a_node_that_was_removed_in_its_absence_serves_only_after_it_rejoins() -> Result<()> {
    const SITE: &str = "services: { web: { image: 'skein-sample:v1', ports: ['80:8080'],
      deploy: { placement: { constraints: [node.hostname == n2] } } } }";
    let cluster = Deployment::start(1, 2, &DeploymentSetup::default()).await?;
    let (visitor, node, agent) = (cluster.node("n1")?, cluster.node("n2")?, &cluster.agents[1]);
    cluster.deploy("app", SITE).await?;
    let request = format!("curl -fs -m 1 -o /dev/null {} && echo 0 || echo $?", node.address());
    let curl_exits_with = async |code: &str| {
        wait::until(&format!("curl exits with {code}"), LIMIT, async || {
            let found = visitor.run(&request).await.map_err(|error| format!("{error:#}"))?;
            wait::expect(found.trim() == code, || found.clone())
        })
        .await
    };
    let (responds, refuses) = ("0", "7");
    curl_exits_with(responds).await?;
    for is_booted in [false, true] {
        // A clean stop saves the node's assignments.
        agent.stop().await?;
        cluster.skein(&["node", "rm", "n2", "--force"]).await?;
        if is_booted {
            node.power_off().await?;
            node.boot().await?;
        } else {
            agent.start().await?;
        }
        wait::until("the node learns of its removal", LIMIT, async || {
            node.run("systemctl status skein-agent | grep 'Status.*was removed'")
                .await
                .map_err(|error| format!("{error:#}"))
        })
        .await?;
        curl_exits_with(refuses).await?;
        wait::until("the removed node stops its containers", LIMIT, async || {
            let running = node.run("docker ps --quiet").await.map_err(|error| format!("{error:#}"))?;
            wait::expect(running.trim().is_empty(), || running.clone())
        })
        .await?;

        agent.stop().await?;
        cluster.give_token(agent).await?;
        agent.start().await?;
        cluster.ready("app_web", 1, LIMIT).await?;
        curl_exits_with(responds).await?;
    }
    cluster.machines.passed();
    Ok(())
}
