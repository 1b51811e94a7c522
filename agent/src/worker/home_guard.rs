//! Checks the paths of a project's home before a container mounts them.
//!
//! Invariant: a spec has physical paths, so any link in one is newer than its deployment. A container that can write to
//! the project may have put it there, and the engine would follow it.

use std::{path::Path, time::Duration};

use skein_agent_core::RuntimeError;
use skein_common::{NodeId, instance::assignment::Assignment, service::HomePath};
use skein_project_files::PhysicalPath;
use tokio::{task, time::timeout};

/// A network file system can hang.
const CHECKED_WITHIN: Duration = Duration::from_secs(30);

/// Only the first attempt of an instance may create a missing path, and only if the masters allow that.
pub(super) async fn check(node: NodeId, assignment: &Assignment, attempt: u32) -> Result<(), RuntimeError> {
    for options in assignment.container.mounts.iter().map(|mount| &mount.options) {
        let Some(home) = options.home.as_deref() else { continue };
        let (own, must_exist) = (home.clone(), attempt > 1 || !options.create);
        let checked =
            timeout(CHECKED_WITHIN, task::spawn_blocking(move || problem(node, &own, must_exist))).await;
        let found = checked.ok().and_then(Result::ok);
        if let Some(problem) = found.unwrap_or_else(|| Some("its file system does not respond".to_owned())) {
            return Err(RuntimeError::MissingFile(format!("cannot mount {}: {problem}", home.path)));
        }
    }
    Ok(())
}

fn problem(node: NodeId, home: &HomePath, must_exist: bool) -> Option<String> {
    let path = Path::new(&home.path);
    if home.project.id() != Some(node) {
        Some(format!(
            "only {} has it; run skein compose up --move-home in a checkout on this node",
            home.project.node
        ))
    } else if let Some(link) = PhysicalPath::of(path).links.first() {
        Some(format!(
            "{} has become a symbolic link; if that is intended, run skein compose up",
            link.display()
        ))
    } else if !path.exists() && (must_exist || !Path::new(&home.project.directory).exists()) {
        Some(
            "it has vanished; put it back, or run skein compose up --move-home if the project has moved"
                .to_owned(),
        )
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use skein_common::placement::ProjectHome;

    use super::*;

    #[test]
    fn a_path_is_mounted_only_at_home_and_never_through_a_link() {
        let (directory, [own, other]) = (tempfile::tempdir().unwrap(), [1, 2].map(NodeId::from_random));
        let root = directory.path().canonicalize().unwrap();
        std::fs::create_dir_all(root.join("shop/data/db")).unwrap();
        std::os::unix::fs::symlink("data", root.join("shop/link")).unwrap();
        for (node, project, path, is_restart, expected) in [
            (own, "shop", "data/db", true, "None"),
            (own, "shop", "new", false, "None"),
            (own, "shop", "new", true, "vanished"),
            (own, "moved", "data", false, "vanished"),
            (own, "shop", "link/db", false, "symbolic link"),
            (other, "shop", "data", false, "has it"),
        ] {
            let directory = root.join(project).display().to_string();
            let path = format!("{directory}/{path}");
            let project = ProjectHome { node_id: own.to_string(), directory, ..ProjectHome::default() };
            let found = format!(
                "{:?}",
                problem(node, &HomePath { project, path, ..HomePath::default() }, is_restart)
            );
            assert!(found.contains(expected), "{found} lacks {expected}");
        }
    }
}
