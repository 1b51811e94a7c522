//! `skein volume move`.

use clap_complete::ArgValueCompleter;
use skein_proto::v1::MoveDataRequest;

use crate::{
    app::App,
    completion,
    failure::Result,
    progress::{WaitArgs, moves, replacements},
};

/// Move the volumes of a stack or service to another node
///
/// Services that share the data also move, and all of them then start on that node. After a failure, they continue on
/// the source. The original volumes remain until you delete them with skein volume rm.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  skein volume move shop --to n3 --live\n  skein volume move shop_db --node n1 --to n3"
)]
pub struct MoveArgs {
    /// Stack or service
    #[arg(add = ArgValueCompleter::new(completion::stacks))]
    target: String,
    /// Destination node
    #[arg(long, value_name = "NODE", add = ArgValueCompleter::new(completion::nodes))]
    to: String,
    /// Source node; required if the volumes are on several nodes
    #[arg(long, value_name = "NODE", add = ArgValueCompleter::new(completion::nodes))]
    node: Option<String>,
    /// Move even though host paths are not copied
    #[arg(long)]
    accept_storage_change: bool,
    /// Copy while the services run, and stop them only for the last changes; otherwise they must be stopped
    #[arg(long)]
    live: bool,
}

pub async fn run(app: &App, args: MoveArgs) -> Result<()> {
    let MoveArgs { target, to, node, accept_storage_change, live } = args;
    let (to_node, node) = (to.clone(), node.unwrap_or_default());
    let request =
        MoveDataRequest { target, to_node, node, accept_storage_change, live, ..Default::default() };
    let before = if live { app.api.instances("", &request.node).await? } else { Vec::new() };
    moves::follow(app, app.api.move_data(request.clone()).await?).await?;
    let is_moved =
        |name: &str| name.strip_prefix(&request.target).is_some_and(|rest| rest.starts_with(['.', '_']));
    let before = before.into_iter().filter(|one| is_moved(&one.name)).collect();
    replacements::wait(app, before, WaitArgs::default().wait_timeout).await?;
    app.report(&format!("the volumes of {} are now on {to}\n", request.target))?;
    let start = if live { "check the services" } else { "start the services, check them" };
    app.terminal.note(&format!("next: {start}, then delete the originals with skein volume rm"));
    Ok(())
}
