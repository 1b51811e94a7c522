//! Tests Traefik's Docker provider, with backends in its own project and in another one.

use std::{collections::BTreeSet, fs};

use anyhow::{Result, ensure};
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    tools, wait,
};

use super::{LIMIT, log_in};

const EDGE: &str = "
services:
  traefik:
    image: box:1
    pull_policy: never
    restart: always
    command: /traefik --api --providers.docker --providers.docker.network=proxy --global.checknewversion=false
    ports: ['8080:80']
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock:ro
      - /mnt/traefik:/traefik:ro
      - /lib:/lib:ro # The binary needs the dynamic loader.
      - /lib64:/lib64:ro
    labels: ['traefik.http.routers.api.rule=Host(`api`)', traefik.http.routers.api.service=api@internal]
networks: { default: { name: proxy } }
";

const WHO: &str = "
services:
  web:
    image: box:1
    pull_policy: never
    restart: always
    init: true
    command: sh -c 'echo $$SKEIN_SLOT >/index.html; exec httpd -f -p 81'
    expose: [82, 81]
    scale: 3
    labels: [traefik.enable=true]
networks: { default: { name: proxy, external: true } }
";

pub async fn traefik_discovers_every_replica_and_docker_compose_none() -> Result<()> {
    let cluster = Deployment::start(1, 2, &DeploymentSetup::default()).await?;
    for (tool, path) in [("traefik", "traefik/bin/traefik"), ("compose", "compose/bin/docker-compose")] {
        fs::copy(tools::unpacked(path, tool)?, cluster.machines.shared().join(tool))?;
    }
    for agent in &cluster.agents {
        agent.machine.import_busybox().await?;
    }
    let (server, skein) = (&cluster.agents[0].machine, log_in(&cluster, &["--role", "admin"]).await?);
    // A project behind a link has no home.
    server.run("mkdir release && ln -s release current").await?;
    server.write("release/compose.yaml", EDGE)?;
    let rejected = server.run(&format!("cd current && ! {skein} compose up -d 2>&1")).await?;
    ensure!(rejected.contains("Constrain it to one node"), "{rejected}");

    for (project, file) in [("edge", EDGE), ("who", WHO)] {
        server.run(&format!("mkdir {project}")).await?;
        server.write(&format!("{project}/compose.yaml"), file)?;
        let said = server.run(&format!("cd {project} && {skein} compose up -d 2>&1")).await?;
        ensure!(!said.contains("warning"), "{said}");
    }
    let fetch = "curl -fsSm 3 -o /dev/null -H Host:api 127.0.0.1:8080/api/version && \
                 curl -fsSm 3 -H Host:web-who 'http://127.0.0.1:8080/?[1-6]'";
    wait::until("all replicas respond", LIMIT, async || {
        let slots = server.run(fetch).await.map_err(|error| error.to_string())?;
        let is_complete = BTreeSet::from_iter(slots.lines()) == BTreeSet::from(["1", "2", "3"]);
        is_complete.then_some(()).ok_or(slots)
    })
    .await?;

    let list =
        "docker ps -q -f label=com.docker.compose.project=who -f label=com.docker.compose.service=web | sort";
    let before = server.run(list).await?;
    server.run("cd who && /mnt/compose down --remove-orphans").await?;
    ensure!(before.lines().count() == 3 && server.run(list).await? == before);

    let run = format!("cd who && {skein} compose run -d -p 9229:9229 --name debug web sleep 999");
    server.run(&run).await?;
    let labels = wait::until("the run has a container", LIMIT, async || {
        for agent in &cluster.agents {
            if let Ok(labels) = agent.machine.run("docker inspect -f '{{.Config.Labels}}' debug").await {
                return Ok(labels);
            }
        }
        Err(String::new())
    })
    .await?;
    ensure!(labels.contains("traefik.enable") && !labels.contains("server.port"), "{labels}");
    cluster.machines.passed();
    Ok(())
}
