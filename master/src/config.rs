//! Builds a validated configuration from flags, environment variables and a file, before any port is opened.
//!
//! Invariant: every setting has the same name in all three sources (`--api-address`, `SKEIN_MASTER_API_ADDRESS`,
//! `api-address = ...`). A flag takes precedence over the environment, and the environment over the file. All invalid
//! settings are reported together, each with the allowed values.

use std::{
    ffi::OsString,
    net::{Ipv6Addr, SocketAddr, ToSocketAddrs as _},
    path::PathBuf,
    str::FromStr,
    time::Duration,
};

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use serde::Deserialize;
use skein_master_consensus::raft::recover::RecoverCause;
use skein_master_consensus::store::RaftTiming;
use skein_os::{
    logs::LogFormat,
    settings::{self, ConfigError, check_name},
};
use skein_security::TokenText;

use crate::{
    backup::restore::RestoreOptions,
    backup::{BackupPlan, BackupTarget, DEFAULT_SCHEDULE, bucket::BucketSettings},
    security::{KEY_FILE, TLS_ONLY_FILE},
    server::{
        MasterConfig,
        joining::{KeySource, MasterJoinTarget},
    },
};

const DEFAULT_API: &str = "127.0.0.1:7070";
const DEFAULT_CLUSTER: &str = "127.0.0.1:7071";
/// Name of the systemd credential that unlocks a locked master.
const UNLOCK_KEY: &str = "unlock-key";
/// Allowed range of the autoscaler's period; its time windows are designed for it.
const AUTOSCALE: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(60));
/// Allowed range of the heartbeat interval: shorter intervals load the machine, longer ones delay elections.
const HEARTBEAT: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(10));

/// The Skein master stores the cluster state and schedules instances onto nodes.
#[derive(Debug, Parser)]
#[command(name = "skein-master", version, about)]
pub struct CommandLine {
    #[command(subcommand)]
    command: MasterSubcommand,
}

#[derive(Debug, Subcommand)]
enum MasterSubcommand {
    /// Run a master until it receives SIGTERM or SIGINT.
    Run(Box<MasterRunArgs>),
    /// Create a single-master cluster from this master's data after quorum is permanently lost.
    ///
    /// Stop the master first. Its old data is preserved next to the data directory. If the cluster had other masters,
    /// no containers are changed until skein recovery finish.
    Recover {
        /// Data directory of the surviving master.
        #[arg(long, env = "SKEIN_MASTER_DATA_DIR", value_name = "DIR")]
        data_dir: PathBuf,
        /// The data is older than what the nodes run, as after restoring a snapshot: change no containers until skein
        /// recovery finish.
        #[arg(long)]
        outdated: bool,
        /// Set cluster time back to this machine's clock.
        #[arg(long, conflicts_with = "outdated")]
        reset_time: bool,
    },
    /// Create a single-master cluster from a backup after all masters have lost their data.
    ///
    /// Any existing data is preserved next to the data directory.
    Restore(Box<RestoreOptions>),
    /// Generate a cluster key and write it to a file, for automated provisioning of masters.
    ///
    /// Pass the same file to every master with --cluster-key-file.
    NewKey { file: PathBuf },
    /// Print the password with which restic opens the volume backups that are stored in the cluster.
    VolumeBackupPassword {
        /// The file with the cluster key. It must not be locked.
        key_file: PathBuf,
        /// The directory of the repository to open [default: the one that receives new backups]
        repository: Option<PathBuf>,
    },
    /// Write the man pages to a directory (used for packaging).
    #[command(hide = true)]
    Manual {
        #[arg(value_name = "DIR")]
        folder: PathBuf,
    },
}

#[derive(Debug, clap::Args)]
struct MasterRunArgs {
    /// TOML configuration file; its keys have the same names as the flags.
    #[arg(long, env = "SKEIN_MASTER_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    settings: Settings,
}

/// The master's settings, read from flags, environment variables and the configuration file.
#[derive(Debug, Default, clap::Args, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
struct Settings {
    /// Name of this master, unique in the cluster: 1 to 63 characters from a-z A-Z 0-9 _ . -
    #[arg(long, env = "SKEIN_MASTER_NAME")]
    name: Option<String>,
    /// Directory for the Raft log, snapshots and this master's identity; created if missing.
    #[arg(long, env = "SKEIN_MASTER_DATA_DIR", value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Address on which the API listens [default: 127.0.0.1:7070]
    #[arg(long, env = "SKEIN_MASTER_API_ADDRESS", value_name = "HOST:PORT")]
    api_address: Option<String>,
    /// Address on which this master listens for the other masters [default: 127.0.0.1:7071]
    #[arg(long, env = "SKEIN_MASTER_CLUSTER_ADDRESS", value_name = "HOST:PORT")]
    cluster_address: Option<String>,
    /// Address on which to serve /metrics for Prometheus, such as 127.0.0.1:7072 [default: disabled]
    #[arg(long, env = "SKEIN_MASTER_METRICS_ADDRESS", value_name = "HOST:PORT")]
    metrics_address: Option<String>,
    /// API address to advertise to agents, clients and other masters; required if the API listens on all addresses
    /// [default: the listen address]
    #[arg(long, env = "SKEIN_MASTER_ADVERTISE_API_ADDRESS", value_name = "HOST:PORT")]
    advertise_api_address: Option<String>,
    /// Names and cluster addresses of all masters of a new cluster: m1=host:port,m2=host:port,... After the first
    /// start, the list only locates masters whose addresses have changed. Without this flag, --new or --join, a new
    /// master waits to be added to a cluster.
    #[arg(long, env = "SKEIN_MASTER_INITIAL_MASTERS", value_name = "NAME=HOST:PORT,...")]
    initial_masters: Option<String>,
    /// Election timeout; a follower starts an election after 1.7 to 2 times this duration without a message from the
    /// leader, or immediately if the leader has exited [default: five round trips between masters, from 600ms to 1200ms]
    #[arg(long, env = "SKEIN_MASTER_ELECTION_TIMEOUT", value_name = "DURATION")]
    election_timeout: Option<DurationSetting>,
    /// Interval between leader heartbeats [default: 150ms]
    #[arg(long, env = "SKEIN_MASTER_HEARTBEAT_INTERVAL", value_name = "DURATION")]
    heartbeat_interval: Option<DurationSetting>,
    /// How long a node can be unresponsive before it is marked as down and its instances are replaced. Setting this
    /// disables the faster detection of dead machines [default: 10s]
    #[arg(long, env = "SKEIN_MASTER_NODE_DOWN_AFTER", value_name = "DURATION")]
    node_down_after: Option<DurationSetting>,
    /// Interval at which the autoscaler evaluates all services, from 500ms to 1m [default: 5s]
    #[arg(long, env = "SKEIN_MASTER_AUTOSCALE_PERIOD", value_name = "DURATION")]
    autoscale_period: Option<DurationSetting>,
    /// Directory of provider executables that node pools, DNS challenges and the entry point can run; install the same executables on
    /// every master [default: disabled]
    #[arg(long, env = "SKEIN_MASTER_PROVIDER_DIR", value_name = "DIR")]
    provider_dir: Option<PathBuf>,
    /// Directory of executables that alert receivers can run; install the same executables on every master [default:
    /// disabled]
    #[arg(long, env = "SKEIN_MASTER_ALERT_PROGRAMS", value_name = "DIR")]
    alert_programs: Option<PathBuf>,
    /// Directory from which alert receivers can read password files; operators can obtain every file in it
    /// [default: /etc/skein/credentials]
    #[arg(long, env = "SKEIN_MASTER_CREDENTIALS_DIR", value_name = "DIR")]
    credentials_dir: Option<PathBuf>,
    /// Directory or s3://BUCKET/PREFIX where the leader stores scheduled backups of the cluster state; use the same
    /// value on every master [default: disabled]
    #[arg(long, env = "SKEIN_MASTER_BACKUP_DIR", value_name = "DIR")]
    backup_dir: Option<PathBuf>,
    /// Without --backup-dir, keep scheduled backups in DATA_DIR/backups, even as a follower; skein init and skein join
    /// enable this
    #[arg(long, env = "SKEIN_MASTER_LOCAL_BACKUPS", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = clap::builder::BoolishValueParser::new(), value_name = "BOOL")]
    local_backups: Option<bool>,
    /// Backup schedule, as a cron expression in UTC [default: 0 3 * * *]
    #[arg(long, env = "SKEIN_MASTER_BACKUP_SCHEDULE", value_name = "CRON")]
    backup_schedule: Option<String>,
    /// S3 endpoint URL for --backup-dir s3://BUCKET/PREFIX [default: the AWS endpoint for the region]
    #[arg(long, env = "SKEIN_MASTER_BACKUP_ENDPOINT", value_name = "URL")]
    backup_endpoint: Option<String>,
    /// Region of the backup bucket [default: us-east-1]
    #[arg(long, env = "SKEIN_MASTER_BACKUP_REGION", value_name = "REGION")]
    backup_region: Option<String>,
    /// File that sets AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY for the backup bucket, one per line [default: read
    /// from the environment]
    #[arg(long, env = "SKEIN_MASTER_BACKUP_CREDENTIALS_FILE", value_name = "FILE")]
    backup_credentials_file: Option<PathBuf>,
    /// How long all masters must run a new version before its features are enabled. Until then, you can downgrade to
    /// the previous version [default: 10m]
    #[arg(long, env = "SKEIN_MASTER_UPGRADE_DELAY", value_name = "DURATION")]
    upgrade_delay: Option<DurationSetting>,
    /// Log format [default: text]
    #[arg(long, env = "SKEIN_MASTER_LOG_FORMAT", value_enum)]
    log_format: Option<LogFormat>,
    /// Bootstrap a new secured cluster with this master. To add more masters, use skein cluster join-token master
    #[arg(long, env = "SKEIN_MASTER_NEW", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = clap::builder::BoolishValueParser::new(), value_name = "BOOL")]
    new: Option<bool>,
    /// How the instances of a new cluster are connected. To change an existing cluster, use skein network switch
    /// [default: routed if root starts a secured cluster, otherwise host-ports]
    #[arg(long, env = "SKEIN_MASTER_NETWORK_MODE", value_enum, value_name = "MODE")]
    network_mode: Option<InitialNetworkMode>,
    /// Join an existing cluster, using the value printed by skein cluster join-token master
    #[arg(long, env = "SKEIN_MASTER_JOIN", value_name = "TOKEN@HOST:PORT,...")]
    join: Option<String>,
    /// Cluster key file, identical on every master and readable only by the master's user [default: cluster.key in the
    /// data directory, or the systemd credential cluster.key]
    #[arg(long, env = "SKEIN_MASTER_CLUSTER_KEY_FILE", value_name = "FILE")]
    cluster_key_file: Option<PathBuf>,
    /// Address of this machine; the master listens on port 7070 for the API and on port 7071 for other masters,
    /// unless --api-address or --cluster-address is set
    #[arg(long, env = "SKEIN_MASTER_ADDRESS", value_name = "ADDRESS")]
    address: Option<String>,
    /// Additional hostnames and IP addresses to include in the API's TLS certificate
    #[arg(long, env = "SKEIN_MASTER_API_NAMES", value_name = "NAME,...")]
    api_names: Option<String>,
    /// Local socket that root can use without logging in [default: /run/skein/NAME.sock in a secured cluster]
    #[arg(long, env = "SKEIN_MASTER_SOCKET", value_name = "FILE")]
    socket: Option<PathBuf>,
    /// Allow non-loopback addresses even though traffic is not encrypted.
    #[arg(long, env = "SKEIN_MASTER_INSECURE", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = clap::builder::BoolishValueParser::new(), value_name = "BOOL")]
    insecure: Option<bool>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum InitialNetworkMode {
    HostPorts,
    Routed,
}

/// How this master participates in a secured cluster.
struct JoinSettings {
    key: KeySource,
    join: Option<MasterJoinTarget>,
}

/// A human-readable duration: `150ms`, `10s`, `2m`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct DurationSetting(Duration);

impl FromStr for DurationSetting {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        humantime::parse_duration(text)
            .map(Self)
            .map_err(|error| format!("{error}; expected a duration such as 150ms, 10s or 2m"))
    }
}

impl<'de> Deserialize<'de> for DurationSetting {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

/// The validated configuration for `skein-master run`.
#[derive(Debug)]
pub struct MasterRunConfig {
    pub master: MasterConfig,
    pub log_format: LogFormat,
}

/// The command given on the command line.
#[derive(Debug)]
pub enum MasterInvocation {
    Run(Box<MasterRunConfig>),
    Recover { data_dir: PathBuf, cause: RecoverCause },
    Restore(Box<RestoreOptions>),
    NewKey { file: PathBuf },
    VolumeBackupPassword { key_file: PathBuf, repository: Option<PathBuf> },
}

impl MasterInvocation {
    /// Parses the arguments, the environment and the configuration file that they specify.
    ///
    /// # Errors
    /// Returns a single error that lists every invalid setting.
    pub fn parse<A: Into<OsString> + Clone>(
        arguments: impl IntoIterator<Item = A>,
    ) -> Result<Self, ConfigError> {
        let matches = CommandLine::command().try_get_matches_from(arguments)?;
        let run = match CommandLine::from_arg_matches(&matches)?.command {
            MasterSubcommand::Run(run) => run,
            MasterSubcommand::Recover { data_dir, outdated, reset_time } => {
                let cause = match (outdated, reset_time) {
                    (true, _) => RecoverCause::OutdatedState,
                    (_, true) => RecoverCause::WrongTime,
                    _ => RecoverCause::LostQuorum,
                };
                return Ok(Self::Recover { data_dir, cause });
            }
            MasterSubcommand::Restore(options) => return Ok(Self::Restore(options)),
            MasterSubcommand::NewKey { file } => return Ok(Self::NewKey { file }),
            MasterSubcommand::VolumeBackupPassword { key_file, repository } => {
                return Ok(Self::VolumeBackupPassword { key_file, repository });
            }
            MasterSubcommand::Manual { folder } => {
                return Err(settings::write_manual(CommandLine::command(), folder));
            }
        };
        let MasterRunArgs { config: file, mut settings } = *run;
        if let Some((file, given)) = file.clone().zip(matches.subcommand_matches("run")) {
            settings = settings::read(file)?;
            settings.update_from_arg_matches(given)?;
        }
        settings.check().map(|config| Self::Run(Box::new(config))).map_err(|error| error.with_file(file))
    }
}

impl Settings {
    fn check(self) -> Result<MasterRunConfig, ConfigError> {
        let mut wrong = Vec::new();
        let name = self.name.clone().unwrap_or_default();
        check_name("name", &name, &mut wrong);
        if self.data_dir.is_none() {
            wrong.push("data-dir: a directory is required".to_owned());
        }
        let joining = self.check_joining(&mut wrong);
        let insecure = self.insecure.unwrap_or(false) || self.is_secured(&joining);
        let api = self.listen_address(self.api_address.as_ref(), DEFAULT_API);
        let api = check_listen("api-address", &api, insecure, &mut wrong);
        let cluster = self.listen_address(self.cluster_address.as_ref(), DEFAULT_CLUSTER);
        let cluster = check_listen("cluster-address", &cluster, insecure, &mut wrong);
        self.check_advertised(api, &mut wrong);
        let metrics = self.metrics_address.as_deref();
        let metrics = metrics.and_then(|at| check_listen("metrics-address", at, insecure, &mut wrong));
        let mut master = MasterConfig::new(&name, self.data_dir.clone().unwrap_or_default());
        master.initial_masters = self.check_initial(&name, &mut wrong);
        if joining.key.create && master.initial_masters.is_empty() {
            master.initial_masters = cluster.iter().map(|at| (name.clone(), at.to_string())).collect();
        }
        if self.is_secured(&joining) {
            let own = || PathBuf::from(format!("/run/skein/{name}.sock"));
            master.socket = Some(self.socket.clone().unwrap_or_else(own));
        }
        let names = self.api_names.iter().flat_map(|names| names.split(',')).map(str::trim);
        master.api_names = names.filter(|name| !name.is_empty()).map(str::to_owned).collect();
        master.forms_routed = self.forms_routed(&joining);
        (master.cluster_key, master.join) = (joining.key, joining.join);
        master.timing = self.check_timing(&mut wrong);
        master.backup = self.check_backup(&mut wrong);
        master.liveness.down_after = self.check_down_after(master.liveness.down_after, &mut wrong);
        master.liveness.uses_witnesses = self.node_down_after.is_none();
        if let Some(DurationSetting(period)) = self.autoscale_period {
            if period < AUTOSCALE.0 || period > AUTOSCALE.1 {
                wrong.push(format!("autoscale-period: {period:?} is not between 500ms and 1m"));
            }
            master.autoscale_period = period;
        }
        master.upgrade_delay =
            self.upgrade_delay.map_or(master.upgrade_delay, |DurationSetting(delay)| delay);
        master.alert_programs = check_folder("alert-programs", self.alert_programs, &mut wrong);
        master.credentials_dir = check_folder("credentials-dir", self.credentials_dir, &mut wrong)
            .unwrap_or(master.credentials_dir);
        master.advertise_api_address = self.advertise_api_address;
        master.provider_dir = check_folder("provider-dir", self.provider_dir, &mut wrong);
        let (Some(api), Some(cluster), true) = (api, cluster, wrong.is_empty()) else {
            return Err(ConfigError::Invalid(wrong));
        };
        (master.api_address, master.cluster_address) = (api, cluster);
        master.metrics_address = metrics;
        Ok(MasterRunConfig { master, log_format: self.log_format.unwrap_or_default() })
    }

    /// Returns `given` if it is set, or else `default` with its host replaced by `--address`.
    fn listen_address(&self, given: Option<&String>, default: &str) -> String {
        let host = self.address.as_deref().map(|address| match address.parse::<Ipv6Addr>() {
            Ok(address) => format!("[{address}]"),
            Err(_) => address.to_owned(),
        });
        let port = default.rsplit_once(':').map_or(default, |(_, port)| port);
        given.cloned().or_else(|| Some(format!("{}:{port}", host?))).unwrap_or_else(|| default.to_owned())
    }

    fn check_joining(&self, wrong: &mut Vec<String>) -> JoinSettings {
        let credential = |name: &str| {
            let file = PathBuf::from(std::env::var_os("CREDENTIALS_DIRECTORY")?).join(name);
            Some(file).filter(|file| file.exists())
        };
        let file = self.cluster_key_file.clone().or_else(|| credential(KEY_FILE));
        let unlock = credential(UNLOCK_KEY).and_then(|file| {
            let unlock: Option<TokenText> =
                std::fs::read_to_string(file).ok().and_then(|text| text.parse().ok());
            if unlock.is_none() {
                wrong.push(format!(
                    "the systemd credential {UNLOCK_KEY} is not a valid unlock key (expected sku_...)"
                ));
            }
            unlock
        });
        let create = self.new.unwrap_or(false);
        let join = self.join.as_deref().and_then(|text| {
            let parsed = text.trim().split_once('@').and_then(|(token, addresses)| {
                let addresses: Vec<_> =
                    addresses.split(',').map(|address| address.trim().to_owned()).collect();
                let are_valid = addresses.iter().all(|address| is_host_port(address));
                Some(MasterJoinTarget { token: token.parse().ok()?, addresses }).filter(|_| are_valid)
            });
            if parsed.is_none() {
                wrong.push(
                    "join: expected the full skj_...@HOST:PORT value printed by skein cluster join-token \
                     master"
                        .to_owned(),
                );
            }
            parsed
        });
        if create && (join.is_some() || self.insecure == Some(true)) {
            wrong.push(
                "new: creates a secured cluster, so it cannot be combined with `join` or `insecure`; to join a \
                 cluster, remove `new`"
                    .to_owned(),
            );
        }
        JoinSettings { key: KeySource { file, create, unlock }, join }
    }

    /// Routed networks need agents that run as root, which a master of another user cannot expect.
    fn forms_routed(&self, joining: &JoinSettings) -> bool {
        let by_default = || self.is_secured(joining) && rustix::process::geteuid().is_root();
        self.network_mode.map_or_else(by_default, |mode| mode == InitialNetworkMode::Routed)
    }

    fn is_secured(&self, joining: &JoinSettings) -> bool {
        // A master that has lost its key still counts as secured, and reports the loss at startup.
        let files = [KEY_FILE, TLS_ONLY_FILE];
        let saved =
            self.data_dir.as_ref().is_some_and(|folder| files.iter().any(|file| folder.join(file).exists()));
        joining.key.create || joining.key.file.is_some() || joining.join.is_some() || saved
    }

    fn check_advertised(&self, api: Option<SocketAddr>, wrong: &mut Vec<String>) {
        match (&self.advertise_api_address, api) {
            (Some(address), _) if !is_host_port(address) => {
                wrong.push(format!("advertise-api-address: {address:?} is not HOST:PORT"));
            }
            (None, Some(api)) if api.ip().is_unspecified() => wrong
                .push(format!("advertise-api-address: required, because clients cannot connect to {api}")),
            _ => {}
        }
    }

    fn check_initial(&self, name: &str, wrong: &mut Vec<String>) -> Vec<(String, String)> {
        let text = self.initial_masters.as_deref().unwrap_or_default();
        let mut masters: Vec<(String, String)> = Vec::new();
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            match part.split_once('=') {
                Some((name, address)) if is_host_port(address) => {
                    check_name("initial-masters", name, wrong);
                    if masters.iter().any(|(known, _)| known == name) {
                        wrong.push(format!("initial-masters: {name} is listed twice"));
                    }
                    masters.push((name.to_owned(), address.to_owned()));
                }
                _ => wrong.push(format!("initial-masters: {part:?} is not NAME=HOST:PORT")),
            }
        }
        if !masters.is_empty() && masters.iter().all(|(known, _)| known != name) {
            wrong.push(format!("initial-masters: must include this master, {name}"));
        }
        masters
    }

    fn check_timing(&self, wrong: &mut Vec<String>) -> RaftTiming {
        let mut timing = RaftTiming::default();
        if let Some(DurationSetting(heartbeat)) = self.heartbeat_interval {
            if heartbeat < HEARTBEAT.0 || heartbeat > HEARTBEAT.1 {
                wrong.push(format!("heartbeat-interval: {heartbeat:?} is not between 10ms and 10s"));
            }
            timing.heartbeat_ms = millis(heartbeat);
        }
        if let Some(DurationSetting(election)) = self.election_timeout {
            timing.is_adaptive = false;
            timing.election_min_ms = millis(election);
            timing.election_max_ms = timing.election_min_ms.saturating_mul(2);
        }
        if timing.election_min_ms < timing.heartbeat_ms.saturating_mul(3) {
            let least = Duration::from_millis(timing.heartbeat_ms.saturating_mul(3));
            wrong.push(format!(
                "election-timeout: must be at least three times heartbeat-interval ({least:?})"
            ));
        }
        timing
    }

    fn check_backup(&self, wrong: &mut Vec<String>) -> Option<BackupPlan> {
        let bucket = BucketSettings {
            endpoint: self.backup_endpoint.clone(),
            region: self.backup_region.clone(),
            credentials_file: self.backup_credentials_file.clone(),
        };
        let local = self
            .data_dir
            .as_ref()
            .filter(|_| self.local_backups == Some(true))
            .map(|data| data.join("backups"));
        let Some(folder) = self.backup_dir.as_ref().or(local.as_ref()) else {
            let schedule = self.backup_schedule.as_ref().map(|_| "backup-schedule");
            let needless = schedule.into_iter().chain(bucket.names());
            wrong.extend(needless.map(|name| format!("{name}: requires --backup-dir")));
            return None;
        };
        let target = BackupTarget::of_setting(folder, &bucket).unwrap_or_else(|reasons| {
            wrong.extend(reasons);
            // Still validate the schedule, so that all errors are reported together.
            folder.clone().into()
        });
        let schedule = self.backup_schedule.as_deref().unwrap_or(DEFAULT_SCHEDULE);
        let plan = BackupPlan::new(target, schedule)
            .map(|plan| BackupPlan { is_local: self.backup_dir.is_none(), ..plan });
        plan.map_err(|reason| wrong.push(format!("backup-schedule: {reason}"))).ok()
    }

    fn check_down_after(&self, default: Duration, wrong: &mut Vec<String>) -> Duration {
        let Some(DurationSetting(after)) = self.node_down_after else { return default };
        if after < Duration::from_secs(1) {
            wrong.push(format!("node-down-after: {after:?} is less than 1s"));
        }
        after
    }
}

/// Requires an absolute path, because executables are started with this directory as their working directory.
fn check_folder(key: &str, folder: Option<PathBuf>, wrong: &mut Vec<String>) -> Option<PathBuf> {
    let folder = folder?;
    match folder.canonicalize() {
        Ok(path) if path.is_dir() => return Some(path),
        Ok(_) => wrong.push(format!("{key}: {} is not a directory", folder.display())),
        Err(error) => wrong.push(format!("{key}: {}: {error}", folder.display())),
    }
    None
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn is_host_port(text: &str) -> bool {
    text.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty()
            && !host.contains(char::is_whitespace)
            && port.parse::<u16>().is_ok_and(|port| port != 0)
    })
}

/// Checks a listen address: it must belong to this machine and be a loopback address unless `insecure` is set.
fn check_listen(key: &str, text: &str, insecure: bool, wrong: &mut Vec<String>) -> Option<SocketAddr> {
    let resolved = text.to_socket_addrs().ok().and_then(|mut addresses| addresses.next());
    let Some(address) = resolved else {
        wrong.push(format!("{key}: {text:?} is not a HOST:PORT on this machine"));
        return None;
    };
    if !insecure && !address.ip().is_loopback() {
        wrong.push(format!(
            "{key}: {address} is not a loopback address and traffic is not encrypted; join an existing \
             cluster with skein join, create a secured one with --new, or allow unencrypted traffic with --insecure"
        ));
    }
    Some(address)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn parse(arguments: &[&str]) -> Result<MasterRunConfig, ConfigError> {
        match MasterInvocation::parse(["skein-master", "run"].iter().chain(arguments))? {
            MasterInvocation::Run(config) => Ok(*config),
            MasterInvocation::Recover { .. }
            | MasterInvocation::Restore(_)
            | MasterInvocation::VolumeBackupPassword { .. }
            | MasterInvocation::NewKey { .. } => {
                panic!("this is another command")
            }
        }
    }

    const FINE: &[&str] = &["--name", "m1", "--data-dir", "d"];

    #[test]
    fn default_addresses_are_on_loopback() {
        let config = parse(FINE).unwrap();
        assert_eq!(config.master.api_address.to_string(), DEFAULT_API);
        assert_eq!(config.master.cluster_address.to_string(), DEFAULT_CLUSTER);
        assert_eq!(config.master.timing, RaftTiming::default());
        assert_eq!(config.log_format, LogFormat::Text);
    }

    #[test]
    fn root_creates_a_routed_cluster_by_default() {
        let is_routed = |flags: &[&str]| parse(&[FINE, flags].concat()).unwrap().master.forms_routed;
        assert_eq!(is_routed(&["--new"]), rustix::process::geteuid().is_root());
        assert!(!is_routed(&["--new", "--network-mode", "host-ports"]));
        assert!(!is_routed(&["--initial-masters", "m1=127.0.0.1:7071"]), "it is a plaintext cluster");
    }

    #[test]
    fn only_the_default_election_timeout_adapts() {
        let explicit = parse(&[FINE, &["--election-timeout", "600ms"]].concat()).unwrap();
        assert!(!explicit.master.timing.is_adaptive && parse(FINE).unwrap().master.timing.is_adaptive);
    }

    #[test]
    fn errors_show_the_invalid_setting_and_its_allowed_values() {
        for (arguments, key, allowed) in [
            (&["--api-address", "0.0.0.0:7070"][..], "api-address", "--insecure"),
            (&["--cluster-address", "nowhere"], "cluster-address", "HOST:PORT"),
            (&["--initial-masters", "m1"], "initial-masters", "NAME=HOST:PORT"),
            (&["--initial-masters", "m2=127.0.0.1:1"], "initial-masters", "must include this master"),
            (&["--initial-masters", "m1=h:1,m1=h:2"], "initial-masters", "twice"),
            (&["--election-timeout", "fast"], "election-timeout", "150ms"),
            (&["--election-timeout", "200ms"], "election-timeout", "450ms"),
            (&["--heartbeat-interval", "1ms"], "heartbeat-interval", "10ms"),
            (&["--node-down-after", "10ms"], "node-down-after", "1s"),
            (&["--autoscale-period", "1ms"], "autoscale-period", "500ms"),
            (&["--log-format", "xml"], "log-format", "json"),
            (&["--provider-dir", "/nowhere/at/all"], "provider-dir", "No such file"),
            (&["--backup-schedule", "@daily"], "backup-schedule", "--backup-dir"),
            (
                &["--backup-dir", "b", "--backup-schedule", "often"],
                "backup-schedule",
                "not a valid cron expression",
            ),
            (&["--backup-dir", "https://a/b"], "backup-dir", "s3://BUCKET/PREFIX"),
            (
                &["--backup-dir", "b", "--backup-region", "a"],
                "backup-region",
                "--backup-dir s3://BUCKET/PREFIX",
            ),
            (
                &["--backup-dir", "s3://a", "--backup-schedule", "often"],
                "backup-dir",
                "not a valid cron expression",
            ),
            (&["--backup-endpoint", "http://a"], "backup-endpoint", "--backup-dir"),
            (&["--colour"], "--colour", "Usage"),
            (&["--api-address", "0.0.0.0:7070", "--insecure"], "advertise-api-address", "required"),
        ] {
            let error = parse(&[FINE, arguments].concat()).unwrap_err().to_string();
            assert!(error.contains(key) && error.contains(allowed), "{arguments:?}: {error}");
        }
    }

    #[test]
    fn all_invalid_master_settings_are_reported_together() {
        let error = parse(&["--name", "m 1", "--initial-masters", "x"]).unwrap_err().to_string();
        for key in ["name", "data-dir", "initial-masters"] {
            assert!(error.lines().any(|line| line.starts_with(key)), "{error}");
        }
    }

    #[test]
    fn flags_override_the_config_file_and_unknown_keys_are_rejected() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("master.toml");
        fs::write(&file, "name = 'm9'\nnode-down-after = '30s'\nlog-format = 'json'\n").unwrap();
        let flags = [FINE, &["--config", file.to_str().unwrap()]].concat();
        let config = parse(&flags).unwrap();
        assert_eq!(config.master.name, "m1");
        assert_eq!(config.master.liveness.down_after, Duration::from_secs(30));
        assert!(!config.master.liveness.uses_witnesses, "an explicit time also applies to dead machines");
        assert!(parse(FINE).unwrap().master.liveness.uses_witnesses);
        assert_eq!(config.log_format, LogFormat::Json);
        fs::write(&file, "nmae = 'm9'\n").unwrap();
        let error = parse(&flags).unwrap_err().to_string();
        assert!(error.contains("nmae") && error.contains("data-dir"), "{error}");
    }
}
