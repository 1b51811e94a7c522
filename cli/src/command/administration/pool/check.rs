//! `skein pool check`: follows one machine from its creation to its deletion, and names the step that fails.
//!
//! Invariant: the masters delete the machine, so interrupting the command does not leak it.

use std::{process::Stdio, time::Duration};

use clap_complete::ArgValueCompleter;
use skein_common::{
    REDACTED,
    cause::recorded::{DRAIN_CANCELED, FailedCall},
};
use skein_output::text;
use skein_proto::v1::{Pool, PoolPackage, PoolPhase, pool_provider::Provider};
use tokio::{
    process::Command,
    time::{Instant, sleep},
};

use super::POLL_EVERY;
use crate::{
    app::App,
    completion,
    failure::{Failure, Result},
};

/// The exit code of curl for a response with an error status.
const CURL_HTTP_ERROR: i32 = 22;
/// Time for the leader to try a secret that has just been corrected.
const RETRY_TIME: Duration = Duration::from_secs(3);
const REMIND_EVERY: Duration = Duration::from_secs(60);

/// Create one machine, wait until it works, and delete it
///
/// Reports each step: list, package, create, join, network and delete. The provider charges for the machine, which
/// counts toward the pool's limits. The pool learns its size.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein pool check burst")]
pub struct CheckArgs {
    /// Name or ID of a pool
    #[arg(add = ArgValueCompleter::new(completion::pools))]
    pub pool: String,
}

struct PoolCheck<'a> {
    app: &'a App,
    pool: &'a str,
}

pub async fn run(app: &App, args: &CheckArgs) -> Result<()> {
    let check = PoolCheck { app, pool: &args.pool };
    let spec = app.api.pool(check.pool).await?.spec.unwrap_or_default();
    let provider = spec.provider.and_then(|provider| provider.provider);
    if let Some(Provider::Static(_)) = provider {
        return Err(usage!("pool {} is static and cannot create machines", spec.name));
    }
    let pool = check.wait("list", |pool| pool.listed_at.is_some()).await?;
    // Hetzner has a price for every type that it offers.
    let is_unknown_type = matches!(provider, Some(Provider::Hetzner(_))) && pool.node_cost.is_empty();
    if let Some(why) = pool.obstacles.get("machines").filter(|_| is_unknown_type) {
        return Err(check.failed("list", why, "apply the corrected pool with skein pool apply"));
    }
    let price = if pool.node_cost.is_empty() { "an unknown amount" } else { &pool.node_cost };
    check.passed("list", &format!("the provider responds; a machine costs {price} per hour"))?;
    if let Some(package) = spec.package.filter(|package| !package.url.contains(REDACTED)) {
        check.verify(&package).await?;
    }
    let name = app.api.check_pool(check.pool).await?;
    app.on_interrupt(format!(
        "the masters finish the check and delete {name}; see skein pool history {}",
        spec.name
    ));
    let pool = check.follow(&name).await?;
    app.print_done(&pool, &format!("pool {} works", spec.name))
}

impl PoolCheck<'_> {
    async fn follow(&self, name: &str) -> Result<Pool> {
        let phase = |pool: &Pool| pool.nodes.iter().find(|node| node.name == name).map(|node| node.phase());
        let is_past = |pool: &Pool, last| phase(pool).is_none_or(|phase| phase > last);
        self.wait("create", |pool| is_past(pool, PoolPhase::Asked)).await?;
        if let Some(why) = self.reason(name, "given-up").await? {
            let remedy = "correct the provider's settings, or try another machine type";
            return Err(self.failed("create", &why, remedy));
        }
        self.passed("create", &format!("{name} is booting"))?;
        let is_blocked = |pool: &Pool| obstacle(pool, name).is_some();
        let pool = self.wait("join", |pool| is_past(pool, PoolPhase::Arriving) || is_blocked(pool)).await?;
        if let Some(why) = obstacle(&pool, name).filter(|_| !is_past(&pool, PoolPhase::Arriving)) {
            let remedy = "make machines join with the requested --name or their --provider-id";
            return Err(self.failed("join", why, remedy));
        }
        let Some(took) = self.reason(name, "joined").await? else {
            let remedy = "make sure that new machines can install Skein and reach the masters' API port; during a \
                check, the boot script's output is in the machine's /var/log/cloud-init-output.log";
            let why = self.reason(name, "given-up").await?.unwrap_or_default();
            return Err(self.failed("join", &why, remedy));
        };
        self.passed("join", &took)?;
        // A drain can start and be canceled between two polls.
        let is_kept = |pool: &Pool| {
            pool.nodes.iter().any(|node| node.name == name && node.reason.starts_with(DRAIN_CANCELED))
        };
        let size = self
            .wait("network", |pool| is_past(pool, PoolPhase::Joined) || is_kept(pool))
            .await?
            .node_capacity
            .unwrap_or_default();
        if self.reason(name, "retired").await?.is_none() {
            let why = self.reason(name, "unusable").await?;
            let why = why.as_deref().unwrap_or("the machine was lost");
            return Err(self.failed("network", why, "correct the machine image"));
        }
        let (cores, memory) = (text::cores(size.cpu_millis), text::bytes(size.memory_bytes));
        self.passed("network", &format!("the node can run instances, and has {cores} cores and {memory}"))?;
        let has_ended = |pool: &Pool| matches!(phase(pool), None | Some(PoolPhase::Joined));
        let pool = self.wait("delete", |pool| has_ended(pool) || is_blocked(pool)).await?;
        if let Some(why) = obstacle(&pool, name).filter(|_| !has_ended(&pool)) {
            let remedy = "make sure that the provider lists the machine with its name";
            return Err(self.failed("delete", why, remedy));
        }
        if let Some(why) = self.reason(name, "kept").await? {
            return Err(self.failed("delete", &why, &format!("{name} stays in the pool; see skein pool ls")));
        }
        self.passed("delete", &format!("{name} is gone"))?;
        Ok(pool)
    }

    /// A machine cannot report a bad download, so the package is tried here, before a machine is paid for.
    async fn verify(&self, package: &PoolPackage) -> Result<()> {
        let mut curl = Command::new("curl");
        curl.args(["-fsSLg", "--connect-timeout", "10", "--speed-time", "30", "--url", &package.url]);
        let Ok(output) = curl.stdin(Stdio::null()).kill_on_drop(true).output().await else {
            return self.app.report("package  skipped: curl is not installed\n");
        };
        let error = String::from_utf8_lossy(&output.stderr);
        match output.status.code() {
            Some(0) => {}
            Some(CURL_HTTP_ERROR) => return Err(self.failed("package", error.trim(), "correct package.url")),
            // The server may be on a private network.
            _ => return self.app.report(&format!("package  skipped: {}\n", error.trim())),
        }
        let actual = skein_security::crypto::digest(&output.stdout).to_string();
        if !actual.eq_ignore_ascii_case(&package.sha256) {
            let why = format!("the file's checksum is {actual}");
            return Err(self.failed("package", &why, "correct package.url or package.sha256"));
        }
        self.passed("package", "the checksum matches")
    }

    async fn wait(&self, step: &str, is_done: impl Fn(&Pool) -> bool) -> Result<Pool> {
        let started = Instant::now();
        let mut reminded = started;
        loop {
            let pool = self.app.api.pool(self.pool).await?;
            if is_done(&pool) {
                return Ok(pool);
            }
            // Without failures, the error predates the pool's current settings.
            let failing = FailedCall::read(&pool.trouble)
                .filter(|_| pool.failures > 0 && started.elapsed() >= RETRY_TIME);
            if let Some((call @ (FailedCall::List | FailedCall::Delete), why)) = failing {
                return Err(self.failed(call.name(), why, "correct the provider's settings or credentials"));
            }
            if reminded.elapsed() >= REMIND_EVERY {
                self.app.terminal.note(&format!("{step:8} still waiting"));
                reminded = Instant::now();
            }
            sleep(POLL_EVERY).await;
        }
    }

    async fn reason(&self, node: &str, kind: &str) -> Result<Option<String>> {
        let history = self.app.api.pool_history(self.pool, 0).await?;
        Ok(history.into_iter().find(|past| past.node == node && past.kind == kind).map(|past| past.reason))
    }

    fn passed(&self, step: &str, detail: &str) -> Result<()> {
        self.app.report(&format!("{step:8} ok: {detail}\n"))
    }

    fn failed(&self, step: &str, why: &str, remedy: &str) -> Failure {
        let why = why.trim_start_matches("create: ");
        failed!("pool {}: the step {step} failed: {why}\nnext: {remedy}", self.pool)
    }
}

/// Why the pool will not finish with this machine on its own.
fn obstacle<'a>(pool: &'a Pool, name: &str) -> Option<&'a str> {
    let texts = ["drain", "unverified"].into_iter().filter_map(|kind| pool.obstacles.get(kind));
    texts.map(String::as_str).find(|text| text.split([' ', ',', ';']).any(|word| word == name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_obstacle_that_names_the_machine_ends_the_check() {
        let obstacles = [("drain", "node a-1 is running"), ("unverified", "kept: a-2, a-30; check each")];
        let obstacles = obstacles.map(|(kind, text)| (kind.to_owned(), text.to_owned())).into();
        let pool = Pool { obstacles, ..Pool::default() };
        assert_eq!(["a-1", "a-2", "a-3"].map(|name| obstacle(&pool, name).is_some()), [true, true, false]);
    }
}
