//! Reports whether this node has the volumes and host paths that services are about to use, and who writes to them.
//!
//! Invariant: what cannot be read counts as data.

use std::{
    fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use futures_util::future::OptionFuture;
use skein_agent_core::storage::foreign_writers::ForeignContainer;
use skein_common::service::Protocol;
use skein_project_files::{file_identity, has_written_files};
use skein_proto::v1;
use skein_storage_protocol::Support;
use tokio::task;

use super::{VolumeTaskContext, volumes::list_engine_volumes};
use crate::{
    mirrors,
    runtime::{ContainerRuntime, VolumeView},
};

pub(super) async fn survey(
    node: &VolumeTaskContext,
    v1::SurveyNodeStorage { queries, checks_replication, start_needs }: v1::SurveyNodeStorage,
) -> Result<v1::VolumeTaskResult, String> {
    let check = start_needs.map(|needs| check_start_needs(&*node.runtime, needs));
    let unmet_start_needs = OptionFuture::from(check).await.transpose()?;
    if unmet_start_needs.is_some() && queries.is_empty() && !checks_replication {
        return Ok(v1::VolumeTaskResult { unmet_start_needs, ..Default::default() });
    }
    let volumes = list_engine_volumes(node).await?;
    let mut writers = node.runtime.foreign_writers(node.owner()?).await.map_err(|error| error.to_string())?;
    let has_selinux = node.runtime.profile().await.map_err(|error| error.to_string())?.selinux;
    let found = task::spawn_blocking(move || {
        for mount in writers.iter_mut().flat_map(|one| &mut one.writable) {
            let backing = volumes.iter().find(|volume| volume.name == mount.volume).and_then(directory);
            mount.path = resolved(backing.as_deref().unwrap_or(mount.path.as_ref()));
        }
        let answer = |query: v1::StorageQuery| {
            if !query.service.is_empty() {
                return inspect_original(query, &writers);
            }
            let found = inspect(query, &volumes, &writers);
            let identity = file_identity(found.path.as_ref()).filter(|_| !has_selinux).unwrap_or_default();
            v1::FoundStorage { identity, ..found }
        };
        queries.into_iter().map(answer).collect()
    });
    let storage = found.await.map_err(|panicked| panicked.to_string())?;
    let support = OptionFuture::from(checks_replication.then(mirrors::support)).await;
    let replication =
        support.map(|Support { problem, free_mib }| v1::ReplicationSupport { problem, free_mib });
    Ok(v1::VolumeTaskResult { storage, replication, unmet_start_needs, ..Default::default() })
}

fn inspect(
    query: v1::StorageQuery,
    volumes: &[VolumeView],
    writers: &[ForeignContainer],
) -> v1::FoundStorage {
    let v1::StorageQuery { source, project, target, .. } = query;
    let volume = volumes.iter().find(|volume| volume.name == source);
    let path =
        if source.starts_with('/') { Some(PathBuf::from(&source)) } else { volume.and_then(directory) };
    let content = path.as_deref().map(if project.is_empty() { has_content } else { has_written_files });
    let exists = volume.is_some() || path.as_ref().is_some_and(|path| path.try_exists().unwrap_or(true));
    let has_data = exists && content.is_some_and(|content| content.unwrap_or(true));
    let path = path.as_deref().map(resolved).unwrap_or_default();
    let originals = writers.iter().filter_map(|one| one.original_at(&project, &target));
    let compose_sources = originals
        .filter(|mount| {
            has_content(mount.path.as_ref()).unwrap_or_else(|error| error.kind() != ErrorKind::NotFound)
        })
        .map(|mount| if mount.volume.is_empty() { &mount.path } else { &mount.volume }.clone())
        .collect();
    let writers = writers.iter().filter(|one| {
        one.writes_to(&source) || one.writes_to(&path) || one.writes_to_project_path(&project, &target)
    });
    let foreign_writers = writers.map(|one| one.name.clone()).collect();
    v1::FoundStorage {
        source,
        exists,
        has_data,
        foreign_writers,
        compose_sources,
        path,
        ..Default::default()
    }
}

/// Reports the first container that Docker Compose has for a service. Those of `run` sort after it.
fn inspect_original(query: v1::StorageQuery, containers: &[ForeignContainer]) -> v1::FoundStorage {
    let own = containers.iter().filter(|one| one.project == query.project && one.service == query.service);
    let first = own.min_by_key(|one| (one.name.len(), &one.name));
    let volumes = first.into_iter().flat_map(ForeignContainer::anonymous_volumes);
    let filled = volumes.filter(|mount| has_content(mount.path.as_ref()).unwrap_or(true));
    v1::FoundStorage {
        source: query.source,
        compose_volumes: filled.map(|mount| (mount.target.clone(), mount.volume.clone())).collect(),
        foreign_writers: first.iter().filter(|one| !one.is_stopped).map(|one| one.name.clone()).collect(),
        ..Default::default()
    }
}

/// Where the node stores the volume's content; `None` = it is on another machine.
pub(super) fn directory(volume: &VolumeView) -> Option<PathBuf> {
    match &volume.mounts {
        None => Some(volume.folder.clone()),
        Some(device) => (device.starts_with('/') && !device.starts_with("//")).then(|| device.into()),
    }
}

fn has_content(path: &Path) -> io::Result<bool> {
    match fs::read_dir(path) {
        Err(error) if error.kind() == ErrorKind::NotADirectory => Ok(true),
        entries => Ok(entries?.any(|entry| !entry.is_ok_and(|entry| entry.file_name() == "lost+found"))),
    }
}

/// Without symbolic links.
fn resolved(path: &Path) -> String {
    path.canonicalize().unwrap_or_else(|_| path.to_owned()).to_string_lossy().into_owned()
}

/// Reports which of the paths, ports and images this node cannot provide. A path that cannot be read counts as present.
async fn check_start_needs(
    runtime: &dyn ContainerRuntime,
    needs: v1::StartNeeds,
) -> Result<v1::UnmetStartNeeds, String> {
    let v1::StartNeeds { mut paths, mut tcp_ports, mut udp_ports, images } = needs;
    for (protocol, ports) in [(Protocol::Tcp, &mut tcp_ports), (Protocol::Udp, &mut udp_ports)] {
        ports.retain(|port| u16::try_from(*port).is_ok_and(|port| runtime.is_port_taken(protocol, port)));
    }
    let paths = task::spawn_blocking(move || {
        paths.retain(|path| !Path::new(path).try_exists().unwrap_or(true));
        paths
    });
    let paths = paths.await.map_err(|panicked| panicked.to_string())?;
    let mut missing = v1::StartNeeds { paths, tcp_ports, udp_ports, images: Vec::new() };
    let mut unmet = v1::UnmetStartNeeds::default();
    for image in images {
        match runtime.image_platform(&image).await.map_err(|error| error.to_string())? {
            Some(platform) => drop(unmet.image_platforms.insert(image, platform)),
            None => missing.images.push(image),
        }
    }
    Ok(v1::UnmetStartNeeds { missing: Some(missing), ..unmet })
}
