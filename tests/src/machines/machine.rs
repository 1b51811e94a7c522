//! One test machine: its power, its network cable, its files and its shell.

use std::{
    fs::{self, File},
    io::Write as _,
    path::{Path, PathBuf},
    process::{Output, Stdio},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use parking_lot::Mutex;
use tokio::{
    process::{Child, Command},
    sync::OnceCell,
    time::timeout,
};

use super::{
    docker::MachineDocker,
    switch::{SCRIPT, Switch, ip},
};
use crate::{process::log, tools, wait};

const BOOT_TIMEOUT: Duration = Duration::from_secs(60);
/// Many commands wait until the cluster has reached the desired state.
const RUN_TIMEOUT: Duration = Duration::from_mins(3);
/// The working directory of commands.
const HOME: &str = "/root";
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const INSTALL: &str = include_str!("install.sh");

/// A handle to a machine. The machine exists as long as its set.
#[derive(Debug, Clone)]
pub struct Machine(Arc<TestMachineState>);

#[derive(Debug)]
struct TestMachineState {
    switch: Arc<Switch>,
    name: String,
    number: u8,
    /// While the machine is on, the parent of its systemd.
    power: Mutex<Option<Child>>,
    docker: OnceCell<MachineDocker>,
}

impl Machine {
    pub(super) fn create(switch: Arc<Switch>, name: &str, number: u8) -> Result<Self> {
        fs::create_dir(switch.directory.join(name)).with_context(|| format!("create the machine {name}"))?;
        let (name, power, docker) = (name.to_owned(), Mutex::default(), OnceCell::new());
        Ok(Self(Arc::new(TestMachineState { switch, name, number, power, docker })))
    }

    /// Returns the host name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    #[must_use]
    pub fn address(&self) -> String {
        self.0.switch.address(self.0.number)
    }

    // --- power and network

    /// Powers the machine on, and returns when its systemd has opened Docker's socket. Enabled units may still be starting.
    pub async fn boot(&self) -> Result<()> {
        ensure!(!self.is_on(), "{} is already on", self.name());
        let console = File::create(self.file("console"))?;
        let mut command = Command::new("unshare");
        command.args(["--pid", "--fork", SCRIPT, "boot"]).arg(&self.0.switch.directory);
        command.args([self.name(), &self.0.switch.bridge(), &self.address()]);
        command.stdin(Stdio::null()).stdout(console.try_clone()?).stderr(console);
        *self.power() = Some(command.spawn().context("start unshare")?);
        let has_booted = wait::until(&format!("{} boots", self.name()), BOOT_TIMEOUT, async || {
            // Without `/.disk`, the path still leads to the host's files.
            let has_booted = self.path("/.disk").exists() && self.path("/run/docker.sock").exists();
            wait::expect(has_booted || self.has_halted(), || self.console()).map(|()| has_booted)
        })
        .await?;
        ensure!(has_booted, "{} does not boot: {}", self.name(), self.console());
        Ok(())
    }

    /// Cuts the power. Peers get no response, not even a reset, and writes that were not synced are lost.
    pub async fn power_off(&self) -> Result<()> {
        let mut parent = self.power().take().with_context(|| format!("{} is already off", self.name()))?;
        // After a shutdown, the port may have disappeared with the machine's network namespace.
        let _ = ip(&format!("link delete {}", self.port()));
        self.control("power-off").await?;
        parent.wait().await.map(drop).context("wait for the machine's first process")
    }

    /// Shuts the machine down in an orderly way, and boots it again.
    pub async fn reboot(&self) -> Result<()> {
        // The shutdown may kill the command itself. Only test machines have `/.disk`.
        let output = self.output("test -d /.disk; reboot").await?;
        self.shuts_down(RUN_TIMEOUT).await.with_context(|| format!("{output:?}"))?;
        self.boot().await
    }

    /// Waits until the machine has shut itself down, and then cuts the power.
    pub async fn shuts_down(&self, limit: Duration) -> Result<()> {
        wait::until(&format!("{} shuts down", self.name()), limit, async || {
            wait::expect(self.has_halted(), || "it is still running".to_owned())
        })
        .await?;
        self.power_off().await
    }

    /// Cuts the power, and replaces the disk. The next boot is that of a new machine, without Skein.
    pub async fn wipe(&self) -> Result<()> {
        if self.is_on() {
            self.power_off().await?;
        }
        fs::remove_file(self.file("disk")).context("remove the disk")
    }

    /// Stops all services and containers. The kernel still acknowledges packets, as on a machine that is swapping.
    pub async fn freeze(&self) -> Result<()> {
        self.control("freeze").await
    }

    pub async fn thaw(&self) -> Result<()> {
        self.control("thaw").await
    }

    /// Limits all processes of the machine together to 1 % of a core.
    pub async fn starve(&self) -> Result<()> {
        self.control("starve").await
    }

    pub async fn stop_starving(&self) -> Result<()> {
        self.control("stop-starving").await
    }

    /// Disconnects the machine from the switch. It keeps running, and its interface stays up.
    pub fn unplug(&self) -> Result<()> {
        ip(&format!("link set {} nomaster", self.port()))
    }

    pub fn plug(&self) -> Result<()> {
        ip(&format!("link set {} master {}", self.port(), self.0.switch.bridge()))
    }

    #[must_use]
    pub fn is_on(&self) -> bool {
        self.power().is_some()
    }

    // --- commands and files

    /// Runs a shell script as root, and returns its standard output. The script stops at the first failing command.
    pub async fn run(&self, script: &str) -> Result<String> {
        let output = self.output(script).await?;
        let [out, err] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        ensure!(output.status.success(), "on {}: {script}: {}\n{out}\n{err}", self.name(), output.status);
        Ok(out.into_owned())
    }

    /// Like [`Self::run`], but the caller checks the exit code.
    pub async fn output(&self, script: &str) -> Result<Output> {
        self.output_within(RUN_TIMEOUT, script).await
    }

    /// Like [`Self::output`], with another timeout.
    pub async fn output_within(&self, limit: Duration, script: &str) -> Result<Output> {
        let mut command = Command::new("nsenter");
        command.args(["--all", "--target", &self.init_pid()?.to_string(), "env", "-i", "-C", HOME]);
        command.args([&format!("HOME={HOME}"), &format!("PATH={PATH}"), "LANG=C.UTF-8", "NO_COLOR=1"]);
        command.args(["bash", "-e", "-c", script]).stdin(Stdio::null());
        let output = timeout(limit, command.output()).await;
        output.with_context(|| format!("on {}: {script}", self.name()))?.context("start nsenter")
    }

    /// Returns the host path of a file on the running machine. A relative path starts in root's home directory.
    #[must_use]
    pub fn path(&self, path: &str) -> PathBuf {
        self.file("files").join(Path::new(HOME).join(path).components().skip(1).collect::<PathBuf>())
    }

    pub fn read(&self, path: &str) -> Result<String> {
        fs::read_to_string(self.path(path)).with_context(|| format!("read {path} on {}", self.name()))
    }

    /// Writes a file so that it survives a power loss.
    pub fn write(&self, path: &str, content: impl AsRef<[u8]>) -> Result<()> {
        let write = || {
            let mut file = File::create(self.path(path))?;
            file.write_all(content.as_ref())?;
            file.sync_all()
        };
        write().with_context(|| format!("write {path} on {}", self.name()))
    }

    /// Returns the host's pid of the systemd service whose process has this name.
    #[must_use]
    pub fn service_pid(&self, program: &str) -> Option<u32> {
        let init = self.init_pid().ok()?;
        let children = fs::read_to_string(format!("/proc/{init}/task/{init}/children")).ok()?;
        let read = |pid: &str, file| fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
        // These are separate services that run the agent's binary.
        let is_helper = |pid: &str| {
            ["network-driver", "probe-namespace"].iter().any(|one| read(pid, "cmdline").contains(one))
        };
        let matches = |pid: &&str| read(pid, "comm").trim_end() == program && !is_helper(pid);
        children.split_whitespace().find(matches)?.parse().ok()
    }

    // --- software

    /// Installs this build's binaries with the units and settings of the package. Nothing is started.
    pub async fn install_skein(&self) -> Result<()> {
        let filter = std::env::var("SKEIN_TEST_LOG").map(|filter| format!("SKEIN_LOG={filter}"));
        self.write("/etc/default/skein", filter.unwrap_or_default())?;
        self.run(&format!("address={}\n{INSTALL}", self.address())).await.map(drop)
    }

    /// Loads the images that `tests/setup.sh` has saved under this name: `sample` or `postgres`. Starts Docker.
    pub async fn load_images(&self, name: &str) -> Result<()> {
        self.run(&format!("docker load --quiet --input /opt/images/{name}.tar; sync -f /")).await.map(drop)
    }

    /// Creates the image `box:1`, which has BusyBox. Its ID differs from machine to machine.
    pub async fn import_busybox(&self) -> Result<()> {
        let busybox = tools::unpacked("usr/bin/busybox", "busybox")
            .or_else(|_| tools::unpacked("bin/busybox", "busybox"))?;
        self.run("mkdir -p box/bin box/tmp").await?;
        self.write("box/bin/busybox", fs::read(busybox)?)?;
        let install = "chmod +x box/bin/busybox && chroot box /bin/busybox --install -s /bin";
        self.run(&format!("{install} && tar -C box -c . | docker import - box:1")).await.map(drop)
    }

    /// Returns a client of the machine's Docker daemon.
    pub async fn docker(&self) -> Result<&MachineDocker> {
        self.0
            .docker
            .get_or_try_init(|| MachineDocker::connect(self.name(), self.path("/run/docker.sock")))
            .await
    }

    pub(super) fn log_of(&self, unit: &str) -> String {
        log::read(&self.0.switch.logs().join(format!("{}.{unit}", self.name())))
    }

    // --- the host's side

    async fn control(&self, action: &str) -> Result<()> {
        let mut command = Command::new(SCRIPT);
        let output = command.arg(action).arg(&self.0.switch.directory).arg(self.name()).output().await?;
        ensure!(
            output.status.success(),
            "{action} {}: {}",
            self.name(),
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(())
    }

    fn init_pid(&self) -> Result<u32> {
        let root = fs::read_link(self.file("files")).with_context(|| format!("{} is off", self.name()))?;
        let pid = root.parent().and_then(Path::file_name).and_then(|pid| pid.to_str()?.parse().ok());
        pid.with_context(|| format!("no pid in {}", root.display()))
    }

    fn has_halted(&self) -> bool {
        self.power().as_mut().is_none_or(|parent| !matches!(parent.try_wait(), Ok(None)))
    }

    fn power(&self) -> parking_lot::MutexGuard<'_, Option<Child>> {
        self.0.power.lock()
    }

    fn console(&self) -> String {
        log::read(&self.file("console"))
    }

    fn port(&self) -> String {
        format!("{}-{}", self.0.switch.bridge(), self.0.number)
    }

    fn file(&self, name: &str) -> PathBuf {
        self.0.switch.directory.join(self.name()).join(name)
    }
}
