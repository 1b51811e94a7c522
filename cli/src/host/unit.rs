//! The package's two systemd units, each with its configuration file and data directory.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use skein_common::access::Digest;
use skein_os::systemd;
use skein_security::{ClusterKey, cluster_key::LockedKey};

use super::settings_file::SettingsFile;
use crate::{
    api::ApiClient,
    connection::ClientCredentials,
    failure::{Failure, Result},
};

const SETTINGS: &str = "/etc/skein";
/// The placeholders in the package's configuration files.
pub const PACKAGED_NAME: &str = "m1";
pub const PACKAGED_ADDRESS: &str = "127.0.0.1";
/// Prefix of the subdirectories in which `skein leave` keeps data.
const KEPT: &str = "left-";

/// Runs a command without a shell, and returns its output.
pub fn execute(program: &str, arguments: &[&str]) -> Result<String> {
    let failed = |cause: &str| failed!("{program} {}: {}", arguments.join(" "), cause.trim());
    let output = Command::new(program).args(arguments).env("LC_ALL", "C").stdin(Stdio::null()).output();
    let output = output.map_err(|error| failed(&error.to_string()))?;
    if !output.status.success() {
        return Err(failed(&String::from_utf8_lossy(&output.stderr)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Makes enabling or disabling a unit survive a power loss. A customized unit may have its link elsewhere.
fn sync_unit_links() {
    let _ = File::open("/etc/systemd/system/multi-user.target.wants").and_then(|links| links.sync_all());
}

pub struct Installation {
    pub master: PackagedUnit,
    pub agent: PackagedUnit,
    _lock: Option<File>,
}

impl Installation {
    pub fn exists() -> bool {
        Path::new("/run/systemd/system").exists() && Path::new(SETTINGS).exists()
    }

    pub fn read() -> Result<Self> {
        Ok(Self { master: PackagedUnit::load("master")?, agent: PackagedUnit::load("agent")?, _lock: None })
    }

    /// Describes, for the checks, an agent that is started without the package and with these variables.
    pub fn unpackaged(environment: &BTreeMap<String, String>) -> Result<Self> {
        let file = environment.get("SKEIN_AGENT_CONFIG").map(PathBuf::from).unwrap_or_default();
        let mut agent = PackagedUnit::with_file("agent", file)?;
        for (variable, value) in environment {
            if let Some(key) = variable.strip_prefix("SKEIN_AGENT_") {
                agent.settings.set(&key.to_lowercase().replace('_', "-"), value.as_str());
            }
        }
        Ok(Self { master: PackagedUnit::with_file("master", PathBuf::new())?, agent, _lock: None })
    }

    /// Opens the installation for a command that changes it.
    pub fn lock() -> Result<Self> {
        let usage = |text: &str| Failure::Usage(text.to_owned());
        if !Self::exists() {
            return Err(usage(
                "this command requires systemd and the Skein package\n\
                 next: install the package, or use skein up to run a cluster without it",
            ));
        }
        if !rustix::process::geteuid().is_root() {
            return Err(usage(
                "this command changes system services and requires root\nnext: run it with sudo",
            ));
        }
        let lock = File::open(SETTINGS).ok().filter(|directory| directory.try_lock().is_ok());
        let lock = lock.ok_or_else(|| {
            usage("another skein init, join or leave is running\nnext: wait for it to finish")
        })?;
        Ok(Self { _lock: Some(lock), ..Self::read()? })
    }

    pub fn has_master(&self) -> bool {
        ["log", "cluster.key"].iter().any(|file| self.master.data_dir().join(file).exists())
    }

    /// Whether a cluster has accepted the agent.
    pub fn has_node(&self) -> bool {
        self.agent.data_dir().join("membership").exists()
            || !self.agent.stored("identity", &["cluster"]).is_empty()
    }

    /// A setup names the agent before it starts the master, so an interrupted one does not count.
    pub fn is_master_only(&self) -> bool {
        self.has_master() && !self.has_node() && self.agent.settings.get("name").is_none()
    }

    pub fn node_id(&self) -> Option<String> {
        self.agent.stored("identity", &["node"]).pop()
    }

    /// Whether the master or the agent has data from a cluster other than the one with this pin.
    pub fn belongs_elsewhere(&self, pin: Digest) -> bool {
        let given = self.master.settings.get("cluster-key-file").map(PathBuf::from);
        let files = given.into_iter().chain([self.master.data_dir().join("cluster.key")]);
        let master_matches = files.filter_map(|file| fs::read_to_string(file).ok()).any(|text| {
            ClusterKey::parse(&text)
                .is_some_and(|key| key.pin() == pin || key.former_pins().any(|old| old == pin))
                || LockedKey::parse(&text).is_some_and(|key| key.pin == pin)
        });
        let node_matches = self.agent.stored("membership", &["pin", "former"]).contains(&pin.to_string());
        (self.has_master() && !master_matches) || (self.has_node() && !node_matches)
    }

    /// The address of this machine's master for root.
    pub fn master_socket(&self) -> String {
        let settings = &self.master.settings;
        let default = format!("/run/skein/{}.sock", settings.get("name").unwrap_or_default());
        format!("unix:{}", settings.get("socket").unwrap_or(&default))
    }

    /// A client for this machine's master, regardless of the user's context.
    pub fn master_api(&self, timeout: Duration) -> ApiClient {
        ApiClient::silent(vec![self.master_socket()], ClientCredentials::default(), timeout)
    }
}

pub struct PackagedUnit {
    role: &'static str,
    pub name: String,
    pub settings: SettingsFile,
}

impl PackagedUnit {
    fn load(role: &'static str) -> Result<Self> {
        Self::with_file(role, format!("{SETTINGS}/{role}.toml").into())
    }

    fn with_file(role: &'static str, file: PathBuf) -> Result<Self> {
        let settings = SettingsFile::load(file)?;
        Ok(Self { role, name: format!("skein-{role}"), settings })
    }

    pub fn data_dir(&self) -> PathBuf {
        // systemd starts services in the root directory.
        Path::new("/").join(self.settings.get("data-dir").unwrap_or(&format!("/var/lib/skein/{}", self.role)))
    }

    /// Returns the values of these keys in a data file of `key value` lines.
    fn stored(&self, file: &str, keys: &[&str]) -> Vec<String> {
        let text = fs::read_to_string(self.data_dir().join(file)).unwrap_or_default();
        let pairs = text.lines().filter_map(|line| line.split_once(' '));
        pairs.filter(|(key, _)| keys.contains(key)).map(|(_, value)| value.to_owned()).collect()
    }

    /// Empty if systemd does not know it.
    pub fn property(&self, property: &str) -> String {
        execute("systemctl", &["show", "--value", "--property", property, &self.name]).unwrap_or_default()
    }

    pub fn is_active(&self) -> bool {
        self.property("ActiveState") == "active"
    }

    pub fn is_connected(&self) -> bool {
        self.property("StatusText").starts_with(systemd::CONNECTED) && self.is_active()
    }

    /// Returns whether the settings changed.
    pub fn save(&mut self) -> Result<bool> {
        let user = self.property("User");
        let group = if user.is_empty() { 0 } else { execute("id", &["-g", &user])?.parse().unwrap_or(0) };
        self.settings.save(group)
    }

    /// Saves the settings and enables the unit. A running daemon is restarted only if they changed.
    pub fn start(&mut self) -> Result<()> {
        let verb = if self.save()? { "restart" } else { "start" };
        execute("systemctl", &["enable", &self.name])?;
        sync_unit_links();
        execute("systemctl", &[verb, &self.name]).map(drop).map_err(|_| self.failure("did not start"))
    }

    pub fn stop(&self) -> Result<()> {
        execute("systemctl", &["disable", "--now", &self.name]).map(|_| sync_unit_links())
    }

    /// The daemon's status line while it runs, or else its last log line.
    pub fn last_message(&self) -> String {
        let status = self.property("StatusText");
        if !status.is_empty() && self.is_active() {
            return status;
        }
        let _may_be_incomplete = execute("journalctl", &["--sync"]);
        let line =
            execute("journalctl", &["--quiet", "--lines=1", "--output=cat", "--identifier", &self.name]);
        line.unwrap_or_default().trim_start_matches(&format!("{}: ", self.name)).to_owned()
    }

    pub fn failure(&self, what: &str) -> Failure {
        let (name, message) = (&self.name, self.last_message());
        failed!(
            "{name} {what}: {message}\n\
             next: fix the cause (journalctl -u {name}) and repeat this command, or undo it with skein leave"
        )
    }

    /// Empties the data directory, which may be a mount point. With `keep`, moves the data into a subdirectory instead,
    /// and returns it.
    pub fn clear_data(&self, keep: bool) -> Result<Option<PathBuf>> {
        let directory = self.data_dir();
        let kept = keep.then(|| directory.join(format!("{KEPT}{}", skein_os::clock::now().unix_ms())));
        // The unit can write nowhere else, so backups are often here.
        let backups = Path::new(self.settings.get("backup-dir").unwrap_or_default());
        let clear = || {
            let mut entries = fs::read_dir(&directory)?.collect::<io::Result<Vec<_>>>()?;
            entries.retain(|entry| {
                !entry.file_name().to_string_lossy().starts_with(KEPT) && !backups.starts_with(entry.path())
            });
            // These mark the directory as in use. They go last, so that an interrupted run can be repeated.
            entries.sort_by_key(|entry| {
                ["identity", "log", "cluster.key"].iter().position(|last| entry.file_name() == *last)
            });
            kept.iter().try_for_each(fs::create_dir)?;
            entries.iter().try_for_each(|entry| match &kept {
                Some(kept) => fs::rename(entry.path(), kept.join(entry.file_name())),
                None if entry.file_type()?.is_dir() => fs::remove_dir_all(entry.path()),
                None => fs::remove_file(entry.path()),
            })
        };
        clear().map_err(|error| failed!("cannot empty {}: {error}", directory.display()))?;
        Ok(kept)
    }
}
