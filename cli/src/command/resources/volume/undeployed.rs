//! Finds the backups of the data that removed services have left on a lost node.
//!
//! Invariant: it only suggests restores, because the cluster knows neither the constraints of a removed service nor
//! whether it is still wanted. No suggestion concerns a deployed service, whose current data it would replace.

use std::{collections::BTreeSet, path::Path};

use skein_master_state::state::volumes::{HostPath, is_derived_name};
use skein_output::{
    node, service, text,
    volume::{replica, short_id},
};
use skein_proto::v1::{Availability, DataKind, DataNeed, Liveness, Node, NodeData, VolumeBackup};

use crate::{app::App, failure::Result};

/// Prints how to restore such data, preferably on the node `to`. Returns the sources that have a backup.
///
/// # Errors
/// When the backups, services or nodes cannot be listed.
pub async fn suggest_restores(app: &App, lost: &Node, to: Option<&str>) -> Result<BTreeSet<String>> {
    let is_unused = |source: &&String| {
        lost.data.iter().all(|one| one.source != **source || one.need() == DataNeed::Removed)
    };
    let sources: BTreeSet<_> = lost.data.iter().map(|one| &one.source).filter(is_unused).collect();
    let mut saved = BTreeSet::new();
    if sources.is_empty() {
        return Ok(saved);
    }
    let (services, nodes) = (app.api.services(&[]).await?, app.api.nodes().await?);
    let mut backups = app.api.volume_backups("", false).await?.backups;
    backups.retain(|backup| services.iter().all(|one| service::name(one) != backup.service));
    let usable = nodes
        .iter()
        .filter(|one| one.liveness() == Liveness::Ready && one.availability() == Availability::Active);
    let to = to.or_else(|| usable.map(node::name).min()).unwrap_or("NODE");
    for source in sources {
        let own = backups
            .iter()
            .filter(|backup| lost.data.iter().any(|data| data.source == *source && contains(backup, data)));
        let Some(latest) = own.max_by_key(|one| text::instant(one.created_at.as_ref())) else { continue };
        let warning = format!(
            "warning: {source} has a backup, but was not restored, because {} is not deployed",
            latest.service
        );
        app.terminal.print_stderr(&text::printable(&warning));
        app.terminal.print_stderr(&text::printable(&next_step(latest, source, to)));
        saved.insert(source.clone());
    }
    Ok(saved)
}

fn needs_service(backup: &VolumeBackup) -> bool {
    backup.volumes.iter().any(|name| is_derived_name(&backup.stack, name))
}

/// A dump lists no volumes, and stands for all data of its replica.
fn contains(backup: &VolumeBackup, data: &NodeData) -> bool {
    let is_saved = |path| backup.volumes.contains(&HostPath::new(&backup.stack, path).name);
    backup.slot > 0
        && replica(backup) == data.owner
        && (backup.volumes.is_empty()
            || backup.volumes.contains(&data.source)
            || (data.kind() == DataKind::BindMount && Path::new(&data.source).ancestors().any(is_saved)))
}

/// Only volumes can be restored without a service. Each is named, because several backups may share it.
fn next_step(backup: &VolumeBackup, source: &str, to: &str) -> String {
    let restore = format!("skein volume restore {} --backup {} --to {to}", replica(backup), short_id(backup));
    if backup.volumes.is_empty() || needs_service(backup) {
        format!("next: deploy {} again, then run {restore}", backup.service)
    } else {
        format!("next: {restore} --volume {source}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_contains_only_the_host_paths_below_those_that_it_lists() {
        let backup = VolumeBackup {
            stack: "shop".to_owned(),
            service: "shop_db".to_owned(),
            slot: 1,
            volumes: vec!["shop_host.srv.a".to_owned()],
            ..VolumeBackup::default()
        };
        let found = ["/srv/a", "/srv/a/logs", "/srv/b", "/srv"].map(|source| {
            let (owner, source, kind) = (replica(&backup), source.to_owned(), DataKind::BindMount.into());
            contains(&backup, &NodeData { owner, source, kind, ..NodeData::default() })
        });
        assert_eq!(found, [true, true, false, false]);
    }
}
