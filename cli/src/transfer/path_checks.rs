//! Rejects a deployment that would split a project's path into copies, where Docker Compose has one directory.
//!
//! Invariant: a mount that the cluster already has is never rejected. The checks run before any path is sent.

use std::path::{Path, PathBuf};

use skein_common::{
    image::with_tag,
    service::{FOREIGN_WRITERS_LABEL, Mount, ServiceSpec},
};
use skein_compose::{ProjectPath, Stack, StackService, input::paths};
use skein_output::{service::is_run, text::printable};
use skein_project_files::{PathRole, role_of_path};
use skein_proto::v1::{FoundStorage, Service};

use super::{local_node, originals, renamed_directory, stale_copies, writer};
use crate::{
    app::App,
    failure::{Failure, Result},
    images::spec_of,
};

/// `known` has the stack's deployed services. `prunes` and `accepts_change` are the flags of the deployment.
pub async fn check_paths(
    app: &App,
    stack: &Stack,
    known: &[Service],
    prunes: bool,
    accepts_change: bool,
) -> Result<()> {
    let deployed: Vec<_> =
        known.iter().filter(|one| !is_run(one) && !one.deleting).filter_map(spec_of).collect();
    let mounts = || deployed.iter().flat_map(|spec| &spec.container.mounts);
    let (mut warnings, mut problems, mut new_volumes) = (Vec::new(), Vec::new(), Vec::new());
    for path in
        stack.paths.iter().filter(|path| path.reference.is_none() && stack.home_path(&path.name).is_none())
    {
        if let Some(outer) = &path.copied_from {
            let is_known =
                mounts().any(|mount| mount.source == path.name) || was_sent(app, stack, path).await?;
            let role = role_of_path(&path.project, &path.local).unwrap_or(PathRole::Data);
            // Without Git, only a mount of the whole project suggests source files.
            let is_source = role == PathRole::Source || (role == PathRole::Unknown && outer == "./");
            match (is_source, is_known) {
                (true, true) => {}
                (false, false) if !is_setting(path, outer) => problems.push(separate_copy(path, outer)),
                _ => warnings.push(separate_copy(path, outer)),
            }
        }
        for (source, text) in stale_copies::other_views(stack, path) {
            let is_known = if deployed.is_empty() {
                was_sent(app, stack, path).await?
            } else {
                [path.name.as_str(), source].iter().all(|own| mounts().any(|mount| mount.source == *own))
            };
            if is_known { warnings.push(text) } else { problems.push(text) }
        }
        if path.holds_data
            && !mounts().any(|mount| mount.source == path.name && mount.storage().is_node_local())
        {
            problems.extend(omitted_user(stack, path, &deployed, prunes));
            if let Some(location) = deliberate_location(path) {
                let nodes = app.api.nodes().await?;
                let node = local_node::find(&nodes).and_then(|node| node.description.as_ref());
                let node = node.map(|node| node.name.as_str());
                warnings.push(unused_location(stack, path, &location, node, nodes.len() > 1));
            }
            if path.local.is_symlink() && !path.local.exists() && !was_sent(app, stack, path).await? {
                problems.push(format!(
                    "{} would start empty, because the target of this link is missing",
                    path.key
                ));
            }
            new_volumes.push(path);
        }
    }
    let is_new_at_home = |path: &&ProjectPath| {
        let is_here = stack
            .home_path(&path.name)
            .is_some_and(|home| path.project == Path::new(&home.project.directory));
        is_here && path.holds_data && mounts().all(|mount| mount.source != path.name)
    };
    let new: Vec<_> = stack.paths.iter().filter(is_new_at_home).chain(new_volumes.iter().copied()).collect();
    problems.extend(Box::pin(renamed_directory::find(app, stack, &new)).await?);
    problems.extend(Box::pin(stale_copies::outdated_volumes(app, &new_volumes)).await?);
    problems.extend(Box::pin(stale_copies::other_installations(app, stack)).await?);
    problems.extend(Box::pin(originals::left_behind(app, stack, &deployed, &new)).await?);
    warnings.extend(Box::pin(originals::unsent_paths(app, stack, &deployed)).await?);
    let unbound = unbound_disks(stack, &deployed);
    if !unbound.is_empty() && app.api.nodes().await?.len() > 1 {
        problems.extend(unbound);
    }
    Box::pin(check_no_local_writer(app, stack, new_volumes)).await?;
    report(app, &warnings, &problems, accepts_change)
}

fn report(app: &App, warnings: &[String], problems: &[String], accepts_change: bool) -> Result<()> {
    if !(problems.is_empty() || accepts_change) {
        let lines: Vec<_> = problems.iter().map(|problem| printable(problem)).collect();
        return Err(failed!(
            "{}\nnext: correct this, or add --accept-storage-change if no service needs those writes",
            lines.join(";\n")
        ));
    }
    for warning in warnings.iter().chain(problems) {
        app.warn(&printable(warning));
    }
    Ok(())
}

/// The masters do not bind a replica to the node of such a volume.
fn unbound_disks(stack: &Stack, deployed: &[ServiceSpec]) -> Vec<String> {
    let is_new = |mount: &Mount| {
        deployed.iter().flat_map(|spec| &spec.container.mounts).all(|known| known.source != mount.source)
    };
    let is_disk = |mount: &Mount| mount.options.driver_options.get("type").is_none_or(|kind| kind != "tmpfs");
    let mut found = Vec::new();
    for StackService { key, spec, .. } in &stack.services {
        if spec.is_in_project() && !spec.mode.is_per_node() && spec.placement.constraints.is_empty() {
            found.extend(spec.device_volumes().filter(|one| is_disk(one) && is_new(one)).map(|one| {
                format!(
                    "{key} could start on any node, although the driver_opts of {} refer to one node's disk: choose \
                     the node with a placement constraint",
                    one.source
                )
            }));
        }
    }
    found
}

/// Projects ignore files such as `.env` and keys, which a service that mounts the whole project rarely changes.
fn is_setting(path: &ProjectPath, outer: &str) -> bool {
    outer == "./" && !path.is_directory
}

/// The cluster keeps the files of a project for some time after `down`.
async fn was_sent(app: &App, stack: &Stack, path: &ProjectPath) -> Result<bool> {
    let name = with_tag(&path.image_name());
    Ok(app.api.images(Some(&stack.name)).await?.iter().any(|image| image.name == name))
}

fn separate_copy(path: &ProjectPath, outer: &str) -> String {
    let (key, other) = (&path.key, if path.is_directory { ", or remove :ro" } else { "" });
    format!(
        "the mount of {key} is a separate copy, which lacks what containers write there through {outer}: to share \
         it, mount {outer} instead{other}"
    )
}

/// Finds a service that would keep its own copy of a path that gets its first writer.
fn omitted_user(stack: &Stack, path: &ProjectPath, deployed: &[ServiceSpec], prunes: bool) -> Option<String> {
    let (service, _) = writer(stack, path)?;
    let omitted = deployed.iter().filter(|spec| stack.services.iter().all(|own| own.spec.name != spec.name));
    let kept = stack.kept_names();
    let other =
        omitted.filter(|spec| !prunes || kept.contains(&spec.name)).find(|spec| path.has_copy_in(spec))?;
    Some(format!(
        "{} has its own copy of {}, which would lack what {} writes there: deploy it too, with the same Compose files",
        other.name, path.key, service.key
    ))
}

/// Where the path leads, if the user may expect containers to write to that location itself.
fn deliberate_location(path: &ProjectPath) -> Option<PathBuf> {
    let physical = path.local.canonicalize().ok();
    let is_link = physical
        .as_ref()
        .is_some_and(|own| path.project.canonicalize().is_ok_and(|top| !own.starts_with(top)));
    (path.is_absolute || is_link || !path.key.starts_with("./"))
        .then(|| physical.unwrap_or_else(|| paths::normalize(&path.local)))
}

/// Explains how to mount `location` instead of its copy. `node` is this computer's name in the cluster.
fn unused_location(
    stack: &Stack,
    path: &ProjectPath,
    location: &Path,
    node: Option<&str>,
    has_other_nodes: bool,
) -> String {
    let (key, shown) = (&path.key, location.display());
    // `send_files: false` also stops sending the service's code, so it is only for a path that has no other spelling.
    let change = match node {
        _ if location.starts_with(&path.project) => {
            "to mount a path on the node, set x-skein.send_files: false".to_owned()
        }
        Some(_) => format!("to write there, replace {key} with {shown} in the Compose file"),
        None => format!("to write to a directory of a node, replace {key} with its absolute path there"),
    };
    let constraint = if has_other_nodes {
        format!(", and add the placement constraint node.hostname == {}", node.unwrap_or("NODE"))
    } else {
        String::new()
    };
    let source = writer(stack, path).map_or_else(
        || "SERVICE:PATH".to_owned(),
        |(service, mount)| format!("{}:{}", service.key, mount.target),
    );
    format!(
        "containers use the volume {} instead of {shown}, which stays as it is; {change}{constraint}. Once they have \
         used the volume, first stop them, fetch its files with skein compose cp {source} DESTINATION, move the new \
         ones to that path, and add --accept-storage-change to up",
        path.name
    )
}

/// The masters find the original containers by the project's name, but only this computer knows the local paths.
async fn check_no_local_writer(app: &App, stack: &Stack, mut paths: Vec<&ProjectPath>) -> Result<()> {
    let exclusive = || stack.services.iter().flat_map(|one| one.spec.exclusive_mounts());
    paths.retain(|path| path.local.exists() && exclusive().any(|mount| mount.source == path.name));
    let nodes = if paths.is_empty() { Vec::new() } else { app.api.nodes().await? };
    let Some(node) = local_node::find(&nodes) else { return Ok(()) };
    let own = paths.iter().flat_map(|path| [path.local.display().to_string(), path.name.clone()]);
    let sources = own.chain(paths.first().copied().map(next_to_project)).collect();
    let found = app.api.survey_node(&node.id, sources).await?;
    paths.iter().find_map(|path| local_writer(path, &found)).map_or(Ok(()), |text| Err(Failure::Failed(text)))
}

/// Only a tool that mounts a directory above the project, such as an editor or a CI runner, can write to this path.
fn next_to_project(path: &ProjectPath) -> String {
    path.project.with_file_name(".skein-probe").display().to_string()
}

fn local_writer(path: &ProjectPath, found: &[FoundStorage]) -> Option<String> {
    let is_first_use = !found.iter().any(|one| one.source == path.name && one.exists);
    let local = found.iter().find(|one| is_first_use && path.local.as_os_str() == one.source.as_str())?;
    let tools = found.iter().find(|one| one.source == next_to_project(path));
    let is_tool = |name: &String| tools.is_some_and(|tools| tools.foreign_writers.contains(name));
    Some(format!(
        "container {} does not belong to the cluster, and can write to {} during and after its copy\nnext: run docker \
         compose down, or stop and remove the container; if it writes nothing there, add {FOREIGN_WRITERS_LABEL}=true \
         to deploy.labels",
        printable(local.foreign_writers.iter().find(|name| !is_tool(name))?),
        path.key
    ))
}

#[cfg(test)]
pub(super) mod tests {
    use std::{collections::BTreeMap, io};

    use skein_compose::{
        ComposeInput, ComposeSource,
        project::{self, ProjectOptions},
    };

    use super::*;

    fn project(service: &str, mount: &str) -> Stack {
        read(format!("services: {{ {service}: {{ image: a, volumes: ['{mount}'] }} }}"))
    }

    pub fn read(text: String) -> Stack {
        let input = ComposeInput {
            files: &[ComposeSource { name: "compose.yaml".to_owned(), text }],
            folder: Path::new("/srv/shop"),
            stack: None,
            environment: &BTreeMap::new(),
            read_file: &|_| Err(io::ErrorKind::NotFound.into()),
        };
        project::read(&input, &ProjectOptions::default()).unwrap()
    }

    #[test]
    fn a_new_volume_on_a_disk_needs_a_constraint() {
        for (kind, count) in [("ext4", 1), ("nfs", 0), ("tmpfs", 0)] {
            let stack = read(format!(
                "services: {{ db: {{ image: a, volumes: ['rows:/d'] }} }}\n\
                 volumes: {{ rows: {{ driver_opts: {{ type: {kind}, device: /dev/sdb1 }} }} }}"
            ));
            assert_eq!(unbound_disks(&stack, &[]).len(), count, "{kind}");
            assert!(unbound_disks(&stack, &[stack.services[0].spec.clone()]).is_empty());
        }
    }

    #[test]
    fn a_first_writer_needs_the_other_users_of_its_path() {
        let stack = project("renew", "./certs:/c");
        for (other, prunes, is_rejected) in
            [("proxy", false, true), ("proxy", true, false), ("renew", false, false)]
        {
            let deployed = [project(other, "./certs:/c:ro").services.remove(0).spec];
            assert_eq!(omitted_user(&stack, &stack.paths[0], &deployed, prunes).is_some(), is_rejected);
        }
    }

    #[test]
    fn an_ignored_file_of_the_whole_project_is_a_setting() {
        let found = [(".env", "./"), ("data/key", "./data")].map(|(name, outer)| {
            let path = project("a", &format!("./{name}:/a:ro")).paths.remove(0);
            is_setting(&ProjectPath { is_directory: false, ..path }, outer)
        });
        assert_eq!(found, [true, false]);
    }

    #[test]
    fn a_path_outside_the_project_or_an_absolute_one_gets_a_warning() {
        let warns = |mount| deliberate_location(&project("a", mount).paths[0]).is_some();
        assert_eq!(["./data:/d", "../common:/d", "/srv/shop/data:/d"].map(warns), [false, true, true]);
    }

    #[test]
    fn the_advice_for_a_linked_path_keeps_sending_the_other_paths() {
        let stack = project("web", "./uploads:/u");
        let advice =
            |location: &str, node| unused_location(&stack, &stack.paths[0], Path::new(location), node, true);
        let text = advice("/srv/shared/uploads", Some("n1"));
        for part in ["replace ./uploads with /srv/shared/uploads", "node.hostname == n1", "cp web:/u "] {
            assert!(text.contains(part), "{text}");
        }
        assert!(!text.contains("send_files"), "{text}");
        assert!(advice("/srv/shared/uploads", None).contains("its absolute path there"));
        assert!(advice("/srv/shop/uploads", Some("n1")).contains("send_files: false"));
    }

    #[test]
    fn a_directory_is_not_copied_while_another_container_can_write_to_it() {
        let path = project("db", "./data:/d").paths.remove(0);
        for (exists, tool, is_rejected) in
            [(false, "editor", true), (true, "editor", false), (false, "prod-db-1", false)]
        {
            let found = [
                FoundStorage {
                    source: "/srv/shop/data".to_owned(),
                    foreign_writers: vec!["prod-db-1".to_owned()],
                    ..Default::default()
                },
                FoundStorage { source: path.name.clone(), exists, ..Default::default() },
                FoundStorage {
                    source: "/srv/.skein-probe".to_owned(),
                    foreign_writers: vec![tool.to_owned()],
                    ..Default::default()
                },
            ];
            assert_eq!(local_writer(&path, &found).is_some(), is_rejected);
        }
    }
}
