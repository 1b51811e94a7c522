//! Tests the test machines themselves: that their faults are real, and that they leave nothing behind.

use std::{
    env, fs,
    path::PathBuf,
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use skein_tests::{http, machines::MachineSet, wait};

const LIMIT: Duration = Duration::from_secs(60);
/// Makes the test below act as its own failing test: `HOW FILE`.
const FAILURE: &str = "SKEIN_TEST_FAILURE";

pub async fn a_power_loss_keeps_only_synced_writes() -> Result<()> {
    let machine = MachineSet::new()?.add_without_skein("a", 1).await?;
    machine.run("echo one > synced; sync synced .; echo two > unsynced").await?;
    machine.power_off().await?;
    machine.boot().await?;
    ensure!(machine.read("synced")? == "one\n");
    ensure!(machine.read("unsynced").unwrap_or_default().is_empty(), "an unsynced write has survived");

    machine.run("echo three > unsynced").await?;
    machine.reboot().await?;
    ensure!(machine.read("unsynced")? == "three\n");

    machine.wipe().await?;
    machine.boot().await?;
    ensure!(!machine.path("synced").exists(), "the disk was not wiped");
    Ok(())
}

pub async fn machines_are_separate_and_can_be_unplugged_and_frozen() -> Result<()> {
    let machines = MachineSet::new()?;
    let (a, b) = tokio::try_join!(machines.add_without_skein("a", 1), machines.add_without_skein("b", 2))?;
    a.load_images("sample").await?;
    a.run("docker run --detach --publish 80:8080 skein-sample:v1; touch file").await?;
    ensure!(b.run("hostname; docker images --quiet").await? == "b\n" && !b.path("file").exists());
    let docker = a.run("docker info --format '{{.CgroupDriver}} {{.DriverStatus}}'").await?;
    let is_current = docker.starts_with("systemd") && docker.contains("io.containerd.snapshotter");
    ensure!(is_current == env::var("SKEIN_TEST_DOCKER").is_ok_and(|name| name == "current"), "{docker}");

    let get = async || http::get("10.0.0.1:80", "/").await.map_err(|error| format!("{error:#}"));
    wait::until("the container responds", LIMIT, get).await?;
    b.run("curl --fail --silent 10.0.0.1").await?;
    a.unplug()?;
    ensure!(get().await.is_err(), "an unplugged machine responds");
    a.plug()?;
    wait::until("the machine is connected again", LIMIT, get).await?;
    a.freeze().await?;
    ensure!(get().await.is_err(), "a frozen machine responds");
    a.thaw().await?;
    wait::until("the machine has resumed", LIMIT, get).await.map(drop)
}

pub async fn a_failed_test_leaves_nothing_behind() -> Result<()> {
    if let Ok(failure) = env::var(FAILURE) {
        return fail(&failure).await;
    }
    for how in ["error", "panic", "kill"] {
        let file = tempfile::NamedTempFile::new()?;
        let mut test = Command::new(env::current_exe()?);
        test.args(["--ignored", "--exact", "harness::a_failed_test_leaves_nothing_behind"]);
        test.env(FAILURE, format!("{how} {}", file.path().display())).stdout(Stdio::null());
        ensure!(!test.status()?.success(), "the test has passed");
        let set = fs::read_to_string(file.path())?;
        ensure!(!set.is_empty(), "the test has failed too early");
        // Only after a kill does the cleanup continue when the test has exited.
        let limit = if how == "kill" { LIMIT } else { Duration::from_millis(1) };
        wait::until(&format!("nothing is left after {how}"), limit, async || {
            let left = traces(&set).map_err(|error| error.to_string())?;
            wait::expect(left.is_empty(), || left)
        })
        .await?;
    }
    Ok(())
}

/// Leaves a frozen machine with a container, and writes the name of its set to the file.
async fn fail(failure: &str) -> Result<()> {
    let (how, file) = failure.split_once(' ').context(FAILURE)?;
    let machines = MachineSet::new()?;
    let machine = machines.add_without_skein("a", 1).await?;
    machine.load_images("sample").await?;
    machine.run("docker run --detach skein-sample:v1").await?;
    machine.freeze().await?;
    let directory = machines.shared().parent().map(PathBuf::from).context("the directory of the set")?;
    let name = directory.file_name().context("the name of the set")?.display().to_string();
    let found = traces(&name)?;
    for kind in ["/sys/fs/cgroup/", "/a/disk", "/mountinfo:", "/cgroup:", "/cmdline"] {
        ensure!(found.contains(kind), "the search does not find {kind}: {found}");
    }
    fs::write(file, name)?;
    match how {
        "panic" => panic!("an intended failure"),
        "kill" => drop(Command::new("kill").args(["-KILL", &std::process::id().to_string()]).status()),
        _ => {}
    }
    bail!("an intended failure")
}

/// Returns the cgroups, directories, loop devices, mounts and processes of a set of machines. Its namespaces exist only
/// as long as these.
fn traces(set: &str) -> Result<String> {
    let search = r#"find /sys/fs/cgroup "${TMPDIR:-/tmp}" -name "$SET" -prune
        grep "$SET" /sys/block/loop*/loop/backing_file /proc/[0-9]*/{mountinfo,cgroup}
        echo "$SET" | grep --files-with-matches --file - /proc/[0-9]*/cmdline"#;
    let output = Command::new("bash").args(["-c", search]).env("SET", set).output()?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
