//! Tests `skein compose` from a machine outside the cluster, and compares it with Docker Compose.

use std::{fs, time::Duration};

use anyhow::{Result, ensure};
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    machines::{Machine, MachineSet},
    tools, wait,
};

const LIMIT: Duration = Duration::from_mins(5);

/// A machine with the image `box:1`, which no other machine has.
async fn laptop(machines: &MachineSet) -> Result<Machine> {
    let busybox = tools::unpacked("usr/bin/busybox", "busybox")
        .or_else(|_| tools::unpacked("bin/busybox", "busybox"))?;
    let laptop = machines.add("laptop", 9).await?;
    laptop.run("mkdir -p box/bin box/tmp").await?;
    laptop.write("box/bin/busybox", fs::read(busybox)?)?;
    let install = "chmod +x box/bin/busybox && chroot box /bin/busybox --install -s /bin";
    laptop.run(&format!("{install} && tar -C box -c . | docker import - box:1")).await?;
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
    let skein = log_in(&cluster, &["--role", "operator"]).await?;
    check_session(&laptop(&cluster.machines).await?, &format!("{skein} compose")).await?;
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
    let skein = log_in(&cluster, &["--role", "deployer", "--stack", "blog"]).await?;
    let laptop = laptop(&cluster.machines).await?;
    laptop.run("mkdir -p blog/site && cd blog/site && echo 1 >a && echo 1 >b && echo 1 >c").await?;
    laptop.write("blog/compose.yaml", BLOG)?;
    let up =
        async |edit: &str| laptop.run(&format!("cd blog/site && {edit} && {skein} compose up -d 2>&1")).await;
    let inside = async |script: &str| cluster.skein(&["exec", "blog_web", "--", "sh", "-c", script]).await;
    let node =
        async || Ok::<_, anyhow::Error>(cluster.ready("blog_web", 1, LIMIT).await?.remove(0).node_name);
    up("true").await?;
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
    let said = up("echo 2 >a && echo 2 >b && rm c").await?;
    ensure!(said.contains("own version of /site/b,") && said.contains("./site: 2 files"), "{said}");
    ensure!(inside("cd /site && echo $(ls) $(cat *)").await? == "a b d 2 own own\n");
    let export = format!("{skein} stack export blog >old.yaml && {skein} stack deploy -c old.yaml blog");
    ensure!(laptop.run(&export).await? == "blog_web unchanged\n");
    cluster.skein(&["stack", "rollback", "blog"]).await?;
    ensure!(inside("cd /site && echo $(ls) $(cat *)").await? == "a b c d 1 own 1 own\n");
    let refused = up("sed -i s,site:/site,site:/site:ro, ../compose.yaml").await.unwrap_err();
    ensure!(format!("{refused:#}").contains("is in volume blog_project.site"), "{refused:#}");
    laptop.run(&format!("{skein} compose -p blog down")).await?;
    cluster.finish(&[]).await
}
