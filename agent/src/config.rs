//! Builds a validated configuration from flags, environment variables and a file, before anything is opened.
//!
//! Invariant: every setting has the same name in all three sources (`--data-dir`, `SKEIN_AGENT_DATA_DIR`,
//! `data-dir = ...`). Flags take precedence over the environment, and the environment over the file. All errors are
//! reported together, each with the allowed values.

mod amount;
mod generic;

use std::{
    collections::BTreeMap,
    ffi::OsString,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    num::NonZeroUsize,
    path::{Path, PathBuf},
};

use clap::{CommandFactory as _, Parser, Subcommand};
use serde::Deserialize;
use skein_agent_balancer::{AccessLogTarget, ProxyConfig};
use skein_agent_network::NetworkConfig;
use skein_common::{Resources, placement::constraint::POOL_LABEL, pool::PROVIDER_ID_LABEL};
use skein_os::{
    logs::LogFormat,
    settings::{self, ConfigError, check_name},
};

use self::amount::{CpuAmount, MemoryAmount};
use crate::{
    agent::AgentConfig,
    credentials::{JoinTarget, LocalMaster, knows_masters},
    machine::MachineConfig,
    network::{names::NamesConfig, port_filter::FirewallConfig},
    runtime::docker::{DockerCredentialStore, DockerRuntime, InvalidHost},
    usage,
};

const DEFAULT_DATA_DIR: &str = "/var/lib/skein/agent";
const DEFAULT_SECRETS_DIR: &str = "/run/skein/secrets";
const DEFAULT_DOCKER: &str = "unix:///var/run/docker.sock";
/// One thread handles tens of thousands of requests per second; the remaining cores are left for containers.
const DEFAULT_PROXY_THREADS_MAX: usize = 4;
const MAX_PROXY_THREADS: usize = 256;
/// A percentage; the same default as in Kubernetes.
const DEFAULT_IMAGE_DISK_LIMIT: u8 = 85;
/// An alias of `SKEIN_AGENT_JOIN`, for machines that pools create.
const POOL_JOIN: &str = "SKEIN_JOIN";
/// The helper binary for volume backups. The packages install it in the same directory as the agent.
const VOLUMES_PROGRAM: &str = "skein-volumes";
const RESERVED_LABELS: &str = "io.skein.";

/// The Skein agent runs containers on this node and reports their status to the masters.
///
/// It requires Docker and the address of at least one master; all other settings have defaults. Containers keep running
/// when the agent exits or the masters are unreachable, and a restarted agent finds them by their labels. Several
/// agents can share a Docker daemon if each has its own data directory.
#[derive(Debug, Parser)]
#[command(name = "skein-agent", version, about, long_about)]
pub struct CommandLine {
    #[command(subcommand)]
    command: AgentSubcommand,
}

#[derive(Debug, Subcommand)]
enum AgentSubcommand {
    /// Run the agent until it receives SIGTERM or SIGINT; containers keep running after it exits.
    #[command(after_help = "Example:\n  \
        skein-agent run --name n1 --masters 10.0.0.1:7070,10.0.0.2:7070,10.0.0.3:7070 \\\n    \
        --advertise-address 10.0.0.11 --label zone=a --reserve-memory 512MiB --reserve-cpu 0.5")]
    Run(Box<RunAgentArgs>),
    /// Clean up after a decommissioned agent: remove its addresses, routes, firewall rules and tunnel, and the secrets
    /// in memory. Containers in the routed network are stopped. Volumes and the data directory are kept.
    #[command(after_help = "Example:\n  skein-agent uninstall --data-dir /var/lib/skein/agent")]
    Uninstall {
        /// Data directory of the agent
        #[arg(long, env = "SKEIN_AGENT_DATA_DIR", value_name = "DIR", default_value = DEFAULT_DATA_DIR)]
        data_dir: PathBuf,
        /// Secrets directory that the agent was started with
        #[arg(long, env = "SKEIN_AGENT_SECRETS_DIR", value_name = "DIR", default_value = DEFAULT_SECRETS_DIR)]
        secrets_dir: PathBuf,
        /// Container engine endpoint that the agent was started with
        #[arg(long, env = "SKEIN_AGENT_DOCKER_HOST", value_name = "URL", default_value = DEFAULT_DOCKER)]
        docker_host: String,
    },
    /// Pass a network namespace to the agent (started by skein-probe.socket).
    #[command(hide = true)]
    ProbeNamespace,
    /// Serve as Docker's network driver, which routed networks need. Requires root; starts automatically when needed.
    #[command(after_help = "Example:\n  skein-agent network-driver")]
    NetworkDriver,
    /// Resume the containers that a killed agent had paused for a backup (run by skein-agent.service).
    #[command(hide = true)]
    Thaw(Box<RunAgentArgs>),
    /// Write the man pages to a directory (used for packaging).
    #[command(hide = true)]
    Manual {
        #[arg(value_name = "DIR")]
        folder: PathBuf,
    },
}

#[derive(Debug, clap::Args)]
struct RunAgentArgs {
    /// TOML configuration file; its keys have the same names as the flags.
    #[arg(long, env = "SKEIN_AGENT_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    settings: RawAgentSettings,
}

/// The agent's settings, read from flags, environment variables and the configuration file.
#[derive(Debug, Default, clap::Args, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
struct RawAgentSettings {
    /// Node name, unique in the cluster: 1 to 63 characters from a-z A-Z 0-9 _ . - [default: the hostname]
    #[arg(long, env = "SKEIN_AGENT_NAME")]
    name: Option<String>,
    /// Join token and master API addresses, as printed by skein cluster join-token node; `local` joins the master on
    /// this machine, and `unix:/PATH` the master with that socket. Ignored once the node has joined. Also read from
    /// `SKEIN_JOIN`.
    #[arg(long, env = "SKEIN_AGENT_JOIN", value_name = "TOKEN@HOST:PORT,...", hide_env_values = true)]
    join: Option<String>,
    /// API addresses of the masters. One reachable master is enough to discover the others. Not required if the node
    /// joins, or has joined, with a token.
    #[arg(long, env = "SKEIN_AGENT_MASTERS", value_name = "HOST:PORT,...")]
    masters: Option<String>,
    /// Directory for the node's identity and checkpoint; created if missing, and cannot be shared between agents
    /// [default: /var/lib/skein/agent]
    #[arg(long, env = "SKEIN_AGENT_DATA_DIR", value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Directory on tmpfs for container secrets and private keys; can be shared between agents [default:
    /// /run/skein/secrets]
    #[arg(long, env = "SKEIN_AGENT_SECRETS_DIR", value_name = "DIR")]
    secrets_dir: Option<PathBuf>,
    /// IP address or hostname, without a port, at which this node's ports are reachable. A hostname is resolved again
    /// every 30 seconds.
    #[arg(long, env = "SKEIN_AGENT_ADVERTISE_ADDRESS", value_name = "HOST")]
    advertise_address: Option<String>,
    /// Other nodes cannot connect to this one, so it opens the tunnel of a routed network itself [default: false]
    #[arg(long, env = "SKEIN_AGENT_BEHIND_NAT", value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    behind_nat: Option<bool>,
    /// Node label for placement constraints, such as zone=a; can be repeated.
    #[arg(long = "label", env = "SKEIN_AGENT_LABELS", value_name = "KEY=VALUE", value_delimiter = ',')]
    #[serde(rename = "labels")]
    label: Vec<String>,
    /// Node pool that this node belongs to; services select it with node.pool.
    #[arg(long, env = "SKEIN_AGENT_POOL", value_name = "NAME")]
    pool: Option<String>,
    /// ID of this machine at the pool's provider, if it differs from the node name, such as aws:///eu-1a/i-0123
    #[arg(long, env = "SKEIN_AGENT_PROVIDER_ID", value_name = "ID")]
    provider_id: Option<String>,
    /// Generic resource with its device count and optional model, such as gpu=2, gpu=4:A100 or licence=8; can be
    /// repeated.
    #[arg(
        long = "resource",
        env = "SKEIN_AGENT_RESOURCES",
        value_name = "NAME=COUNT[:MODEL]",
        value_delimiter = ','
    )]
    #[serde(rename = "resources")]
    resource: Vec<String>,
    /// Device file to mount into the instance that is allocated this device, such as gpu:0=/dev/dri/card0. Devices are
    /// numbered from 0. Can be repeated, including for the same device.
    #[arg(
        long = "device",
        env = "SKEIN_AGENT_DEVICES",
        value_name = "RESOURCE:NUMBER=PATH",
        value_delimiter = ','
    )]
    #[serde(rename = "devices")]
    device: Vec<String>,
    /// Container engine endpoint: unix:///path or tcp://host:port [default: unix:///var/run/docker.sock]
    #[arg(long, env = "SKEIN_AGENT_DOCKER_HOST", value_name = "URL")]
    docker_host: Option<String>,
    /// Memory to set aside for the system, which instances cannot reserve, such as 512MiB or 2GiB [default: 0]
    #[arg(long, env = "SKEIN_AGENT_RESERVE_MEMORY", value_name = "AMOUNT")]
    reserve_memory: Option<MemoryAmount>,
    /// CPU cores to set aside for the system, which instances cannot reserve, such as 0.5 or 2 [default: 0]
    #[arg(long, env = "SKEIN_AGENT_RESERVE_CPU", value_name = "CORES")]
    reserve_cpu: Option<CpuAmount>,
    /// Address on which to listen for published service ports; agents on the same machine need different addresses
    /// [default: ::, which is all IPv4 and IPv6 addresses]
    #[arg(long, env = "SKEIN_AGENT_INGRESS_ADDRESS", value_name = "ADDRESS")]
    ingress_address: Option<IpAddr>,
    /// Number of load balancer threads for published ports; 0 disables published ports and service names on this node
    /// [default: one per core, at most 4]
    #[arg(long, env = "SKEIN_AGENT_PROXY_THREADS", value_name = "COUNT")]
    proxy_threads: Option<usize>,
    /// IPv4 ranges that may reach the unpublished host ports of instances, besides the nodes, such as
    /// 10.0.5.0/24,10.0.9.7/32 [default: none]
    #[arg(long, env = "SKEIN_AGENT_TRUSTED_NETWORKS", value_name = "CIDR,...")]
    trusted_networks: Option<String>,
    /// Address of this node's DNS server for containers: an IPv4 address, bridge (the engine's bridge address) or off
    /// (disables service names and virtual IPs); agents on the same machine need different addresses [default: bridge]
    #[arg(long, env = "SKEIN_AGENT_DNS_ADDRESS", value_name = "ADDRESS")]
    dns_address: Option<String>,
    /// Whether this node tests its containers' network and its connections to other nodes [default: true]
    #[arg(long, env = "SKEIN_AGENT_PEER_PROBES", value_name = "BOOL")]
    peer_probes: Option<bool>,
    /// Address on which to serve /metrics for Prometheus, such as 127.0.0.1:7060 or 0.0.0.0:7060. The endpoint has no
    /// authentication and exposes service names and metrics [default: disabled]
    #[arg(long, env = "SKEIN_AGENT_METRICS_ADDRESS", value_name = "ADDRESS:PORT")]
    metrics_address: Option<SocketAddr>,
    /// Address on which to serve /ready for load balancers and keepalived, such as 0.0.0.0:7061 [default: disabled]
    #[arg(long, env = "SKEIN_AGENT_HEALTH_ADDRESS", value_name = "ADDRESS:PORT")]
    health_address: Option<SocketAddr>,
    /// Whether skein node reboot and the maintenance schedule may reboot this machine. They can only if the agent runs
    /// as skein-agent.service [default: true]
    #[arg(long, env = "SKEIN_AGENT_ALLOW_REBOOT", value_name = "BOOL")]
    allow_reboot: Option<bool>,
    /// Access log for services with `access_log: true`, one JSON line per request: a file, - (standard output) or off.
    /// The file is recreated if it is moved [default: -]
    #[arg(long, env = "SKEIN_AGENT_ACCESS_LOG", value_name = "FILE")]
    access_log: Option<String>,
    /// Usage of Docker's image disk above which unused images are removed, least recently used first: 1% to 99%, or
    /// off. Applies only to images that this agent pulled and that no container has used for an hour [default: 85%]
    #[arg(long, env = "SKEIN_AGENT_IMAGE_DISK_LIMIT", value_name = "PERCENT")]
    image_disk_limit: Option<String>,
    /// Log format [default: text]
    #[arg(long, env = "SKEIN_AGENT_LOG_FORMAT", value_enum)]
    log_format: Option<LogFormat>,
}

/// The validated configuration for `skein-agent run`.
#[derive(Debug)]
pub struct AgentRunConfig {
    pub agent: AgentConfig,
    pub runtime: DockerRuntime,
    pub log_format: LogFormat,
    /// The master on this machine, which the agent joins on first start.
    pub local: Option<LocalMaster>,
}

/// The command given on the command line.
#[derive(Debug)]
pub enum AgentCommand {
    Run(Box<AgentRunConfig>),
    ProbeNamespace,
    NetworkDriver,
    Thaw {
        data_dir: PathBuf,
    },
    /// Clean up after the decommissioned agent that used this data directory.
    Uninstall {
        data_dir: PathBuf,
        secrets_dir: PathBuf,
        docker_host: String,
    },
}

impl AgentCommand {
    /// Parses the arguments, the environment and the configuration file that they specify.
    ///
    /// # Errors
    /// Returns a single error that lists every invalid setting.
    pub fn parse<A: Into<OsString> + Clone>(
        arguments: impl IntoIterator<Item = A>,
    ) -> Result<Self, ConfigError> {
        match CommandLine::try_parse_from(arguments)?.command {
            AgentSubcommand::Run(run) => run.config().map(|config| Self::Run(Box::new(config))),
            AgentSubcommand::Uninstall { data_dir, secrets_dir, docker_host } => {
                Ok(Self::Uninstall { data_dir, secrets_dir, docker_host })
            }
            AgentSubcommand::ProbeNamespace => Ok(Self::ProbeNamespace),
            AgentSubcommand::NetworkDriver => Ok(Self::NetworkDriver),
            AgentSubcommand::Thaw(run) => {
                // The file may have become invalid since the agent started.
                let in_file = || settings::read::<RawAgentSettings>(run.config.clone()?).ok()?.data_dir;
                let data_dir = run.settings.data_dir.clone().or_else(in_file);
                Ok(Self::Thaw { data_dir: data_dir.unwrap_or_else(|| DEFAULT_DATA_DIR.into()) })
            }
            AgentSubcommand::Manual { folder } => Err(settings::write_manual(CommandLine::command(), folder)),
        }
    }
}

impl RunAgentArgs {
    fn config(mut self) -> Result<AgentRunConfig, ConfigError> {
        let join = self.settings.join.filter(|join| !join.is_empty());
        self.settings.join = join.or_else(|| std::env::var(POOL_JOIN).ok().filter(|join| !join.is_empty()));
        let settings = match self.config.clone() {
            Some(file) => self.settings.or(settings::read(file)?),
            None => self.settings,
        };
        settings.check().map_err(|error| error.with_file(self.config))
    }
}

impl RawAgentSettings {
    /// Returns these settings, with missing ones taken from `other`.
    fn or(self, other: Self) -> Self {
        Self {
            name: self.name.or(other.name),
            join: self.join.or(other.join),
            masters: self.masters.or(other.masters),
            data_dir: self.data_dir.or(other.data_dir),
            secrets_dir: self.secrets_dir.or(other.secrets_dir),
            advertise_address: self.advertise_address.or(other.advertise_address),
            behind_nat: self.behind_nat.or(other.behind_nat),
            label: if self.label.is_empty() { other.label } else { self.label },
            pool: self.pool.or(other.pool),
            provider_id: self.provider_id.or(other.provider_id),
            resource: if self.resource.is_empty() { other.resource } else { self.resource },
            device: if self.device.is_empty() { other.device } else { self.device },
            docker_host: self.docker_host.or(other.docker_host),
            reserve_memory: self.reserve_memory.or(other.reserve_memory),
            reserve_cpu: self.reserve_cpu.or(other.reserve_cpu),
            ingress_address: self.ingress_address.or(other.ingress_address),
            proxy_threads: self.proxy_threads.or(other.proxy_threads),
            trusted_networks: self.trusted_networks.or(other.trusted_networks),
            dns_address: self.dns_address.or(other.dns_address),
            peer_probes: self.peer_probes.or(other.peer_probes),
            metrics_address: self.metrics_address.or(other.metrics_address),
            health_address: self.health_address.or(other.health_address),
            allow_reboot: self.allow_reboot.or(other.allow_reboot),
            access_log: self.access_log.or(other.access_log),
            image_disk_limit: self.image_disk_limit.or(other.image_disk_limit),
            log_format: self.log_format.or(other.log_format),
        }
    }

    fn check(self) -> Result<AgentRunConfig, ConfigError> {
        let mut wrong = Vec::new();
        let name = self.name.clone().or_else(|| sysinfo::System::host_name().ok()).unwrap_or_default();
        check_name("name", &name, &mut wrong);
        let data_dir = self.data_dir.clone().unwrap_or_else(|| DEFAULT_DATA_DIR.into());
        let join = self.join.as_deref().unwrap_or_default();
        let local = LocalMaster::parse(join).filter(|_| !knows_masters(&data_dir));
        let join = check_join(join, &mut wrong);
        let masters = check_masters("masters", self.masters.as_deref().unwrap_or_default(), &mut wrong);
        let is_known = || self.join.is_some() || knows_masters(&data_dir);
        if masters.is_empty() && !is_known() {
            wrong.push(
                "masters: at least one master API address (HOST:PORT) is required unless you join with a token"
                    .to_owned(),
            );
        }
        let address = check_address(self.advertise_address.as_deref().unwrap_or_default(), &mut wrong);
        let mut labels = check_labels(&self.label, &mut wrong);
        for (key, label, value) in
            [("pool", POOL_LABEL, &self.pool), ("provider-id", PROVIDER_ID_LABEL, &self.provider_id)]
        {
            if let Some(value) = value {
                check_word(key, value, &mut wrong);
                labels.insert(label.to_owned(), value.clone());
            }
        }
        let generic = generic::check(&self.resource, &mut wrong);
        let devices = generic::check_devices(&self.device, &generic, &mut wrong);
        let (capacity, platform) = usage::capacity();
        let proxy = self.check_proxy(&mut wrong);
        let names = check_names(self.dns_address.as_deref(), &mut wrong);
        let firewall = self.check_firewall(proxy, names, &mut wrong);
        let reserved = self.check_reserved(capacity, &mut wrong);
        let image_disk_limit = check_disk_limit(self.image_disk_limit.as_deref(), &mut wrong);
        let host = self.docker_host.as_deref().unwrap_or(DEFAULT_DOCKER);
        let runtime = DockerRuntime::new(host)
            .map(|runtime| runtime.with_devices(devices).with_logins(DockerCredentialStore::of_this_user()))
            .map(|runtime| runtime.with_resolver_files_in(&data_dir.join("resolvers")))
            .map(|runtime| runtime.with_volume_ledger_in(&data_dir.join("anonymous-volumes")))
            .map(|runtime| runtime.with_run_ledger_in(&data_dir.join("container-runs")))
            .map(|runtime| runtime.with_advertised_address(&address))
            .map_err(|error: InvalidHost| wrong.push(format!("docker-host: {error}")));
        let (Ok(runtime), true) = (runtime, wrong.is_empty()) else {
            return Err(ConfigError::Invalid(wrong));
        };
        let machine = Some(self.machine());
        let agent = AgentConfig {
            network: Some(network_config(&data_dir, &address, self.behind_nat)),
            name,
            masters,
            join,
            data_dir: Some(data_dir),
            secrets_dir: self.secrets_dir.unwrap_or_else(|| DEFAULT_SECRETS_DIR.into()),
            address,
            labels,
            capacity,
            reserved,
            platform,
            generic,
            firewall,
            proxy,
            names,
            peer_probes: self.peer_probes.unwrap_or(true),
            metrics: self.metrics_address,
            machine,
            access_log: access_log(self.access_log.as_deref()),
            image_disk_limit,
            volumes_program: sibling_binary_path(VOLUMES_PROGRAM),
        };
        Ok(AgentRunConfig { agent, runtime, log_format: self.log_format.unwrap_or_default(), local })
    }

    fn machine(&self) -> MachineConfig {
        MachineConfig { health: self.health_address, allow_reboot: self.allow_reboot.unwrap_or(true) }
    }

    fn check_proxy(&self, wrong: &mut Vec<String>) -> Option<ProxyConfig> {
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let threads = self.proxy_threads.unwrap_or_else(|| cores.min(DEFAULT_PROXY_THREADS_MAX));
        if threads > MAX_PROXY_THREADS {
            wrong.push(format!("proxy-threads: {threads} exceeds the maximum of {MAX_PROXY_THREADS}"));
        }
        let ingress = self.ingress_address.unwrap_or(IpAddr::V6(Ipv6Addr::UNSPECIFIED));
        (threads > 0).then_some(ProxyConfig { ingress, threads })
    }

    /// Agents that share a machine would replace each other's tables. Only one can have the default addresses.
    fn check_firewall(
        &self,
        proxy: Option<ProxyConfig>,
        names: Option<NamesConfig>,
        wrong: &mut Vec<String>,
    ) -> Option<FirewallConfig> {
        let ranges = self.trusted_networks.iter().flat_map(|list| list.split(',')).map(str::trim);
        let trusted = ranges.filter(|range| !range.is_empty()).filter_map(|range| {
            range.parse().map_err(|error| wrong.push(format!("trusted-networks: {error}"))).ok()
        });
        let config = FirewallConfig { trusted: trusted.collect() };
        let is_only_agent = proxy.is_some_and(|proxy| proxy.ingress.is_unspecified())
            || names.is_some_and(|names| names.address.is_none());
        (is_only_agent || self.trusted_networks.is_some()).then_some(config)
    }

    fn check_reserved(&self, capacity: Resources, wrong: &mut Vec<String>) -> Resources {
        let reserved = Resources {
            cpu_millis: self.reserve_cpu.map_or(0, |cores| cores.0),
            memory_bytes: self.reserve_memory.map_or(0, |bytes| bytes.0),
        };
        if reserved.memory_bytes > capacity.memory_bytes {
            let (asked, there) = (MemoryAmount(reserved.memory_bytes), MemoryAmount(capacity.memory_bytes));
            wrong.push(format!("reserve-memory: {asked} exceeds the machine's {there}"));
        }
        if reserved.cpu_millis > capacity.cpu_millis {
            let (asked, there) = (CpuAmount(reserved.cpu_millis), CpuAmount(capacity.cpu_millis));
            wrong.push(format!("reserve-cpu: {asked} exceeds the machine's {there} cores"));
        }
        reserved
    }
}

fn check_names(text: Option<&str>, wrong: &mut Vec<String>) -> Option<NamesConfig> {
    match text.unwrap_or("bridge") {
        "off" => None,
        "bridge" => Some(NamesConfig { address: None }),
        text => match text.parse::<Ipv4Addr>() {
            Ok(address) if !address.is_loopback() && !address.is_unspecified() => {
                Some(NamesConfig { address: Some(address) })
            }
            _ => {
                wrong.push(format!(
                    "dns-address: {text:?} must be bridge, off, or an IPv4 address that containers can reach"
                ));
                None
            }
        },
    }
}

fn check_disk_limit(text: Option<&str>, wrong: &mut Vec<String>) -> Option<u8> {
    let Some(text) = text else { return Some(DEFAULT_IMAGE_DISK_LIMIT) };
    let percent = text.strip_suffix('%').unwrap_or(text).trim().parse().ok();
    let percent = percent.filter(|percent| (1..=99).contains(percent));
    if percent.is_none() && text != "off" {
        wrong.push(format!("image-disk-limit: {text:?} must be off or between 1% and 99%"));
    }
    percent
}

fn check_word(key: &str, text: &str, wrong: &mut Vec<String>) {
    if text.is_empty() || text.len() > 253 || text.chars().any(|c| c.is_whitespace() || c.is_control()) {
        wrong.push(format!("{key}: {text:?} must be 1 to 253 characters without whitespace"));
    }
}

fn check_join(text: &str, wrong: &mut Vec<String>) -> Option<JoinTarget> {
    if text.trim().is_empty() || LocalMaster::parse(text).is_some() {
        return None;
    }
    let target = text.parse::<JoinTarget>().map_err(|error| wrong.push(format!("join: {error}"))).ok()?;
    check_masters("join", &target.masters.join(","), wrong);
    Some(target)
}

fn check_masters(key: &str, text: &str, wrong: &mut Vec<String>) -> Vec<String> {
    let masters: Vec<String> =
        text.split(',').map(str::trim).filter(|master| !master.is_empty()).map(ToOwned::to_owned).collect();
    for master in masters.iter().filter(|master| !is_host_port(master)) {
        wrong.push(format!("{key}: {master:?} must be HOST:PORT, e.g. 10.0.0.1:7070"));
    }
    masters
}

fn is_host_port(text: &str) -> bool {
    text.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty() && is_host(host) && port.parse::<u16>().is_ok_and(|port| port != 0)
    })
}

fn is_host(text: &str) -> bool {
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    let is_name = text.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c));
    bare.parse::<IpAddr>().is_ok() || (is_name && !text.is_empty())
}

fn check_address(text: &str, wrong: &mut Vec<String>) -> String {
    if text.is_empty() {
        wrong.push(
            "advertise-address: an address that other nodes can use to reach this node is required"
                .to_owned(),
        );
    } else if !is_host(text) {
        wrong.push(format!(
            "advertise-address: {text:?} is neither an IP address nor a host name (no port), e.g. 10.0.0.11"
        ));
    }
    text.to_owned()
}

fn network_config(data_dir: &Path, address: &str, behind_nat: Option<bool>) -> NetworkConfig {
    // The package's unit comes with `skein-network.socket`.
    let is_unit = skein_os::systemd::ServiceManager::of_process().is_some();
    NetworkConfig {
        data_dir: data_dir.to_owned(),
        address: address.to_owned(),
        behind_nat: behind_nat.unwrap_or_default(),
        driver_program: std::env::current_exe().ok().filter(|_| !is_unit),
    }
}

/// Returns the path of another binary from the same package.
fn sibling_binary_path(name: &str) -> PathBuf {
    std::env::current_exe().map_or_else(|_| name.into(), |program| program.with_file_name(name))
}

fn access_log(given: Option<&str>) -> Option<AccessLogTarget> {
    match given.unwrap_or("-").trim() {
        "off" => None,
        "-" | "" => Some(AccessLogTarget::Stdout),
        path => Some(AccessLogTarget::File(path.into())),
    }
}

fn check_labels(labels: &[String], wrong: &mut Vec<String>) -> BTreeMap<String, String> {
    let mut checked = BTreeMap::new();
    for label in labels.iter().map(|label| label.trim()).filter(|label| !label.is_empty()) {
        match label.split_once('=') {
            Some((key, _)) if key.starts_with(RESERVED_LABELS) => {
                wrong.push(format!("label: {label:?}: keys that begin with {RESERVED_LABELS} are reserved"));
            }
            Some((key, value)) if !key.is_empty() => {
                if checked.insert(key.to_owned(), value.to_owned()).is_some() {
                    wrong.push(format!("label: {key} is specified twice"));
                }
            }
            _ => wrong.push(format!("label: {label:?} must be KEY=VALUE, e.g. zone=a")),
        }
    }
    checked
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const FINE: &[&str] = &["--name", "n1", "--masters", "m1:7070", "--advertise-address", "10.0.0.1"];

    fn parse(arguments: &[&str]) -> Result<AgentRunConfig, ConfigError> {
        match AgentCommand::parse(["skein-agent", "run"].iter().chain(arguments))? {
            AgentCommand::Run(config) => Ok(*config),
            asked => panic!("{asked:?}"),
        }
    }

    #[test]
    fn optional_settings_have_defaults() {
        let agent = parse(&FINE[2..]).unwrap().agent;
        assert_eq!(agent.data_dir, Some(DEFAULT_DATA_DIR.into()));
        assert_eq!(agent.reserved, Resources::ZERO);
        assert_eq!(agent.image_disk_limit, Some(85));
        assert!(agent.capacity.memory_bytes > 0 && agent.capacity.cpu_millis > 0);
    }

    #[test]
    fn optional_flags_are_parsed() {
        let more = [
            "--label",
            "zone=a",
            "--label",
            "disk=ssd",
            "--reserve-memory",
            "16MiB",
            "--reserve-cpu",
            "0.25",
            "--image-disk-limit",
            "70%",
        ];
        let agent = parse(&[FINE, &more].concat()).unwrap().agent;
        assert_eq!(
            agent.labels,
            BTreeMap::from([("zone".into(), "a".into()), ("disk".into(), "ssd".into())])
        );
        assert_eq!(agent.reserved, Resources { cpu_millis: 250, memory_bytes: 16 << 20 });
        assert_eq!(agent.image_disk_limit, Some(70));
    }

    #[test]
    fn invalid_settings_report_the_key_and_allowed_values() {
        for (arguments, key, allowed) in [
            (&["--masters", "m1"][..], "masters", "HOST:PORT"),
            (&["--masters", ""], "masters", "required"),
            (&["--join", "skj_abc@m1:7070"], "join", "complete token"),
            (&["--join", "skj_abc"], "join", "join-token node"),
            (&["--name", "n 1"], "name", "a-z"),
            (&["--advertise-address", "10.0.0.1:80"], "advertise-address", "no port"),
            (&["--advertise-address", ""], "advertise-address", "required"),
            (&["--label", "zone"], "label", "KEY=VALUE"),
            (&["--label", "io.skein.node=x"], "label", "reserved"),
            (&["--label", "a=1", "--label", "a=2"], "label", "twice"),
            (&["--docker-host", "ssh://x"], "docker-host", "unix://"),
            (&["--reserve-memory", "lots"], "--reserve-memory", "512M"),
            (&["--reserve-memory", "900000TiB"], "reserve-memory", "machine's"),
            (&["--reserve-cpu", "many"], "--reserve-cpu", "0.5"),
            (&["--reserve-cpu", "100000"], "reserve-cpu", "machine's"),
            (&["--log-format", "xml"], "--log-format", "json"),
            (&["--dns-address", "127.0.0.1"], "dns-address", "bridge"),
            (&["--dns-address", "::1"], "dns-address", "off"),
            (&["--image-disk-limit", "100%"], "image-disk-limit", "99%"),
            (&["--image-disk-limit", "full"], "image-disk-limit", "off"),
            (&["--colour"], "--colour", "Usage"),
        ] {
            let fine: Vec<_> =
                FINE.chunks(2).filter(|pair| pair[0] != arguments[0]).flatten().copied().collect();
            let error = parse(&[&fine, arguments].concat()).unwrap_err();
            let text = error.to_string();
            assert!(text.contains(key) && text.contains(allowed), "{arguments:?}: {text}");
        }
    }

    #[test]
    fn flags_override_the_file_and_unknown_keys_are_rejected() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("agent.toml");
        fs::write(&file, "name = 'n9'\nlabels = ['zone=b']\nreserve-cpu = '0.5'\n").unwrap();
        let flags = [FINE, &["--config", file.to_str().unwrap()]].concat();
        let agent = parse(&flags).unwrap().agent;
        assert_eq!(agent.name, "n1");
        assert_eq!(agent.labels, BTreeMap::from([("zone".into(), "b".into())]));
        assert_eq!(agent.reserved.cpu_millis, 500);
        fs::write(&file, "reserve-cpu = 0.8\nreserve-memory = 4096\n").unwrap();
        assert_eq!(parse(&flags).unwrap().agent.reserved, Resources { cpu_millis: 800, memory_bytes: 4096 });
        fs::write(&file, "nmae = 'n9'\n").unwrap();
        let error = parse(&flags).unwrap_err().to_string();
        assert!(error.contains("nmae") && error.contains("data-dir"), "{error}");
    }
}
