//! `skein cluster create`: installs the package and runs `skein init` and `skein join` over SSH.
//!
//! Invariant: the command keeps no state. Each run queries the machines first, so it finishes an interrupted run, and
//! creates a cluster only if none of them belongs to one. Tokens appear in no command line.

mod package;
mod roles;
mod ssh;

use std::{path::PathBuf, time::Duration};

use futures_util::future::join_all;
use serde::{Deserialize, de::DeserializeOwned};

use self::{package::PackageFile, roles::MachineFacts, ssh::SshHost};
use crate::{
    api::ApiClient,
    app::App,
    command::access::login::{self, LoginArgs},
    failure::Failure,
    masters::FailoverClient,
};

/// Prints nothing without Skein. The lock waits for an `init` or `join` that has outlived an interrupted run.
const DESCRIBE: &str = r#"command -v skein >/dev/null && [ -d /etc/skein ] || exit 0
skein cluster create --help >/dev/null 2>&1 || { echo "install version 0.6 or later over $(skein --version)" >&2; exit 1; }
flock /etc/skein skein cluster create --describe"#;
const SKEIN: &str = r#"exec skein --quiet "$@""#;
const JOIN: &str = r#"SKEIN_JOIN=$(cat); export SKEIN_JOIN; exec skein --quiet join "$@""#;
const TOKEN_LIFE: &str = "--valid-for=15m";

/// Set up a cluster on machines that you can reach with ssh, and log in to it
///
/// Installs the package, and runs skein init or skein join on each machine, as root or through sudo without a password.
/// Each new machine becomes a node. The first three also become masters, or only the first if there are fewer.
///
/// Repeat the command to finish an interrupted run. To add machines, list them together with a master. Machines that
/// already belong to the cluster keep their version, and a master without a node stays one. Set ports, keys and jump
/// hosts in ~/.ssh/config.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein cluster create root@a root@b root@c --package skein.deb
  skein cluster create root@a root@d --package skein.deb     add d to the cluster of a
  skein cluster create admin@a admin@b admin@c --package skein.deb --public")]
pub struct CreateArgs {
    /// SSH destinations
    #[arg(value_name = "[USER@]HOST", required_unless_present = "describe")]
    machines: Vec<String>,
    /// Skein's .deb, .rpm or .tar.gz file [default: Skein is already installed]
    #[arg(long, value_name = "FILE")]
    package: Option<PathBuf>,
    /// IP address or interface of the first machine; the others use the address that reaches it [default: detected]
    #[arg(long)]
    address: Option<String>,
    /// Use each master's SSH hostname as its public address, for machines behind NAT, as on AWS or GCP
    #[arg(long)]
    public: bool,
    /// Skein user to log in as; created as an admin if it does not exist
    #[arg(long, value_name = "NAME", default_value = "admin")]
    user: String,
    /// Continue even if a check of a machine fails
    #[arg(long)]
    ignore_checks: bool,
    /// Print this machine's roles; the command runs this on each machine
    #[arg(long, hide = true)]
    describe: bool,
}

/// # Errors
/// When a step fails on a machine, or this computer cannot reach the cluster.
pub async fn run(app: App, args: &CreateArgs) -> Result<(), Failure> {
    if args.describe {
        return Ok(app
            .terminal
            .print_line(&serde_json::json!(MachineFacts::of_this_machine()?).to_string())?);
    }
    let package = args.package.as_deref().map(PackageFile::open).transpose()?;
    let (terminal, timeout) = (&*app.terminal, app.api.masters.retry_timeout());
    let (mut hosts, mut found) = (Vec::new(), Vec::new());
    // One at a time, because ssh may prompt.
    for destination in &args.machines {
        let host = SshHost::new(terminal, destination)?;
        host.progress("connecting");
        found.push(describe(&host).await?);
        hosts.push(host);
    }
    let installs = hosts.iter().zip(found).map(|(host, found)| install(host, found, package.as_ref()));
    let machines = join_all(installs).await.into_iter().collect::<Result<Vec<_>, _>>()?;

    let first = roles::first_master(&machines).map_err(Failure::Usage)?;
    let master = RemoteMaster::init(&hosts[first], &machines[first], args, timeout).await?;
    let masters = master.skein("listing the masters", &["cluster", "status", "--output=name"]).await?;
    let roles = roles::masters(&machines, masters.lines());
    for (index, host) in hosts.iter().enumerate().filter(|(index, _)| *index != first) {
        let flags = setup_flags(host, &machines[index], roles[index], args, timeout).await?;
        master.admit(host, roles[index], &flags).await?;
    }
    let status = master.skein("checking the masters", &["cluster", "status", "--output=wide"]).await?;
    let token = master.login_token(&args.user).await?;
    let names: Vec<_> = machines.iter().map(|machine| machine.name.as_str()).collect();
    app.report(&format!("the cluster is ready, and includes {}\n", names.join(", ")))?;
    terminal.note(&format!(
        "Keep a copy of {}:{}: restoring a backup requires it.",
        args.machines[first], machines[first].key_file
    ));
    for name in unreachable_masters(&status) {
        terminal.note(&format!(
            "The master {name} is unreachable. If it is lost, run skein cluster remove-master {name}, and repeat this \
             command."
        ));
    }
    drop(hosts);
    log_in(app, &LoginArgs { token }).await
}

/// Reads the table of `skein cluster status`, whose JSON form does not query the other masters.
pub(super) fn unreachable_masters(table: &str) -> impl Iterator<Item = &str> {
    table.lines().filter_map(|row| match Vec::from_iter(row.split_whitespace())[..] {
        [name, _role, "unreachable", ..] => Some(name),
        _ => None,
    })
}

async fn describe(host: &SshHost<'_>) -> Result<Option<MachineFacts>, Failure> {
    let output = host.run("checking the machine", DESCRIBE, &[], &[]).await?;
    (!output.is_empty()).then(|| parse(host, &output)).transpose()
}

async fn describe_installed(host: &SshHost<'_>) -> Result<MachineFacts, Failure> {
    describe(host).await?.ok_or_else(|| {
        Failure::Usage(format!(
            "{host}: Skein is not installed\nnext: repeat the command with --package FILE"
        ))
    })
}

/// Skips a member, because an upgrade restarts its master and must proceed one machine at a time.
async fn install(
    host: &SshHost<'_>,
    found: Option<MachineFacts>,
    package: Option<&PackageFile>,
) -> Result<MachineFacts, Failure> {
    if let Some(member) = found.filter(|found| found.is_master || found.is_node) {
        host.progress("keeping the installed version");
        return Ok(member);
    }
    if let Some(package) = package {
        package.install(host).await?;
    }
    describe_installed(host).await
}

/// The flags that `init` and `join` share.
async fn setup_flags(
    host: &SshHost<'_>,
    machine: &MachineFacts,
    is_master: bool,
    args: &CreateArgs,
    timeout: Duration,
) -> Result<Vec<String>, Failure> {
    let mut flags = vec![format!("--timeout={}ms", timeout.as_millis())];
    flags.extend(args.ignore_checks.then(|| "--ignore-checks".to_owned()));
    flags.extend(machine.is_master_only.then(|| "--master-only".to_owned()));
    if args.public && is_master {
        flags.push(format!("--public-address={}", host.hostname().await?));
    }
    Ok(flags)
}

/// The master that issues the tokens.
struct RemoteMaster<'a> {
    host: &'a SshHost<'a>,
    /// Given explicitly, because root may be logged in to another cluster.
    socket: String,
}

/// The JSON form of `CreateTokenResponse`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct CreatedToken {
    token: String,
    api_addresses: Vec<String>,
    info: CreatedTokenInfo,
}

#[derive(Deserialize)]
struct CreatedTokenInfo {
    id: String,
}

impl<'a> RemoteMaster<'a> {
    async fn init(
        host: &'a SshHost<'a>,
        machine: &MachineFacts,
        args: &CreateArgs,
        timeout: Duration,
    ) -> Result<Self, Failure> {
        host.progress(if machine.is_master {
            "checking the existing master"
        } else {
            "creating the cluster"
        });
        let mut flags = setup_flags(host, machine, true, args, timeout).await?;
        flags.extend(args.address.iter().filter(|_| !machine.is_master).map(|at| format!("--address={at}")));
        let arguments: Vec<_> = ["init"].into_iter().chain(flags.iter().map(String::as_str)).collect();
        host.run("skein init", SKEIN, &arguments, &[]).await?;
        Ok(Self { host, socket: describe_installed(host).await?.socket })
    }

    async fn admit(&self, host: &SshHost<'_>, is_master: bool, flags: &[String]) -> Result<(), Failure> {
        let role = if is_master { "master" } else { "node" };
        host.progress(&format!("joining as a {role}"));
        let (id, token) = self.token(&["cluster", "join-token", role]).await?;
        let flags: Vec<_> = flags.iter().map(String::as_str).collect();
        host.run("skein join", JOIN, &flags, token.as_bytes()).await?;
        self.skein("revoking the join token", &["token", "rm", &id]).await.map(drop)
    }

    async fn login_token(&self, user: &str) -> Result<String, Failure> {
        if !self.skein("listing the users", &["user", "ls"]).await?.lines().any(|name| name == user) {
            self.skein("adding the user", &["user", "add", user, "--role=admin", "--output=name"]).await?;
        }
        Ok(self.token(&["user", "login", user]).await?.1)
    }

    /// Returns the token's ID, and `TOKEN@HOST:PORT,...`.
    async fn token(&self, command: &[&str]) -> Result<(String, String), Failure> {
        let output =
            self.skein("creating a token", &[command, &[TOKEN_LIFE, "--output=json"]].concat()).await?;
        let CreatedToken { token, api_addresses, info } = parse(self.host, &output)?;
        Ok((info.id, format!("{token}@{}", api_addresses.join(","))))
    }

    async fn skein(&self, step: &str, arguments: &[&str]) -> Result<String, Failure> {
        self.host.run(step, SKEIN, &[&["--master", &self.socket], arguments].concat(), &[]).await
    }
}

fn parse<T: DeserializeOwned>(host: &SshHost<'_>, output: &str) -> Result<T, Failure> {
    serde_json::from_str(output).map_err(|error| {
        Failure::Failed(format!(
            "{host}: cannot parse the output of skein: {error}\nnext: use the same version here and there"
        ))
    })
}

async fn log_in(mut app: App, login: &LoginArgs) -> Result<(), Failure> {
    let (target, timeout) = (login.target()?, app.api.masters.retry_timeout());
    let addresses = target.addresses.join(", ");
    app.terminal.note(&format!("logging in at {addresses}"));
    app.api = ApiClient::new(
        FailoverClient::new(target.addresses, target.access, timeout, Box::new(|_| {})),
        false,
    );
    login::run(&app, login).await.map_err(|failure| match failure {
        Failure::Unreachable(_) => Failure::Failed(format!(
            "the cluster is running, but this computer cannot reach {addresses}\n\
             next: open that port or connect to that network, and repeat the command; behind NAT, add --public"
        )),
        other => other,
    })
}
