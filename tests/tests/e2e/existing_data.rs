//! Deploys a project to nodes that already have its data.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    machines::{Machine, MachineSet},
    process::warnings,
    wait,
};

const LIMIT: Duration = Duration::from_mins(1);
const COMPOSE: &str = "
services:
  db: { image: 'skein-sample:v1', stop_grace_period: 1s, volumes: ['data:/data'], secrets: [shop_key, own] }
volumes: { data: { external: true, name: 'shop_${VOLUME}' } }
secrets: { shop_key: { external: true }, own: { file: compose.yaml } }
";

pub async fn rejects(machine: &Machine, script: &str, expected: &str) -> Result<()> {
    let output = machine.output(script).await?;
    let text = String::from_utf8_lossy(&output.stderr);
    ensure!(!output.status.success() && text.contains(expected), "{script}: {}: {text}", output.status);
    Ok(())
}

pub async fn a_project_follows_its_volume_and_never_shares_it_with_docker_compose() -> Result<()> {
    let cluster = Deployment::start(3, 2, &DeploymentSetup::default()).await?;
    cluster.log_in("ann", &["--role", "deployer", "--stack", "shop"]).await?;
    // A scheduled backup before the change of the volume would make the next one fail, as it should.
    cluster.skein(&["backup", "disable"]).await?;
    let server = &cluster.agents[1].machine;
    // The project's name comes from a link, and its variables from the .env that selects the file.
    server.run("mkdir -p app/r1 && ln -s r1 app/shop").await?;
    server.write("app/.env", "COMPOSE_FILE=shop/compose.yaml\nVOLUME=data\n")?;
    server.write("app/r1/compose.yaml", COMPOSE)?;
    let skein = |arguments: &str| format!("cd app && SKEIN_CONTEXTS=/mnt/ann.toml skein {arguments}");
    let up = skein("compose up -d");
    server.run(&skein("secret set shop_key .env")).await?;
    rejects(server, &up, "docker volume create shop_data").await?;

    server
        .run("docker run -d --name old --restart always --network none -v shop_data:/data skein-sample:v1")
        .await?;
    server.run("docker cp app/.env old:/data/rows && docker stop -t 0 old").await?;
    // Followers get the survey from the leader.
    for master in 1..=3 {
        rejects(server, &skein(&format!("--master 10.0.0.{master}:7070 compose up -d")), "container old on")
            .await?;
    }
    server.run(&format!("docker rm old && docker volume create shop_other && {up}")).await?;
    ensure!(cluster.ready("shop_db", 1, LIMIT).await?[0].node_name == server.name());

    // A forgotten unit starts Docker Compose's container, and Skein's restarts.
    let labels = "-l com.docker.compose.project=shop -l com.docker.compose.service=db";
    let twin =
        format!("docker run -d --name twin {labels} --network none -v shop_data:/data skein-sample:v1");
    server.run(&format!("own=$(docker ps -q) && {twin} && docker kill $own")).await?;
    wait::until("the instance waits", LIMIT, async || {
        let shown = cluster
            .skein(&["service", "ps", "shop_db", "-o", "json"])
            .await
            .map_err(|error| error.to_string())?;
        wait::expect(shown.contains("waiting for container twin"), || shown.clone())
    })
    .await?;
    server.run("docker rm -f twin").await?;
    cluster.ready("shop_db", 1, LIMIT).await?;

    server.run(&skein("compose down")).await?;
    ensure!(cluster.skein(&["secret", "ls", "-q"]).await? == "shop_key\n");
    let other = format!("export VOLUME=other && {up}");
    rejects(server, &other, "would start with volume shop_other").await?;
    server.run(&format!("{other} --accept-storage-change")).await?;
    server.run(&skein("compose down")).await?;
    cluster.finish(&[warnings::STOPPED_MASTERS]).await
}

pub async fn a_node_with_an_anonymous_volume_leaves_as_advised() -> Result<()> {
    let machines = MachineSet::new()?;
    let (n1, n2) = &tokio::try_join!(machines.add("n1", 1), machines.add("n2", 2))?;
    tokio::try_join!(n1.import_busybox(), n2.import_busybox())?;
    let printed = n1.run("skein init").await?;
    n2.run(printed.lines().find(|line| line.contains("skein join")).context("a join command")?).await?;
    n2.run("mkdir -p /srv/up && touch /srv/up/file").await?;
    n1.write(
        "compose.yaml",
        "{ name: shop, \
         services: { db: &db { image: 'box:1', pull_policy: never, init: true, command: sleep 9999, \
         volumes: [/data] }, web: { <<: *db, x-skein: { send_files: true }, volumes: ['/srv/up:/up'] } } }",
    )?;
    n1.run("skein node pause n1 && skein compose up -d && skein node activate n1").await?;
    n1.run("skein compose exec -T db sh -c 'echo kept >/data/rows' && skein compose stop").await?;

    let advice = "skein volume move shop_db --node n2 --to NODE";
    rejects(n2, "skein leave", advice).await?;
    let with_path = "skein volume move shop_web --node n2 --to NODE --accept-storage-change";
    rejects(n2, "skein leave", &format!("copy /srv/up to NODE, run {with_path}")).await?;
    n1.run(&format!("mkdir -p /srv/up && {}", with_path.replace("NODE", "n1"))).await?;
    n1.run(&format!("{} && skein compose start", advice.replace("NODE", "n1"))).await?;
    n2.run("skein leave").await?;
    // No container writes to the copy, which must count as data nevertheless.
    n1.run("skein compose up -d --force-recreate").await?;
    ensure!(n1.run("skein compose exec -T db cat /data/rows").await?.trim() == "kept");
    ensure!(n1.run("skein service ps shop_db -o json").await?.contains(r#""anonymous": true"#));
    machines.passed();
    Ok(())
}
