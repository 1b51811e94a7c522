//! Manages a project that has a home with the earlier CLI.
//!
//! Invariant: whichever checkout a command comes from, the containers write to the files of the home.

use anyhow::{Result, ensure};

use crate::{
    deployment::{Deployment, EARLIER_BINARIES},
    machines::{BINARIES, Machine},
};

const COMPOSE_FILE: &str = "services:
  app:
    image: box:1
    pull_policy: never
    init: true
    command: sleep 9999
    volumes: ['./data:/data', './single:/single', './site.conf:/site.conf:ro']
";
/// Each of them leaves the project running.
const SEQUENCES: [&[&str]; 5] = [
    &["up -d --force-recreate"],
    &["stop", "start"],
    &["restart"],
    &["down", "up -d"],
    &["down --volumes", "up -d"],
];

struct HomeProject<'a> {
    home: &'a Machine,
    /// The expected content of both writable paths.
    rows: String,
}

/// The cluster must be upgraded, and the first two masters must be on nodes.
pub(super) async fn run(cluster: &Deployment) -> Result<()> {
    let [home, other] = [0, 1].map(|index| &cluster.masters[index].machine);
    other.import_busybox().await?;
    for (machine, row) in [(home, "home"), (other, "stale")] {
        machine
            .run(&format!("mkdir -p wiki/data; cd wiki; echo {row} | tee data/rows single; touch site.conf"))
            .await?;
        machine.write("wiki/compose.yaml", COMPOSE_FILE)?;
    }
    let mut project = HomeProject { home, rows: "home\n".to_owned() };
    compose(home, BINARIES, "up -d").await?;
    // The other checkout has data of its own.
    up_is_rejected(other).await?;
    other.run("rm -r wiki/data wiki/single").await?;

    let containers = cluster.containers().await?;
    for machine in [home, other] {
        project.check(machine, &["up -d"]).await?;
        cluster.check_untouched(&containers).await?;
    }
    for machine in [home, other] {
        machine.write("wiki/site.conf", machine.name())?;
        project.check(machine, &["up -d"]).await?;
        let site = compose(machine, EARLIER_BINARIES, "exec -T app cat /site.conf").await?;
        ensure!(site == machine.name(), "the edit on {} was not deployed: {site:?}", machine.name());
        for commands in SEQUENCES {
            project.check(machine, commands).await?;
        }
    }
    // As in a fresh clone.
    other.run("rm -rf wiki/data wiki/single").await?;
    project.check(other, &["down", "up -d"]).await?;

    // The other checkout has other source files than the home.
    home.run("cd wiki; echo 1 >data/code; git init -q; git add data/code").await?;
    compose(home, BINARIES, "up -d").await?;
    other.run("mkdir -p wiki/data; echo 2 >wiki/data/code").await?;
    project.check(home, &["stop", "start"]).await?;
    up_is_rejected(other).await?;
    project.check(other, &["stop", "start"]).await?;
    ensure!(home.read("wiki/data/code")? == "1\n", "another checkout has changed a file of the home");
    compose(home, EARLIER_BINARIES, "down").await.map(drop)
}

impl HomeProject<'_> {
    /// Runs commands with the earlier CLI, and then appends a row in the container.
    async fn check(&mut self, machine: &Machine, commands: &[&str]) -> Result<()> {
        for arguments in commands.iter().chain(&["exec -T app sh -c 'echo row | tee -a /data/rows /single'"])
        {
            compose(machine, EARLIER_BINARIES, arguments).await?;
        }
        self.rows.push_str("row\n");
        for path in ["wiki/data/rows", "wiki/single"] {
            let found = self.home.read(path)?;
            ensure!(found == self.rows, "after {commands:?} on {}, {path} has {found:?}", machine.name());
        }
        Ok(())
    }
}

async fn up_is_rejected(machine: &Machine) -> Result<()> {
    let result = compose(machine, EARLIER_BINARIES, "up -d").await.map_err(|error| error.to_string());
    ensure!(result.as_ref().is_err_and(|text| text.contains("--move-home")), "{result:?}");
    Ok(())
}

async fn compose(machine: &Machine, binaries: &str, arguments: &str) -> Result<String> {
    machine.run(&format!("cd wiki; {binaries}/skein compose {arguments}")).await
}
