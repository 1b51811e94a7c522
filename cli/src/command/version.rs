//! `skein version`: shows the client and master versions.

use serde_json::json;
use skein_output::{OutputFormat, pretty, yaml};

use crate::{app::App, failure::Result};

/// Show the client and master versions
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  skein version\n  skein version --client")]
pub struct VersionArgs {
    /// Show only the client version, without contacting a master
    #[arg(long)]
    pub client: bool,
}

/// # Errors
/// When no master is reachable. The client version has already been printed in that case.
pub async fn run(app: &App, args: &VersionArgs) -> Result<()> {
    let client = env!("CARGO_PKG_VERSION");
    let status = if args.client { None } else { Some(app.api.status().await) };
    let (master, failure) = match status {
        Some(Ok(status)) => (Some(json!({ "name": status.name, "version": status.version })), None),
        Some(Err(failure)) => (None, Some(failure)),
        None => (None, None),
    };
    let value = json!({ "client": client, "master": master });
    let text = match app.format {
        OutputFormat::Json => pretty(&value),
        OutputFormat::Yaml => yaml::render(&value),
        OutputFormat::Name => format!("{client}\n"),
        OutputFormat::Table | OutputFormat::Wide => {
            let master = value["master"]["version"].as_str().map(|version| {
                format!("master {version} ({})\n", value["master"]["name"].as_str().unwrap_or_default())
            });
            format!("skein  {client}\n{}", master.unwrap_or_default())
        }
    };
    app.terminal.print(&text)?;
    failure.map_or(Ok(()), Err)
}
