//! Tests `skein compose` from a machine outside the cluster, and compares it with Docker Compose.

pub mod containers;
pub mod django;
pub mod gitea;
pub mod help_tree;
pub mod homes;
pub mod installer;
pub mod sequences;
pub mod traefik;

use std::{fs, time::Duration};

use anyhow::{Context as _, Result, ensure};
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    machines::{Machine, MachineSet, SHARED},
    tools, wait,
};

const LIMIT: Duration = Duration::from_mins(5);

/// A machine with the image `box:1`, which no other machine has.
pub async fn laptop(machines: &MachineSet) -> Result<Machine> {
    let laptop = machines.add("laptop", 9).await?;
    laptop.import_busybox().await?;
    Ok(laptop)
}

/// Returns the command that runs `skein` on the laptop as a user with these rights.
async fn log_in(cluster: &Deployment, rights: &[&str]) -> Result<&'static str> {
    cluster.log_in("ann", rights).await?;
    Ok("env SKEIN_CONTEXTS=/mnt/ann.toml skein")
}

async fn check_session(laptop: &Machine, compose: &str) -> Result<()> {
    laptop.write("session.sh", include_str!("projects/session.sh"))?;
    let output = laptop.output_within(LIMIT, &format!("bash session.sh {compose}")).await?;
    let (seen, messages) = (String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?);
    ensure!(seen == include_str!("projects/session.txt"), "{messages}\nthe session printed:\n{seen}");
    Ok(())
}

pub async fn docker_compose_prints_the_recorded_session() -> Result<()> {
    let machines = MachineSet::new()?;
    fs::copy(tools::unpacked("compose/bin/docker-compose", "compose")?, machines.shared().join("compose"))?;
    check_session(&laptop(&machines).await?, "/mnt/compose").await?;
    machines.passed();
    Ok(())
}

pub async fn containers_see_what_they_see_with_docker_compose() -> Result<()> {
    let cluster = Deployment::start(1, 2, &DeploymentSetup::default()).await?;
    cluster.skein(&["backup", "disable"]).await?;
    let skein = log_in(&cluster, &["--role", "operator"]).await?;
    let laptop = laptop(&cluster.machines).await?;
    // This store does not show that `box:1` is local, so the CLI does not send it while the registry is unreachable.
    if laptop.run("docker info").await?.contains("containerd.snapshotter") {
        for agent in &cluster.agents {
            agent.machine.import_busybox().await?;
        }
    }
    check_session(&laptop, &format!("{skein} compose")).await?;
    cluster.finish(&[]).await
}

const BLOG: &str = "
name: blog
services:
  web:
    build: { dockerfile_inline: 'FROM box:1' }
    command: httpd -f -h /site
    init: true
    ports: ['127.0.0.1:8080:80']
    volumes: ['./site:/site']
    deploy: { update_config: { monitor: 0s } }
";

pub async fn project_files_move_and_never_replace_what_a_container_wrote() -> Result<()> {
    let cluster = Deployment::start(1, 2, &DeploymentSetup::default()).await?;
    cluster.skein(&["backup", "disable"]).await?;
    let skein = log_in(&cluster, &["--role", "deployer", "--stack", "blog"]).await?;
    let laptop = laptop(&cluster.machines).await?;
    laptop.run("mkdir -p blog/site && cd blog/site && echo 1 >a && echo 1 >b && echo 1 >c && git init -q .. && git add .").await?;
    laptop.write("blog/compose.yaml", BLOG)?;
    let up =
        async |edit: &str| laptop.run(&format!("cd blog/site && {edit} && {skein} compose up -d 2>&1")).await;
    let inside = async |script: &str| cluster.skein(&["exec", "blog_web", "--", "sh", "-c", script]).await;
    let node =
        async || Ok::<_, anyhow::Error>(cluster.ready("blog_web", 1, LIMIT).await?.remove(0).node_name);
    let said = up("true").await?;
    ensure!(!said.contains("the agent cannot"), "{said}");
    let first = node().await?;
    let fetch = "curl --silent --fail --max-time 3 http://127.0.0.1:8080/a";
    wait::until("the port is open", LIMIT, async || {
        cluster.agents[0].machine.run(fetch).await.map_err(|error| error.to_string())
    })
    .await?;
    ensure!(laptop.run(&fetch.replace("127.0.0.1", &cluster.agents[0].machine.address())).await.is_err());

    // Nothing was written yet, so the service can leave its node, and needs no laptop for that.
    cluster.skein(&["node", "drain", &first]).await?;
    ensure!(node().await? != first && inside("cat /site/a").await? == "1\n");
    cluster.skein(&["node", "activate", &first]).await?;

    inside("cd /site && echo own >b && echo own >d").await?;
    up("echo 2 >a && rm c").await?;
    // Git shows that the withheld files are source, so the command must not report success.
    let said = format!("{:#}", up("echo 3 >a && echo 3 >b").await.unwrap_err());
    ensure!(said.contains("runs without your latest source files"), "{said}");
    ensure!(said.contains("your version of /site, /site/b,") && said.contains("./site: 2 files"), "{said}");
    ensure!(inside("cd /site && echo $(ls) $(cat *)").await? == "a b d 2 own own\n");
    let export = format!("{skein} stack export blog >old.yaml && {skein} stack deploy -c old.yaml blog");
    ensure!(laptop.run(&export).await? == "blog_web unchanged\n");
    cluster.skein(&["stack", "rollback", "blog", "--to", "1"]).await?;
    ensure!(inside("cd /site && echo $(ls) $(cat *)").await? == "a b c d 1 own 1 own\n");
    let refused = up("sed -i s,site:/site,site:/site:ro, ../compose.yaml").await.unwrap_err();
    ensure!(format!("{refused:#}").contains("is in volume blog_project.site"), "{refused:#}");
    laptop.run(&format!("{skein} compose -p blog down")).await?;
    cluster.finish(&[]).await
}

const SHOP: &str = "
name: shop
services:
  db:
    image: box:1
    command: sleep 9999
    init: true
    read_only: true
    volumes: ['./data:/data', './site:/site', './app.db:/app.db']
    deploy: { update_config: { monitor: 0s } }
";

pub async fn project_data_is_imported_and_survives_a_clone_and_a_prune() -> Result<()> {
    let cluster = Deployment::start(1, 2, &DeploymentSetup::default()).await?;
    fs::write(cluster.directory().join("password"), "a password")?;
    cluster.skein(&["secret", "set", "volume-backup-password", "password"]).await?;
    cluster.skein(&["backup", "disable"]).await?;
    cluster.skein(&["cluster", "config", "--set", &format!("volume_backups.location={SHARED}")]).await?;
    let skein = log_in(&cluster, &["--role", "operator"]).await?;
    let laptop = laptop(&cluster.machines).await?;
    laptop.run("mkdir -p shop/data shop/site").await?;
    laptop.write("shop/compose.yaml", SHOP)?;
    let run = async |script: &str| {
        laptop.run(&format!("cd shop && {}", script.replace("skein ", &format!("{skein} ")))).await
    };
    let inside = async |script: &str| cluster.skein(&["exec", "shop_db", "--", "sh", "-c", script]).await;
    run("echo 1 | tee app.db site/a site/setup data/rows && chown -R 70 data && touch -d @1000 data/rows")
        .await?;

    // The error has the command for the import.
    let error = run("truncate -s 2G data/large && ! skein compose up -d 2>&1").await?;
    let (_, import) = error.split_once("sudo ").with_context(|| error.clone())?;
    run(&format!("rm data/large && mv data ../old && {}", import.replace("DIRECTORY", "../old"))).await?;
    laptop.write("shop/compose.yaml", format!("{SHOP}    x-skein: {{ backup: {{}} }}"))?;
    run("skein compose up -d").await?;
    ensure!(inside("stat -c %u /data; stat -c %u,%Y /data/rows").await? == "70\n70,1000\n");

    inside("echo orders >/app.db && rm /site/setup").await?;
    cluster.skein(&["volume", "backup", "shop_db"]).await?;
    run("rm app.db && echo 2 >site/b && skein compose up -d").await?;
    let (content, expected) = ("echo $(cat /app.db /data/rows; ls -A /site)", "orders 1 a b\n");
    ensure!(inside(content).await? == expected);

    let node = cluster.node(&cluster.ready("shop_db", 1, LIMIT).await?[0].node_name)?;
    run("skein compose stop").await?;
    // No container has run with these volumes, so only the agent can tell that they are new.
    node.run("docker container prune -f && docker volume rm $(docker volume ls -q) | xargs -n1 docker volume create").await?;
    let is_suspended = async || {
        let refusal = cluster
            .skein(&["volume", "backup", "shop_db"])
            .await
            .err()
            .context("empty volumes were saved")?;
        ensure!(format!("{refusal:#}").contains("has a new volume"), "{refusal:#}");
        anyhow::Ok(())
    };
    is_suspended().await?;
    node.run("docker volume rm $(docker volume ls -q)").await?;
    let error = run("! skein compose start 2>&1").await?;
    ensure!(error.contains("no longer exists on"), "{error}");
    run("skein compose up -d --accept-storage-change").await?;
    is_suspended().await?;
    cluster.skein(&["volume", "restore", "shop_db.1"]).await?;
    cluster.ready("shop_db", 1, LIMIT).await?;
    ensure!(inside(content).await? == expected);
    cluster.machines.passed();
    Ok(())
}

/// Each service becomes healthy only after it has reached itself and the other, and has failed its check before that.
const PEERS: &str = "
x-peer: &peer
  image: box:1
  init: true
  restart: 'no'
  command: httpd -f -h /etc
  tmpfs: ['/run:size=16M,exec']
  volumes: ['./data:/data', './note:/note:ro']
  deploy: { update_config: { monitor: 0s } }
  healthcheck:
    test: 'if mkdir /run/checked; then exit 1; fi; for name in a b; do echo GET / | nc -w 2 $$name 80 | grep -q HTTP || exit 1; done'
    interval: 2s
    retries: 1
services: { a: *peer, b: *peer }
";

pub async fn every_command_reads_a_project_as_compose_does() -> Result<()> {
    let cluster = Deployment::start(1, 2, &DeploymentSetup::default()).await?;
    cluster.skein(&["backup", "disable"]).await?;
    let skein = log_in(&cluster, &["--role", "deployer", "--stack", "peers"]).await?;
    let laptop = laptop(&cluster.machines).await?;
    laptop
        .run("mkdir -p peers/data && cd peers && echo 1 >data/rows && echo 1 >note && echo new >other")
        .await?;
    laptop.write("peers/compose.yaml", PEERS)?;
    let run =
        async |script: &str| laptop.run(&format!("cd peers && {}", script.replace("skein", skein))).await;
    run("skein compose up -d").await?;
    run("skein compose exec -T a sh -c 'cp /bin/busybox /run/echo && /run/echo 2 >>/data/rows'").await?;
    ensure!(run("! skein cp note peers_a:/run/ 2>&1").await?.contains("in-memory file system"));

    let unchanged = "peers_a unchanged\npeers_b unchanged\n";
    run("skein plan -f compose.yaml").await?;
    ensure!(run("skein apply -f compose.yaml").await? == unchanged);
    run("skein compose up -d --no-deps a && skein stack export peers >whole.yaml").await?;
    ensure!(run("skein stack deploy -c whole.yaml --prune peers").await? == unchanged);
    ensure!(run("echo 2 >note && ! skein plan -f compose.yaml").await?.contains("2 to update"));

    run("sed -i 's|./note:/note|./other:/note|; s/retries: 1/retries: 60/' whole.yaml").await?;
    run("skein stack deploy -c whole.yaml peers").await?;
    ensure!(run("skein compose exec -T b cat /note /data/rows").await? == "new\n1\n2\n");
    run("skein stack rm peers").await?;
    cluster.no_containers(LIMIT).await?;
    cluster.finish(&[]).await
}
