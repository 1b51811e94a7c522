//! `skein cluster join-token`: prints the command that starts a new node or master.

use std::{net::SocketAddr, time::Duration};

use skein_proto::{
    convert::duration_to_wire,
    v1::{CreateTokenRequest, TokenKind},
};

use crate::{app::App, command::access::token::print_new, failure::Result};

/// Print the command that joins a new machine to the cluster
#[derive(Debug, clap::Subcommand)]
pub enum JoinTokenCommand {
    /// Print the command that joins a new node
    #[command(after_help = "\
Examples:
  skein cluster join-token node
  skein cluster join-token node --uses 20 --valid-for 2h
  skein cluster join-token node --node n4")]
    Node {
        /// Maximum number of nodes that can join with the token [default: unlimited]
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        uses: Option<u32>,
        /// Allow only the node with this name to join
        #[arg(long, value_name = "NAME")]
        node: Option<String>,
        /// How long the token is valid [default: 1d]
        #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
        valid_for: Option<Duration>,
    },
    /// Print the command that joins a new master
    #[command(after_help = "Example:\n  skein cluster join-token master")]
    Master {
        /// How long the token is valid [default: 1h]
        #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
        valid_for: Option<Duration>,
    },
}

pub async fn run(app: &App, command: JoinTokenCommand) -> Result<()> {
    let (kind, role, uses, node, valid_for) = match command {
        JoinTokenCommand::Node { uses, node, valid_for } => (TokenKind::Node, "node", uses, node, valid_for),
        JoinTokenCommand::Master { valid_for } => (TokenKind::Master, "master", None, None, valid_for),
    };
    let request = CreateTokenRequest {
        kind: kind.into(),
        uses: uses.unwrap_or_default(),
        node_name: node.unwrap_or_default(),
        valid_for: valid_for.map(duration_to_wire),
        ..Default::default()
    };
    let created = app.api.create_token(request).await?;
    if let [only] = &created.api_addresses[..]
        && only.parse().is_ok_and(|at: SocketAddr| at.ip().is_loopback())
    {
        app.terminal.note(&format!(
            "warning: other machines cannot reach {only}; docs/operate/machines.md shows how to change the address"
        ));
    }
    print_new(app, &created, &format!("run this as root on the new {role}"), |token| {
        format!("skein join {token}")
    })
}
