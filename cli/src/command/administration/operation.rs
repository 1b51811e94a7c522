//! `skein operation`: lists, shows and cancels the operations that other commands have started.

use crate::{app::App, failure::Result};

/// Show or cancel operations, such as a move of data, or the restore or retirement of a node
///
/// The masters finish an operation even if the command that started it exits.
#[derive(Debug, clap::Subcommand)]
pub enum OperationSubcommand {
    /// List running and recent operations
    #[command(visible_alias = "list", after_help = "Example:\n  skein operation ls")]
    Ls,
    /// Show the steps of an operation, with their progress and results
    #[command(after_help = "Example:\n  skein operation inspect 3k7q")]
    Inspect {
        /// Operation ID or ID prefix, as shown by skein operation ls
        id: String,
    },
    /// Cancel the unfinished steps of an operation
    ///
    /// Finished steps are not undone. A replica that has already moved still loads its dump.
    #[command(after_help = "Example:\n  skein operation cancel 3k7q")]
    Cancel {
        /// Operation ID or ID prefix, as shown by skein operation ls
        id: String,
    },
}

pub async fn run(app: &App, command: OperationSubcommand) -> Result<()> {
    match command {
        OperationSubcommand::Ls => app.print_list(&app.api.operations().await?),
        OperationSubcommand::Inspect { id } => app.print_one(&app.api.operation(&id).await?),
        OperationSubcommand::Cancel { id } => {
            let operation = app.api.cancel_operation(&id).await?;
            let outcome = if operation.message.is_empty() { "has already finished" } else { "canceled" };
            app.print_done(&operation, &format!("operation {} {outcome}", operation.id))
        }
    }
}
