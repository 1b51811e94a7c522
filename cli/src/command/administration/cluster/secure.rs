//! `skein cluster secure`: lists peers that still connect without TLS, and disables plaintext connections.

use std::collections::BTreeMap;

use skein_common::Timestamp;
use skein_proto::{convert::timestamp_from_wire, v1::PlainClient};

use crate::{app::App, failure::Result};

/// Show or finish the migration to TLS
///
/// After a cluster key is added to an existing cluster, the masters accept both TLS and plaintext connections until
/// --finish permanently disables plaintext. Containers are not affected.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein cluster secure             list nodes and clients that still connect without TLS
  skein cluster secure --finish    reject plaintext connections from now on")]
pub struct SecureArgs {
    /// Accept only TLS connections from now on
    #[arg(long)]
    pub finish: bool,
    /// Finish even if some nodes or masters have no key; they are disconnected until they get one
    #[arg(long, requires = "finish")]
    pub force: bool,
}

pub async fn run(app: &App, args: &SecureArgs) -> Result<()> {
    if args.finish {
        app.api.require_tls(args.force).await?;
        return app.report("the masters now accept only encrypted connections\n");
    }
    let security = app.api.security().await?;
    let text = if !security.has_cluster_key {
        "this cluster uses plaintext connections and has no authentication\n\
         next: run skein-master new-key cluster.key and copy the file to each master (docs/operate/enable-tls.md)\n"
            .to_owned()
    } else if security.requires_tls {
        "the masters accept only encrypted connections\n".to_owned()
    } else {
        progress(&security.nodes_without_key, &security.plain_clients)
    };
    Ok(app.terminal.print(&text)?)
}

fn progress(nodes: &[String], clients: &[PlainClient]) -> String {
    let mut text = "the masters accept both TLS and plaintext connections\n".to_owned();
    if !nodes.is_empty() {
        text.push_str(&format!("nodes without a key: {}\n", nodes.join(", ")));
    }
    let last: BTreeMap<&str, &PlainClient> =
        clients.iter().map(|client| (client.address.as_str(), client)).collect();
    for client in last.values() {
        let at = client.at.and_then(|at| timestamp_from_wire("at", at).ok());
        let at = at.filter(|at| *at > Timestamp::default()).map(|at| format!(", last seen at {at}"));
        text.push_str(&format!(
            "without TLS: {} ({}{})\n",
            client.address,
            client.call,
            at.unwrap_or_default()
        ));
    }
    text.push_str(if nodes.is_empty() && clients.is_empty() {
        "next: skein cluster secure --finish\n"
    } else {
        "next: check that these agents are connected, and log in on these machines with skein login\n"
    });
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_lists_plaintext_peers_and_the_next_command() {
        let client = |address: &str| PlainClient {
            address: address.to_owned(),
            call: "NodeService/ListNodes".to_owned(),
            at: None,
        };
        let text = progress(&["n2".to_owned()], &[client("10.0.0.9"), client("10.0.0.9")]);
        assert_eq!(
            text.lines().skip(1).collect::<Vec<_>>(),
            [
                "nodes without a key: n2",
                "without TLS: 10.0.0.9 (NodeService/ListNodes)",
                "next: check that these agents are connected, and log in on these machines with skein login",
            ]
        );
        assert!(progress(&[], &[]).ends_with("next: skein cluster secure --finish\n"));
    }
}
