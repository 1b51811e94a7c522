//! Follows `docs/deploy/migrate.md` with Debian's WordPress and MariaDB.
//!
//! Invariant tested: after each step, the site serves every earlier post and upload, and accepts new ones.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use skein_tests::{
    machines::{Machine, MachineSet, manual::ManualPage},
    tools, wait,
};

use super::LIMIT;
use crate::existing_data::rejects;

const MOVE: &str = "Move data to another machine";
const RETURN: &str = "Return to Docker Compose";

/// The names of the posts and uploads.
#[derive(Default)]
struct BlogContent(Vec<&'static str>);

impl BlogContent {
    async fn check(&self, machine: &Machine) -> Result<()> {
        for name in &self.0 {
            serves(machine, "", &format!("post-{name}")).await?;
            serves(machine, &format!("uploads/{name}.txt"), &format!("upload-{name}")).await?;
        }
        Ok(())
    }

    async fn extend(&mut self, machine: &Machine, tool: &str, name: &'static str) -> Result<()> {
        self.check(machine).await?;
        publish(machine, tool, name).await?;
        self.0.push(name);
        self.check(machine).await
    }
}

async fn publish(machine: &Machine, tool: &str, name: &str) -> Result<String> {
    machine.run(&format!("cd blog && {tool} compose exec -T web php /etc/wordpress/publish.php {name}")).await
}

async fn serves(machine: &Machine, path: &str, text: &str) -> Result<()> {
    wait::until(&format!("/{path} has {text}"), LIMIT, async || {
        let page = machine.run(&format!("curl -sS http://{}:8080/{path}", machine.address())).await;
        let page = page.map_err(|error| format!("{error:#}"))?;
        wait::expect(page.contains(text), || page.clone())
    })
    .await
}

/// A machine with Docker Compose and a fresh clone of the project.
async fn server(machines: &MachineSet, name: &str, number: u8) -> Result<Machine> {
    let machine = machines.add(name, number).await?;
    machine.output_within(LIMIT * 5, "docker load --input /opt/images/wordpress.tar").await?;
    machine.run("mkdir -p blog/site /usr/local/lib/docker/cli-plugins && ln -s /mnt/docker-compose /usr/local/lib/docker/cli-plugins").await?;
    machine.write("blog/.gitignore", "uploads\n")?;
    machine.write("blog/compose.yaml", include_str!("migration/compose.yaml"))?;
    machine.write("blog/site/config-default.php", include_str!("migration/config-default.php"))?;
    machine.write("blog/site/publish.php", include_str!("migration/publish.php"))?;
    Ok(machine)
}

/// Runs the next block in the project's directory.
async fn follow(page: &mut ManualPage, heading: &str, machine: &Machine) -> Result<String> {
    let script = format!("set -e; cd blog\n{}", page.next(heading)?.text);
    let output = machine.output_within(LIMIT * 5, &script).await?;
    ensure!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

pub async fn wordpress_is_taken_over_moved_and_handed_back() -> Result<()> {
    let machines = MachineSet::new()?;
    fs::copy(
        tools::unpacked("compose/bin/docker-compose", "compose")?,
        machines.shared().join("docker-compose"),
    )?;
    let (n1, n2, n3) = &tokio::try_join!(
        server(&machines, "n1", 1),
        server(&machines, "n2", 2),
        server(&machines, "n3", 3)
    )?;
    let (mut page, mut content) = (ManualPage::open("deploy/migrate.md")?, BlogContent::default());
    n1.run("cd blog && install -d -o 33 uploads && docker compose up -d").await?;
    serves(n1, "wp-admin/install.php", "Installation").await?;
    publish(n1, "docker", "install").await?;
    content.extend(n1, "docker", "compose").await?;
    n1.run("touch -d @1000000000 blog/uploads/compose.txt").await?;

    let printed = n1.run("skein init").await?;
    rejects(n1, "cd blog && skein compose up -d", "docker compose down").await?;
    follow(&mut page, "Take over a server", n1).await?;
    content.extend(n1, "skein", "taken").await?;

    let join = printed.lines().find(|line| line.contains("skein join")).context("a join command")?;
    n2.run(join).await?;
    n3.run(join).await?;
    content.extend(n3, "skein", "grown").await?;
    n2.run("cd blog && echo 2 >site/release && skein compose up -d --force-recreate").await?;
    content.extend(n2, "skein", "cloned").await?;

    rejects(n2, "skein volume move blog --to n3", "skein compose stop").await?;
    follow(&mut page, MOVE, n2).await?;
    follow(&mut page, MOVE, n2).await?;
    content.extend(n2, "skein", "moved").await?;

    follow(&mut page, RETURN, n3).await?;
    follow(&mut page, RETURN, n3).await?;
    content.extend(n3, "docker", "returned").await?;
    ensure!(n3.run("stat -c %Y blog/uploads/compose.txt").await?.trim() == "1000000000");
    rejects(n2, "cd blog && skein compose up -d", "docker compose down").await?;
    page.finish()?;
    machines.passed();
    Ok(())
}
