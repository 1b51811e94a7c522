//! `skein operation`: lists, shows and cancels the operations that other commands have started.

use crate::{app::App, failure::Result};

/// Show or cancel operations, such as a move of data, or the restore or retirement of a node
///
/// The masters finish an operation even if the command that started it exits.
#[derive(Debug, clap::Subcommand)]
pub enum OperationSubcommand {
    Ls(LsArgs),
    Inspect(InspectArgs),
    Cancel(CancelArgs),
}

/// List running and recent operations
#[derive(Debug, clap::Args)]
#[command(visible_alias = "list", after_help = "Example:\n  skein operation ls")]
pub struct LsArgs {}

/// Show the steps of an operation, with their progress and results
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein operation inspect 3k7q")]
pub struct InspectArgs {
    /// Operation ID or ID prefix, as shown by skein operation ls
    pub id: String,
}

/// Cancel the unfinished steps of an operation
///
/// Finished steps are not undone. A replica that has already moved still loads its dump.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein operation cancel 3k7q")]
pub struct CancelArgs {
    /// Operation ID or ID prefix, as shown by skein operation ls
    pub id: String,
}

/// # Errors
/// When the command fails.
pub async fn run(app: &App, command: OperationSubcommand) -> Result<()> {
    match command {
        OperationSubcommand::Ls(_) => app.print_list(&app.api.operations().await?),
        OperationSubcommand::Inspect(args) => app.print_one(&app.api.operation(&args.id).await?),
        OperationSubcommand::Cancel(args) => {
            let operation = app.api.cancel_operation(&args.id).await?;
            let outcome = if operation.message.is_empty() { "has already finished" } else { "canceled" };
            app.print_done(&operation, &format!("operation {} {outcome}", operation.id))
        }
    }
}
