//! Takes a `skein compose` project with built images, project files and PostgreSQL through the pages of `docs/recover`.
//!
//! Invariant tested: after each procedure, the shop serves the expected release, rows and uploads, and its application
//! has never seen an empty database.
//!
//! Each line of a `.steps` file has the form `MACHINE...: COMMAND`, and runs on those machines concurrently. A command
//! is `@off`, `@boot`, `@replace`, or shell code that can use `functions.sh`.

use std::{fs, path::Path, process::Command};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use skein_tests::{
    machines::{Machine, MachineSet, manual::ManualPage, wall_clock::WallClock},
    tools,
};

use super::LIMIT;
use crate::{install::over_ssh, s3_server};

const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/manual/project_recovery");
const DOCS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs");

pub async fn one_machine_is_repaired_in_place() -> Result<()> {
    run("one-machine.steps", 1).await
}

pub async fn one_machine_is_rebuilt() -> Result<()> {
    run("rebuild-one.steps", 1).await
}

pub async fn three_machines_survive_the_loss_of_masters_and_nodes() -> Result<()> {
    run("three-machines.steps", 3).await
}

pub async fn a_project_outlives_two_homes() -> Result<()> {
    run("lost-home.steps", 3).await
}

pub async fn three_machines_are_rebuilt() -> Result<()> {
    run("rebuild-three.steps", 3).await
}

pub async fn machines_return_from_snapshots_and_clones_stop() -> Result<()> {
    run("snapshots.steps", 3).await
}

/// The new servers have other names and addresses, and the laptop keeps only the key and the project's source.
pub async fn three_commands_rebuild_a_site_from_its_bucket() -> Result<()> {
    let set = MachineSet::new()?;
    share_files(&set)?;
    let (laptop, [a, b, c]) = over_ssh::empty_servers(&set).await?;
    // The laptop outlives the servers, so it also serves the bucket.
    let start = || anyhow::Ok(s3_server::start(&set.shared().join("buckets"), &laptop.address()));
    fs::write(set.shared().join("s3-endpoint"), laptop.in_network_of(1, start)?)?;
    let machines = [laptop, a, b, c];
    follow("bucket-before.steps", &machines).await?;
    try_join_all(machines[1..].iter().map(Machine::wipe)).await?;
    let add = |name, number| over_ssh::empty_server(&set, name, number);
    let ([laptop, ..], (d, e, f)) = (machines, tokio::try_join!(add("d", 4), add("e", 5), add("f", 6))?);
    follow("bucket-after.steps", &[laptop, d, e, f]).await?;
    set.passed();
    Ok(())
}

async fn run(file: &str, count: u8) -> Result<()> {
    let set = MachineSet::new()?;
    share_files(&set)?;
    let machines =
        try_join_all((1..=count).map(async |number| set.add(&format!("n{number}"), number).await)).await?;
    follow(file, &machines).await?;
    set.passed();
    Ok(())
}

async fn follow(file: &str, machines: &[Machine]) -> Result<()> {
    let steps = fs::read_to_string(Path::new(FILES).join(file))?;
    for (number, line) in
        (1..).zip(steps.lines()).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
    {
        println!("{file}:{number}: {line}");
        let (names, command) = line.split_once(": ").context("expected MACHINE: COMMAND")?;
        let on_each = names.split(' ').map(async |name| {
            let machine = machines.iter().find(|one| one.name() == name).context("no such machine")?;
            step(machine, command).await.with_context(|| format!("{file}:{number} on {name}: {command}"))
        });
        try_join_all(on_each).await?;
    }
    Ok(())
}

fn share_files(set: &MachineSet) -> Result<()> {
    let shared = set.shared();
    ensure!(Command::new("cp").arg("-rT").arg(FILES).arg(&shared).status()?.success(), "cannot copy {FILES}");
    let busybox = tools::unpacked("bin/busybox", "busybox")
        .or_else(|_| tools::unpacked("usr/bin/busybox", "busybox"))?;
    fs::copy(busybox, shared.join("shop/app/busybox"))?;
    let buckets = shared.join("buckets");
    fs::create_dir_all(buckets.join("shop"))?;
    fs::write(shared.join("s3-endpoint"), s3_server::start(&buckets, &set.test_address()))?;
    let clock = WallClock::new(set, "wrong")?;
    clock.set(30)?;
    fs::write(shared.join("a-month-ahead"), clock.environment())?;
    for directory in ["recover", "operate"] {
        for entry in fs::read_dir(Path::new(DOCS).join(directory))? {
            let page = format!("{directory}/{}", entry?.file_name().display());
            ManualPage::open(&page)?.export(&shared.join("docs").join(page))?;
        }
    }
    Ok(())
}

async fn step(machine: &Machine, command: &str) -> Result<()> {
    match command {
        "@off" => machine.power_off().await,
        "@boot" => machine.boot().await,
        "@replace" => {
            machine.wipe().await?;
            machine.boot().await?;
            machine.install_skein().await
        }
        _ => {
            let script = format!("exec 2>&1\n. /mnt/functions.sh\n{command}");
            let output = machine.output_within(LIMIT * 10, &script).await?;
            ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
            Ok(())
        }
    }
}
