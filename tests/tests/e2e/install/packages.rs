//! Tests the Debian package and the tarball as users install them. The steps are in `packages/lifecycle.sh`.

use std::{path::Path, process::Command};

use anyhow::{Context as _, Result, ensure};
use skein_tests::{machines::MachineSet, process::binary};

const BUILD: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/install/packages/build.sh");
/// Compression would only take time here, and the maintainer's address is that of the host that builds the package.
const IGNORED_TAGS: &str = "uses-no-compression-for-control-tarball,uses-no-compression-for-data-tarball,\
                            bogus-mail-host,bogus-mail-host-in-debian-changelog";

pub async fn packages_install_upgrade_and_purge() -> Result<()> {
    let machines = MachineSet::new()?;
    build(&machines.shared())?;
    let machine = machines.add_without_skein("n1", 1).await?;
    machine.load_images("sample").await?;
    machine.write("lifecycle.sh", include_str!("packages/lifecycle.sh"))?;
    println!("{}", machine.run("bash lifecycle.sh").await?);
    Ok(())
}

pub async fn lintian_accepts_the_package() -> Result<()> {
    let machines = MachineSet::new()?;
    build(&machines.shared())?;
    let lintian = format!("lintian --allow-root --fail-on error --suppress-tags {IGNORED_TAGS}");
    let machine = machines.add_without_skein("n1", 1).await?;
    machine.run(&format!(". /mnt/variables; {lintian} /mnt/$old")).await.map(drop)
}

fn build(output: &Path) -> Result<()> {
    let program = binary("skein")?;
    let status = Command::new(BUILD).arg(program.parent().context("a directory")?).arg(output).status()?;
    ensure!(status.success(), "{BUILD}: {status}");
    Ok(())
}
