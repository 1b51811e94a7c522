//! `skein compose version`.

use serde_json::json;

use crate::{app::App, conventions::INTERFACE_VERSION, failure::Result};

/// Show the version of Docker Compose that this command is compatible with
///
/// Install scripts compare this number with their minimum. skein version shows the version of Skein.
#[derive(Debug, Default, clap::Args)]
#[command(after_help = "Example:\n  skein compose version --short")]
pub struct InterfaceVersionArgs {
    /// Print only the number
    #[arg(long)]
    short: bool,
    /// Format of the output
    #[arg(long, short, value_parser = ["pretty", "json"])]
    format: Option<String>,
}

pub fn run(app: &App, args: &InterfaceVersionArgs) -> Result<()> {
    Ok(app.terminal.print_line(&match args.format.as_deref() {
        _ if args.short => INTERFACE_VERSION.to_owned(),
        Some("json") => {
            json!({ "version": format!("v{INTERFACE_VERSION}"), "skein": env!("CARGO_PKG_VERSION") }).to_string()
        }
        // Scripts take the fourth word, or the only number.
        _ => format!(
            "Skein Compose version v{INTERFACE_VERSION} (the Docker Compose release that it is compatible with)"
        ),
    })?)
}
