//! `skein cluster entry-point`: configures the provider that leads visitors to the ready nodes.
//!
//! Invariant: settings are stored only after a master has called the provider with them.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use skein_common::{Timestamp, cluster::entry_point::PUBLIC_ADDRESS_LABEL};
use skein_output::{
    Column, TableRow, column, name_and_json,
    text::{self, printable},
};
use skein_proto::{
    convert::duration_to_wire,
    v1::{EntryNode, EntryPointConfig, TestEntryPointRequest},
};
use tokio::{net::lookup_host, time::timeout};

use crate::{app::App, failure::Result, files};

const MAX_SECRET_BYTES: u64 = 16 << 10;
const LOOKUP_WITHIN: Duration = Duration::from_secs(1);

/// Let DNS records or a floating address follow the ready nodes
#[derive(Debug, clap::Subcommand)]
pub enum EntryPointCommand {
    Set(SetArgs),
    /// Show which nodes the entry point leads to
    #[command(after_help = "Example:\n  skein cluster entry-point status")]
    Status,
    /// Let every master call the provider, as the leader does
    #[command(after_help = "Example:\n  skein cluster entry-point test")]
    Test,
    /// Stop calling the provider, and leave the records or addresses as they are
    #[command(after_help = "Example:\n  skein cluster entry-point off")]
    Off,
}

/// Configure and test the provider
///
/// Each master points the names at the ready nodes once, which replaces their current addresses. From then on, the
/// leader calls the provider whenever a node is lost, returns, or is about to reboot. The command replaces all earlier
/// settings of the entry point, except for the secret of the same provider.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein cluster entry-point set cloudflare shop.example.com --secret-file token
  skein cluster entry-point set rfc2136 example.com --secret-file key --option server=192.0.2.53
  skein cluster entry-point set hetzner 203.0.113.7 --secret-file token")]
pub struct SetArgs {
    /// rfc2136, cloudflare, hetzner, or an executable in the masters' provider directory
    provider: String,
    /// DNS names or floating addresses that the provider may change
    #[arg(required = true, value_name = "NAME", value_delimiter = ',')]
    names: Vec<String>,
    /// File with the provider's token or TSIG key; - reads standard input
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// Option of the provider; can be repeated
    #[arg(long = "option", value_name = "KEY=VALUE")]
    options: Vec<String>,
    /// TTL of the records, in seconds or with a unit [default: 60s, or 0s for floating addresses]
    #[arg(long, value_name = "DURATION", value_parser = parse_ttl)]
    ttl: Option<Duration>,
    /// Use the nodes' own addresses even if they are private, for visitors inside that network
    #[arg(long)]
    private: bool,
}

/// Zone files state a TTL without a unit.
fn parse_ttl(text: &str) -> Result<Duration, humantime::DurationError> {
    text.parse().map(Duration::from_secs).or_else(|_| humantime::parse_duration(text))
}

pub async fn run(app: &App, command: EntryPointCommand) -> Result<()> {
    match command {
        EntryPointCommand::Set(args) => set(app, args).await,
        EntryPointCommand::Status => status(app).await,
        EntryPointCommand::Test => {
            if app.api.entry_point().await?.config.is_none_or(|config| config.provider.is_empty()) {
                return Err(failed!("no provider is set\nnext: skein cluster entry-point set --help"));
            }
            let (_, failed) = test_masters(app, TestEntryPointRequest::default()).await?;
            require_all(&failed)?;
            app.report("the provider works on every master\n")
        }
        EntryPointCommand::Off => {
            let secret = app.api.entry_point().await?.config.unwrap_or_default().secret;
            store(app, EntryPointConfig::default()).await?;
            if !secret.is_empty() {
                app.terminal
                    .note(&format!("the provider's secret stays until you run skein secret rm {secret}"));
            }
            app.report(
                "the entry point no longer follows the nodes; its records or addresses stay as they are\n",
            )
        }
    }
}

async fn set(app: &App, args: SetArgs) -> Result<()> {
    let read = |file: PathBuf| {
        files::read_text_argument(&app.folder, &file, MAX_SECRET_BYTES)
            .and_then(
                |text| if text.trim().is_empty() { Err(std::io::Error::other("is empty")) } else { Ok(text) },
            )
            .map_err(|error| usage!("--secret-file {}: {error}", file.display()))
    };
    let content = args.secret_file.map(read).transpose()?;
    // A secret for each provider, so that none ever receives that of another.
    let own_secret = format!("skein-entry-point-{}", args.provider);
    let current = app.api.entry_point().await?.config.unwrap_or_default();
    let keeps_secret =
        content.is_none() && (current.provider == args.provider || current.secret == own_secret);
    let config = EntryPointConfig {
        provider: args.provider,
        names: args.names.iter().map(|name| name.trim().trim_end_matches('.').to_lowercase()).collect(),
        options: args.options,
        secret: match content {
            Some(_) => own_secret,
            None if keeps_secret => current.secret,
            None => String::new(),
        },
        ttl: args.ttl.map(duration_to_wire),
        private: args.private.then_some(true),
    };
    let request = TestEntryPointRequest {
        config: Some(config.clone()),
        secret_content: content.clone().unwrap_or_default(),
        ..Default::default()
    };
    let (passed, failed) = test_masters(app, request).await?;
    if passed == 0 {
        let others =
            if config.names.len() > 1 { ", but some names may already lead to the nodes" } else { "" };
        return Err(failed!(
            "the provider failed, so the settings stay as they were{others}\n\
             next: fix the cause shown above, and repeat this command"
        ));
    }
    if let Some(content) = content {
        app.api.set_secret(&config.secret, BTreeMap::new(), content, false).await?;
    }
    let (hosts, names) = (config.names.clone(), config.names.join(", "));
    store(app, config).await?;
    let (entries, others): (Vec<_>, Vec<_>) =
        app.api.entry_point().await?.nodes.into_iter().partition(|node| node.obstacle.is_empty());
    warn_about_ipv6(app, &hosts, &entries).await;
    let entries =
        Vec::from_iter(entries.iter().map(|node| format!("{} ({})", node.name, node.addresses.join(", "))));
    app.report(&format!(
        "the entry point {names} follows the ready nodes: {}\n",
        printable(&entries.join(", "))
    ))?;
    for node in others {
        app.terminal.note(&printable(&format!("{} is left out: {}", node.name, node.obstacle)));
    }
    require_all(&failed)
}

/// The provider keeps AAAA records while no node has an IPv6 address, so they would still lead to a lost server.
async fn warn_about_ipv6(app: &App, names: &[String], entries: &[EntryNode]) {
    let known = Vec::from_iter(entries.iter().flat_map(|node| &node.addresses));
    for name in names.iter().filter(|_| !known.iter().any(|address| address.contains(':'))) {
        let Ok(Ok(found)) = timeout(LOOKUP_WITHIN, lookup_host((name.as_str(), 0))).await else { continue };
        let found = Vec::from_iter(found.map(|socket| socket.ip()));
        // The addresses of a proxy in front of the nodes are not a concern.
        let is_direct = found.iter().any(|address| known.contains(&&address.to_string()));
        if let Some(other) = found.iter().find(|address| is_direct && address.is_ipv6()) {
            app.warn(&format!(
                "{name} also resolves to {other}, which does not follow the nodes; remove that record, or add \
                 each node's IPv6 address to its label {PUBLIC_ADDRESS_LABEL}"
            ));
        }
    }
}

async fn store(app: &App, entry_point: EntryPointConfig) -> Result<()> {
    let known = app.api.cluster_config().await?;
    let mut config = known.config.unwrap_or_default();
    config.entry_point = Some(entry_point);
    app.api.set_cluster_config(config, &known.etag).await.map(drop)
}

/// Any master can become the leader. Returns how many passed, and the names of the others.
async fn test_masters(app: &App, request: TestEntryPointRequest) -> Result<(usize, Vec<String>)> {
    let (mut passed, mut failed) = (0, Vec::new());
    for member in app.api.status().await?.members {
        let request = TestEntryPointRequest { master: member.name.clone(), ..request.clone() };
        let problem = app.api.test_entry_point(request).await?;
        if problem.is_empty() {
            app.terminal.note(&format!("master {}: the provider works", member.name));
            passed += 1;
        } else {
            app.terminal.print_stderr(&printable(&format!("master {}: {problem}", member.name)));
            failed.push(member.name);
        }
    }
    Ok((passed, failed))
}

fn require_all(failed: &[String]) -> Result<()> {
    if failed.is_empty() {
        return Ok(());
    }
    Err(failed!(
        "visitors do not follow the nodes while the leader is {}\n\
         next: fix the cause shown above, and run skein cluster entry-point test",
        failed.join(" or ")
    ))
}

async fn status(app: &App) -> Result<()> {
    let status = app.api.entry_point().await?;
    if app.is_json_or_yaml() {
        return app.print_message("GetEntryPointResponse", &status);
    }
    let config = status.config.unwrap_or_default();
    if config.provider.is_empty() {
        app.terminal.note(
            "no provider leads visitors away from a lost node\nnext: skein cluster entry-point set --help",
        );
    } else {
        let ttl = config.ttl.and_then(|ttl| Duration::try_from(ttl).ok()).unwrap_or_default();
        let (names, ttl) = (config.names.join(", "), text::exact_duration(ttl));
        app.terminal.note(&format!("{names}, through {}, with a TTL of {ttl}", config.provider));
    }
    if !status.problem.is_empty() {
        app.warn(&printable(&format!("the provider fails: {}", status.problem)));
    }
    app.print_list(&Vec::from_iter(status.nodes.into_iter().map(EntryNodeRow)))
}

struct EntryNodeRow(EntryNode);

impl TableRow for EntryNodeRow {
    const COLUMNS: &'static [Column] =
        &[column("NODE"), column("ADDRESSES"), column("PUBLISHED"), column("REASON")];

    fn cells(&self, _now: Timestamp) -> Vec<String> {
        let EntryNode { name, addresses, is_published, obstacle } = self.0.clone();
        vec![name, addresses.join(","), if is_published { "yes" } else { "no" }.to_owned(), obstacle]
    }

    name_and_json!(|row| row.0.name.clone(), "EntryNode", &row.0);
}
