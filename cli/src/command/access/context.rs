//! `skein context`: manages contexts, which store a cluster's master addresses and credentials under a name.

use std::path::Path;

use clap_complete::ArgValueCompleter;
use skein_output::{OutputFormat, text};

use crate::{
    completion,
    failure::Result,
    target::{self, contexts},
    terminal::Terminal,
};

/// Manage contexts (named clusters) and switch between them
#[derive(Debug, clap::Subcommand)]
pub enum ContextCommand {
    /// List contexts; * marks the current one
    #[command(visible_alias = "list", after_help = "Example:\n  skein context ls")]
    Ls,
    /// Set the current context
    Use(UseArgs),
    /// Add a context (a name for a cluster's master addresses)
    ///
    /// For a cluster with users, skein login adds the context for you. The first context that you add becomes the
    /// current context.
    #[command(
        after_help = "Example:\n  skein context add prod m1.example:7070,m2.example:7070,m3.example:7070"
    )]
    Add {
        /// Name of the context
        name: String,
        /// Master addresses
        #[arg(required = true, value_name = "HOST:PORT,...", value_delimiter = ',')]
        masters: Vec<String>,
    },
    /// Remove a context
    #[command(visible_alias = "remove")]
    Rm(UseArgs),
}

/// Select or remove a context
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  skein context use prod\n  skein context rm prod")]
pub struct UseArgs {
    /// Name of the context
    #[arg(add = ArgValueCompleter::new(completion::contexts))]
    pub name: String,
}

/// # Errors
/// When the file cannot be read or written, or the context is unknown.
pub fn run(terminal: &Terminal, format: OutputFormat, path: &Path, command: ContextCommand) -> Result<()> {
    let mut stored = contexts::load(path)?;
    let said = match command {
        ContextCommand::Ls => return Ok(terminal.print_list(&stored.rows(), format, text::now())?),
        ContextCommand::Use(args) => {
            stored.make_current(&args.name)?;
            format!("{} is the current context", args.name)
        }
        ContextCommand::Add { name, masters } => {
            stored.add(&name, target::parse(&masters)?);
            format!("{name} added to {}", path.display())
        }
        ContextCommand::Rm(args) => {
            stored.remove(&args.name)?;
            format!("{} removed", args.name)
        }
    };
    contexts::save(path, &stored)?;
    Ok(terminal.print_line(&said)?)
}
