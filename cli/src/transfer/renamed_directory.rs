//! Recognizes a project's directory after a rename, which gives the project another name and new volumes.
//!
//! The masters cannot tell a renamed project from a similar one, so this computer remembers each directory's names.
//! It also remembers the directory at each home, to tell a moved one from a copy.

use std::{
    fs::{self, DirBuilder},
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use skein_compose::{ProjectPath, Stack, stack::name_of_folder};

use super::stale_copies::visible_volumes;
use crate::{app::App, cache, failure::Result};

/// Returns a sentence for each of the `new` volumes that the cluster has only under an earlier name of the project.
pub(super) async fn find(app: &App, stack: &Stack, new: &[&ProjectPath]) -> Result<Vec<String>> {
    let is_named_after =
        |path: &&ProjectPath| path.holds_data && name_of_folder(&path.project).as_ref() == Some(&stack.name);
    let known = stack.paths.iter().find(is_named_after).zip(cache::directory(app, "projects"));
    let earlier = known
        .and_then(|(path, records)| record_name(&records, &path.project, &stack.name))
        .unwrap_or_default();
    if earlier.is_empty() || new.is_empty() {
        return Ok(Vec::new());
    }
    let mut is_deployed = false;
    for name in &earlier {
        is_deployed |= !app.api.stack_services(name).await?.is_empty();
    }
    // The data at a home follows a rename, but two stacks must not use it.
    let listed =
        visible_volumes(app).await?.into_iter().filter(|one| is_deployed || one.home_path.is_empty());
    let volumes: Vec<_> = listed.map(|volume| volume.name).collect();
    let describe = |path: &&ProjectPath| {
        let name = name_with_volume(&stack.name, &path.name, &earlier, &volumes)?;
        Some(format!(
            "{} would start with your local files, but this directory was deployed as {name}, which has the data: \
             to keep it, set name: {name} in the Compose file",
            path.key
        ))
    };
    Ok(new.iter().filter_map(describe).collect())
}

/// The earlier name under which the stack's volume exists, unless it also exists under the current one.
fn name_with_volume<'a>(
    stack: &str,
    volume: &str,
    earlier: &'a [String],
    volumes: &[String],
) -> Option<&'a String> {
    let key = volume.strip_prefix(stack).filter(|_| volumes.iter().all(|one| one != volume))?;
    earlier.iter().find(|name| volumes.contains(&format!("{name}{key}")))
}

/// A rename keeps it. The time distinguishes a later directory that reuses the inode.
fn identity(directory: &Path) -> Option<String> {
    let found = fs::metadata(directory).ok()?;
    let created = found.created().ok()?.duration_since(UNIX_EPOCH).ok().filter(|age| !age.is_zero())?;
    Some(format!("{}-{}", found.ino(), created.as_nanos()))
}

fn home_record(app: &App, home: &Path) -> Option<PathBuf> {
    Some(cache::directory(app, "homes")?.join(home.strip_prefix("/").ok()?).join(".identity"))
}

/// Includes the device, because a snapshot of a file system has the same inodes and times.
fn home_identity(directory: &Path) -> Option<String> {
    Some(format!("{}-{}", fs::metadata(directory).ok()?.dev(), identity(directory)?))
}

/// Records which directory is at the path of a home. `None` = that has failed.
pub(super) fn record_home(app: &App, home: &Path) -> Option<()> {
    cache::write(&home_record(app, home)?, &home_identity(home)?)
}

/// Whether `directory` is the one that was last seen at `home`, and not a copy of it.
pub(super) fn was_home(app: &App, home: &Path, directory: &Path) -> bool {
    let recorded = home_record(app, home).and_then(|record| fs::read_to_string(record).ok());
    recorded.is_some() && recorded == home_identity(directory)
}

/// Records the name of the project in `directory`, and returns its other names. `None` = they are unknown.
fn record_name(records: &Path, directory: &Path, name: &str) -> Option<Vec<String>> {
    let names = records.join(identity(directory)?);
    if cache::is_own(&names) {
        DirBuilder::new().recursive(true).mode(0o700).create(names.join(name)).ok()?;
    }
    let all = fs::read_dir(names).ok()?.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    Some(all.filter(|other| other != name).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renamed_directory_has_its_earlier_name() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        let others = |name: &str| record_name(&path("records"), &path(name), name);
        fs::create_dir(path("shop")).unwrap();
        fs::create_dir(path("blog")).unwrap();
        // Not every file system records when a directory was created.
        let Some(first) = others("shop") else { return };
        fs::rename(path("shop"), path("store")).unwrap();
        assert!(first.is_empty() && others("blog").unwrap().is_empty());
        assert_eq!(others("store").unwrap(), ["shop"]);
    }

    #[test]
    fn an_earlier_name_matters_until_the_new_volume_exists() {
        let earlier = ["shop".to_owned()];
        let volumes = ["shop_project.data", "store_project.data"].map(str::to_owned);
        let found =
            [0, 1, 2].map(|count| name_with_volume("store", &volumes[1], &earlier, &volumes[..count]));
        assert_eq!(found, [None, earlier.first(), None]);
    }
}
