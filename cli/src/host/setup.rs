//! The steps that `skein init` and `skein join` share: check, configure, start, and wait until ready.
//!
//! Invariant: nothing changes before the checks pass, and every step is idempotent, so repeating an interrupted command
//! finishes it. Afterward the settings contain no token and no `new`, so a master that loses its data cannot bootstrap
//! a second cluster.

use std::{cell::Cell, fs, time::Duration};

use skein_os::{settings::check_name, systemd};
use skein_output::{
    check::{CheckResult, CheckStatus},
    text,
};
use skein_proto::{
    convert::duration_to_wire,
    v1::{CreateTokenRequest, MemberRole, TokenKind},
};

use super::{
    address,
    checks::{self, MachineRoles},
    public_address,
    ranges::ChosenRanges,
    restore::RestoreSource,
    unit::{Installation, PACKAGED_ADDRESS, PACKAGED_NAME, PackagedUnit},
};
use crate::{
    api::ApiClient,
    failure::{Failure, Result},
    masters::DEFAULT_PORT,
    progress::poll::Poller,
    terminal::Terminal,
};

const POLL_EVERY: Duration = Duration::from_millis(200);
const EXPLAIN_AFTER: Duration = Duration::from_secs(5);
const OWN_TOKEN_LIFE: Duration = Duration::from_mins(10);

#[derive(Debug, Default, clap::Args)]
pub struct MachineArgs {
    /// IP address or interface at which other machines reach this one [default: detected]
    #[arg(long, alias = "advertise-addr", value_parser = address::parse)]
    pub address: Option<String>,
    /// Public address at which this master also serves its API, directly or through NAT; login and join commands include it
    #[arg(long, value_name = "HOST[:PORT]", value_parser = public_address::parse)]
    pub public_address: Option<String>,
    /// Name of this machine, unique in the cluster [default: the hostname]
    #[arg(long)]
    pub name: Option<String>,
    /// Run only a master, which does not need Docker
    #[arg(long)]
    pub master_only: bool,
    /// Continue even if a check of this machine fails
    #[arg(long)]
    pub ignore_checks: bool,
}

impl MachineArgs {
    /// The name from the flag, the settings or the hostname.
    pub fn name(&self, host: &Installation) -> Result<String> {
        let hostname = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        let master =
            host.master.settings.get("name").filter(|name| host.has_master() || *name != PACKAGED_NAME);
        let node = host.agent.settings.get("name").or(host.has_node().then_some(hostname.trim()));
        let name = self.name.as_deref().or(node).or(master).unwrap_or(hostname.trim());
        let mut wrong = Vec::new();
        check_name("--name", name, &mut wrong);
        wrong.pop().map_or_else(|| Ok(name.to_owned()), |error| Err(Failure::Usage(error)))
    }

    /// The address from the flag or the settings.
    pub fn address(&self, host: &Installation) -> Option<String> {
        let node =
            host.agent.settings.get("advertise-address").filter(|address| *address != PACKAGED_ADDRESS);
        self.address.as_deref().or(node).or(master_address(host)).map(str::to_owned)
    }
}

fn master_address(host: &Installation) -> Option<&str> {
    let get = |key| host.master.settings.get(key);
    let api = get("advertise-api-address").or(get("api-address")).map(address::host_of);
    get("address").or(api).or(host.has_master().then_some(PACKAGED_ADDRESS))
}

pub struct MachineSetup<'a> {
    pub terminal: &'a Terminal,
    pub args: &'a MachineArgs,
    pub timeout: Duration,
    pub roles: MachineRoles,
    pub name: String,
    pub address: String,
    /// `None` creates a cluster, unless the machine already has data.
    pub token: Option<&'a str>,
    /// Set by `skein init`.
    pub ranges: Option<ChosenRanges>,
    /// Set by `skein init --restore-from`.
    pub source: Option<&'a RestoreSource>,
}

impl MachineSetup<'_> {
    /// `results` are the caller's own checks.
    pub async fn run(&self, host: &mut Installation, results: Vec<CheckResult>) -> Result<()> {
        self.check_master(host)?;
        self.terminal.note(&format!("checking {} at {}", self.name, self.address));
        self.check_machine(host, results).await?;
        if self.roles.node && !host.has_node() {
            // See `Installation::is_master_only`.
            host.agent.settings.set("name", self.name.as_str());
            host.agent.save()?;
        }
        if self.roles.master {
            self.start_master(host).await?;
            if let Some(public) = &self.args.public_address {
                public_address::register(&host.master_api(self.timeout), public).await?;
            }
        } else if self.args.public_address.is_some() {
            self.terminal.note("--public-address is ignored, because this machine is not a master");
        }
        if self.source.is_some() {
            RestoreSource::remove_lost_nodes(self.terminal, &host.master_api(self.timeout)).await?;
        } else if let Some(ranges) = &self.ranges {
            ranges.apply(&host.master_api(self.timeout), self.terminal).await?;
        }
        if self.roles.node {
            self.start_agent(host).await?;
        }
        let roles = match (self.roles.master, self.roles.node) {
            (true, true) => "a master and a node",
            (true, false) => "a master",
            (false, _) => "a node",
        };
        Ok(self.terminal.print_line(&format!("{} is ready as {roles} at {}", self.name, self.address))?)
    }

    fn check_master(&self, host: &Installation) -> Result<()> {
        if host.has_master() {
            let name = host.master.settings.get("name").unwrap_or_default();
            let address = master_address(host).unwrap_or_default();
            let differs =
                |flag: &Option<String>, current| flag.as_deref().is_some_and(|given| given != current);
            if self.roles.master && (differs(&self.args.name, name) || differs(&self.args.address, address)) {
                return Err(usage!(
                    "this machine is already the master {name} at {address}\n\
                     next: run skein leave to start over, or change the address as in docs/operate/machines.md"
                ));
            }
        } else if self.roles.master && !address::is_local(&self.address) {
            return Err(usage!(
                "{} is not an address of this machine\nnext: pass one from ip -brief address as --address; \
                 if NAT forwards this one, pass it as --public-address",
                self.address
            ));
        }
        Ok(())
    }

    async fn check_machine(&self, host: &Installation, mut results: Vec<CheckResult>) -> Result<()> {
        results.extend(self.ranges.iter().flat_map(ChosenRanges::checks));
        results.extend(checks::prerequisites(host, self.roles).await);
        if self.roles.master && !host.has_master() && host.master.property("MainPID") == "0" {
            for (key, port) in [("api-address", DEFAULT_PORT), ("cluster-address", DEFAULT_PORT + 1)] {
                if host.master.settings.get(key).is_none() {
                    results.extend(checks::free_port(&self.address, port));
                }
            }
        }
        if !address::is_local(&self.address) {
            let message = format!("{} is not an address of this machine", self.address);
            let remedy = "pass another --address, unless NAT forwards this one; on a cloned VM, run skein leave --force first";
            results.push(CheckStatus::Failed.of("address", message, remedy));
        }
        results.retain(|result| matches!(result.status, CheckStatus::Warning | CheckStatus::Failed));
        for result in &results {
            self.terminal.print_stderr(&result.to_string());
        }
        if !self.args.ignore_checks && results.iter().any(|result| result.status == CheckStatus::Failed) {
            return Err(failed!(
                "a check failed, so nothing was changed\n\
                 next: fix it and repeat the command, or add --ignore-checks"
            ));
        }
        Ok(())
    }

    async fn start_master(&self, host: &mut Installation) -> Result<()> {
        if !host.has_master() {
            let data_dir = host.master.data_dir().display().to_string();
            let name = self.master_name(host).to_owned();
            let settings = &mut host.master.settings;
            settings.set("name", name);
            settings.set("address", self.address.as_str());
            settings.set("data-dir", data_dir);
            settings.set_default("local-backups", true);
            settings.unset(&["initial-masters", "insecure", "new", "join"]);
            match (self.token, self.source) {
                (Some(token), _) => settings.set("join", token),
                (None, Some(source)) => source.restore(self.terminal, &mut host.master)?,
                (None, None) => settings.set("new", true),
            }
        }
        if let Some(public) = &self.args.public_address {
            public_address::add_to_certificate(&mut host.master.settings, public);
            public_address::listen(&mut host.master.settings, public);
        }
        self.start(&mut host.master)?;
        let api = host.master_api(EXPLAIN_AFTER);
        let is_voter = async || {
            api.status().await.is_ok_and(|status| {
                let own = status.members.iter().find(|member| member.name == status.name);
                let has_cluster = !status.leader.is_empty() && !status.cluster_id.is_empty();
                has_cluster
                    && own.is_some_and(|own| own.role() == MemberRole::Voter && !own.api_address.is_empty())
            })
        };
        self.wait(
            &host.master,
            "is not a voter yet (the masters must reach each other on port 7071)",
            is_voter,
        )
        .await?;
        host.master.settings.unset(&["new", "join"]);
        host.master.save().map(drop)
    }

    /// A master that was configured by hand keeps its name when it rejoins, even if the node has another one.
    pub fn master_name<'a>(&'a self, host: &'a Installation) -> &'a str {
        let settings = &host.master.settings;
        let was_configured = self.args.name.is_none() && settings.get("address").is_some();
        settings.get("name").filter(|_| was_configured).unwrap_or(&self.name)
    }

    async fn start_agent(&self, host: &mut Installation) -> Result<()> {
        host.agent.settings.set("name", self.name.as_str());
        host.agent.settings.set("advertise-address", self.address.as_str());
        if self.needs_token(host).await {
            // `local` would not readmit a node that was removed.
            if self.roles.master {
                let request = CreateTokenRequest {
                    kind: TokenKind::Node.into(),
                    uses: 1,
                    valid_for: Some(duration_to_wire(OWN_TOKEN_LIFE)),
                    ..Default::default()
                };
                let token = self.own_token(host, request).await?;
                host.agent.settings.set("join", token);
            } else if let Some(token) = self.token {
                host.agent.settings.set("join", token);
            }
        }
        self.start(&mut host.agent)?;
        self.wait(&host.agent, "is not ready", async || host.agent.is_connected()).await?;
        // The package's default, which a node that has joined ignores.
        host.agent.settings.set("join", "local");
        host.agent.save().map(drop)
    }

    /// A token restarts the agent, so a node that is only between two sessions gets time to reconnect.
    async fn needs_token(&self, host: &Installation) -> bool {
        if !host.has_node() || !host.agent.is_active() {
            return true;
        }
        let is_rejected = Cell::new(false);
        let has_response = async || {
            is_rejected.set(host.agent.property("StatusText").starts_with(systemd::NOT_AUTHENTICATED));
            is_rejected.get() || host.agent.is_connected()
        };
        // A token also helps an agent that reaches no master, because it contains their current addresses.
        self.wait(&host.agent, "is reconnecting", has_response).await.is_err() || is_rejected.get()
    }

    /// Retries after a lost response, unlike other commands: a surplus token is never shown and expires in minutes.
    async fn own_token(&self, host: &Installation, request: CreateTokenRequest) -> Result<String> {
        let poller = Poller::start(POLL_EVERY, self.timeout);
        loop {
            match join_token(&host.master_api(self.timeout), request.clone()).await {
                Ok(token) => return Ok(token),
                Err(_) if !host.master.is_active() => return Err(host.master.failure("exited")),
                Err(_) if poller.again().await => {}
                Err(failure) => return Err(failure),
            }
        }
    }

    fn start(&self, unit: &mut PackagedUnit) -> Result<()> {
        if !unit.is_active() {
            self.terminal.note(&format!("starting {} with {}", unit.name, unit.settings.path.display()));
        }
        unit.start()
    }

    async fn wait(&self, unit: &PackagedUnit, pending: &str, is_ready: impl AsyncFn() -> bool) -> Result<()> {
        let (poller, mut explained) = (Poller::start(POLL_EVERY, self.timeout), false);
        while !is_ready().await {
            if !unit.is_active() {
                return Err(unit.failure("exited"));
            }
            if !explained && poller.elapsed() >= EXPLAIN_AFTER {
                self.terminal.note(&text::with_reason(
                    &format!("waiting: {} {pending}", unit.name),
                    &unit.property("StatusText"),
                ));
                explained = true;
            }
            if !poller.again().await {
                return Err(unit.failure(pending));
            }
        }
        Ok(())
    }
}

/// Creates a token and returns `TOKEN@HOST:PORT,...`.
pub async fn join_token(api: &ApiClient, request: CreateTokenRequest) -> Result<String> {
    let created = api.create_token(request).await?;
    Ok(format!("{}@{}", created.token, created.api_addresses.join(",")))
}
