//! Reports what the restore of a lost node discards, and what it leaves there.

use std::collections::{BTreeMap, BTreeSet};

use skein_common::Timestamp;
use skein_output::text;
use skein_proto::v1::{DataNeed, Node, NodeData};

use super::RestoreArgs;
use crate::{
    app::App,
    command::resources::volume::undeployed,
    failure::{Failure, Result},
};

/// The node's data that numbered replicas need, and of whose users none is among the `saved` replicas.
fn unsaved(node: &Node, saved: BTreeSet<String>) -> impl Iterator<Item = &NodeData> {
    node.data.iter().filter(move |data| {
        matches!(data.need(), DataNeed::InUse | DataNeed::Stopped)
            && data.owner.rsplit_once('.').is_some_and(|(_, slot)| slot.parse::<u32>().is_ok())
            && !node.data.iter().any(|other| other.source == data.source && saved.contains(&other.owner))
    })
}

/// Shows which writes the restores discard, before any of them starts. `saved` has the replicas with any backup, even
/// one that the options do not select.
pub(super) async fn confirm_loss(
    app: &App,
    args: &RestoreArgs,
    lost: &Node,
    backup_dates: BTreeMap<&str, Timestamp>,
    saved: BTreeSet<String>,
) -> Result<()> {
    let (node, until) =
        (skein_output::node::name(lost), text::instant(lost.liveness_at.as_ref()).unwrap_or_else(text::now));
    for NodeData { source, owner, .. } in unsaved(lost, saved) {
        app.warn(&text::printable(&format!("{source} of {owner} has no backup")));
    }
    let spans = backup_dates.into_iter().map(|(name, from)| {
        let [start, end] = [from, until].map(text::rfc3339_seconds);
        format!("  {name}: {}, from {start} to {end}", text::duration(until.since(from)))
    });
    let spans = Vec::from_iter(spans).join("\n");
    if spans.is_empty() {
        return Ok(());
    }
    app.terminal.print_stderr(&format!(
        "This discards the writes between each backup and the loss of {node}:\n{spans}"
    ));
    if !args.yes && app.terminal.can_prompt() && !app.terminal.confirm("Restore?").await {
        return Err(failed!("nothing was restored; the replicas keep waiting for {node}"));
    }
    Ok(())
}

/// Backups do not contain a project's checkout, and services that refer to the host still wait for their home.
async fn report_lost_homes(app: &App, lost: &Node) -> Result<()> {
    let (services, node) = (app.api.services(&[]).await?, skein_output::node::name(lost));
    let homes = services.iter().filter_map(|one| crate::images::spec_of(one)?.placement.home);
    let stacks: BTreeSet<_> =
        homes.filter(|home| home.is_on(&lost.id, node)).map(|home| home.stack).collect();
    for stack in stacks {
        app.terminal.note(&format!(
            "The home of {stack} was on {node}, so services that need other files of that host keep waiting. To give it \
             a new home, run skein compose up -d --move-home in a checkout on the node with its data."
        ));
    }
    Ok(())
}

/// Explains what still needs the node. `is_complete` = no deployed replica does; `is_confined` = that is known
/// only of the caller's stacks.
pub(super) async fn report_remains(
    app: &App,
    args: &RestoreArgs,
    lost: &Node,
    is_complete: bool,
    is_confined: bool,
) -> Result<()> {
    report_lost_homes(app, lost).await?;
    let name = args.node.as_deref().unwrap_or_default();
    let rest = match app.api.node(name).await {
        // It was removed during the restore.
        Err(failure) if failure.is_not_found() => Node::default(),
        found => found?,
    };
    let undeployed = undeployed::suggest_restores(app, &rest, args.to.as_deref()).await?;
    if is_complete && undeployed.is_empty() {
        let whose = if is_confined { " of your stacks" } else { "" };
        app.report(&format!("no replica{whose} depends on the volumes of {name}\n"))?;
    }
    Ok(())
}

/// `unsaved_on` is the lost node, if some of its data has no backup.
pub(super) fn not_restored(count: usize, total: usize, unsaved_on: Option<&str>) -> Failure {
    let abandon = unsaved_on.map(|node| {
        format!("\nnext: for data without a backup, bring the node back, or give it up: skein node rm {node} --force")
    });
    failed!(
        "{count} of {total} replicas were not restored\nnext: fix the causes above and retry{}",
        abandon.unwrap_or_default()
    )
}
