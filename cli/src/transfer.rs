//! Gives the cluster what a project has only on this computer: its images, files and directories.

mod external_networks;
mod home;
mod local_node;
mod originals;
mod path_checks;
mod project_images;
mod renamed_directory;
mod stale_copies;
mod withheld_source;

use std::{collections::BTreeSet, io};

use skein_common::{image::with_tag, service::Mount};
use skein_compose::{ProjectPath, Stack, StackService};
use skein_output::text::{bytes, printable};
use skein_project_files::{
    PackCache, PackedFiles, PhysicalPath, WritableMount, lacks_ignored_content, pack_files, tracked_digest,
};
use skein_proto::v1::Service;
use tokio::task;

pub use self::{
    external_networks::create_external_networks,
    home::{
        HomeOptions, SettledHome, released_paths, remote_writes_notice, sent_versions, settle_home,
        tie_notice, warn_of_snapshots, writes_in_place,
    },
    path_checks::check_paths,
    project_images::{BuildWhen, images},
    withheld_source::check_source_files,
};
use crate::{
    app::App,
    cache,
    failure::Result,
    images::{self, docker, push},
};

/// Docker Desktop lets every user of a container write to a mounted path, whoever owns it.
const HIDES_OWNERS: bool = cfg!(target_os = "macos");
/// Below both limits, packing takes no longer than saving a cache.
const CACHED_FROM_FILES: usize = 100;
const CACHED_FROM_BYTES: u64 = 1 << 20;

/// Sends the files and directories that services mount. The cluster asks only for the parts that it lacks.
pub async fn files(app: &App, stack: &mut Stack) -> Result<()> {
    settle_files(app, stack, true).await
}

/// Like [`files`], for a start or a restart. Of the paths at a home, only that checkout sends snapshots for other nodes.
pub async fn copied_files(app: &App, stack: &mut Stack) -> Result<()> {
    let mounts = if stack.paths.is_empty() {
        Vec::new()
    } else {
        mounts_of(&app.api.stack_services(&stack.name).await?)
    };
    Box::pin(home::select_snapshots(app, stack, &mounts)).await?;
    files(app, stack).await
}

/// Like [`files`], but sends nothing. Content that the cluster lacks has no reference yet, so its mounts get none.
pub async fn preview_files(app: &App, stack: &mut Stack) -> Result<()> {
    settle_files(app, stack, false).await
}

async fn settle_files(app: &App, stack: &mut Stack, sends: bool) -> Result<()> {
    if stack.paths.iter().all(|path| path.reference.is_some()) {
        return Ok(());
    }
    let known = app.api.stack_services(&stack.name).await?;
    withhold_source_data(stack, &known);
    let mounts = mounts_of(&known);
    let deployed: BTreeSet<_> =
        mounts.iter().filter(|mount| mount.storage().pins()).map(|mount| mount.source.clone()).collect();
    let nodes =
        if stack.paths.iter().any(|path| path.holds_data) { app.api.nodes().await? } else { Vec::new() };
    let node =
        local_node::find(&nodes).and_then(|node| node.description.as_ref()).map(|node| node.name.as_str());
    for path in stack.paths.clone().into_iter().filter(|path| path.reference.is_none()) {
        let is_in_place = stack.home_path(&path.name).is_some();
        // The engine creates a missing path at home, which must not count as a change.
        if is_in_place && path.local.read_dir().is_ok_and(|mut all| all.next().is_none()) {
            stack.set_files(&path.name, "");
            continue;
        }
        if deployed.contains(&path.name) {
            check_mount_point(stack, &path)?;
        }
        if let Some(reference) = kept_version(&path, &mounts).filter(|_| !is_in_place) {
            app.warn(&printable(&format!(
                "keeping the deployed version of {}, which is ignored and has no content in this checkout; to \
                 replace it, put any file there",
                path.key
            )));
            stack.set_files(&path.name, reference);
            continue;
        }
        if path.mount_points.is_empty() && is_absent(path.local.try_exists(), deployed.contains(&path.name)) {
            stack.set_files(&path.name, "");
            continue;
        }
        let reference =
            Box::pin(settle_path(app, stack, &path, node, deployed.contains(&path.name), sends)).await?;
        stack.set_files(&path.name, &reference);
    }
    Ok(())
}

/// A path that cannot be examined may have data, unless the cluster's volume has replaced it.
fn is_absent(exists: io::Result<bool>, is_deployed: bool) -> bool {
    exists
        .map_or_else(|error| is_deployed || error.kind() != io::ErrorKind::PermissionDenied, |exists| !exists)
}

/// The deployed version of a read-only path that only another checkout has, such as the server's certificates.
fn kept_version<'a>(path: &ProjectPath, deployed: &'a [Mount]) -> Option<&'a str> {
    let mut copies =
        deployed.iter().filter(|mount| mount.storage().is_plain_files() && mount.source == path.name);
    let reference = copies.find_map(|mount| mount.options.files.as_deref().filter(|one| !one.is_empty()))?;
    (!path.holds_data && path.mount_points.is_empty() && lacks_ignored_content(&path.project, &path.local))
        .then_some(reference)
}

/// Returns the reference of the path's content. `node` is this computer's name in the cluster.
async fn settle_path(
    app: &App,
    stack: &mut Stack,
    path: &ProjectPath,
    node: Option<&str>,
    is_deployed: bool,
    sends: bool,
) -> Result<String> {
    let (writable, mut reads_all) = (writable(app, stack, path, node, is_deployed), false);
    loop {
        let packed = pack(app, path, writable.clone(), reads_all).await;
        if let Some((error, home)) = packed.as_ref().err().zip(stack.home_path(&path.name).cloned()) {
            app.terminal.note(&printable(&format!("{}: used only on this node ({error})", path.key)));
            stack.set_home_path(&path.name, &home::staying(home)?);
            return Ok(String::new());
        }
        let packed = packed.map_err(|error| {
            let next = next_step(&error, path, writer(stack, path), is_deployed);
            failed!("cannot send {}: {error}\nnext: {next}", path.key)
        })?;
        let plural = if packed.files == 1 { "" } else { "s" };
        let content = format!("{}: {} file{plural}, {}", path.key, packed.files, bytes(packed.bytes));
        let (reference, result) = if sends {
            let pushed =
                Box::pin(push::send(app, &stack.name, &path.image_name(), &path.key, packed.image)).await?;
            let Some((image, sent)) = pushed else {
                reads_all = true;
                continue;
            };
            (image.reference, (sent > 0).then(|| format!("sent {}", bytes(sent))))
        } else {
            let (name, id) = (with_tag(&path.image_name()), packed.image.manifest.config.digest.to_string());
            let mut stored = app.api.images(Some(&stack.name)).await?.into_iter();
            match stored.find(|image| image.name == name && image.id == id) {
                Some(image) => (image.reference, None),
                None => (String::new(), Some("would be sent".to_owned())),
            }
        };
        // For a directory that only containers fill, the line would suggest that their files are gone.
        if packed.files > 0 || !is_deployed {
            let result = result.as_deref().unwrap_or("already in the cluster");
            app.terminal.note(&printable(&format!("{content}; {result}")));
        }
        return Ok(reference);
    }
}

async fn pack(
    app: &App,
    path: &ProjectPath,
    writable: Option<WritableMount>,
    reads_all: bool,
) -> io::Result<PackedFiles> {
    let (local, mount_points) = (path.local.clone(), path.mount_points.clone());
    let (out, directory) = (docker::large_file(app)?, cache::directory(app, "files"));
    let pack = move || {
        let mut cache = directory.map(|one| PackCache::open(&one, &local, &mount_points)).unwrap_or_default();
        if reads_all {
            cache.clear();
        }
        let packed = pack_files(&local, &mount_points, writable.as_ref(), &mut cache, out)?;
        if packed.files >= CACHED_FROM_FILES || packed.bytes >= CACHED_FROM_BYTES {
            cache.save();
        }
        Ok(packed)
    };
    task::spawn_blocking(pack).await?
}

fn writable(
    app: &App,
    stack: &Stack,
    path: &ProjectPath,
    node: Option<&str>,
    is_deployed: bool,
) -> Option<WritableMount> {
    let writer = writer(stack, path);
    let origin = node.and_then(|node| Some(format!("{node}:{}", path.local.canonicalize().ok()?.display())));
    let mut writable =
        path.holds_data.then(|| WritableMount { project: path.project.clone(), owner: None, origin });
    if let Some((mount, (service, own))) = writable.as_mut().zip(writer).filter(|_| HIDES_OWNERS) {
        mount.owner = numeric_owner(&service.spec.container.user);
        if mount.owner.is_none() && !is_deployed {
            let (key, service, target) = (&path.key, &service.key, &own.target);
            app.warn(&printable(&format!(
                    "{key} keeps its macOS owner, so only root can write there; if {service} runs as another \
                     user, run: skein compose run -u 0 --entrypoint sh {service} -c 'chown -R USER {target} && touch \
                     {target}/.owner'"
                )));
        }
    }
    writable
}

/// A read-only directory gets its mount points from this checkout, and a file cannot be mounted on a directory.
fn check_mount_point(stack: &Stack, path: &ProjectPath) -> Result<()> {
    let may_be_file = !path.local.exists() && path.local.extension().is_some();
    let mut read_only = stack.paths.iter().filter(|outer| may_be_file && !outer.holds_data);
    let Some(outer) = read_only.find(|outer| path.local.starts_with(&outer.local)) else { return Ok(()) };
    Err(failed!(
        "{} is missing, but {} needs it as a mount point\nnext: fetch it with skein cp, or create it if it is a directory",
        path.key,
        outer.key
    ))
}

fn mounts_of(known: &[Service]) -> Vec<Mount> {
    images::deployed_specs(known).into_values().flat_map(|spec| spec.container.mounts).collect()
}

/// At the home of its source, a sealed copy keeps its restored data instead of receiving the live files. It still gets
/// a path with files that Git tracks.
fn withhold_source_data(stack: &mut Stack, known: &[Service]) {
    let Some(copy) = known.iter().find_map(|service| service.copy.as_ref()) else { return };
    for path in stack.paths.clone().iter().filter(|path| path.holds_data) {
        if copy.paths.contains_key(&*PhysicalPath::of(&path.local).path.to_string_lossy())
            && tracked_digest(&path.project, &path.local).unwrap_or_default().is_empty()
        {
            stack.set_files(&path.name, "");
        }
    }
}

/// A service that can write to the path, preferably one that sets its user.
fn writer<'a>(stack: &'a Stack, path: &ProjectPath) -> Option<(&'a StackService, &'a Mount)> {
    let mounts =
        stack.services.iter().flat_map(|one| one.spec.container.mounts.iter().map(move |mount| (one, mount)));
    let writers = mounts.filter(|(_, mount)| mount.source == path.name && !mount.read_only);
    writers.min_by_key(|(service, _)| service.spec.container.user.is_empty())
}

/// Only the image knows the ID of a name.
fn numeric_owner(user: &str) -> Option<(u32, u32)> {
    let (user, group) = user.split_once(':').unwrap_or((user, ""));
    Some((user.parse().ok()?, group.parse().unwrap_or_default()))
}

/// Never advises an import into a deployed volume, whose data it would overwrite.
fn next_step(
    error: &io::Error,
    path: &ProjectPath,
    writer: Option<(&StackService, &Mount)>,
    is_deployed: bool,
) -> String {
    let key = &path.key;
    match (error.kind(), writer) {
        (io::ErrorKind::FileTooLarge | io::ErrorKind::PermissionDenied, _) if is_deployed => {
            format!("move the local data in {key} out of the project; the cluster keeps its own")
        }
        (io::ErrorKind::PermissionDenied, None) => "run this as a user who can read it, such as with sudo -E".to_owned(),
        (io::ErrorKind::PermissionDenied, _) => {
            "run this once as a user who can read it, such as with sudo -E; then move your copy out of the project".to_owned()
        }
        (io::ErrorKind::FileTooLarge, Some((service, mount))) if path.is_directory => format!(
            "stop what uses the data in {key}, and move it to a DIRECTORY outside the project. Unless the cluster \
             already has it, import it:\n  sudo tar -C DIRECTORY --numeric-owner -cf - . | skein compose run -T \
             --no-deps -u 0 --entrypoint tar {} -C {} -xpf -",
            service.key, mount.target
        ),
        (io::ErrorKind::FileTooLarge, _) => {
            "build it into an image, or mount a directory without :ro and import it there".to_owned()
        }
        _ => format!("check {}, then run the command again", path.local.display()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_path_is_not_taken_for_a_missing_one() {
        let denied = || Err(io::ErrorKind::PermissionDenied.into());
        assert!(!is_absent(denied(), false) && !is_absent(Ok(true), false));
        assert!(is_absent(denied(), true) && is_absent(Ok(false), false));
    }

    #[test]
    fn only_a_numeric_user_becomes_an_owner() {
        let owners = ["1000:50", "1000", "1000:staff", "node", ""].map(numeric_owner);
        assert_eq!(owners, [Some((1000, 50)), Some((1000, 0)), Some((1000, 0)), None, None]);
    }
}
