//! `skein context`: manages contexts, which store a cluster's master addresses and credentials under a name.

use std::path::Path;

use clap_complete::ArgValueCompleter;
use skein_output::OutputFormat;

use crate::{
    completion,
    failure::Result,
    target::{self, contexts},
    terminal::Terminal,
};

/// Manage contexts (named clusters) and switch between them
#[derive(Debug, clap::Subcommand)]
pub enum ContextCommand {
    Ls(LsArgs),
    /// Set the current context
    Use(UseArgs),
    Add(AddArgs),
    /// Remove a context
    #[command(visible_alias = "remove")]
    Rm(UseArgs),
}

/// List contexts; * marks the current one
#[derive(Debug, clap::Args)]
#[command(visible_alias = "list", after_help = "Example:\n  skein context ls")]
pub struct LsArgs {}

/// Select or remove a context
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  skein context use prod\n  skein context rm prod")]
pub struct UseArgs {
    /// Name of the context
    #[arg(add = ArgValueCompleter::new(completion::contexts))]
    pub name: String,
}

/// Add a context (a name for a cluster's master addresses)
///
/// For a cluster with users, skein login adds the context for you. The first context that you add becomes the current
/// context.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein context add prod m1.example:7070,m2.example:7070,m3.example:7070")]
pub struct AddArgs {
    /// Name of the context
    pub name: String,
    /// Master addresses
    #[arg(required = true, value_name = "HOST:PORT,...", value_delimiter = ',')]
    pub masters: Vec<String>,
}

/// # Errors
/// When the file cannot be read or written, or the context is unknown.
pub fn run(terminal: &Terminal, format: OutputFormat, path: &Path, command: ContextCommand) -> Result<()> {
    let mut stored = contexts::load(path)?;
    let said = match command {
        ContextCommand::Ls(_) => return Ok(terminal.print_list(&stored.rows(), format)?),
        ContextCommand::Use(args) => {
            stored.make_current(&args.name)?;
            format!("{} is the current context", args.name)
        }
        ContextCommand::Add(args) => {
            stored.add(&args.name, target::parse(&args.masters)?);
            format!("{} added to {}", args.name, path.display())
        }
        ContextCommand::Rm(args) => {
            stored.remove(&args.name)?;
            format!("{} removed", args.name)
        }
    };
    contexts::save(path, &stored)?;
    Ok(terminal.print_line(&said)?)
}
