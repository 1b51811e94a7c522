//! `skein up` and `skein down`: run a master and an agent on this machine, without a package or a service manager.
//!
//! Invariant: `down` stops only processes that `up` started, so a PID is trusted only if its executable also matches.
//! Data and containers are kept, and the next `up` reuses them. See `packaging` for clusters that start at boot.

mod binaries;

use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    os::unix::{fs::DirBuilderExt as _, process::CommandExt as _},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use skein_common::cluster::NetworkMode;
use skein_output::check::CheckStatus;
use skein_proto::v1::Liveness;

use crate::{
    api::ApiClient,
    connection::ClientCredentials,
    failure::{Failure, Result},
    host::{checks, ranges::RangeArgs, unit::Installation},
    progress::poll::Poller,
    target::contexts::{self, ClusterContext},
    terminal::Terminal,
};

const MASTER: &str = "skein-master";
const AGENT: &str = "skein-agent";
/// Name of the context for the cluster of this machine.
const CONTEXT: &str = "local";
const PORT: u16 = 7070;
/// Exists as soon as the agent has joined a cluster.
const MEMBERSHIP: &str = "agent/membership";
/// Exists once this machine has been configured to join a cluster.
const JOINING: &str = "joining";
const READY_WITHIN: Duration = Duration::from_secs(60);
/// Allows time for a master to transfer leadership and for an agent to drain requests.
const ENDED_WITHIN: Duration = Duration::from_secs(20);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Start or join a cluster without the package; to deploy, use compose up
///
/// Checks the machine, runs a master and an agent in the background, and stores their data in ~/.local/state/skein.
/// Docker must be running, and you need permission to use it; root is not required. To start the cluster at boot,
/// install the package instead.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein up                                            start a single-machine cluster
  skein up --address 10.0.0.1                         allow other machines to join
  skein up --address 10.0.0.2 --join skj_...@10.0.0.1:7070   join a cluster (see skein cluster join-token node)")]
pub struct UpArgs {
    /// Join a cluster as a node, using the value printed by skein cluster join-token node
    #[arg(long, value_name = "TOKEN@HOST:PORT,...", hide_env_values = true)]
    pub join: Option<String>,
    /// Address at which other machines can reach this one [default: the last one used, or 127.0.0.1]
    #[arg(long)]
    pub address: Option<IpAddr>,
    /// API port; masters use the next port to communicate with each other [default: the last one used, or
    /// 7070]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..65535))]
    pub port: Option<u16>,
    /// Directory for data and logs [default: ~/.local/state/skein]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
}

/// Stop the processes started by skein up
///
/// Containers keep running, and the next skein up resumes managing them. To stop the containers, remove their services
/// first.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein down")]
pub struct DownArgs {
    /// Data directory that was passed to skein up
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
}

/// A daemon that `up` runs in the background.
struct Daemon<'a> {
    program: &'static str,
    folder: &'a Path,
}

impl Daemon<'_> {
    fn pid_file(&self) -> PathBuf {
        self.folder.join(format!("{}.pid", self.program))
    }

    fn log_file(&self) -> PathBuf {
        self.folder.join(format!("{}.log", self.program))
    }

    /// Returns the process if it is still running.
    fn running(&self) -> Option<Pid> {
        let pid: i32 = fs::read_to_string(self.pid_file()).ok()?.trim().parse().ok()?;
        // After a reboot, another process may have the same PID.
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let (program, state) = stat.split_once('(')?.1.rsplit_once(") ")?;
        // Z means zombie: the process has exited, and this command is its parent.
        let is_ours = self.program == program && !state.starts_with('Z');
        Pid::from_raw(pid).filter(|_| is_ours)
    }

    fn start(&self, arguments: &[String]) -> Result<()> {
        let path = binaries::find(self.program)?;
        let failed = |error: &io::Error| failed!("{}: {error}", path.display());
        let log = OpenOptions::new().create(true).append(true).open(self.log_file());
        let log = log.map_err(|error| failed(&error))?;
        let errors: File = log.try_clone().map_err(|error| failed(&error))?;
        // Use a separate process group, so that Ctrl-C in this terminal does not stop the daemon.
        let started = Command::new(&path)
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(log)
            .stderr(errors)
            .process_group(0)
            .spawn()
            .map_err(|error| failed(&error))?;
        fs::write(self.pid_file(), started.id().to_string()).map_err(|error| failed(&error))
    }

    /// Returns the last line of the daemon's log, which explains why it exited.
    fn last_log_line(&self) -> String {
        let log = fs::read_to_string(self.log_file()).unwrap_or_default();
        log.lines().last().unwrap_or("the process exited without logging a message").to_owned()
    }

    async fn stop(&self) -> Result<bool> {
        let Some(pid) = self.running() else { return Ok(false) };
        let failed = |reason: &str| failed!("{} did not stop: {reason}", self.program);
        kill_process(pid, Signal::TERM).map_err(|error| failed(&error.to_string()))?;
        let poller = Poller::start(LOOK_EVERY, ENDED_WITHIN);
        while self.running().is_some() {
            if !poller.again().await {
                return Err(failed(&format!("see {}", self.log_file().display())));
            }
        }
        let _is_gone = fs::remove_file(self.pid_file());
        Ok(true)
    }
}

fn folder(given: Option<&PathBuf>, environment: &BTreeMap<String, String>) -> Result<PathBuf> {
    let variable = |name: &str| environment.get(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let state = variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state")));
    let folder = given
        .cloned()
        .or_else(|| Some(state?.join("skein")))
        .ok_or_else(|| usage!("HOME is not set\nnext: skein up --data-dir DIR"))?;
    std::path::absolute(&folder).map_err(|error| in_folder(&folder, &error))
}

fn in_folder(folder: &Path, error: &io::Error) -> Failure {
    failed!("{}: {error}", folder.display())
}

/// Creates the data directory, readable only by this user, and locks it so that the daemons are not started twice.
fn lock(folder: &Path) -> Result<File> {
    let create = || {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        File::create(folder.join("lock"))
    };
    let lock = create().map_err(|error| in_folder(folder, &error))?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(_) => {
            Err(usage!("another skein up is already starting this cluster\nnext: wait for it to finish"))
        }
    }
}

/// Returns this machine's address from the arguments, or otherwise from the previous run. `is_fixed` means that other
/// machines already know the address.
fn own_address(args: &UpArgs, folder: &Path, is_fixed: bool) -> Result<SocketAddr> {
    let file = folder.join("address");
    let known: Option<SocketAddr> = fs::read_to_string(&file).ok().and_then(|text| text.parse().ok());
    let ip = args.address.or(known.map(|known| known.ip())).unwrap_or(Ipv4Addr::LOCALHOST.into());
    let port = args.port.or(known.map(|known| known.port())).unwrap_or(PORT);
    let address = SocketAddr::new(ip, port);
    if let Some(known) = known.filter(|known| is_fixed && *known != address) {
        return Err(usage!(
            "this machine is registered in its cluster as {known}, not as {address}\n\
             next: run skein up without --address and --port, or with another --data-dir"
        ));
    }
    fs::write(&file, address.to_string()).map_err(|error| in_folder(&file, &error))?;
    Ok(address)
}

/// This machine's role, according to its data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MachineRole {
    /// The machine has, or will have, its own cluster.
    Master,
    /// The machine is, or will be, a node of another cluster.
    Node,
}

fn role(joins: bool, folder: &Path) -> Result<MachineRole> {
    let has_master = folder.join("master").exists();
    let joining = folder.join(JOINING);
    match (joins, has_master) {
        (true, true) => Err(usage!(
            "this machine already has its own cluster, with data in {}\n\
             next: run skein down, then retry with another --data-dir",
            folder.display()
        )),
        (true, false) => Ok(MachineRole::Node),
        (false, false) if folder.join(MEMBERSHIP).exists() => Ok(MachineRole::Node),
        (false, false) if joining.exists() => Err(usage!(
            "this machine has not joined its cluster yet\n\
             next: retry skein up --join, or delete {} to create a cluster here",
            joining.display()
        )),
        (false, _) => Ok(MachineRole::Master),
    }
}

/// Prints this machine's problems. None is fatal, because Docker may start later, as during a boot.
async fn check_machine(
    terminal: &Terminal,
    environment: &BTreeMap<String, String>,
    folder: &Path,
) -> Result<()> {
    let mut host = Installation::unpackaged(environment)?;
    host.agent.settings.set("data-dir", folder.join("agent").display().to_string());
    let results = checks::unpackaged(&host).await.unwrap_or_else(|docker| vec![docker]);
    for result in results.into_iter().chain(checks::privileges()) {
        if result.status == CheckStatus::Warning {
            terminal.print_stderr(&result.to_string());
        }
    }
    Ok(())
}

/// Starts the cluster and waits until it can run services.
///
/// # Errors
/// When the master or the agent fails to start, or the node is not ready in time.
pub async fn up(terminal: &Terminal, environment: &BTreeMap<String, String>, args: &UpArgs) -> Result<()> {
    let folder = folder(args.data_dir.as_ref(), environment)?;
    let _lock = lock(&folder)?;
    let role = role(args.join.is_some(), &folder)?;
    Box::pin(check_machine(terminal, environment, &folder)).await?;
    binaries::build(terminal, environment).await?;
    let [master, agent] = [MASTER, AGENT].map(|program| Daemon { program, folder: &folder });
    let socket = folder.join("master.sock");
    let local = format!("unix:{}", socket.display());
    if args.join.is_some() {
        if agent.running().is_some() {
            return Err(usage!("an agent is already running on this machine\nnext: skein down"));
        }
        fs::write(folder.join(JOINING), "").map_err(|error| in_folder(&folder, &error))?;
    }
    let is_fixed = match role {
        // The agent connects to the local master at the address that it used to join.
        MachineRole::Master => master.running().is_some() || folder.join(MEMBERSHIP).exists(),
        // An agent reports its address to the masters on every start.
        MachineRole::Node => agent.running().is_some(),
    };
    let address = own_address(args, &folder, is_fixed)?;
    if !is_fixed {
        // A failed first attempt may have left an agent running with another address.
        agent.stop().await?;
    }
    if role == MachineRole::Master && master.running().is_none() {
        master.start(&master_arguments(address, &folder, &socket))?;
    }
    let api = ApiClient::silent(vec![local.clone()], ClientCredentials::default(), READY_WITHIN);
    if role == MachineRole::Master && checks::is_root() && !folder.join(MEMBERSHIP).exists() {
        Box::pin(settle_ranges(&api, &master, terminal)).await?;
    }
    if agent.running().is_none() {
        let join = args.join.as_ref().unwrap_or(&local);
        agent.start(&agent_arguments(address.ip(), &folder, join))?;
    }
    if role == MachineRole::Node {
        return Ok(terminal.print_line("this machine has joined the cluster as a node: see skein node ls")?);
    }
    let is_ready = async || {
        api.nodes().await.is_ok_and(|nodes| nodes.iter().any(|node| node.liveness() == Liveness::Ready))
    };
    wait(&[&master, &agent], is_ready).await?;
    let path = contexts::path(environment);
    let mut contexts = contexts::load(&path)?;
    contexts.log_in(Some(CONTEXT), ClusterContext { masters: vec![local], ..ClusterContext::default() });
    contexts::save(&path, &contexts)?;
    terminal.print_line(&format!("a cluster is running on this machine; its API is at {address}"))?;
    if checks::is_root() && api.network_mode().await.is_ok_and(|mode| mode == NetworkMode::HostPorts) {
        terminal.note("it uses host ports: list the ports on which services call each other under expose");
    }
    terminal.note(&format!("to call it: grpcurl -plaintext unix://{} list", socket.display()));
    terminal.note(
        "next: run skein compose up -d in your project, or skein stack deploy -c compose.yaml NAME; skein down \
         stops the cluster",
    );
    Ok(())
}

/// Gives a new cluster address ranges that this machine does not use, before its agent routes them.
async fn settle_ranges(api: &ApiClient, master: &Daemon<'_>, terminal: &Terminal) -> Result<()> {
    let ranges = RangeArgs::default().choose().map_err(|_| {
        usage!("found no free private address range\nnext: skein down, then install the package and choose ranges with skein init")
    })?;
    wait(&[master], async || api.status().await.is_ok_and(|status| !status.cluster_id.is_empty())).await?;
    ranges.apply(api, terminal).await
}

/// Waits until the daemons are ready. One that has exited is reported immediately.
async fn wait(daemons: &[&Daemon<'_>], is_ready: impl AsyncFn() -> bool) -> Result<()> {
    let poller = Poller::start(LOOK_EVERY, READY_WITHIN);
    loop {
        if let Some(ended) = daemons.iter().find(|daemon| daemon.running().is_none()) {
            return Err(failed!("{}: {}", ended.program, ended.last_log_line()));
        }
        if is_ready().await {
            return Ok(());
        }
        if !poller.again().await {
            let logs: Vec<_> = daemons.iter().map(|daemon| daemon.log_file().display().to_string()).collect();
            return Err(failed!("the node is not ready after {READY_WITHIN:?}: see {}", logs.join(", ")));
        }
    }
}

fn master_arguments(api: SocketAddr, folder: &Path, socket: &Path) -> Vec<String> {
    let cluster = SocketAddr::new(api.ip(), api.port().saturating_add(1));
    let mut words = vec!["run".to_owned(), "--new".to_owned()];
    for (flag, value) in [
        ("--name", "m1".to_owned()),
        ("--data-dir", folder.join("master").display().to_string()),
        ("--api-address", api.to_string()),
        ("--cluster-address", cluster.to_string()),
        ("--socket", socket.display().to_string()),
    ] {
        words.extend([flag.to_owned(), value]);
    }
    words
}

fn agent_arguments(address: IpAddr, folder: &Path, join: &str) -> Vec<String> {
    let mut words = vec!["run".to_owned()];
    // Secrets must be in memory, and only root can write to /run.
    let secrets = if checks::is_root() { "/run/skein".into() } else { user_tmpfs_dir() };
    for (flag, value) in [
        ("--join", join.to_owned()),
        ("--data-dir", folder.join("agent").display().to_string()),
        ("--secrets-dir", secrets.join("secrets").display().to_string()),
        ("--advertise-address", address.to_string()),
    ] {
        words.extend([flag.to_owned(), value]);
    }
    if address.is_loopback() {
        words.extend(["--ingress-address".to_owned(), address.to_string()]);
    }
    words
}

fn user_tmpfs_dir() -> PathBuf {
    PathBuf::from(format!("/dev/shm/skein-{}", rustix::process::geteuid().as_raw()))
}

/// Stops the agent, then the master.
///
/// # Errors
/// When one of them does not exit.
pub async fn down(
    terminal: &Terminal,
    environment: &BTreeMap<String, String>,
    args: &DownArgs,
) -> Result<()> {
    let folder = folder(args.data_dir.as_ref(), environment)?;
    let mut stopped = false;
    for program in [AGENT, MASTER] {
        stopped |= Daemon { program, folder: &folder }.stop().await?;
    }
    let said = if stopped {
        "Skein stopped; containers keep running"
    } else {
        "nothing started by skein up is running"
    };
    Ok(terminal.print_line(said)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(address: Option<&str>, port: Option<u16>) -> UpArgs {
        UpArgs { join: None, address: address.map(|text| text.parse().unwrap()), port, data_dir: None }
    }

    #[test]
    fn address_cannot_change_once_peers_know_it() {
        let folder = tempfile::tempdir().unwrap();
        let choose = |address, port, is_fixed| {
            own_address(&args(address, port), folder.path(), is_fixed).map(|address| address.to_string())
        };
        assert_eq!(choose(None, None, false).unwrap(), "127.0.0.1:7070");
        assert_eq!(choose(Some("10.0.0.1"), Some(7080), false).unwrap(), "10.0.0.1:7080");
        assert_eq!(choose(None, None, true).unwrap(), "10.0.0.1:7080");
        assert_eq!(choose(Some("10.0.0.1"), None, true).unwrap(), "10.0.0.1:7080");
        assert!(
            choose(Some("10.0.0.2"), None, true)
                .unwrap_err()
                .to_string()
                .contains("10.0.0.1:7080, not as 10.0.0.2:7080")
        );
    }

    #[test]
    fn role_is_derived_from_the_data_directory() {
        let folder = tempfile::tempdir().unwrap();
        let role = |joins| role(joins, folder.path()).ok();
        assert_eq!((role(false), role(true)), (Some(MachineRole::Master), Some(MachineRole::Node)));
        fs::write(folder.path().join(JOINING), "").unwrap();
        assert_eq!((role(false), role(true)), (None, Some(MachineRole::Node)));
        fs::create_dir(folder.path().join("agent")).unwrap();
        fs::write(folder.path().join(MEMBERSHIP), "").unwrap();
        assert_eq!((role(false), role(true)), (Some(MachineRole::Node), Some(MachineRole::Node)));
        fs::create_dir(folder.path().join("master")).unwrap();
        assert_eq!((role(false), role(true)), (Some(MachineRole::Master), None));
    }

    #[test]
    fn data_directory_lock_is_exclusive() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path().join("new");
        let first = lock(&folder).unwrap();
        assert!(lock(&folder).unwrap_err().to_string().contains("wait"));
        drop(first);
        assert!(lock(&folder).is_ok());
    }

    #[test]
    fn loopback_cluster_does_not_expose_ports() {
        let folder = Path::new("/data");
        let agent = |address: &str| agent_arguments(address.parse().unwrap(), folder, "unix:/s").join(" ");
        assert!(agent("127.0.0.1").contains("--ingress-address 127.0.0.1"));
        assert!(!agent("10.0.0.1").contains("--ingress-address"));
        let master = master_arguments("[::1]:7070".parse().unwrap(), folder, Path::new("/s")).join(" ");
        assert!(master.contains("--api-address [::1]:7070 --cluster-address [::1]:7071"), "{master}");
    }

    #[test]
    fn pid_of_another_process_is_ignored() {
        let folder = tempfile::tempdir().unwrap();
        let daemon = Daemon { program: MASTER, folder: folder.path() };
        assert!(daemon.running().is_none());
        fs::write(daemon.pid_file(), std::process::id().to_string()).unwrap();
        assert!(daemon.running().is_none(), "this test is no master");
    }

    #[test]
    fn default_data_directory_follows_xdg() {
        let environment = |pairs: &[(&str, &str)]| {
            pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
        };
        for (variables, expected) in [
            (&[("HOME", "/h")][..], Some("/h/.local/state/skein")),
            (&[("HOME", "/h"), ("XDG_STATE_HOME", "/state")], Some("/state/skein")),
            (&[], None),
        ] {
            assert_eq!(folder(None, &environment(variables)).ok(), expected.map(PathBuf::from));
        }
        assert_eq!(folder(Some(&"/x".into()), &BTreeMap::new()).ok(), Some("/x".into()));
    }
}
