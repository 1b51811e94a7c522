//! Runs Gitea with PostgreSQL and nginx on one server, and does what its guides say.
//!
//! Invariant tested: each chore has the same result as with Docker Compose.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use skein_tests::{
    machines::{Machine, MachineSet},
    tools, wait,
};

use super::LIMIT;

const RESULTS: &str = "\
installed: Forge, first edition, repositories: one
edited: Smithy, first edition, repositories: one
a broken configuration fails the test
reloaded: Smithy, second edition, repositories: one
backed up: Smithy, second edition, repositories: one two
restored: Smithy, second edition, repositories: one
started over: Forge, second edition, repositories:
";

async fn run(machine: &Machine, script: &str) -> Result<String> {
    let output = machine.output_within(LIMIT * 3, script).await?;
    let (seen, messages) = (String::from_utf8(output.stdout)?, String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.success(), "{script}: {messages}\n{seen}");
    Ok(seen)
}

async fn add_machine(machines: &MachineSet, number: u8) -> Result<Machine> {
    let machine = machines.add(&format!("n{number}"), number).await?;
    run(&machine, "docker load --input /opt/images/gitea.tar").await?;
    Ok(machine)
}

async fn do_chores(server: &Machine, compose: &str) -> Result<()> {
    server.run("mkdir -p image forge/nginx").await?;
    fs::copy(tools::unpacked("gitea/bin/gitea", "gitea")?, server.path("image/gitea"))?;
    server.write("image/entrypoint", include_str!("gitea/entrypoint.sh"))?;
    server.write("forge/compose.yaml", include_str!("gitea/compose.yaml"))?;
    server.write("chores.sh", include_str!("gitea/chores.sh"))?;
    let seen = run(server, &format!("bash chores.sh {compose}")).await?;
    ensure!(seen == RESULTS, "the chores printed:\n{seen}");
    Ok(())
}

pub async fn docker_compose_does_the_chores() -> Result<()> {
    let machines = MachineSet::new()?;
    fs::copy(tools::unpacked("compose/bin/docker-compose", "compose")?, machines.shared().join("compose"))?;
    do_chores(&add_machine(&machines, 1).await?, "/mnt/compose").await?;
    machines.passed();
    Ok(())
}

async fn prints(machine: &Machine, script: &str, expected: &str) -> Result<()> {
    wait::until(&format!("{script} prints {expected}"), LIMIT, async || {
        let seen = machine.run(script).await.map_err(|error| format!("{error:#}"))?;
        wait::expect(seen.contains(expected), || seen.clone())
    })
    .await
}

pub async fn the_chores_work_on_a_server_that_then_grows() -> Result<()> {
    const PROXIES: &str = "skein compose -p forge ps proxy";
    let machines = MachineSet::new()?;
    let home = &add_machine(&machines, 1).await?;
    let printed = run(home, "skein init").await?;
    do_chores(home, "skein compose").await?;

    let join = printed.lines().find(|line| line.contains("skein join")).context("a join command")?;
    let others = [add_machine(&machines, 2).await?, add_machine(&machines, 3).await?];
    for machine in &others {
        run(machine, join).await?;
    }
    run(home, "cd forge && skein compose up -d --scale proxy=3").await?;
    prints(home, &format!("{PROXIES} | grep -c snapshot"), "2").await?;
    run(home, "cd forge && sed -i s/second/third/ nginx/forge.conf && skein compose restart proxy").await?;
    others[0].run("docker exec $(docker ps -qf name=proxy) grep -rq 'third edition' /etc/nginx").await?;
    prints(home, "skein explain instance forge_db.1", "it can write to ./postgres").await?;
    run(home, "cd forge && skein compose up -d --wait").await?;

    // The proxy continues with its snapshot, while the services with data wait for their home.
    let fetch = |path| format!("curl -fsS --max-time 5 http://{}:8080/{path}", others[0].address());
    home.power_off().await?;
    prints(&others[0], &fetch("edition"), "third edition").await?;
    prints(&others[0], PROXIES, "snapshot").await?;
    home.boot().await?;
    prints(&others[0], &fetch("ann"), "Forge").await?;
    run(home, "cd forge && skein compose up -d").await?;
    ensure!(!home.run(PROXIES).await?.contains("snapshot"));
    machines.passed();
    Ok(())
}
