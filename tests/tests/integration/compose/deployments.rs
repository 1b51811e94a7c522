//! Tests what the commands that deploy and wait print, and their exit codes.

use std::{process::Stdio, time::Duration};

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use skein_agent_core::container::ContainerHealth;
use skein_tests::{process, wait};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader},
    process::Command,
};

use super::Shop;

const FILE: &str = "-f compose.yaml --name shop";
const NOWHERE: &str = "web: { image: 'a:1', deploy: { placement: { constraints: [node.hostname == x] } } }";

/// A service with two replicas. `update` and `more` are further keys.
fn web(image: &str, update: &str, more: &str) -> String {
    format!(
        "web: {{ image: '{image}', deploy: {{ replicas: 2, update_config: {{ monitor: 100ms, {update} }} }}, {more} }}"
    )
}

impl Shop {
    /// Returns the output followed by the errors, which must contain each of the texts.
    async fn exits(&self, line: &str, code: i32, texts: &[&str]) -> Result<String> {
        let output = self.output(line).await?;
        let all = String::from_utf8([output.stdout, output.stderr].concat())?;
        let missing: Vec<_> = texts.iter().filter(|text| !all.contains(**text)).collect();
        ensure!(
            output.status.code() == Some(code) && missing.is_empty(),
            "{line}: {}, without {missing:?}\n{all}",
            output.status
        );
        Ok(all)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plan_is_shown_and_only_that_plan_is_applied() -> Result<()> {
    let shop = Shop::up(&format!("{}, old: {{ image: 'a:1' }}", web("a:1", "", ""))).await?;
    shop.write(&format!("{}, db: {{ image: 'a:1' }}", web("a:2", "", "")))?;
    let (plan, apply) = (format!("plan {FILE} --prune"), format!("apply {FILE} --prune"));
    let changes = [
        "~ container.image: a:1 -> a:2",
        "+ shop_db would be created",
        "+ shop_db.1 would be created on n1",
        "- shop_old would be removed",
        "1 to create, 1 to update, 1 to remove, 0 unchanged",
    ];
    let planned = shop.exits(&plan, 1, &changes).await?;
    let etag = |text: &str| Some(text.split_once("--plan-etag ")?.1.lines().next()?.to_owned());
    shop.succeeds("service scale shop_web=1").await?;
    shop.exits(
        &format!("{apply} --plan-etag {}", etag(&planned).context("an etag")?),
        1,
        &["services have changed since the plan"],
    )
    .await?;
    let planned = shop.exits(&plan, 1, &changes).await?;
    let done = ["shop_web updated", "shop_db created", "shop_old"];
    shop.exits(&format!("{apply} --plan-etag {}", etag(&planned).context("an etag")?), 0, &done).await?;
    shop.exits(&plan, 0, &["0 to create, 0 to update, 0 to remove, 2 unchanged"]).await?;
    shop.cluster.containers_running(3).await?;
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn services_are_pruned_only_on_request_and_removed_with_their_stack() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }, old: { image: 'a:1' }").await?;
    shop.write("db: { image: 'a:1' }")?;
    shop.exits(&format!("apply {FILE} --prune --dry-run"), 0, &["shop_old would be removed"]).await?;
    shop.succeeds(&format!("apply {FILE}")).await?;
    assert_eq!(shop.succeeds("service ls -q").await?, "shop_db\nshop_old\n");
    shop.succeeds("stack deploy -c compose.yaml shop --prune").await?;
    shop.cluster.gone("shop_old").await?;
    shop.succeeds("stack rm shop").await?;
    assert_eq!(shop.cluster.engine("n1")?.running(), 0);
    shop.cluster.gone("shop_db").await?;
    shop.exits("stack rm shop", 1, &["stack shop does not exist"]).await?;
    shop.cluster.stop().await
}

/// Exit code 2 can have several reasons, so scripts need the name of the reason.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_deployment_names_its_reason_and_the_next_command() -> Result<()> {
    let shop = Shop::up(&web("a:1", "", "")).await?;
    let (engine, apply) = (shop.cluster.engine("n1")?, format!("apply {FILE} -o json"));
    engine.set_faults(|faults| faults.reject_create = Some("no such device".to_owned()));
    shop.write(&web("a:2", "failure_action: pause, order: start-first", ""))?;
    shop.exits(&apply, 2, &["\"rollout-paused\"", "no such device", "skein service resume shop_web"]).await?;
    shop.exits("service scale shop_web=2", 2, &["the rollout of generation 2 is paused"]).await?;
    shop.exits("service rollback shop_web", 0, &["shop_web rolling back", "shop_web 2/2 ready"]).await?;
    shop.write(&web("a:3", "failure_action: rollback, order: start-first", ""))?;
    shop.exits(&apply, 2, &["\"rolled-back\"", "no such device"]).await?;
    shop.exits("service history shop_web", 0, &["~ container.image: a:1 -> a:3"]).await?;
    shop.write(NOWHERE)?;
    let warning = "warning: services.web.deploy.placement.constraints[0]";
    shop.exits(&format!("{apply} --wait-timeout 1s"), 2, &[warning, "\"timed-out\"", "skein: timed out: "])
        .await?;
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_canary_is_paused_promoted_and_undone() -> Result<()> {
    let shop = Shop::up(&web("a:1", "", "")).await?;
    shop.write(&web("a:2", "", "x-skein: { canary: 1 }"))?;
    shop.exits(&format!("apply {FILE}"), 2, &["next: skein service promote shop_web"]).await?;
    for (line, text, image) in [
        ("service pause shop_web", "shop_web paused", None),
        ("service resume shop_web -d", "shop_web resumed", None),
        ("service promote shop_web", "shop_web promoted", Some("a:2")),
        ("service undo shop_web --to 1", "shop_web rolling back to generation 1", Some("a:1")),
    ] {
        shop.exits(line, 0, &[text]).await?;
        let Some(image) = image else { continue };
        let running = shop.succeeds("compose ps --status running --format {{.Image}}").await?;
        assert_eq!(running, format!("{image}\n{image}\n"), "{line}");
    }
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_waits_until_the_node_is_empty_and_says_why_it_is_not() -> Result<()> {
    let mut shop = Shop::up(&web("a:1", "", "restart: always")).await?;
    let texts =
        ["skein: timed out: n1 draining", "is pending: 1 node: 1 drained", "skein node drain n1 --force"];
    shop.succeeds("node drain n1 --detach").await?;
    wait::until("a replacement is pending", Duration::from_secs(20), async || {
        let instances =
            shop.cluster.client.instances("shop_web").await.map_err(|status| status.to_string())?;
        wait::expect(instances.iter().any(|one| one.explanation.contains("1 drained")), String::new)
    })
    .await?;
    shop.exits("node drain n1 --wait-timeout 3s", 2, &texts).await?;
    shop.cluster.add_agent(&[]).await?;
    shop.exits("node drain n1", 0, &["n1 drained\n"]).await?;
    assert_eq!(shop.cluster.engine("n1")?.running(), 0);
    shop.exits("node label n1 disk=ssd", 0, &["n1 labelled"]).await?;
    shop.exits("node label n1 zone=a disk-", 0, &["n1 labelled"]).await?;
    let nodes = shop.cluster.client.nodes().await?;
    let labels = Vec::from_iter(nodes.iter().flat_map(|node| node.labels.keys()));
    assert_eq!(labels, ["zone"]);
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_wait_exits_with_2_and_the_next_command() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }").await?;
    shop.write(NOWHERE)?;
    for (line, next) in [
        (format!("apply {FILE}").as_str(), "skein stack history shop"),
        ("service scale shop_web=2", "skein service ps shop_web --watch"),
    ] {
        let mut child = Command::new(process::binary("skein")?)
            .args(line.split(' '))
            .env_clear()
            .env("SKEIN_MASTERS", shop.cluster.api_address(0))
            .current_dir(shop.directory.path())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let (mut errors, mut text) = (BufReader::new(child.stderr.take().context("stderr")?), String::new());
        while !text.contains("shop_web 0/") {
            ensure!(errors.read_line(&mut text).await? > 0, "{line}: {text}");
        }
        kill_process(
            Pid::from_raw(child.id().context("a process")?.try_into()?).context("a pid")?,
            Signal::INT,
        )?;
        errors.read_to_string(&mut text).await?;
        let hint = format!("the operation continues in the background\nnext: {next}\n");
        ensure!(child.wait().await?.code() == Some(2) && text.ends_with(&hint), "{line}: {text}");
    }
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_are_selected_by_project_service_and_instance() -> Result<()> {
    let shop = Shop::up(&format!("{}, db: {{ image: 'a:1' }}", web("a:1", "", ""))).await?;
    for one in [shop.cluster.ready("shop_web", 2).await?, shop.cluster.ready("shop_db", 1).await?].concat() {
        ensure!(shop.cluster.engine("n1")?.write_log_line(one.id.parse()?, &format!("I am {}", one.name)));
    }
    let all = ["shop_db.1 #1", "| I am shop_db.1\n", "| I am shop_web.1\n", "| I am shop_web.2\n"];
    shop.exits("compose logs", 0, &all).await?;
    assert_eq!(shop.succeeds("compose logs --no-log-prefix db").await?, "I am shop_db.1\n");
    assert_eq!(shop.succeeds("logs shop_web.2 --no-prefix").await?, "I am shop_web.2\n");
    shop.exits("logs shop_web.2 --no-prefix --timestamps", 0, &["Z I am shop_web.2\n"]).await?;
    shop.exits("logs shop_web.9", 1, &["shop_web.9"]).await?;
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn up_deploys_and_then_fails_while_the_node_of_a_database_is_lost() -> Result<()> {
    let db = "db: { image: 'a:1', restart: always, volumes: ['rows:/rows'] }";
    let mut shop = Shop::up("web: { image: 'a:1', restart: always }").await?;
    let write = |shop: &Shop, image: &str| {
        let file = format!(
            "services: {{ {db}, web: {{ image: '{image}', restart: always }} }}\nvolumes: {{ rows: {{}} }}"
        );
        std::fs::write(shop.directory.path().join("compose.yaml"), file)
    };
    write(&shop, "a:1")?;
    shop.succeeds("compose up -d").await?;
    shop.cluster.add_agent(&[]).await?;
    shop.cluster.add_agent(&[]).await?;
    shop.cluster.stop_agent("n1").await?;
    wait::until("db waits for its node", Duration::from_secs(30), async || {
        let instances =
            shop.cluster.client.instances("shop_db").await.map_err(|status| status.to_string())?;
        wait::expect(instances.iter().any(|one| one.node_name.is_empty()), String::new)
    })
    .await?;
    write(&shop, "a:2")?;
    shop.exits("compose up -d", 1, &["shop_web updated", "shop is deployed, but shop_db is not ready"])
        .await?;
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_lets_a_script_finish() -> Result<()> {
    let mut shop =
        Shop::up("import: { image: 'a:1', deploy: { update_config: { monitor: 100ms } } }").await?;
    shop.cluster.add_agent(&[]).await?;
    shop.exits("node drain n1 --wait-timeout 2s", 2, &["waits for shop_import.1 to finish"]).await?;
    let script = shop.cluster.client.instances("shop_import").await?.remove(0);
    ensure!(shop.cluster.engine("n1")?.exit(script.id.parse()?, 0));
    shop.exits("node drain n1", 0, &["n1 drained\n"]).await?;
    assert_eq!(shop.cluster.engine("n2")?.running(), 0);
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_waits_for_the_last_replacement() -> Result<()> {
    let mut shop =
        Shop::up("web: { image: 'a:1', restart: always, deploy: { update_config: { order: stop-first } } }")
            .await?;
    shop.cluster.add_agent(&[]).await?;
    shop.exits("node drain n1", 0, &[]).await?;
    assert_eq!(shop.succeeds("compose ps --status running --format {{.Node}}").await?, "n2\n");
    shop.succeeds("node activate n1").await?;
    let health = ContainerHealth::Unhealthy { output: "migrating".to_owned() };
    shop.cluster.engine("n1")?.set_faults(|faults| faults.health = Some(health));
    shop.exits("node drain n2 --wait-timeout 4s", 2, &["timed out"]).await?;
    shop.cluster.stop().await
}
