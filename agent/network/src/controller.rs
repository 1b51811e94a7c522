//! Applies the leader's updates to the view, the checkpoint and the kernel. All calls block.
//!
//! Invariant: a view is published only when its rules are in the kernel. If it gives a local address to a new instance,
//! it is saved first, and the previous owner's interface is deleted before the rules change. Other changes are written
//! to the journal first.

use std::{
    collections::BTreeSet,
    fs::File,
    io,
    net::{IpAddr, Ipv4Addr, UdpSocket},
    os::unix::{fs::OpenOptionsExt as _, net::UnixStream, process::CommandExt as _},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::Arc,
    time::{Duration, Instant},
};

use skein_common::{
    InstanceId, NodeId,
    network::Ipv4Network,
    routed::{NetworkChange, NetworkEntry, NetworkStatus, NetworkUpdate, NetworkView, TUNNEL_PORT},
};

use crate::{
    command::{self, failed_to},
    data_path::DataPath,
    driver,
    guests::endpoint,
    host_ports::is_port_taken,
    ipv6,
    journal::{Journal, ViewChanges},
    keys::TunnelKeys,
    plan::{LocalFacts, NodePlan, literal},
    routes,
    saved::{self, SavedNetwork},
    tunnel::Tunnel,
};

const LOCK: &str = "/run/skein-network.lock";
const ETHERNET_MTU: u16 = 1500;
/// Limits the writes for changes on other nodes. A large view waits this long for each `MEMBERS_PER_PAUSE`.
const SAVE_EVERY: Duration = Duration::from_secs(1);
const MEMBERS_PER_PAUSE: usize = 1_000;
/// After a power loss, the agent may apply a view of this age until a master responds.
const MAX_PAUSES: u32 = 5;
/// Shorter failures, such as during a firewall reload, are only retried.
const REPORT_AFTER: Duration = Duration::from_secs(3);

/// The agent's settings for routed networks.
#[derive(Debug, Clone)]
pub struct NetworkConfig {
    pub data_dir: PathBuf,
    /// The node's advertised address or host name.
    pub address: String,
    pub behind_nat: bool,
    /// The binary to start if the network driver is missing; `None` = a service manager does that.
    pub driver_program: Option<PathBuf>,
}

#[derive(Debug)]
pub struct NetworkController {
    config: NetworkConfig,
    pub node: NodeId,
    saved: SavedNetwork,
    /// The instance ranges that this node has last routed.
    claimed: Vec<Ipv4Network>,
    /// When the checkpoint must be written; `None` = it is current.
    save_at: Option<Instant>,
    is_save_failing: bool,
    /// `None` = this process has not written a checkpoint yet, or the journal could not be written.
    journal: Option<Journal>,
    pub(crate) facts: LocalFacts,
    /// The view or the facts have changed since the table was last updated.
    is_stale: bool,
    /// Local addresses that the leader has given to another instance since then.
    reassigned: BTreeSet<Ipv4Addr>,
    /// The lock keeps a second agent on this machine from using the same table and tunnel.
    running: Option<(DataPath, File)>,
    /// The network driver, if this process has started it.
    driver: Option<Child>,
    pub(crate) published: Arc<NetworkView>,
    mtu: u16,
    failing_since: Option<Instant>,
    /// An error can be known before the node learns that its cluster is routed, and is logged only then.
    logged_error: String,
    error: String,
}

impl NetworkController {
    /// Loads the checkpoint, without touching the kernel.
    ///
    /// # Errors
    /// The checkpoint exists but cannot be read.
    pub fn open(config: NetworkConfig, node: NodeId) -> io::Result<Self> {
        let (saved, save_at) = match SavedNetwork::load(&config.data_dir)? {
            Some(saved) => (saved, None),
            None => {
                let (keys, view) = (TunnelKeys::generate()?, NetworkView::default());
                (SavedNetwork { keys, view, hosts: [].into() }, Some(Instant::now()))
            }
        };
        let facts = LocalFacts { hosts: saved.hosts.clone(), ..LocalFacts::default() };
        Ok(Self {
            claimed: saved::load_claimed(&config.data_dir),
            config,
            node,
            save_at,
            is_save_failing: false,
            journal: None,
            is_stale: true,
            reassigned: BTreeSet::new(),
            running: None,
            driver: None,
            published: Arc::new(saved.view.clone()),
            mtu: route_mtu(NodePlan::new(&saved.view, node, &facts).as_ref()),
            failing_since: None,
            logged_error: String::new(),
            error: check_installation().err().map(|error| error.to_string()).unwrap_or_default(),
            facts,
            saved,
        })
    }

    pub(crate) fn status(&self) -> NetworkStatus {
        let (key, behind_nat) = (self.saved.keys.reported(), self.config.behind_nat);
        let ipv6 = ipv6::is_available() && self.running.as_ref().is_none_or(|(path, _)| !path.rejects_ipv6);
        NetworkStatus { key, port: TUNNEL_PORT, behind_nat, mtu: self.mtu, error: self.error.clone(), ipv6 }
    }

    pub(crate) fn tunnel_implementation(&self) -> Option<&'static str> {
        Some(self.running.as_ref()?.0.tunnel.as_ref()?.implementation)
    }

    pub(crate) fn client_address_error(&self) -> Option<String> {
        self.running.as_ref()?.0.client_address_error.clone()
    }

    pub(crate) const fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Whether the next step has nothing to maintain or save.
    pub(crate) const fn is_idle(&self) -> bool {
        self.saved.view.settings.is_none() && self.running.is_none() && self.save_at.is_none()
    }

    pub(crate) fn draining(&self) -> BTreeSet<InstanceId> {
        self.running.as_ref().map(|(path, _)| path.draining.clone()).unwrap_or_default()
    }

    pub(crate) fn step(&mut self, updates: Vec<NetworkUpdate>, facts: LocalFacts) {
        let mut view = std::mem::take(&mut self.saved.view);
        let (mut has_changed, mut changes) = (false, ViewChanges::default());
        for update in updates {
            view.apply_with(update, |change| {
                has_changed = true;
                self.note_change(&change);
                if self.journal.is_some() {
                    changes.add(change);
                }
            });
        }
        self.saved.view = view;
        if has_changed {
            self.is_stale = true;
            self.save_at.get_or_insert_with(|| Instant::now() + save_delay(self.saved.view.members.len()));
            self.journal = self.journal.take().and_then(|journal| journal.append(&changes).ok());
            // They can be as large as the view, and the new plan can reuse their memory.
            drop(changes);
            if self.journal.is_none() && !self.is_save_failing {
                self.save();
            }
        }
        self.set_facts(facts);
        let result = self.converge();
        // Without a data path no routed container starts, but the rest of the agent still needs the view.
        if self.is_stale && !self.is_running() && *self.published != self.saved.view {
            self.published = Arc::new(self.saved.view.clone());
        }
        if self.save_at.is_some_and(|at| at <= Instant::now()) {
            self.save();
        }
        self.note_result(result.and_then(|()| self.check_reachability()));
    }

    fn note_change(&mut self, change: &NetworkChange) {
        if let Some(NetworkEntry::Member(member)) = &change.after
            && member.node == self.node
            && !matches!(&change.before, Some(NetworkEntry::Member(old)) if old.instance == member.instance)
        {
            self.reassigned.insert(member.address);
        }
    }

    fn set_facts(&mut self, mut facts: LocalFacts) {
        facts.host_ports.retain(|key @ (protocol, port), to| {
            // A container that has outlived the previous agent keeps its ports.
            self.facts.host_ports.contains_key(key)
                || (!self.is_running() && driver::has_interface(*to.ip()).unwrap_or_default())
                || !is_port_taken(&self.config.address, *protocol, *port)
        });
        if facts.hosts != self.saved.hosts {
            self.saved.hosts.clone_from(&facts.hosts);
            self.save_at = Some(Instant::now());
        }
        self.is_stale |= facts != self.facts;
        self.facts = facts;
    }

    /// The driver outlives the agent, because Docker needs it for as long as containers run.
    fn start_missing_driver(&mut self) -> io::Result<()> {
        let is_needed = self.saved.view.settings.is_some() && rustix::process::geteuid().is_root();
        let Some(program) = self.config.driver_program.as_ref().filter(|_| is_needed) else { return Ok(()) };
        let is_running = self.driver.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)));
        if !is_running && UnixStream::connect(driver::SOCKET).is_err() {
            let mut command = Command::new(program);
            command.arg("network-driver").stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
            self.driver =
                Some(command.process_group(0).spawn().map_err(failed_to("start the network driver"))?);
        }
        Ok(())
    }

    fn converge(&mut self) -> io::Result<()> {
        let started = self.start_missing_driver();
        let own = self.saved.view.peers.get(&self.node);
        if own.map_or(Ok(false), |own| self.saved.keys.follow(own))? {
            self.save_at = Some(Instant::now());
        }
        let updated = if self.is_stale { self.update_table() } else { Ok(()) };
        let maintained =
            self.running.as_mut().map_or(Ok(()), |(path, _)| path.maintain(&self.saved.keys.current));
        started.and(updated).and(maintained).and_then(|()| check_installation())
    }

    fn update_table(&mut self) -> io::Result<()> {
        let plan = NodePlan::new(&self.saved.view, self.node, &self.facts);
        let addresses = |plan: &NodePlan| (plan.address, plan.settings.gateway);
        if let Some((path, _)) = &self.running
            && plan.as_ref().map(addresses) != Some(addresses(&path.plan))
        {
            DataPath::remove(&path.plan).map_err(failed_to("remove the routed network"))?;
            self.running = None;
            tracing::info!("routed network removed");
        }
        if let Some(plan) = plan {
            if !self.reassigned.is_empty() || self.running.is_none() {
                self.save();
            }
            if self.running.as_ref().is_none_or(|(path, _)| path.plan.peers != plan.peers) {
                self.mtu = route_mtu(Some(&plan));
            }
            let evict = || {
                endpoint::evict_stale(&self.saved.view, &plan.guests)?;
                let mut members = self.reassigned.iter().filter_map(|address| plan.local.get(address));
                members.try_for_each(driver::evict_other_owner)
            };
            if let Some((path, _)) = &mut self.running {
                evict()?;
                path.update(plan)?;
            } else {
                check_installation()?;
                let (lock, address) = (lock()?, plan.address);
                evict()?;
                self.running = Some((DataPath::resume(plan, &self.claimed)?, lock));
                tracing::info!(%address, "routed network started");
            }
        }
        let ranges = self.running.as_ref().map(|(path, _)| &path.plan.settings.instance_addresses);
        if let Some(ranges) = ranges.filter(|ranges| **ranges != self.claimed)
            && saved::save_claimed(&self.config.data_dir, ranges).is_ok()
        {
            self.claimed.clone_from(ranges);
        }
        self.reassigned.clear();
        self.is_stale = false;
        self.published = Arc::new(self.saved.view.clone());
        Ok(())
    }

    /// Writes the checkpoint if it has changed. A full disk must not stop the network, so a failure is only retried.
    pub(crate) fn save(&mut self) {
        if self.save_at.is_none() {
            return;
        }
        let failure =
            self.saved.save(&self.config.data_dir).map(|journal| self.journal = Some(journal)).err();
        if let Some(error) = failure.as_ref().filter(|_| !self.is_save_failing) {
            tracing::warn!(%error, "failed to write the network checkpoint; retrying");
        }
        self.is_save_failing = failure.is_some();
        self.save_at = failure.map(|_| Instant::now() + SAVE_EVERY);
    }

    fn check_reachability(&self) -> io::Result<()> {
        let is_plain = self.saved.view.settings.as_ref().is_some_and(|settings| !settings.encrypted);
        if is_plain
            && (self.config.behind_nat || literal(&self.config.address).is_some_and(|own| own.is_ipv6()))
        {
            return Err(io::Error::other(
                "a node behind NAT or with an IPv6 address needs networking.encryption=on",
            ));
        }
        Ok(())
    }

    fn note_result(&mut self, result: io::Result<()>) {
        let Err(error) = result else {
            self.failing_since = None;
            self.logged_error.clear();
            return self.error.clear();
        };
        let is_lasting = self.failing_since.get_or_insert_with(Instant::now).elapsed() >= REPORT_AFTER;
        if is_lasting || !self.is_running() {
            self.error = error.to_string();
            if self.saved.view.settings.is_some() && self.logged_error != self.error {
                self.logged_error.clone_from(&self.error);
                tracing::warn!(%error, "the routed network is not working on this node; retrying");
            }
        }
    }
}

/// Keeps the rate of writes constant as the view grows.
fn save_delay(members: usize) -> Duration {
    SAVE_EVERY * u32::try_from(members / MEMBERS_PER_PAUSE).unwrap_or(u32::MAX).clamp(1, MAX_PAUSES)
}

fn check_installation() -> io::Result<()> {
    let problem = if !rustix::process::geteuid().is_root() {
        "routed networks need an agent that runs as root"
    } else if !command::is_installed("nft") {
        "nft is missing; install the package nftables"
    } else if UnixStream::connect(driver::SOCKET).is_err() {
        "the network driver is not available; run systemctl restart skein-network.socket, or without the \
         package, start skein-agent network-driver"
    } else {
        return Ok(());
    };
    Err(io::Error::other(problem))
}

fn lock() -> io::Result<File> {
    let file = File::options().append(true).create(true).mode(0o600).open(LOCK)?;
    let taken = "another agent on this machine uses a routed network; run one agent per machine";
    file.try_lock().map_err(|_| io::Error::other(taken))?;
    Ok(file)
}

/// The lowest MTU of the routes to the peers and to the default gateway. No packet is sent.
fn route_mtu(plan: Option<&NodePlan>) -> u16 {
    let mtu = |to: IpAddr| {
        let socket = UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
        socket.connect((to, TUNNEL_PORT)).ok()?;
        let read = if to.is_ipv4() { rustix::net::sockopt::ip_mtu } else { rustix::net::sockopt::ipv6_mtu };
        u16::try_from(read(socket).ok()?).ok()
    };
    let peers =
        plan.into_iter().flat_map(|plan| plan.peers.values()).filter_map(|peer| Some(peer.endpoint?.ip()));
    let targets = peers.chain(routes::default_gateway().map(IpAddr::V4)).filter(|to| !to.is_loopback());
    targets.filter_map(mtu).min().unwrap_or(ETHERNET_MTU)
}

/// Removes the routed network of the stopped agent with this data directory. Returns whether it had one.
/// `stop_containers` is called first, while the network still works.
///
/// # Errors
/// The checkpoint cannot be read, or the kernel rejects a change.
pub fn uninstall(data_dir: &Path, node: NodeId, stop_containers: impl FnOnce()) -> io::Result<bool> {
    let Some((plan, _lock)) = installed_plan(data_dir, node)? else { return Ok(false) };
    stop_containers();
    DataPath::remove(&plan).map(|()| true)
}

/// Removes only the tunnel of the stopped agent with this data directory.
///
/// # Errors
/// The checkpoint cannot be read, or the kernel rejects the change.
pub fn disconnect(data_dir: &Path, node: NodeId) -> io::Result<()> {
    installed_plan(data_dir, node)?.map_or(Ok(()), |_locked| Tunnel::remove())
}

fn installed_plan(data_dir: &Path, node: NodeId) -> io::Result<Option<(NodePlan, File)>> {
    let saved = SavedNetwork::load(data_dir)?;
    let plan = saved.and_then(|saved| NodePlan::new(&saved.view, node, &LocalFacts::default()));
    // Without the lock, the kernel's state belongs to another agent, or this user cannot have created it.
    Ok(plan.and_then(|plan| Some((plan, lock().ok()?))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_larger_view_is_saved_less_often() {
        assert_eq!([0, 1_999, 3_000, 150_000].map(|members| save_delay(members).as_secs()), [1, 1, 3, 5]);
    }
}
