//! `skein volume move`.

use clap_complete::ArgValueCompleter;
use skein_proto::v1::MoveVolumesRequest;

use super::ended_early;
use crate::{app::App, completion, failure::Failure, terminal::meter::ProgressMeter};

/// Move the volumes of a stopped stack or service to another node
///
/// Services that share the data also move, and all of them then start on that node. The data is transferred through the
/// backup repository. The original volumes remain until you delete them with skein volume rm.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  skein volume move shop --to n3\n  skein volume move shop_db --node n1 --to n3"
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
}

pub async fn run(app: &App, args: MoveArgs) -> Result<(), Failure> {
    let MoveArgs { target, to, node, accept_storage_change } = args;
    let request = MoveVolumesRequest {
        target,
        to_node: to.clone(),
        node: node.unwrap_or_default(),
        accept_storage_change,
    };
    let mut responses = app.api.move_volumes(request).await?;
    app.on_interrupt("the move continues in the background; next: skein volume ls".to_owned());
    let mut meter = ProgressMeter::new(&app.terminal);
    while let Some(response) = responses.message().await? {
        if let Some(progress) = &response.progress {
            meter.show(&format!("copying {}", response.volume), progress);
        } else if !response.moved_replicas.is_empty() {
            meter.clear();
            app.report(&format!("the volumes of {} are now on {to}\n", response.moved_replicas.join(", ")))?;
            app.terminal
                .note("next: start the services, check them, then delete the originals with skein volume rm");
            return Ok(());
        }
    }
    Err(ended_early("skein volume ls, which shows the copy that each replica uses"))
}
