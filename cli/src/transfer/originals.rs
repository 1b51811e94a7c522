//! Finds the data of Docker Compose that a takeover would leave behind, because it is in no named volume and is not sent.
//!
//! Invariant: only a mount that the cluster does not have yet is checked.

use std::path::Path;

use skein_common::service::{Mount, ServiceSpec};
use skein_compose::{ProjectPath, Stack};
use skein_project_files::{PathRole, role_of_path};
use skein_proto::v1::{Liveness, Node, NodeStorage, StorageQuery};

use super::{
    local_node,
    stale_copies::{may_be_data, physical},
};
use crate::{app::App, failure::Result};

/// A mount that starts empty or with this computer's files.
struct NewMount<'a> {
    service: &'a ServiceSpec,
    mount: &'a Mount,
}

/// Returns a sentence for each new mount at whose target a container of Docker Compose has other data. `new` are the
/// paths that no deployed service has as a volume.
pub(super) async fn left_behind(
    app: &App,
    stack: &Stack,
    deployed: &[ServiceSpec],
    new: &[&ProjectPath],
) -> Result<Vec<String>> {
    let mounts = new_mounts(stack, deployed, new);
    if mounts.is_empty() {
        return Ok(Vec::new());
    }
    let nodes = app.api.nodes().await?;
    let ready = nodes.iter().filter(|node| node.liveness() == Liveness::Ready).map(|node| node.id.clone());
    let survey = app.api.survey(ready.collect(), mounts.iter().map(NewMount::query).collect()).await?;
    let home =
        stack.services.iter().find_map(|one| one.spec.placement.home.as_ref()).map(|home| &home.node_id);
    let local = local_node::find(&nodes).map(|node| &node.id).or(home).map(String::as_str);
    let describe = |(position, one): (usize, &NewMount<'_>)| {
        let (node, source) = one.original(position, stack, &survey, local)?;
        let (name, target, node) = (&one.service.name, &one.mount.target, node_name(&nodes, node));
        let remedy = if one.mount.source.is_empty() {
            "to keep it, mount that volume by its name"
        } else {
            "deploy from that directory's project first, on that node"
        };
        Some(format!(
            "{name} would start without the data that Docker Compose has at {target}, which is in {source} on {node}: \
             {remedy}"
        ))
    };
    Ok(mounts.iter().enumerate().filter_map(describe).collect())
}

fn node_name<'a>(nodes: &'a [Node], id: &'a str) -> &'a str {
    let description = nodes.iter().find(|node| node.id == id).and_then(|node| node.description.as_ref());
    description.map_or(id, |one| one.name.as_str())
}

fn new_mounts<'a>(stack: &'a Stack, deployed: &[ServiceSpec], new: &[&ProjectPath]) -> Vec<NewMount<'a>> {
    // The whole project can contain ignored data.
    let paths: Vec<_> = new.iter().filter(|path| path.key == "./" || may_be_data(path)).collect();
    let mut found = Vec::new();
    for service in stack.services.iter().map(|one| &one.spec).filter(|spec| spec.is_in_project()) {
        let mounts = &service.container.mounts;
        // An anonymous volume inside another mount only keeps the image's files visible, such as `node_modules`.
        let is_mask = |inner: &Mount| {
            mounts.iter().any(|outer| outer != inner && Path::new(&inner.target).starts_with(&outer.target))
        };
        let is_new = |mount: &&Mount| {
            if mount.is_anonymous_volume() {
                // At a home, the masters take it over.
                service.placement.home.is_none()
                    && !is_mask(mount)
                    && deployed.iter().all(|known| known.name != service.name)
            } else {
                paths.iter().any(|path| path.name == mount.source)
            }
        };
        let writable = mounts.iter().filter(|mount| !mount.read_only && service.protects(&mount.target));
        found.extend(writable.filter(is_new).map(|mount| NewMount { service, mount }));
    }
    found
}

impl NewMount<'_> {
    fn query(&self) -> StorageQuery {
        StorageQuery {
            source: self.mount.source.clone(),
            project: self.service.project_name().to_owned(),
            target: self.mount.target.clone(),
            service: String::new(),
        }
    }

    /// The ID of a node, and the path or volume there. `position` is that of the mount's query.
    fn original<'a>(
        &self,
        position: usize,
        stack: &Stack,
        survey: &'a [NodeStorage],
        local: Option<&str>,
    ) -> Option<(&'a str, &'a str)> {
        let reports =
            || survey.iter().filter_map(|node| Some((node.node_id.as_str(), node.found.get(position)?)));
        // An earlier deployment has created the volume.
        if reports().any(|(_, found)| found.exists) {
            return None;
        }
        // Another service of the project can have the same target.
        let is_used = |node: &str, source: &str| {
            let mut mounts = stack.services.iter().flat_map(|one| &one.spec.container.mounts);
            let mut paths = stack.paths.iter().chain(&stack.inactive_paths);
            mounts.any(|mount| Path::new(&mount.source) == Path::new(source))
                || (local == Some(node) && paths.any(|path| physical(&path.local) == Path::new(source)))
        };
        reports()
            .flat_map(|(node, found)| found.compose_sources.iter().map(move |source| (node, source.as_str())))
            .find(|(node, source)| {
                source.starts_with('/') != self.mount.source.is_empty() && !is_used(node, source)
            })
    }
}

/// Returns a warning for each path with data that a project's first deployment from a node does not send.
pub(super) async fn unsent_paths(app: &App, stack: &Stack, deployed: &[ServiceSpec]) -> Result<Vec<String>> {
    let has_data = |path: &&ProjectPath| {
        path.holds_data
            && path.local.read_dir().map_or_else(|_| path.local.is_file(), |mut all| all.next().is_some())
            && role_of_path(&path.project, &path.local).is_ok_and(|role| role != PathRole::Source)
    };
    let paths: Vec<_> =
        stack.inactive_paths.iter().filter(|_| deployed.is_empty()).filter(has_data).collect();
    let has_home = stack.services.iter().any(|one| one.spec.placement.home.is_some());
    if paths.is_empty() || has_home || local_node::find(&app.api.nodes().await?).is_none() {
        return Ok(Vec::new());
    }
    let describe = |path: &ProjectPath| {
        format!(
            "{} is not sent, because only an inactive profile mounts it: run that service here before you use it from \
             another computer",
            path.key
        )
    };
    Ok(paths.into_iter().map(describe).collect())
}

#[cfg(test)]
mod tests {
    use skein_proto::v1::FoundStorage;

    use super::*;
    use crate::transfer::path_checks::tests::read;

    #[test]
    fn a_new_mount_must_not_ignore_the_data_of_docker_compose() {
        for (mounts, source, local, exists, is_left) in [
            ("'./data:/d'", "/srv/shop/data", None, false, true),
            ("'./data:/d'", "/srv/shop/data", Some("n2"), false, true),
            ("'./data:/d'", "/opt/shop/data", Some("n1"), false, true),
            ("'./data:/d'", "/srv/shop/data", Some("n1"), false, false),
            ("'./data:/d'", "/srv/shop/data", None, true, false),
            ("'./data:/d'", "a1b2", None, false, false),
            ("/d", "a1b2", Some("n1"), false, true),
            ("'rows:/d', /d/node_modules", "a1b2", Some("n1"), false, false),
        ] {
            let stack = read(format!(
                "services: {{ db: {{ image: a, volumes: [{mounts}] }} }}\nvolumes: {{ rows: {{}} }}"
            ));
            let found =
                FoundStorage { exists, compose_sources: vec![source.to_owned()], ..Default::default() };
            let survey = [NodeStorage { node_id: "n1".to_owned(), found: vec![found], ..Default::default() }];
            let new = new_mounts(&stack, &[], &Vec::from_iter(&stack.paths));
            let original = new.first().and_then(|one| one.original(0, &stack, &survey, local));
            assert_eq!(original.is_some(), is_left, "{mounts} {source} {local:?}");
            assert!(new_mounts(&stack, &[stack.services[0].spec.clone()], &[]).is_empty());
        }
    }
}
