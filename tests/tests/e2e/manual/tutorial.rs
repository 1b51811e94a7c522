//! Follows `docs/start/tutorial.md` on three fresh machines, and compares the output with what the page shows.
//!
//! The machines have no internet access, so the package's dependencies are already installed, and `tests/stand-ins.sh`
//! replaces the official images. With `--nocapture`, the test prints a transcript from which to update the page.

use std::{path::Path, process::Command};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use skein_tests::{
    client::{status, watch::is_ready},
    machines::{
        Machine, MachineSet, join_token,
        manual::{ManualBlock, ManualPage},
        nodes_ready, voters,
    },
    process::binary,
    tools, wait,
};

use super::{LIMIT, client};

const TESTS: &str = env!("CARGO_MANIFEST_DIR");
const CURL: &str = "curl --cacert ~/shop/shop.crt";
const AFTER_THE_ORDER: &str = "Yarn shop\nalpaca: $12.50, 20 in stock\nmerino: $8.90, 19 in stock\n";

/// The reader's shell on `n1`.
struct ReaderShell<'a> {
    page: ManualPage,
    machine: &'a Machine,
}

impl ReaderShell<'_> {
    /// Runs the next block once. Its output must have the shown shape, and contain `expected`.
    async fn follow(&mut self, heading: &str, expected: &str) -> Result<String> {
        let block = self.page.next(heading)?;
        self.run(&block, expected).await
    }

    /// Like [`Self::follow`], but repeats a block that only observes, because the test is faster than a reader.
    async fn observe(&mut self, heading: &str, expected: &str) -> Result<String> {
        let block = self.page.next(heading)?;
        wait::until(heading, 3 * LIMIT, async || {
            self.run(&block, expected).await.map_err(|error| format!("{error:#}"))
        })
        .await
    }

    async fn run(&self, block: &ManualBlock, expected: &str) -> Result<String> {
        // Each block starts with the directory and the variables with which the previous one ended.
        let script = format!("exec 2>&1; . ~/.variables; cd \"$PWD\"\n{}export -p >~/.variables", block.text);
        let result = self.machine.output_within(8 * LIMIT, &script).await?;
        let output = String::from_utf8(result.stdout)?;
        println!("$ {}{output}", block.text);
        ensure!(result.status.success(), "{}{}:\n{output}", block.text, result.status);
        block.check_output(&output)?;
        ensure!(output.contains(expected), "{} does not print {expected:?}:\n{output}", block.text);
        Ok(output)
    }

    /// Waits until a browser gets the shop's page from this node.
    async fn is_served_by(&self, node: &Machine) -> Result<()> {
        let request =
            format!("{CURL} -H 'Accept: text/html' --connect-to ::{}: https://shop.test", node.address());
        wait::until(&request, LIMIT, async || {
            let page = self.machine.run(&request).await.map_err(|error| format!("{error:#}"))?;
            wait::expect(page.contains("<h1>Yarn shop</h1>") && page.contains("Add to cart"), || page)
        })
        .await
    }
}

pub async fn three_fresh_machines_run_the_shop_as_shown() -> Result<()> {
    let machines = MachineSet::new()?;
    let [n1, n2, n3] = &fresh_machines(&machines).await?;
    let mut shell = ReaderShell { page: ManualPage::open("start/tutorial.md")?, machine: n1 };
    let token = create_cluster(&mut shell, [n1, n2, n3]).await?;
    for _ in ["copy", "up", "request"] {
        shell.follow("Run the project", "").await?;
    }
    add_machines(&mut shell, &token, [n2, n3]).await?;

    let heading = "Add HTTPS and replicas";
    for _ in ["certificate", "up"] {
        shell.follow(heading, "").await?;
    }
    shell.observe(heading, "shop-web-3").await?;
    ensure!(n1.run("curl http://localhost:8080").await.is_err(), "port 8080 is still open");
    for node in [n1, n2, n3] {
        shell.is_served_by(node).await?;
    }
    shell.follow("Place an order", AFTER_THE_ORDER).await?;

    let heading = "Roll out a change, and roll it back";
    shell.follow(heading, "Winter sale").await?;
    shell.follow(heading, AFTER_THE_ORDER).await?;

    shell.observe("Scale with demand", "").await?;
    status::ready(&client(n1), "shop_web", 5, 3 * LIMIT).await?;
    shell.observe("See what the services use", "shop_db").await?;
    lose_node(&mut shell, n3).await?;

    let heading = "Back up and restore";
    shell.follow(heading, "").await?;
    shell.follow(heading, "merino: $8.90, 0 in stock").await?;
    shell.follow(heading, "").await?;
    shell.observe(heading, AFTER_THE_ORDER).await?;
    shell.follow(heading, "").await?;
    n1.run("skein backup verify shop/cluster.backup").await?;

    shell.follow("Clean up", "").await?;
    ensure!(n1.run("skein service ls -q").await?.is_empty(), "services remain");
    shell.page.finish()?;
    machines.passed();
    Ok(())
}

/// Boots machines that have the package in root's home directory. The first also has the images that it would pull.
async fn fresh_machines(machines: &MachineSet) -> Result<[Machine; 3]> {
    let mut build = Command::new(format!("{TESTS}/../packaging/build.sh"));
    build.arg("deb").arg(binary("skein")?.with_file_name("")).arg(machines.shared());
    ensure!(build.env("COMPRESSION", "none").status()?.success(), "cannot build the package");
    machines.provide("tests", Path::new(TESTS))?;
    machines.provide("tools", tools::unpacked("stand-ins", "stand-ins")?.parent().context("a parent")?)?;
    let add = async |name, number| {
        let machine = machines.add_without_skein(name, number).await?;
        // In a terminal, curl shows no progress either.
        machine
            .run("ln -s /mnt/skein_*.deb .; touch .variables; echo no-progress-meter >.curlrc")
            .await
            .map(|_| machine)
    };
    let (n1, n2, n3) = tokio::try_join!(add("n1", 1), add("n2", 2), add("n3", 3))?;
    n1.run("/opt/tests/stand-ins.sh /opt/tools redis:7 postgres:16 python:3.13-slim").await?;
    Ok([n1, n2, n3])
}

/// Returns the join token for masters.
async fn create_cluster(shell: &mut ReaderShell<'_>, machines: [&Machine; 3]) -> Result<String> {
    let heading = "Create the cluster";
    let install =
        shell.page.next(heading)?.replace("apt update && apt install -y curl openssl", "dpkg --install");
    try_join_all(machines.map(|machine| install.run(machine))).await?;
    join_token(&shell.follow(heading, "").await?)
}

async fn add_machines(shell: &mut ReaderShell<'_>, token: &str, machines: [&Machine; 2]) -> Result<()> {
    let heading = "Add two machines";
    let join = shell.page.next(heading)?.replace("skj_...@10.0.0.1:7070", token);
    for machine in machines {
        join.run(machine).await?;
    }
    voters(shell.machine, 3).await?;
    nodes_ready(shell.machine, &["n1", "n2", "n3"]).await?;
    shell.observe(heading, "n3").await.map(drop)
}

async fn lose_node(shell: &mut ReaderShell<'_>, node: &Machine) -> Result<()> {
    let client = client(shell.machine);
    let before = client.instances("shop_web").await?;
    let has_instance = before.iter().any(|one| is_ready(one) && one.node_name == node.name());
    ensure!(has_instance, "nothing to replace: {}", status::show_instances(&before));
    node.power_off().await?;
    wait::until("the other nodes run all instances", 2 * LIMIT, async || {
        let all = client.instances("shop_web").await.map_err(|status| status.to_string())?;
        let elsewhere = all.iter().filter(|one| is_ready(one) && one.node_name != node.name());
        wait::expect(elsewhere.count() == 5, || status::show_instances(&all))
    })
    .await?;
    shell.observe("Lose a node", AFTER_THE_ORDER).await?;

    node.boot().await?;
    shell.is_served_by(node).await?;
    nodes_ready(shell.machine, &[node.name()]).await
}
