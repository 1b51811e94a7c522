//! Finds the services that would read outdated data, because a project's path and its volume are two copies.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use skein_common::service::Mount;
use skein_compose::{ProjectPath, Stack};
use skein_project_files::{PathRole, role_of_path};
use skein_proto::v1::{Liveness, StorageQuery, Volume};

use super::local_node;
use crate::{app::App, failure::Result};

pub(super) fn physical(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

pub(super) fn may_be_data(path: &ProjectPath) -> bool {
    path.key != "./" && !role_of_path(&path.project, &path.local).is_ok_and(|role| role == PathRole::Source)
}

/// The sources of the mounts that contain a writable path but not its volume, each with a sentence.
pub(super) fn other_views<'a>(stack: &'a Stack, path: &ProjectPath) -> Vec<(&'a str, String)> {
    let (mut found, own) = (Vec::new(), physical(&path.local));
    for service in stack.services.iter().filter(|_| path.holds_data) {
        let mounts = &service.spec.container.mounts;
        let is_stale = |mount: &&Mount| {
            if mount.storage().is_user_path() {
                return own.starts_with(&mount.source) && may_be_data(path);
            }
            stack.paths.iter().find(|other| other.name == mount.source).is_some_and(|other| {
                // `ProjectPath::copied_from` covers a writable directory around the file.
                let is_around =
                    !(path.is_directory || other.holds_data) && path.local.starts_with(&other.local);
                physical(&other.local) == own
                    || (is_around
                        && role_of_path(&path.project, &path.local).is_ok_and(|role| role == PathRole::Data))
            })
        };
        if mounts.iter().all(|mount| mount.source != path.name) {
            found.extend(mounts.iter().find(is_stale).map(|mount| {
                let (key, service, target) = (&path.key, &service.key, &mount.target);
                let text = format!(
                    "what containers write to {key} would not appear at {target} in {service}: mount {key} there too, \
                     with the same spelling"
                );
                (mount.source.as_str(), text)
            }));
        }
    }
    found
}

/// Returns a sentence for each of the `new` mounts whose volume is left from a trial or an abandoned takeover, while
/// Docker Compose has continued with the path on this node.
pub(super) async fn outdated_volumes(app: &App, new: &[&ProjectPath]) -> Result<Vec<String>> {
    let paths: Vec<_> = new.iter().filter(|path| path.local.exists() && may_be_data(path)).collect();
    if paths.is_empty() || local_node::find(&app.api.nodes().await?).is_none() {
        return Ok(Vec::new());
    }
    let volumes = visible_volumes(app).await?;
    let describe = |path: &ProjectPath| {
        let created = created_at(&volumes, path)?;
        let users = [fs::metadata(&path.project).ok()?.uid(), rustix::process::geteuid().as_raw()];
        let file = written_by_container(&path.local, created, &users)?;
        Some(format!(
            "{} would continue with the existing volume {}, although {} has changed since that was created: to use \
             the local data, delete the volume with skein volume rm; otherwise, move the local data out of the project",
            path.key,
            path.name,
            file.display()
        ))
    };
    Ok(paths.into_iter().copied().filter_map(describe).collect())
}

/// Returns a sentence for each path that has its own recent data on this node, while containers write to its volume on
/// another one. Two servers can have unrelated projects of one name.
pub(super) async fn other_installations(app: &App, stack: &Stack) -> Result<Vec<String>> {
    let is_candidate = |path: &&ProjectPath| {
        path.holds_data && path.reference.is_none() && path.local.exists() && may_be_data(path)
    };
    let mut paths: Vec<_> = stack.paths.iter().filter(is_candidate).collect();
    let nodes = if paths.is_empty() { Vec::new() } else { app.api.nodes().await? };
    let Some(local) = local_node::find(&nodes).filter(|_| nodes.len() > 1) else { return Ok(Vec::new()) };
    let own = app.api.survey_node(&local.id, paths.iter().map(|path| path.name.clone()).collect()).await?;
    paths.retain(|path| own.iter().any(|found| found.source == path.name && !found.exists));
    if paths.is_empty() {
        return Ok(Vec::new());
    }
    let query = |path: &&ProjectPath| StorageQuery {
        source: path.name.clone(),
        project: stack.name.clone(),
        ..StorageQuery::default()
    };
    let ready = nodes.iter().filter(|node| node.liveness() == Liveness::Ready).map(|node| node.id.clone());
    let survey = app.api.survey(ready.collect(), paths.iter().map(query).collect()).await?;
    let reports = || survey.iter().flat_map(|node| &node.found);
    paths.retain(|path| reports().any(|found| found.source == path.name && found.has_data));
    let volumes = if paths.is_empty() { Vec::new() } else { visible_volumes(app).await? };
    let describe = |path: &ProjectPath| {
        let file = changed_data(path, created_at(&volumes, path)?)?;
        Some(format!(
            "{} would continue with the data in volume {} on another node, although {} is newer than that volume: if \
             this is another installation, choose another name with -p; otherwise, move the local data out of the project",
            path.key,
            path.name,
            file.display()
        ))
    };
    Ok(paths.into_iter().filter_map(describe).collect())
}

pub(super) async fn visible_volumes(app: &App) -> Result<Vec<Volume>> {
    match app.api.volumes().await {
        Err(failure) if failure.is_denied() => Ok(Vec::new()),
        listed => Ok(listed?.volumes),
    }
}

/// The Unix time at which the oldest copy of the path's volume was created.
fn created_at(volumes: &[Volume], path: &ProjectPath) -> Option<i64> {
    let copies = volumes.iter().filter(|volume| volume.name == path.name);
    copies.filter_map(|volume| Some(volume.created_at.as_ref()?.seconds)).min()
}

/// A file that has changed after this Unix time, and that no new clone has.
fn changed_data(path: &ProjectPath, since: i64) -> Option<PathBuf> {
    let root = physical(&path.local);
    changed_file(&root, since, |file, _| {
        let is_hidden = file.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
        let in_project =
            path.local.iter().chain(file.strip_prefix(&root).unwrap_or(file)).collect::<PathBuf>();
        !is_hidden && role_of_path(&path.project, &in_project).is_ok_and(|role| role == PathRole::Data)
    })
}

/// A file that has changed after this Unix time, and that none of the `users` is likely to have edited.
fn written_by_container(root: &Path, since: i64, users: &[u32]) -> Option<PathBuf> {
    changed_file(root, since, |_, found| !users.contains(&found.uid()))
}

fn changed_file(root: &Path, since: i64, counts: impl Fn(&Path, &fs::Metadata) -> bool) -> Option<PathBuf> {
    let mut open = vec![physical(root)];
    while let Some(path) = open.pop() {
        let Ok(found) = path.symlink_metadata() else { continue };
        if found.is_dir() {
            open.extend(fs::read_dir(path).into_iter().flatten().flatten().map(|child| child.path()));
        } else if found.mtime() > since && counts(&path, &found) {
            return Some(path);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transfer::path_checks::tests::read;

    #[test]
    fn a_host_path_around_a_data_directory_does_not_show_its_volume() {
        for (mounts, count) in [
            ("'/srv:/b:ro'", 1),
            ("'/srv:/b:ro', './data:/b/shop/data:ro'", 0),
            ("'/:/b:ro'", 0),
            ("'.:/b:ro'", 0),
        ] {
            let stack = read(format!(
                "services: {{ db: {{ image: a, volumes: ['./data:/d'] }}, backup: {{ image: a, volumes: [{mounts}] }} }}"
            ));
            assert_eq!(
                stack.paths.iter().flat_map(|path| other_views(&stack, path)).count(),
                count,
                "{mounts}"
            );
        }
    }

    #[test]
    fn a_read_only_directory_does_not_show_a_database_that_is_mounted_as_a_file() {
        let mut stack = read(
            "services: { db: { image: a, volumes: ['./data/a.db:/d'] }, b: { image: a, volumes: ['./data:/b:ro'] } }"
                .to_owned(),
        );
        // The missing file was taken for a directory, which is also mounted inside the outer one.
        for service in &mut stack.services {
            service.spec.container.mounts.truncate(1);
        }
        let file = ProjectPath { is_directory: false, ..stack.paths[1].clone() };
        assert_eq!(other_views(&stack, &file).len(), 1);
    }

    #[test]
    fn only_a_recent_ignored_file_suggests_another_installation() {
        let directory = tempfile::tempdir().unwrap();
        let (project, local) = (directory.path().to_owned(), directory.path().join("data"));
        fs::create_dir(&local).unwrap();
        fs::write(project.join(".gitignore"), "data/*\n!README.md\n").unwrap();
        let path = read("services: { db: { image: a, volumes: ['./data:/d'] } }".to_owned()).paths.remove(0);
        let path = ProjectPath { project, local, ..path };
        for (name, is_data) in [(".gitkeep", false), ("README.md", false), ("rows", true)] {
            fs::write(path.local.join(name), "1").unwrap();
            assert_eq!(changed_data(&path, 0).is_some(), is_data, "{name}");
        }
        assert!(changed_data(&path, i64::MAX).is_none());
    }

    #[test]
    fn an_edit_by_the_user_is_no_write_of_a_container() {
        let directory = tempfile::tempdir().unwrap();
        let (root, own) = (directory.path(), [rustix::process::geteuid().as_raw()]);
        fs::write(root.join("settings"), "1").unwrap();
        assert!(
            written_by_container(root, 0, &own).is_none() && written_by_container(root, 0, &[]).is_some()
        );
        assert!(written_by_container(root, i64::MAX, &[]).is_none());
    }
}
