//! What the machines of a set share: a bridge, a directory on the host, and the supervisor that removes them all.

use std::{
    env,
    fs::{self, Permissions},
    io::{BufRead as _, BufReader},
    os::unix::{
        fs::{PermissionsExt as _, symlink},
        process::CommandExt as _,
    },
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicBool, Ordering},
};

use anyhow::{Context as _, Result, bail, ensure};

use crate::{
    process::{self, log},
    tools,
};

pub const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/machines/machine.sh");
const PACKAGING: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging");
/// The last octet of the switch's own address.
const OWN_NUMBER: u8 = 254;

#[derive(Debug)]
pub struct Switch {
    pub directory: PathBuf,
    /// The third octet of all addresses.
    network: u8,
    supervisor: Child,
    omits_logs: AtomicBool,
}

impl Switch {
    pub fn create() -> Result<Self> {
        let namespace = |task: &str| fs::read_link(format!("/proc/{task}/ns/net"));
        ensure!(namespace("thread-self")? != namespace("self")?, "call this within machines::isolated");
        let network = (0..16).find(|network| ip(&format!("link add switch{network} up type bridge")).is_ok());
        let network = network.context("cannot create a bridge")?;
        let directory = tempfile::Builder::new().prefix("skein-test-").tempdir()?.keep();
        // In its own process group, so that it survives the signals that terminate the test.
        let mut supervisor = Command::new(SCRIPT);
        supervisor.arg("supervise").arg(&directory).process_group(0);
        let supervisor = supervisor.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().context(SCRIPT)?;
        let mut this = Self { directory, network, supervisor, omits_logs: AtomicBool::new(false) };
        let ready = this.supervisor.stdout.take().and_then(|output| BufReader::new(output).lines().next());
        ensure!(ready.is_some(), "cannot create the cgroups of the machines");
        this.prepare()?;
        Ok(this)
    }

    pub fn prioritize(&self) -> Result<()> {
        let status = Command::new(SCRIPT).arg("prioritize").arg(&self.directory).status()?;
        ensure!(status.success(), "cannot raise the CPU weight of the machines");
        Ok(())
    }

    fn prepare(&self) -> Result<()> {
        let bridge = self.bridge();
        // Without a fixed MAC address, a bridge changes it when a port is removed.
        ip(&format!("link set {bridge} address 02:00:0a:00:00:{OWN_NUMBER:02x}"))?;
        ip(&format!("address add {}/24 dev {bridge}", self.own_address()))?;
        fs::create_dir_all(self.logs())?;
        fs::set_permissions(self.shared(), Permissions::from_mode(0o755))?;
        fs::create_dir(self.directory.join("opt"))?;
        self.provide("skein", process::binary("skein")?.parent().context("the directory of the binaries")?)?;
        self.provide("packaging", Path::new(PACKAGING))?;
        self.provide("images", &tools::unpacked("images", "images")?)?;
        match env::var("SKEIN_TEST_DOCKER").as_deref() {
            Err(_) | Ok("") => Ok(()),
            Ok("current") => self.provide("docker", &tools::unpacked("current-docker", "current-docker")?),
            Ok(other) => bail!("SKEIN_TEST_DOCKER={other}: the only valid value is \"current\""),
        }
    }

    pub fn provide(&self, name: &str, directory: &Path) -> Result<()> {
        let directory = directory.canonicalize().with_context(|| directory.display().to_string())?;
        symlink(directory, self.directory.join("opt").join(name)).with_context(|| format!("/opt/{name}"))
    }

    pub fn bridge(&self) -> String {
        format!("switch{}", self.network)
    }

    pub fn address(&self, number: u8) -> String {
        format!("10.0.{}.{number}", self.network)
    }

    pub fn own_address(&self) -> String {
        self.address(OWN_NUMBER)
    }

    pub fn shared(&self) -> PathBuf {
        self.directory.join("shared")
    }

    /// Returns the directory with the logs of masters and agents, which therefore survive a power loss.
    pub fn logs(&self) -> PathBuf {
        self.shared().join("logs")
    }

    pub fn omit_logs(&self) {
        self.omits_logs.store(true, Ordering::Relaxed);
    }

    fn print_logs(&self) {
        let mut files: Vec<_> = fs::read_dir(self.logs()).into_iter().flatten().flatten().collect();
        files.sort_by_key(fs::DirEntry::file_name);
        for file in files {
            let text = log::read(&file.path());
            let text = if env::var_os("SKEIN_TEST_LOG").is_some() { text } else { log::tail(&text) };
            eprintln!("--- {}\n{text}", file.file_name().display());
        }
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        if !self.omits_logs.load(Ordering::Relaxed) {
            self.print_logs();
        }
        // `wait` closes the supervisor's standard input, which is its signal to clean up.
        let status = self.supervisor.wait();
        if !status.as_ref().is_ok_and(|status| status.success()) {
            eprintln!("{} was not removed: {status:?}", self.directory.display());
        }
        // Frees the network for the next set. Otherwise the bridge disappears with its namespace.
        let _ = ip(&format!("link delete {}", self.bridge()));
    }
}

/// Runs `ip` in the network namespace of this thread.
pub fn ip(arguments: &str) -> Result<()> {
    let output = Command::new("ip").args(arguments.split(' ')).output().context("start ip")?;
    ensure!(
        output.status.success(),
        "ip {arguments}: {}",
        String::from_utf8_lossy(&output.stderr).trim_end()
    );
    Ok(())
}
