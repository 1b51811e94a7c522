//! Tests how the binaries reject invalid flags, unsafe addresses and corrupt data.
//!
//! Invariant tested: each rejection has its own exit code, states the cause and the solution, and happens before the
//! process serves any request.
//! See `e2e/cluster` for clusters with several masters.

use std::{
    fs,
    os::unix::process::ExitStatusExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use skein_tests::{
    client::{RetryingClient, spec::service},
    ports::ReservedPort,
    process::{self, TestProcess, log},
    wait,
};

const LIMIT: Duration = Duration::from_secs(20);
const WRONG_USAGE: i32 = 64;
const STORAGE_FAILED: i32 = 74;

type StrList<'a> = &'a [&'a str];
type RejectionCase<'a> = (&'a str, StrList<'a>, StrList<'a>, StrList<'a>);

#[tokio::test]
async fn errors_name_the_invalid_flag() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let data = folder.path().join("data");
    let data = data.to_str().context("a path in UTF-8")?;
    let master = ["run", "--name", "m1", "--data-dir", data];
    let agent = ["run", "--name", "n1", "--data-dir", data];
    // Binary, arguments, further arguments, and the text that the error must contain.
    let cases: [RejectionCase; 7] = [
        ("skein-master", &master, &["--frobnicate"], &["--frobnicate"]),
        ("skein-master", &master, &["--api-address", "nowhere"], &["api-address", "nowhere"]),
        ("skein-master", &master, &["--api-address", "0.0.0.0:0"], &["--insecure"]),
        ("skein-master", &master, &["--cluster-address", "0.0.0.0:0"], &["--insecure"]),
        ("skein-agent", &agent, &["--frobnicate"], &["--frobnicate"]),
        ("skein-agent", &agent, &["--masters", "127.0.0.1:1", "--label", "=x"], &["label"]),
        ("skein", &[], &["service", "scale", "web=many"], &["many"]),
    ];
    for (program, first, more, named) in cases {
        let arguments: Vec<_> = first.iter().chain(more).copied().collect();
        let output = process::run(program, &arguments, &[], folder.path()).await?;
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        ensure!(output.status.code() == Some(WRONG_USAGE), "{program} {more:?}: {} {said}", output.status);
        for name in named {
            ensure!(said.contains(name), "{program} {more:?} does not name {name}: {said}");
        }
    }
    Ok(())
}

/// Starts a single master, which is enough to have a log.
fn lone(folder: &Path, api: &ReservedPort, cluster: &ReservedPort) -> Result<TestProcess> {
    let data = folder.join("m1");
    let arguments = [
        "run",
        "--name",
        "m1",
        "--data-dir",
        data.to_str().context("a path in UTF-8")?,
        "--api-address",
        &api.address(),
        "--cluster-address",
        &cluster.address(),
        "--initial-masters",
        &format!("m1={cluster}"),
    ];
    TestProcess::new("m1", "skein-master", arguments.iter().map(ToString::to_string).collect(), folder)
}

#[tokio::test]
async fn a_corrupt_log_is_rejected_with_its_file_name() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let (api, cluster) = (ReservedPort::reserve()?, ReservedPort::reserve()?);
    let mut master = lone(folder.path(), &api, &cluster)?;
    master.start()?;
    let client = RetryingClient::new([api.address()]);
    for number in 0..20 {
        client.apply(service(&format!("s{number}")).replicas(0)).await?;
    }
    master.kill()?;

    // After a kill at any point, it must start again with all of its data.
    master.start()?;
    client.service("s19").await?;
    master.kill()?;

    let file = largest_file(&folder.path().join("m1").join("log"))?;
    let mut bytes = fs::read(&file)?;
    let middle = bytes.iter().rposition(|byte| *byte != 0).context("an empty log")? / 2;
    // Records are padded with up to seven meaningless bytes, so eight are changed.
    bytes[middle..middle + 8].iter_mut().for_each(|byte| *byte ^= 0xff);
    fs::write(&file, bytes)?;
    master.start()?;
    let status = master.ended().await?;
    let said = master.tail();
    ensure!(status.code() == Some(STORAGE_FAILED), "{status}: {said}");
    let name = file.file_name().and_then(|name| name.to_str()).context("a file name")?;
    ensure!(said.contains(name), "does not name {name}: {said}");
    Ok(())
}

fn largest_file(folder: &Path) -> Result<PathBuf> {
    let mut files: Vec<(u64, PathBuf)> = Vec::new();
    for entry in fs::read_dir(folder).with_context(|| folder.display().to_string())? {
        let entry = entry?;
        files.push((entry.metadata()?.len(), entry.path()));
    }
    files.into_iter().max().map(|(_, path)| path).context("no log files")
}

#[tokio::test]
async fn a_master_exits_cleanly_on_sigterm() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let (api, cluster) = (ReservedPort::reserve()?, ReservedPort::reserve()?);
    let mut master = lone(folder.path(), &api, &cluster)?;
    master.start()?;
    let client = RetryingClient::new([api.address()]);
    wait::until("it leads", LIMIT, async || {
        let status = client.status(0).await.map_err(|status| status.to_string())?;
        wait::expect(status.leader == "m1", || format!("{status:?}"))
    })
    .await?;
    let status = master.end().await?;
    ensure!(status.success(), "{status}: {}", master.tail());
    ensure!(log::unexpected_warnings(&master.output(), &[]).is_empty(), "{}", master.output());
    Ok(())
}

/// A few huge pages are a third of the memory of an idle master.
#[tokio::test]
async fn a_master_uses_no_huge_pages() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let (api, cluster) = (ReservedPort::reserve()?, ReservedPort::reserve()?);
    let mut master = lone(folder.path(), &api, &cluster)?;
    master.start()?;
    RetryingClient::new([api.address()]).apply(service("web").replicas(0)).await?;
    let pid = master.pid().context("the master runs")?;
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    ensure!(status.contains("THP_enabled:\t0"), "the kernel may give it huge pages");
    // The kernel marks with `hg` the memory for which a process has requested huge pages.
    let mappings = fs::read_to_string(format!("/proc/{pid}/smaps"))?;
    let mut flags = mappings.lines().filter_map(|line| line.strip_prefix("VmFlags:"));
    ensure!(!flags.any(|flags| flags.contains(" hg")), "its allocator requests huge pages");
    Ok(())
}

/// Not on a test machine: the packaged unit has no writable working directory, so it would pass there in any case.
#[tokio::test]
#[ignore = "needs root and prlimit"]
async fn a_locked_master_leaves_no_core_dump() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let (api, cluster, directory) =
        (ReservedPort::reserve()?, ReservedPort::reserve()?, folder.path().display());
    let arguments = format!(
        "run --new --network-mode host-ports --name m1 --data-dir {directory}/m1 --socket {directory}/m1.sock \
         --api-address {api} --cluster-address {cluster}"
    );
    let arguments = arguments.split(' ').map(str::to_owned).collect();
    let mut master = TestProcess::new("m1", "skein-master", arguments, folder.path())?;
    master.start()?;
    let socket = format!("unix:{directory}/m1.sock");
    RetryingClient::new([&socket]).apply(service("web").replicas(0)).await?;
    let lock =
        process::run("skein", &["cluster", "lock"], &[("SKEIN_MASTERS", &socket)], folder.path()).await?;
    ensure!(lock.status.success(), "{}", String::from_utf8_lossy(&lock.stderr));
    wait::until("the key is locked", LIMIT, async || {
        let text =
            fs::read_to_string(folder.path().join("m1/cluster.key")).map_err(|error| error.to_string())?;
        wait::expect(text.contains("LOCKED"), || "it is in plain text".to_owned())
    })
    .await?;
    let status = master.crash().await?;
    ensure!(status.signal().is_some() && !status.core_dumped(), "{status}");
    Ok(())
}
