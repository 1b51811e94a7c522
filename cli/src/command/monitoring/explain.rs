//! `skein explain`: explains why an instance runs on its node, or why it does not run.

pub mod availability;
mod connection;

use std::fmt::Write as _;

use clap_complete::ArgValueCompleter;
use skein_output::{json, table, text};
use skein_proto::v1::{ExplainResponse, Strategy};

use crate::{app::App, completion, failure::Result};

/// Explain scheduler decisions, connections between services, and the loss of a node
#[derive(Debug, clap::Subcommand)]
pub enum ExplainCommand {
    Instance(ExplainInstanceArgs),
    Connection(connection::ConnectionArgs),
    Availability(availability::AvailabilityArgs),
}

/// Show which nodes can run an instance, why the others cannot, and how the best ones score
///
/// The output shows how the scheduler would place the instance now. Nodes are ranked by recent failures of this
/// instance, then by score (placement preferences, then free resources), then by whether they already have the image,
/// by measured usage and by instance count. Priority affects only the order in which instances are placed, not the
/// choice of node.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  skein explain instance shop_web.3\n  \
                        skein explain instance 0c5jk3w2m8q4v --nodes 20 -o json")]
pub struct ExplainInstanceArgs {
    /// Name (shop_web.3) or ID of an instance
    #[arg(value_name = "INSTANCE", add = ArgValueCompleter::new(completion::instances))]
    instance: String,
    /// Number of top-ranked nodes to show
    #[arg(long, value_name = "COUNT", default_value_t = 5)]
    nodes: u32,
}

pub async fn run(app: &App, command: ExplainCommand) -> Result<()> {
    let args = match command {
        ExplainCommand::Instance(args) => args,
        ExplainCommand::Connection(args) => return connection::run(app, args).await,
        ExplainCommand::Availability(args) => return availability::run(app, args).await,
    };
    let explained = app.api.explain(&args.instance, args.nodes).await?;
    let value = json::of_message("ExplainResponse", &explained);
    app.print_document(&value, || format_explanation(&explained))
}

fn format_explanation(explained: &ExplainResponse) -> String {
    let mut told = String::new();
    let place = match explained.node_name.as_str() {
        "" => format!("is not scheduled: {}", explained.explanation),
        node => format!("is on {node}"),
    };
    let strategy = text::enum_word(
        Strategy::try_from(explained.strategy).unwrap_or_default().as_str_name(),
        "STRATEGY_",
    );
    let _ = writeln!(told, "{} {place}", explained.instance_name);
    if !explained.move_obstacle.is_empty() {
        let _ = writeln!(told, "not moved automatically: {}", explained.move_obstacle);
    }
    let nodes = usize::try_from(explained.nodes).unwrap_or(usize::MAX);
    let _ = writeln!(
        told,
        "strategy {strategy}, priority {}, {}",
        explained.priority,
        text::count(nodes, "node")
    );
    if !explained.filters.is_empty() {
        let _ = writeln!(told, "\nEXCLUDED  REASON");
    }
    for filter in &explained.filters {
        let rest = if (filter.examples.len() as u64) < u64::from(filter.nodes) { ", …" } else { "" };
        let _ =
            writeln!(told, "{:<10}{} ({}{rest})", filter.nodes, filter.reason, filter.examples.join(", "));
    }
    if !explained.best.is_empty() {
        told.push('\n');
        told.push_str(&table::render(&explained.best, true, text::now(), None));
    }
    told
}

#[cfg(test)]
mod tests {
    use skein_proto::v1::NodeScore;

    use super::*;

    #[test]
    fn empty_tables_are_omitted() {
        let explained = ExplainResponse {
            instance_name: "web.1".to_owned(),
            explanation: "there are no nodes".to_owned(),
            strategy: Strategy::Spread.into(),
            priority: 50,
            ..Default::default()
        };
        let best = NodeScore { node_name: "n1".to_owned(), ..Default::default() };
        let told = format_explanation(&explained);
        assert_eq!(
            told,
            "web.1 is not scheduled: there are no nodes\nstrategy spread, priority 50, 0 nodes\n"
        );
        let told = format_explanation(&ExplainResponse { nodes: 1, best: vec![best], ..explained });
        assert!(told.contains("priority 50, 1 node\n\nNODE  SCORE"), "{told}");
    }
}
