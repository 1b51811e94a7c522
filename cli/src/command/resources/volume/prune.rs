//! `skein volume prune`: deletes the anonymous volumes that no replica will use again.

use std::io::{self, IsTerminal as _};

use clap_complete::ArgValueCompleter;
use futures_util::future::try_join_all;
use skein_output::{node::name, text::printable};
use skein_proto::v1::{DataKind, DataNeed, Node, RemoveVolumeRequest};

use crate::{app::App, completion, failure::Result};

/// Delete the anonymous volumes that services have left behind
///
/// An anonymous volume with data outlives its service, and skein volume ls shows it as left behind. This command lists
/// those volumes, and asks before it deletes them. Use skein volume rm for named volumes.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  skein volume prune\n  skein volume prune --node n1 --yes")]
pub struct PruneArgs {
    /// Delete only volumes on this node
    #[arg(long, value_name = "NODE", add = ArgValueCompleter::new(completion::nodes))]
    pub node: Option<String>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub yes: bool,
}

/// Each volume with its last user. Any other use, such as a mount by name, keeps it, and so does being the
/// best surviving copy.
fn leftovers(node: &Node) -> impl Iterator<Item = (&str, &str)> {
    let is_left = |source: &str| {
        let mut uses = node.data.iter().filter(|one| one.source == source);
        uses.all(|one| {
            !one.best_copy && (one.kind(), one.need()) == (DataKind::AnonymousVolume, DataNeed::LeftBehind)
        })
    };
    node.data
        .iter()
        .filter(move |one| is_left(&one.source))
        .map(|one| (one.source.as_str(), one.owner.as_str()))
}

pub(super) async fn run(app: &App, args: PruneArgs) -> Result<()> {
    let ids = match &args.node {
        Some(node) => vec![node.clone()],
        None => app.api.nodes().await?.into_iter().map(|node| node.id).collect(),
    };
    // A list of nodes omits their data.
    let nodes = try_join_all(ids.iter().map(|id| app.api.node(id))).await?;
    let found =
        Vec::from_iter(nodes.iter().flat_map(|node| leftovers(node).map(move |one| (name(node), one))));
    if found.is_empty() {
        return app.report("no anonymous volumes are left behind\n");
    }
    if !args.yes {
        for (node, (volume, owner)) in &found {
            app.terminal.print_stderr(&printable(&format!("{volume} on {node}, last used by {owner}")));
        }
        if !(io::stdin().is_terminal() && app.terminal.confirm("Delete these volumes and their data?").await)
        {
            let node = args.node.as_ref().map(|node| format!(" --node {node}")).unwrap_or_default();
            return Err(failed!("nothing was deleted\nnext: skein volume prune{node} --yes"));
        }
    }
    // A node that is down must not keep the others from being pruned.
    let mut result = Ok(());
    for (node, (volume, _)) in found {
        let request =
            RemoveVolumeRequest { node: node.to_owned(), name: volume.to_owned(), ..Default::default() };
        match app.api.remove_volume(request).await {
            Ok(_) => app.report(&format!("{volume} removed from {node}\n"))?,
            Err(failure) => result = result.and(Err(failure)),
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use skein_proto::v1::NodeData;

    use super::*;

    #[test]
    fn only_anonymous_volumes_without_another_use_are_pruned() {
        let data = [
            ("old", DataKind::AnonymousVolume, DataNeed::LeftBehind),
            ("last", DataKind::AnonymousVolume, DataNeed::LeftBehind),
            ("stopped", DataKind::AnonymousVolume, DataNeed::Stopped),
            ("named", DataKind::Volume, DataNeed::LeftBehind),
            ("rescued", DataKind::AnonymousVolume, DataNeed::LeftBehind),
            ("rescued", DataKind::Volume, DataNeed::Removed),
        ];
        let data = data.map(|(source, kind, need)| NodeData {
            source: source.to_owned(),
            kind: kind.into(),
            need: need.into(),
            owner: "db.1".to_owned(),
            best_copy: source == "last",
        });
        let node = Node { data: data.into(), ..Node::default() };
        assert_eq!(Vec::from_iter(leftovers(&node)), [("old", "db.1")]);
    }
}
