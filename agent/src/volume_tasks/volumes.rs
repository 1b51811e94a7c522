//! Lists and removes volumes of this node.
//!
//! Invariant: only volumes that this agent created, or that services have used, are removed, and none that a
//! container uses.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Instant,
};

use skein_common::service::is_system_path;
use skein_proto::{convert::timestamp_to_wire, v1};
use skein_storage_protocol::paths;
use tokio::task;

use super::{VolumeTaskContext, home_volumes, replicated_volumes, sizes};
use crate::{
    mirrors::directories,
    runtime::{VolumeUser, VolumeView},
};

/// Returns the volumes that we own, use or have adopted. If `name` is set, returns only that volume.
pub(super) async fn list(
    node: &VolumeTaskContext,
    name: &str,
    adopted: &[String],
    omit_sizes: bool,
) -> Result<Vec<v1::NodeVolume>, String> {
    let owner = node.owner()?;
    let mut volumes = list_all(node).await?;
    // A search by name asks whether the name is taken.
    let is_listed = |home: &v1::HomeVolume| match (name.is_empty(), home.stale) {
        (true, false) => true,
        (false, true) => false,
        _ => Path::new(&home.path).exists(),
    };
    volumes.retain(|volume| node.home(&volume.name).is_none_or(is_listed));
    volumes.retain(|volume| match name {
        "" => {
            volume.owner == Some(owner)
                || adopted.contains(&volume.name)
                || volume.users.iter().any(|user| user.instance.is_some())
        }
        name => volume.name == name,
    });
    let homes = node.homes.clone();
    let replicated = node.replicated_paths.clone();
    if name.is_empty() && !(homes.is_empty() && replicated.is_empty()) {
        let is_hidden =
            |one: &VolumeView| node.home(&one.name).is_some() || replicated.contains_key(&one.name);
        volumes.extend(list_engine_volumes(node).await?.into_iter().filter(is_hidden));
    }
    volumes.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    let measured = task::spawn_blocking(move || {
        let deadline = (!omit_sizes).then(|| Instant::now() + sizes::FIRST_WITHIN);
        let describe = |volume: VolumeView| {
            let is_original =
                replicated.get(&volume.name).is_some_and(|path| volume.folder != Path::new(path));
            let described = describe(volume, &homes, deadline);
            v1::NodeVolume { left_behind: described.left_behind || is_original, ..described }
        };
        volumes.into_iter().map(describe).collect()
    });
    measured.await.map_err(|panicked| panicked.to_string())
}

fn describe(volume: VolumeView, homes: &[v1::HomeVolume], deadline: Option<Instant>) -> v1::NodeVolume {
    let home = homes.iter().find(|home| home.name == volume.name);
    let is_path = home.is_some_and(|home| volume.folder == Path::new(&home.path));
    let instances = volume.users.iter().filter_map(|user| user.instance.as_ref());
    let mut instance_ids: Vec<_> = instances.map(|identity| identity.instance.to_string()).collect();
    // An instance can have several containers.
    instance_ids.sort_unstable();
    instance_ids.dedup();
    // Reading a replicated volume blocks while its device is frozen.
    let path = volume.folder.to_string_lossy();
    let is_readable = paths::split(&path).is_none() || directories::is_served(&path);
    v1::NodeVolume {
        size_bytes: deadline.filter(|_| is_readable).and_then(|until| sizes::size(&volume.folder, until)),
        empty: volume.mounts.is_none()
            && is_readable
            && fs::read_dir(&volume.folder).is_ok_and(|mut entries| entries.next().is_none()),
        created_at: volume.created_at.map(timestamp_to_wire),
        moved_aside: volume.moved_from.is_some() && volume.users.is_empty(),
        moved_from: volume.moved_from.filter(|_| paths::split(&path).is_none()).unwrap_or_default(),
        name: volume.name,
        instance_ids,
        home_path: home.filter(|_| is_path).map(|home| home.path.clone()).unwrap_or_default(),
        left_behind: home.is_some_and(|home| home.stale || !is_path),
    }
}

pub(super) async fn remove(node: &VolumeTaskContext, name: &str, is_adopted: bool) -> Result<(), String> {
    let (owner, on) = (node.owner()?, &node.name);
    let volume = list_engine_volumes(node).await?.into_iter().find(|volume| volume.name == name);
    let replicated = replicated_volumes::list(node).await?.into_iter().find(|volume| volume.name == name);
    if let Some(user) = volume.iter().chain(&replicated).find_map(|volume| volume.users.first()) {
        return Err(format!(
            "volume {name} is in use by container {}: remove the container first",
            user.container
        ));
    }
    // The original goes as well, because it would pass for the current data in the next deployment.
    if let Some(replicated) = &replicated {
        replicated_volumes::remove(replicated).await?;
    }
    // The masters can then forget it.
    if volume.is_none() && (is_adopted || replicated.is_some() || node.home(name).is_some()) {
        return Ok(());
    }
    let volume = volume.ok_or_else(|| format!("node {on} has no volume {name}"))?;
    if volume.owner != Some(owner) && !is_adopted {
        return Err(format!(
            "volume {name} was not created by this agent; run `docker volume rm {name}` on node {on} to remove it"
        ));
    }
    node.runtime.remove_volume(name).await.map_err(|error| format!("failed to remove volume {name}: {error}"))
}

pub(super) async fn list_engine_volumes(node: &VolumeTaskContext) -> Result<Vec<VolumeView>, String> {
    node.runtime.volumes(node.owner()?).await.map_err(|error| error.to_string())
}

/// The volumes of the engine, the replicated ones, and the paths at homes.
pub(super) async fn list_all(node: &VolumeTaskContext) -> Result<Vec<VolumeView>, String> {
    let (owner, mut volumes) = (node.owner()?, list_engine_volumes(node).await?);
    volumes.retain(|volume| !node.replicated_paths.contains_key(&volume.name));
    volumes.extend(replicated_volumes::list(node).await?);
    if node.homes.is_empty() {
        return Ok(volumes);
    }
    let mut binds = node.runtime.path_users(owner).await.map_err(|error| error.to_string())?;
    if node.homes.iter().any(|home| home.is_host_path) {
        for (source, _) in &mut binds {
            *source = home_volumes::physical(source.clone()).await?;
        }
    }
    volumes.retain(|volume| node.home(&volume.name).is_none());
    for home in &node.homes {
        let users = binds.iter().filter(|(source, user)| uses(source, user, home));
        volumes.push(VolumeView {
            name: home.name.clone(),
            folder: PathBuf::from(&home.path),
            created_at: None,
            mounts: None,
            owner: Some(owner),
            origin: String::new(),
            moved_from: None,
            users: users.map(|(_, user)| user.clone()).collect(),
        });
    }
    Ok(volumes)
}

/// A mount around the path counts if it is writable, unless it is that of a tool which sees more than the project.
fn uses(source: &Path, user: &VolumeUser, home: &v1::HomeVolume) -> bool {
    let is_tool = || {
        is_system_path(&source.to_string_lossy())
            || (user.instance.is_none() && !source.starts_with(&home.project_directory))
    };
    source.starts_with(&home.path)
        || (Path::new(&home.path).starts_with(source) && user.can_write && !is_tool())
}
