//! `skein cluster join-token`: prints the command that starts a new node or master.

use std::time::Duration;

use skein_proto::{
    convert::duration_to_wire,
    v1::{CreateTokenRequest, TokenKind},
};

use crate::{app::App, command::token::print_new, failure::Failure};

/// Print the command that joins a new machine to the cluster
#[derive(Debug, clap::Subcommand)]
pub enum JoinTokenCommand {
    Node(NodeArgs),
    Master(MasterArgs),
}

/// Print the command that starts the agent on a new node
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein cluster join-token node
  skein cluster join-token node --uses 20 --valid-for 2h
  skein cluster join-token node --node n4")]
pub struct NodeArgs {
    /// Maximum number of nodes that can join with the token [default: unlimited]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub uses: Option<u32>,
    /// Allow only the node with this name to join
    #[arg(long, value_name = "NAME")]
    pub node: Option<String>,
    /// How long the token is valid [default: 1d]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    pub valid_for: Option<Duration>,
}

/// Print the command that starts a new master
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein cluster join-token master")]
pub struct MasterArgs {
    /// How long the token is valid [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    pub valid_for: Option<Duration>,
}

/// # Errors
/// When the command fails.
pub async fn run(app: &App, args: JoinTokenCommand) -> Result<(), Failure> {
    let valid_for = |duration: Option<Duration>| duration.map(duration_to_wire);
    match args {
        JoinTokenCommand::Node(NodeArgs { uses, node, valid_for: life }) => {
            let node = node.unwrap_or_default();
            let request = CreateTokenRequest {
                kind: TokenKind::Node.into(),
                uses: uses.unwrap_or_default(),
                node_name: node.clone(),
                valid_for: valid_for(life),
                ..Default::default()
            };
            let created = app.api.create_token(request).await?;
            let about = "run this on the new node, replacing ADDRESS with the address that other nodes use to reach it";
            print_new(app, &created, about, |token| node_line(token, &node))
        }
        JoinTokenCommand::Master(MasterArgs { valid_for: life }) => {
            let request = CreateTokenRequest {
                kind: TokenKind::Master.into(),
                valid_for: valid_for(life),
                ..Default::default()
            };
            let created = app.api.create_token(request).await?;
            let about = "run this on the new master, replacing NAME with its name and ADDRESS with the address that \
                 others use to reach it";
            print_new(app, &created, about, master_line)
        }
    }
}

fn node_line(token: &str, name: &str) -> String {
    let name = if name.is_empty() { String::new() } else { format!("--name {name} ") };
    format!(
        "skein-agent run {name}--join {token} --advertise-address ADDRESS --data-dir /var/lib/skein/agent"
    )
}

fn master_line(token: &str) -> String {
    format!("skein-master run --name NAME --address ADDRESS --join {token} --data-dir /var/lib/skein/master")
}
