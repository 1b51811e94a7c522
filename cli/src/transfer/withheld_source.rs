//! Fails a command after which the containers run with other source files than the project has.
//!
//! Only a checkout with Git tells source from data. Other conflicts remain warnings, because data is meant to differ.

use std::path::{Path, PathBuf};

use skein_compose::{ProjectPath, Stack};
use skein_output::{
    instance::{has_terminated, is_wanted},
    text::printable,
};
use skein_project_files::{PathRole, role_of_path};

use crate::{app::App, failure::Result};

fn is_source(path: &ProjectPath, local: &Path) -> bool {
    role_of_path(&path.project, local).is_ok_and(|role| role == PathRole::Source)
}

/// Call it when the services of `stack` are ready.
pub async fn check_source_files(app: &App, stack: &Stack) -> Result<()> {
    let paths: Vec<_> = stack
        .paths
        .iter()
        .filter(|path| {
            path.holds_data && stack.home_path(&path.name).is_none() && is_source(path, &path.local)
        })
        .collect();
    for spec in stack.services.iter().map(|service| &service.spec) {
        let mounts = &spec.container.mounts;
        if !paths.iter().any(|path| mounts.iter().any(|mount| mount.source == path.name)) {
            continue;
        }
        let instances = match app.api.instances(&spec.name, "").await {
            Err(failure) if failure.is_not_found() => continue,
            listed => listed?,
        };
        for instance in instances.iter().filter(|one| is_wanted(one) && !one.lost) {
            // A container that has exited cannot resolve the conflict.
            let observed = instance.observed.iter().filter(|_| !has_terminated(instance));
            for volume in observed.flat_map(|observed| &observed.volumes) {
                let mount = mounts.iter().find(|mount| Path::new(&mount.target) == Path::new(&volume.target));
                let path = paths.iter().find(|path| mount.is_some_and(|mount| mount.source == path.name));
                if let Some(file) = path.and_then(|path| diverged_file(path, &volume.conflicts)) {
                    return Err(failed!(
                        "{} runs without your latest source files in {}, because a container has also changed {}\nnext: \
                         empty that file in the container, or list it in .gitignore; then run skein compose restart",
                        instance.name,
                        volume.target,
                        printable(&file.display().to_string())
                    ));
                }
            }
        }
    }
    Ok(())
}

/// The source file whose conflict holds back its directory, or that is the whole mount. `conflicts` are relative to `path`.
fn diverged_file(path: &ProjectPath, conflicts: &[String]) -> Option<PathBuf> {
    let holds_back = |file: &&String| {
        file.is_empty() || conflicts.iter().any(|other| other != *file && Path::new(file).starts_with(other))
    };
    let mut files =
        conflicts.iter().filter(holds_back).map(|file| path.local.iter().chain(Path::new(file)).collect());
    files.find(|file: &PathBuf| file.is_file() && is_source(path, file))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::transfer::path_checks::tests::read;

    #[test]
    fn only_a_diverged_source_file_fails_the_command() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().to_owned();
        for (name, text) in [(".gitignore", ".env"), (".env", "1"), ("lock", "1")] {
            fs::write(root.join(name), text).unwrap();
        }
        let path = read("services: { web: { image: a, volumes: ['.:/app'] } }".to_owned()).paths.remove(0);
        let path = ProjectPath { project: root.clone(), local: root, ..path };
        for (conflicts, fails) in [(",lock", true), ("lock", false), (",.env", false), (",uploads", false)] {
            let conflicts: Vec<_> = conflicts.split(',').map(str::to_owned).collect();
            assert_eq!(diverged_file(&path, &conflicts).is_some(), fails, "{conflicts:?}");
        }
    }
}
